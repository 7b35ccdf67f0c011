//! Local ports that always connect to the leader, or to the holder of a lock.
//!
//! A service that runs only on the leader's machine has clients everywhere. Instead of looking up
//! the leader after every failure, they connect to a port on their own machine. The node there
//! relays the connection to the leader's node, which relays it to the service.
//!
//! ```text
//! client - localhost:16379 = node  ------ port 8770 of the leader ------  node = localhost:6379 - service
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `local` | accepts local clients, and finds the leader or lock holder for each |
//! | `service` | connects to the local service while this node is the leader or its machine holds the lock |
//! | `relay` | copies bytes |
//!
//! # Invariants
//!
//! 1. Only the leader's node passes bytes to a service, and it checks its lease before each write.
//!    Nothing is written through a leader whose lease has expired, even after a freeze.
//! 2. Both connections are reset when the leader changes, so the client notices immediately and
//!    reconnects.
//! 3. Only nodes of this cluster are served, and only for ports that this node also has configured.
//! 4. A service that `on_gain` is still preparing, or that is being stopped, gets no new
//!    connections.
//! 5. The same rules apply to a lock and its holder, whose node sees every renewal.
//! 6. A connection survives an outage of either machine until ten seconds after membership declares
//!    it dead.
//! 7. Forwarding has its own thread, so bulk traffic cannot delay heartbeats.

mod local;
mod relay;
mod service;

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use core::time::Duration;
use ringrift_proto::node::status::MemberStatus;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::io;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::{debug, warn};

use crate::config::{Forward, Service};
use crate::http::Shared;
use crate::net::ports::{self, BindError};
use crate::peer::Incoming;
use crate::state::ForwardLimit;

/// The interval between checks of the leader and the lease while nothing is copied, and between
/// attempts to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval at which each connection checks on the node at its other end.
const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for one connection attempt. A client waits up to `forward.wait` in total.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node must have been dead before its connections are reset. Membership can declare a
/// death after two seconds, which a direct TCP connection would survive.
const DEAD_GRACE: Duration = Duration::from_secs(10);

/// Derives the connection limit from the open file limit. A connection uses two descriptors, and a
/// queued client one.
fn connection_limit(open_files: u64) -> usize {
    usize::try_from(open_files / 10).map_or(8_192, |limit| limit.clamp(64, 8_192))
}

/// A bound listener and the service that it forwards to.
pub type Bound = (std::net::TcpListener, Service);

/// The addresses of `localhost`. Both are bound, because some programs try only the first that they
/// resolve.
const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Binds the configured ports on localhost, and returns the listeners and the failures.
///
/// A node with a loopback address binds only that address, because several nodes may then share the
/// machine.
pub fn bind(config: &Forward, own_ip: IpAddr) -> (Vec<Bound>, Vec<BindError>) {
    let ips = if own_ip.is_loopback() { &[own_ip][..] } else { &LOCALHOST };
    let mut bound = Vec::new();
    let mut errors = Vec::new();
    for (&local_port, &service) in &config.ports {
        for &ip in ips {
            match ports::bind_tcp(Some(ip), local_port) {
                Ok(listener) => bound.push((listener, service)),
                // The machine has no IPv6.
                Err(error) if ip == LOCALHOST[1] && !error.is_in_use() => {}
                Err(error) => errors.push(error),
            }
        }
    }
    (bound, errors)
}

/// A continuous period during which this machine may host a service, as the leader or as a lock's
/// holder. A tenure that resumes after a gap compares unequal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tenure {
    LeadsSince(Instant),
    /// Holds the lock with this fencing token.
    Holds(u64),
}

/// The current leader, and this node's tenure of each forwarded service. A change may end
/// connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Placement {
    leader: Option<NodeId>,
    tenures: Vec<Option<Tenure>>,
}

struct Forwarder {
    config: Forward,
    shared: Shared,
    changes: watch::Receiver<Placement>,
    limit: usize,
    /// One permit per open connection.
    connections: Semaphore,
    /// One permit per local client that is waiting for a connection permit.
    queue: Semaphore,
}

/// Spawns the forwarding thread, which runs until the process exits. `incoming` delivers
/// connections from other nodes.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn spawn(
    config: Forward,
    bound: Vec<Bound>,
    shared: Shared,
    mut incoming: mpsc::Receiver<Incoming>,
    open_files: u64,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (placement, changes) = watch::channel(Placement::default());
    let limit = connection_limit(open_files);
    let connections = Semaphore::new(limit);
    let queue = Semaphore::new(limit / 2);
    let forwarder = Arc::new(Forwarder { config, shared, changes, limit, connections, queue });

    std::thread::Builder::new().name("forward".to_owned()).spawn(move || {
        runtime.block_on(async {
            for (listener, service) in bound {
                if let Ok(listener) = listen(listener) {
                    tokio::spawn(Arc::clone(&forwarder).accept(listener, service));
                }
            }
            tokio::spawn(Arc::clone(&forwarder).watch_placement(placement));

            while let Some(incoming) = incoming.recv().await {
                let forwarder = Arc::clone(&forwarder);
                tokio::spawn(async move {
                    let peer = incoming.source;
                    if let Err(error) = forwarder.serve(incoming).await {
                        debug!(%peer, %error, "connection to the service refused");
                    }
                });
            }
        });
    })?;
    Ok(())
}

