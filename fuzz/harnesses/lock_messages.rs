//! Builds lock requests and table replication messages from fuzzer input, favoring boundary
//! values.

use ringrift_wire::{
    Addresses, Batch, Caller, Candidate, Change, Entry, Grant, Health, Invocation, JobKey,
    JobRequest, LOCK_REVISION, LockName, LockOp, LockProbe, LockRequest, LockResponse, LockResult,
    Message, Outcome, Payload, Position, Reason, ReplicaHealth, ReplicaStatus, Report, Run,
    ServiceRequest, TableFlags, TableSync, TableVersion, Transfer, Ttl, UserName,
};

use super::bytes::Bytes;
use super::messages::Forger;

/// Returns an arbitrary lock service message for a receiver in `term`. `store` is the sender's
/// store ID.
pub(crate) fn message(bytes: &mut Bytes<'_>, term: u64, store: u64) -> Message {
    let (lock, id, attempt) = (lock(bytes), edge_u64(bytes), edge_u64(bytes));
    match bytes.below(13) {
        kind @ 0..=3 => {
            let request = LockRequest {
                term,
                id,
                age_ms: edge_u32(bytes),
                lock,
                attempt,
                op: op(bytes, term),
            };
            match kind {
                3 => Message::JobRequest(Box::new(JobRequest { caller: caller(bytes), request })),
                2 => Message::ServiceRequest(Box::new(ServiceRequest {
                    candidate: candidate(bytes),
                    request,
                })),
                _ => Message::LockRequest(Box::new(request)),
            }
        }
        4 => Message::LockProbe(LockProbe::CURRENT),
        5 => Message::LockResponse(LockResponse { term, id, result: result(bytes) }),
        6 => Message::TableSync(TableSync::Query { term }),
        7 => Message::TableSync(TableSync::Fetch { term, position: position(bytes, term) }),
        12 if bytes.bool() => Message::TableSync(TableSync::Reserved),
        12 => Message::TableSync(TableSync::Revision(bytes.byte())),
        8 => {
            let healths = [
                ReplicaHealth::Intact,
                ReplicaHealth::Stale,
                ReplicaHealth::Lost,
                ReplicaHealth::Rescued,
            ];
            let (position, durable) = (position(bytes, term), version(bytes, term));
            let health = bytes.pick(&healths).unwrap_or_default();
            let status = ReplicaStatus { term, store, position, durable, health };
            Message::TableSync(match bytes.bool() {
                true => TableSync::StatusWithAge { status, promise_age_ms: edge_u32(bytes) },
                false => TableSync::Status(status),
            })
        }
        _ => {
            let version = version(bytes, term);
            let changes: Vec<Change> = (0..bytes.below(4)).map(|_| change(bytes, term)).collect();
            let payload = if bytes.bool() {
                let entries = changes.into_iter().map(|change| Entry { term, change });
                Payload::Entries { after: version, entries: Batch::take(&mut entries.peekable()) }
            } else {
                let changes = Batch::take(&mut changes.into_iter().peekable());
                Payload::Snapshot {
                    version,
                    total: edge_u32(bytes),
                    offset: edge_u32(bytes),
                    changes,
                }
            };
            Message::TableSync(TableSync::Transfer(Transfer {
                term,
                intact_at: None,
                is_last: bytes.bool(),
                payload,
            }))
        }
    }
}

/// Returns what a voter with an empty, intact table replies to `message`, if anything.
pub(crate) fn reply(message: &Message, store: u64) -> Option<Message> {
    let sync = match *message {
        Message::LockProbe(_) => TableSync::Revision(LOCK_REVISION),
        Message::TableSync(TableSync::Query { term }) => {
            let (position, durable, health) = Default::default();
            TableSync::Status(ReplicaStatus { term, store, position, durable, health })
        }
        _ => return None,
    };
    Some(Message::TableSync(sync))
}

fn edge_u64(bytes: &mut Bytes<'_>) -> u64 {
    bytes.pick(&[0, 1, 2, 1_000, 1 << 63, u64::MAX]).unwrap_or(0)
}

fn edge_u32(bytes: &mut Bytes<'_>) -> u32 {
    bytes.pick(&[0, 1, 2, 2_000, 60_000, u32::MAX]).unwrap_or(0)
}

fn lock(bytes: &mut Bytes<'_>) -> LockName {
    if bytes.bool() { LockName::ANY } else { "x".parse().unwrap() }
}

/// Draws a token, usually one of the first in `term`.
fn token(bytes: &mut Bytes<'_>, term: u64) -> u64 {
    (term << 19).wrapping_add(edge_u64(bytes))
}

fn ttl(bytes: &mut Bytes<'_>) -> Ttl {
    if bytes.bool() {
        Ttl::Auto { grace_ms: edge_u32(bytes) }
    } else {
        Ttl::Fixed { ms: edge_u32(bytes) }
    }
}

fn version(bytes: &mut Bytes<'_>, term: u64) -> TableVersion {
    let term = bytes.pick(&[0, term.saturating_sub(1), term, u64::MAX]).unwrap_or(0);
    TableVersion { term, index: edge_u64(bytes) }
}

