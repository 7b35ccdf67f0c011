//! Accepts connections and assigns each to one of the server's two threads.
//!
//! Load balancers poll `/health`, `/ready` and `/leader` constantly, mostly on dedicated
//! connections, and need a prompt response. The accept thread serves those probes itself.
//! Everything else goes to the worker thread, where an expensive response can delay only other
//! expensive responses.
//!
//! The first bytes of a connection decide which thread serves all of its requests. If the first
//! request line arrives in fragments, the connection goes to the worker thread.

use core::net::SocketAddr;
use core::time::Duration;
use hyper::StatusCode;
use ringrift_client::api::ErrorCode;
use std::io;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::connections::{ConnectionSlot, Connections};
use super::dispatch::serve;
use super::socket::Socket;
use super::state::Server;
use crate::http::access::peer::{LocalUser, Peer};
use crate::http::response::HttpResponse;
use crate::http::routes::starts_with_probe;
use crate::peer::{Purpose, Refusal, is_peer_request};

/// The backoff after `accept` fails for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The number of bytes needed to recognize a probe.
const PEEK_LEN: usize = 32;

/// Accepts the connections of one listener.
#[derive(Clone, Debug)]
pub(super) struct Acceptor {
    pub(super) server: Arc<Server>,
    /// The runtime of the worker thread.
    pub(super) worker: Handle,
}

impl Acceptor {
    /// Accepts connections until the runtime shuts down.
    pub(super) async fn run(self, listener: TcpListener) {
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            let Some(slot) = self.server.connections.admit(Peer::Tcp(peer).into()).await else {
                refuse(&self.server, &Socket::Tcp(Arc::new(stream)));
                continue;
            };

            let id = slot.id();
            let task = tokio::spawn(self.clone().dispatch(stream, peer, slot));
            self.server.connections.set_task(id, task.abort_handle());
        }
    }

    /// Peeks at the first bytes of a connection, and serves it on this thread or on the worker
    /// thread.
    async fn dispatch(self, stream: TcpStream, peer: SocketAddr, slot: ConnectionSlot) {
        let mut first_bytes = [0; PEEK_LEN];
        let peeked = timeout(self.server.limits.head, stream.peek(&mut first_bytes)).await;
        let Ok(Ok(length)) = peeked else { return };

        if is_peer_request(&first_bytes) {
            return self.dispatch_peer(stream, peer, slot).await;
        }
        if first_bytes.get(..length).is_some_and(starts_with_probe) {
            return serve(Socket::Tcp(Arc::new(stream)), Peer::Tcp(peer), slot, self.server, true)
                .await;
        }

        let Ok(stream) = stream.into_std() else { return };
        let id = slot.id();
        let server = Arc::clone(&self.server);
        let task = self.worker.spawn(async move {
            if let Ok(stream) = TcpStream::from_std(stream) {
                serve(Socket::Tcp(Arc::new(stream)), Peer::Tcp(peer), slot, server, false).await;
            }
        });
        self.server.connections.set_task(id, task.abort_handle());
    }

    /// Authenticates another node's connection and passes it to the thread that serves it. Until
    /// then it occupies an idle slot, so an unauthenticated peer cannot tie up more resources than
    /// any slow client.
    async fn dispatch_peer(self, stream: TcpStream, peer: SocketAddr, slot: ConnectionSlot) {
        let shared = &self.server.shared;
        let incoming = match timeout(self.server.limits.head, shared.peers.accept(stream)).await {
            Ok(Ok(incoming)) => incoming,
            Ok(Err(error)) => {
                return debug!(%peer, %error, "node connection refused");
            }
            Err(_) => return,
        };

        match (&incoming.request.purpose, &shared.forward_connections) {
            (Purpose::Gossip { .. } | Purpose::ConfirmStream { .. }, _) => {
                let _dropped_if_full = shared.gossip_streams.try_send(incoming);
            }
            (Purpose::Forward { .. }, Some(forward_queue)) => {
                let _dropped_if_full = forward_queue.try_send(incoming);
            }
            (Purpose::Forward { .. }, None) => incoming.refuse(Refusal::NOT_FORWARDED).await,
            (Purpose::Read | Purpose::Command, _) => {
                slot.set_busy();
                let id = slot.id();
                let server = Arc::clone(&self.server);
                let task = self.worker.spawn(async move {
                    if let Err(error) = server.serve_node(incoming, slot).await {
                        debug!(%peer, %error, "node connection ended");
                    }
                });
                self.server.connections.set_task(id, task.abort_handle());
            }
        }
    }
}

/// Accepts and serves the connections of a Unix socket on the current thread. They have their own
/// pool of slots.
pub(super) async fn accept_unix(
    listener: UnixListener,
    slots: Arc<Connections>,
    server: Arc<Server>,
) {
    loop {
        let (socket, peer) = match accept_local_user(&listener).await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "cannot accept a connection");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };

        let Some(slot) = slots.admit(peer.into()).await else {
            refuse(&server, &socket);
            continue;
        };

        let id = slot.id();
        let task = tokio::spawn(serve(socket, peer, slot, Arc::clone(&server), false));
        slots.set_task(id, task.abort_handle());
    }
}

async fn accept_local_user(listener: &UnixListener) -> io::Result<(Socket, Peer)> {
    let (stream, _) = listener.accept().await?;
    let credentials = stream.peer_cred()?;
    let user = LocalUser { uid: credentials.uid(), gid: credentials.gid() };
    Ok((Socket::Unix(Arc::new(stream)), Peer::Unix(user)))
}

/// Sends 503 to a connection over the limit, if that is possible without blocking.
fn refuse(server: &Server, socket: &Socket) {
    server.shared.metrics.totals.connections_refused.add(1);
    let _ = socket.options().send(busy_response().as_bytes());
}

fn busy_response() -> String {
    let error = "too many open connections";
    let body = HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, error).body;
    format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )
}
