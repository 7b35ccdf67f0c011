//! Sample envelopes of every kind, for the golden tests, the rejection tests and the fuzz corpus.

use ringrift_wire::{
    Ack, Beacon, Boot, Conflict, Eligibility, Envelope, ForwardedTrigger, Gossip, Heartbeat,
    HeartbeatReply, LeaderNotice, LockProbe, MemberState, Message, Nack, NodeId, Ping, PingReq,
    PreVote, PreVoteReply, PreVoteResult, Priority, Pull, Reachability, Refusal, RelayedAck,
    Release, TimeoutNow, TransferRejection, TransferReply, TransferRequest, Update, Verdict,
    VoteReply, VoteRequest, Voter, VoterNotice, VoterSet, VoterSetId, VoterSetReply,
    VoterSetRequest, WorkStop,
};
use ringrift_wire::{
    Addresses, Bulletin, Caller, Candidate, Health, JobRequest, Labels, MemberLabels, Reason,
    Removal, RemovalState, ServiceRequest,
};
use ringrift_wire::{
    Batch, Change, Entry, Grant, Invocation, JobKey, LockOp, LockRequest, LockResponse, LockResult,
    Outcome, Payload, Position, ReplicaHealth, ReplicaStatus, Report, Run, TableFlags, TableSync,
    TableVersion, Transfer, Ttl, UserName,
};
use std::sync::Arc;

/// The cluster tag of the samples.
pub(crate) const CLUSTER: u32 = 0x1234_5678;

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().expect("valid name")
}

