//! Serves one connection: enforces its limits, authorizes each request and calls the handler.

use core::net::{Ipv4Addr, SocketAddr};
use core::pin::pin;
use core::time::Duration;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringrift_client::api::ErrorCode;
use ringrift_proto::audit::Origin;
use ringrift_proto::node::{Command, Refused, Reply};
use ringrift_wire::NodeId;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use tokio::task::yield_now;
use tokio::time::timeout;
use tracing::debug;

use super::client::Client;
use super::connections::ConnectionSlot;
use super::socket::Socket;
use super::state::Server;
use crate::http::access::guard::ConnAddrs;
use crate::http::access::peer::Peer;
use crate::http::access::{Access, Caller};
use crate::http::context::RequestContext;
use crate::http::response::{HttpResponse, Payload, Stream};
use crate::http::routes::leader_wait::LongPoll;
use crate::http::routes::{self, Action, Page, PageRequest, Route, history, operator, versions};

/// The maximum size of a request head, in bytes.
const MAX_HEAD: usize = 16 * 1024;

/// The maximum number of request headers.
const MAX_HEADERS: usize = 64;

/// The socket send buffer, in bytes, which bounds the cost of a client that does not read. Linux
/// doubles it.
const SEND_BUFFER: usize = 64 * 1024;

