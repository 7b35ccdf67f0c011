//! Carries datagrams over TCP between nodes that cannot reach each other over UDP.
//!
//! Cloud firewalls often allow only TCP, and Tailscale in userspace mode hides the source of UDP
//! datagrams. A node can therefore send the same datagrams over a TCP connection to its peer's HTTP
//! port, which is open anyway. [`ringrift_proto::transport_choice`] decides when to do so.
//!
//! | module | purpose |
//! |---|---|
//! | `origin` | opens and accepts streams, and verifies the peer's address |
//! | `connection` | carries datagrams over an open stream |
//! | `frames` | framing and flow control |
//!
//! 1. Streams run on a dedicated thread. The event loop takes a bounded number of datagrams from
//!    each stream per iteration, so a flood on one stream delays neither UDP nor the other streams.
//! 2. A stream behaves like UDP: datagrams that do not fit are dropped, and nothing is
//!    retransmitted.
//! 3. Outbound, inbound and unverified streams have separate limits, so unauthenticated peers can
//!    neither block dialling nor exhaust file descriptors.
//! 4. Anybody can confirm a keyless stream, or replay a handshake. An inbound stream therefore proves
//!    the key only with an encrypted confirmation or a valid datagram, and is closed if it does not.
//! 5. A stream is closed when its key is removed. Its initiator has replaced it by then, because a
//!    rotation first demotes that key.
//! 6. A stranger's keyless stream is refused, unless it is confirmed at an address that counts. The
//!    initiator then goes on to this node's other addresses.

mod connection;
mod frames;
mod origin;

use core::future::pending;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_proto::transport_choice::{self, StreamId};
use ringrift_wire::Kind;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::peer::{Channel, Incoming, Peers, Protocol};
use origin::Origins;

/// The capacity of a stream's queue in each direction, in datagrams.
const QUEUE_CAPACITY: usize = 16;

/// The maximum number of streams being opened concurrently, in each direction.
const MAX_OPENING: usize = 256;

/// The maximum number of inbound streams that neither are authenticated nor come from a member's
/// address. [`transport_choice`] limits the streams of each address.
const MAX_UNVERIFIED: usize = 256;

/// The interval between checks of whether the address of such a stream has become a member's.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The event loop's handle to an open stream. Dropping both queues closes the stream.
#[derive(Debug)]
pub struct OpenedStream {
    pub id: StreamId,
    /// The peer's gossip address, or a placeholder if it is unverified.
    pub from: SocketAddr,
    /// Whether the stream must deliver a valid datagram soon, or be closed.
    pub needs_proof: bool,
    /// Received datagrams.
    pub inbox: mpsc::Receiver<Vec<u8>>,
    /// Datagrams to send.
    pub outbox: mpsc::Sender<(Kind, Vec<u8>)>,
}

/// The event loop's handle to the stream thread.
#[derive(Debug)]
pub struct Streams {
    /// Addresses to open a stream to.
    pub dial: mpsc::Sender<SocketAddr>,
    /// Streams that have been opened, by either side.
    pub opened: mpsc::Receiver<OpenedStream>,
    /// The sources of the streams that have been refused as strangers'.
    pub strangers: mpsc::Receiver<IpAddr>,
    /// Notified when a stream opens, receives a datagram or closes.
    pub activity: Arc<Notify>,
    /// The thread's runtime, for other connections that must not delay the event loop.
    pub runtime: Handle,
}

/// Creates a queue for connections that the HTTP server hands over.
#[must_use]
pub fn incoming() -> (mpsc::Sender<Incoming>, mpsc::Receiver<Incoming>) {
    mpsc::channel(MAX_OPENING)
}

struct Opener {
    peers: Arc<Peers>,
    origins: Arc<Origins>,
    dial: mpsc::WeakSender<SocketAddr>,
    opened: mpsc::Sender<OpenedStream>,
    activity: Arc<Notify>,
    next_id: AtomicU32,
}

/// Spawns the stream thread.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn spawn(peers: Arc<Peers>, incoming: mpsc::Receiver<Incoming>) -> io::Result<Streams> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();

    let (dial, dials) = mpsc::channel::<SocketAddr>(MAX_OPENING);
    let (to_loop, opened) = mpsc::channel(MAX_OPENING);
    let (stranger_sender, strangers) = mpsc::channel(1);
    let activity = Arc::new(Notify::new());
    let opener = Arc::new(Opener {
        origins: Arc::new(Origins::new(Arc::clone(&peers), stranger_sender)),
        peers,
        dial: dial.downgrade(),
        opened: to_loop,
        activity: Arc::clone(&activity),
        next_id: AtomicU32::new(1),
    });

    std::thread::Builder::new()
        .name("streams".to_owned())
        .spawn(move || runtime.block_on(opener.run(dials, incoming)))?;
    Ok(Streams { dial, opened, strangers, activity, runtime: handle })
}

