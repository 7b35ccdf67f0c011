//! Translates the leader's result into the response to `POST /locks/NAME`.

use hyper::StatusCode;
use ringrift_client::api::{ErrorCode, JobRun, LockResponse, LockState, RefusalResponse};
use ringrift_proto::locks::LockCommand;
use ringrift_proto::node::Refused;
use ringrift_wire::{Limit, LockName, LockResult, NodeId, Run};

use super::submit::Answer;
use crate::http::known_locks::Unavailable;
use crate::http::response::{HttpResponse, code_of};
use crate::http::routes::operator;

/// Returns the response to `command`. `result` is `None` if the command named a term other than the
/// leader's `term`.
pub(super) fn from_result(
    command: &LockCommand,
    term: u64,
    result: Option<LockResult>,
    has_slot_run: bool,
) -> HttpResponse {
    let LockCommand { lock, attempt, .. } = *command;
    let mut body = LockResponse {
        lock: lock.to_string(),
        attempt,
        term,
        same_slot: has_slot_run,
        is_service: command.candidate.is_some(),
        ..LockResponse::default()
    };

    let Some(result) = result else {
        LockState::NewLeader.as_str().clone_into(&mut body.state);
        return HttpResponse::json(StatusCode::OK, &body);
    };

    let (state, refusal) = classify(lock, &result);
    state.as_str().clone_into(&mut body.state);
    add_details(&mut body, result);
    if let Some(refusal) = &refusal {
        body.error_code = Some(refusal.code().to_owned());
        body.error = Some(refusal.to_string());
    }

    let is_conflict = refusal.is_some() && state != LockState::Done;
    HttpResponse::json(if is_conflict { StatusCode::CONFLICT } else { StatusCode::OK }, &body)
}

/// Returns the response to `command`, which moves its lock to the node `to`.
pub(super) fn from_move(command: &LockCommand, to: NodeId, answer: Answer) -> HttpResponse {
    let LockCommand { lock, attempt, .. } = *command;
    let Answer { term, result, may_be_repeated } = answer;
    if let Some(refusal) = move_refusal(lock, to, result) {
        return refused_change(&refusal, may_be_repeated);
    }

    let body = LockResponse { lock: lock.to_string(), attempt, term, ..LockResponse::default() };
    HttpResponse::json(StatusCode::OK, &body)
}

/// Returns why the leader did not move `lock` to the node `to`, if it refused.
fn move_refusal(lock: LockName, to: NodeId, result: Option<LockResult>) -> Option<Refused> {
    match result? {
        LockResult::Held { by, .. } if by != to => Some(Refused::NotWaiting { lock, by, to }),
        LockResult::Free => Some(Refused::NotHeld { lock }),
        LockResult::Drained => Some(Refused::MoveToDrained { lock, to }),
        LockResult::CommitsStalled => Some(Refused::MoveWhileStalled { lock }),
        LockResult::Unsettled { for_ms } => Some(unsettled(lock, for_ms)),
        LockResult::Quarantined { for_ms } => Some(quarantined(lock, for_ms)),
        _ => None,
    }
}

/// Returns the state that a result stands for, and the error that accompanies it.
fn classify(lock: LockName, result: &LockResult) -> (LockState, Option<Refused>) {
    match *result {
        LockResult::Granted { .. } => (LockState::Yours, None),
        LockResult::Held { by, .. } => (LockState::Held, Some(Refused::Held { lock, by })),
        LockResult::Unsettled { for_ms } => (LockState::Unsettled, Some(unsettled(lock, for_ms))),
        LockResult::Quarantined { for_ms } => {
            (LockState::Unsettled, Some(quarantined(lock, for_ms)))
        }
        LockResult::Done { .. } => (LockState::Done, None),
        LockResult::TooOld => (LockState::Done, Some(Refused::TooOld { lock })),
        // The node never returns `Queued` or `Reserved`, and the others answer only admin commands.
        LockResult::Free
        | LockResult::Queued
        | LockResult::Reserved
        | LockResult::Moving
        | LockResult::CommitsStalled
        | LockResult::Drained
        | LockResult::Broken
        | LockResult::HolderAlive { .. }
        | LockResult::RecentlyRenewed { .. } => (LockState::Free, None),
        LockResult::NotListed => (LockState::Refused, Some(Refused::NotListed)),
        LockResult::TooMany(Limit::Locks) => (LockState::Refused, Some(Refused::TooManyLocks)),
        LockResult::TooMany(Limit::Waiters) => (LockState::Refused, Some(Refused::TooManyWaiters)),
        LockResult::TooMany(Limit::Jobs) => (LockState::Refused, Some(Refused::TooManyJobs)),
    }
}

