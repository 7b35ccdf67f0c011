//! A virtual IP that follows the leader on one Ethernet segment, while leaders are killed, frozen
//! and partitioned.
//!
//! Every host is sampled each millisecond to check that the address never has two owners. Meanwhile
//! clients write to the leader's service continuously, through either the virtual IP or a local
//! forwarded port.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::Signal;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use super::{Links, Network, SLACK, soak};
use support::bridge::Bridge;
use support::clients::{Clients, Store, open, serve, write};
use support::cluster::{Cluster, Timing};
use support::process::Process;
use support::usage::Usage;
use support::{NAMES, poll_until, wait_for};

pub const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
pub const IP6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd00, 0x77, 0, 0, 0, 0, 0, 0x100));
const SERVICE_PORT: u16 = 6_379;

/// The local port that is forwarded to the leader's service.
const FORWARDED_PORT: u16 = 16_379;

/// How long a client waits for a response before it reconnects.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(300);

/// Address lifetimes are whole seconds, so the lease must leave room for them on a busy machine.
const TIMING: Timing = Timing { heartbeat_ms: 200, lease_ms: 4_000 };

/// The periods in which a host had the address, as (node, first sample, last sample).
type Ownerships = Arc<Mutex<Vec<(usize, Instant, Instant)>>>;

struct Fixture {
    ip: IpAddr,
    cluster: Cluster,
    network: Network,
    holders: Vec<Process>,
    store: Arc<Store>,
    ownerships: Ownerships,
    stop: Arc<AtomicBool>,
}

impl Fixture {
    fn new(ip: IpAddr, timing: Timing) -> Self {
        let network = Network::new(3);
        let mut cluster = network.cluster(timing);
        cluster
            .config
            .append(&format!("address: {ip}\nforward: {{{FORWARDED_PORT}: {SERVICE_PORT}}}\n"));
        let holders = (0..3).map(|node| hold(&cluster, node, ip)).collect();
        let (ownerships, stop) = (Ownerships::default(), Arc::<AtomicBool>::default());
        let store = Arc::default();
        for node in 0..3 {
            let net = Arc::clone(cluster.net(node));
            net.ip(&format!("address add fd00:77::{}/64 dev eth0 nodad", node + 1));
            let listen_address = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), SERVICE_PORT);
            serve(&net, listen_address, node, cluster.http(node), &store);
            let (ownerships, stop) = (Arc::clone(&ownerships), Arc::clone(&stop));
            thread::spawn(move || net.within(|| track_owner(node, ip, &ownerships, &stop)));
        }
        for node in 0..3 {
            let command = cluster.supervised_command(node);
            cluster.start_with(node, command);
        }
        Self { ip, cluster, network, holders, store, ownerships, stop }
    }

    /// Waits until a client on node `from` reaches a leader other than `previous_leader` at the
    /// virtual IP, and returns that leader.
    #[track_caller]
    fn wait_for_responder(&self, from: usize, previous_leader: Option<usize>) -> usize {
        let started_at = Instant::now();
        let leader = poll_until(TIMING.lease() + SLACK, || {
            self.cluster
                .net(from)
                .within(|| responder(self.ip))
                .filter(|&node| Some(node) != previous_leader)
        });
        let leader = leader.unwrap_or_else(|| {
            panic!(
                "node {from} reaches no leader other than {previous_leader:?}:\n{}",
                self.views()
            )
        });
        println!("{} -> {} after {:?}", NAMES[from], NAMES[leader], started_at.elapsed());
        leader
    }

    fn views(&self) -> String {
        let holders = self.holders.iter().map(Process::log).collect::<Vec<_>>().join("--\n");
        format!("{}\n{holders}\n{:?}", self.cluster.views(), self.ownerships.lock())
    }

    /// Asserts that the address never had two owners at once.
    #[track_caller]
    fn check(self) {
        self.stop.store(true, Ordering::Relaxed);
        let ownerships = self.ownerships.lock().expect("the lock is not poisoned");
        for (index, first) in ownerships.iter().enumerate() {
            for other in ownerships.iter().skip(index + 1).filter(|other| other.0 != first.0) {
                let overlap = first.2.min(other.2).checked_duration_since(first.1.max(other.1));
                let (names, overlap_start) =
                    ([first, other].map(|period| NAMES[period.0]), first.1.max(other.1));
                assert!(
                    overlap.is_none(),
                    "{names:?} both had the address for {overlap:?}, {:?} ago",
                    overlap_start.elapsed()
                );
            }
        }
    }
}

