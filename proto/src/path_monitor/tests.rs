//! Five monitors on a tailnet and a public network, in virtual time.

use core::ops::Range;

use super::*;
use crate::rng::Rng;

const HOSTS: usize = 5;
const TAILNET: usize = 0;
const PUBLIC: usize = 1;
const SEEDS: u64 = 30;

fn id(host: usize) -> NodeId {
    ["a", "b", "c", "d", "e"][host].parse().unwrap()
}

fn address(host: usize, network: usize) -> SocketAddr {
    let [a, b] = [[100, 64], [198, 18]][network];
    SocketAddr::from(([a, b, 0, host as u8], 8770))
}

/// The state of a host's connection to one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Up,
    Down,
    Deaf,
    Mute,
    /// Only inbound TCP works, as in userspace mode without a proxy.
    InboundTcp,
    /// A NAT rewrites the source port.
    Translated,
}

/// A mistake in a host's list.
#[derive(Clone, Copy, Debug)]
enum Slip {
    Missing,
    Misspelt,
    /// The address in this network is not the host's.
    WrongAddress(usize),
}

const SLIPS: [Slip; 4] =
    [Slip::Missing, Slip::Misspelt, Slip::WrongAddress(TAILNET), Slip::WrongAddress(PUBLIC)];

struct Mesh {
    seed: u64,
    now: Instant,
    rng: Rng,
    monitors: Vec<PathMonitor>,
    voters: Vec<NodeId>,
    links: [[Link; 2]; HOSTS],
    /// A host that echoes probes instead of answering them.
    echoing: Option<usize>,
    has_key: bool,
    loss_percent: u64,
    /// Whether every probe also draws a forged echo, and a replay of the path's last answer.
    has_forger: bool,
    last_answers: BTreeMap<(usize, SocketAddr), (u64, Reply)>,
}

impl Mesh {
    fn new(seed: u64) -> Self {
        let list = |host| (id(host), vec![address(host, TAILNET), address(host, PUBLIC)]);
        let lists: BTreeMap<_, _> = (0..HOSTS).map(list).collect();
        let mut mesh = Self {
            seed,
            now: Instant::ZERO,
            rng: Rng::new(seed),
            monitors: (0..HOSTS).map(|host| PathMonitor::new(id(host), lists.clone())).collect(),
            voters: (0..HOSTS).map(id).collect(),
            links: [[Link::Up; 2]; HOSTS],
            echoing: None,
            has_key: true,
            loss_percent: seed % 3 * 2,
            has_forger: seed % 2 == 1,
            last_answers: BTreeMap::new(),
        };
        mesh.run(3);
        mesh
    }

    fn view_of(&self, host: usize) -> ClusterView {
        let voters = (0..HOSTS).filter(|&voter| self.voters.contains(&id(voter)));
        ClusterView {
            own_address: address(host, TAILNET),
            voters: voters.map(|voter| (id(voter), Some(address(voter, TAILNET)))).collect(),
            lan: SharedLan::default(),
            has_key: self.has_key,
        }
    }

    /// Restarts the monitors of `files` with a slip in the list of `host`.
    fn make_slip(&mut self, slip: Slip, host: usize, files: Range<usize>) {
        for file in files {
            let mut lists = self.monitors[file].lists.configured.clone();
            let mut list = lists.remove(&id(host)).unwrap();
            match slip {
                Slip::Missing => {}
                Slip::Misspelt => _ = lists.insert(format!("x{host}").parse().unwrap(), list),
                Slip::WrongAddress(network) => {
                    list[network] = address(HOSTS + host, network);
                    lists.insert(id(host), list);
                }
            }
            self.monitors[file] = PathMonitor::new(id(file), lists);
        }
        self.run(3);
    }

    fn may_bypass_tailscale(&self, from: usize, to: usize) -> bool {
        self.monitors[from].allows(address(to, PUBLIC))
    }

    fn any_host(&mut self) -> usize {
        self.rng.below(HOSTS as u64) as usize
    }

    fn any_fault(&mut self) -> Link {
        [Link::Down, Link::Deaf, Link::Mute][self.rng.below(3) as usize]
    }

    fn run(&mut self, seconds: u64) {
        self.run_checking(seconds, |_| {});
    }

    fn run_checking(&mut self, seconds: u64, check: impl Fn(&Self)) {
        for _ in 0..seconds * 2 {
            self.now = self.now + ROUND;
            for host in 0..HOSTS {
                let cluster = self.view_of(host);
                let nonce = || self.rng.next_u64();
                for action in self.monitors[host].next_round(self.now, &cluster, nonce) {
                    self.perform(host, action);
                }
            }
            check(self);
        }
    }

