//! The state and channels through which the HTTP server and the driver communicate.

use arc_swap::ArcSwap;
use core::sync::atomic::AtomicBool;
use ringrift_client::api::GossipKeys;
use ringrift_proto::locks::LockCommand;
use ringrift_proto::node::{Command, Reply, Status};
use ringrift_proto::time::Instant;
use ringrift_wire::LockName;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::{mpsc, oneshot};

use super::known_locks::KnownLocks;
use crate::peer::{Incoming, Peers};
use crate::state::NodeInfo;
use crate::telemetry::Metrics;

/// A command for the node, with the channel for its reply.
pub type Request = (Command, oneshot::Sender<Reply>);

/// A request to reload the keyring. The reply is the keys now in use, or the reason why they are
/// unchanged.
pub type ReloadRequest = oneshot::Sender<Result<GossipKeys, String>>;

/// A call to the node's lock service. These have a queue of their own, so that they never crowd out
/// admin commands.
#[derive(Debug)]
pub enum LockCall {
    Command(Box<LockCommand>, oneshot::Sender<Reply>),
    /// Completes once the published status reflects every earlier reply.
    Refresh(oneshot::Sender<()>),
}

/// The state and channels that the server shares with the driver.
#[derive(Clone, Debug)]
pub struct Shared {
    /// The latest status, published by the driver.
    pub status: Arc<ArcSwap<Status>>,
    /// Reads the monotonic clock that the status uses.
    pub now: fn() -> Instant,
    /// Reads the wall clock.
    pub wall_clock: fn() -> SystemTime,
    pub metrics: Arc<Metrics>,
    pub info: Arc<NodeInfo>,
    /// The node's command queue. A request that finds it full gets 503.
    pub commands: mpsc::Sender<Request>,
    /// The queue to the node's lock service. Senders wait for capacity.
    pub lock_calls: mpsc::Sender<LockCall>,
    /// The queue to the task that reloads the keyring.
    pub reloads: mpsc::Sender<ReloadRequest>,
    /// Receives incoming connections that carry gossip over TCP.
    pub gossip_streams: mpsc::Sender<Incoming>,
    /// Receives incoming `forward` connections; `None` if no port is forwarded.
    pub forward_connections: Option<mpsc::Sender<Incoming>>,
    /// Opens and accepts connections between nodes.
    pub peers: Arc<Peers>,
    /// The local view of lock holders.
    pub locks: Arc<KnownLocks>,
    pub random: fn() -> io::Result<u64>,
    /// Whether connections from localhost may originate on other hosts, through a local relay.
    pub shares_localhost: Arc<AtomicBool>,
}

impl Shared {
    /// Returns the token with which a client of this node holds a lock.
    #[must_use]
    pub fn token_of(&self, lock: LockName) -> Option<u64> {
        self.locks.local_grant((self.now)(), lock).map(|(token, _)| token)
    }
}
