//! Builds the largest message of each kind: the longest names, numbers, lists and variants.

use core::fmt::Debug;
use core::net::{IpAddr, Ipv6Addr, SocketAddr};
use core::str::FromStr;
use ringrift_wire::{self as wire, Kind};
use std::sync::Arc;

use super::*;
use crate::membership::UPDATES_BUDGET;

const MAX_NAME: usize = 63;
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), u16::MAX);
const BOOT: wire::Boot = wire::Boot { sequence: u64::MAX, nonce: u64::MAX };
const SET: wire::VoterSetId = wire::VoterSetId { term: u64::MAX, version: u32::MAX };
const PRIORITY: wire::Priority = wire::Priority {
    eligibility: wire::Eligibility::Unhealthy,
    ranks_last: true,
    instability: u8::MAX,
    centrality: u8::MAX,
    lacks_gpu: u8::MAX,
    order: u16::MAX,
};

#[test]
fn largest_message_of_each_kind_fits_when_encrypted() {
    for kind in Kind::ALL {
        let mut envelope = Envelope { sender: name(), boot: BOOT, message: largest(kind) };
        assert_eq!(envelope.message.kind(), kind);
        trim_ack(&mut envelope);
        assert!(encrypt(&envelope).is_ok(), "{kind:?} has {} bytes", envelope.encoded_len());
    }
}

#[test]
fn ack_loses_only_the_updates_that_do_not_fit() {
    let mut envelope = Envelope { sender: name(), boot: BOOT, message: largest(Kind::Ack) };
    assert_eq!(encrypt(&envelope), Err(wire::EncodeError::TooLong));
    trim_ack(&mut envelope);
    assert_eq!(envelope.message.updates().len(), updates().len() - 1);
}

fn encrypt(envelope: &Envelope) -> Result<usize, wire::EncodeError> {
    let mut buffer = [0; MAX_DATAGRAM];
    let length = wire::encode_as(wire::VERSION, envelope, 0, &mut buffer)?;
    wire::seal(&wire::Key::new([1; wire::Key::LEN]), u64::MAX, &mut buffer, length)
}