/// Returns a command that runs `ringrift-address` on the host of `node`. As after `setup`, that is
/// a link to `ringrift-p2p`.
pub fn holder_command(cluster: &Cluster, node: usize, ip: IpAddr) -> Command {
    let link = cluster.config.path().with_file_name("ringrift-address");
    if !link.exists() {
        symlink(env!("CARGO_BIN_EXE_ringrift-p2p"), &link).expect("create the link");
    }
    let mut command = cluster.net(node).command(link);
    command.arg(ip.to_string());
    command
}

/// Starts `ringrift-address` on the host of `node`.
pub fn hold(cluster: &Cluster, node: usize, ip: IpAddr) -> Process {
    let dir = cluster.config.path().parent().expect("the directory should be known");
    Process::start(holder_command(cluster, node, ip), dir, &format!("holder-{node}"))
}

/// Returns the node that responds at `ip`.
fn responder(ip: IpAddr) -> Option<usize> {
    write(&mut open(SocketAddr::new(ip, SERVICE_PORT), CLIENT_TIMEOUT).ok()?).ok()
}

/// Records the periods in which this host has the address.
fn track_owner(node: usize, ip: IpAddr, ownerships: &Ownerships, stop: &AtomicBool) {
    let mut current_period: Option<(Instant, Instant)> = None;
    while !stop.load(Ordering::Relaxed) {
        let sampled_at = Instant::now();
        let has_address = UdpSocket::bind((ip, 0)).is_ok();
        let mut ownerships = ownerships.lock().expect("the lock is not poisoned");
        match (&mut current_period, has_address) {
            (None, true) => {
                current_period = Some((Instant::now(), sampled_at));
                ownerships.push((node, Instant::now(), sampled_at));
            }
            (Some(_), true) => {
                let open_period = ownerships
                    .iter_mut()
                    .rfind(|period| period.0 == node)
                    .expect("expected an open period");
                open_period.2 = sampled_at;
            }
            (_, false) => current_period = None,
        }
        drop(ownerships);
        thread::sleep(Duration::from_millis(1));
    }
}

/// A fault of the leader or of its address holder, `ringrift-address`.
#[derive(Clone, Copy, Debug)]
enum Fault {
    StepDown,
    /// The node is killed, and its supervisor stops its work.
    Kill,
    /// Every process is killed, so only the kernel can remove the address.
    KillAll,
    /// The leader is partitioned, and leads until its lease expires.
    Partition,
    /// The node and the holder both freeze.
    Freeze,
    /// The holder freezes, so it cannot remove the address when the node steps down.
    FreezeHolder,
    /// The holder freezes and the node restarts. The new process must not release the voters until
    /// the address is gone.
    FreezeHolderAndRestart,
    /// Only the holder is killed. Restarting it restores the address.
    KillHolder,
}

const FAULTS: [Fault; 8] = [
    Fault::StepDown,
    Fault::Kill,
    Fault::KillAll,
    Fault::Partition,
    Fault::Freeze,
    Fault::FreezeHolder,
    Fault::FreezeHolderAndRestart,
    Fault::KillHolder,
];

/// Starts clients on every machine, alternating between the forwarded port and the virtual IP.
fn clients(fixture: &Fixture) -> Clients {
    let local = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), FORWARDED_PORT);
    let addresses = [local, SocketAddr::new(fixture.ip, SERVICE_PORT)];
    let routes = [0, 1, 2]
        .map(|node| addresses.map(|address| (Arc::clone(fixture.cluster.net(node)), address)));
    Clients::start([routes.clone(), routes].into_iter().flatten().flatten(), CLIENT_TIMEOUT)
}

