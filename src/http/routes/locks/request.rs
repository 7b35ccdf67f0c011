//! Validates the body of `POST /locks/NAME` and translates it into a command.

use core::time::Duration;
use ringrift_client::api::LockRequest;
use ringrift_proto::locks::{
    DEFAULT_GRACE, JobCall, LockCommand, MAX_ATTEMPT, MAX_TTL, MAX_WAIT, MIN_TTL,
};
use ringrift_proto::time::{Instant, millis_u32, millis_u64};
use ringrift_wire::{Caller, Invocation, JobKey, LockName, LockOp, Outcome, Report, Ttl, UserName};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::http::response::HttpResponse;

/// The URL prefix of the lock routes.
pub(super) const PATH_PREFIX: &str = "/locks/";

/// The default timeout for reaching a leader. It suits a client that gives up after 1 s.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_millis(900);

/// The longest wait of a request without `timeout_seconds`, which cannot be withdrawn.
const MAX_WAIT_WITHOUT_TIMEOUT: Duration = Duration::from_secs(10);

/// A shorter timeout could expire before the node has sent the request.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(50);
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// Parses the lock name from a request path.
pub(super) fn parse_name(name: Option<&str>) -> Result<LockName, HttpResponse> {
    name.unwrap_or_default().parse().map_err(|error| HttpResponse::bad_request(format!("{error}")))
}

/// Returns whether the request invokes a job or reports an outcome, and so needs a caller.
pub(super) const fn concerns_job(request: &LockRequest) -> bool {
    request.once_within_seconds.is_some() || request.done || request.outcome.is_some()
}

/// Translates a request that arrived at `now`.
///
/// # Errors
/// Returns a 400 response that names the invalid field.
pub(super) fn command(
    lock: LockName,
    attempt: u64,
    request: &LockRequest,
    caller: Option<Caller>,
    now: SystemTime,
) -> Result<LockCommand, HttpResponse> {
    if attempt >= MAX_ATTEMPT {
        return Err(HttpResponse::bad_request("`attempt` must be below 2^53"));
    }
    let timeout = parse_seconds("timeout_seconds", request.timeout_seconds)
        .map_err(HttpResponse::bad_request)?
        .unwrap_or(DEFAULT_TIMEOUT)
        .clamp(MIN_TIMEOUT, MAX_TIMEOUT);

    let user = caller.map_or(UserName::ANONYMOUS, |caller| caller.user);
    let op = operation(request, user, now).map_err(HttpResponse::bad_request)?;
    let term = match op {
        LockOp::Renew { .. } => request.term,
        _ => None,
    };
    Ok(LockCommand {
        lock,
        attempt,
        term,
        op,
        timeout,
        caller,
        candidate: None,
        is_late: request.late,
    })
}

/// Returns the call of a job that `command` makes, if any. It arrived at `now`.
///
/// # Errors
/// Returns a 400 response that names the invalid field.
pub(super) fn job_call(
    command: &LockCommand,
    request: &LockRequest,
    now: Instant,
) -> Result<Option<JobCall>, HttpResponse> {
    if request.distinct_commands && request.command_digest.is_none() {
        return Err(HttpResponse::bad_request("`distinct_commands` requires `command_digest`"));
    }
    let LockOp::Acquire { job: Some(invocation), waited_ms, .. } = command.op else {
        if request.command_digest.is_some() || request.slot_unix.is_some() {
            let message = "`command_digest` and `slot_unix` require `once_within_seconds`";
            return Err(HttpResponse::bad_request(message));
        }
        return Ok(None);
    };

    let digest = request.command_digest.as_ref().map(|digest| u64::from_str_radix(digest, 16));
    let command_digest = digest.transpose().map_err(|_| {
        HttpResponse::bad_request("`command_digest` must be 1 to 16 hexadecimal digits")
    })?;
    let slot = parse_seconds("slot_unix", request.slot_unix).map_err(HttpResponse::bad_request)?;

    // Prefer the UID, which does not depend on a lookup.
    let user = match command.caller {
        Some(Caller { uid: Some(uid), .. }) => UserName::from_uid(uid),
        _ => invocation.user,
    };
    Ok(Some(JobCall {
        job: JobKey { lock: command.lock, user },
        invocation,
        invoked_at: now - Duration::from_millis(waited_ms),
        slot_ms: slot.map(millis_u64),
        command_digest,
        distinct_commands: request.distinct_commands,
    }))
}