fn largest(kind: Kind) -> Message {
    let (term, request_id, store, lease_ms) = (u64::MAX, u64::MAX, u64::MAX, u32::MAX);
    let (set, priority) = (SET, PRIORITY);
    let refusal = wire::Refusal::Promised { remaining_micros: u64::MAX };
    let verdict = wire::Verdict::Refused(refusal);
    match kind {
        Kind::Ping => Message::Ping(wire::Ping {
            request_id: u32::MAX,
            digest: u32::MAX,
            wants_beacon: true,
            beacon: Some(beacon()),
            updates: updates(),
        }),
        Kind::Ack => Message::Ack(wire::Ack {
            request_id: u32::MAX,
            digest: u32::MAX,
            beacon: Some(beacon()),
            updates: updates(),
            notice: Some(Box::new(notice())),
        }),
        Kind::PingReq => Message::PingReq(wire::PingReq {
            request_id: u32::MAX,
            target: name(),
            address: ADDRESS,
            nack_after_ms: u32::MAX,
            updates: updates(),
        }),
        Kind::Nack => Message::Nack(wire::Nack { request_id: u32::MAX, target: name() }),
        Kind::RelayedAck => Message::RelayedAck(wire::RelayedAck {
            request_id: u32::MAX,
            target: name(),
            boot: BOOT,
        }),
        Kind::Gossip => {
            Message::Gossip(wire::Gossip { beacon: Some(beacon()), updates: updates() })
        }
        Kind::Pull => Message::Pull(wire::Pull { after: Some(name()) }),
        Kind::PreVote => Message::PreVote(wire::PreVote { set, request_id, term, priority }),
        Kind::PreVoteReply => Message::PreVoteReply(wire::PreVoteReply {
            set,
            request_id,
            store,
            term,
            result: wire::PreVoteResult::Rejected(refusal),
        }),
        Kind::VoteRequest => {
            Message::VoteRequest(wire::VoteRequest { set, term, request_id, lease_ms, priority })
        }
        Kind::VoteReply => {
            Message::VoteReply(wire::VoteReply { set, term, request_id, store, verdict })
        }
        Kind::Heartbeat => Message::Heartbeat(wire::Heartbeat {
            set,
            term,
            request_id,
            lease_ms,
            voters: Some(voters()),
        }),
        Kind::HeartbeatReply => Message::HeartbeatReply(wire::HeartbeatReply {
            set,
            term,
            request_id,
            store,
            priority,
            verdict,
        }),
        Kind::Release => Message::Release(wire::Release { set, nonce: u64::MAX, term, dead: true }),
        Kind::VoterSetRequest => {
            Message::VoterSetRequest(wire::VoterSetRequest { set, request_id })
        }
        Kind::VoterSetReply => Message::VoterSetReply(wire::VoterSetReply {
            request_id,
            store,
            configured_voters_hash: u64::MAX,
            voters: Some(voters()),
        }),
        Kind::ForwardedTrigger => Message::ForwardedTrigger(wire::ForwardedTrigger { set, term }),
        Kind::Conflict => Message::Conflict(wire::Conflict {
            duplicate_nonce: u64::MAX,
            holder: BOOT,
            address: ADDRESS,
        }),
        Kind::Reachability => Message::Reachability(wire::Reachability {
            version: u32::MAX,
            row: vec![u8::MAX; wire::MAX_ROW],
        }),
        Kind::TransferRequest => {
            Message::TransferRequest(wire::TransferRequest { set, request_id, term })
        }
        Kind::TransferReply => Message::TransferReply(wire::TransferReply {
            set,
            request_id,
            term,
            rejection: Some(wire::TransferRejection::NotFollowing),
        }),
        Kind::TimeoutNow => {
            Message::TimeoutNow(wire::TimeoutNow { set, term, successor: name(), preemption: true })
        }
        Kind::LockProbe => Message::LockProbe(wire::LockProbe::CURRENT),
        Kind::LockResponse => Message::LockResponse(wire::LockResponse {
            term,
            id: request_id,
            result: wire::LockResult::Done { run: Some(Box::new(run())), repeated: true },
        }),

        Kind::LockRequest => Message::LockRequest(Box::new(lock_request())),
        Kind::JobRequest => Message::JobRequest(Box::new(wire::JobRequest {
            caller: wire::Caller { user: name(), uid: Some(u32::MAX) },
            request: lock_request(),
        })),
        Kind::ServiceRequest => Message::ServiceRequest(Box::new(wire::ServiceRequest {
            candidate: candidate(),
            request: lock_request(),
        })),
        Kind::TableSync => Message::TableSync(wire::TableSync::Transfer(transfer())),
        Kind::Bulletin => Message::Bulletin(Box::new(bulletin())),
        Kind::MemberLabels => Message::MemberLabels(wire::MemberLabels {
            member: name(),
            boot: BOOT,
            labels: labels(),
        }),
    }
}

fn name<T: FromStr<Err: Debug>>() -> T {
    name_of_length(MAX_NAME)
}

fn name_of_length<T: FromStr<Err: Debug>>(length: usize) -> T {
    "x".repeat(length).parse().unwrap()
}

/// Returns updates that use the whole budget.
fn updates() -> wire::Updates {
    const COUNT: usize = 8;
    let shortest = wire::Update {
        member: name_of_length(1),
        address: ADDRESS,
        sequence: u64::MAX,
        incarnation: u32::MAX,
        state: wire::MemberState::Dead { by: name() },
    };
    let mut updates = Vec::new();
    let mut remaining = UPDATES_BUDGET;
    for missing in (1..=COUNT).rev() {
        let padding = remaining / missing - shortest.encoded_len();
        let update = wire::Update { member: name_of_length(1 + padding), ..shortest };
        remaining -= update.encoded_len();
        updates.push(update);
    }
    assert_eq!(remaining, 0);
    updates
}

fn beacon() -> wire::Beacon {
    wire::Beacon {
        leader: name(),
        nonce: u64::MAX,
        term: u64::MAX,
        heartbeat_id: u64::MAX,
        age_ms: u32::MAX,
        lease_ms: u32::MAX,
        set: SET,
    }
}