impl Fixture {
    /// Injects a fault at the leader, and waits until the clients on the other two machines can
    /// write again.
    #[track_caller]
    fn inject_and_recover(&mut self, clients: &Clients, leader: usize, fault: Fault) {
        let others = [1, 2].map(|offset| (leader + offset) % 3);
        let started_at = Instant::now();
        let wait_recovered = |fixture: &Self, previous_leader: Option<usize>| {
            for client in (0..clients.len()).filter(|client| client / 2 % 3 != leader) {
                let recent_write = || {
                    clients
                        .last_write(client, started_at)
                        .filter(|&(_, node)| Some(node) != previous_leader)
                };
                let recent_write = poll_until(TIMING.lease() + SLACK, recent_write);
                let (written_at, _) = recent_write.unwrap_or_else(|| {
                    panic!("client {client} did not recover from {fault:?}:\n{}", fixture.views())
                });
                let route = ["port", "address"][client % 2];
                println!(
                    "{fault:?}: by {route} after {} ms",
                    (written_at - started_at).as_millis()
                );
            }
        };
        match fault {
            Fault::StepDown => {
                drop(self.cluster.cli(leader, &["step-down"]).output());
                wait_recovered(self, Some(leader));
            }
            Fault::Kill => {
                self.cluster.signal_node(leader, Signal::KILL);
                wait_recovered(self, Some(leader));
                self.cluster.wait_exit(leader);
                self.restart(leader);
            }
            Fault::KillAll => {
                self.holders[leader].kill();
                self.cluster.process(leader).signal(Signal::STOP);
                self.cluster.signal_node(leader, Signal::KILL);
                self.cluster.kill(leader);
                wait_recovered(self, Some(leader));
                // Without its holder, the node would turn unhealthy during the next fault. If that
                // is a step-down to this node, the previous leader may be elected again.
                self.restart_holder(leader);
                self.restart(leader);
            }
            Fault::Partition => {
                self.network.set(&Links::groups(&[&[leader], &others]));
                wait_recovered(self, Some(leader));
                self.network.heal();
            }
            Fault::Freeze => {
                self.holders[leader].signal(Signal::STOP);
                self.cluster.signal(leader, Signal::STOP);
                self.cluster.signal_node(leader, Signal::STOP);
                wait_recovered(self, Some(leader));
                self.cluster.signal(leader, Signal::CONT);
                self.holders[leader].signal(Signal::CONT);
                self.cluster.wait_exit(leader);
                self.restart(leader);
            }
            Fault::FreezeHolder => {
                self.holders[leader].signal(Signal::STOP);
                drop(self.cluster.cli(leader, &["step-down"]).output());
                wait_recovered(self, Some(leader));
                self.holders[leader].signal(Signal::CONT);
            }
            Fault::FreezeHolderAndRestart => {
                self.holders[leader].signal(Signal::STOP);
                self.cluster.signal(leader, Signal::TERM);
                self.cluster.wait_exit(leader);
                self.restart(leader);
                wait_recovered(self, None);
                self.holders[leader].signal(Signal::CONT);
            }
            Fault::KillHolder => {
                self.holders[leader].kill();
                self.restart_holder(leader);
                wait_recovered(self, None);
            }
        }
    }

    fn restart(&mut self, node: usize) {
        let command = self.cluster.supervised_command(node);
        self.cluster.start_with(node, command);
    }

    /// Starts a new holder on the host of `node`, and waits until it is listening.
    fn restart_holder(&mut self, node: usize) {
        self.holders[node] = hold(&self.cluster, node, self.ip);
        let sockets = format!("/proc/{}/net/unix", self.holders[node].pid().as_raw_nonzero());
        wait_for("the holder to listen", || {
            std::fs::read_to_string(&sockets).ok()?.contains("@ringrift-address/").then_some(())
        });
    }
}

