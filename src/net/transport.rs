//! Sends datagrams over UDP, or over a TCP stream to peers that UDP does not reach.
//!
//! [`Paths`] chooses the transport, and this module carries out its decisions. The rest of the node
//! treats a stream like UDP.

use arc_swap::ArcSwap;
use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_proto::path_monitor::PathReport;
use ringrift_proto::time::Instant;
use ringrift_proto::transport_choice::{self, Action, Paths, StreamId, Transport};
use ringrift_wire::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

use super::multipath::Multipath;
use super::probe::Probe;
use super::udp::Socket;
use crate::peer::known_hosts::KnownHosts;
use crate::telemetry::Metrics;

/// How long a stream that is not authenticated may stay open without delivering a valid datagram.
const UNVERIFIED_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of requests kept for retransmission over a new stream.
const MAX_PENDING_REQUESTS: usize = 64;

/// The UDP socket and the TCP streams through which this node reaches its peers.
#[derive(Debug)]
pub struct PeerTransport {
    socket: Arc<Socket>,
    paths: Paths,
    multipath: Multipath,
    dial: mpsc::Sender<SocketAddr>,
    send_queues: BTreeMap<StreamId, mpsc::Sender<(Kind, Vec<u8>)>>,
    /// The last unanswered request to each peer, which is retransmitted when a stream opens.
    pending_requests: BTreeMap<SocketAddr, (Kind, Vec<u8>)>,
    /// Unauthenticated streams that have yet to deliver a valid datagram, and when each opened.
    unverified: BTreeMap<StreamId, Instant>,
    hosts: Arc<KnownHosts>,
    /// When a UDP datagram last arrived from each address of a known host.
    last_received_at: BTreeMap<SocketAddr, Instant>,
    /// The peers that are reached over TCP, for `status`.
    tcp_peers: Arc<ArcSwap<BTreeSet<SocketAddr>>>,
    /// Whether the next tick must rebuild `tcp_peers`. Rebuilding it for each stream would take
    /// quadratic time when hundreds close together.
    are_tcp_peers_stale: bool,
    metrics: Arc<Metrics>,
}

impl PeerTransport {
    /// Creates a transport that sends on `socket` and requests new streams through `dial`.
    #[must_use]
    pub fn new(
        socket: Arc<Socket>,
        multipath: Multipath,
        dial: mpsc::Sender<SocketAddr>,
        hosts: Arc<KnownHosts>,
        tcp_peers: Arc<ArcSwap<BTreeSet<SocketAddr>>>,
        metrics: Arc<Metrics>,
        seed: u64,
    ) -> Self {
        Self {
            socket,
            paths: Paths::new(seed),
            multipath,
            dial,
            send_queues: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            unverified: BTreeMap::new(),
            hosts,
            last_received_at: BTreeMap::new(),
            tcp_peers,
            are_tcp_peers_stale: false,
            metrics,
        }
    }

    /// Follows the node's view of the cluster. Returns the state of the paths if it has changed.
    pub fn observe(&mut self, now: Instant, status: &Status) -> Option<PathReport> {
        let voters = status.voters.iter().filter_map(|voter| status.member(voter.id)?.address);
        self.paths.set_voters(voters.map(|address| self.hosts.canonical(address)));
        self.multipath.tick(now, status)
    }

    /// Publishes the set of peers that are reached over TCP.
    fn publish_tcp_peers(&mut self) {
        let peers: BTreeSet<SocketAddr> = self.paths.by_stream().collect();
        self.metrics.totals.peers_by_tcp.set(peers.len() as u64);
        self.tcp_peers.store(Arc::new(peers));
        self.are_tcp_peers_stale = false;
    }

    /// Returns the canonical address of the host that has `address`.
    pub fn canonical_address(&self, address: SocketAddr) -> SocketAddr {
        let corrected = self.multipath.monitor().corrected_address(address);
        corrected.unwrap_or_else(|| self.hosts.canonical(address))
    }