/// Fills in the fields that only some results have.
fn add_details(body: &mut LockResponse, result: LockResult) {
    match result {
        LockResult::Granted { token, valid_ms, ttl_ms, yields, .. } => {
            body.token = Some(token);
            body.seconds_left = Some(seconds(valid_ms.into()));
            body.yields = yields;
            body.ttl_seconds = Some(seconds(ttl_ms.into()));
        }
        LockResult::Held { by, token, since_ms, .. } => {
            body.token = Some(token);
            body.holder = Some(by.to_string());
            body.since_seconds = Some(seconds(since_ms));
        }
        LockResult::Unsettled { for_ms } | LockResult::Quarantined { for_ms } => {
            body.seconds_left = Some(seconds(for_ms.into()));
        }
        LockResult::Done { run, repeated } => {
            body.run = run.as_deref().map(job_run);
            body.repeated = repeated;
        }
        _ => {}
    }
}

pub(super) fn unsettled(lock: LockName, for_ms: u32) -> Refused {
    Refused::Unsettled { lock, seconds: for_ms.div_ceil(1_000) }
}

pub(super) fn quarantined(lock: LockName, for_ms: u32) -> Refused {
    Refused::Quarantined { lock, minutes: for_ms.div_ceil(60_000) }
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

/// Refuses to skip a job's command for another one. Clients would take the state `done` for a success.
pub(super) fn shared_name(lock: LockName) -> HttpResponse {
    let message = format!(
        "this command has not run here this time, because this machine has also invoked another command \
         as job {lock}. Give each command its own job name. If only arguments such as $(date) differ, \
         expand them inside the job, with `sh -c`. To run a corrected command now, use --force"
    );
    HttpResponse::error(StatusCode::BAD_REQUEST, ErrorCode::SharedName, message)
}

/// Returns the response to an acquire whose client has closed its connection.
pub(super) fn withdrawn() -> HttpResponse {
    let message = "the request was withdrawn because its connection was closed";
    HttpResponse::bad_request(message).closing()
}

/// Returns the response for a change that the leader has refused. See [`Answer::may_be_repeated`].
pub(super) fn refused_change(refusal: &Refused, may_be_repeated: bool) -> HttpResponse {
    if !may_be_repeated {
        return conflict(refusal);
    }

    let reason = refusal.to_string().replace("; nothing has changed", "");
    let message = format!(
        "{reason}. The leader's first reply was late or lost, so this may refer to a repetition"
    );
    let body =
        RefusalResponse { started: Some(true), ..operator::refusal(code_of(refusal), message) };
    HttpResponse::json(StatusCode::CONFLICT, &body)
}

/// Returns the response for a command that the leader has refused.
pub(super) fn conflict(refusal: &Refused) -> HttpResponse {
    operator::refused(StatusCode::CONFLICT, code_of(refusal), refusal.to_string())
}

/// Returns the response for a command that no leader has answered.
pub(super) fn unavailable(error: Unavailable) -> HttpResponse {
    operator::refused(StatusCode::SERVICE_UNAVAILABLE, error.code(), error.to_string())
}

pub(super) fn job_run(run: &Run) -> JobRun {
    JobRun {
        node: run.node.to_string(),
        user: run.invocation.user.to_string(),
        token: run.token,
        due_unix: seconds(run.invocation.due_ms),
        started_unix: seconds(run.started_ms),
        duration_seconds: run.duration_ms.map(seconds),
        outcome: run.outcome.as_str().to_owned(),
        exit_status: run.exit_status,
    }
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
            (Refused::Quarantined { lock, minutes: 1 }, ErrorCode::Quarantined),
            (Refused::TooManyLocks, ErrorCode::TooMany),
            (Refused::TooOld { lock }, ErrorCode::TooOld),
            (Refused::Unsettled { lock, seconds: 1 }, ErrorCode::Unsettled),
        ] {
            assert_eq!(ErrorCode::from_name(refusal.code()), Some(code));
        }
    }
}