fn notice() -> wire::VoterNotice {
    let successor = Some((name(), Some(u32::MAX)));
    let leadership = Some(wire::LeaderNotice { tenure_ms: u64::MAX, successor });
    wire::VoterNotice { priority: PRIORITY, stable_in_s: u16::MAX, leadership }
}

fn voters() -> Arc<wire::VoterSet> {
    let voters = (0..wire::MAX_VOTERS).map(|index| wire::Voter {
        id: format!("{index:x>MAX_NAME$}").parse().unwrap(),
        store: u64::MAX,
        address: ADDRESS,
    });
    let mut set = wire::VoterSet::new(SET, voters);
    set.cluster = u64::MAX;
    set.next = Some(name());
    set.work_stop = Some(wire::WorkStop { since_unix: u64::MAX, overdue_unix: u64::MAX });
    Arc::new(set)
}

fn invocation() -> wire::Invocation {
    wire::Invocation {
        user: name(),
        due_ms: u64::MAX,
        within_ms: u32::MAX,
        force: true,
        retry: true,
    }
}

fn run() -> wire::Run {
    wire::Run {
        token: u64::MAX,
        node: name(),
        attempt: u64::MAX,
        invocation: invocation(),
        started_ms: u64::MAX,
        outcome: wire::Outcome::Finished,
        exit_status: Some(u8::MAX),
        duration_ms: Some(u64::MAX),
    }
}

fn lock_request() -> wire::LockRequest {
    let op = wire::LockOp::Acquire {
        ttl: wire::Ttl::Fixed { ms: u32::MAX },
        rank: u8::MAX,
        waited_ms: u64::MAX,
        wait_ms: u32::MAX,
        job: Some(invocation()),
    };
    wire::LockRequest {
        term: u64::MAX,
        id: u64::MAX,
        age_ms: u32::MAX,
        lock: name(),
        attempt: u64::MAX,
        op,
    }
}

fn candidate() -> wire::Candidate {
    wire::Candidate {
        health: wire::Health::Failing,
        reason: wire::Reason::new(&"x".repeat(MAX_DATAGRAM)),
        healthy_ms: u32::MAX,
        failed_recently: true,
        preference: Some(u8::MAX),
        has_program: true,
        marks: wire::Marks { short_ttl: true, claim_failing: true },
        addresses: wire::Addresses::new(&[ADDRESS.ip(); wire::MAX_ADDRESSES]).unwrap(),
        evidence: Some(wire::Evidence {
            start_timeout_ms: u32::MAX,
            stop_timeout_ms: u32::MAX,
            ..wire::Evidence::default()
        }),
    }
}

fn transfer() -> wire::Transfer {
    // This change takes 32 bytes, which divides the size of a batch.
    let change = wire::Change::Release { lock: name_of_length(30) };
    let changes = wire::Batch::take(&mut core::iter::repeat(change).peekable());
    let version = wire::TableVersion { term: u64::MAX, index: u64::MAX };
    let payload = wire::Payload::Snapshot { version, total: u32::MAX, offset: u32::MAX, changes };
    wire::Transfer { term: u64::MAX, intact_at: Some((u64::MAX, version)), is_last: true, payload }
}

fn bulletin() -> wire::Bulletin {
    let state = wire::RemovalState::Decommissioned;
    let removal = wire::Removal { revision: u32::MAX, state, name_hash: u64::MAX };
    wire::Bulletin {
        wants_reply: true,
        settings: vec![u32::MAX; wire::MAX_SECTIONS],
        removals: vec![removal; wire::MAX_REMOVALS],
    }
}

fn labels() -> wire::Labels {
    let keys = ('a'..='z').take(wire::MAX_LABELS);
    let long_value = "x".repeat(wire::MAX_LABEL_BYTES - wire::MAX_LABELS);
    let values = [long_value.as_str()].into_iter().chain(core::iter::repeat(""));
    wire::Labels::new(keys.zip(values)).unwrap()
}