/// Returns at least one envelope of every kind, each with a unique label.
pub(crate) fn samples() -> Vec<(&'static str, Envelope)> {
    let boot = Boot { sequence: 1_766_000_000, nonce: 0x1122_3344_5566_7788 };
    let set = VoterSetId { term: 1_766_000_000, version: 7 };
    let voter = |name, store, address: &str| Voter {
        id: id(name),
        store,
        address: address.parse().expect("valid address"),
    };
    let voters = [
        voter("h100", 0x0102_0304_0506_0708, "[fd7a::3]:8770"),
        voter("cpu1", 1, "100.64.0.1:8770"),
    ];
    let mut voters = VoterSet::new(set, voters);
    voters.next = Some(id("cpu2"));
    let voters = Arc::new(voters);
    let priority = Priority {
        eligibility: Eligibility::Eligible,
        ranks_last: true,
        instability: 1,
        centrality: 2,
        lacks_gpu: 1,
        order: 300,
    };
    let beacon = Beacon {
        leader: id("cpu1"),
        nonce: 0xaabb_ccdd_eeff_0011,
        term: 1_766_000_001,
        heartbeat_id: 77,
        age_ms: 250,
        lease_ms: 4_000,
        set,
    };
    let alive = Update {
        member: id("cpu2"),
        address: "100.64.0.2:8770".parse().expect("valid address"),
        sequence: 1_766_000_002,
        incarnation: 3,
        state: MemberState::Alive,
    };
    let suspect = Update {
        member: id("h100"),
        address: "[fd7a::3]:8770".parse().expect("valid address"),
        sequence: 9,
        incarnation: 70_000,
        state: MemberState::Suspect { by: id("cpu1") },
    };
    let dead = Update { state: MemberState::Dead { by: id("cpu2") }, ..suspect };
    let left = Update { state: MemberState::Left, ..alive };

    let messages = vec![
        (
            "ping_idle",
            Message::Ping(Ping {
                request_id: 200,
                digest: 0xdead_beef,
                wants_beacon: false,
                beacon: None,
                updates: vec![],
            }),
        ),
        (
            "ping_loaded",
            Message::Ping(Ping {
                request_id: 70_000,
                digest: 0,
                wants_beacon: true,
                beacon: Some(beacon),
                updates: vec![alive, suspect, dead, left],
            }),
        ),
        (
            "ack",
            Message::Ack(Ack {
                request_id: 200,
                digest: 1,
                beacon: Some(beacon),
                updates: vec![left],
                notice: None,
            }),
        ),
        (
            "ack_of_voter",
            Message::Ack(Ack {
                request_id: 200,
                digest: 1,
                beacon: None,
                updates: Vec::new(),
                notice: Some(Box::new(VoterNotice {
                    priority,
                    stable_in_s: 540,
                    leadership: Some(LeaderNotice {
                        tenure_ms: 90_000,
                        successor: Some((id("h100"), Some(600))),
                    }),
                })),
            }),
        ),
        (
            "ping_req",
            Message::PingReq(PingReq {
                request_id: 7,
                target: id("h100"),
                address: "[fd7a::3]:8770".parse().expect("valid address"),
                nack_after_ms: 400,
                updates: vec![alive],
            }),
        ),
        ("nack", Message::Nack(Nack { request_id: 7, target: id("h100") })),
        (
            "relayed_ack",
            Message::RelayedAck(RelayedAck { request_id: 7, target: id("h100"), boot }),
        ),
        ("gossip", Message::Gossip(Gossip { beacon: None, updates: vec![suspect] })),
        ("pull", Message::Pull(Pull { after: Some(id("cpu2")) })),
        ("pre_vote", Message::PreVote(PreVote { set, request_id: 5, term: 251, priority })),
        (
            "pre_vote_reply",
            Message::PreVoteReply(PreVoteReply {
                set,
                request_id: 5,
                store: 0x1122_3344_5566_7788,
                term: 250,
                result: PreVoteResult::Outranked(priority),
            }),
        ),
        (
            "vote_request",
            Message::VoteRequest(VoteRequest {
                set,
                term: 65_536,
                request_id: 6,
                lease_ms: 4_000,
                priority,
            }),
        ),
        (
            "vote_reply",
            Message::VoteReply(VoteReply {
                set,
                term: 65_535,
                request_id: 6,
                store: 0x1122_3344_5566_7788,
                verdict: Verdict::Refused(Refusal::Promised { remaining_micros: 1 << 32 }),
            }),
        ),
        (
            "heartbeat",
            Message::Heartbeat(Heartbeat {
                set,
                term: 1_766_000_003,
                request_id: 4_242,
                lease_ms: 4_000,
                voters: None,
            }),
        ),
        (
            "heartbeat_voters",
            Message::Heartbeat(Heartbeat {
                set,
                term: 1_766_000_003,
                request_id: 4_243,
                lease_ms: 4_000,
                voters: Some(Arc::clone(&voters)),
            }),
        ),
        (
            "heartbeat_reply",
            Message::HeartbeatReply(HeartbeatReply {
                set,
                term: 1_766_000_003,
                request_id: 4_242,
                store: 3,
                priority,
                verdict: Verdict::Granted,
            }),
        ),
        (
            "release",
            Message::Release(Release { set, nonce: boot.nonce, term: 1_766_000_003, dead: false }),
        ),
        ("voter_set_request", Message::VoterSetRequest(VoterSetRequest { set, request_id: 2 })),
        (
            "voter_set_reply",
            Message::VoterSetReply(VoterSetReply {
                request_id: 2,
                store: 0x1122_3344_5566_7788,
                configured_voters_hash: 9,
                voters: Some(voters),
            }),
        ),
        ("step_down", Message::ForwardedTrigger(ForwardedTrigger { set, term: 1_766_000_003 })),
        (
            "conflict",
            Message::Conflict(Conflict {
                duplicate_nonce: 0x0102_0304_0506_0708,
                holder: Boot { sequence: 1_766_000_004, nonce: 0x1112_1314_1516_1718 },
                address: "[fd7a::4]:8770".parse().expect("valid address"),
            }),
        ),
        (
            "reachability",
            Message::Reachability(Reachability { version: 7, row: vec![0, 4, 0x29, 255, 3] }),
        ),
        (
            "transfer_request",
            Message::TransferRequest(TransferRequest { set, request_id: 9, term: 1_766_000_003 }),
        ),
        (
            "transfer_reply",
            Message::TransferReply(TransferReply {
                set,
                request_id: 9,
                term: 1_766_000_003,
                rejection: Some(TransferRejection::NoQuorum),
            }),
        ),
        (
            "timeout_now",
            Message::TimeoutNow(TimeoutNow {
                set,
                term: 1_766_000_003,
                successor: id("cpu2"),
                preemption: true,
            }),
        ),
        ("lock_probe", Message::LockProbe(LockProbe::CURRENT)),
    ];
    let sender = id("hetzner");
    messages
        .into_iter()
        .chain(lock_messages())
        .chain([("bulletin", bulletin())])
        .chain(more_lock_messages())
        .chain(label_messages(boot))
        .chain([("heartbeat_work_stop", heartbeat_with_work_stop())])
        .map(|(name, message)| (name, Envelope { sender, boot, message }))
        .collect()
}