    /// Returns the addresses of `host` to which datagrams may be sent. The first always qualifies.
    fn usable_addresses(&self, host: SocketAddr) -> Vec<SocketAddr> {
        let mut addresses = self.hosts.addresses_of(host);
        addresses.retain(|&address| self.multipath.monitor().allows(address));
        addresses
    }

    /// Returns the UDP address to use for a host: the first of its addresses from which a datagram
    /// arrived recently.
    fn address_in_use(&self, host: SocketAddr) -> SocketAddr {
        // Only the faster of two copies is recorded, which says nothing against the first address.
        if self.multipath.is_confirmed(host) {
            return host;
        }

        let addresses = self.usable_addresses(host);
        let times = addresses.iter().filter_map(|address| self.last_received_at.get(address));
        let Some(&latest) = times.max() else { return addresses.first().copied().unwrap_or(host) };
        for address in addresses {
            if let Some(&at) = self.last_received_at.get(&address)
                && at + transport_choice::RESPONSE_TIMEOUT >= latest
            {
                return address;
            }
        }
        host
    }

    /// Sends a datagram to one or more addresses of `host`. Fails only if it was sent to none.
    fn send_udp(
        &self,
        now: Instant,
        kind: Kind,
        datagram: &[u8],
        host: SocketAddr,
    ) -> io::Result<()> {
        let current = self.address_in_use(host);
        let is_unresponsive = self.paths.is_unresponsive(now, host);

        let mut is_sent = false;
        for other in self.usable_addresses(host).into_iter().filter(|other| *other != current) {
            // Every usable address is tried once the host is unresponsive. Requests also go
            // to the canonical address, so that it is used again once it recovers.
            is_sent |= if is_unresponsive || (kind.is_request() && other == host) {
                self.socket.send(datagram, other).is_ok()
            } else {
                self.multipath.send_copy(datagram, other)
            };
        }

        let result = self.socket.send(datagram, current);
        if is_sent { Ok(()) } else { result }
    }

    /// Registers a new stream to `host`. With `needs_proof`, it is closed unless it soon delivers a
    /// valid datagram.
    pub fn on_stream_opened(
        &mut self,
        now: Instant,
        host: SocketAddr,
        id: StreamId,
        needs_proof: bool,
        send_queue: mpsc::Sender<(Kind, Vec<u8>)>,
    ) {
        self.paths.on_stream_opened(now, host, id);
        if let Some(request) = self.pending_requests.remove(&host) {
            let _full = send_queue.try_send(request);
        }
        self.send_queues.insert(id, send_queue);
        if needs_proof {
            self.unverified.insert(id, now);
        }
        self.are_tcp_peers_stale = true;
    }

    /// Unregisters a closed stream to `host`.
    pub fn on_stream_closed(&mut self, now: Instant, host: SocketAddr, id: StreamId) {
        self.send_queues.remove(&id);
        self.unverified.remove(&id);
        self.paths.on_stream_closed(now, host, id);
        self.are_tcp_peers_stale = true;
    }

    /// Handles a UDP connectivity probe.
    pub fn handle_probe(&mut self, now: Instant, probe: Probe, nonce: u64, from: SocketAddr) {
        let host = self.hosts.canonical(from);

        if probe != Probe::Request {
            self.multipath.on_reply(from, nonce, probe);
            self.paths.on_test_response(now, host, nonce);
            if self.paths.has_stream(host) {
                self.are_tcp_peers_stale = true;
            }
        } else if !self.paths.is_own_test(host, nonce)
            && let Some(reply) = self.multipath.reply_to(from, nonce)
        {
            // Reply only to a peer's probe. Our own can come back, because userspace Tailscale
            // echoes datagrams sent to an unbound port.
            let _lost = self.socket.send(&reply.encode(nonce), from);
        }
    }
}

/// A destination for outgoing datagrams.
pub trait DatagramSink {
    /// Sends one datagram, which may be silently dropped.
    ///
    /// # Errors
    /// Returns the socket's error.
    fn send(&mut self, now: Instant, kind: Kind, datagram: &[u8], to: SocketAddr)
    -> io::Result<()>;