fn position(bytes: &mut Bytes<'_>, term: u64) -> Position {
    Position {
        version: version(bytes, term),
        snapshot: bytes.bool().then(|| (version(bytes, term), edge_u32(bytes))),
    }
}

fn user(bytes: &mut Bytes<'_>) -> UserName {
    let login = "alice".parse().unwrap();
    let users = [UserName::ROOT, UserName::ANONYMOUS, UserName::from_uid(1), login];
    bytes.pick(&users).unwrap_or(UserName::ROOT)
}

fn candidate(bytes: &mut Bytes<'_>) -> Candidate {
    let healths = [Health::Unchecked, Health::Passing, Health::Failing, Health::Unable];
    let addresses = [[10, 0, 0, 100].into()];
    Candidate {
        health: healths[bytes.below(healths.len())],
        reason: Reason::default(),
        healthy_ms: edge_u32(bytes),
        failed_recently: bytes.bool(),
        preference: bytes.bool().then(|| bytes.below(3) as u8),
        has_program: bytes.bool(),
        marks: ringrift_wire::Marks { short_ttl: bytes.bool(), claim_failing: false },
        addresses: Addresses::new(&addresses[..bytes.below(2)]).unwrap_or_default(),
        evidence: bytes
            .bool()
            .then(|| ringrift_wire::Evidence { is_penalized: bytes.bool(), ..Default::default() }),
    }
}

fn caller(bytes: &mut Bytes<'_>) -> Caller {
    Caller { user: user(bytes), uid: bytes.bool().then(|| edge_u32(bytes)) }
}

fn result(bytes: &mut Bytes<'_>) -> LockResult {
    match bytes.below(4) {
        0 => LockResult::Queued,
        1 => LockResult::Broken,
        2 => LockResult::HolderAlive { by: Forger::name(bytes) },
        _ => LockResult::RecentlyRenewed { by: Forger::name(bytes), ago_ms: edge_u32(bytes) },
    }
}

fn invocation(bytes: &mut Bytes<'_>) -> Invocation {
    Invocation {
        user: user(bytes),
        due_ms: edge_u64(bytes),
        within_ms: edge_u32(bytes),
        force: bytes.bool(),
        retry: bytes.bool(),
    }
}

fn report(bytes: &mut Bytes<'_>) -> Report {
    let outcomes = [
        Outcome::Finished,
        Outcome::Running,
        Outcome::Interrupted,
        Outcome::NotStarted,
        Outcome::Lost,
    ];
    Report {
        outcome: bytes.pick(&outcomes).unwrap_or(Outcome::Lost),
        exit_status: Some(0),
        duration_ms: edge_u64(bytes),
    }
}

fn op(bytes: &mut Bytes<'_>, term: u64) -> LockOp {
    match bytes.below(12) {
        0..=2 => LockOp::Acquire {
            ttl: ttl(bytes),
            rank: bytes.byte(),
            waited_ms: edge_u64(bytes),
            wait_ms: edge_u32(bytes),
            job: bytes.bool().then(|| invocation(bytes)),
        },
        3 | 4 => LockOp::Renew {
            token: token(bytes, term),
            ttl: bytes.bool().then(|| ttl(bytes)),
            worked_ms: edge_u64(bytes),
            yields: bytes.bool(),
            report: bytes.bool().then(|| report(bytes)),
        },
        5 => LockOp::Release { report: bytes.bool().then(|| report(bytes)) },
        6 => LockOp::Withdraw,
        7 => LockOp::Handover { to: Forger::name(bytes) },
        8 => LockOp::Watch { token: token(bytes, term), wait_ms: edge_u32(bytes) },
        9 => LockOp::Break { token: token(bytes, term) },
        10 => LockOp::ForgetJob { user: bytes.bool().then(|| user(bytes)) },
        _ => LockOp::EndQuarantine,
    }
}

fn change(bytes: &mut Bytes<'_>, term: u64) -> Change {
    let (lock, node, attempt, token) =
        (lock(bytes), Forger::name(bytes), edge_u64(bytes), token(bytes, term));
    let job = JobKey { lock, user: user(bytes) };
    match bytes.below(6) {
        0 => Change::Flags(TableFlags {
            settling: bytes.bool(),
            quarantined: bytes.bool(),
            has_granted: bytes.bool(),
        }),
        1 => {
            let grant = Grant {
                node,
                attempt,
                token,
                ttl: ttl(bytes),
                bound_ms: edge_u32(bytes),
                is_unanchored: bytes.bool(),
            };
            Change::Grant { lock, grant }
        }
        2 => Change::Release { lock },
        3 => {
            let Report { outcome, exit_status, duration_ms } = report(bytes);
            let (invocation, started_ms, duration_ms) =
                (invocation(bytes), edge_u64(bytes), Some(duration_ms));
            Change::Run {
                lock,
                run: Run {
                    token,
                    node,
                    attempt,
                    invocation,
                    started_ms,
                    outcome,
                    exit_status,
                    duration_ms,
                },
            }
        }
        4 => Change::LastSuccess { job, at_ms: edge_u64(bytes) },
        _ => Change::ForgetJob { job },
    }
}
