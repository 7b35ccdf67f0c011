//! Tests of a three-node cluster under wall clock steps and suspends.

use super::super::tests::{CLUSTER, FakeSocket};
use super::*;
use crate::config::{self, Config, node_params};
use crate::driver::engine::{Engine, Handles, SenderId};
use crate::http;
use crate::net::encryption::Encryption;
use crate::net::peer_names::PeerNames;
use crate::store::worker::{WriteRequest, WriteResult};
use crate::system::clock::tests::SteppedClock;
use crate::telemetry::{Metrics, View};
use crate::work::supervisor::SupervisorLink;
use arc_swap::ArcSwap;
use core::net::SocketAddr;
use ringrift_proto::election::record::{Restored, RestoredPromise};
use ringrift_proto::node::{Node, Persisted};
use ringrift_proto::transport_choice::Transport;
use ringrift_wire::{Boot, MAX_DATAGRAM, NodeId, encode};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};

const HOUR: Duration = Duration::from_secs(3_600);
const STEP: Duration = Duration::from_millis(5);
const START_UNIX_SECS: u64 = 1_790_000_000;

struct Host {
    id: NodeId,
    address: SocketAddr,
    engine: Engine<Node, Rc<FakeSocket>, Arc<SteppedClock>>,
    clock: Arc<SteppedClock>,
    socket: Rc<FakeSocket>,
    disk: Receiver<WriteRequest>,
    is_suspended: bool,
}

/// Three voters with independent clocks.
struct Cluster {
    hosts: Vec<Host>,
}

fn host(config: &Config, index: u64) -> Host {
    let id: NodeId = ["a", "b", "c"][index as usize].parse().unwrap();
    let clock = Arc::new(SteppedClock::default());
    // Give each machine a different uptime.
    clock.advance(HOUR * (index as u32 + 1));
    clock.step_wall_clock_to(START_UNIX_SECS);
    let config::Address::Ip(ip) = config.hosts[&id].address else {
        panic!("expected an IP address")
    };
    let address = SocketAddr::new(ip, 8770);
    let boot = Boot { sequence: START_UNIX_SECS, nonce: index + 1 };
    let params = node_params(config, id, boot, START_UNIX_SECS, address, index, false);
    let now = clock.now();
    let promise = RestoredPromise::Unknown { last_possible: now };
    let node =
        Node::new(params, Restored { store: 1, record: None, promise, may_release: false }, now);
    let status = Arc::new(ArcSwap::from_pointee(node.status(now)));
    let socket = Rc::new(FakeSocket::new(&status));
    let (storage, disk) = sync_channel(64);
    let metrics = Metrics::new(id, config, None);
    let (events, _tap) = http::feed();
    let metrics = Arc::new(metrics);
    let names = PeerNames::default();
    let info = Arc::new(http::fixtures::info());
    let table_storage = sync_channel(1).0;
    let handles = Handles { status, metrics, info, storage, table_storage, names, events };
    let sender = SenderId { id, boot, cluster_tag: CLUSTER };
    let supervisor = SupervisorLink::new(UnixStream::pair().unwrap().0).unwrap();
    let engine = Engine::new(
        node,
        Rc::clone(&socket),
        Arc::clone(&clock),
        sender,
        Encryption::default(),
        handles,
        supervisor,
    );
    Host { id, address, engine, clock, socket, disk, is_suspended: false }
}

