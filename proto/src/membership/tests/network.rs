//! A simulated network of [`Membership`] nodes with a virtual clock.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_wire::{Boot, Gossip, MemberState, Message, NodeId, Update};
use std::collections::{BTreeMap, BTreeSet};

use crate::membership::{Event, Health, LocalNode, Membership, Output, Params, Seed};
use crate::rng::Rng;
use crate::time::Instant;

/// The default for [`Network::delay`].
const DELAY: Duration = Duration::from_millis(2);

/// Beyond this backlog of the shared CPU, socket buffers overflow.
const MAX_CPU_BACKLOG: Duration = Duration::from_secs(3);

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn at_ms(ms: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(ms)
}

pub(crate) fn name(index: usize) -> NodeId {
    NodeId::from_bytes(format!("node-{index:04}").as_bytes()).expect("valid node ID")
}

pub(crate) fn address(index: usize) -> SocketAddr {
    let [_, _, high, low] = (index as u32 + 1).to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, high, low)), 8770)
}

pub(crate) fn params() -> Params {
    Params {
        probe_interval: SECOND,
        probe_timeout: None,
        peer_timeout: SECOND * 60,
        open: false,
        max_members: 5_000,
    }
}

pub(crate) fn suspicion_of(index: usize, incarnation: u32, accuser: usize) -> Update {
    let state = MemberState::Suspect { by: name(accuser) };
    Update { member: name(index), address: address(index), sequence: 1_000, incarnation, state }
}

pub(crate) fn gossip(update: Update) -> Message {
    Message::Gossip(Gossip { beacon: None, updates: vec![update] })
}

/// The source address, sending host, boot and message.
type Datagram = (SocketAddr, usize, Boot, Message);

struct Host {
    /// `None` while the host is down.
    node: Option<Membership>,
    boot: Boot,
    /// The process is paused until this time, and datagrams queue up in `backlog`.
    paused_until: Instant,
    backlog: Vec<Datagram>,
    /// The node's next deadline.
    due: Instant,
    events: Vec<(Instant, Event)>,
}

impl Host {
    fn new(index: usize) -> Self {
        Self {
            node: None,
            boot: Boot { sequence: 1_000, nonce: index as u64 },
            paused_until: Instant::ZERO,
            backlog: Vec::new(),
            due: Instant::NEVER,
            events: Vec::new(),
        }
    }
}

/// Several nodes and the links between them.
pub(crate) struct Network {
    pub(crate) now: Instant,
    rng: Rng,
    params: Params,
    voters: usize,
    address_of: fn(usize) -> SocketAddr,
    hosts: Vec<Host>,
    queue: BTreeMap<(Instant, u64), (usize, Datagram)>,
    /// Orders the datagrams in `queue` that arrive at the same time.
    next_sequence: u64,
    /// Loss on every link, per 1,000 datagrams.
    pub(crate) loss: u64,
    /// Additional outbound loss by host, per 1,000 datagrams.
    pub(crate) outbound_loss: BTreeMap<usize, u64>,
    /// Directed links that drop everything.
    pub(crate) cut_links: BTreeSet<(usize, usize)>,
    /// The one-way delay. Jitter adds up to the same amount again.
    pub(crate) delay: Duration,
    /// The time that a CPU which all hosts share needs for each datagram.
    pub(crate) cpu_cost: Duration,
    /// When that CPU will have handled the datagrams sent so far.
    cpu_busy_until: Instant,
    /// Number of datagrams sent, including lost ones.
    pub(crate) datagrams_sent: u64,
    /// Number of anti-entropy pulls sent.
    pub(crate) pulls: u64,
    /// The largest size of the updates in any one datagram.
    pub(crate) max_updates_bytes: usize,
}

impl Network {
    /// Creates `count` hosts that are all in each other's configuration. The first `voters` are
    /// voters.
    pub(crate) fn new(count: usize, voters: usize, params: Params, seed: u64) -> Self {
        Self::with_addresses(count, voters, params, seed, address)
    }

    /// Like [`Self::new`]. The last two bytes of each address must be those of [`address`].
    pub(crate) fn with_addresses(
        count: usize,
        voters: usize,
        params: Params,
        seed: u64,
        address_of: fn(usize) -> SocketAddr,
    ) -> Self {
        let mut network = Self {
            address_of,
            now: Instant::ZERO + SECOND * 100,
            rng: Rng::new(seed),
            params,
            voters,
            hosts: Vec::new(),
            queue: BTreeMap::new(),
            next_sequence: 0,
            loss: 0,
            outbound_loss: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            delay: DELAY,
            cpu_cost: Duration::ZERO,
            cpu_busy_until: Instant::ZERO,
            datagrams_sent: 0,
            pulls: 0,
            max_updates_bytes: 0,
        };
        network.hosts = (0..count).map(Host::new).collect();
        for index in 0..count {
            let seeds = (0..count).collect::<Vec<_>>();
            network.boot(index, &seeds);
        }
        network
    }

