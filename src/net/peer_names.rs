//! Periodically resolves the host names of peers, off the event loop.
//!
//! A host that returns after a failure often has a new address, and DNS may be updated before or
//! after it returns. A name is therefore resolved more often after its peer's state has changed.
//!
//! 1. When a peer joins, leaves or moves, its name is resolved immediately, then with exponential
//!    backoff up to [`MAX_INTERVAL`].
//! 2. Each name has at most one lookup in flight, and the total is limited.
//! 3. A failed lookup does not remove any known address.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::membership::MAX_ADDRESSES;
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, mpsc};
use tracing::{debug, info};

/// The maximum interval between lookups of a name.
pub const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The initial interval between lookups, which doubles up to [`MAX_INTERVAL`].
pub const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// A lookup that takes longer than this is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(5);

/// The maximum number of concurrent lookups.
const MAX_CONCURRENT: usize = 16;

/// A peer whose configured address is a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPeer {
    pub peer: NodeId,
    pub name: String,
    pub port: u16,
}

/// A handle for waking the resolver task of each named peer.
#[derive(Clone, Debug, Default)]
pub struct PeerNames {
    peers: Arc<BTreeMap<NodeId, Notify>>,
}

impl PeerNames {
    /// Schedules a prompt lookup for a peer that has joined, left or moved.
    pub fn peer_changed(&self, peer: NodeId) {
        if let Some(task) = self.peers.get(&peer) {
            task.notify_one();
        }
    }
}

/// A host name resolver, which tests can replace.
pub trait Resolver: Clone + Send + 'static {
    /// Returns the addresses of a name, in order of preference. It may be slow, but must not block
    /// the thread.
    ///
    /// # Errors
    /// Fails if the name cannot be resolved.
    fn look_up(
        &self,
        name: &str,
        port: u16,
    ) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send;
}

/// Spawns a task for each name on the current runtime. Whenever a name's addresses change, those
/// that pass `can_reach` are sent to `updates_tx`.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn spawn(
    names: Vec<NamedPeer>,
    resolver: impl Resolver + Sync,
    can_reach: impl Fn(SocketAddr) -> bool + Clone + Send + Sync + 'static,
    updates_tx: &mpsc::Sender<(NodeId, Vec<SocketAddr>)>,
) -> PeerNames {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT));
    let peers = names.iter().map(|named| (named.peer, Notify::new())).collect();
    let peers = PeerNames { peers: Arc::new(peers) };

    for named in names {
        let task = Task {
            named,
            resolver: resolver.clone(),
            can_reach: can_reach.clone(),
            permits: Arc::clone(&permits),
            updates_tx: updates_tx.clone(),
            peers: peers.clone(),
        };
        tokio::spawn(task.run());
    }
    peers
}

struct Task<R, S> {
    named: NamedPeer,
    resolver: R,
    can_reach: S,
    permits: Arc<Semaphore>,
    updates_tx: mpsc::Sender<(NodeId, Vec<SocketAddr>)>,
    peers: PeerNames,
}

impl<R: Resolver + Sync, S: Fn(SocketAddr) -> bool> Task<R, S> {
    async fn run(self) {
        let NamedPeer { peer, name, .. } = &self.named;
        let mut last_reported = BTreeSet::new();
        let mut interval = MIN_INTERVAL;

        loop {
            let Ok(permit) = self.permits.acquire().await else { return };
            let addresses = self.look_up().await;
            drop(permit);
            let addresses = match addresses {
                Ok(resolved) => self.usable(resolved),
                Err(error) => {
                    // Only the first failure is logged at INFO, since the resolver is often
                    // unavailable at boot.
                    if interval == MIN_INTERVAL {
                        info!(%peer, name, %error, "cannot resolve peer's host name; retrying");
                    } else {
                        debug!(%peer, name, %error, "cannot resolve peer's host name");
                    }
                    Vec::new()
                }
            };

            // Compare sets, because resolvers return the same addresses in varying order.
            let current: BTreeSet<SocketAddr> = addresses.iter().copied().collect();
            if !addresses.is_empty() && current != last_reported {
                info!(%peer, name, ?addresses, "resolved peer's host name");
                last_reported = current;
                if self.updates_tx.send((*peer, addresses)).await.is_err() {
                    return;
                }
            }

            let Some(changed) = self.peers.peers.get(peer) else { return };
            // At most one lookup per second, however often the peer changes.
            tokio::time::sleep(MIN_INTERVAL).await;
            let remaining = interval.saturating_sub(MIN_INTERVAL);
            interval = match tokio::time::timeout(remaining, changed.notified()).await {
                Ok(()) => MIN_INTERVAL,
                Err(_) => (interval * 2).min(MAX_INTERVAL),
            };
        }
    }

    async fn look_up(&self) -> io::Result<Vec<SocketAddr>> {
        let NamedPeer { peer, name, port } = &self.named;
        let mut lookup = core::pin::pin!(self.resolver.look_up(name, *port));
        if let Ok(result) = tokio::time::timeout(SLOW_LOOKUP, &mut lookup).await {
            return result;
        }
        info!(%peer, name, "host name lookup is slow");
        lookup.await
    }

