//! Builds forged messages from fuzzer input: arbitrary messages under any name, and replies to a
//! node's own requests.

use core::net::{Ipv4Addr, SocketAddr};
use ringrift_wire::{
    Ack, Beacon, Boot, Conflict, Eligibility, ForwardedTrigger, Gossip, Heartbeat, HeartbeatReply,
    Labels, MAX_LABELS, MemberLabels, MemberState, Message, Nack, NodeId, Ping, PingReq, PreVote,
    PreVoteReply, PreVoteResult, Priority, Pull, Reachability, Refusal, RelayedAck, Release,
    TimeoutNow, TransferRejection, TransferReply, TransferRequest, Update, Verdict, VoteReply,
    VoteRequest, Voter, VoterSet, VoterSetId, VoterSetReply, VoterSetRequest,
};
use std::sync::Arc;

use super::bytes::Bytes;
use super::lock_messages;

/// Four voters, two observers that may be configured, an unknown node, and `a`, the node under test
/// in the `node` target.
pub(crate) const SENDERS: [&str; 8] = ["b", "c", "d", "e", "o1", "o2", "x", "a"];
/// Byte values from this one up select messages and commands that were added after the initial
/// corpus, so that existing inputs keep their meaning.
pub(crate) const EXTENDED_KINDS: u8 = 248;
/// The byte value that selects a request for labels or a response.
pub(crate) const LABEL_KIND: u8 = EXTENDED_KINDS - 4;

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Returns the UDP address of a node.
pub(crate) fn address(name: &str) -> SocketAddr {
    let last_octet = name.bytes().fold(1, |sum: u8, byte| sum.wrapping_mul(7).wrapping_add(byte));
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, last_octet), 8_770))
}

/// Draws a source address, possibly an invalid one.
pub(crate) fn source(bytes: &mut Bytes<'_>) -> SocketAddr {
    let invalid_addresses = [SocketAddr::from(([0; 4], 0)), SocketAddr::from(([0xff; 8], 1))];
    match bytes.below(4) {
        0 => invalid_addresses[bytes.below(2)],
        1 => address("elsewhere"),
        _ => address(bytes.pick(&SENDERS).unwrap_or("b")),
    }
}

pub(crate) fn voter(name: NodeId, store: u64) -> Voter {
    Voter { id: name, store, address: address(name.as_str()) }
}

/// The attacker's knowledge of the receiver and of the impersonated sender.
#[derive(Clone, Debug)]
pub(crate) struct Forger {
    /// The voter set that both nodes have.
    pub(crate) voters: Arc<VoterSet>,
    /// Whether to forge voter sets and store IDs too, which only a key can prevent.
    pub(crate) forges_voters: bool,
    /// The impersonated sender's store ID.
    pub(crate) store: u64,
    /// The hash of the configured voter list.
    pub(crate) configured_voters_hash: u64,
    /// The receiver's term.
    pub(crate) term: u64,
    /// A boundary value that is likely to cause trouble as a term.
    pub(crate) edge_term: u64,
    /// The impersonated sender's boot.
    pub(crate) sender: Boot,
    /// The receiver's boot.
    pub(crate) receiver: Boot,
}

impl Forger {
    /// Draws a boot: usually the sender's, but sometimes a stale or invented one.
    pub(crate) fn boot(&self, bytes: &mut Bytes<'_>) -> Boot {
        let Boot { sequence, nonce } = self.sender;
        match bytes.below(16) {
            0 => Boot { sequence: 0, nonce: 0 },
            1 => Boot { sequence: u64::MAX, nonce: nonce ^ 1 },
            2 => Boot { sequence, nonce: nonce ^ 1 },
            3 => Boot { sequence: sequence + 1, nonce: nonce ^ 2 },
            4 => self.receiver,
            _ => self.sender,
        }
    }

    fn term(&self, bytes: &mut Bytes<'_>) -> u64 {
        let receiver_term = self.term;
        match bytes.below(16) {
            0 => u64::MAX,
            1 => u64::MAX - 1,
            2 => self.edge_term,
            3 => {
                // Cover every order of magnitude.
                let word = bytes.word();
                word >> (word & 63)
            }
            4..=6 => receiver_term,
            7 => receiver_term.saturating_sub(1),
            8..=12 => receiver_term.saturating_add(1),
            15 => receiver_term.saturating_add(1 << 31),
            offset => receiver_term.saturating_add(offset as u64),
        }
    }