    fn perform(&mut self, from: usize, action: Action) {
        let (Action::Probe { to, .. } | Action::Connect { at: to, .. }) = action;
        let mut endpoints = (0..HOSTS).flat_map(|host| [(host, TAILNET), (host, PUBLIC)]);
        let Some((peer, network)) = endpoints.find(|&(host, net)| address(host, net) == to) else {
            return;
        };
        let Action::Probe { nonce, .. } = action else {
            if self.links[from][network] == Link::Up
                && matches!(self.links[peer][network], Link::Up | Link::InboundTcp)
            {
                self.monitors[from].on_connected(id(peer));
            }
            return;
        };

        if self.has_forger
            && let Some(&(old_nonce, answer)) = self.last_answers.get(&(from, to))
        {
            self.monitors[from].on_reply(id(peer), old_nonce, answer);
            self.monitors[from].on_reply(id(peer), nonce, Reply::Echo);
        }
        if !self.delivers(from, peer, network) {
            return;
        }
        let mut source = address(from, network);
        if self.links[from][network] == Link::Translated {
            source.set_port(40_000);
        }
        self.monitors[peer].on_datagram(source);
        let reply = match self.monitors[peer].answer(source) {
            // An answer's tag covers the name of the prober.
            Some((prober, answer)) if prober == id(from) && self.echoing != Some(peer) => {
                Reply::Answer(Answer { is_authentic: self.has_key, ..answer })
            }
            _ => Reply::Echo,
        };
        if self.delivers(peer, from, network) {
            self.last_answers.insert((from, to), (nonce, reply));
            self.monitors[from].on_datagram(to);
            if let Some(host) = self.monitors[from].awaited_host(to, nonce) {
                self.monitors[from].on_reply(host, nonce, reply);
            }
        }
    }

    fn delivers(&mut self, from: usize, to: usize, network: usize) -> bool {
        matches!(self.links[from][network], Link::Up | Link::Deaf | Link::Translated)
            && matches!(self.links[to][network], Link::Up | Link::Mute | Link::Translated)
            && self.rng.below(100) >= self.loss_percent
    }

    fn reports(&self) -> impl Iterator<Item = &PathReport> {
        self.monitors.iter().map(PathMonitor::report)
    }

    #[track_caller]
    fn assert_stranded(&self, hosts: &[usize]) {
        let expected: BTreeSet<_> = hosts.iter().copied().map(id).collect();
        for report in self.reports() {
            assert!(report.stranded.keys().eq(&expected), "seed {}: {report:?}", self.seed);
        }
    }

    fn assert_healthy(&self) {
        self.assert_stranded(&[]);
        for report in self.reports() {
            assert!(
                report.down.is_empty() && report.second_paths.len() == HOSTS - 1,
                "seed {}: {report:?}",
                self.seed
            );
        }
    }

    /// Returns the addresses that the first host reports as down.
    fn down(&self) -> Vec<SocketAddr> {
        self.monitors[0].report().down.iter().map(|path| path.address).collect()
    }

    fn has_second_path(&self, host: usize) -> bool {
        self.monitors[0].report().second_paths.contains(&id(host))
    }
}

#[test]
fn routine_outages_change_nothing() {
    for mut mesh in (0..SEEDS).map(Mesh::new) {
        for _ in 0..10 {
            let host = mesh.any_host();
            let seconds = 1 + mesh.rng.below(8);
            mesh.links[host][TAILNET] = mesh.any_fault();
            mesh.run_checking(seconds, Mesh::assert_healthy);
            mesh.links[host][TAILNET] = Link::Up;
            mesh.run_checking(3, Mesh::assert_healthy);
        }
    }
}

#[test]
fn host_is_stranded_until_tailscale_is_steady() {
    for mut mesh in (0..SEEDS).map(Mesh::new) {
        let host = mesh.any_host();
        mesh.links[host][TAILNET] = mesh.any_fault();
        mesh.run(13);
        for _ in 0..5 {
            let seconds = 1 + mesh.rng.below(6);
            mesh.links[host][TAILNET] = Link::Up;
            mesh.run_checking(seconds, |mesh| mesh.assert_stranded(&[host]));
            mesh.links[host][TAILNET] = mesh.any_fault();
            mesh.run_checking(6, |mesh| mesh.assert_stranded(&[host]));
        }
        mesh.links[host][TAILNET] = Link::Up;
        mesh.run(13);
        mesh.assert_healthy();
    }
}