/// Serves a connection until it closes or times out.
pub(super) async fn serve(
    socket: Socket,
    peer: Peer,
    slot: ConnectionSlot,
    server: Arc<Server>,
    on_accept_thread: bool,
) {
    // The checks in `guard` treat the Unix socket like loopback.
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut addrs = ConnAddrs { peer: loopback, local: loopback };
    if let (Socket::Tcp(stream), Peer::Tcp(address)) = (&socket, peer) {
        let Ok(local) = stream.local_addr() else { return };
        addrs = ConnAddrs { peer: address, local };
        // A failure only adds a little latency.
        let _ = stream.set_nodelay(true);
    }
    // A failure only lets a client that does not read use more memory.
    let _ = socket.options().set_send_buffer_size(SEND_BUFFER);

    let limits = server.limits;
    let (progress, mut progress_updates) = watch::channel(Duration::ZERO);
    let client =
        Arc::new(Client { peer, addrs, socket: socket.clone(), slot, progress, on_accept_thread });
    let service = service_fn(move |request| {
        client.made_progress();
        let server = Arc::clone(&server);
        let client = Arc::clone(&client);
        async move { Ok::<_, !>(server.respond(request, client).await) }
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // A client may half-close after its request and still receive the response.
        .half_close(true)
        .header_read_timeout(limits.head)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(socket), service);

    let mut connection = pin!(connection);
    loop {
        let limit = limits.exchange + *progress_updates.borrow_and_update();
        tokio::select! {
            result = &mut connection => {
                if let Err(error) = result {
                    debug!(%peer, %error, "connection failed");
                }
                return;
            }
            progress = timeout(limit, progress_updates.changed()) => {
                if progress.is_err() {
                    debug!(%peer, "connection timed out");
                    return;
                }
            }
        }
    }
}

impl Server {
    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        client: Arc<Client>,
    ) -> Response<Payload> {
        client.slot.set_busy();
        // Yield, so that a client that pipelines requests cannot starve the others.
        yield_now().await;

        let (parts, body) = request.into_parts();
        let route = self.authorize(&parts, &client).await;

        let response = match route {
            Ok((Route::Events, _)) if parts.method == Method::HEAD => {
                client.slot.set_idle();
                return Stream::empty().into();
            }
            Ok((Route::Events, _)) => {
                let last_event_id = parts.headers.get("last-event-id");
                match Arc::clone(&self).subscribe(last_event_id.map(HeaderValue::as_bytes), &client)
                {
                    Ok(stream) => return stream.into(),
                    Err(response) => response,
                }
            }
            Ok((Route::Get(_), _)) if let Some(scope) = history::requested_scope(&parts.uri) => {
                // Like a long poll, this may be evicted while it waits for other nodes.
                client.slot.set_idle();
                self.election_status_with_timeline(&scope).await.closing()
            }
            Ok((Route::Get(_), _)) if let Some(parameter) = versions::parameter(&parts.uri) => {
                client.slot.set_idle();
                let response = self.members_with_versions(&parts.uri, &parameter).await;
                response.unwrap_or_else(|error| error).closing()
            }
            Ok((Route::Get(page), caller)) => self.get(page, &parts, &client, caller).await,
            Ok((Route::Locks, _)) => self.locks(&parts.uri).await,
            Ok((Route::LockHolder, caller)) => {
                self.holder(&parts.uri, &client, caller).await.unwrap_or_else(|error| error)
            }
            Ok((Route::Jobs, _)) => self.jobs(&parts.uri).await.unwrap_or_else(|error| error),
            Ok((Route::Summary, _)) => {
                self.summary(&parts.uri, &client.slot).await.unwrap_or_else(|error| error)
            }
            Ok((Route::Work, _)) => self.work(&parts.uri).await.unwrap_or_else(|error| error),
            Ok((Route::Post(action), _)) => {
                self.post(action, &parts, body, &client).await.unwrap_or_else(|error| error)
            }
            Err(response) => response,
        };

        client.slot.set_idle();
        if client.slot.pool().is_nearly_full() {
            response.closing().into()
        } else {
            response.into()
        }
    }

    /// Resolves a request's route, and checks that its caller may use it.
    async fn authorize(
        &self,
        parts: &Parts,
        client: &Client,
    ) -> Result<(Route, Caller), HttpResponse> {
        let is_long_poll = LongPoll::read(&parts.uri)?.is_some();
        let (access, route) = routes::resolve(parts, client.addrs, &self.shared.info)?;
        // A long poll occupies a subscriber slot, and reveals when leadership changes.
        let required = if is_long_poll { access.max(Access::Read) } else { access };

        // Identify the caller beyond the required level, because probes show more detail to
        // readers, and the web page shows buttons to admins.
        let desired_level =
            if parts.uri.path() == "/" { Access::Admin } else { access.max(Access::Read) };
        let caller = self.identify(parts, client, desired_level).await;
        self.require(caller, required)?;
        Ok((route, caller))
    }

    /// Renders a page, after waiting for a change of leader if the request is a long poll.
    async fn get(
        self: &Arc<Self>,
        page: Page,
        parts: &Parts,
        client: &Client,
        caller: Caller,
    ) -> HttpResponse {
        if let Ok(Some(wait)) = LongPoll::read(&parts.uri) {
            // A long poll may be evicted, unlike a request that is being served.
            client.slot.set_idle();
            self.wait_for_leader(wait, client).await;
            client.slot.set_busy();
        }

        let response = self.with_context(|context| {
            let metrics = &*self.shared.metrics;
            (page.respond)(&PageRequest { context, metrics, parts, addrs: client.addrs, caller })
        });

        // Only probes belong on the accept thread. Closing lets the client's next
        // connection go to the worker thread.
        let keep_alive =
            !page.is_expensive || !client.on_accept_thread || self.connections.is_lightly_loaded();
        if keep_alive { response } else { response.closing() }
    }

    /// Serves a POST request, forwarding it if another node has to execute it.
    async fn post(
        &self,
        action: Action,
        parts: &Parts,
        body: Incoming,
        client: &Client,
    ) -> Result<HttpResponse, HttpResponse> {
        client.slot.set_idle();
        let body = self.read(body).await;
        client.slot.set_busy();
        let body = body?;

        match action {
            Action::Lock => return self.lock(parts, &body, client).await,
            Action::Forwarded => return self.keyless_command(&body).await,
            Action::Join => return self.admit(&body, client.addrs.peer.ip()).await,
            Action::Trigger
            | Action::Command(_)
            | Action::Work(_)
            | Action::ReloadKeys
            | Action::ChangeLocks
            | Action::ForgetJob => {}
        }

        let path = parts.uri.path();
        let origin = self.origin(parts, client).await;
        if let Some(node) = routes::target_node(&parts.uri)?
            && node != self.shared.info.node
        {
            return Ok(self.forward_command(node, path, &body, origin.user, None).await);
        }

        let (response, forward_to) = self.execute_and_record(action, path, &body, origin).await;
        let Some(node) = forward_to else { return Ok(response) };
        if !routes::may_forward(&parts.uri) {
            return Ok(response);
        }
        let own_refusal = serde_json::from_str(&response.body).ok();
        Ok(self.forward_command(node, path, &body, origin.user, own_refusal).await)
    }

    /// Executes an action on this node. Returns the response and, if another node has to execute it
    /// instead, that node.
    pub(super) async fn execute_and_record(
        &self,
        action: Action,
        path: &str,
        body: &[u8],
        origin: Origin,
    ) -> (HttpResponse, Option<NodeId>) {
        let result = self.execute(action, body).await;
        let (response, forward_to) = result.unwrap_or_else(|error| (error, None));
        self.record(origin, path, body, &response);
        (response, forward_to)
    }

    async fn execute(
        &self,
        action: Action,
        body: &[u8],
    ) -> Result<(HttpResponse, Option<NodeId>), HttpResponse> {
        let command = match action {
            Action::Command(parse_command) => parse_command(body)?,
            Action::Work(parse_operation) => {
                Command::Work(parse_operation(body, (self.shared.wall_clock)())?)
            }
            Action::Trigger => return self.trigger(body).await,
            Action::ReloadKeys => return Ok((self.reload_keys().await, None)),
            Action::ChangeLocks => return Ok((self.change_locks(body).await?, None)),
            Action::ForgetJob => return Ok((self.forget_job(body).await?, None)),
            // Lock clients always talk to their own node, and a forwarded command is never
            // forwarded again.
            Action::Lock | Action::Forwarded | Action::Join => {
                return Err(HttpResponse::bad_request("this request cannot be forwarded"));
            }
        };

        let moves_leadership = matches!(command, Command::StepDown | Command::Transfer { .. });
        let reply = match command {
            Command::Work(operation) => self.control_work(operation, body).await?,
            command => self.command(command).await?,
        };
        let forward_to = match &reply {
            Reply::Refused(Refused::Observer) if moves_leadership => {
                self.with_context(|context| context.view.leader)
            }
            Reply::NotLeader { leader: node }
            | Reply::NotBootstrapNode { bootstrap_node: node } => *node,
            _ => None,
        };
        Ok((self.with_context(|context| operator::response(&reply, context)), forward_to))
    }

    /// Triggers an election. Returns the response and, on an observer, the voter to forward the
    /// trigger to.
    async fn trigger(&self, body: &[u8]) -> Result<(HttpResponse, Option<NodeId>), HttpResponse> {
        let reason = operator::reason(body)?;
        let reply = self.command(Command::Trigger).await?;
        let forward_to = match reply {
            Reply::Refused(Refused::Observer) => self.with_context(trigger_target),
            _ => None,
        };
        Ok((operator::trigger_response(&reply, &reason, self.shared.info.node), forward_to))
    }

    async fn reload_keys(&self) -> HttpResponse {
        let (reply, reply_receiver) = oneshot::channel();
        let outcome = match self.shared.reloads.try_send(reply) {
            Ok(()) => timeout(self.limits.command, reply_receiver).await.ok().and_then(Result::ok),
            Err(_) => None,
        };

        match outcome {
            Some(Ok(keys)) => HttpResponse::json(StatusCode::OK, &keys),
            Some(Err(message)) => {
                HttpResponse::error(StatusCode::CONFLICT, ErrorCode::KeysUnchanged, message)
            }
            None => {
                let message = "cannot reload the keys right now; check the log and try again";
                HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, message)
            }
        }
    }
}

/// Returns the voter to which an observer forwards a trigger, preferring the leader.
fn trigger_target(context: &RequestContext<'_>) -> Option<NodeId> {
    if let Some(leader) = context.view.effective_leader {
        return Some(leader);
    }
    context.voters().map(|voter| voter.id).find(|&id| context.view.is_reachable(id))
}
