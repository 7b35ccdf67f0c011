//! Feeds a sequence of inputs to one production node and checks it against an independent oracle.
//!
//! The oracle sees only the node's inputs and outputs. It checks that:
//!
//! - outputs and tables are bounded, deadlines advance, and every message fits in a datagram;
//! - the durable term never decreases and has at most one vote;
//! - a vote is sent only after its record is durable, and promises to different processes never
//!   overlap;
//! - the node leads only while a quorum has granted its own requests, and never in a released term;
//! - it adopts only newer voter sets, and only from a solicited reply or a leader;
//! - as leader, it changes one voter at a time, and only after a majority has stored the previous
//!   set.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_proto::election::auto_lease::{LeaseMemory, LeaseRange};
use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord};
use ringrift_proto::election::{
    self, Event as ElectionEvent, Hysteresis, LossCause, StaticRank, TransferOutcome, VoterChange,
    lease, names_hash,
};
use ringrift_proto::membership;
use ringrift_proto::node::{
    Command, Event, Fact, Input, Node, Output, Params, Peer, Persisted, Reply, Setup,
    StandbyParams, Write,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Ack, Boot, Envelope, MAX_DATAGRAM, Message, Nack, NodeId, Ping, Refusal, Verdict, Voter,
    VoterSet, VoterSetId, decode, encode,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::bytes::Bytes;
use super::decode::{CLUSTER, repair_header};
use super::lock_messages;
use super::messages::{EXTENDED_KINDS, Forger, SENDERS, address, id, source, voter};

const VOTERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const LEASE: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_millis(200);
const DRIFT_PPM: u32 = 10_000;
/// The grace period for stopping leader work, if there is any.
const GRACE: Duration = Duration::from_millis(300);
const MAX_MEMBERS: usize = 12;
const OWN_BOOT: Boot = Boot { sequence: 1_000, nonce: 0xa0a0 };
/// The initial boot of every peer.
const PEER_BOOT: Boot = Boot { sequence: 900, nonce: 0xb0 };
/// The ID of every vote store that has not been lost.
const STORE_ID: u64 = 7;
/// The request ID used for rescue commands.
const RESCUE_COMMAND_ID: u64 = 1_000;
/// Limit on the outputs caused by one input.
const MAX_OUTPUTS: usize = 600;
/// Limit on the timeouts handled at one instant.
const MAX_REPEATS: usize = 16;
/// Maximum number of steps per run.
const MAX_STEPS: usize = 2_000;

/// A message from the node to which the fuzzer may reply.
#[derive(Clone, Debug)]
struct Sent {
    to: SocketAddr,
    message: Message,
}

/// A vote request or heartbeat that the node has received.
#[derive(Clone, Copy, Debug)]
struct PromiseRequest {
    is_vote: bool,
    from: SocketAddr,
    holder: (NodeId, u64),
    number: u64,
    term: u64,
    set: VoterSetId,
    lease: Duration,
    at: Instant,
    /// When the node granted it.
    granted_at: Option<Instant>,
    released: bool,
}

impl PromiseRequest {
    fn until(&self) -> Instant {
        self.at + self.lease
    }
}

struct Oracle {
    node: Node,
    now: Instant,
    pending: VecDeque<(u64, Write)>,
    durable: Option<VoteRecord>,
    written: VoteRecord,
    /// The node's store ID.
    store: u64,
    sent: VecDeque<Sent>,
    /// The ping IDs that the node uses as nonce challenges for voters.
    challenges: BTreeSet<u32>,
    /// The challenge that the node has just sent.
    challenge: Option<u32>,
    /// Lock table inputs that voter changes wait for. They are delivered immediately.
    table_inputs: VecDeque<Input>,
    received: Vec<PromiseRequest>,
    /// Grants received from other voters, as (voter, store ID, request ID, term).
    grants: BTreeSet<(NodeId, u64, u64, u64)>,
    /// The voter set of the other nodes.
    peer_voters: Arc<VoterSet>,
    seed: u64,
    /// The IDs of the node's voter set requests.
    voter_set_requests: BTreeSet<u64>,
    /// The voter sets that the node may adopt.
    offered: BTreeSet<VoterSetId>,
    /// The voter sets that other voters have acknowledged as stored, as (voter, store ID, set).
    stored: Vec<(NodeId, u64, VoterSetId)>,
    /// The voter set before this leader's latest change.
    voters_before: Arc<VoterSet>,
    /// When each of the node's requests was sent, by request ID and term.
    requests: BTreeMap<(u64, u64), Instant>,
    released: BTreeSet<u64>,
    /// The node must not vote before this instant.
    abstains_until: Instant,
    /// A promise that the node had forgotten at its start may last until this instant.
    forgotten_until: Instant,
    stopped_at: Option<Instant>,
    /// The deadline for stopping the node's leader work.
    work_deadline: Instant,
    /// Whether the node was leader just before the current input.
    was_leader: bool,
    reached: BTreeSet<&'static str>,
}

fn params(bytes: &mut Bytes<'_>) -> Params {
    let voters = VOTERS.map(id);
    let size = [5, 3, 1, 2][bytes.below(4)];
    let observer = bytes.below(8) == 7;
    let flags = bytes.byte();
    let seed = &voters[usize::from(observer)..size.max(2 * usize::from(observer))];
    let peers = SENDERS.iter().filter(|name| !matches!(**name, "x" | "a"));
    let rank = |(order, id): (u16, &NodeId)| {
        (*id, StaticRank { order, gpu: order == 2, never_leads: order == 5 })
    };
    let setup = Setup {
        id: id("a"),
        boot: OWN_BOOT,
        started_unix: 1_000,
        address: address("a"),
        initial_voters: seed.iter().copied().collect(),
        peers: peers
            .map(|name| Peer { id: id(name), address: (*name != "o2").then(|| address(name)) })
            .collect(),
        bootstraps_alone: false,
        is_exposed: false,
        forbids_public_voters: false,
        listed_ips: BTreeSet::new(),
        voter_count: 0,
        has_key: flags & 16 == 16,
        rng_seed: u64::from(bytes.byte()),
    };
    Params {
        setup,
        election: election::Params {
            heartbeat_interval: HEARTBEAT,
            lease: LeaseRange::fixed(LEASE),
            lease_memory: LeaseMemory::Long,
            long_lease_on_tailscale: false,
            max_lease: LEASE,
            election_timeout: Duration::from_millis(500),
            clock_drift_ppm: DRIFT_PPM,
            work_grace: if flags & 2 == 2 { GRACE } else { Duration::ZERO },
            planned_grace: Duration::ZERO,
            planned_shutdown: false,
            checks_health: false,
            hysteresis: Hysteresis {
                failback: true,
                preempt_delay: Duration::from_secs(60),
                preempt_min_interval: Duration::from_secs(300),
                step_down_cooldown: Duration::from_secs(600),
            },
            static_ranks: (1..).zip(&voters).map(rank).collect(),
        },
        membership: membership::Params {
            probe_interval: Duration::from_millis(500),
            probe_timeout: None,
            peer_timeout: Duration::from_secs(3),
            open: flags & 1 == 1,
            max_members: MAX_MEMBERS,
        },
        standbys: StandbyParams {
            replace_after: if flags & 4 == 4 { LEASE * 2 } else { Duration::ZERO },
            hosts: voters.into_iter().chain([id("o1")]).collect(),
            include_unconfigured: flags & 8 == 8,
            ..StandbyParams::default()
        },
    }
}

/// Returns the configured voters as the voter set of an existing cluster.
fn initial_voter_set(params: &Params) -> Arc<VoterSet> {
    let voters = params.setup.initial_voters.iter().map(|&id| voter(id, STORE_ID));
    Arc::new(VoterSet::new(VoterSetId { term: 1_000, version: 1 }, voters))
}

fn restored(bytes: &mut Bytes<'_>, voters: &Arc<VoterSet>, now: Instant) -> Restored {
    let voted_for = bytes.pick(&[None, Some("a"), Some("b"), Some("c")]).flatten().map(id);
    let record = VoteRecord {
        term: 1_000 + u64::from(bytes.byte() % 4),
        voted_for,
        nonce: if voted_for.is_some() { 0xb0 } else { 0 },
        longest_lease: LEASE * (1 + u32::from(bytes.byte() % 3)),
        drained: bytes.below(16) == 15,
        removed: false,
        voters: Arc::clone(voters),
    };
    let to = bytes.pick(&["a", "b", "c"]).map_or_else(|| id("a"), id);
    let stored_promise = Promise { to, nonce: 0xb0, term: record.term, until: now + LEASE };
    let promise = match bytes.below(4) {
        0 => RestoredPromise::Exact(None),
        1 => RestoredPromise::Exact(Some(stored_promise)),
        2 => RestoredPromise::Unknown { last_possible: Instant::ZERO },
        _ => RestoredPromise::Unknown { last_possible: now },
    };
    let choice = bytes.byte();
    match choice & 3 {
        0 => Restored {
            // The disk was lost, or the cluster is new.
            store: if choice < 128 { STORE_ID } else { STORE_ID + 1 },
            record: None,
            promise: RestoredPromise::Unknown { last_possible: now },
            may_release: false,
        },
        choice => {
            Restored { store: STORE_ID, record: Some(record), promise, may_release: choice > 1 }
        }
    }
}

/// The situations that the corpus must reach, in sorted order.
pub(crate) const COVERAGE_POINTS: [&str; 14] = [
    "abstained",
    "acknowledged",
    "asked to stop its work",
    "bootstrapped a cluster",
    "changed the voters",
    "handed over",
    "learned labels",
    "learned of other voters",
    "led",
    "lost leadership",
    "lowered its longest lease",
    "raised its term while leading",
    "store failed",
    "voted for another",
];

/// Runs one node through the inputs that `input` encodes, and returns the [`COVERAGE_POINTS`] that
/// it reached.
pub(crate) fn node_upholds_invariants(input: &[u8]) -> BTreeSet<&'static str> {
    let mut bytes = Bytes::new(input);
    let now = Instant::from_nanos(60_000_000_000);
    let params = params(&mut bytes);
    let voters = initial_voter_set(&params);
    let restored = restored(&mut bytes, &voters, now);
    let mut oracle = Oracle::new(params, voters, restored, now);
    for _ in 0..MAX_STEPS {
        if bytes.is_empty() {
            break;
        }
        oracle.step(&mut bytes);
    }
    if !oracle.node.status(oracle.now).labels.is_empty() {
        oracle.reached.insert("learned labels");
    }
    // Whatever the node has received, its deadlines must keep advancing.
    let end = oracle.now + Duration::from_secs(3);
    for _ in 0..4_000 {
        match oracle.node.poll_timeout() {
            Some(deadline) if deadline.at < end => oracle.wake(deadline.at),
            _ => return oracle.reached,
        }
    }
    panic!("{:?} of 3 s remain after 4,000 timeouts", end.since(oracle.now));
}