    pub(crate) fn len(&self) -> usize {
        self.hosts.len()
    }

    /// Adds a host that is not in the other hosts' configuration, and returns its index.
    pub(crate) fn add_unconfigured(&mut self, seeds: &[usize]) -> usize {
        let index = self.hosts.len();
        self.hosts.push(Host::new(index));
        self.boot(index, seeds);
        index
    }

    fn boot(&mut self, index: usize, seeds: &[usize]) {
        let seeds = seeds.iter().map(|&seed| Seed {
            id: name(seed),
            address: Some((self.address_of)(seed)),
            voter: seed < self.voters,
        });
        let me = LocalNode {
            id: name(index),
            boot: self.hosts[index].boot,
            address: (self.address_of)(index),
            incarnation: 0,
            voter: index < self.voters,
        };
        let rng_seed = self.rng.next_u64();
        let node = Membership::new(self.params, me, seeds.collect(), rng_seed, self.now);
        self.hosts[index].node = Some(node);
        self.hosts[index].paused_until = Instant::ZERO;
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.hosts[index].node = None;
        self.hosts[index].backlog.clear();
    }

    /// Restarts a host at the same address.
    pub(crate) fn restart(&mut self, index: usize, boot: Boot) {
        let seeds = (0..self.len()).collect::<Vec<_>>();
        self.restart_with_seeds(index, boot, &seeds);
    }

    /// Restarts a host with only `seeds` in its configuration.
    pub(crate) fn restart_with_seeds(&mut self, index: usize, boot: Boot, seeds: &[usize]) {
        self.kill(index);
        self.hosts[index].boot = boot;
        self.boot(index, seeds);
    }

    pub(crate) fn pause_for(&mut self, index: usize, duration: Duration) {
        self.hosts[index].paused_until = self.now + duration;
    }

    pub(crate) fn node(&self, index: usize) -> &Membership {
        self.hosts[index].node.as_ref().expect("the host is running")
    }

    /// Runs `act` on a node and handles its outputs.
    pub(crate) fn with(&mut self, index: usize, act: impl FnOnce(&mut Membership, Instant)) {
        let now = self.now;
        if let Some(node) = &mut self.hosts[index].node {
            act(node, now);
        }
        self.drain(index);
    }

    pub(crate) fn events(&self, index: usize) -> impl Iterator<Item = (Instant, Event)> {
        self.hosts[index].events.iter().copied()
    }

    /// Returns the total number of times that any node has declared a member dead.
    pub(crate) fn deaths(&self) -> usize {
        let died = |host: &Host| {
            host.events
                .iter()
                .filter(|(_, event)| matches!(event, Event::MemberDied { .. }))
                .count()
        };
        self.hosts.iter().map(died).sum()
    }