/// Returns how long a command may wait at the leader.
pub(super) fn max_wait(command: &LockCommand) -> Duration {
    match command.op {
        LockOp::Acquire { wait_ms, .. } => Duration::from_millis(wait_ms.into()),
        _ => Duration::ZERO,
    }
}

fn operation(request: &LockRequest, user: UserName, now: SystemTime) -> Result<LockOp, String> {
    // In the API, `ended` means "release the lock", and `done` means "the job has
    // finished".
    if request.ended {
        return Ok(LockOp::Release { report: report(request)? });
    }

    if let Some(token) = request.token {
        if request.term.is_none() {
            return Err("`token` requires the `term` of the previous response".to_owned());
        }
        return Ok(LockOp::Renew {
            token,
            ttl: ttl(request)?,
            worked_ms: worked_ms(request)?,
            yields: false,
            report: report(request)?,
        });
    }

    if request.outcome.is_some() || request.exit_status.is_some() {
        return Err("`outcome` and `exit_status` require `token` or `ended`".to_owned());
    }
    if let Some(to) = &request.move_to {
        return Ok(LockOp::Handover {
            to: to.parse().map_err(|error| format!("`move_to`: {error}"))?,
        });
    }

    let wait_limit =
        if request.timeout_seconds.is_some() { MAX_WAIT } else { MAX_WAIT_WITHOUT_TIMEOUT };
    let wait =
        parse_seconds("wait_seconds", request.wait_seconds)?.unwrap_or_default().min(wait_limit);
    let waited = parse_seconds("waited_seconds", request.waited_seconds)?.unwrap_or_default();
    let invoked_at = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(waited);
    Ok(LockOp::Acquire {
        ttl: ttl(request)?.unwrap_or(Ttl::Auto { grace_ms: millis_u32(DEFAULT_GRACE) }),
        rank: request.rank,
        waited_ms: millis_u64(waited),
        wait_ms: millis_u32(wait),
        job: invocation(request, user, invoked_at)?,
    })
}

fn ttl(request: &LockRequest) -> Result<Option<Ttl>, String> {
    let min = MIN_TTL.as_secs_f64();
    let max = MAX_TTL.as_secs_f64();
    if let Some(seconds) = request.ttl_seconds
        && !(min..=max).contains(&seconds)
    {
        return Err(format!("`ttl_seconds` must be between {min} and {max}, got {seconds}"));
    }

    let ttl = parse_seconds("ttl_seconds", request.ttl_seconds)?;
    match (ttl, parse_seconds("grace_seconds", request.grace_seconds)?) {
        (Some(ttl), Some(grace)) if grace >= ttl => {
            Err("`grace_seconds` must be shorter than `ttl_seconds`".to_owned())
        }
        (Some(ttl), _) => Ok(Some(Ttl::Fixed { ms: millis_u32(ttl) })),
        (None, Some(grace)) if grace >= MAX_TTL => {
            Err(format!("`grace_seconds` must be shorter than the longest TTL, {max}"))
        }
        (None, grace) => Ok(grace.map(|grace| Ttl::Auto { grace_ms: millis_u32(grace) })),
    }
}

/// Returns the job that the request guards, if any. `due_unix` defaults to `invoked_at`, the Unix
/// time at which the client began to wait.
fn invocation(
    request: &LockRequest,
    user: UserName,
    invoked_at: Duration,
) -> Result<Option<Invocation>, String> {
    let due = parse_seconds("due_unix", request.due_unix)?;
    let Some(dedup_window) = parse_seconds("once_within_seconds", request.once_within_seconds)?
    else {
        if due.is_some() || request.force || request.no_retry {
            return Err(
                "`due_unix`, `force` and `no_retry` require `once_within_seconds`".to_owned()
            );
        }
        return Ok(None);
    };

    Ok(Some(Invocation {
        user,
        due_ms: millis_u64(due.unwrap_or(invoked_at)),
        within_ms: millis_u32(dedup_window),
        force: request.force,
        retry: !request.no_retry,
    }))
}

fn report(request: &LockRequest) -> Result<Option<Report>, String> {
    let outcome = match &request.outcome {
        Some(name) => [Outcome::Finished, Outcome::Interrupted, Outcome::NotStarted]
            .into_iter()
            .find(|outcome| outcome.as_str() == name)
            .ok_or("`outcome` must be `finished`, `interrupted` or `not_started`")?,
        None if request.done => Outcome::Finished,
        None if request.exit_status.is_some() => {
            return Err("`exit_status` requires `outcome` or `done`".to_owned());
        }
        None => return Ok(None),
    };
    Ok(Some(Report { outcome, exit_status: request.exit_status, duration_ms: worked_ms(request)? }))
}