    fn usable(&self, mut resolved: Vec<SocketAddr>) -> Vec<SocketAddr> {
        resolved.retain(|address| (self.can_reach)(*address));
        resolved.truncate(MAX_ADDRESSES);
        resolved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use tokio::time::Instant;

    /// A resolver that returns scripted addresses and records when it is called.
    #[derive(Clone, Default)]
    struct FakeResolver {
        addresses: Arc<Mutex<Vec<SocketAddr>>>,
        lookups: Arc<Mutex<Vec<Instant>>>,
        latency: Arc<Mutex<Duration>>,
    }

    impl FakeResolver {
        fn set_addresses(&self, addresses: &[&str]) {
            *self.addresses.lock().unwrap() =
                addresses.iter().map(|text| text.parse().unwrap()).collect();
        }

        /// Returns the time of each lookup so far, in seconds since `start`.
        fn lookup_times(&self, start: Instant) -> Vec<u64> {
            self.lookups.lock().unwrap().iter().map(|at| (*at - start).as_secs()).collect()
        }
    }

    impl Resolver for FakeResolver {
        async fn look_up(&self, _name: &str, _port: u16) -> io::Result<Vec<SocketAddr>> {
            self.lookups.lock().unwrap().push(Instant::now());
            let latency = *self.latency.lock().unwrap();
            tokio::time::sleep(latency).await;
            let resolved = self.addresses.lock().unwrap().clone();
            if resolved.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(resolved) }
        }
    }

    type Updates = mpsc::Receiver<(NodeId, Vec<SocketAddr>)>;

    fn start_tasks(
        resolver: &FakeResolver,
        can_reach: fn(SocketAddr) -> bool,
    ) -> (PeerNames, Updates, NodeId) {
        let (updates_tx, updates) = mpsc::channel(4);
        let peer = "a".parse().unwrap();
        let named = NamedPeer { peer, name: "a.example".to_owned(), port: 7 };
        (spawn(vec![named], resolver.clone(), can_reach, &updates_tx), updates, peer)
    }

    fn addrs(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_until_resolver_is_available() {
        let (resolver, start) = (FakeResolver::default(), Instant::now());
        let (_names, mut updates, peer) = start_tasks(&resolver, |_| true);
        tokio::time::sleep(Duration::from_secs(40)).await;
        assert_eq!(resolver.lookup_times(start), [0, 1, 3, 7, 15, 31]);
        resolver.set_addresses(&["10.0.0.1:7"]);
        assert_eq!(updates.recv().await, Some((peer, addrs(&["10.0.0.1:7"]))));
        assert_eq!((Instant::now() - start).as_secs(), 63);
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_every_minute_and_on_peer_change() {
        let (resolver, start) = (FakeResolver::default(), Instant::now());
        resolver.set_addresses(&["10.0.0.1:7", "[fd7a::1]:7"]);
        let (names, mut updates, peer) = start_tasks(&resolver, |_| true);
        assert_eq!(updates.recv().await, Some((peer, addrs(&["10.0.0.1:7", "[fd7a::1]:7"]))));
        // A different order is not a change.
        resolver.set_addresses(&["[fd7a::1]:7", "10.0.0.1:7"]);
        tokio::time::sleep(Duration::from_millis(200_500)).await;
        assert_eq!(resolver.lookup_times(start), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        resolver.lookups.lock().unwrap().clear();
        resolver.set_addresses(&["10.0.0.2:7"]);
        names.peer_changed(peer);
        assert_eq!(updates.recv().await, Some((peer, addrs(&["10.0.0.2:7"]))));
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(resolver.lookup_times(start), [200, 201, 203, 207]);
        assert!(updates.try_recv().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn flapping_peer_is_rate_limited() {
        let (resolver, start) = (FakeResolver::default(), Instant::now());
        resolver.set_addresses(&["10.0.0.1:7"]);
        let (names, _updates, peer) = start_tasks(&resolver, |_| true);
        for _ in 0..200 {
            names.peer_changed(peer);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let lookups = resolver.lookup_times(start).len();
        assert!((9..=11).contains(&lookups), "{lookups}");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookups_do_not_overlap() {
        let (resolver, start) = (FakeResolver::default(), Instant::now());
        resolver.set_addresses(&["10.0.0.1:7"]);
        *resolver.latency.lock().unwrap() = Duration::from_secs(100);
        let (_names, mut updates, _) = start_tasks(&resolver, |_| true);
        assert!(updates.recv().await.is_some());
        assert_eq!(resolver.lookup_times(start), [0]);
        assert_eq!((Instant::now() - start).as_secs(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn filters_unreachable_addresses() {
        let resolver = FakeResolver::default();
        resolver.set_addresses(&["[::1]:7", "10.0.0.1:7"]);
        let (_names, mut updates, peer) = start_tasks(&resolver, |address| address.is_ipv4());
        assert_eq!(updates.recv().await, Some((peer, addrs(&["10.0.0.1:7"]))));
    }
}