    /// Returns the indexes of the running hosts.
    pub(crate) fn running_hosts(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.len()).filter(|&index| self.hosts[index].node.is_some())
    }

    /// Returns the state of node `subject` as node `viewer` sees it.
    pub(crate) fn health(&self, viewer: usize, subject: usize) -> Option<Health> {
        self.node(viewer).member(name(subject)).map(|member| member.health)
    }

    /// Returns whether every running node sees `subject` in this state.
    pub(crate) fn all_see(&self, subject: usize, health: Health) -> bool {
        self.running_hosts()
            .filter(|&viewer| viewer != subject)
            .all(|viewer| self.health(viewer, subject) == Some(health))
    }

    pub(crate) fn all_alive(&self) -> bool {
        self.running_hosts().all(|subject| self.all_see(subject, Health::Alive))
    }

    pub(crate) fn same_digests(&self) -> bool {
        let digests: BTreeSet<u32> =
            self.running_hosts().map(|viewer| self.node(viewer).cx.digest()).collect();
        digests.len() == 1
    }

    /// Advances the simulation by `duration`.
    pub(crate) fn run(&mut self, duration: Duration) {
        self.run_until(duration, |_| false);
    }

    /// Runs until `done` holds and returns the elapsed time, or `None` if `duration` passes first.
    pub(crate) fn run_until(
        &mut self,
        duration: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        for index in 0..self.len() {
            self.drain(index);
        }
        loop {
            if done(self) {
                return Some(self.now.since(start));
            }
            let timer = (0..self.len()).filter_map(|index| self.next_wakeup(index)).min();
            let arrival = self.queue.keys().next().map(|key| key.0);
            let next = timer.into_iter().chain(arrival).min().unwrap_or(Instant::NEVER);
            if next > start + duration {
                self.now = start + duration;
                return None;
            }
            self.now = self.now.max(next);
            self.step();
        }
    }

    fn next_wakeup(&self, index: usize) -> Option<Instant> {
        let host = &self.hosts[index];
        host.node.as_ref().map(|_| host.due.max(host.paused_until))
    }

    fn step(&mut self) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (to, datagram) = entry.remove();
            self.hosts[to].backlog.push(datagram);
            self.deliver(to);
        }
        for index in 0..self.len() {
            if self.next_wakeup(index).is_some_and(|wakeup_at| wakeup_at <= self.now) {
                self.deliver(index);
                self.with(index, |node, now| node.handle_timeout(now));
            }
        }
    }

    fn deliver(&mut self, to: usize) {
        if self.hosts[to].node.is_none() {
            self.hosts[to].backlog.clear();
        }
        if self.hosts[to].paused_until > self.now {
            return;
        }
        for (from, sender, boot, message) in core::mem::take(&mut self.hosts[to].backlog) {
            self.with(to, |node, now| {
                node.handle_message(now, from, name(sender), boot, &message);
            });
        }
    }

    fn drain(&mut self, index: usize) {
        loop {
            let host = &mut self.hosts[index];
            let Some(node) = &mut host.node else { return };
            let Some(output) = node.poll_output() else {
                host.due = node.poll_timeout().map_or(Instant::NEVER, |deadline| deadline.at);
                return;
            };
            match output {
                Output::Event(event) => host.events.push((self.now, event)),
                Output::Lost { .. } | Output::RoundTrip { .. } => {}
                Output::Send { to, message, .. } => self.transmit(index, to, message),
            }
        }
    }

    fn transmit(&mut self, from: usize, to: SocketAddr, message: Message) {
        self.datagrams_sent += 1;
        self.pulls += u64::from(matches!(message, Message::Pull(_)));
        self.max_updates_bytes = self.max_updates_bytes.max(updates_size(&message));
        let IpAddr::V4(to) = to.ip() else { return };
        let to = (to.to_bits() & 0xffff) as usize - 1;
        if to >= self.len() {
            return;
        }
        let outbound_loss = self.outbound_loss.get(&from).copied().unwrap_or(0);
        let lost = self.rng.below(1_000) < self.loss || self.rng.below(1_000) < outbound_loss;
        if lost || self.cut_links.contains(&(from, to)) {
            return;
        }
        let Some(cpu_wait) = self.wait_for_cpu(to) else { return };
        self.next_sequence += 1;
        let arrives_at = self.now + cpu_wait + self.delay + self.rng.duration_below(self.delay);
        let boot = self.hosts[from].boot;
        self.queue.insert(
            (arrives_at, self.next_sequence),
            (to, ((self.address_of)(from), from, boot, message)),
        );
    }

    /// Returns how long a datagram for this host waits for the CPU, or `None` if it is dropped.
    fn wait_for_cpu(&mut self, to: usize) -> Option<Duration> {
        if self.cpu_cost.is_zero() || self.hosts[to].node.is_none() {
            return Some(Duration::ZERO);
        }
        if self.now.until(self.cpu_busy_until) > MAX_CPU_BACKLOG {
            return None;
        }

        self.cpu_busy_until = self.cpu_busy_until.max(self.now) + self.cpu_cost;
        // The scheduler serves some processes sooner than others.
        Some(self.rng.duration_below(self.now.until(self.cpu_busy_until) * 2))
    }

    /// Cuts every link between the two sides.
    pub(crate) fn split(&mut self, left_side: &[usize], right_side: &[usize]) {
        for &a in left_side {
            for &b in right_side {
                self.cut_links.insert((a, b));
                self.cut_links.insert((b, a));
            }
        }
    }
}

/// Returns an upper bound on the size of a message's updates.
fn updates_size(message: &Message) -> usize {
    let updates = match message {
        Message::Ping(ping) => &ping.updates,
        Message::Ack(ack) => &ack.updates,
        Message::PingReq(request) => &request.updates,
        Message::Gossip(gossip) => &gossip.updates,
        _ => return 0,
    };
    updates.iter().map(crate::membership::gossip::size_of).sum()
}