    fn request_id(&self, bytes: &mut Bytes<'_>) -> u64 {
        match bytes.below(4) {
            0 => bytes.word(),
            1 => u64::MAX,
            _ => u64::from(bytes.byte()),
        }
    }

    fn millis(bytes: &mut Bytes<'_>) -> u32 {
        bytes
            .pick(&[1_000, 1_000, 1_000, 0, 1, 500, 2_000, 100_000, 100_001, u32::MAX])
            .unwrap_or(0)
    }

    fn micros(bytes: &mut Bytes<'_>) -> u64 {
        bytes.pick(&[0, 1, 1_000, 400_000, 2_000_000, u64::MAX]).unwrap_or(0)
    }

    pub(crate) fn name(bytes: &mut Bytes<'_>) -> NodeId {
        match bytes.below(4) {
            // Unknown names, to fill up the node's tables.
            0 => id(&format!("s{}", bytes.byte())),
            _ => id(bytes.pick(&SENDERS).unwrap_or("b")),
        }
    }

    fn priority(bytes: &mut Bytes<'_>) -> Priority {
        let flags = bytes.byte();
        Priority {
            eligibility: match flags & 7 {
                7 => Eligibility::Drained,
                _ => Eligibility::Eligible,
            },
            ranks_last: flags & 0x38 == 0x38,
            instability: flags >> 6,
            centrality: 0,
            lacks_gpu: bytes.byte() & 1,
            order: u16::from(bytes.byte() % 6),
        }
    }

    /// Returns a voter set ID, usually the current one.
    fn set(&self, choice: u8) -> VoterSetId {
        let VoterSetId { term, version } = self.voters.id;
        if choice & 15 != 15 {
            return self.voters.id;
        }
        match choice >> 4 {
            0 => VoterSetId::default(),
            1 => VoterSetId { term: u64::MAX, version: u32::MAX },
            2 => VoterSetId { term: self.edge_term, version },
            3..=6 => VoterSetId { term, version: version.saturating_sub(1) },
            7..=10 => VoterSetId { term: term.saturating_add(1), version },
            _ => VoterSetId { term, version: version.saturating_add(1) },
        }
    }

    /// Returns a store ID, usually the sender's.
    fn store(&self, choice: u8) -> u64 {
        if self.forges_voters && choice >= 224 { u64::from(choice) } else { self.store }
    }

    /// Returns a voter set with this ID: either the current voters or a variation of them.
    fn voters(&self, choice: u8, id: VoterSetId) -> Arc<VoterSet> {
        let current = self.voters.voters().iter().copied();
        let mut set = VoterSet::clone(&self.voters);
        if self.forges_voters {
            let name = self::id(SENDERS[usize::from(choice & 7)]);
            let others = current.filter(|voter| voter.id != name);
            match choice >> 3 & 3 {
                0 | 1 => {}
                2 => {
                    set = VoterSet::new(id, others);
                    set.next = Some(name);
                }
                _ => set = VoterSet::new(id, others.chain([voter(name, self.store(choice))])),
            }
        }
        set.id = id;
        Arc::new(set)
    }

    fn refusal(bytes: &mut Bytes<'_>) -> Refusal {
        let remaining_micros = Self::micros(bytes);
        match bytes.below(9) {
            0 => Refusal::VoterSet,
            1 => Refusal::Term,
            2 => Refusal::Voted,
            3 => Refusal::Promised { remaining_micros },
            4 => Refusal::Abstaining { remaining_micros },
            5 | 6 => Refusal::Store,
            7 => Refusal::LeaderAlive { remaining_micros },
            _ => Refusal::Lease,
        }
    }

    fn beacon(&self, bytes: &mut Bytes<'_>) -> Option<Beacon> {
        (bytes.below(3) == 0).then(|| Beacon {
            leader: Self::name(bytes),
            nonce: self.sender.nonce,
            term: self.term(bytes),
            heartbeat_id: self.request_id(bytes),
            age_ms: Self::millis(bytes),
            lease_ms: Self::millis(bytes),
            set: self.voters.id,
        })
    }