impl Cluster {
    /// Starts a cluster and runs it until it has a stable leader.
    fn with_leader() -> Self {
        let text = "cluster: test\nvoters: [a, b, c]\nelection: {heartbeat_interval: 100ms, lease: 400ms, \
                    peer_timeout: 2s}\nhosts:\n  a: {address: 10.0.0.1}\n  b: {address: 10.0.0.2}\n  \
                    c: {address: 10.0.0.3}\n";
        let config = config::parse(text).unwrap().config;
        let mut cluster = Self { hosts: (0..3).map(|index| host(&config, index)).collect() };
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.leaders().len(), 1);
        cluster
    }

    /// Advances time by `duration`. Suspended hosts do not run. Panics if two nodes lead.
    fn run(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / STEP.as_millis() {
            let mut sent = Vec::new();
            for host in &mut self.hosts {
                if host.is_suspended {
                    host.clock.suspend(STEP);
                    continue;
                }
                host.clock.advance(STEP);
                host.engine.tick();
                for WriteRequest { write_id, .. } in host.disk.try_iter().collect::<Vec<_>>() {
                    let persisted = Persisted { write_id, succeeded: true };
                    host.engine.on_written(WriteResult { persisted, took: None, error: None });
                }
                let taken = host.socket.take();
                sent.extend(taken.into_iter().map(|(to, envelope)| (host.address, to, envelope)));
            }
            for (from, to, envelope) in sent {
                let mut buffer = [0; MAX_DATAGRAM];
                let length = encode(&envelope, CLUSTER, &mut buffer).unwrap();
                let Some(host) = self.hosts.iter_mut().find(|host| host.address == to) else {
                    continue;
                };
                if let Some(envelope) = host
                    .engine
                    .decode(&mut buffer[..length], from, Transport::Udp)
                    .filter(|_| !host.is_suspended)
                {
                    host.engine.on_datagrams(&mut vec![(from, envelope)]);
                }
            }
            let leaders = self.leaders();
            assert!(leaders.len() <= 1, "several leaders: {leaders:?}");
        }
    }

    /// Returns the nodes that claim leadership, judged like `GET /leader` by the published status
    /// and the node's own clock.
    fn leaders(&self) -> Vec<(NodeId, u64)> {
        let leaders = self.hosts.iter().filter_map(|host| {
            let status = host.engine.handles.status.load();
            status.is_leader(host.clock.now()).then_some((host.id, status.term))
        });
        leaders.collect()
    }

    fn host_mut(&mut self, id: NodeId) -> &mut Host {
        self.hosts.iter_mut().find(|host| host.id == id).unwrap()
    }

    /// Returns each host's counts of wall clock steps and suspends.
    fn counts(&self) -> Vec<(f64, f64)> {
        let count = |host: &Host| {
            let status = host.engine.handles.status.load_full();
            let view = View::new(&status, host.clock.now());
            let text =
                host.engine.handles.metrics.render(&view, &[], &[], &Default::default(), false);
            let metric = |name: &str| {
                let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
                line.unwrap().parse().unwrap()
            };
            (metric("ringrift_p2p_clock_steps_total"), metric("ringrift_p2p_suspends_total"))
        };
        self.hosts.iter().map(count).collect()
    }
}

#[test]
fn wall_clock_steps_are_counted_and_keep_the_leader() {
    let mut cluster = Cluster::with_leader();
    let leaders = cluster.leaders();
    let seconds = HOUR.as_secs();
    // Step each clock twice, forwards and backwards.
    for (index, to) in [
        (0, START_UNIX_SECS + seconds),
        (1, START_UNIX_SECS - seconds),
        (2, 1),
        (0, 1),
        (1, START_UNIX_SECS),
        (2, START_UNIX_SECS),
    ] {
        cluster.hosts[index].clock.step_wall_clock_to(to);
        for _ in 0..40 {
            cluster.run(Duration::from_millis(50));
            assert_eq!(cluster.leaders(), leaders);
        }
    }
    assert_eq!(cluster.counts(), [(2.0, 0.0); 3]);
}

#[test]
fn suspend_is_counted_and_expires_the_lease() {
    let mut cluster = Cluster::with_leader();
    let [(suspended_leader, term)] = cluster.leaders()[..] else { panic!("expected one leader") };
    cluster.host_mut(suspended_leader).is_suspended = true;
    // The suspended leader's status is stale, but it must stop claiming leadership as soon as its
    // lease expires.
    cluster.run(Duration::from_millis(395));
    cluster.run(Duration::from_millis(10));
    assert!(
        cluster.leaders().iter().all(|&(id, _)| id != suspended_leader),
        "{:?}",
        cluster.leaders()
    );
    cluster.run(Duration::from_secs(20));
    let new_leaders = cluster.leaders();
    assert!(
        matches!(new_leaders[..], [(id, later)] if id != suspended_leader && later > term),
        "{new_leaders:?}"
    );
    // The new leader stays in place, both before and after the resumed node catches up.
    cluster.host_mut(suspended_leader).is_suspended = false;
    assert_eq!(cluster.leaders(), new_leaders);
    for _ in 0..60 {
        cluster.run(Duration::from_millis(50));
        assert_eq!(cluster.leaders(), new_leaders);
    }
    let suspend_counts =
        cluster.hosts.iter().map(|host| f64::from(u8::from(host.id == suspended_leader)));
    let counts: Vec<_> = suspend_counts.map(|suspends| (0.0, suspends)).collect();
    assert_eq!(cluster.counts(), counts);
}

#[test]
fn slewing_is_not_reported() {
    let mut cluster = Cluster::with_leader();
    for _ in 0..30 {
        // Twice as fast as the kernel slews.
        cluster.hosts[0].clock.slew_wall_clock(Duration::from_millis(1));
        cluster.run(Duration::from_secs(1));
    }
    assert_eq!(cluster.counts(), [(0.0, 0.0); 3]);
}