impl Opener {
    /// Starts a task for each stream to dial or accept, unless too many are being opened.
    async fn run(
        self: Arc<Self>,
        mut dials: mpsc::Receiver<SocketAddr>,
        mut incoming: mpsc::Receiver<Incoming>,
    ) {
        let dialling = Arc::new(Semaphore::new(MAX_OPENING));
        let accepting = Arc::new(Semaphore::new(MAX_OPENING));
        let unverified = Arc::new(Semaphore::new(MAX_UNVERIFIED));

        loop {
            let opener = Arc::clone(&self);
            tokio::select! {
                Some(to) = dials.recv() => {
                    if let Ok(permit) = Arc::clone(&dialling).try_acquire_owned() {
                        tokio::spawn(opener.dial(to, permit));
                    }
                }
                Some(incoming) = incoming.recv() => {
                    if let Ok(permit) = Arc::clone(&accepting).try_acquire_owned() {
                        tokio::spawn(opener.accept(incoming, permit, Arc::clone(&unverified)));
                    }
                }
                else => return,
            }
        }
    }

    async fn dial(self: Arc<Self>, to: SocketAddr, permit: OwnedSemaphorePermit) {
        let stream = timeout(OPEN_TIMEOUT, self.origins.dial(to)).await;
        drop(permit);

        match stream {
            Ok(Ok(channel)) => {
                let from = self.origins.canonical_address(to);
                let revocation = channel.revocation();
                let replace = async {
                    revocation.superseded().await;
                    if let Some(dial) = self.dial.upgrade() {
                        let _busy = dial.try_send(to);
                    }
                };
                alongside(self.carry(channel, Some(from), to.ip(), false), replace).await;
            }
            Ok(Err(error)) => debug!(%to, %error, "cannot open stream"),
            Err(_) => debug!(%to, "timed out opening stream"),
        }
    }

    async fn accept(
        self: Arc<Self>,
        incoming: Incoming,
        permit: OwnedSemaphorePermit,
        unverified: Arc<Semaphore>,
    ) {
        let peer = incoming.source;
        let accepted = timeout(OPEN_TIMEOUT, self.origins.accept(incoming)).await;
        drop(permit);

        match accepted {
            Ok(Ok(Some((channel, from)))) => {
                self.admit(channel, from, peer.ip(), &unverified).await;
            }
            Ok(Ok(None)) => {}
            Ok(Err(error)) => debug!(%peer, %error, "stream rejected"),
            Err(_) => debug!(%peer, "stream rejected: handshake timed out"),
        }
    }

    /// Carries an inbound stream, unless it is unverified and there are too many of those.
    async fn admit(
        &self,
        channel: Channel,
        from: Option<SocketAddr>,
        remote_ip: IpAddr,
        unverified: &Semaphore,
    ) {
        let is_authenticated = from.is_some() && channel.protocol() == Protocol::Noise;
        if is_authenticated || self.is_member(from) {
            return self.carry(channel, from, remote_ip, !is_authenticated).await;
        }

        let Ok(permit) = unverified.try_acquire() else { return };
        let release_for_member = async {
            while !self.is_member(from) {
                sleep(MEMBER_CHECK_INTERVAL).await;
            }
            drop(permit);
        };
        alongside(self.carry(channel, from, remote_ip, true), release_for_member).await;
    }

    fn is_member(&self, from: Option<SocketAddr>) -> bool {
        from.is_some_and(|from| self.peers.is_known_address(from))
    }

    /// Hands the stream to the event loop, and carries its datagrams until it closes.
    /// `remote_ip` is the other end of its connection.
    async fn carry(
        &self,
        channel: Channel,
        from: Option<SocketAddr>,
        remote_ip: IpAddr,
        needs_proof: bool,
    ) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (to_loop, inbox) = mpsc::channel(QUEUE_CAPACITY);
        let (outbox, to_peer) = mpsc::channel(QUEUE_CAPACITY);
        let from = from.unwrap_or_else(|| transport_choice::stream_address(id));
        let _registration = self.peers.stream_sources().register(id, from, remote_ip);
        if self.opened.send(OpenedStream { id, from, needs_proof, inbox, outbox }).await.is_err() {
            return;
        }
        self.activity.notify_one();
        debug!(id, %from, "stream opened");

        let revocation = channel.revocation();
        let ended = tokio::select! {
            biased;
            () = revocation.revoked() => Err(io::Error::other("its key has been removed")),
            ended = connection::carry(channel, &to_loop, to_peer, &self.activity) => ended,
        };
        debug!(id, %from, reason = ?ended.err(), "stream closed");
        drop(to_loop);
        self.activity.notify_one();
    }
}

/// Runs `main` to completion, and `side` for at most as long.
async fn alongside(main: impl Future<Output = ()>, side: impl Future<Output = ()>) {
    let side = async {
        side.await;
        pending::<()>().await;
    };
    tokio::select! {
        () = main => {}
        () = side => {}
    }
}
