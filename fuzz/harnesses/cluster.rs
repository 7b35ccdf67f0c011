//! Checks that three voters without a gossip key can still elect a leader after an attack.
//!
//! The input drives an attacker who sees all traffic and can forge any message with any voter's
//! name and address. The cluster may be leaderless for as long as the attack lasts, and forged votes
//! may give it two leaders. Meanwhile, processes crash, disks are lost and an operator changes the
//! voters. Then the attack stops and several leaders are killed in turn. Each time, a new leader
//! must be elected within [`ELECTION_BOUND`], whatever state the forged datagrams left behind.
//!
//! Two cases are out of scope: an attacker who forges the voter set, which only a key can prevent,
//! and a voter set in which no quorum has its disks. A removal can produce such a set, because the
//! leader does not know yet that one of the remaining voters has just lost its disk.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::election::auto_lease::{LeaseMemory, LeaseRange};
use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord};
use ringrift_proto::election::{self, Hysteresis, StaticRank, VoterChange, names_hash};
use ringrift_proto::locks::StoredTable;
use ringrift_proto::membership;
use ringrift_proto::node::{
    Command, Event, Input, Node, Output, Params, Peer, Persisted, Setup, StandbyParams, Write,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Boot, Envelope, MAX_DATAGRAM, Message, NodeId, VoterSet, VoterSetId, decode, encode,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::bytes::Bytes;
use super::decode::CLUSTER;
use super::messages::{Forger, address, id, source, voter};

const VOTERS: [&str; 3] = ["a", "b", "c"];
const LEASE: Duration = Duration::from_secs(1);
/// The one-way network delay, and the duration of a write.
const LATENCY: Duration = Duration::from_millis(1);
/// Unix time at the start, on the slowest clock.
const START_UNIX: u64 = 1_790_000_000;
/// The longest time without a leader after the attack. A forged request can obtain a promise of at
/// most 100 s. The remainder allows for clock skew and a few election rounds.
const ELECTION_BOUND: Duration = Duration::from_secs(104);
/// Number of leaders to kill after the attack.
const LEADER_KILLS: usize = 3;
/// Maximum number of steps per input.
const MAX_STEPS: usize = 1_000;
/// Number of recent messages to which the attacker can reply.
const MAX_SENT: usize = 32;

/// Returns the highest term that a voter accepts from a peer, which an informed attacker would
/// choose.
const fn highest_term(unix: u64) -> u64 {
    (unix + (1 << 34)) << 10
}

enum Arrival {
    TableStored { voter: usize, nonce: u64 },
    Datagram { from: SocketAddr, to: usize, envelope: Box<Envelope> },
    Written { voter: usize, nonce: u64, write_id: u64 },
    Start { voter: usize },
}

/// One voter's process and its disk.
struct Voter {
    /// `None` while the process is down.
    node: Option<Node>,
    boot: Boot,
    /// The vote store ID.
    store: u64,
    record: Option<VoteRecord>,
    promise: Option<Promise>,
    table: StoredTable,
    /// The next process cannot recover its promise.
    forgets_promise: bool,
    /// The number of commands to change the voters that this process has not answered yet.
    pending_changes: usize,
    /// Offset of its wall clock, in seconds.
    clock_offset_secs: u64,
}

struct Cluster {
    now: Instant,
    started_at: Instant,
    voters: Vec<Voter>,
    arrivals: BTreeMap<(Instant, u64), Arrival>,
    next_sequence: u64,
    /// Recently sent messages, with their sender and destination.
    sent: VecDeque<(usize, SocketAddr, Message)>,
}

/// Elects a leader, runs the attack that `input` encodes, and then checks repeated failovers.
pub(crate) fn cluster_recovers_from_attack(input: &[u8]) {
    let mut bytes = Bytes::new(input);
    let mut cluster = Cluster::new(&mut bytes);
    cluster.wait_for_leader("startup");
    for _ in 0..MAX_STEPS {
        if bytes.is_empty() {
            break;
        }
        cluster.step(&mut bytes);
    }
    for death in 0..LEADER_KILLS {
        let leader = cluster.wait_for_leader(["the attack", "one death", "two deaths"][death]);
        // Keep it down long enough that the other two must elect a leader without it.
        cluster.restart_after(leader, LEASE * 3);
    }
}

impl Cluster {
    fn new(bytes: &mut Bytes<'_>) -> Self {
        let now = Instant::from_nanos(60_000_000_000);
        let new = bytes.below(4) == 3;
        let set = VoterSetId { term: START_UNIX - 1_000, version: 1 };
        let voters = (1..).zip(VOTERS).map(|(store, name)| voter(id(name), store));
        let record = VoteRecord {
            term: START_UNIX - 1_000,
            voters: Arc::new(VoterSet::new(set, voters)),
            ..VoteRecord::new(LEASE)
        };
        let voter = |number: u64| Voter {
            node: None,
            boot: Boot { sequence: START_UNIX, nonce: number << 32 | 0x77 },
            store: number,
            record: (!new).then(|| record.clone()),
            promise: None,
            table: StoredTable::default(),
            forgets_promise: false,
            pending_changes: 0,
            clock_offset_secs: u64::from(bytes.byte() % 3),
        };
        let voters = (1..=3).map(voter).collect();
        let (arrivals, sent) = (BTreeMap::new(), VecDeque::new());
        let mut cluster = Self { now, started_at: now, voters, arrivals, next_sequence: 0, sent };
        (0..VOTERS.len()).for_each(|voter| cluster.start(voter));
        cluster
    }

    /// Returns the Unix time on a voter's wall clock.
    fn unix(&self, voter: usize) -> u64 {
        START_UNIX
            + self.now.since(self.started_at).as_secs()
            + self.voters[voter].clock_offset_secs
    }

    fn start(&mut self, voter: usize) {
        let started_unix = self.unix(voter);
        let rank = |(order, name): (u16, &str)| {
            (id(name), StaticRank { order, gpu: false, never_leads: false })
        };
        let others = VOTERS.iter().enumerate().filter(|(other, _)| *other != voter);
        let state = &mut self.voters[voter];
        state.boot.sequence += 1;
        state.boot.nonce += 8;
        let setup = Setup {
            id: id(VOTERS[voter]),
            boot: state.boot,
            started_unix,
            address: address(VOTERS[voter]),
            initial_voters: BTreeSet::from(VOTERS.map(id)),
            peers: others
                .map(|(_, name)| Peer { id: id(name), address: Some(address(name)) })
                .collect(),
            bootstraps_alone: false,
            is_exposed: false,
            forbids_public_voters: false,
            listed_ips: BTreeSet::new(),
            voter_count: 0,
            has_key: false,
            rng_seed: state.boot.nonce,
        };
        let params = Params {
            setup,
            election: election::Params {
                heartbeat_interval: LEASE / 5,
                lease: LeaseRange::fixed(LEASE),
                lease_memory: LeaseMemory::Long,
                long_lease_on_tailscale: false,
                max_lease: LEASE,
                election_timeout: LEASE / 2,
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
                static_ranks: (1..).zip(VOTERS).map(rank).collect(),
            },
            membership: membership::Params {
                probe_interval: LEASE / 5,
                probe_timeout: None,
                peer_timeout: LEASE,
                open: false,
                max_members: 8,
            },
            standbys: StandbyParams {
                replace_after: Duration::ZERO,
                hosts: BTreeSet::from(VOTERS.map(id)),
                include_unconfigured: false,
                ..StandbyParams::default()
            },
        };
        let forgets_promise = core::mem::take(&mut state.forgets_promise) || state.record.is_none();
        let record = state.record.clone();
        let restored = Restored {
            store: state.store,
            record: record.map(|record| {
                if forgets_promise { record.after_possible_rollback(started_unix) } else { record }
            }),
            promise: if forgets_promise {
                RestoredPromise::Unknown { last_possible: self.now }
            } else {
                RestoredPromise::Exact(state.promise)
            },
            may_release: !forgets_promise,
        };
        state
            .node
            .insert(Node::new(params, restored, self.now))
            .restore_lock_table(state.table.clone());
        self.drain(voter);
    }

    /// Kills a voter's process and restarts it after `pause`.
    fn restart_after(&mut self, voter: usize, pause: Duration) {
        self.voters[voter].node = None;
        self.voters[voter].pending_changes = 0;
        self.arrive(self.now + pause, Arrival::Start { voter });
    }

    fn step(&mut self, bytes: &mut Bytes<'_>) {
        match bytes.below(8) {
            0..=3 => {
                let (receiver_index, sender_index) =
                    (bytes.below(VOTERS.len()), bytes.below(VOTERS.len()));
                let forger = self.forger(receiver_index, sender_index);
                let from =
                    if bytes.below(8) == 7 { source(bytes) } else { address(VOTERS[sender_index]) };
                let boot = forger.boot(bytes);
                let message = forger.message(bytes);
                self.deliver_forged(
                    from,
                    receiver_index,
                    Envelope { sender: id(VOTERS[sender_index]), boot, message },
                );
            }
            4 | 5 => {
                let age = bytes.below(self.sent.len());
                let Some((requester, to, request)) = self.sent.iter().rev().nth(age).cloned()
                else {
                    return;
                };
                let Some(sender_index) = VOTERS.iter().position(|name| address(name) == to) else {
                    return;
                };
                let forger = self.forger(requester, sender_index);
                let Some(message) = forger.reply(bytes, &request) else { return };
                let boot = forger.boot(bytes);
                self.deliver_forged(
                    to,
                    requester,
                    Envelope { sender: id(VOTERS[sender_index]), boot, message },
                );
            }
            6 => self.run(Duration::from_micros(1 << bytes.below(23)), |_| false),
            _ => {
                let voter = bytes.below(VOTERS.len());
                let choice = bytes.byte();
                match choice & 3 {
                    3 if self.may_lose_disk(voter) => self.lose_disk(voter),
                    2 | 3 => self.voters[voter].forgets_promise = true,
                    _ if choice >= 128 => {
                        self.change_voters(voter, choice >> 2);
                        return;
                    }
                    _ => {}
                }
                self.restart_after(voter, LATENCY);
            }
        }
    }

    /// Sends a voter change command to a node, unless it would remove a disk that a quorum needs.
    fn change_voters(&mut self, node: usize, choice: u8) {
        let [node_id, other_id] =
            [choice, choice >> 2].map(|name| id(VOTERS[usize::from(name & 3) % 3]));
        let change = match choice >> 3 & 3 {
            0 => VoterChange::Remove(node_id),
            1 => VoterChange::Replace { old: node_id, new: other_id },
            _ => VoterChange::Add(node_id),
        };
        if let VoterChange::Remove(old) | VoterChange::Replace { old, .. } = change
            && !self.may_remove(old)
        {
            return;
        }
        let state = &mut self.voters[node];
        state.pending_changes += usize::from(state.node.is_some());
        let command = Command::ChangeVoters { change, address: None, if_version: None };
        self.feed(node, Input::Command { command_id: 1, command });
    }

    /// Returns the voter set known to a node.
    fn known_to(&self, node: usize) -> Arc<VoterSet> {
        let Voter { node, record, .. } = &self.voters[node];
        let known = node.as_ref().map(|node| Arc::clone(node.core().voters()));
        known.or_else(|| Some(Arc::clone(&record.as_ref()?.voters))).unwrap_or_default()
    }

    /// Counts the voters of `known` other than `except` that still have their disks.
    fn count_disks(&self, known: &VoterSet, except: NodeId) -> usize {
        let has_disk = |&(name, voter): &(NodeId, &Voter)| {
            name != except && known.contains_store(name, voter.store)
        };
        VOTERS.map(id).into_iter().zip(&self.voters).filter(has_disk).count()
    }

    /// Returns whether a quorum would still have its disks without `lost`, under every node's voter
    /// set. A change in progress may yet remove a voter, so that is unknown until it has ended.
    fn may_lose_disk(&self, lost: usize) -> bool {
        (0..VOTERS.len()).all(|node| {
            let known = self.known_to(node);
            let is_changing = self.voters[node].pending_changes > 0 || known.next.is_some();
            !is_changing
                && !known.is_empty()
                && self.count_disks(&known, id(VOTERS[lost])) >= known.quorum()
        })
    }

    /// Returns whether a quorum of the remaining voters has its disks, under every node's voter set
    /// that contains `removed`.
    fn may_remove(&self, removed: NodeId) -> bool {
        let sets = (0..VOTERS.len()).map(|node| self.known_to(node));
        sets.filter(|known| known.contains(removed))
            .all(|known| self.count_disks(&known, removed) > (known.len() - 1) / 2)
    }

    fn lose_disk(&mut self, voter: usize) {
        let state = &mut self.voters[voter];
        (state.record, state.promise) = (None, None);
        state.store += 0x100;
    }

    fn forger(&self, receiver_index: usize, sender_index: usize) -> Forger {
        let (receiving, sending) = (&self.voters[receiver_index], &self.voters[sender_index]);
        let known = (0..VOTERS.len()).map(|node| self.known_to(node));
        Forger {
            voters: known.max_by_key(|voters| voters.id).unwrap_or_default(),
            forges_voters: false,
            store: sending.store,
            configured_voters_hash: names_hash(VOTERS.map(id)),
            term: receiving.node.as_ref().map_or(0, |node| node.core().record().term),
            edge_term: highest_term(self.unix(receiver_index)),
            sender: sending.boot,
            receiver: receiving.boot,
        }
    }

    /// Delivers a forged datagram immediately, unless it cannot be encoded.
    fn deliver_forged(&mut self, from: SocketAddr, to: usize, envelope: Envelope) {
        let mut buffer = [0; MAX_DATAGRAM];
        let Ok(length) = encode(&envelope, CLUSTER, &mut buffer) else { return };
        let envelope = decode(&buffer[..length], CLUSTER).expect("an encoded envelope must decode");
        self.feed(to, Input::Datagram { from, envelope });
    }

    fn feed(&mut self, voter: usize, input: Input) {
        let now = self.now;
        if let Some(node) = &mut self.voters[voter].node {
            node.handle_input(now, input);
            self.drain(voter);
        }
    }

    fn drain(&mut self, voter: usize) {
        let mut exits = false;
        while let Some(output) = self.voters[voter].node.as_mut().and_then(Node::poll_output) {
            let state = &mut self.voters[voter];
            match output {
                Output::Persist { write_id, write } => {
                    match write {
                        Write::Record { record, store } => {
                            (state.record, state.store) = (Some(record), store);
                        }
                        Write::Promise(promise) => state.promise = promise,
                    }
                    let nonce = state.boot.nonce;
                    self.arrive(self.now + LATENCY, Arrival::Written { voter, nonce, write_id });
                }
                Output::StoreRemovals(_) => {}
                Output::StoreTable(write) => {
                    state.table = write.state;
                    let nonce = state.boot.nonce;
                    self.arrive(self.now + LATENCY, Arrival::TableStored { voter, nonce });
                }
                Output::Send { to, message } => {
                    if self.sent.len() == MAX_SENT {
                        self.sent.pop_front();
                    }
                    self.sent.push_back((voter, to, message.clone()));
                    let boot = state.boot;
                    if let Some(to) = VOTERS.iter().position(|name| address(name) == to) {
                        let (from, sender) = (address(VOTERS[voter]), id(VOTERS[voter]));
                        let envelope = Box::new(Envelope { sender, boot, message });
                        self.arrive(self.now + LATENCY, Arrival::Datagram { from, to, envelope });
                    }
                }
                Output::Notify(Event::Member(membership::Event::NameTaken { .. })) => exits = true,
                Output::Reply { .. } => state.pending_changes -= 1,
                Output::Notify(_) | Output::StartWork { .. } | Output::StopWork { .. } => {}
            }
        }
        if exits {
            // The daemon exits, and its service manager restarts it.
            self.restart_after(voter, LEASE);
        }
    }

    fn arrive(&mut self, at: Instant, arrival: Arrival) {
        self.next_sequence += 1;
        self.arrivals.insert((at, self.next_sequence), arrival);
    }

    /// Runs on a reliable network for `length`, or until `done` returns true.
    fn run(&mut self, length: Duration, done: impl Fn(&Self) -> bool) {
        let end = self.now + length;
        while !done(self) {
            let arrival = self.arrivals.first_key_value().map(|(&(at, _), _)| at);
            let deadline = |(voter, state): (usize, &Voter)| {
                Some((state.node.as_ref()?.poll_timeout()?.at.max(self.now), voter))
            };
            let timer = self.voters.iter().enumerate().filter_map(deadline).min();
            let next = arrival.into_iter().chain(timer.map(|(at, _)| at)).min();
            let Some(next) = next.filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = next;
            match timer.filter(|(at, _)| arrival.is_none_or(|arrival| *at < arrival)) {
                Some((_, voter)) => self.feed(voter, Input::Timeout),
                None => self.handle_next_arrival(),
            }
        }
    }

    fn handle_next_arrival(&mut self) {
        let Some((_, arrival)) = self.arrivals.pop_first() else { return };
        match arrival {
            Arrival::Datagram { from, to, envelope } => {
                self.feed(to, Input::Datagram { from, envelope: *envelope });
            }
            Arrival::Written { voter, nonce, write_id }
                if self.voters[voter].boot.nonce == nonce =>
            {
                self.feed(voter, Input::Persisted(Persisted { write_id, succeeded: true }));
            }
            Arrival::TableStored { voter, nonce } if self.voters[voter].boot.nonce == nonce => {
                self.feed(voter, Input::TableStored { succeeded: true });
            }
            Arrival::Written { .. } | Arrival::TableStored { .. } => {}
            Arrival::Start { voter } => self.start(voter),
        }
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |voter: &Voter| voter.node.as_ref().is_some_and(|node| node.is_leader(self.now));
        self.voters.iter().position(leads)
    }

    fn wait_for_leader(&mut self, after: &str) -> usize {
        self.run(ELECTION_BOUND, |cluster| cluster.leader().is_some());
        let state_of = |voter: &Voter| {
            let node = voter.node.as_ref()?;
            Some((node.status(self.now).no_leader_reason, node.core().record().clone()))
        };
        self.leader().unwrap_or_else(|| {
            let states: Vec<_> = self.voters.iter().map(state_of).collect();
            panic!("no leader {ELECTION_BOUND:?} after {after}: {states:#?}")
        })
    }
}