fn listen(listener: std::net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

impl Forwarder {
    /// Polls the placement, and wakes the connections when it changes.
    async fn watch_placement(self: Arc<Self>, placement: watch::Sender<Placement>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let open_connections = self.limit - self.connections.available_permits();
            self.shared.metrics.totals.forward_connections.set(open_connections as u64);

            let current = self.placement();
            placement.send_if_modified(|previous| {
                let is_new = *previous != current;
                *previous = current;
                is_new
            });
        }
    }

    fn placement(&self) -> Placement {
        let tenures = self.config.ports.values().map(|service| self.tenure(*service));
        Placement { leader: self.leader(), tenures: tenures.collect() }
    }

    fn leader(&self) -> Option<NodeId> {
        self.shared.status.load().leader_at((self.shared.now)())
    }

    /// Completes once `condition` holds. It is checked whenever the leader or a tenure changes, and
    /// once a second.
    async fn wait_until<F: Future<Output = bool>>(&self, condition: impl Fn() -> F) {
        let mut changes = self.changes.clone();
        while !condition().await {
            let _ = timeout(PEER_CHECK_INTERVAL, changes.changed()).await;
        }
    }

    /// Returns whether a node has been lost for longer than [`DEAD_GRACE`].
    fn is_lost(&self, node: NodeId) -> bool {
        let status = self.shared.status.load();
        let Some(member) = status.member(node) else { return false };
        let Some(lost_since) = member.lost_since else { return false };
        // A member that is responding again may still count as dead, until it refutes that or stops
        // flapping.
        let silent_since = member.last_heard.unwrap_or(Instant::ZERO).max(lost_since);
        (self.shared.now)().since(silent_since) >= DEAD_GRACE
    }

    /// Records for `status` that the connection limit was reached, and logs it unless it was also
    /// reached recently.
    fn report_limit(&self) {
        let reached = ForwardLimit { connections: self.limit, reached_at: (self.shared.now)() };
        let previous = self.shared.info.forward_limit.swap(Some(Arc::new(reached)));
        if previous.is_none_or(|previous| !previous.is_recent(reached.reached_at)) {
            warn!(limit = self.limit, "forward has reached its connection limit");
        }
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        self.shared.status.load().member(node).is_some_and(MemberStatus::is_reachable)
    }

    /// Returns this machine's tenure of a service, if it has one. A leader's tenure survives an
    /// increase of its term.
    fn tenure(&self, service: Service) -> Option<Tenure> {
        if let Some(lock) = service.lock {
            return self.shared.token_of(lock).map(Tenure::Holds);
        }

        let status = self.shared.status.load();
        let now = (self.shared.now)();
        match status.lease {
            Some(lease) if now < lease.ends_at => Some(Tenure::LeadsSince(lease.since)),
            _ => None,
        }
    }

    /// Returns whether the local service may receive new connections: `on_gain` has prepared it,
    /// and it is not being stopped. For a lock, a node that has just restarted must first see a
    /// renewal.
    fn is_ready(&self, service: Service) -> bool {
        let work = self.shared.info.work.load();
        match service.lock {
            Some(lock) => self.shared.token_of(lock).is_some(),
            None => work.is_ready || !work.configured,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener as Listener;

    #[test]
    fn binds_both_localhost_addresses_and_reports_conflicts() {
        let occupied = Listener::bind((Ipv6Addr::LOCALHOST, 0)).unwrap();
        let port = occupied.local_addr().unwrap().port();
        let service = Service { port: 1, lock: None };
        let config = Forward { ports: [(port, service)].into(), ..Forward::default() };
        let own_ip = IpAddr::from([192, 0, 2, 1]);
        let (bound, errors) = bind(&config, own_ip);
        assert_eq!((bound.len(), errors.len()), (1, 1), "{errors:?}");
        drop((occupied, bound));
        let (bound, errors) = bind(&config, own_ip);
        let ips: Vec<_> =
            bound.iter().map(|(listener, _)| listener.local_addr().unwrap().ip()).collect();
        assert_eq!((&ips[..], errors.len()), (&LOCALHOST[..], 0), "{errors:?}");
        drop(bound);
        // One of several nodes on this machine.
        let own_ip = IpAddr::from([127, 0, 0, 9]);
        let (bound, _) = bind(&config, own_ip);
        assert_eq!(bound.len(), 1);
        assert_eq!(bound[0].0.local_addr().unwrap().ip(), own_ip);
    }
}