    fn updates(&self, bytes: &mut Bytes<'_>) -> Vec<Update> {
        let count = bytes.below(4);
        let sender_sequence = self.sender.sequence;
        let sequences = [sender_sequence, sender_sequence + 1, 0, u64::MAX, self.receiver.sequence];
        let update = |_| {
            let member = Self::name(bytes);
            let by = Self::name(bytes);
            Update {
                member,
                address: address(if bytes.below(4) == 0 { "elsewhere" } else { member.as_str() }),
                sequence: bytes.pick(&sequences).unwrap_or(0),
                incarnation: bytes.pick(&[0, 1, 2, u32::MAX]).unwrap_or(0),
                state: match bytes.below(4) {
                    0 => MemberState::Alive,
                    1 => MemberState::Suspect { by },
                    2 => MemberState::Dead { by },
                    _ => MemberState::Left,
                },
            }
        };
        (0..count).map(update).collect()
    }

    fn member_labels(&self, bytes: &mut Bytes<'_>, member: NodeId) -> Message {
        let keys = ('a'..='z').take(bytes.below(MAX_LABELS + 1));
        let value = "x".repeat(bytes.below(32));
        let labels = Labels::new(keys.map(|key| (key, &value))).unwrap();
        Message::MemberLabels(MemberLabels { member, boot: self.boot(bytes), labels })
    }

    /// Draws an arbitrary message.
    pub(crate) fn message(&self, bytes: &mut Bytes<'_>) -> Message {
        let kind = bytes.byte();
        let set = self.set(bytes.byte());
        let detail = bytes.byte();
        let short_id = u32::from(detail);
        if kind == LABEL_KIND {
            let member = Self::name(bytes);
            return if bytes.bool() {
                Message::label_request(member)
            } else {
                self.member_labels(bytes, member)
            };
        }
        if kind >= EXTENDED_KINDS {
            return match kind - EXTENDED_KINDS {
                1 | 2 => {
                    let term = self.term(bytes);
                    lock_messages::message(bytes, term, self.store)
                }
                0 => {
                    let row = (0..bytes.below(8)).map(|_| bytes.byte()).collect();
                    Message::Reachability(Reachability { version: set.version, row })
                }
                4 => Message::TransferRequest(TransferRequest {
                    set,
                    request_id: self.request_id(bytes),
                    term: self.term(bytes),
                }),
                5 => Message::TransferReply(TransferReply {
                    set,
                    request_id: self.request_id(bytes),
                    term: self.term(bytes),
                    rejection: bytes.bool().then_some(TransferRejection::NoQuorum),
                }),
                6 | 7 => Message::TimeoutNow(TimeoutNow {
                    set,
                    term: self.term(bytes),
                    successor: Self::name(bytes),
                    preemption: bytes.bool(),
                }),
                _ => Message::Conflict(Conflict {
                    duplicate_nonce: self.boot(bytes).nonce,
                    holder: self.boot(bytes),
                    address: source(bytes),
                }),
            };
        }
        match kind % 20 {
            0 => Message::Ping(Ping {
                request_id: short_id,
                digest: bytes.byte().into(),
                wants_beacon: bytes.bool(),
                beacon: self.beacon(bytes),
                updates: self.updates(bytes),
            }),
            1 => Message::Ack(Ack {
                request_id: short_id,
                digest: bytes.byte().into(),
                beacon: self.beacon(bytes),
                updates: self.updates(bytes),
                notice: None,
            }),
            2 => {
                let target = Self::name(bytes);
                Message::PingReq(PingReq {
                    request_id: short_id,
                    target,
                    address: address(target.as_str()),
                    nack_after_ms: Self::millis(bytes),
                    updates: self.updates(bytes),
                })
            }
            3 => Message::Nack(Nack { request_id: short_id, target: Self::name(bytes) }),
            4 => Message::RelayedAck(RelayedAck {
                request_id: short_id,
                target: Self::name(bytes),
                boot: self.boot(bytes),
            }),
            5 | 6 => {
                let beacon = self.beacon(bytes);
                Message::Gossip(Gossip { beacon, updates: self.updates(bytes) })
            }
            7 => Message::Pull(Pull { after: bytes.bool().then(|| Self::name(bytes)) }),
            8 => Message::PreVote(PreVote {
                set,
                request_id: self.request_id(bytes),
                term: self.term(bytes),
                priority: Self::priority(bytes),
            }),
            9 => Message::PreVoteReply(PreVoteReply {
                set,
                request_id: self.request_id(bytes),
                store: self.store,
                term: self.term(bytes),
                result: PreVoteResult::WouldGrant { remaining_micros: 0 },
            }),
            10..=12 => Message::VoteRequest(VoteRequest {
                set,
                term: self.term(bytes),
                request_id: self.request_id(bytes),
                lease_ms: Self::millis(bytes),
                priority: Self::priority(bytes),
            }),
            13..=15 => {
                let term = self.term(bytes);
                // A leader stamps the voter set that it attaches with its own term.
                let confirmed = VoterSetId { term, version: set.version };
                let voters = (detail >= 128).then(|| self.voters(detail << 1, confirmed));
                Message::Heartbeat(Heartbeat {
                    set: if voters.is_some() { confirmed } else { set },
                    term,
                    request_id: self.request_id(bytes),
                    lease_ms: Self::millis(bytes),
                    voters,
                })
            }
            16 | 17 => Message::Release(Release {
                set,
                nonce: self.boot(bytes).nonce,
                term: self.term(bytes),
                dead: bytes.bool(),
            }),
            18 if kind < 128 => Message::VoterSetRequest(VoterSetRequest {
                set,
                request_id: self.request_id(bytes),
            }),
            18 => Message::VoterSetReply(VoterSetReply {
                request_id: self.request_id(bytes),
                store: self.store(detail),
                configured_voters_hash: self.configured_voters_hash,
                voters: Some(self.voters(detail, set)),
            }),
            _ => Message::ForwardedTrigger(ForwardedTrigger { set, term: self.term(bytes) }),
        }
    }