/// Injects each fault once, and then random ones until `SOAK_SECONDS` have passed.
#[test]
fn clients_follow_the_leader() {
    let mut fixture = Fixture::new(IP, TIMING);
    let watch = fixture.cluster.watch();
    let clients = clients(&fixture);
    clients.wait_all();
    let usage = Usage::largest(fixture.network.hosts());
    let (duration, mut rng, started_at) = (soak::seconds(), Rng::new(soak::seed()), Instant::now());
    let random_fault =
        || (Some(started_at.elapsed()) < duration).then(|| FAULTS[rng.below(8) as usize]);
    for fault in FAULTS.into_iter().chain(core::iter::from_fn(random_fault)) {
        let (leader, _) = fixture.cluster.wait_agreed(&[0, 1, 2]);
        clients.wait_all();
        println!("{:>8.1} s: {fault:?}", started_at.elapsed().as_secs_f64());
        fixture.inject_and_recover(&clients, leader, fault);
    }
    fixture.cluster.wait_agreed(&[0, 1, 2]);
    clients.wait_all();
    let in_flight = clients.len();
    drop(clients);
    usage.check_after_soak(fixture.network.hosts());
    let tenures = watch.check(/* no_early_release */ false);
    assert!(tenures.len() >= 6, "{tenures:?}");
    fixture.store.check(&tenures, in_flight);
    fixture.check();
}

/// Uses the default timing, which gives the shortest lease that a virtual IP allows.
#[test]
fn ipv6_address_moves() {
    let fixture = Fixture::new(IP6, Timing::AUTO);
    let leader = fixture.wait_for_responder(0, None);
    let follower = (leader + 1) % 3;
    assert_eq!(fixture.wait_for_responder(follower, None), leader);
    drop(fixture.cluster.cli(leader, &["step-down"]).output());
    assert_ne!(fixture.wait_for_responder(follower, Some(leader)), leader);
    fixture.check();
}

#[test]
fn missing_holder_causes_transfer_and_suggests_fix() {
    let mut fixture = Fixture::new(IP, TIMING);
    let leader = fixture.wait_for_responder(0, None);
    fixture.holders[leader].kill();
    fixture.wait_for_responder((leader + 1) % 3, Some(leader));
    wait_for("the suggested command", || {
        let status = fixture.cluster.status(leader).0.to_string();
        status.contains("sudo systemctl enable --now ringrift-address@10.77.0.100").then_some(())
    });
    fixture.check();
}

/// The clients have their own network, so the leader keeps its quorum when its cable is pulled.
#[test]
fn address_follows_the_carrier() {
    let fixture = Fixture::new(IpAddr::V4(Ipv4Addr::new(10, 78, 0, 100)), TIMING);
    let switch = Bridge::new();
    switch.add_address(Ipv4Addr::new(10, 78, 0, 254));
    for (node, net) in (0..).zip(fixture.network.hosts()) {
        switch.connect(usize::from(node), net, "eth1", Ipv4Addr::new(10, 78, 0, node + 1));
    }
    let client = || switch.net().within(|| responder(fixture.ip));
    let wait_no_carrier = |node| {
        let status = || fixture.cluster.status(node).0.to_string();
        wait_for("the cause", || status().contains("eth1 has no carrier").then_some(()));
    };

    let first = wait_for("a response", client);
    let [unplugged, spare] = [1, 2].map(|offset| (first + offset) % 3);
    for node in [unplugged, first] {
        switch.set_cable(node, false);
        wait_no_carrier(node);
    }
    wait_for("the only voter with a carrier", || client().filter(|&node| node == spare));

    // With nowhere to go, the address returns with the carrier.
    switch.set_cable(spare, false);
    wait_no_carrier(spare);
    for net in fixture.network.hosts() {
        let is_gone = || net.within(|| UdpSocket::bind((fixture.ip, 0)).err());
        wait_for("the address to be removed", is_gone);
    }
    switch.set_cable(spare, true);
    wait_for("the address to return", || client().filter(|&node| node == spare));
    fixture.check();
}