/// Returns the nonce challenges that the node would send to each voter on first contact.
fn challenges(node: &Node, now: Instant) -> BTreeSet<u32> {
    let challenge_for = |name: &str| {
        let mut node = node.clone();
        while node.poll_output().is_some() {}
        let nack = Message::Nack(Nack { request_id: 0, target: id("a") });
        let envelope = Envelope { sender: id(name), boot: PEER_BOOT, message: nack };
        node.handle_input(now, Input::Datagram { from: address(name), envelope });
        core::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Send { message: Message::Ping(ping), .. } => Some(ping.request_id),
            _ => None,
        })
    };
    VOTERS[1..].iter().filter_map(|name| challenge_for(name)).collect()
}

/// Decodes a command that affects the voter set.
fn voter_command(choice: u8, details: u8) -> Command {
    let [node_id, other_id] =
        [details, details >> 3].map(|name| id(SENDERS[usize::from(name) % SENDERS.len()]));
    let change = match choice % 16 {
        5 => VoterChange::Add(node_id),
        6 => VoterChange::Remove(node_id),
        7 => VoterChange::Replace { old: node_id, new: other_id },
        _ => {
            let selected = SENDERS.iter().take(7).enumerate();
            let selected = selected.filter(|(bit, _)| details >> bit & 1 == 1);
            let selected = selected.map(|(_, name)| id(name)).collect();
            return if details >= 128 {
                Command::Rescue { lost: selected }
            } else {
                Command::StartWithout { missing: selected }
            };
        }
    };
    let if_version = (details >= 192).then_some(2);
    Command::ChangeVoters { change, address: None, if_version }
}

