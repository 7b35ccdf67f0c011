//! A model of voter set changes.
//!
//! As in the main model, each voter is a real [`Core`] and the network is arbitrary. In addition, a
//! leader may invite a node and publish a new voter set whenever its core allows, and any process
//! may learn another's voter set or lose its disk. Clocks may run at two different rates, and a
//! voter may restart without its promise. Writes complete immediately, since the main model covers
//! slow writes.
//!
//! The invariants I1 (one leader per term) and I2 (one leader at a time) are checked in every
//! state. The mutation tests then disable each voter set rule without modifying the core, and must
//! find two leaders. [`work_stop`] uses the same model to check I14.

mod work_stop;

use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use ringrift_proto::election::safety::{Core, CoreConfig, Output, Renaming, WorkProposal};
use ringrift_wire::{Message, NodeId, Voter, VoterSet, VoterSetId, WorkStop};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::packet::{Body, PRIORITY, duration};
use crate::setup::{ADDRESS, NOW, id};

/// The lease duration in ticks.
const LEASE: u8 = 2;
const MAX_PROCESSES: usize = 5;
/// The store IDs at the start and after a wipe. IDs that the core draws lie between the two.
const FIRST_STORE: u16 = 1;
const WIPED_STORE: u16 = 10_000;
/// The nonce of a process on a copied disk, which makes it draw different store IDs from the
/// original.
const COPY_NONCE: u8 = 101;
const STOP: WorkStop = WorkStop { since_unix: 1, overdue_unix: 2 };

/// A voter set rule that the model disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// A voter votes for a candidate whose set is older than its own.
    VotesForOlderSets,
    /// A candidate stamps its voter set with the term of its campaign.
    CandidateRenumbers,
    /// Any acknowledgement counts as confirmation that the newest set is stored.
    UnstoredCounts,
    /// Adopting a voter set cancels the voter's promise.
    PromiseForgotten,
    /// A voter is identified by name only, regardless of its store ID.
    IgnoresStoreId,
    /// An invited node keeps its existing store ID.
    InvitedKeepsStoreId,
    /// A restarted voter recovers its previous voter set.
    SetForgotten,
    /// A leader trusts its lease for the full requested duration.
    NoDriftMargin,
    /// A voter that may have forgotten a promise votes immediately.
    NoAbstention,
    /// A follower adopts a voter set without its stop of the work.
    StopDropped,
    /// A stop of the work is reported as done as soon as the leader has it.
    StopReportedEarly,
}

/// The configuration to explore.
#[derive(Clone, Debug)]
struct ChangeModel {
    /// The initial voter set of each process, and its version.
    initial_sets: Vec<(Vec<u8>, u32)>,
    /// The processes that may campaign.
    candidates: Vec<u8>,
    /// The processes that may be added or removed.
    changeable: Vec<u8>,
    /// The processes that may lose their disk, once.
    may_wipe: Vec<u8>,
    /// The processes that may restart.
    may_restart: Vec<u8>,
    /// The processes that may restart without their promise.
    may_reboot: Vec<u8>,
    /// The processes that may propose to stop or start the work.
    may_stop_work: Vec<u8>,
    /// The processes whose clocks run at twice the rate of the others.
    fast_clocks: Vec<u8>,
    /// The last process runs on a copy of this process's disk.
    copied: Option<u8>,
    max_term: u64,
    max_version: u32,
    mutation: Option<Mutation>,
    /// The scripted steps that lead to the initial state.
    script: Vec<Step>,
}

/// A scripted step.
#[derive(Clone, Debug)]
enum Step {
    Act(Action),
    /// Delivers every packet in flight from the first process to the second.
    DeliverAll(u8, u8),
    /// Drops every packet in flight to this process.
    Lose(u8),
}