#[test]
fn staggered_outages_strand_hosts_only_while_two_are_connected() {
    for mut mesh in (0..SEEDS).map(Mesh::new) {
        for _ in 0..4 {
            for host in 0..HOSTS {
                let is_up = mesh.rng.below(2) == 0;
                mesh.links[host][TAILNET] = if is_up { Link::Up } else { mesh.any_fault() };
                let seconds = mesh.rng.below(8);
                mesh.run(seconds);
            }
            mesh.run(18);
            let failed: Vec<_> =
                (0..HOSTS).filter(|&host| mesh.links[host][TAILNET] != Link::Up).collect();
            mesh.assert_stranded(if failed.len() <= HOSTS - 2 { &failed } else { &[] });
        }
    }
}

#[test]
fn outage_of_the_whole_tailnet_is_only_reported() {
    for mut mesh in (0..SEEDS).map(Mesh::new) {
        for link in [Link::Down, Link::Up] {
            for host in 0..HOSTS {
                mesh.links[host][TAILNET] = link;
                mesh.run_checking(2, |mesh| mesh.assert_stranded(&[]));
            }
            mesh.run_checking(15, |mesh| mesh.assert_stranded(&[]));
            assert_eq!(mesh.down().len(), if link == Link::Down { HOSTS - 1 } else { 0 });
        }
    }
}

#[test]
fn flapping_second_path_does_not_count() {
    for mut mesh in (0..SEEDS).map(Mesh::new) {
        for flap in 0..8 {
            for link in [mesh.any_fault(), Link::Up] {
                let seconds = 3 + mesh.rng.below(5);
                mesh.links[1][PUBLIC] = link;
                mesh.run_checking(seconds, |mesh| assert!(flap < 4 || !mesh.has_second_path(1)));
            }
        }
        assert_eq!(mesh.down(), [address(1, PUBLIC)]);
        mesh.run(10);
        mesh.assert_healthy();
    }
}

#[test]
fn peers_may_list_their_tailscale_address_last() {
    for link in [Link::Up, Link::InboundTcp] {
        let mut mesh = Mesh::new(0);
        let mut lists = mesh.monitors[0].lists.configured.clone();
        lists.values_mut().skip(1).for_each(|list| list.reverse());
        mesh.monitors = (0..HOSTS).map(|host| PathMonitor::new(id(host), lists.clone())).collect();
        mesh.links[0][TAILNET] = link;
        mesh.run_checking(30, |mesh| mesh.assert_stranded(&[]));

        mesh.links[0][TAILNET] = Link::Down;
        mesh.run(15);
        mesh.assert_stranded(&[0]);
    }
}

#[test]
fn lost_host_keeps_its_second_path() {
    let mut mesh = Mesh::new(0);
    mesh.links[1] = [Link::Down; 2];
    mesh.run_checking(60, Mesh::assert_healthy);
    assert!(!mesh.monitors[0].takes_copies(address(1, PUBLIC)));
    mesh.links[1] = [Link::Up; 2];
    mesh.run_checking(20, Mesh::assert_healthy);
}

#[test]
fn tcp_counts_at_the_first_address() {
    let mut mesh = Mesh::new(0);
    mesh.links[1][TAILNET] = Link::InboundTcp;
    mesh.run_checking(60, Mesh::assert_healthy);
    mesh.links[1][TAILNET] = Link::Down;
    mesh.run(15);
    mesh.assert_stranded(&[1]);
}

#[test]
fn copies_stop_when_the_source_becomes_unknown() {
    let mut mesh = Mesh::new(0);
    assert!(mesh.monitors[0].takes_copies(address(1, PUBLIC)));
    mesh.links[0][PUBLIC] = Link::Translated;
    mesh.run(1);
    assert!(!mesh.monitors[0].takes_copies(address(1, PUBLIC)));
    mesh.run(10);
    assert!(mesh.monitors[0].report().down[0].is_source_unknown && !mesh.has_second_path(1));
}

#[test]
fn echoing_host_has_no_second_path_and_no_problem() {
    let mut mesh = Mesh::new(0);
    mesh.echoing = Some(1);
    mesh.run(3);
    mesh.run_checking(30, |mesh| assert!(!mesh.has_second_path(1) && mesh.down().is_empty()));
    mesh.echoing = None;
    mesh.run(1);
    mesh.assert_healthy();
}

#[test]
fn without_a_key_paths_are_monitored_but_get_no_copies() {
    let mut mesh = Mesh::new(0);
    mesh.has_key = false;
    mesh.links[1][TAILNET] = Link::Down;
    mesh.run(12);
    mesh.assert_stranded(&[1]);
    assert_eq!(mesh.down(), [address(1, TAILNET)]);
    assert!(!mesh.has_second_path(2) && !mesh.monitors[0].takes_copies(address(2, PUBLIC)));
}

