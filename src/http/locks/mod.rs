//! The routes for locks and jobs.
//!
//! Each request is independent of the others, so the node can restart while its clients hold locks.

mod holder;
mod known;
mod request;
mod response;
mod table;

use core::time::Duration;
use hyper::StatusCode;
use ringrift_client::api::ExtendedLockRequest;
use ringrift_proto::locks::{LockCommand, MAX_ATTEMPT};
use ringrift_proto::node::{Refused, Reply};
use ringrift_wire::{LockName, LockOp, LockResult, UserName};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Shared;
use super::operator;
use super::response::HttpResponse;
use super::server::{Client, Server};
pub use known::KnownLocks;
pub(super) use table::held_locks;

/// The path of a lock, without its name.
const PATH: &str = "/locks/";

/// How long the node tries to reach a leader unless the request says otherwise. Clients of 0.2.0 give up after 1 s.
const DEFAULT_TIMEOUT: Duration = Duration::from_millis(900);

/// How long a move is retried: between two of a waiter's long polls, the leader does not know of it.
const MOVE_RETRY_PERIOD: Duration = Duration::from_secs(1);
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A call to the node's lock service. These have a queue of their own, so that they never crowd out admin commands.
#[derive(Debug)]
pub enum LockCall {
    Command(Box<LockCommand>, oneshot::Sender<Reply>),
    /// Completes once the published status reflects every earlier reply.
    Refresh(oneshot::Sender<()>),
}

/// The leader's term and its result, which is `None` if the command named another term.
type LockReply = Result<(u64, Option<LockResult>), Refused>;

impl Shared {
    /// Submits a command, waiting for room in the queue. The node retransmits it and enforces its timeout.
    async fn lock_command(&self, command: LockCommand) -> LockReply {
        let (reply, replied) = oneshot::channel();
        // If the node has stopped, this drops `reply`.
        let _ = self.lock_calls.send(LockCall::Command(Box::new(command), reply)).await;
        match replied.await {
            Ok(Reply::Lock { term, result }) => Ok((term, result)),
            Ok(Reply::Refused(why)) => Err(why),
            Ok(_) | Err(_) => Err(Refused::Stopping),
        }
    }
}

impl Server {
    /// Serves `POST /locks/NAME`.
    pub(super) async fn lock(
        &self,
        path: &str,
        body: &[u8],
        client: &Client,
    ) -> Result<HttpResponse, HttpResponse> {
        let shared = &self.shared;
        let lock = parse_name(path.strip_prefix(PATH))?;
        let request: ExtendedLockRequest = operator::parse(body)?;
        let attempt = match request.base.attempt {
            Some(attempt) => attempt,
            None => (shared.random)().map(|random| random % MAX_ATTEMPT).map_err(|error| {
                let why = format!("cannot draw a random attempt: {error}");
                HttpResponse::error(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL", why)
            })?,
        };
        let command = request::command(lock, attempt, &request, UserName::ROOT, (shared.wall)())?;
        client.allow(request::wait(&command) + command.timeout);
        let received = (shared.now)();
        if matches!(command.op, LockOp::Release { .. }) {
            shared.locks.ended(lock, attempt);
        }
        let (term, result) = match command.op {
            LockOp::Move { .. } => self.move_lock(command).await,
            _ => shared.lock_command(command).await,
        }
        .map_err(|why| unavailable(&why))?;
        match (&result, command.op) {
            (&Some(LockResult::Granted { token, valid_ms, .. }), _) => {
                let valid = Duration::from_millis(valid_ms.into());
                shared.locks.granted((shared.now)(), received, &command, token, valid);
            }
            (Some(_), LockOp::Renew { .. }) => shared.locks.ended(lock, attempt),
            _ => {}
        }
        Ok(response::of(&command, term, result))
    }

    async fn move_lock(&self, command: LockCommand) -> LockReply {
        let deadline = Instant::now() + MOVE_RETRY_PERIOD;
        loop {
            let reply = self.shared.lock_command(command).await?;
            let is_not_waiting = matches!(
                (&reply.1, command.op),
                (Some(LockResult::Held { by, .. }), LockOp::Move { to }) if *by != to
            );
            if !is_not_waiting || Instant::now() >= deadline {
                return Ok(reply);
            }
            sleep(MOVE_RETRY_INTERVAL).await;
        }
    }
}

fn parse_name(name: Option<&str>) -> Result<LockName, HttpResponse> {
    name.unwrap_or_default().parse().map_err(|error| HttpResponse::bad_request(format!("{error}")))
}

/// Returns the response for a command that no leader has answered.
fn unavailable(why: &Refused) -> HttpResponse {
    operator::refused(StatusCode::SERVICE_UNAVAILABLE, why.code(), why.to_string())
}