impl Oracle {
    fn new(params: Params, voters: Arc<VoterSet>, restored: Restored, now: Instant) -> Self {
        let abstains_until = match (restored.promise, &restored.record) {
            (RestoredPromise::Unknown { last_possible }, Some(record)) => {
                last_possible + record.longest_lease
            }
            _ => Instant::ZERO,
        };
        let mut received = Vec::new();
        if let RestoredPromise::Exact(Some(stored_promise)) = restored.promise
            && restored.record.is_some()
            && stored_promise.to != params.setup.id
        {
            received.push(PromiseRequest {
                is_vote: true,
                from: address(stored_promise.to.as_str()),
                holder: (stored_promise.to, stored_promise.nonce),
                number: u64::MAX,
                term: stored_promise.term,
                set: voters.id,
                lease: LEASE,
                at: now,
                granted_at: Some(Instant::ZERO),
                released: false,
            });
        }
        let durable = restored.record.clone();
        let written = durable.clone().unwrap_or_else(|| VoteRecord::new(Duration::ZERO));
        let seed = names_hash(params.setup.initial_voters.iter().copied());
        let store = restored.store;
        let node = Node::new(params, restored, now);
        let mut oracle = Self {
            challenges: challenges(&node, now),
            challenge: None,
            table_inputs: VecDeque::new(),
            node,
            now,
            pending: VecDeque::new(),
            durable,
            voters_before: Arc::clone(&written.voters),
            written,
            store,
            peer_voters: voters,
            seed,
            voter_set_requests: BTreeSet::new(),
            offered: BTreeSet::new(),
            stored: Vec::new(),
            sent: VecDeque::new(),
            received,
            grants: BTreeSet::new(),
            requests: BTreeMap::new(),
            released: BTreeSet::new(),
            abstains_until,
            forgotten_until: abstains_until,
            stopped_at: None,
            work_deadline: Instant::ZERO,
            was_leader: false,
            reached: BTreeSet::new(),
        };
        oracle.drain();
        oracle
    }

