//! A simulated network of election state machines, with a virtual clock and disks, for unit tests.

use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_wire::{Boot, Message, NodeId, Voter, VoterSet, VoterSetId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::auto_lease::{LeaseMemory, LeaseRange};
use super::record::{Persisted, Restored, RestoredPromise, VoteRecord, Write};
use super::{
    Command, Election, Event, Fact, Hysteresis, Input, Output, Params, PeerHealth, Reply,
    StaticRank, safety,
};
use crate::sender::{Sender, Trust};
use crate::setup::Setup;
use crate::time::Instant;

/// The one-way network latency.
pub(super) const LATENCY: Duration = Duration::from_millis(1);
pub(super) const FSYNC: Duration = Duration::from_millis(2);
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
pub(super) const LEASE: Duration = Duration::from_secs(4);

#[expect(clippy::large_enum_variant, reason = "few are in flight at once")]
enum Arrival {
    Message { from: NodeId, nonce: u64, to: NodeId, message: Message },
    Written { node_id: NodeId, process: u64, write_id: u64, succeeded: bool },
}

pub(super) struct TestNetwork {
    pub(super) now: Instant,
    pub(super) nodes: BTreeMap<NodeId, Election>,
    /// Every event emitted, with its time and node.
    pub(super) events: Vec<(Instant, NodeId, Event)>,
    /// Every command reply, with its time, node and command ID.
    pub(super) replies: Vec<(Instant, NodeId, u64, Reply)>,
    /// Every [`Output::StartWork`], as its time, node and term.
    pub(super) work_starts: Vec<(Instant, NodeId, u64)>,
    /// Every [`Output::StopWork`], as its time, node, term and deadline.
    pub(super) end_work_requests: Vec<(Instant, NodeId, u64, Instant)>,
    /// Messages that match this predicate are dropped.
    pub(super) drop_if: fn(NodeId, NodeId, &Message) -> bool,
    /// Every message sent, with its time, sender and recipient.
    pub(super) sent: Vec<(Instant, NodeId, NodeId, Message)>,
    records: BTreeMap<NodeId, VoteRecord>,
    failing_stores: BTreeSet<NodeId>,
    arrivals: BTreeMap<(Instant, u64), Arrival>,
    next_sequence: u64,
    params: Params,
    start_count: u64,
    next_ping: Instant,
}

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// The address of every node. The election does not depend on it.
pub(crate) const ADDRESS: SocketAddr =
    SocketAddr::new(core::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// The store ID of every node that has not lost its disk.
pub(crate) const STORE: u64 = 1;

/// Builds the initial voter set for `ids`.
pub(crate) fn voter_set(ids: &[NodeId]) -> VoterSet {
    let voter = |&id: &NodeId| Voter { id, store: STORE, address: ADDRESS };
    VoterSet::new(VoterSetId { term: 1, version: 1 }, ids.iter().map(voter))
}

/// Builds parameters with a fixed lease. `voters` is in priority order.
pub(crate) fn params(heartbeat_interval: Duration, lease: Duration, voters: &[&str]) -> Params {
    let static_rank = |(order, name): (u16, &&str)| {
        (id(name), StaticRank { order, gpu: false, never_leads: false })
    };
    Params {
        heartbeat_interval,
        lease: LeaseRange::fixed(lease),
        lease_memory: LeaseMemory::Long,
        long_lease_on_tailscale: false,
        max_lease: lease,
        election_timeout: Duration::from_secs(1),
        clock_drift_ppm: 10_000,
        work_grace: Duration::ZERO,
        planned_grace: Duration::ZERO,
        planned_shutdown: false,
        checks_health: false,
        hysteresis: Hysteresis {
            failback: true,
            preempt_delay: Duration::from_secs(60),
            preempt_min_interval: Duration::from_secs(300),
            step_down_cooldown: Duration::from_secs(600),
        },
        static_ranks: (1..).zip(voters).map(static_rank).collect(),
    }
}

/// Builds the startup parameters of one node, with no configured peers besides the voters.
pub(crate) fn setup(me: NodeId, process: u64, params: &Params) -> Setup {
    Setup {
        id: me,
        boot: Boot { sequence: process, nonce: process },
        started_unix: 1_000,
        address: ADDRESS,
        initial_voters: params.static_ranks.keys().copied().collect(),
        voter_count: 0,
        bootstraps_alone: false,
        is_exposed: false,
        forbids_public_voters: false,
        listed_ips: BTreeSet::new(),
        peers: Vec::new(),
        has_key: false,
        rng_seed: process,
    }
}

impl Election {
    pub(super) fn command(&mut self, now: Instant, command_id: u64, command: Command) {
        self.handle(now, Input::Command { command_id, command });
    }

    pub(super) fn report(&mut self, now: Instant, fact: Fact) {
        self.handle(now, Input::Fact(fact));
    }

    pub(super) fn receive(&mut self, now: Instant, from: NodeId, nonce: u64, message: &Message) {
        let (boot, trust) = (Boot { sequence: nonce, nonce }, Trust::Verified);
        let sender = Sender { id: from, from: ADDRESS, boot, is_known_addr: true, trust };
        self.handle(now, Input::Message { sender, message });
    }

    pub(super) fn leader(&self, now: Instant) -> Option<NodeId> {
        self.cx.leader_and_term(now).map(|(id, _)| id)
    }
}

impl TestNetwork {
    /// Starts the named voters, in priority order, with no leader yet.
    pub(super) fn new(names: &[&str], configure: impl FnOnce(&mut Params)) -> Self {
        let mut params = params(INTERVAL, LEASE, names);
        configure(&mut params);
        let mut net = Self {
            now: Instant::from_nanos(1_000_000_000_000),
            nodes: BTreeMap::new(),
            events: Vec::new(),
            replies: Vec::new(),
            work_starts: Vec::new(),
            end_work_requests: Vec::new(),
            drop_if: |_, _, _| false,
            sent: Vec::new(),
            records: BTreeMap::new(),
            failing_stores: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            next_sequence: 0,
            params,
            start_count: 0,
            next_ping: Instant::ZERO,
        };
        for name in names {
            net.start(name);
        }
        net
    }

    /// Starts a cluster and runs it until the highest-ranked voter is a stable leader.
    pub(super) fn with_leader(names: &[&str], configure: impl FnOnce(&mut Params)) -> Self {
        let mut net = Self::new(names, configure);
        net.run(Duration::from_secs(5));
        assert_eq!(net.leader(), Some(id(names[0])));
        net
    }

    /// Starts or restarts a node from its stored record. The others see it as alive immediately.
    pub(super) fn start(&mut self, name: &str) {
        self.start_with_store(name, STORE);
    }

    /// Starts a node with the given store ID. Any ID other than [`STORE`] discards its stored
    /// record.
    pub(super) fn start_with_store(&mut self, name: &str, store: u64) {
        self.start_count += 1;
        let me = id(name);
        if store != STORE {
            self.records.remove(&me);
        }
        let names: Vec<NodeId> = self.params.static_ranks.keys().copied().collect();
        let voters = Arc::new(voter_set(&names));
        let initial_record = VoteRecord { term: 9, voters, ..VoteRecord::new(LEASE) };
        let record = self.records.entry(me).or_insert(initial_record).clone();
        let promise = RestoredPromise::Exact(None);
        let restored = Restored { store, record: Some(record), promise, may_release: true };
        let (setup, params) = (setup(me, self.start_count, &self.params), self.params.clone());
        self.nodes.insert(me, Election::new(setup, params, Duration::ZERO, restored, self.now));
        self.process_outputs(me);
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|&other| other != me).collect();
        for other in others {
            self.with(other, |node, now| {
                node.handle(now, Input::PeerHealth { voter: me, health: PeerHealth::Alive });
            });
            self.with(me, |node, now| {
                node.handle(now, Input::PeerHealth { voter: other, health: PeerHealth::Alive });
            });
        }
    }

    /// Crashes a node. Membership reports it as gone immediately, but no release is sent.
    pub(super) fn kill(&mut self, name: &str) {
        let gone = id(name);
        self.nodes.remove(&gone);
        let others: Vec<NodeId> = self.nodes.keys().copied().collect();
        for other in others {
            self.with(other, |node, now| {
                node.handle(now, Input::PeerHealth { voter: gone, health: PeerHealth::Gone(now) });
            });
        }
    }

    /// Restarts every voter with a voter set that has all of them at `address`.
    pub(super) fn restart_at(&mut self, address: SocketAddr) {
        let names: Vec<NodeId> = self.params.static_ranks.keys().copied().collect();
        for record in self.records.values_mut() {
            let voters = record.voters.voters().iter().map(|voter| Voter { address, ..*voter });
            record.voters = Arc::new(VoterSet::new(record.voters.id, voters));
        }
        names.iter().for_each(|name| self.start(name.as_str()));
    }

    /// Makes all further writes of a node fail.
    pub(super) fn fail_store(&mut self, name: &str) {
        self.failing_stores.insert(id(name));
    }

    /// Calls `act` on a node, then processes its outputs.
    pub(super) fn with(&mut self, node_id: NodeId, act: impl FnOnce(&mut Election, Instant)) {
        let now = self.now;
        if let Some(node) = self.nodes.get_mut(&node_id) {
            act(node, now);
            // Every node can reach every other in this network.
            node.confirm_new_voter(now);
            self.process_outputs(node_id);
        }
    }

    fn process_outputs(&mut self, node_id: NodeId) {
        while let Some(output) = self.nodes.get_mut(&node_id).and_then(Election::poll_output) {
            let node = &self.nodes[&node_id];
            let process = node.cx.setup.boot.nonce;
            match output {
                Output::Core(safety::Output::Persist { write_id, write }) => {
                    let succeeded = !self.failing_stores.contains(&node_id);
                    if let (Write::Record { record, .. }, true) = (write, succeeded) {
                        self.records.insert(node_id, record);
                    }
                    let arrival = Arrival::Written { node_id, process, write_id, succeeded };
                    self.schedule(self.now + FSYNC, arrival);
                }
                Output::Core(safety::Output::Send { to, message }) => {
                    self.sent.push((self.now, node_id, to, message.clone()));
                    if !(self.drop_if)(node_id, to, &message) {
                        let arrival =
                            Arrival::Message { from: node_id, nonce: process, to, message };
                        self.schedule(self.now + LATENCY, arrival);
                    }
                }
                Output::Notify(event) => self.events.push((self.now, node_id, event)),
                Output::RoundTrip { .. } => {}
                Output::StartWork { term } => self.work_starts.push((self.now, node_id, term)),
                Output::Reply { command_id, reply } => {
                    self.replies.push((self.now, node_id, command_id, reply));
                }
                Output::StopWork { term, by, .. } => {
                    self.end_work_requests.push((self.now, node_id, term, by));
                }
            }
        }
        let leaders = self.nodes.values().filter(|node| node.leads(self.now)).count();
        assert!(leaders <= 1, "two leaders at {:?}", self.now);
    }

    fn schedule(&mut self, at: Instant, arrival: Arrival) {
        self.next_sequence += 1;
        self.arrivals.insert((at, self.next_sequence), arrival);
    }

    pub(super) fn run(&mut self, length: Duration) {
        let end = self.now + length;
        self.run_until(end, |_| false);
    }

    /// Runs until `condition` holds, and returns the elapsed time. Panics after two virtual hours.
    #[track_caller]
    pub(super) fn wait_for(
        &mut self,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> Duration {
        let started_at = self.now;
        assert!(
            self.run_until(started_at + Duration::from_secs(7_200), condition),
            "timed out waiting for: {description}"
        );
        self.now.since(started_at)
    }

    fn run_until(&mut self, end: Instant, condition: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..10_000_000 {
            if condition(self) {
                return true;
            }
            let arrival = self.arrivals.keys().next().copied();
            let timers = self
                .nodes
                .iter()
                .filter_map(|(id, node)| Some((node.poll_timeout()?.at.max(self.now), *id)));
            let timer = timers.min();
            let ping = Some(self.next_ping.max(self.now));
            let next = [arrival.map(|(at, _)| at), timer.map(|(at, _)| at), ping];
            let Some(next) = next.into_iter().flatten().min().filter(|next| *next <= end) else {
                self.now = end;
                return condition(self);
            };
            self.now = next;
            if next >= self.next_ping {
                self.next_ping = next + INTERVAL;
                self.ping();
                continue;
            }
            match arrival.filter(|(at, _)| *at == next) {
                Some(key) => self.deliver(key),
                None => {
                    let node_id = timer.map(|(_, id)| id).unwrap();
                    self.with(node_id, |node, now| node.handle(now, Input::Timeout));
                }
            }
        }
        panic!("virtual time is not advancing");
    }

    /// Simulates membership probes by reporting a round trip between every pair of nodes.
    fn ping(&mut self) {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for &from in &all {
            for &to in all.iter().filter(|&&to| to != from) {
                self.with(from, |node, now| {
                    node.handle(now, Input::RoundTrip { voter: to, took: LATENCY * 2 });
                });
            }
        }
    }

    fn deliver(&mut self, key: (Instant, u64)) {
        match self.arrivals.remove(&key).unwrap() {
            Arrival::Message { from, nonce, to, message } => {
                self.with(to, |node, now| node.receive(now, from, nonce, &message));
            }
            Arrival::Written { node_id, process, write_id, succeeded } => {
                self.with(node_id, |node, now| {
                    if node.cx.setup.boot.nonce == process {
                        node.handle(now, Input::Persisted(Persisted { write_id, succeeded }));
                    }
                });
            }
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.nodes.iter().find(|(_, node)| node.leads(self.now)).map(|(id, _)| *id)
    }

    pub(super) fn term(&self) -> u64 {
        self.nodes.values().map(|node| node.cx.term()).max().unwrap_or(0)
    }

    /// Waits until a node other than `from` leads, and returns how long there was no leader.
    #[track_caller]
    pub(super) fn wait_for_new_leader(&mut self, from: &str) -> Duration {
        let from = id(from);
        self.wait_for("the leader to resign", |net| net.leader() != Some(from));
        self.wait_for("a new leader", |net| net.leader().is_some_and(|leader| leader != from))
    }

    /// Returns the reply to the command with this ID.
    #[track_caller]
    pub(super) fn reply(&self, command_id: u64) -> &Reply {
        let entry = self.replies.iter().find(|(_, _, reply_id, _)| *reply_id == command_id);
        &entry.expect("the command should have a reply").3
    }

    /// Returns whether any node has sent a matching message.
    pub(super) fn has_sent(&self, predicate: impl Fn(&Message) -> bool) -> bool {
        self.sent.iter().any(|(.., message)| predicate(message))
    }
}