/// A compact voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voters {
    term: u8,
    version: u8,
    /// The store ID of each voter, or 0 for a non-voter.
    stores: [u16; MAX_PROCESSES],
    is_work_stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Packet {
    from: u8,
    to: u8,
    nonce: u8,
    store: u16,
    set: Voters,
    body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    Tick,
    Deliver(Packet),
    Campaign(u8),
    RequestVotes(u8),
    Heartbeat(u8),
    /// Resigns, or notices that the lease has expired.
    Stop(u8),
    GiveUp(u8),
    /// The leader invites a non-voter and sends it a heartbeat.
    Invite(u8, u8),
    /// The leader publishes a voter set that adds or removes this node.
    Publish(u8, u8),
    /// The leader proposes to stop or start the work with its next re-election.
    Propose(u8, WorkProposal),
    /// The first process adopts the second's voter set, if it is newer.
    Learn(u8, u8),
    /// Restarts with an empty disk.
    Wipe(u8),
    /// Restarts with its disk and promise file.
    Restart(u8),
    /// Restarts without its promise file.
    Reboot(u8),
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct Process {
    core: Core,
    nonce: u8,
    store: u16,
    disk: VoteRecord,
    promise_file: Option<Promise>,
    /// The previous voter set, kept only for `SetForgotten`.
    previous_voters: Option<Arc<VoterSet>>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct State {
    processes: Vec<Process>,
    packets: Vec<Packet>,
    /// The leader of each term, starting with term 1.
    term_leaders: Vec<Option<(u8, u8)>>,
    has_two_leaders_in_term: bool,
    /// Whether a stop of the work could have been reported as done since the last proposal to start.
    is_stop_reported: bool,
}

fn small(value: u64) -> u8 {
    u8::try_from(value).expect("the model's numbers are small")
}

fn store_id(value: u64) -> u16 {
    u16::try_from(value).expect("the model's store IDs are small")
}

impl Voters {
    fn of(set: &VoterSet) -> Self {
        let store = |process: usize| set.get(id(small(process as u64))).map(|voter| voter.store);
        let stores = core::array::from_fn(|process| store(process).map_or(0, store_id));
        let is_work_stopped = set.work_stop.is_some();
        Self {
            term: small(set.id.term),
            version: small(set.id.version.into()),
            stores,
            is_work_stopped,
        }
    }

    fn set(self) -> VoterSet {
        let members = (0..).zip(self.stores).filter(|&(_, store)| store != 0);
        let voter = |(process, store): (u8, u16)| Voter {
            id: id(process),
            store: store.into(),
            address: ADDRESS,
        };
        let mut set = VoterSet::new(self.id(), members.map(voter));
        set.work_stop = self.is_work_stopped.then_some(STOP);
        set
    }

    fn id(self) -> VoterSetId {
        VoterSetId { term: self.term.into(), version: self.version.into() }
    }
}

impl ChangeModel {
    /// Creates a model in which all processes start with the same voter set.
    fn new(processes: u8, voters: &[u8]) -> Self {
        let all: Vec<u8> = (0..processes).collect();
        Self {
            initial_sets: vec![(voters.to_vec(), 1); processes.into()],
            candidates: all.clone(),
            changeable: all,
            may_wipe: Vec::new(),
            may_restart: Vec::new(),
            may_reboot: Vec::new(),
            may_stop_work: Vec::new(),
            fast_clocks: Vec::new(),
            copied: None,
            max_term: 2,
            max_version: 3,
            mutation: None,
            script: Vec::new(),
        }
    }

    fn with_candidates(self, candidates: &[u8]) -> Self {
        Self { candidates: candidates.to_vec(), ..self }
    }

    fn changing(self, changeable: &[u8]) -> Self {
        Self { changeable: changeable.to_vec(), ..self }
    }

    fn wiping(self, may_wipe: &[u8]) -> Self {
        Self { may_wipe: may_wipe.to_vec(), ..self }
    }

    fn restarting(self, may_restart: &[u8]) -> Self {
        Self { may_restart: may_restart.to_vec(), ..self }
    }

    fn rebooting(self, may_reboot: &[u8]) -> Self {
        Self { may_reboot: may_reboot.to_vec(), ..self }
    }

    fn with_fast_clocks(self, fast_clocks: &[u8]) -> Self {
        Self { fast_clocks: fast_clocks.to_vec(), ..self }
    }

    /// Scripts the election of `leader` with the votes of `voters`.
    fn elected(mut self, leader: u8, voters: &[u8]) -> Self {
        self.script.extend([Action::Campaign(leader), Action::RequestVotes(leader)].map(Step::Act));
        for &voter in voters {
            self = self.exchanging(leader, voter);
        }
        self
    }

    /// Scripts a heartbeat from `leader` that the processes in `to` acknowledge.
    fn heartbeating(mut self, leader: u8, to: &[u8]) -> Self {
        self.script.push(Step::Act(Action::Heartbeat(leader)));
        for &voter in to {
            self = self.exchanging(leader, voter);
        }
        self
    }

    /// Scripts the delivery of all packets from `from` to `to`, and of the replies.
    fn exchanging(mut self, from: u8, to: u8) -> Self {
        self.script.extend([Step::DeliverAll(from, to), Step::DeliverAll(to, from)]);
        self
    }

    fn after(mut self, actions: impl IntoIterator<Item = Action>) -> Self {
        self.script.extend(actions.into_iter().map(Step::Act));
        self
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn count(&self) -> u8 {
        small(self.initial_sets.len() as u64)
    }

    fn name(&self, process: u8) -> NodeId {
        id(self.copied.filter(|_| process + 1 == self.count()).unwrap_or(process))
    }

    fn process(
        &self,
        me: u8,
        nonce: u8,
        store: u16,
        disk: Option<VoteRecord>,
        promise: RestoredPromise,
    ) -> Process {
        let max_lease = duration(LEASE);
        let is_exact = self.fast_clocks.is_empty() || self.is(Mutation::NoDriftMargin);
        // One third faster and one third slower: one runs at twice the rate of the other.
        let drift_ppm = if is_exact { 0 } else { 333_334 };
        let rules = CoreConfig { me: self.name(me), nonce: nonce.into(), max_lease, drift_ppm };
        let promise_file =
            if let RestoredPromise::Exact(promise_file) = promise { promise_file } else { None };
        let may_release = disk.is_some() && matches!(promise, RestoredPromise::Exact(_));
        let restored = Restored { store: store.into(), record: disk.clone(), promise, may_release };
        let disk = disk.unwrap_or_else(|| VoteRecord::new(max_lease));
        Process {
            core: Core::new(rules, restored),
            nonce,
            store,
            disk,
            promise_file,
            previous_voters: None,
        }
    }

    fn initial_state(&self) -> State {
        let process = |(me, (members, version)): (u8, &(Vec<u8>, u32))| {
            let version = small((*version).into());
            let mut voters =
                Voters { term: 0, version, stores: [0; MAX_PROCESSES], is_work_stopped: false };
            members.iter().for_each(|&member| voters.stores[usize::from(member)] = FIRST_STORE);
            let record = VoteRecord::new(duration(LEASE));
            let record = VoteRecord { voters: Arc::new(voters.set()), ..record };
            let nonce = if self.name(me) == id(me) { 1 } else { COPY_NONCE };
            self.process(me, nonce, FIRST_STORE, Some(record), RestoredPromise::Exact(None))
        };
        let max_term = usize::try_from(self.max_term).expect("too many terms for the model");
        State {
            processes: (0..).zip(&self.initial_sets).map(process).collect(),
            packets: Vec::new(),
            term_leaders: vec![None; max_term],
            has_two_leaders_in_term: false,
            is_stop_reported: false,
        }
    }

    /// Applies a step to one process, completes its writes and puts its messages in flight.
    fn step(&self, state: &mut State, me: u8, act: impl FnOnce(&mut Process)) {
        let mut process = state.processes[usize::from(me)].clone();
        process.core.expire(NOW);
        let previous_set = Arc::clone(process.core.voters());
        let was_voter = process.core.is_voter();
        act(&mut process);
        if process.core.voters().id != previous_set.id {
            if self.is(Mutation::SetForgotten) {
                process.previous_voters = Some(previous_set);
            }
            if self.is(Mutation::PromiseForgotten) {
                forget_promise(&mut process, me);
            }
        }
        let keeps_store_id = self.is(Mutation::InvitedKeepsStoreId) && !was_voter;
        if !keeps_store_id {
            process.store = store_id(process.core.store_id());
        }
        self.execute_outputs(state, me, &mut process);
        if process.core.store_id() != u64::from(process.store) {
            let Process { nonce, store, disk, promise_file, .. } = process;
            process =
                self.process(me, nonce, store, Some(disk), RestoredPromise::Exact(promise_file));
        }
        Self::normalise(state, me, &mut process, 0);
        state.processes[usize::from(me)] = process;
    }

    fn execute_outputs(&self, state: &mut State, me: u8, process: &mut Process) {
        while let Some(output) = process.core.poll_output() {
            match output {
                Output::Persist { write_id, write } => {
                    match write {
                        Write::Record { record, .. } => process.disk = record,
                        Write::Promise(promise) => process.promise_file = promise,
                    }
                    process.core.persisted(write_id, true);
                }
                Output::Send { to, message } => {
                    let Some(body) = Body::of(&message) else { continue };
                    let empty_set = VoterSet::default();
                    let set = match &message {
                        Message::VoteRequest(request) => VoterSet::new(request.set, []),
                        Message::HeartbeatReply(reply) => VoterSet::new(reply.set, []),
                        Message::Heartbeat(heartbeat) => match &heartbeat.voters {
                            Some(voters) => VoterSet::clone(voters),
                            None => VoterSet::new(heartbeat.set, []),
                        },
                        _ => empty_set,
                    };
                    let (nonce, store) = (process.nonce, process.store);
                    let set = Voters::of(&set);
                    let recipients = (0..self.count()).filter(|&other| self.name(other) == to);
                    let to_packet = |to| Packet { from: me, to, nonce, store, set, body };
                    state.packets.extend(recipients.map(to_packet));
                }
            }
        }
    }

    fn normalise(state: &mut State, me: u8, process: &mut Process, ticks: u8) {
        let name = |name| name;
        let renaming =
            Renaming { now: NOW + duration(ticks), new_now: NOW, pending_writes: 0, name: &name };
        let new_ids = process.core.normalise(renaming);
        process.promise_file = process.promise_file.and_then(|promise| renaming.promise(&promise));
        renumber(state, me, process.nonce, &new_ids);
    }

    fn deliver(&self, state: &mut State, packet: Packet) {
        if packet.body.is_reply() {
            state.packets.retain(|other| *other != packet);
        }
        let (from, nonce) = (self.name(packet.from), u64::from(packet.nonce));
        let own_set = state.processes[usize::from(packet.to)].core.voters().id;
        let mut set = packet.set.id();
        match packet.body {
            Body::VoteRequest { .. } if self.is(Mutation::VotesForOlderSets) => {
                set = set.max(own_set);
            }
            Body::VoteRequest { term, .. } if self.is(Mutation::CandidateRenumbers) => {
                set.term = term.into();
            }
            Body::Ack { .. } if self.is(Mutation::UnstoredCounts) => set = set.max(own_set),
            _ => {}
        }
        let mut voters = packet.set;
        voters.is_work_stopped &= !self.is(Mutation::StopDropped);
        let voters = Some(voters.set()).filter(|voters| !voters.is_empty()).map(Arc::new);
        let listed = state.processes[usize::from(packet.to)].core.voters().get(from);
        let listed = listed.filter(|_| self.is(Mutation::IgnoresStoreId));
        let store = listed.map_or(packet.store.into(), |voter| voter.store);
        let message = packet.body.message(set, store, voters);
        self.step(state, packet.to, |process| {
            let core = &mut process.core;
            match &message {
                Message::VoteRequest(request) => drop(core.vote(NOW, from, nonce, request)),
                Message::VoteReply(reply) => drop(core.on_vote_reply(NOW, from, reply)),
                Message::Heartbeat(heartbeat) => {
                    let _refused = core.acknowledge(NOW, from, nonce, heartbeat, PRIORITY);
                }
                Message::HeartbeatReply(reply) => drop(core.on_heartbeat_reply(from, reply)),
                Message::Release(release) => drop(core.release(NOW, from, release)),
                _ => {}
            }
        });
    }

    /// Replaces a process with a new one that recovers the given state.
    fn start(
        &self,
        state: &mut State,
        me: u8,
        store: u16,
        disk: Option<VoteRecord>,
        promise: RestoredPromise,
    ) {
        let nonce = state.processes[usize::from(me)].nonce;
        renumber(state, me, nonce, &BTreeMap::new());
        let mut new = self.process(me, nonce + 1, store, disk, promise);
        self.execute_outputs(state, me, &mut new);
        Self::normalise(state, me, &mut new, 0);
        state.processes[usize::from(me)] = new;
    }

    fn publish(&self, state: &mut State, me: u8, node: u8) -> Option<()> {
        let core = &state.processes[usize::from(me)].core;
        let voters = VoterSet::clone(core.voters());
        let remaining = voters.voters().iter().copied().filter(|voter| voter.id != id(node));
        let joining = core.invited_store().filter(|_| !voters.contains(id(node)));
        let joining = joining.map(|store| Voter { id: id(node), store, address: ADDRESS });
        if joining.is_none() && !voters.contains(id(node)) {
            return None;
        }
        let next = VoterSet::new(voters.id, remaining.chain(joining));
        let mut succeeded = false;
        self.step(state, me, |process| succeeded = process.core.change_voters(NOW, next).is_ok());
        succeeded.then_some(())
    }

    fn tick(&self, state: &mut State) {
        for me in 0..self.count() {
            let mut process = state.processes[usize::from(me)].clone();
            let ticks = if self.fast_clocks.contains(&me) { 2 } else { 1 };
            Self::normalise(state, me, &mut process, ticks);
            state.processes[usize::from(me)] = process;
            self.step(state, me, |_| {});
        }
    }

    /// Returns whether a process would tell the operator that the work is stopped.
    fn may_report_stop(&self, core: &Core) -> bool {
        let is_stored = core.is_confirmed() || self.is(Mutation::StopReportedEarly);
        let is_stopped = core.voters().work_stop.is_some() && core.work_proposal().is_none();
        core.leads(NOW) && is_stopped && is_stored
    }

    fn finish_step(&self, state: &mut State) {
        state.is_stop_reported |=
            state.processes.iter().any(|process| self.may_report_stop(&process.core));
        for (me, process) in (0..).zip(&state.processes) {
            let Some(term) = process.core.leading_term().filter(|_| process.core.leads(NOW)) else {
                continue;
            };
            let term_leaders = &mut state.term_leaders[usize::from(small(term)) - 1];
            let node = (me, process.nonce);
            state.has_two_leaders_in_term |= term_leaders.is_some_and(|known| known != node);
            *term_leaders = Some(node);
        }
        let mut packets = std::mem::take(&mut state.packets);
        packets.retain(|packet| {
            let disk = &state.processes[usize::from(packet.to)].disk;
            match packet.body {
                Body::Vote { request_id, .. } | Body::Ack { request_id, .. } => request_id != 0,
                Body::VoteRequest { term, .. } | Body::Heartbeat { term, .. } => {
                    disk.term <= term.into()
                }
                Body::Release { .. } => true,
            }
        });
        // A request whose reply no longer counts is subsumed by an identical live request.
        let is_subsumed = |packet: &Packet, other: &Packet| {
            packet.body.request_id() == Some(0)
                && other.body.request_id().is_some_and(|request_id| request_id > 0)
                && Packet { body: other.body.with_request_id(0), ..*other } == *packet
        };
        let all = packets.clone();
        packets.retain(|packet| !all.iter().any(|other| is_subsumed(packet, other)));
        packets.sort_unstable();
        packets.dedup();
        state.packets = packets;
    }

    fn others(&self, state: &State, me: u8) -> Vec<NodeId> {
        let core = &state.processes[usize::from(me)].core;
        let is_other_voter = |other: &u8| *other != me && core.voters().contains(id(*other));
        (0..self.count()).filter(is_other_voter).map(id).collect()
    }

    fn act(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Tick => self.tick(state),
            Action::Deliver(packet) => self.deliver(state, packet),
            Action::Campaign(me) => {
                let mut term = None;
                self.step(state, me, |process| term = process.core.campaign(NOW, 0));
                term.filter(|&term| term <= self.max_term)?;
            }
            Action::RequestVotes(me) => {
                let others = self.others(state, me);
                self.step(state, me, |process| {
                    process.core.request_votes(NOW, &others, PRIORITY);
                });
            }
            Action::Heartbeat(me) => {
                let others = self.others(state, me);
                self.step(state, me, |process| {
                    process.core.send_heartbeats(NOW, &others);
                });
            }
            Action::Stop(me) => self.step(state, me, |process| {
                process.core.resign();
            }),
            Action::GiveUp(me) => self.step(state, me, |process| {
                process.core.abandon_candidacy();
            }),
            Action::Invite(me, node) => self.step(state, me, |process| {
                process.core.invite(Some(id(node)));
                process.core.send_heartbeats(NOW, &[id(node)]);
            }),
            Action::Publish(me, node) => self.publish(state, me, node)?,
            Action::Propose(me, proposal) => {
                state.is_stop_reported &= proposal != WorkProposal::Start;
                self.step(state, me, |process| process.core.propose_work(Some(proposal)));
            }
            Action::Learn(me, from) => {
                let voters = Arc::clone(state.processes[usize::from(from)].core.voters());
                self.step(state, me, |process| {
                    process.core.learn(&voters);
                });
            }
            Action::Wipe(me) => {
                self.start(state, me, WIPED_STORE, None, RestoredPromise::Exact(None));
            }
            Action::Reboot(me) => {
                let Process { disk, store, .. } = state.processes[usize::from(me)].clone();
                let promise = match self.mutation {
                    Some(Mutation::NoAbstention) => RestoredPromise::Exact(None),
                    _ => RestoredPromise::Unknown { last_possible: NOW },
                };
                self.start(state, me, store, Some(disk), promise);
            }
            Action::Restart(me) => {
                let Process { mut disk, promise_file, previous_voters, store, .. } =
                    state.processes[usize::from(me)].clone();
                if let Some(previous_voters) = previous_voters {
                    disk.voters = previous_voters;
                }
                self.start(state, me, store, Some(disk), RestoredPromise::Exact(promise_file));
            }
        }
        self.finish_step(state);
        Some(())
    }
}

/// Cancels a process's promise to another process.
fn forget_promise(process: &mut Process, me: u8) {
    let promise = process.core.promise(NOW).filter(|promise| promise.to != id(me));
    if let Some(Promise { to, nonce, term, .. }) = promise {
        let set = VoterSetId::default();
        let release = ringrift_wire::Release { set, nonce, term, dead: false };
        process.core.release(NOW, to, &release);
    }
}

/// Renumbers the in-flight requests of a process and the replies to them. Requests that no longer
/// count get ID 0.
fn renumber(state: &mut State, process: u8, nonce: u8, new_ids: &BTreeMap<u64, u64>) {
    for packet in &mut state.packets {
        let is_own_request =
            packet.from == process && !packet.body.is_reply() && packet.nonce == nonce;
        let is_reply_to_process = packet.to == process && packet.body.is_reply();
        if (is_own_request || is_reply_to_process)
            && let Some(request_id) = packet.body.request_id()
        {
            let new = new_ids.get(&request_id.into()).copied().unwrap_or(0);
            packet.body = packet.body.with_request_id(small(new));
        }
    }
}

impl Model for ChangeModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = self.initial_state();
        for step in &self.script {
            match step {
                Step::Act(action) => {
                    let succeeded = self.act(&mut state, action.clone());
                    succeeded.unwrap_or_else(|| panic!("{action:?} is not enabled"));
                }
                Step::Lose(to) => state.packets.retain(|packet| packet.to != *to),
                Step::DeliverAll(from, to) => {
                    let in_flight = |packet: &&Packet| (packet.from, packet.to) == (*from, *to);
                    let packets: Vec<Packet> =
                        state.packets.iter().filter(in_flight).copied().collect();
                    assert!(!packets.is_empty(), "no packet in flight from {from} to {to}");
                    for packet in packets {
                        self.act(&mut state, Action::Deliver(packet))
                            .expect("delivery is always enabled");
                    }
                }
            }
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Tick);
        actions.extend(state.packets.iter().copied().map(Action::Deliver));
        for (me, process) in (0..).zip(&state.processes) {
            let core = &process.core;
            if core.is_voter()
                && self.candidates.contains(&me)
                && core.record().term < self.max_term
            {
                actions.push(Action::Campaign(me));
            }
            if core.can_request_votes() {
                actions.push(Action::RequestVotes(me));
            }
            if core.is_candidate() {
                actions.push(Action::GiveUp(me));
            }
            if core.leading_term().is_some() {
                actions.extend([Action::Heartbeat(me), Action::Stop(me)]);
                if self.may_stop_work.contains(&me) && core.work_proposal().is_none() {
                    let proposals = [WorkProposal::Stop(STOP), WorkProposal::Start];
                    actions.extend(proposals.map(|proposal| Action::Propose(me, proposal)));
                }
                for &node in self.changeable.iter().filter(|&&node| node != me) {
                    let voter = core.voters().get(id(node));
                    if voter.is_none() && core.invited_store().is_none() {
                        actions.push(Action::Invite(me, node));
                    } else if core.voters().id.version < self.max_version {
                        actions.push(Action::Publish(me, node));
                    }
                }
            }
            for (other, other_process) in (0..).zip(&state.processes) {
                if other_process.core.voters().id > core.voters().id {
                    actions.push(Action::Learn(me, other));
                }
            }
            if self.may_wipe.contains(&me) && process.store < WIPED_STORE {
                actions.push(Action::Wipe(me));
            }
            if self.may_restart.contains(&me) && process.nonce == 1 {
                actions.push(Action::Restart(me));
            }
            if self.may_reboot.contains(&me) && process.nonce == 1 {
                actions.push(Action::Reboot(me));
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut after = before.clone();
        self.act(&mut after, action)?;
        (*before != after).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I1", |_, state: &State| !state.has_two_leaders_in_term),
            Property::always("I2", |_, state: &State| {
                state.processes.iter().filter(|process| process.core.leads(NOW)).count() <= 1
            }),
            Property::always("I14", |_, state: &State| {
                let runs_work = |process: &Process| {
                    process.core.leads(NOW) && process.core.voters().work_stop.is_none()
                };
                !state.is_stop_reported || !state.processes.iter().any(runs_work)
            }),
            Property::sometimes("the voters change", |model: &Self, state: &State| {
                let newest = model.initial_sets.iter().map(|(_, version)| *version).max();
                let version = |process: &Process| process.core.voters().id.version;
                state.processes.iter().map(version).max() > newest
            }),
        ]
    }
}

/// Asserts that the invariants hold up to `depth`.
fn explore(name: &str, model: ChangeModel, depth: usize) {
    let started_at = std::time::Instant::now();
    let changes = model.max_version > 1 && !model.changeable.is_empty();
    let checker = model.checker().threads(2).target_max_depth(depth).spawn_bfs().join();
    let (states, deepest) = (checker.unique_state_count(), checker.max_depth());
    println!("{name}: {states} states, depth {deepest}, {:?}", started_at.elapsed());
    for invariant in ["I1", "I2", "I14"] {
        if let Some(path) = checker.discovery(invariant) {
            panic!("{name}: {invariant} is violated after {:#?}", path.into_actions());
        }
    }
    let changed = checker.discovery("the voters change").is_some();
    assert!(changed || !changes, "{name}: the voters never change");
}

fn explore_bounded(name: &str, model: ChangeModel) {
    let depth = std::env::var("MODEL_DEPTH").ok().and_then(|depth| depth.parse().ok());
    explore(name, model, depth.unwrap_or(crate::DEPTH));
}

fn assert_violation(name: &str, model: ChangeModel, depth: usize) {
    let started_at = std::time::Instant::now();
    let checker = model
        .checker()
        .threads(2)
        .finish_when(HasDiscoveries::AnyFailures)
        .target_max_depth(depth)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    let found = checker.discoveries().into_iter().find(|(name, _)| name.starts_with('I'));
    let Some((invariant, path)) = found else {
        panic!("{name} survives {states} states to depth {}", checker.max_depth());
    };
    let actions = path.into_actions();
    println!(
        "{name} violates {invariant} in {} steps, {states} states, {:?}:",
        actions.len(),
        started_at.elapsed()
    );
    actions.iter().for_each(|action| println!("  {action:?}"));
}

const AB: &[u8] = &[0, 1];
const ABC: &[u8] = &[0, 1, 2];
const ABCDE: &[u8] = &[0, 1, 2, 3, 4];

/// Returns a model in which `a` leads with the support of `b`.
fn with_leader(processes: u8, voters: &[u8]) -> ChangeModel {
    ChangeModel::new(processes, voters).elected(0, &[1]).heartbeating(0, &[1])
}

#[test]
fn two_voters_become_three() {
    explore_bounded("two voters, then three", with_leader(3, AB).changing(&[2]));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn three_voters_become_two() {
    explore_bounded("three voters, then two", with_leader(3, ABC).changing(&[1, 2]));
}

#[test]
fn three_voters_become_four() {
    explore_bounded(
        "three voters, then four",
        with_leader(4, ABC).changing(&[3]).with_candidates(&[1, 3]),
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn wiped_voter_rejoins() {
    let model = with_leader(3, ABC).wiping(&[1]).changing(&[1]).with_candidates(&[0, 2]);
    explore_bounded("three voters, a lost disk", model);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn voters_restart_during_a_change() {
    let model = with_leader(3, ABC).restarting(&[0, 1]).changing(&[2]).with_candidates(&[1, 2]);
    explore_bounded("three voters, then two, restarts", model);
}

#[test]
fn clocks_drift_during_a_change() {
    let model =
        with_leader(3, ABC).with_fast_clocks(&[1, 2]).changing(&[2]).with_candidates(&[1, 2]);
    explore_bounded("three voters, then two, fast clocks", model);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn voter_reboots_during_change() {
    let model = with_leader(3, ABC).rebooting(&[1]).changing(&[2]).with_candidates(&[1, 2]);
    explore_bounded("three voters, then two, a reboot", model);
}

/// `c` was elected by three voters and has added `d` and `e`, which now back its lease. `b` knows
/// of the fourth voter and `a` of neither. The promises of both have expired.
fn c_has_added_two(mutation: Option<Mutation>) -> ChangeModel {
    let model =
        ChangeModel { mutation, ..ChangeModel::new(5, ABC) }.elected(2, &[1]).heartbeating(2, &[1]);
    let model = model.after([Action::Invite(2, 3)]).exchanging(2, 3);
    let model = model.after([Action::Publish(2, 3)]).heartbeating(2, &[1, 3]);
    let model = model.after([Action::Invite(2, 4)]).exchanging(2, 4);
    let model = model.after([Action::Publish(2, 4)]).heartbeating(2, &[3, 4]);
    let model = model.after([Action::Tick]).heartbeating(2, &[3, 4]);
    let model = model.after([Action::Tick]).heartbeating(2, &[3, 4]);
    model.with_candidates(&[0]).changing(&[])
}

/// `a` campaigns in a term above the leader's.
const A_CAMPAIGNS: [Action; 2] = [Action::Campaign(0), Action::Campaign(0)];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_vote_for_older_voter_set() {
    explore("voter set comparison", c_has_added_two(None), 6);
    let mutated = c_has_added_two(Some(Mutation::VotesForOlderSets));
    assert_violation("a vote for an older set", mutated.after(A_CAMPAIGNS), 5);
}

#[test]
fn mutation_candidate_renumbers_voter_set() {
    let mutated = c_has_added_two(Some(Mutation::CandidateRenumbers));
    assert_violation("a candidate that renumbers", mutated.after(A_CAMPAIGNS), 5);
}

#[test]
fn mutation_restart_forgets_newest_voter_set() {
    let restarts = |mutated| c_has_added_two(mutated).restarting(&[1]);
    explore("a restart", restarts(None), 5);
    let mutated = restarts(Some(Mutation::SetForgotten));
    let mutated = mutated.after([Action::Restart(1), Action::Learn(0, 1), Action::Campaign(0)]);
    assert_violation("a forgotten set", mutated, 5);
}

/// The leader makes a second change before a majority has stored the first.
#[test]
fn mutation_unstored_voter_set_counts() {
    let model = |mutation| {
        let model = ChangeModel { mutation, ..ChangeModel::new(5, ABC) }
            .elected(2, &[1])
            .heartbeating(2, &[1]);
        let mut model = model.after([Action::Invite(2, 3)]).exchanging(2, 3);
        // This acknowledgement is still in flight when the set is published.
        model.script.extend([Step::Act(Action::Heartbeat(2)), Step::DeliverAll(2, 1)]);
        let mut model = model.after([Action::Publish(2, 3)]);
        model.script.push(Step::DeliverAll(1, 2));
        model.heartbeating(2, &[3]).after([Action::Invite(2, 4)]).exchanging(2, 4)
    };
    let mut state = model(None).init_states().remove(0);
    let refused = model(None).act(&mut state, Action::Publish(2, 4));
    assert_eq!(refused, None, "the first change is stored by two of four");
    let model = model(Some(Mutation::UnstoredCounts)).after([Action::Publish(2, 4)]);
    let model = model.heartbeating(2, &[3, 4]).after([Action::Tick]).heartbeating(2, &[3, 4]);
    let model = model.after([Action::Tick]).heartbeating(2, &[3, 4]);
    let model = model.after([Action::Learn(0, 1), Action::Campaign(0)]);
    assert_violation("a set that is not stored", model.with_candidates(&[0]).changing(&[]), 5);
}

/// After adding two voters in one step, the old and new majorities need not overlap.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_two_voters_added_at_once() {
    let mut model = ChangeModel::new(5, ABC).with_candidates(&[0, 2]).changing(&[]);
    model.initial_sets[2..5].fill((ABCDE.to_vec(), 2));
    assert_violation("two voters added at once", model.elected(2, &[3, 4]), 7);
}

#[test]
fn mutation_voter_change_cancels_promise() {
    let model = |mutation| {
        let model = ChangeModel { mutation, ..with_leader(3, AB) }
            .after([Action::Invite(0, 2)])
            .exchanging(0, 2);
        model.after([Action::Publish(0, 2)]).with_candidates(&[1]).changing(&[])
    };
    explore("promises survive", model(None), 6);
    assert_violation("a forgotten promise", model(Some(Mutation::PromiseForgotten)), 9);
}

#[test]
fn mutation_wiped_voter_still_counts() {
    let model = |mutation| {
        let model = ChangeModel { mutation, ..with_leader(3, ABC) };
        model.wiping(&[1]).with_candidates(&[2]).changing(&[])
    };
    explore("a lost disk", model(None), 6);
    assert_violation("a name without its disk", model(Some(Mutation::IgnoresStoreId)), 8);
}

/// `b` is removed and added again because its address has changed. `d` runs on a copy of its old
/// disk, and `c` reaches only that copy.
#[test]
fn mutation_copied_disk_counts_for_readded_voter() {
    let model = |mutation| {
        let model = ChangeModel { mutation, copied: Some(1), ..ChangeModel::new(4, ABC) };
        let model = model.elected(0, &[2]).heartbeating(0, &[2]);
        let model = model.after([Action::Publish(0, 1)]).heartbeating(0, &[2]);
        let model = model.after([Action::Learn(1, 0), Action::Invite(0, 1)]).exchanging(0, 1);
        let model = model.after([Action::Publish(0, 1)]).heartbeating(0, &[1]);
        let model = model.after([Action::Tick]).heartbeating(0, &[1]);
        let model = model.after([Action::Tick]).heartbeating(0, &[1]);
        model.after([Action::Learn(2, 0)]).with_candidates(&[2]).changing(&[])
    };
    explore("a copied disk", model(None), 6);
    assert_violation("a copy that counts", model(Some(Mutation::IgnoresStoreId)), 8);
}

/// `d` is a disk image of `c`, taken while `c` was a standby. `c` joins, is partitioned and is
/// removed. The image joins under its name, and then `c` returns on `b`'s side of a partition.
#[test]
fn mutation_invited_node_keeps_store_id() {
    let joins = |model: ChangeModel, process| {
        let model = model.after([Action::Invite(0, 2)]).exchanging(0, process);
        model.after([Action::Publish(0, 2)]).heartbeating(0, &[1, process])
    };
    let model = |mutation| {
        let model = joins(ChangeModel { mutation, copied: Some(2), ..with_leader(4, AB) }, 2);
        let model = model.after([Action::Publish(0, 2)]).heartbeating(0, &[1]);
        // The image starts only now, so it has missed the heartbeats that list `c` as a voter.
        let model = ChangeModel { script: [model.script, vec![Step::Lose(3)]].concat(), ..model };
        let model = joins(model, 3).after([Action::Tick]).heartbeating(0, &[3]);
        model.after([Action::Tick]).heartbeating(0, &[3]).with_candidates(&[1]).changing(&[])
    };
    explore("an image of a standby", model(None), 6);
    assert_violation(
        "an image that keeps its store ID",
        model(Some(Mutation::InvitedKeepsStoreId)),
        6,
    );
}

/// The leader has added a voter. Both of its followers have fast clocks.
#[test]
fn mutation_no_drift_margin_after_change() {
    let model = |mutation| {
        let model = ChangeModel { mutation, ..ChangeModel::new(3, AB) }.with_fast_clocks(&[1, 2]);
        let model = model
            .elected(0, &[1])
            .heartbeating(0, &[1])
            .after([Action::Invite(0, 2)])
            .exchanging(0, 2);
        model
            .after([Action::Publish(0, 2)])
            .heartbeating(0, &[1, 2])
            .with_candidates(&[1])
            .changing(&[])
    };
    explore("fast clocks", model(None), 6);
    assert_violation("a lease without a margin", model(Some(Mutation::NoDriftMargin)), 8);
}

#[test]
fn mutation_new_voter_does_not_abstain() {
    let model = |mutation| {
        let model = ChangeModel { mutation, ..with_leader(3, AB) }
            .after([Action::Invite(0, 2)])
            .exchanging(0, 2);
        // The lease rests on the new voter alone, because the other promise has expired.
        let model = model.after([Action::Publish(0, 2), Action::Tick]).heartbeating(0, &[2]);
        let model = model.after([Action::Tick]).heartbeating(0, &[2]);
        model.rebooting(&[2]).with_candidates(&[1]).changing(&[])
    };
    explore("a reboot", model(None), 6);
    assert_violation("a forgotten promise of a new voter", model(Some(Mutation::NoAbstention)), 9);
}