    /// Records that a datagram has arrived from a peer.
    fn on_received(&mut self, _now: Instant, _kind: Kind, _from: SocketAddr, _via: Transport) {}

    /// Returns whether this peer may send each datagram over more than one path.
    fn expects_duplicates(&self, _from: SocketAddr) -> bool {
        false
    }

    /// Runs any timers that are due.
    fn tick(&mut self, _now: Instant) {}

    /// Returns when the next timer is due.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
}

impl DatagramSink for PeerTransport {
    fn send(
        &mut self,
        now: Instant,
        kind: Kind,
        datagram: &[u8],
        to: SocketAddr,
    ) -> io::Result<()> {
        let host = self.hosts.canonical(to);
        let is_expendable = self.paths.is_expendable(now, host, kind);

        match self.paths.route(now, host, kind) {
            Some(Transport::Udp) if is_expendable && self.socket.is_congested() => Ok(()),
            Some(Transport::Udp) => {
                if kind.is_request()
                    && (self.pending_requests.len() < MAX_PENDING_REQUESTS
                        || self.pending_requests.contains_key(&host))
                {
                    self.pending_requests.insert(host, (kind, datagram.to_vec()));
                }
                self.send_udp(now, kind, datagram, host)
            }
            Some(Transport::Stream(id)) => {
                let current = if self.paths.uses_both(now, host, kind) {
                    Some(self.address_in_use(host))
                } else {
                    None
                };
                for address in self.hosts.addresses_of(host) {
                    if Some(address) == current {
                        let _lost = self.socket.send(datagram, address);
                    } else {
                        self.multipath.send_copy(datagram, address);
                    }
                }

                // A full queue drops the datagram, like a full socket buffer.
                if let Some(send_queue) = self.send_queues.get(&id) {
                    let _full = send_queue.try_send((kind, datagram.to_vec()));
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn on_received(&mut self, now: Instant, kind: Kind, from: SocketAddr, via: Transport) {
        self.multipath.on_datagram(from);
        match via {
            Transport::Stream(id) => {
                self.unverified.remove(&id);
            }
            Transport::Udp if self.hosts.contains(from) => {
                self.last_received_at.insert(from, now);
            }
            Transport::Udp => {}
        }

        if kind.is_reply() {
            let host = self.hosts.canonical(from);
            self.pending_requests.remove(&host);
            self.paths.on_received(now, host, kind, via);
        }
    }

    fn expects_duplicates(&self, from: SocketAddr) -> bool {
        self.paths.has_stream(self.hosts.canonical(from)) || self.hosts.addresses_of(from).len() > 1
    }

    fn tick(&mut self, now: Instant) {
        if self.are_tcp_peers_stale {
            self.publish_tcp_peers();
        }

        let send_queues = &mut self.send_queues;
        self.unverified.retain(|id, since| {
            let is_kept = now.since(*since) < UNVERIFIED_TIMEOUT;
            if !is_kept {
                send_queues.remove(id);
            }
            is_kept
        });

        while let Some(action) = self.paths.poll(now) {
            match action {
                Action::Dial(to) => {
                    let _busy = self.dial.try_send(to);
                }
                // Do not probe an unknown, unvalidated address: it may be spoofed, and probes would
                // exceed the anti-amplification limit.
                Action::Test(to, _) if !self.hosts.contains(to) && !self.paths.is_validated(to) => {
                }
                Action::Test(to, _)
                    if self.paths.is_expendable(now, to, Kind::Ping)
                        && self.socket.is_congested() => {}
                Action::Test(to, nonce) => {
                    for address in self.usable_addresses(to) {
                        let _lost = self.socket.send(&Probe::Request.encode(nonce), address);
                    }
                }
                // Dropping the queue stops the stream's task.
                Action::Close(id) => {
                    self.send_queues.remove(&id);
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.paths.next_deadline().into_iter().chain(self.multipath.next_deadline()).min()
    }
}
