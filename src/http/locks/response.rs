//! Translates the leader's result into the response to `POST /locks/NAME`.

use hyper::StatusCode;
use ringrift_client::api::{ErrorCode, ExtendedLockResponse, JobRun, LockResponse, LockState};
use ringrift_proto::locks::LockCommand;
use ringrift_proto::node::Refused;
use ringrift_wire::{Limit, LockOp, LockResult, Run};

use crate::http::known_locks::Unavailable;
use crate::http::operator;
use crate::http::response::HttpResponse;

/// Returns the response to `command`. `result` is `None` if the command named a term other than the
/// leader's `term`.
pub(super) fn from_result(
    command: &LockCommand,
    term: u64,
    result: Option<LockResult>,
) -> HttpResponse {
    let LockCommand { lock, attempt, op, .. } = *command;
    let mut body = ExtendedLockResponse::default();
    body.base = LockResponse { lock: lock.to_string(), attempt, term, ..LockResponse::default() };
    body.is_service = command.candidate.is_some();
    if let LockOp::Move { to } = op {
        let refusal = match result {
            Some(LockResult::Held { by, .. }) if by != to => Refused::NotWaiting { lock, by, to },
            Some(LockResult::Free) => Refused::NotHeld { lock },
            Some(LockResult::Drained) => Refused::MoveToDrained { lock, to },
            Some(LockResult::CommitsStalled) => Refused::MoveWhileStalled { lock },
            Some(LockResult::Unsettled { for_ms }) => {
                Refused::Unsettled { lock, seconds: for_ms.div_ceil(1_000) }
            }
            Some(LockResult::Quarantined { for_ms }) => {
                Refused::Quarantined { lock, minutes: for_ms.div_ceil(60_000) }
            }
            _ => return HttpResponse::json(StatusCode::OK, &body),
        };
        return conflict(&refusal);
    }
    let (state, error) = match result {
        None => (LockState::NewLeader, None),
        Some(LockResult::Granted { token, valid_ms, ttl_ms, yields, limited_by }) => {
            body.base.token = Some(token);
            body.base.seconds_left = Some(seconds(valid_ms.into()));
            body.base.yields = yields;
            body.ttl_seconds = Some(seconds(ttl_ms.into()));
            body.limited_by = limited_by.map(|voter| voter.to_string());
            (LockState::Yours, None)
        }
        Some(LockResult::Held { by, token, since_ms, .. }) => {
            body.base.token = Some(token);
            body.base.holder = Some(by.to_string());
            body.base.since_seconds = Some(seconds(since_ms));
            (LockState::Held, Some(Refused::Held { lock, by }))
        }
        Some(LockResult::Unsettled { for_ms }) => {
            body.base.seconds_left = Some(seconds(for_ms.into()));
            (
                LockState::Unsettled,
                Some(Refused::Unsettled { lock, seconds: for_ms.div_ceil(1_000) }),
            )
        }
        Some(LockResult::Quarantined { for_ms }) => {
            body.base.seconds_left = Some(seconds(for_ms.into()));
            (
                LockState::Unsettled,
                Some(Refused::Quarantined { lock, minutes: for_ms.div_ceil(60_000) }),
            )
        }
        Some(LockResult::Done { run, repeated }) => {
            (body.run, body.repeated) = (run.as_deref().map(job_run), repeated);
            (LockState::Done, None)
        }
        Some(LockResult::TooOld) => (LockState::Done, Some(Refused::TooOld { lock })),
        // The node never returns `Queued`, and the others answer only admin commands.
        Some(
            LockResult::Free
            | LockResult::Queued
            | LockResult::Moving
            | LockResult::CommitsStalled
            | LockResult::Drained
            | LockResult::Broken
            | LockResult::HolderAlive { .. }
            | LockResult::RecentlyRenewed { .. },
        ) => (LockState::Free, None),
        Some(LockResult::TooMany(Limit::Locks)) => {
            (LockState::Refused, Some(Refused::TooManyLocks))
        }
        Some(LockResult::TooMany(Limit::Waiters)) => {
            (LockState::Refused, Some(Refused::TooManyWaiters))
        }
        Some(LockResult::TooMany(Limit::Jobs)) => (LockState::Refused, Some(Refused::TooManyJobs)),
        Some(LockResult::LegacyVoter(voter)) => {
            (LockState::Refused, Some(Refused::LegacyVoter { voter }))
        }
    };
    let is_conflict = error.is_some() && state != LockState::Done;
    state.as_str().clone_into(&mut body.base.state);
    (body.base.error_code, body.base.error) =
        error.map(|refusal| (refusal.code().to_owned(), refusal.to_string())).unzip();
    HttpResponse::json(if is_conflict { StatusCode::CONFLICT } else { StatusCode::OK }, &body)
}

/// Returns the response to an invocation that a later one has superseded.
pub(super) fn superseded(command: &LockCommand, term: Option<u64>) -> HttpResponse {
    let LockCommand { lock, attempt, .. } = *command;
    let body = LockResponse {
        lock: lock.to_string(),
        state: LockState::Done.as_str().to_owned(),
        attempt,
        term: term.unwrap_or_default(),
        error_code: Some(ErrorCode::Superseded.as_str().to_owned()),
        error: Some(format!("a later invocation of {lock} has superseded this one")),
        ..LockResponse::default()
    };
    HttpResponse::json(StatusCode::OK, &body)
}

/// Returns the response for a command that the leader has refused.
pub(super) fn conflict(refusal: &Refused) -> HttpResponse {
    operator::refused(StatusCode::CONFLICT, refusal.code(), refusal.to_string())
}

/// Returns the response for a command that no leader has answered.
pub(super) fn unavailable(error: Unavailable) -> HttpResponse {
    operator::refused(StatusCode::SERVICE_UNAVAILABLE, error.code, error.reason)
}

pub(super) fn job_run(run: &Run) -> JobRun {
    let mut info = JobRun::default();
    info.node = run.node.to_string();
    info.user = run.invocation.user.to_string();
    info.token = run.token;
    info.due_unix = seconds(run.invocation.due_ms);
    info.started_unix = seconds(run.started_ms);
    info.duration_seconds = run.duration_ms.map(seconds);
    info.outcome = run.outcome.as_str().to_owned();
    info.exit_status = run.exit_status;
    info
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The protocol and the client do not depend on each other, so each spells these codes itself.
    #[test]
    fn client_recognizes_lock_refusals() {
        let (lock, node) = ("web".parse().unwrap(), "a".parse().unwrap());
        for (refusal, code) in [
            (Refused::Held { lock, by: node }, ErrorCode::Held),
            (Refused::NotHeld { lock }, ErrorCode::NotHeld),
            (Refused::NotWaiting { lock, by: node, to: node }, ErrorCode::NotWaiting),
            (Refused::LegacyLeader { leader: node }, ErrorCode::OldLeader),
            (Refused::LegacyVoter { voter: node }, ErrorCode::OldVoter),
            (Refused::Quarantined { lock, minutes: 1 }, ErrorCode::Quarantined),
            (Refused::TooManyLocks, ErrorCode::TooMany),
            (Refused::TooOld { lock }, ErrorCode::TooOld),
            (Refused::Unsettled { lock, seconds: 1 }, ErrorCode::Unsettled),
        ] {
            assert_eq!(ErrorCode::from_name(refusal.code()), Some(code));
        }
    }
}