    fn step(&mut self, bytes: &mut Bytes<'_>) {
        match bytes.below(16) {
            0 => {
                let from = source(bytes);
                let length = 22 + bytes.below(120);
                let datagram = repair_header(bytes.take(length))
                    .and_then(|bytes| decode(&bytes, CLUSTER).ok());
                if let Some(envelope) = datagram {
                    self.datagram(from, envelope);
                }
            }
            1..=5 => {
                let sender = bytes.pick(&SENDERS).unwrap_or("b");
                let from = if bytes.below(8) == 7 { source(bytes) } else { address(sender) };
                let forger = self.forger();
                let boot = forger.boot(bytes);
                let message = forger.message(bytes);
                self.datagram(from, Envelope { sender: id(sender), boot, message });
            }
            6..=9 => self.send_reply(bytes),
            10 => {
                let now = self.now + Duration::from_micros(1 << bytes.below(24));
                self.wake(now);
            }
            11 | 12 => {
                let Some(deadline) = self.node.poll_timeout() else { return };
                self.wake(deadline.at.max(self.now).min(self.now + Duration::from_secs(30)));
            }
            13 | 14 => {
                let succeeded = bytes.below(8) != 7;
                for _ in 0..=bytes.below(4) {
                    self.persisted(succeeded);
                }
            }
            _ => self.command(bytes),
        }
    }

    fn command(&mut self, bytes: &mut Bytes<'_>) {
        let choice = bytes.byte();
        let command = match if choice < EXTENDED_KINDS { choice % 16 } else { choice } {
            248 => Command::StepDown,
            249 => Command::Transfer { to: Forger::name(bytes) },
            250 => Command::Drain,
            251 => Command::Resume,
            // Skip a byte that was once a request ID, so that existing inputs keep their meaning.
            252 | 253 => {
                bytes.byte();
                return self.feed(Input::Fact(Fact::GiveUp { cause: LossCause::SteppedDown }));
            }
            254 | 255 => {
                bytes.byte();
                return self.feed(Input::Fact(Fact::WorkEnded { term: self.written.term }));
            }
            0..=3 => Command::Trigger,
            4..=7 => {
                let details = bytes.byte();
                let command = voter_command(choice, details);
                let is_rescue = matches!(command, Command::Rescue { .. });
                let command_id = if is_rescue { RESCUE_COMMAND_ID } else { details.into() };
                self.feed(Input::Command { command_id, command });
                return;
            }
            8..=14 => {
                let peer = bytes.pick(&SENDERS).unwrap_or("b");
                let address = if bytes.bool() { address(peer) } else { address("elsewhere") };
                // Skip a byte that was once a request ID, so that existing inputs keep their
                // meaning.
                bytes.byte();
                if peer == "a" {
                    self.feed(Input::AddressChanged(address));
                } else {
                    self.feed(Input::Resolved { peer: id(peer), addresses: vec![address] });
                }
                return;
            }
            _ => {
                self.stopped_at.get_or_insert(self.now);
                Command::Stop
            }
        };
        self.feed(Input::Command { command_id: u64::from(bytes.byte()), command });
    }

    /// Returns a forger for the node's current state.
    fn forger(&self) -> Forger {
        let known = &self.written.voters;
        Forger {
            voters: Arc::clone(if known.is_empty() { &self.peer_voters } else { known }),
            forges_voters: true,
            store: STORE_ID,
            configured_voters_hash: self.seed,
            term: self.written.term,
            edge_term: 0,
            sender: PEER_BOOT,
            receiver: OWN_BOOT,
        }
    }

    /// Sends a plausible reply to one of the node's recent messages.
    fn send_reply(&mut self, bytes: &mut Bytes<'_>) {
        let age = bytes.below(self.sent.len());
        let Some(sent) = self.sent.iter().rev().nth(age).cloned() else { return };
        let sender = SENDERS.iter().find(|name| address(name) == sent.to);
        let Some(sender) = sender.map(|name| id(name)) else { return };
        let forger = self.forger();
        let Some(message) = forger.reply(bytes, &sent.message) else { return };
        let boot = if bytes.below(8) == 7 { forger.boot(bytes) } else { PEER_BOOT };
        self.datagram(sent.to, Envelope { sender, boot, message });
    }

