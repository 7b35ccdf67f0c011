//! The routes for locks and jobs.
//!
//! Each request is independent of the others, so the node can restart while its clients hold locks.

mod acquire;
mod admin;
mod holder;
pub(in crate::http) mod invocations;
mod request;
mod response;
mod service;
mod submit;
mod table;
mod watch;
mod withdraw;

use core::time::Duration;
use hyper::StatusCode;
use hyper::http::request::Parts;
use ringrift_client::api::{ErrorCode, LockRequest};
use ringrift_client::user_namespace::identifies_user;
use ringrift_proto::locks::{LockCommand, MAX_ATTEMPT};
use ringrift_wire::{Caller, LockOp, LockResult, NodeId, UserName};
use tokio::time::{Instant, sleep};

use super::operator;
use crate::http::access::Access;
use crate::http::access::peer::Peer;
use crate::http::known_locks::Unavailable;
use crate::http::response::HttpResponse;
use crate::http::server::client::Client;
use crate::http::server::state::Server;
use acquire::{Acquisition, Rejection};
use request::{PATH_PREFIX, parse_name};
use response::unavailable;
pub use service::candidate;
use submit::Answer;
pub(super) use table::held_locks;
use withdraw::Arrival;

/// How long a move is retried. The leader has no record of a waiter between two of its long polls,
/// so the first attempt can miss the target.
const MOVE_RETRY_PERIOD: Duration = Duration::from_secs(1);
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Server {
    /// Serves `POST /locks/NAME`.
    pub(in crate::http) async fn lock(
        &self,
        parts: &Parts,
        body: &[u8],
        client: &Client,
    ) -> Result<HttpResponse, HttpResponse> {
        let shared = &self.shared;
        let lock = parse_name(parts.uri.path().strip_prefix(PATH_PREFIX))?;
        let request: LockRequest = operator::parse(body)?;
        let attempt = match request.attempt {
            Some(attempt) => attempt,
            None => self.new_attempt_id()?,
        };

        // Take the time before any await, because the client's deadline started even earlier.
        let term = self.with_context(|context| context.view.leader_term);
        let arrival = Arrival { at: (shared.now)(), term };

        let caller = if request::concerns_job(&request) {
            Some(self.job_caller(parts, client).await)
        } else {
            None
        };
        let command = request::command(lock, attempt, &request, caller, (shared.wall_clock)())?;
        let command = service::describe(command, &request, shared.info.node)?;
        let wait = request::max_wait(&command);

        if let LockOp::Handover { to } = command.op {
            self.require(self.identify(parts, client, Access::Admin).await, Access::Admin)?;
            client.extend_timeout(wait + command.timeout);
            let origin = self.origin(parts, client).await;
            let response = match self.move_lock(command, to).await {
                Ok(answer) => response::from_move(&command, to, answer),
                Err(error) => unavailable(error),
            };
            self.record(origin, parts.uri.path(), body, &response);
            return Ok(response);
        }
        client.extend_timeout(wait + command.timeout);

        // Stays open until the grant is recorded, so that a concurrent withdrawal sees either.
        let open_request = shared.locks.open(lock, attempt, command.op);
        let Acquisition { reply, has_slot_run } = match command.op {
            LockOp::Acquire { .. } => {
                let call = request::job_call(&command, &request, arrival.at)?;
                // Treat a closed connection as a withdrawal only if the request has a timeout. A client
                // that sets none is allowed to half-close.
                let can_withdraw = !wait.is_zero() && request.timeout_seconds.is_some();
                // The client may have given up while this node was stalled. Release nothing: it may
                // be about to retry, and a release would end the run of its job.
                if wait.is_zero() && request.timeout_seconds.is_some() && client.socket.is_gone() {
                    return Err(response::withdrawn());
                }

                let reply = tokio::select! {
                    biased;
                    () = client.closed(), if can_withdraw => Err(response::withdrawn()),
                    reply = self.acquire(command, call) => {
                        reply.map_err(|rejection| match rejection {
                            Rejection::Superseded => response::superseded(&command, term),
                            Rejection::SharedName => response::shared_name(lock),
                        })
                    }
                };
                match reply {
                    Ok(reply) => reply,
                    Err(response) => {
                        drop(open_request);
                        tokio::spawn(shared.clone().withdraw(command, arrival));
                        return Err(response);
                    }
                }
            }
            _ => shared.lock_command(command).await.into(),
        };

        let (term, result) = reply.map_err(unavailable)?;
        if let Some(result) = &result {
            open_request.record_result((shared.now)(), arrival.at, result);
        }
        Ok(response::from_result(&command, term, result, has_slot_run))
    }

    fn new_attempt_id(&self) -> Result<u64, HttpResponse> {
        let random = (self.shared.random)().map_err(|error| {
            let message = format!("cannot generate an attempt ID: {error}");
            HttpResponse::error(StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Internal, message)
        })?;
        Ok(random % MAX_ATTEMPT)
    }

    /// Identifies the user who invokes a job or reports its outcome.
    async fn job_caller(&self, parts: &Parts, client: &Client) -> Caller {
        match client.peer {
            Peer::Unix(user) if identifies_user(user.uid) => {
                Caller { user: self.logins.name(user.uid).await, uid: Some(user.uid) }
            }
            Peer::Unix(_) => Caller { user: UserName::ANONYMOUS, uid: None },
            // A run by root makes every user skip the same job, so only admins count as root.
            Peer::Tcp(_) => {
                let caller = self.identify(parts, client, Access::Admin).await;
                let is_admin = self.require(caller, Access::Admin).is_ok();
                let user = if is_admin { UserName::ROOT } else { UserName::ANONYMOUS };
                Caller { user, uid: None }
            }
        }
    }

    async fn move_lock(&self, command: LockCommand, to: NodeId) -> Result<Answer, Unavailable> {
        let deadline = Instant::now() + MOVE_RETRY_PERIOD;
        let mut may_be_repeated = false;
        loop {
            let answer = self.shared.change_command(command).await?;
            may_be_repeated |= answer.may_be_repeated;
            let target_is_not_waiting =
                matches!(answer.result, Some(LockResult::Held { by, .. }) if by != to);
            if !target_is_not_waiting || Instant::now() >= deadline {
                return Ok(Answer { may_be_repeated, ..answer });
            }
            sleep(MOVE_RETRY_INTERVAL).await;
        }
    }
}
