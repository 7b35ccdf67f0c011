//! Commands and reads that nodes forward to each other. [`crate::peer`] carries and authenticates
//! them.

use hyper::body::Incoming as Body;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use ringrift_client::api::{ErrorCode, RefusalResponse};
use ringrift_proto::audit::{Machine, Origin};
use ringrift_wire::{NodeId, UserName};
use std::io;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connections::ConnectionSlot;
use super::state::Server;
use crate::config::text::decode_strict;
use crate::http::audit::named_user;
use crate::http::context::seconds;
use crate::http::response::{HttpResponse, Payload};
use crate::http::routes::{self, admission, history, operator, status, work};
use crate::peer::{CommandError, ForwardError, ForwardedCommand, Incoming, Purpose, Revocation};
use crate::state::summary::PATH as SUMMARY_PATH;
use crate::state::work_run::PATH as WORK_PATH;

impl Server {
    /// Forwards a command to another node. Returns its response, or a 503 response if the command may
    /// have taken effect without one.
    ///
    /// If that node has not executed the command, returns a 409 response with the reason and its address.
    /// That extends `own_refusal`, if this node has tried the command first.
    pub(super) async fn forward_command(
        &self,
        node: NodeId,
        path: &str,
        body: &[u8],
        user: Option<UserName>,
        own_refusal: Option<RefusalResponse>,
    ) -> HttpResponse {
        let forward = async {
            let body =
                decode_strict(body).map_err(|why| ForwardError::NotExecuted(why.to_owned()))?;
            let command = ForwardedCommand { path, body: body.into_owned(), user };
            self.shared.peers.send_command(node, command, self.limits.command).await
        };

        let (reason, is_unreachable) = match forward.await {
            Ok((status, body)) => {
                let body = String::from_utf8_lossy(&body).into();
                return HttpResponse::text(status, "application/json", body);
            }
            Err(ForwardError::NoResponse(reason)) => {
                let error = format!(
                    "the command was sent to {node}, but its outcome is not known: {reason}. See \
                     `ringrift-p2p status`"
                );
                return operator::refused(
                    StatusCode::SERVICE_UNAVAILABLE,
                    ErrorCode::Timeout,
                    error,
                );
            }
            Err(ForwardError::Unreachable(reason)) => (reason, true),
            Err(ForwardError::NotExecuted(reason) | ForwardError::Unauthorized(reason)) => {
                (reason, false)
            }
        };

        let error = format!("cannot forward the command to {node}: {reason}");
        let mut refusal = match own_refusal {
            Some(own) => RefusalResponse { error: format!("{}; {error}", own.error), ..own },
            None => operator::refusal(ErrorCode::NotPassedOn, error),
        };
        let retry_for_seconds = self.with_context(|context| {
            refusal.address = Some(Some(context.http_address(node)));
            // A leader that is down is replaced once its lease has expired.
            let may_be_down = is_unreachable || !context.view.is_reachable(node);
            let lease = context.view.status.election.lease_length;
            may_be_down.then(|| seconds(lease))
        });
        let response = RefusalResponse { retry_for_seconds, ..refusal };
        HttpResponse::json(StatusCode::CONFLICT, &response)
    }

    /// Serves an encrypted connection, which carries one command or any number of reads.
    pub(super) async fn serve_node(
        self: Arc<Self>,
        incoming: Incoming,
        slot: ConnectionSlot,
    ) -> io::Result<()> {
        let is_command = incoming.request.purpose == Purpose::Command;
        let machine = match incoming.request.node {
            Some(node) => Machine::Node(node),
            None => Machine::Address(incoming.source.ip().to_canonical()),
        };
        let revocation = incoming.request.revocation.clone();
        let progress = Notify::new();
        let service = service_fn(|request| async {
            progress.notify_one();
            slot.set_busy();
            let response =
                self.respond_to_node(is_command, machine, &revocation, &slot, request).await;
            slot.set_idle();
            Ok::<Response<Payload>, !>(response.unwrap_or_else(|error| error).into())
        });

        let channel = TokioIo::new(incoming.accept().await?);
        let connection =
            http1::Builder::new().keep_alive(!is_command).serve_connection(channel, service);
        let stalled =
            async { while timeout(self.limits.exchange, progress.notified()).await.is_ok() {} };

        tokio::select! {
            biased;
            // A command is still answered, because it may itself have removed the key.
            () = revocation.revoked(), if !is_command => Ok(()),
            result = connection => result.map_err(io::Error::other),
            () = stalled => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn respond_to_node(
        &self,
        is_command: bool,
        machine: Machine,
        revocation: &Revocation,
        slot: &ConnectionSlot,
        request: Request<Body>,
    ) -> Result<HttpResponse, HttpResponse> {
        let (parts, body) = request.into_parts();
        let body = self.read(body).await?;
        if revocation.is_revoked() {
            let message = "the gossip key of this connection has been removed";
            return Err(admission::unauthorized(ErrorCode::Unauthorized, message));
        }

        match (parts.method, parts.uri.path()) {
            (Method::POST, path) if is_command => {
                let origin = Origin { user: named_user(&parts.headers), machine };
                Ok(self.execute_forwarded(path, &body, origin).await)
            }
            (Method::GET, "/status") => {
                Ok(self.with_context(|context| status::page(context, true, false)))
            }
            (Method::GET, _) if let Some(scope) = history::requested_scope(&parts.uri) => {
                Ok(self.election_status_with_timeline(&scope).await)
            }
            (Method::GET, SUMMARY_PATH) => self.summary(&parts.uri, slot).await,
            (Method::GET, WORK_PATH) => {
                Ok(HttpResponse::json(StatusCode::OK, &self.with_context(work::report)))
            }
            (Method::GET, "/locks") => Ok(self.locks(&parts.uri).await),
            (Method::GET, path) if path == "/jobs" || path.starts_with("/jobs/") => {
                self.jobs(&parts.uri).await
            }
            _ => Err(routes::not_found()),
        }
    }

    /// Serves `POST /command`, the keyless protocol's route for commands.
    pub(super) async fn keyless_command(
        &self,
        sealed: &[u8],
    ) -> Result<HttpResponse, HttpResponse> {
        let command =
            self.shared.peers.open_keyless_command(sealed).map_err(|error| match error {
                CommandError::Unauthorized => admission::unauthorized(
                    ErrorCode::Unauthorized,
                    "this endpoint is only for nodes that share a gossip key or an admin token",
                ),
                CommandError::Unsupported => {
                    let message = "the command was sent by a newer release; upgrade this node";
                    HttpResponse::error(
                        StatusCode::UPGRADE_REQUIRED,
                        ErrorCode::OtherRelease,
                        message,
                    )
                }
            })?;

        let origin = Origin { user: command.user, machine: Machine::Node(command.sender) };
        let response = self.execute_forwarded(&command.path, command.body.as_bytes(), origin).await;
        let sealed = command.seal_response(response.status, response.body).map_err(|error| {
            HttpResponse::error(
                StatusCode::INTERNAL_SERVER_ERROR,
                ErrorCode::Internal,
                error.to_string(),
            )
        })?;
        Ok(HttpResponse::text(StatusCode::OK, "text/plain", sealed))
    }

    /// Executes a forwarded command locally. It is never forwarded again.
    async fn execute_forwarded(&self, path: &str, body: &[u8], origin: Origin) -> HttpResponse {
        let Some(action) = routes::action_at(path) else { return routes::not_found() };
        let (response, _) = self.execute_and_record(action, path, body, origin).await;
        response
    }
}
