//! Sends the probes and the copies for hosts that have an address list.
//!
//! [`PathMonitor`] makes the decisions, and this module carries them out.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_proto::path_monitor::{Action, ClusterView, PathMonitor, PathReport};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use super::probe::{self, Exchange, Probe};
use super::udp::Socket;
use crate::config::Config;
use crate::peer::Peers;
use crate::system::entropy;

/// No longer than the time between two connections to a host, so that they do not pile up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The path monitor, with the resources that it needs.
#[derive(Debug)]
pub struct Multipath {
    me: NodeId,
    monitor: PathMonitor,
    keeps_long_lease: bool,
    socket: Arc<Socket>,
    peers: Arc<Peers>,
    runtime: Handle,
    /// The TCP tests in progress. Each yields its host if it passes.
    connections: JoinSet<Option<NodeId>>,
}

impl Multipath {
    /// Creates the monitor of the node `me`. Its TCP tests run on `runtime`.
    #[must_use]
    pub fn new(
        config: &Config,
        me: NodeId,
        socket: Arc<Socket>,
        peers: Arc<Peers>,
        runtime: Handle,
    ) -> Self {
        Self {
            me,
            monitor: PathMonitor::new(me, config.address_lists()),
            keeps_long_lease: config.keeps_long_lease(),
            socket,
            peers,
            runtime,
            connections: JoinSet::new(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.monitor.next_deadline()
    }

    /// Starts the next round if it is due. Returns the report for the node if it has changed.
    pub(super) fn tick(&mut self, now: Instant, status: &Status) -> Option<PathReport> {
        if now < self.next_deadline()? {
            return None;
        }
        while let Some(result) = self.connections.try_join_next() {
            if let Ok(Some(host)) = result {
                self.monitor.on_connected(host);
            }
        }

        let previous = self.monitor.report().clone();
        let cluster = self.cluster_view(status);
        // The system's generator does not fail once it has worked, as it did at startup.
        let nonce = || probe::marked_nonce(entropy::random_u64().unwrap_or_default());
        for action in self.monitor.next_round(now, &cluster, nonce) {
            match action {
                Action::Probe { to, nonce } => _ = self.send(&Probe::Request.encode(nonce), to),
                Action::Connect { host, at } => self.connect(host, at),
            }
        }

        let mut report = self.monitor.report().clone();
        if report == previous {
            return None;
        }
        log_changes(&previous, &report);
        if self.keeps_long_lease {
            report.second_paths.clear();
        }
        Some(report)
    }

    fn cluster_view(&self, status: &Status) -> ClusterView {
        let mut voters = BTreeMap::new();
        for voter in &status.voters {
            let listed = status.voter_set.get(voter.id).map(|listed| listed.address);
            voters.insert(voter.id, status.pending_moves.get(&voter.id).copied().or(listed));
        }

        ClusterView {
            own_address: self.peers.dialer().address.get(),
            voters,
            lan: status.shared_lan.clone(),
            has_key: self.peers.requires_key(),
        }
    }

    pub(super) const fn monitor(&self) -> &PathMonitor {
        &self.monitor
    }

    /// Returns the reply to a request, or `None` if it is one of this node's own.
    pub(super) fn reply_to(&self, from: SocketAddr, nonce: u64) -> Option<Probe> {
        if self.monitor.awaited_host(from, nonce).is_some() {
            return None;
        }
        if probe::is_marked(nonce)
            && let Some((prober, answer)) = self.monitor.answer(from)
        {
            let exchange = Exchange { prober, responder: self.me, nonce };
            return Some(exchange.seal(answer, &self.peers.required_keys()));
        }
        Some(Probe::Echo)
    }

    pub(super) fn on_reply(&mut self, from: SocketAddr, nonce: u64, reply: Probe) {
        let Some(responder) = self.monitor.awaited_host(from, nonce) else { return };
        let exchange = Exchange { prober: self.me, responder, nonce };
        self.monitor.on_reply(responder, nonce, exchange.open(reply, &self.peers.required_keys()));
    }

    pub(super) fn on_datagram(&mut self, from: SocketAddr) {
        self.monitor.on_datagram(from);
    }

    /// Returns whether `address` gets copies, and is answering at the moment.
    pub(super) fn is_confirmed(&self, address: SocketAddr) -> bool {
        self.monitor.takes_copies(address) && self.monitor.is_answering(address)
    }

    /// Sends a copy of a datagram to `address`, if that is confirmed. Returns whether it was sent.
    pub(super) fn send_copy(&self, datagram: &[u8], address: SocketAddr) -> bool {
        self.monitor.takes_copies(address) && self.send(datagram, address)
    }

    /// Sends a datagram, unless it would wait for a dead neighbor in the send buffer, which all
    /// paths share. Returns whether it was sent.
    fn send(&self, datagram: &[u8], to: SocketAddr) -> bool {
        let has_room = self.monitor.is_answering(to) || !self.socket.is_congested();
        has_room && self.socket.send(datagram, to).is_ok()
    }

    fn connect(&mut self, host: NodeId, address: SocketAddr) {
        let peers = Arc::clone(&self.peers);
        let test = async move {
            let result = timeout(CONNECT_TIMEOUT, peers.test_address(host, address)).await;
            matches!(result, Ok(Ok(()))).then_some(host)
        };
        self.connections.spawn_on(test, &self.runtime);
    }
}

fn log_changes(previous: &PathReport, current: &PathReport) {
    for path in &current.down {
        if previous.down.iter().all(|known| known.address != path.address) {
            warn!(host = %path.host, address = %path.address, "path is down");
        }
    }
    if current.down.is_empty() && !previous.down.is_empty() {
        info!("no path to a live host is down any longer");
    }
}
