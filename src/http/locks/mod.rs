//! The routes for locks and jobs.
//!
//! Each request is independent of the others, so the node can restart while its clients hold locks.

mod holder;
mod request;
mod response;
mod submit;
mod table;
mod watch;
mod withdraw;

use core::time::Duration;
use hyper::StatusCode;
use hyper::http::request::Parts;
use ringrift_client::api::{ExtendedLockRequest, LocksRequest, OperatorResponse};
use ringrift_proto::locks::{LockCommand, MAX_ATTEMPT};
use ringrift_wire::{LockName, LockOp, LockResult, UserName};
use tokio::time::{Instant, sleep};

use super::access::Access;
use super::client::Client;
use super::context::name;
use super::known_locks::Unavailable;
use super::operator;
use super::response::HttpResponse;
use super::state::Server;
use request::{PATH_PREFIX, parse_name};
use submit::LockReply;
pub(super) use table::held_locks;
use withdraw::Arrival;

/// The timeout of `end-quarantine`.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a move is retried. The leader has no record of a waiter between two of its long polls,
/// so the first attempt can miss the target.
const MOVE_RETRY_PERIOD: Duration = Duration::from_secs(1);
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Server {
    /// Serves `POST /locks/NAME`.
    pub(super) async fn lock(
        &self,
        parts: &Parts,
        body: &[u8],
        client: &Client,
    ) -> Result<HttpResponse, HttpResponse> {
        let shared = &self.shared;
        let lock = parse_name(parts.uri.path().strip_prefix(PATH_PREFIX))?;
        let request: ExtendedLockRequest = operator::parse(body)?;
        let attempt = match request.base.attempt {
            Some(attempt) => attempt,
            None => (shared.random)().map(|random| random % MAX_ATTEMPT).map_err(|error| {
                let message = format!("cannot generate an attempt ID: {error}");
                HttpResponse::error(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL", message)
            })?,
        };
        // Take the time before any await, because the client's deadline started even earlier.
        let term = self.with_context(|context| context.view.leader_term);
        let arrival = Arrival { at: (shared.now)(), term };
        let user = match request.base.once_within_seconds {
            Some(_) => {
                let caller = self.identify(parts, client, Access::Admin).await;
                caller.job_user(&shared.info, &shared.status.load_full()).await
            }
            None => UserName::ROOT,
        };
        let command = request::command(lock, attempt, &request, user, (shared.wall_clock)())?;
        if matches!(command.op, LockOp::Move { .. }) {
            self.require(self.identify(parts, client, Access::Admin).await, Access::Admin)?;
        }
        let wait = request::max_wait(&command);
        client.extend_timeout(wait + command.timeout);
        let is_acquire = matches!(command.op, LockOp::Acquire { .. });
        let acquiring = is_acquire.then(|| shared.locks.acquiring(lock, attempt));
        let reply = match command.op {
            LockOp::Move { .. } => self.move_lock(command).await,
            LockOp::Release { .. } => {
                shared.locks.record_release(lock, attempt);
                shared.lock_command(command).await
            }
            // Treat a closed connection as a withdrawal only if the request has a timeout. One
            // without may come from a 0.2.0 client, which is allowed to half-close.
            _ if !wait.is_zero() && request.timeout_seconds.is_some() => tokio::select! {
                biased;
                () = client.closed() => {
                    drop(acquiring);
                    tokio::spawn(shared.clone().withdraw(command, arrival));
                    let message = "the request was withdrawn because its connection was closed";
                    return Err(HttpResponse::bad_request(message).closing());
                }
                reply = shared.lock_command(command) => reply,
            },
            _ => shared.lock_command(command).await,
        };
        let (term, result) = reply.map_err(unavailable)?;
        match (&result, command.op) {
            (&Some(LockResult::Granted { token, valid_ms, .. }), _) => {
                let valid_for = Duration::from_millis(valid_ms.into());
                shared.locks.record_grant((shared.now)(), arrival.at, &command, token, valid_for);
            }
            (Some(_), LockOp::Renew { .. }) => shared.locks.record_release(lock, attempt),
            _ => {}
        }
        Ok(response::from_result(&command, term, result))
    }

    /// Serves `POST /locks`.
    pub(super) async fn end_quarantine(&self, body: &[u8]) -> Result<HttpResponse, HttpResponse> {
        if !operator::parse::<LocksRequest>(body)?.end_quarantine {
            let message =
                r#"expected {"end_quarantine": true}; to acquire a lock, use POST /locks/NAME"#;
            return Err(HttpResponse::bad_request(message));
        }
        let (lock, op) = (LockName::ANY, LockOp::EndQuarantine);
        let command =
            LockCommand { lock, attempt: 0, term: None, op, caller: None, timeout: ADMIN_TIMEOUT };
        let (term, _) = self.shared.lock_command(command).await.map_err(unavailable)?;
        let body = self.with_context(|context| OperatorResponse {
            accepted: true,
            node_id: context.node_id(),
            leader_id: name(context.view.leader),
            address: context.leader_address(),
            term,
            note: None,
        });
        Ok(HttpResponse::json(StatusCode::OK, &body))
    }

    async fn move_lock(&self, command: LockCommand) -> LockReply {
        let deadline = Instant::now() + MOVE_RETRY_PERIOD;
        loop {
            let reply = self.shared.lock_command(command).await?;
            let target_is_not_waiting = matches!(
                (&reply.1, command.op),
                (Some(LockResult::Held { by, .. }), LockOp::Move { to }) if *by != to
            );
            if !target_is_not_waiting || Instant::now() >= deadline {
                return Ok(reply);
            }
            sleep(MOVE_RETRY_INTERVAL).await;
        }
    }
}

/// Returns the response for a command that no leader has answered.
fn unavailable(error: Unavailable) -> HttpResponse {
    operator::refused(StatusCode::SERVICE_UNAVAILABLE, error.code, error.reason)
}
