//! The state that request handlers share, and the operations that several of them need.
//!
//! Each handler module adds its routes to [`Server`] as methods.

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::StatusCode;
use hyper::body::{Body, Bytes, Incoming};
use hyper::http::request::Parts;
use ringrift_client::api::ErrorCode;
use ringrift_proto::locks::Coverage;
use ringrift_proto::node::{Command, Reply};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::client::Client;
use super::connections::Connections;
use super::limits::{Limits, MAX_BODY};
use crate::http::access::logins::Logins;
use crate::http::access::{Access, Caller};
use crate::http::context::RequestContext;
use crate::http::feed::EventReceiver;
use crate::http::response::HttpResponse;
use crate::http::routes::admission::join_conflicts::Reservations;
use crate::http::routes::admission::join_limiter::JoinLimiter;
use crate::http::routes::events::Hub;
use crate::http::routes::locks::invocations::Invocations;
use crate::http::routes::operator;
use crate::http::routes::versions::FetchLimiter;
use crate::http::shared::Shared;
use crate::state::HostMetrics;

/// The state that all request handlers share.
#[derive(Debug)]
pub(in crate::http) struct Server {
    pub(in crate::http) shared: Shared,
    pub(in crate::http) limits: Limits,
    host_metrics: HostMetrics,
    pub(in crate::http) connections: Arc<Connections>,
    pub(in crate::http) hub: Hub,
    pub(in crate::http) logins: Logins,
    pub(in crate::http) invocations: Invocations,
    pub(in crate::http) coverage: Mutex<Coverage>,
    pub(in crate::http) reservations: Reservations,
    pub(in crate::http) join_limiter: JoinLimiter,
    pub(in crate::http) version_fetches: FetchLimiter,
}

impl Server {
    /// Creates the state, and starts the thread that samples the host's resource usage.
    pub(in crate::http) fn new(
        shared: Shared,
        events: &EventReceiver,
        limits: Limits,
    ) -> io::Result<Self> {
        Ok(Self {
            host_metrics: HostMetrics::watch(Arc::clone(&shared.info))?,
            connections: Arc::new(Connections::new(limits.connections)),
            hub: Hub::new(&shared, events, limits),
            logins: Logins::default(),
            invocations: Invocations::default(),
            coverage: Mutex::default(),
            reservations: Reservations::default(),
            join_limiter: JoinLimiter::default(),
            version_fetches: FetchLimiter::default(),
            shared,
            limits,
        })
    }

    /// Identifies the caller as far as is needed to decide whether it has the level
    /// `desired_level`.
    pub(in crate::http) async fn identify(
        &self,
        parts: &Parts,
        client: &Client,
        desired_level: Access,
    ) -> Caller {
        Caller::identify(&self.shared, client, parts, desired_level).await
    }

    pub(in crate::http) fn require(
        &self,
        caller: Caller,
        level: Access,
    ) -> Result<(), HttpResponse> {
        caller.require(level, &self.shared.info, &self.shared.status.load())
    }

    /// Calls `build` with the current context.
    pub(in crate::http) fn with_context<T>(
        &self,
        build: impl FnOnce(&RequestContext<'_>) -> T,
    ) -> T {
        self.shared.with_usage(self.host_metrics.usage(), build)
    }

    /// Reads a request body, subject to the size limit and the timeout.
    pub(in crate::http) async fn read(&self, body: Incoming) -> Result<Bytes, HttpResponse> {
        if body.size_hint().lower() > MAX_BODY as u64 {
            return Err(too_large());
        }

        match timeout(self.limits.body, Limited::new(body, MAX_BODY).collect()).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
            Ok(Err(error)) => {
                let message = format!("cannot read the request body: {error}");
                Err(HttpResponse::bad_request(message).closing())
            }
            Err(_) => {
                let message = "timed out reading the request body";
                Err(HttpResponse::error(StatusCode::REQUEST_TIMEOUT, ErrorCode::Timeout, message)
                    .closing())
            }
        }
    }

    /// Sends a command to the node and waits for its reply.
    ///
    /// # Errors
    /// Returns a 503 response if the queue is full, the node is stopping or the command times out.
    pub(in crate::http) async fn command(&self, command: Command) -> Result<Reply, HttpResponse> {
        let (reply, reply_receiver) = oneshot::channel();
        match self.shared.commands.try_send((command, reply)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                return Err(unavailable(ErrorCode::Busy, "too many commands are queued"));
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                return Err(unavailable(ErrorCode::Stopping, "the node is stopping"));
            }
        }

        match timeout(self.limits.command, reply_receiver).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) => {
                let message = "the node stopped before it replied, so the outcome is not known";
                Err(unavailable(ErrorCode::Timeout, message))
            }
            Err(_) => {
                let message =
                    "timed out waiting for the node; check /election/status for the outcome";
                Err(unavailable(ErrorCode::Timeout, message))
            }
        }
    }
}

fn too_large() -> HttpResponse {
    let status = StatusCode::PAYLOAD_TOO_LARGE;
    HttpResponse::error(status, ErrorCode::BodyTooLarge, "the body is larger than 64 KiB").closing()
}

fn unavailable(code: ErrorCode, message: &str) -> HttpResponse {
    operator::refused(StatusCode::SERVICE_UNAVAILABLE, code, message)
}