/// Lock requests, their responses and the replication of the lock table. The transfers also pin the
/// encoding of every [`Change`], which voters store on disk.
fn lock_messages() -> Vec<(&'static str, Message)> {
    let (term, token, attempt) = (1_766_000_003, 1 << 50, 0x001f_ffff_ffff_fff0);
    let lock = "nightly".parse().expect("valid name");
    let request = |op| {
        let id = 0x1122_3344_5566_7788;
        Message::LockRequest(Box::new(LockRequest { term, id, age_ms: 250, lock, attempt, op }))
    };
    let response =
        |result| Message::LockResponse(LockResponse { term, id: 0x1122_3344_5566_7788, result });
    let invocation = Invocation {
        user: UserName::ROOT,
        due_ms: 1_766_000_100_000,
        within_ms: 30_000,
        force: false,
        retry: true,
    };
    let run = Run {
        token,
        node: id("cpu2"),
        attempt,
        invocation,
        started_ms: 1_766_000_100_020,
        outcome: Outcome::Finished,
        exit_status: Some(3),
        duration_ms: Some(90_000),
    };
    let ttl = Ttl::Auto { grace_ms: 2_000 };
    let grant =
        Grant { node: id("cpu2"), attempt, token, ttl, bound_ms: 15_000, is_unanchored: false };
    let job = JobKey::new(lock, &invocation);
    let version = TableVersion { term, index: 300 };
    let position = Position { version, snapshot: Some((TableVersion { term, index: 400 }, 64)) };
    let transfer = |payload| {
        Message::TableSync(TableSync::Transfer(Transfer {
            term,
            intact_at: Some((7, version)),
            is_last: true,
            payload,
        }))
    };
    let entries =
        [Change::Release { lock }, Change::ForgetJob { job }].map(|change| Entry { term, change });
    let changes = [
        Change::Flags(TableFlags { settling: true, quarantined: false, has_granted: true }),
        Change::Grant { lock, grant },
        Change::Run { lock, run },
        Change::LastSuccess { job, at_ms: 1_765_000_000_000 },
    ];
    let report =
        Some(Report { outcome: Outcome::Interrupted, exit_status: Some(143), duration_ms: 4_000 });
    let status =
        ReplicaStatus { term, store: 99, position, durable: version, health: ReplicaHealth::Stale };
    vec![
        (
            "lock_acquire",
            request(LockOp::Acquire {
                ttl,
                rank: 1,
                waited_ms: 1_500,
                wait_ms: 60_000,
                job: Some(invocation),
            }),
        ),
        (
            "lock_renew",
            request(LockOp::Renew {
                token,
                ttl: Some(Ttl::Fixed { ms: 60_000 }),
                worked_ms: 4_000,
                yields: true,
                report: None,
            }),
        ),
        ("lock_release", request(LockOp::Release { report })),
        (
            "lock_granted",
            response(LockResult::Granted {
                token,
                valid_ms: 14_700,
                ttl_ms: 15_000,
                yields: false,
                reserved: None,
            }),
        ),
        ("lock_done", response(LockResult::Done { run: Some(Box::new(run)), repeated: true })),
        ("table_status", Message::TableSync(TableSync::Status(status))),
        (
            "table_entries",
            transfer(Payload::Entries {
                after: version,
                entries: Batch::take(&mut entries.into_iter().peekable()),
            }),
        ),
        (
            "table_snapshot",
            transfer(Payload::Snapshot {
                version,
                total: 68,
                offset: 64,
                changes: Batch::take(&mut changes.into_iter().peekable()),
            }),
        ),
    ]
}