    fn datagram(&mut self, from: SocketAddr, envelope: Envelope) {
        let Envelope { sender, boot, message } = &envelope;
        let holder = (*sender, boot.nonce);
        let mut record = |is_vote, number, term, set, lease_ms: u32| {
            self.received.push(PromiseRequest {
                is_vote,
                from,
                holder,
                number,
                term,
                set,
                lease: Duration::from_millis(u64::from(lease_ms)),
                at: self.now,
                granted_at: None,
                released: false,
            });
        };
        match message {
            Message::VoteRequest(msg) => {
                record(true, msg.request_id, msg.term, msg.set, msg.lease_ms);
            }
            Message::Heartbeat(msg) => {
                record(false, msg.request_id, msg.term, msg.set, msg.lease_ms);
                let voters = msg.voters.as_ref().map(|voters| voters.id);
                self.offered.extend(voters.filter(|id| *id == msg.set && id.term == msg.term));
            }
            Message::VoterSetReply(msg) if self.voter_set_requests.contains(&msg.request_id) => {
                self.offered.extend(msg.voters.as_ref().map(|voters| voters.id));
            }
            Message::Release(msg) => {
                let releases = (*sender, msg.nonce);
                // A process that releases its highest granted term cannot still lead a lower one.
                let is_granted = |request: &&PromiseRequest| {
                    request.holder == releases && request.granted_at.is_some()
                };
                let highest =
                    self.received.iter().filter(is_granted).map(|request| request.term).max();
                let releases_earlier_terms = msg.dead || highest == Some(msg.term);
                let is_released = |request: &&mut PromiseRequest| {
                    request.holder == releases
                        && (request.term == msg.term
                            || releases_earlier_terms && request.term <= msg.term)
                };
                self.received
                    .iter_mut()
                    .filter(is_released)
                    .for_each(|request| request.released = true);
            }
            Message::TimeoutNow(msg) => {
                let is_released = |request: &&mut PromiseRequest| {
                    request.holder == holder && request.term == msg.term
                };
                self.received
                    .iter_mut()
                    .filter(is_released)
                    .for_each(|request| request.released = true);
            }
            Message::VoteReply(msg) if msg.verdict == Verdict::Granted => {
                self.grants.insert((*sender, msg.store, msg.request_id, msg.term));
            }
            Message::HeartbeatReply(msg) if msg.verdict == Verdict::Granted => {
                self.stored.push((*sender, msg.store, msg.set));
                self.grants.insert((*sender, msg.store, msg.request_id, msg.term));
            }
            _ => {}
        }
        let (sender, boot) = (*sender, *boot);
        self.feed(Input::Datagram { from, envelope });
        // The sender is alive, so it answers a challenge immediately.
        if let Some(number) = self.challenge.take() {
            let ack = Ack {
                request_id: number,
                digest: 0,
                beacon: None,
                updates: Vec::new(),
                notice: None,
            };
            let envelope = Envelope { sender, boot, message: Message::Ack(ack) };
            self.feed(Input::Datagram { from, envelope });
        }
    }

    fn persisted(&mut self, succeeded: bool) {
        let Some((write_id, write)) = self.pending.pop_front() else { return };
        if let (true, Write::Record { record, .. }) = (succeeded, write) {
            self.durable = Some(record);
        }
        self.feed(Input::Persisted(Persisted { write_id, succeeded }));
    }

    /// Advances time and fires the node's timer until its next deadline is in the future.
    fn wake(&mut self, at: Instant) {
        self.now = self.now.max(at);
        for _ in 0..MAX_REPEATS {
            self.feed(Input::Timeout);
            if self.node.poll_timeout().is_none_or(|deadline| deadline.at > self.now) {
                return;
            }
        }
        panic!(
            "woken {MAX_REPEATS} times at {} and still {:?}",
            self.now,
            self.node.poll_timeout()
        );
    }

    fn feed(&mut self, input: Input) {
        self.was_leader = self.node.is_leader(self.now);
        self.node.handle_input(self.now, input);
        self.drain();
        self.check_lease();
        if let Some(input) = self.table_inputs.pop_front() {
            self.feed(input);
        }
    }

    fn drain(&mut self) {
        for count in 0.. {
            assert!(count < MAX_OUTPUTS, "one input caused {count} outputs");
            match self.node.poll_output() {
                None => break,
                Some(Output::Persist { write_id, write }) => self.on_persist(write_id, write),
                Some(Output::Send { to, message }) => self.on_send(to, message),
                Some(Output::StoreRemovals(_)) => {}
                Some(Output::StoreTable(_)) => {
                    self.table_inputs.push_back(Input::TableStored { succeeded: true });
                }
                Some(Output::Notify(event)) => self.on_event(event),
                Some(Output::StartWork { term, .. }) => {
                    assert!(self.node.is_leader(self.now), "work of term {term} without a lease");
                }
                Some(Output::StopWork { by, .. }) => {
                    let before = by - Duration::from_nanos(1);
                    assert!(self.node.is_leader(before), "work may last to {by}, beyond the lease");
                    self.work_deadline = by;
                    self.reached.insert("asked to stop its work");
                }
                // After a rescue, the node must not vote until every promise that others may hold
                // has expired.
                Some(Output::Reply {
                    command_id: RESCUE_COMMAND_ID,
                    reply: Reply::Done { .. },
                }) => {
                    self.abstains_until = self.now + self.written.longest_lease;
                }
                Some(Output::Reply { .. }) => {}
            }
        }
        let members = self.node.status(self.now).members.len();
        assert!(members <= MAX_MEMBERS + SENDERS.len(), "{members} members");
    }