    /// Draws a plausible reply to one of the receiver's messages, or returns `None` if it expects
    /// none.
    pub(crate) fn reply(
        &self,
        bytes: &mut Bytes<'_>,
        request_message: &Message,
    ) -> Option<Message> {
        if let Some(member) = request_message.as_label_request() {
            return Some(self.member_labels(bytes, member));
        }
        let choice = bytes.byte();
        let (grants, store) = (choice & 3 != 3, self.store(choice));
        let verdict =
            if grants { Verdict::Granted } else { Verdict::Refused(Self::refusal(bytes)) };
        Some(match request_message {
            Message::Ping(ping) => Message::Ack(Ack {
                request_id: ping.request_id,
                digest: bytes.byte().into(),
                beacon: self.beacon(bytes),
                updates: self.updates(bytes),
                notice: None,
            }),
            Message::PingReq(request) if grants => Message::RelayedAck(RelayedAck {
                request_id: request.request_id,
                target: request.target,
                boot: self.boot(bytes),
            }),
            Message::PingReq(request) => {
                Message::Nack(Nack { request_id: request.request_id, target: request.target })
            }
            Message::PreVote(request) => Message::PreVoteReply(PreVoteReply {
                set: request.set,
                request_id: request.request_id,
                store,
                term: if grants { request.term } else { self.term(bytes) },
                result: match bytes.below(8) {
                    0 => PreVoteResult::Rejected(Self::refusal(bytes)),
                    1 => PreVoteResult::Outranked(Self::priority(bytes)),
                    2 => PreVoteResult::WouldGrant { remaining_micros: Self::micros(bytes) },
                    _ => PreVoteResult::WouldGrant { remaining_micros: 0 },
                },
            }),
            Message::VoteRequest(request) => Message::VoteReply(VoteReply {
                set: request.set,
                term: if grants { request.term } else { self.term(bytes) },
                request_id: request.request_id,
                store,
                verdict,
            }),
            Message::Heartbeat(heartbeat) => Message::HeartbeatReply(HeartbeatReply {
                set: heartbeat.set,
                term: if grants { heartbeat.term } else { self.term(bytes) },
                request_id: heartbeat.request_id,
                store,
                priority: Self::priority(bytes),
                verdict,
            }),
            Message::VoterSetRequest(request) => {
                let detail = bytes.byte();
                let voters = grants.then(|| self.voters(detail, self.set(bytes.byte())));
                let VoterSetRequest { request_id: number, .. } = *request;
                Message::VoterSetReply(VoterSetReply {
                    request_id: number,
                    store,
                    configured_voters_hash: self.configured_voters_hash,
                    voters,
                })
            }
            Message::TransferRequest(request) => Message::TransferReply(TransferReply {
                set: request.set,
                request_id: request.request_id,
                term: request.term,
                rejection: (!grants).then_some(TransferRejection::NotFollowing),
            }),
            _ => return None,
        })
    }
}