fn worked_ms(request: &LockRequest) -> Result<u64, String> {
    Ok(parse_seconds("worked_seconds", request.worked_seconds)?.map_or(0, millis_u64))
}

pub(super) fn parse_seconds(field: &str, seconds: Option<f64>) -> Result<Option<Duration>, String> {
    let Some(seconds) = seconds else { return Ok(None) };
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) => Ok(Some(duration)),
        Err(_) => Err(format!("`{field}` must be a number of seconds from 0 to 2^64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::routes::operator;

    fn parse(body: &str) -> Result<LockCommand, HttpResponse> {
        let request: LockRequest = operator::parse(body.as_bytes())?;
        let now = UNIX_EPOCH + Duration::from_secs(1_000);
        let command = command(LockName::ANY, request.attempt.unwrap_or(1), &request, None, now)?;
        job_call(&command, &request, Instant::ZERO).map(|_| command)
    }

    #[test]
    fn timeout_raises_the_wait_limit() {
        let request = parse(r#"{"wait_seconds":90}"#).unwrap();
        assert_eq!(
            (max_wait(&request), request.timeout),
            (MAX_WAIT_WITHOUT_TIMEOUT, DEFAULT_TIMEOUT)
        );
        let current = parse(r#"{"wait_seconds":90,"timeout_seconds":90}"#).unwrap();
        assert_eq!((max_wait(&current), current.timeout), (MAX_WAIT, MAX_TIMEOUT));
    }

    #[test]
    fn job_is_due_when_its_client_began_to_wait() {
        let due_ms = |body| match parse(body).unwrap().op {
            LockOp::Acquire { job: Some(job), .. } => job.due_ms,
            op => panic!("{op:?}"),
        };
        assert_eq!(due_ms(r#"{"once_within_seconds":30,"waited_seconds":1.5}"#), 998_500);
        assert_eq!(due_ms(r#"{"once_within_seconds":30,"waited_seconds":1,"due_unix":7}"#), 7_000);
    }

    #[test]
    fn done_reports_a_finished_run_and_keeps_the_ttl() {
        let command = parse(r#"{"token":5,"term":7,"done":true,"worked_seconds":2}"#).unwrap();
        let report =
            Some(Report { outcome: Outcome::Finished, exit_status: None, duration_ms: 2_000 });
        let op = LockOp::Renew { token: 5, ttl: None, worked_ms: 2_000, yields: false, report };
        assert_eq!((command.op, command.term), (op, Some(7)));
    }

    #[test]
    fn release_ignores_the_term() {
        let command = parse(r#"{"token":5,"term":7,"ended":true}"#).unwrap();
        assert_eq!((command.op, command.term), (LockOp::Release { report: None }, None));
    }

    #[test]
    fn invalid_field_is_named() {
        for (body, field) in [
            (r#"{"token":5}"#, "`term`"),
            (r#"{"attempt":9007199254740992}"#, "`attempt`"),
            (r#"{"wait_seconds":-1}"#, "`wait_seconds`"),
            (r#"{"timeout_seconds":-1}"#, "`timeout_seconds`"),
            (r#"{"ttl_seconds":1.9}"#, "`ttl_seconds`"),
            (r#"{"token":5,"term":7,"ttl_seconds":3601}"#, "`ttl_seconds`"),
            (r#"{"ttl_seconds":5,"grace_seconds":5}"#, "`grace_seconds`"),
            (r#"{"grace_seconds":3600}"#, "`grace_seconds`"),
            (r#"{"outcome":"finished"}"#, "`outcome`"),
            (r#"{"ended":true,"outcome":"lost"}"#, "`outcome`"),
            (r#"{"ended":true,"exit_status":1}"#, "`exit_status`"),
            (r#"{"force":true}"#, "`force`"),
            (r#"{"command_digest":"1"}"#, "`command_digest`"),
            (r#"{"once_within_seconds":1,"command_digest":"g"}"#, "`command_digest`"),
            (r#"{"slot_unix":1}"#, "`slot_unix`"),
            (r#"{"once_within_seconds":1,"slot_unix":-1}"#, "`slot_unix`"),
            (r#"{"once_within_seconds":1,"distinct_commands":true}"#, "`distinct_commands`"),
            (r#"{"move_to":"a b"}"#, "`move_to`"),
        ] {
            let response = parse(body).unwrap_err();
            assert!(response.status == 400 && response.body.contains(field), "{response:?}");
        }
    }
}