#[test]
fn workers_probe_only_voters() {
    let mut mesh = Mesh::new(0);
    mesh.voters = vec![id(4)];
    mesh.run(1);
    assert_eq!(
        mesh.reports().map(|report| report.second_paths.len()).collect::<Vec<_>>(),
        [1, 1, 1, 1, 4]
    );
}

#[test]
fn voter_with_a_wrong_list_never_bypasses_tailscale() {
    for slip in SLIPS {
        for files in [0..HOSTS, 1..HOSTS] {
            for mut mesh in (0..SEEDS).map(Mesh::new) {
                mesh.make_slip(slip, 0, files.clone());
                mesh.links[0][TAILNET] = mesh.any_fault();
                mesh.run_checking(15, |mesh| {
                    assert!((1..HOSTS).all(|peer| !mesh.may_bypass_tailscale(0, peer)), "{slip:?}");
                    // Together with lost answers, forged echoes suspend a path until its next answer.
                    assert!(mesh.has_forger || mesh.may_bypass_tailscale(1, 2), "{slip:?}");
                });
            }
        }
    }
}

#[test]
fn correct_lists_bypass_tailscale_one_round_after_a_restart() {
    let mut mesh = Mesh::new(0);
    mesh.links = [[Link::Down, Link::Up]; HOSTS];
    mesh.monitors[0] = PathMonitor::new(id(0), mesh.monitors[0].lists.configured.clone());
    mesh.run_checking(30, |mesh| assert!(mesh.may_bypass_tailscale(0, 1)));
}

#[test]
fn only_voters_on_the_tailnet_with_a_key_lose_the_fallback() {
    let mesh = Mesh::new(0);
    let is_restricted = |edit: fn(&mut ClusterView)| {
        let mut cluster = mesh.view_of(0);
        edit(&mut cluster);
        mesh.monitors[0].lists.restricted(&cluster).contains(&address(1, PUBLIC))
    };
    assert!(is_restricted(|_| {}));
    assert!(!is_restricted(|cluster| cluster.has_key = false));
    assert!(!is_restricted(|cluster| _ = cluster.voters.remove(&id(0))));
    assert!(!is_restricted(|cluster| _ = cluster.voters.remove(&id(1))));
    assert!(!is_restricted(|cluster| cluster.own_address = address(0, PUBLIC)));
    assert!(!is_restricted(|cluster| _ = cluster.voters.insert(id(1), Some(address(1, PUBLIC)))));
    assert!(!is_restricted(
        |cluster| cluster.lan = SharedLan::from_iter([address(1, TAILNET).ip()])
    ));
}

#[test]
fn outdated_list_is_reported_and_its_second_path_stands_for_the_real_address() {
    let mut mesh = Mesh::new(0);
    mesh.make_slip(Slip::WrongAddress(TAILNET), 1, 0..HOSTS);
    mesh.run(15);
    for monitor in &mesh.monitors {
        let report = monitor.report();
        assert_eq!(report.outdated, [(id(1), address(1, TAILNET).ip())].into());
        assert!(report.down.is_empty() && !report.second_paths.contains(&id(1)));
        assert_eq!(monitor.corrected_address(address(1, PUBLIC)), Some(address(1, TAILNET)));
        assert_eq!(monitor.corrected_address(address(2, PUBLIC)), None);
    }
}

#[test]
fn wrong_lists_of_other_voters_neither_cause_nor_hide_stranding() {
    for slip in SLIPS {
        for mut mesh in (0..SEEDS).map(Mesh::new) {
            (2..HOSTS).for_each(|host| mesh.make_slip(slip, host, 0..HOSTS));
            mesh.links = [[Link::Down, Link::Up]; HOSTS];
            mesh.run_checking(15, |mesh| mesh.assert_stranded(&[]));

            mesh.links = [[Link::Up; 2]; HOSTS];
            mesh.run(3);
            mesh.links[0][TAILNET] = Link::Down;
            // Forged echoes can keep work in place.
            mesh.has_forger = false;
            mesh.run(13);
            let stranded = &mesh.monitors[1].report().stranded;
            assert!(stranded.keys().eq([&id(0)]), "{slip:?}, seed {}", mesh.seed);
        }
    }
}

#[test]
fn typo_beyond_the_tailscale_range_is_reported() {
    let typo = SocketAddr::from(([100, 46, 0, 2], 8770));
    let mut mesh = Mesh::new(0);
    for (host, monitor) in mesh.monitors.iter_mut().enumerate() {
        let mut lists = monitor.lists.configured.clone();
        lists.insert(id(2), vec![typo, address(2, PUBLIC)]);
        *monitor = PathMonitor::new(id(host), lists);
    }

    mesh.run(15);
    let down = &mesh.monitors[0].report().down;
    assert!(down.iter().any(|path| path.address == typo), "{down:?}");
}