    fn on_event(&mut self, event: Event) {
        let Event::Election(event) = event else { return };
        self.reached.extend(match event {
            ElectionEvent::LeadershipGained { .. } => Some("led"),
            ElectionEvent::LeadershipLost { .. } => Some("lost leadership"),
            ElectionEvent::TransferEnded { outcome: TransferOutcome::HandedOver, .. } => {
                Some("handed over")
            }
            ElectionEvent::TermRaised { .. } => Some("raised its term while leading"),
            ElectionEvent::ClusterBootstrapped { .. } => Some("bootstrapped a cluster"),
            ElectionEvent::StoreHealth { works: false } => Some("store failed"),
            ElectionEvent::VoteRefused { why: Refusal::Abstaining { .. }, .. } => Some("abstained"),
            _ => None,
        });
    }

    fn on_persist(&mut self, write_id: u64, write: Write) {
        if let Write::Record { record, store } = &write {
            // A node that rescues the cluster without being a voter takes a new store ID.
            self.store = *store;
            self.check_voters(record);
            self.check_longest_lease(record);
            let old = &self.written;
            assert!(record.term >= old.term, "the term falls from {} to {}", old.term, record.term);
            assert!(
                record.term > old.term
                    || record.voted_for == old.voted_for && record.nonce == old.nonce,
                "a second vote in one term: {old:?}, then {record:?}"
            );
            if record.voters.voters() != old.voters.voters() {
                // The node also challenges the new voters.
                self.challenges.extend(challenges(&self.node, self.now));
            }
            self.written = record.clone();
        }
        if let Write::Promise(Some(promise)) = &write
            && self.now < self.abstains_until
            && self.is_promise_to_leader(promise)
        {
            // A live leader was elected by voters that had no other promise, so the abstention may
            // end.
            assert!(promise.until >= self.abstains_until, "a forgotten promise ends early");
            self.abstains_until = Instant::ZERO;
        }
        self.pending.push_back((write_id, write));
    }

    /// Checks that the longest lease falls only to a value that still covers every promise.
    fn check_longest_lease(&mut self, record: &VoteRecord) {
        if record.longest_lease >= self.written.longest_lease {
            return;
        }
        assert_eq!(record.longest_lease, LEASE, "it may fall only to the configured maximum");
        assert!(self.now >= self.forgotten_until, "it falls during a forgotten promise");

        let covered_until = self.now + record.longest_lease;
        assert!(self.abstains_until <= covered_until, "it no longer covers the abstention");
        for request in &self.received {
            let is_promised = request.granted_at.is_some() && !request.released;
            assert!(!is_promised || request.until() <= covered_until, "it omits {request:?}");
        }
        self.reached.insert("lowered its longest lease");
    }

    /// Returns whether the promise was given to a leader rather than a candidate.
    fn is_promise_to_leader(&self, promise: &Promise) -> bool {
        let holder = (promise.to, promise.nonce);
        let from_holder =
            |request: &&PromiseRequest| request.holder == holder && request.term == promise.term;
        let mut requests = self.received.iter().filter(from_holder).peekable();
        requests.peek().is_some() && requests.all(|request| !request.is_vote)
    }

    /// Checks that the node may adopt the voter set in a record that it is about to write.
    fn check_voters(&mut self, record: &VoteRecord) {
        let (old, new) = (&self.written.voters, &record.voters);
        if old == new {
            return;
        }
        assert!(new.replaces(old), "older voters: {old:?}, then {new:?}");
        if self.offered.contains(&new.id) {
            self.reached.insert("learned of other voters");
            return;
        }
        let identity =
            |voter: &Voter| (voter.id, voter.store, (voter.id != id("a")).then_some(voter.address));
        if old.voters().iter().map(identity).eq(new.voters().iter().map(identity)) {
            // A new leader restamps the set and updates its own address, and a leader records the
            // pending step of a replacement.
            assert_eq!(record.voted_for, Some(id("a")), "only a leader confirms: {new:?}");
            return;
        }
        let is_alone = new.voters().iter().map(identity).eq([(id("a"), self.store, None)]);
        if old.is_empty() || is_alone && !self.was_leader {
            // Bootstrap or rescue, possibly at a new address.
            return;
        }
        assert!(self.was_leader || self.node.is_leader(self.now), "{old:?}, then {new:?}");
        let missing = |from: &VoterSet, other_set: &VoterSet| {
            other_set
                .voters()
                .iter()
                .filter(|voter| !from.contains_store(voter.id, voter.store))
                .count()
        };
        assert!(missing(old, new) + missing(new, old) <= 1, "{old:?}, then {new:?}");
        let has_stored = |(id, store, set): &&(NodeId, u64, VoterSetId)| {
            old.contains_store(*id, *store) && *set >= old.id
        };
        let stored_by: BTreeSet<NodeId> =
            self.stored.iter().filter(has_stored).map(|(id, ..)| *id).collect();
        let is_stored_locally =
            self.durable.as_ref().is_some_and(|record| record.voters.id == old.id);
        let is_confirmed = stored_by.len() + usize::from(is_stored_locally) >= old.quorum();
        let is_withdrawn = new.voters() == self.voters_before.voters();
        assert!(is_confirmed || is_withdrawn, "{old:?} has not been stored, then {new:?}");
        self.voters_before = Arc::clone(old);
        self.reached.insert("changed the voters");
    }