/// The lock messages of jobs, services, operators and promise ages.
fn more_lock_messages() -> [(&'static str, Message); 18] {
    let (term, request_id, by) = (1_766_000_003, 0x1122_3344_5566_7788, id("cpu2"));
    let (lock, user) = ("nightly".parse().expect("valid name"), UserName::from_uid(5_001));
    let request = |op| LockRequest { term, id: request_id, age_ms: 250, lock, attempt: 9, op };
    let message = |op| Message::LockRequest(Box::new(request(op)));
    let response = |result| Message::LockResponse(LockResponse { term, id: request_id, result });
    let job_request = JobRequest {
        caller: Caller { user, uid: Some(5_001) },
        request: request(LockOp::Release { report: None }),
    };
    let addresses = ["10.0.0.100", "fd00::100"].map(|ip| ip.parse().expect("valid address"));
    let service_request = ServiceRequest {
        candidate: Candidate {
            health: Health::Failing,
            reason: Reason::new("connection refused"),
            healthy_ms: 0,
            failed_recently: false,
            preference: Some(1),
            has_program: true,
            marks: ringrift_wire::Marks::default(),
            addresses: Addresses::new(&addresses).expect("few enough addresses"),
            evidence: None,
        },
        request: request(LockOp::Release { report: None }),
    };
    let (position, durable, health) = Default::default();
    let status = ReplicaStatus { term, store: 7, position, durable, health };
    let mut standby_request = service_request;
    let marked = service_request.candidate.addresses.with_unreachable(&addresses[..1]);
    standby_request.candidate.addresses = marked;
    let mut lapsing_request = service_request;
    lapsing_request.candidate.addresses = service_request.candidate.addresses.marked_lapsing();
    let mut marked_request = service_request;
    marked_request.candidate.marks.short_ttl = true;
    marked_request.candidate.marks.claim_failing = true;
    let mut request_with_evidence = marked_request;
    request_with_evidence.candidate.evidence = Some(ringrift_wire::Evidence {
        stage: ringrift_wire::Stage::Claiming,
        has_claim: true,
        is_penalized: true,
        start_timeout_ms: 120_000,
        stop_timeout_ms: 0,
    });
    [
        ("table_revision", Message::TableSync(TableSync::Revision(1))),
        ("job_request", Message::JobRequest(Box::new(job_request))),
        ("lock_break", message(LockOp::Break { token: 1 << 50 })),
        ("lock_forget_job", message(LockOp::ForgetJob { user: Some(user) })),
        ("lock_broken", response(LockResult::Broken)),
        ("lock_holder_alive", response(LockResult::HolderAlive { by })),
        ("lock_recently_renewed", response(LockResult::RecentlyRenewed { by, ago_ms: 900 })),
        ("service_request", Message::ServiceRequest(Box::new(service_request))),
        ("service_request_unreachable", Message::ServiceRequest(Box::new(standby_request))),
        (
            "table_status_with_age",
            Message::TableSync(TableSync::StatusWithAge { status, promise_age_ms: 712 }),
        ),
        ("lock_handover", message(LockOp::Handover { to: by })),
        ("lock_commits_stalled", response(LockResult::CommitsStalled)),
        ("lock_drained", response(LockResult::Drained)),
        ("lock_not_listed", response(LockResult::NotListed)),
        ("service_request_lapsing", Message::ServiceRequest(Box::new(lapsing_request))),
        ("service_request_marks", Message::ServiceRequest(Box::new(marked_request))),
        (
            "lock_reacquire",
            message(LockOp::Reacquire {
                ttl: Ttl::Fixed { ms: 4_000 },
                rank: 1,
                waited_ms: 3_000,
                wait_ms: 0,
            }),
        ),
        ("service_request_evidence", Message::ServiceRequest(Box::new(request_with_evidence))),
    ]
}

fn heartbeat_with_work_stop() -> Message {
    let set = VoterSetId { term: 1_766_000_003, version: 7 };
    let address = "100.64.0.1:8770".parse().expect("valid address");
    let mut voters = VoterSet::new(set, [Voter { id: id("cpu1"), store: 1, address }]);
    voters.work_stop = Some(WorkStop { since_unix: 1_766_000_100, overdue_unix: 1_766_003_700 });
    let voters = Some(Arc::new(voters));
    Message::Heartbeat(Heartbeat { set, term: set.term, request_id: 5, lease_ms: 700, voters })
}

fn bulletin() -> Message {
    let removal = Removal {
        revision: 3,
        state: RemovalState::Decommissioned,
        name_hash: 0xfeed_f00d_0bad_cafe,
    };
    Message::Bulletin(Box::new(Bulletin {
        wants_reply: true,
        settings: vec![0, 0x1234_5678],
        removals: vec![removal],
    }))
}

fn label_messages(boot: Boot) -> [(&'static str, Message); 2] {
    let member = id("cpu2");
    let labels = Labels::new([("gpu", "h100"), ("site", "Zürich"), ("spot", "")])
        .expect("the labels are valid");
    [
        ("label_request", Message::label_request(member)),
        ("member_labels", Message::MemberLabels(MemberLabels { member, boot, labels })),
    ]
}