    fn on_send(&mut self, to: SocketAddr, message: Message) {
        let envelope = Envelope { sender: id("a"), boot: OWN_BOOT, message };
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope, CLUSTER, &mut buffer)
            .unwrap_or_else(|error| panic!("{error}: {envelope:?}"));
        assert_eq!(decode(&buffer[..length], CLUSTER).as_ref(), Ok(&envelope));
        let message = envelope.message;
        match &message {
            Message::VoteReply(msg) if msg.verdict == Verdict::Granted => {
                assert!(self.now >= self.abstains_until, "a vote while abstaining: {msg:?}");
                let sets = self
                    .received
                    .iter()
                    .filter(|request| request.is_vote && request.number == msg.request_id);
                assert!(
                    sets.map(|request| request.set).any(|set| set >= msg.set),
                    "older voters: {msg:?}"
                );
                self.granted(true, to, msg.request_id, msg.term);
            }
            Message::HeartbeatReply(msg) if msg.verdict == Verdict::Granted => {
                let stored = self.durable.as_ref().map(|record| record.voters.id);
                assert!(stored >= Some(msg.set), "{msg:?} before its voters: {stored:?}");
                self.granted(false, to, msg.request_id, msg.term);
            }
            Message::VoteRequest(msg) => {
                let vote = self.durable.as_ref();
                let vote = vote.map(|record| (record.term, record.voted_for, record.nonce));
                let own_vote = Some((msg.term, Some(id("a")), OWN_BOOT.nonce));
                assert_eq!(vote, own_vote, "it must persist its own vote before requesting others");
                assert!(!self.released.contains(&msg.term), "it campaigns in a released term");
                self.requests.insert((msg.request_id, msg.term), self.now);
            }
            Message::Heartbeat(msg) => {
                // The same input may have ended its leadership after this heartbeat was queued.
                let leads = self.was_leader || self.node.is_leader(self.now);
                assert!(leads, "a heartbeat without a lease: {msg:?}");
                let voters = msg.voters.as_ref();
                assert!(voters.is_none_or(|voters| voters.id == msg.set), "{msg:?}");
                assert!(!self.released.contains(&msg.term), "it leads in a released term");
                self.requests.insert((msg.request_id, msg.term), self.now);
            }
            Message::VoterSetRequest(msg) => {
                self.voter_set_requests.insert(msg.request_id);
            }
            Message::Release(msg) if msg.nonce == OWN_BOOT.nonce => {
                self.released.insert(msg.term);
            }
            _ => {}
        }
        if message.kind().is_lock() {
            let voter = self.written.voters.voters().iter().find(|voter| voter.address == to);
            let reply = voter.and_then(|voter| {
                let message = lock_messages::reply(&message, voter.store)?;
                Some(Input::Datagram {
                    from: to,
                    envelope: Envelope { sender: voter.id, boot: PEER_BOOT, message },
                })
            });
            return self.table_inputs.extend(reply);
        }
        if matches!(message, Message::Reachability(_)) {
            // This message has no reply.
            return;
        }
        if let Message::Ping(Ping { request_id: number, .. }) = message
            && self.challenges.contains(&number)
        {
            self.challenge = Some(number);
            return;
        }
        if self.sent.len() == 32 {
            self.sent.pop_front();
        }
        self.sent.push_back(Sent { to, message });
    }

    /// Checks a vote or acknowledgement that the node has sent.
    fn granted(&mut self, is_vote: bool, to: SocketAddr, number: u64, term: u64) {
        let now = self.now;
        self.reached.insert(if is_vote { "voted for another" } else { "acknowledged" });
        // A reply goes to the requester's verified address, which may differ from the request's
        // source.
        let key = |request: &PromiseRequest| (request.is_vote, request.number, request.term);
        let is_same_request = |request: &PromiseRequest| key(request) == (is_vote, number, term);
        let sent_to_source =
            self.received.iter().any(|request| is_same_request(request) && request.from == to);
        let matches = |request: &PromiseRequest| {
            is_same_request(request) && (!sent_to_source || request.from == to)
        };
        // Identical requests from two processes at one address are indistinguishable, so a grant is
        // attributed only if there is a single holder.
        let holders: BTreeSet<_> = self
            .received
            .iter()
            .filter(|request| matches(request))
            .map(|request| request.holder)
            .collect();
        assert!(!holders.is_empty(), "granted a request that {to} never sent");
        let durable = self.durable.as_ref().expect("a grant requires a durable record");
        assert!(durable.term >= term, "a grant in term {term} before its record: {durable:?}");
        if holders.len() > 1 {
            return;
        }
        // The same applies to a process that has moved to the other requester's address.
        let voted_for = durable.voted_for.map(|voted_for| (voted_for, durable.nonce));
        let moved = |request: &&PromiseRequest| {
            is_same_request(request) && Some(request.holder) == voted_for
        };
        if is_vote
            && sent_to_source
            && self.received.iter().any(|request| moved(&request) && request.from != to)
        {
            return;
        }
        let Some(&holder) = holders.first() else { return };
        if is_vote && durable.term == term {
            assert_eq!((durable.voted_for, durable.nonce), (Some(holder.0), holder.1));
        }
        // An honest process never sends one request ID with two lease durations. If that happens,
        // only the shorter one is certain.
        let lease = self
            .received
            .iter()
            .filter(|request| matches(request))
            .map(|request| request.lease)
            .min();
        let matches = |request: &PromiseRequest| matches(request) && Some(request.lease) == lease;
        // A duplicate request counts from its first arrival.
        let first =
            self.received.iter().filter(|request| matches(request)).map(|request| request.at).min();
        let matches = |request: &PromiseRequest| matches(request) && Some(request.at) == first;
        for request in self.received.iter_mut().filter(|request| matches(request)) {
            request.granted_at.get_or_insert(now);
        }
        let promised_until = self
            .received
            .iter()
            .filter(|request| matches(request) && !request.released)
            .map(PromiseRequest::until)
            .max();
        let Some(promised_until) = promised_until.filter(|until| now < *until) else { return };
        let other = |request: &&PromiseRequest| {
            request.granted_at.is_some()
                && request.holder != holder
                && !request.released
                && now < request.until()
        };
        if let Some(other) = self.received.iter().find(other) {
            panic!("promised to {holder:?} until {promised_until} over {other:?}");
        }
        assert!(
            !self.node.is_leader(now),
            "a leader promised {holder:?} while holding a promise to itself"
        );
    }

    fn check_lease(&mut self) {
        if !self.node.is_leader(self.now) {
            return;
        }
        if let Some(stopped_at) = self.stopped_at {
            // It may keep leading while it looks for a successor, or if its timer is overdue.
            let is_timer_overdue =
                self.node.poll_timeout().is_some_and(|deadline| deadline.at <= self.now);
            let seeks_successor = self.now.since(stopped_at) < Duration::from_millis(500);
            // If the work does not stop in time, the lease expires without renewal.
            let is_winding_down = seeks_successor || self.now < self.work_deadline + LEASE;
            assert!(is_winding_down || is_timer_overdue, "it leads after its stop");
        }
        let voters = &self.written.voters;
        assert!(
            voters.contains_store(id("a"), self.store),
            "it leads but is not a voter: {voters:?}"
        );
        let is_valid = |at: &Instant| self.now < *at + lease::under_drift(LEASE, DRIFT_PPM);
        let backing = |voters: &VoterSet| {
            let mut backing: BTreeSet<NodeId> = BTreeSet::from([id("a")]);
            for (voter, store, number, term) in &self.grants {
                let is_valid = self.requests.get(&(*number, *term)).is_some_and(is_valid);
                if voters.contains_store(*voter, *store) && is_valid {
                    backing.insert(*voter);
                }
            }
            backing
        };
        // A lease granted by the previous voter set lasts as long as it would have without the
        // change.
        let has_quorum = |voters: &VoterSet| backing(voters).len() >= voters.quorum();
        assert!(
            has_quorum(voters) || has_quorum(&self.voters_before),
            "leads with {:?} of {voters:?}",
            backing(voters)
        );
        if self.requests.len() > 4_096 {
            let requests: BTreeMap<_, _> = self
                .requests
                .iter()
                .filter(|(_, at)| is_valid(at))
                .map(|(k, v)| (*k, *v))
                .collect();
            self.requests = requests;
            let request_keys: BTreeSet<(u64, u64)> = self.requests.keys().copied().collect();
            self.grants.retain(|(_, _, number, term)| request_keys.contains(&(*number, *term)));
        }
    }
}
