//! Changes of the voters, in a model of their own.
//!
//! As in the rest of the model the voters are [`Core`] itself and the network does as it likes. Here a
//! leader may also ask a node to join, publish another voter set as soon as its core lets it, and any
//! process may learn the set of another or lose its disk. Clocks may run at two rates, and a voter may start again
//! without its promises. Writes take no time, since what they add is checked without a change. Checked are I1 and I2 in every state; each rule of the voter
//! set is then taken away around the untouched core, and two leaders are found.

use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use ringrift_proto::election::safety::{Core, Output, Renaming, Rules};
use ringrift_wire::{Message, NodeId, Voter, VoterSet, VoterSetId};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::packet::{Body, PRIORITY, length};
use crate::setup::{ADDRESS, NOW, id};

/// A lease in ticks.
const LEASE: u8 = 2;
const MAX_PROCESSES: usize = 5;
/// The store numbers at the start and after a wipe. Drawn numbers stay between the two.
const FIRST_STORE: u16 = 1;
const WIPED_STORE: u16 = 10_000;
/// The nonce of a process that runs on a copied disk: it draws other numbers than the original.
const COPY_NONCE: u8 = 101;

/// A rule of the voter set that is taken away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    /// A voter votes for a candidate whose set is older than its own.
    VotesForOlderSets,
    /// A candidate numbers its set by the term that it stands in.
    CandidateRenumbers,
    /// A voter that acknowledges a heartbeat counts as one that has stored the newest set.
    UnstoredCounts,
    /// To take a set ends the promise of a voter.
    PromiseForgotten,
    /// A voter is a name, whatever has become of its disk.
    NameAlone,
    /// An invited node keeps the store number that is on its disk.
    InvitedKeepsNumber,
    /// A restarted voter finds the set before its last one.
    SetForgotten,
    /// A leader trusts its lease for as long as it asked for.
    NoDriftMargin,
    /// A voter that may have forgotten a promise votes at once.
    NoAbstention,
}

/// What is explored.
#[derive(Clone, Debug)]
struct Change {
    /// The voters that each process knows at the start, and the version of that set.
    starts: Vec<(Vec<u8>, u32)>,
    /// Who stands.
    stand: Vec<u8>,
    /// Who may join and leave.
    change: Vec<u8>,
    /// Who may lose its disk, once.
    wipe: Vec<u8>,
    /// Who may start again.
    restart: Vec<u8>,
    /// Who may start again without its promises.
    reboot: Vec<u8>,
    /// Whose clocks run twice as fast as those of the others.
    fast: Vec<u8>,
    /// The last process runs on a copy of the disk of that one.
    copied: Option<u8>,
    terms: u64,
    versions: u32,
    broken: Option<Broken>,
    /// What has happened before.
    before: Vec<Step>,
}

/// One step of what has happened before.
#[derive(Clone, Debug)]
enum Step {
    Act(Action),
    /// All that is on its way from one to the other arrives.
    Hand(u8, u8),
    /// Every packet on its way to this process is lost.
    Lose(u8),
}

/// A compact voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voters {
    term: u8,
    version: u8,
    /// The store number of each voter; 0 for a non-voter.
    stores: [u16; MAX_PROCESSES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Sent {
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
    Deliver(Sent),
    Stand(u8),
    Solicit(u8),
    Beat(u8),
    /// Resigns, or notices that the lease has run out.
    Stop(u8),
    GiveUp(u8),
    /// The leader's heartbeats go to a node that is no voter, too.
    Invite(u8, u8),
    /// The leader publishes its set with that node, or without it.
    Publish(u8, u8),
    /// The first takes the set of the second, if it is newer.
    Learn(u8, u8),
    /// Its disk is lost, and it starts again.
    Wipe(u8),
    /// It starts again on its disk.
    Restart(u8),
    /// The same without the file of its promises.
    Reboot(u8),
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct Process {
    core: Core,
    nonce: u8,
    store: u16,
    disk: VoteRecord,
    file: Option<Promise>,
    /// The set before the last one; kept only where it is forgotten.
    before: Option<Arc<VoterSet>>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct State {
    processes: Vec<Process>,
    packets: Vec<Sent>,
    /// Who led each term from 1.
    led: Vec<Option<(u8, u8)>>,
    two_in_a_term: bool,
}

fn small(number: u64) -> u8 {
    u8::try_from(number).expect("the model's numbers are small")
}

fn store_number(number: u64) -> u16 {
    u16::try_from(number).expect("the model's store numbers are small")
}

impl Voters {
    fn of(set: &VoterSet) -> Self {
        let store = |process: usize| set.get(id(small(process as u64))).map(|voter| voter.store);
        let stores = core::array::from_fn(|process| store(process).map_or(0, store_number));
        Self { term: small(set.id.term), version: small(set.id.version.into()), stores }
    }

    fn set(self) -> VoterSet {
        let members = (0..).zip(self.stores).filter(|&(_, store)| store != 0);
        let voter = |(process, store): (u8, u16)| Voter {
            id: id(process),
            store: store.into(),
            address: ADDRESS,
        };
        VoterSet::new(self.id(), members.map(voter))
    }

    fn id(self) -> VoterSetId {
        VoterSetId { term: self.term.into(), version: self.version.into() }
    }
}

impl Change {
    /// So many processes, all of which know these voters.
    fn new(processes: u8, voters: &[u8]) -> Self {
        let all: Vec<u8> = (0..processes).collect();
        Self {
            starts: vec![(voters.to_vec(), 1); processes.into()],
            stand: all.clone(),
            change: all,
            wipe: Vec::new(),
            restart: Vec::new(),
            reboot: Vec::new(),
            fast: Vec::new(),
            copied: None,
            terms: 2,
            versions: 3,
            broken: None,
            before: Vec::new(),
        }
    }

    fn standing(self, stand: &[u8]) -> Self {
        Self { stand: stand.to_vec(), ..self }
    }

    fn changing(self, change: &[u8]) -> Self {
        Self { change: change.to_vec(), ..self }
    }

    fn losing(self, wipe: &[u8]) -> Self {
        Self { wipe: wipe.to_vec(), ..self }
    }

    fn restarting(self, restart: &[u8]) -> Self {
        Self { restart: restart.to_vec(), ..self }
    }

    fn rebooting(self, reboot: &[u8]) -> Self {
        Self { reboot: reboot.to_vec(), ..self }
    }

    fn with_fast_clocks(self, fast: &[u8]) -> Self {
        Self { fast: fast.to_vec(), ..self }
    }

    /// From there on: `leader` has been elected with the votes of these.
    fn elected(mut self, leader: u8, by: &[u8]) -> Self {
        self.before.extend([Action::Stand(leader), Action::Solicit(leader)].map(Step::Act));
        for &voter in by {
            self.before.extend([Step::Hand(leader, voter), Step::Hand(voter, leader)]);
        }
        self
    }

    /// From there on: the leader's heartbeat has gone to these, and their answers have come back.
    fn beating(mut self, leader: u8, to: &[u8]) -> Self {
        self.before.push(Step::Act(Action::Beat(leader)));
        for &voter in to {
            self.before.extend([Step::Hand(leader, voter), Step::Hand(voter, leader)]);
        }
        self
    }

    fn after(mut self, actions: impl IntoIterator<Item = Action>) -> Self {
        self.before.extend(actions.into_iter().map(Step::Act));
        self
    }

    fn is(&self, broken: Broken) -> bool {
        self.broken == Some(broken)
    }

    fn count(&self) -> u8 {
        small(self.starts.len() as u64)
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
        let max_lease = length(LEASE);
        let is_exact = self.fast.is_empty() || self.is(Broken::NoDriftMargin);
        // One third faster and one third slower: one runs at twice the rate of the other.
        let drift_ppm = if is_exact { 0 } else { 333_334 };
        let rules = Rules { me: self.name(me), nonce: nonce.into(), max_lease, drift_ppm };
        let file = if let RestoredPromise::Exact(file) = promise { file } else { None };
        let may_release = disk.is_some() && matches!(promise, RestoredPromise::Exact(_));
        let restored = Restored { store: store.into(), record: disk.clone(), promise, may_release };
        let disk = disk.unwrap_or_else(|| VoteRecord::new(max_lease));
        Process { core: Core::new(rules, restored), nonce, store, disk, file, before: None }
    }

    fn first(&self) -> State {
        let process = |(me, (members, version)): (u8, &(Vec<u8>, u32))| {
            let version = small((*version).into());
            let mut voters = Voters { term: 0, version, stores: [0; MAX_PROCESSES] };
            members.iter().for_each(|&member| voters.stores[usize::from(member)] = FIRST_STORE);
            let record = VoteRecord::new(length(LEASE));
            let record = VoteRecord { voters: Arc::new(voters.set()), ..record };
            let nonce = if self.name(me) == id(me) { 1 } else { COPY_NONCE };
            self.process(me, nonce, FIRST_STORE, Some(record), RestoredPromise::Exact(None))
        };
        let terms = usize::try_from(self.terms).expect("few terms");
        State {
            processes: (0..).zip(&self.starts).map(process).collect(),
            packets: Vec::new(),
            led: vec![None; terms],
            two_in_a_term: false,
        }
    }

    /// One step of one process: what it writes is written, what it sends is on its way.
    fn step(&self, state: &mut State, me: u8, act: impl FnOnce(&mut Process)) {
        let mut process = state.processes[usize::from(me)].clone();
        process.core.expire(NOW);
        let known = Arc::clone(process.core.voters());
        let was_voter = process.core.is_voter();
        act(&mut process);
        if process.core.voters().id != known.id {
            if self.is(Broken::SetForgotten) {
                process.before = Some(known);
            }
            if self.is(Broken::PromiseForgotten) {
                forget_promise(&mut process, me);
            }
        }
        let keeps_number = self.is(Broken::InvitedKeepsNumber) && !was_voter;
        if !keeps_number {
            process.store = store_number(process.core.store());
        }
        self.carry_out(state, me, &mut process);
        if process.core.store() != u64::from(process.store) {
            let Process { nonce, store, disk, file, .. } = process;
            process = self.process(me, nonce, store, Some(disk), RestoredPromise::Exact(file));
        }
        Self::normalise(state, me, &mut process, 0);
        state.processes[usize::from(me)] = process;
    }

    fn carry_out(&self, state: &mut State, me: u8, process: &mut Process) {
        while let Some(output) = process.core.poll_output() {
            match output {
                Output::Persist { number, write } => {
                    match write {
                        Write::Record { record, .. } => process.disk = record,
                        Write::Promise(promise) => process.file = promise,
                    }
                    process.core.persisted(number, true);
                }
                Output::Send { to, message } => {
                    let Some(body) = Body::of(&message) else { continue };
                    let nothing = VoterSet::default();
                    let set = match &message {
                        Message::VoteRequest(asked) => VoterSet::new(asked.set, []),
                        Message::HeartbeatReply(answer) => VoterSet::new(answer.set, []),
                        Message::Heartbeat(beat) => match &beat.voters {
                            Some(voters) => VoterSet::clone(voters),
                            None => VoterSet::new(beat.set, []),
                        },
                        _ => nothing,
                    };
                    let (nonce, store) = (process.nonce, process.store);
                    let set = Voters::of(&set);
                    let hearers = (0..self.count()).filter(|&other| self.name(other) == to);
                    let sent = |to| Sent { from: me, to, nonce, store, set, body };
                    state.packets.extend(hearers.map(sent));
                }
            }
        }
    }

    fn normalise(state: &mut State, me: u8, process: &mut Process, ticks: u8) {
        let name = |name| name;
        let by = Renaming { now: NOW + length(ticks), then: NOW, pending: 0, name: &name };
        let numbers = process.core.normalise(by);
        process.file = process.file.and_then(|promise| by.promise(&promise));
        renumber(state, me, process.nonce, &numbers);
    }

    fn deliver(&self, state: &mut State, sent: Sent) {
        if sent.body.is_answer() {
            state.packets.retain(|other| *other != sent);
        }
        let (from, nonce) = (self.name(sent.from), u64::from(sent.nonce));
        let own = state.processes[usize::from(sent.to)].core.voters().id;
        let mut set = sent.set.id();
        match sent.body {
            Body::Election { .. } if self.is(Broken::VotesForOlderSets) => set = set.max(own),
            Body::Election { term, .. } if self.is(Broken::CandidateRenumbers) => {
                set.term = term.into();
            }
            Body::Ack { .. } if self.is(Broken::UnstoredCounts) => set = set.max(own),
            _ => {}
        }
        let voters = Some(sent.set.set()).filter(|voters| !voters.is_empty()).map(Arc::new);
        let listed = state.processes[usize::from(sent.to)].core.voters().get(from);
        let listed = listed.filter(|_| self.is(Broken::NameAlone));
        let store = listed.map_or(sent.store.into(), |voter| voter.store);
        let message = sent.body.message(set, store, voters);
        self.step(state, sent.to, |process| {
            let core = &mut process.core;
            match &message {
                Message::VoteRequest(asked) => drop(core.vote(NOW, from, nonce, asked)),
                Message::VoteReply(answer) => drop(core.on_answer(NOW, from, answer)),
                Message::Heartbeat(beat) => {
                    let _refused = core.acknowledge(NOW, from, nonce, beat, PRIORITY);
                }
                Message::HeartbeatReply(answer) => drop(core.on_acknowledge(from, answer)),
                Message::Release(release) => drop(core.release(NOW, from, release)),
                _ => {}
            }
        });
    }

    /// Ends a process and starts the next one on that.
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
        self.carry_out(state, me, &mut new);
        Self::normalise(state, me, &mut new, 0);
        state.processes[usize::from(me)] = new;
    }

    fn publish(&self, state: &mut State, me: u8, who: u8) -> Option<()> {
        let core = &state.processes[usize::from(me)].core;
        let voters = VoterSet::clone(core.voters());
        let stay = voters.voters().iter().copied().filter(|voter| voter.id != id(who));
        let joins = core.invited_store().filter(|_| !voters.contains(id(who)));
        let joins = joins.map(|store| Voter { id: id(who), store, address: ADDRESS });
        if joins.is_none() && !voters.contains(id(who)) {
            return None;
        }
        let next = VoterSet::new(voters.id, stay.chain(joins));
        let mut done = false;
        self.step(state, me, |process| done = process.core.change_voters(NOW, next).is_ok());
        done.then_some(())
    }

    fn tick(&self, state: &mut State) {
        for me in 0..self.count() {
            let mut process = state.processes[usize::from(me)].clone();
            let ticks = if self.fast.contains(&me) { 2 } else { 1 };
            Self::normalise(state, me, &mut process, ticks);
            state.processes[usize::from(me)] = process;
            self.step(state, me, |_| {});
        }
    }

    fn settle(state: &mut State) {
        for (me, process) in (0..).zip(&state.processes) {
            let Some(term) = process.core.leading_term().filter(|_| process.core.leads(NOW)) else {
                continue;
            };
            let led = &mut state.led[usize::from(small(term)) - 1];
            let who = (me, process.nonce);
            state.two_in_a_term |= led.is_some_and(|known| known != who);
            *led = Some(who);
        }
        let mut packets = std::mem::take(&mut state.packets);
        packets.retain(|sent| {
            let disk = &state.processes[usize::from(sent.to)].disk;
            match sent.body {
                Body::Vote { number, .. } | Body::Ack { number, .. } => number != 0,
                Body::Election { term, .. } | Body::Beat { term, .. } => disk.term <= term.into(),
                Body::Release { .. } => true,
            }
        });
        // Of two like requests one whose answer still counts can do all that the other can.
        let covered = |sent: &Sent, by: &Sent| {
            sent.body.number() == Some(0)
                && by.body.number().is_some_and(|number| number > 0)
                && Sent { body: by.body.with_number(0), ..*by } == *sent
        };
        let all = packets.clone();
        packets.retain(|sent| !all.iter().any(|by| covered(sent, by)));
        packets.sort_unstable();
        packets.dedup();
        state.packets = packets;
    }

    fn others(&self, state: &State, me: u8) -> Vec<NodeId> {
        let core = &state.processes[usize::from(me)].core;
        let heard = |other: &u8| *other != me && core.voters().contains(id(*other));
        (0..self.count()).filter(heard).map(id).collect()
    }

    fn act(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Tick => self.tick(state),
            Action::Deliver(sent) => self.deliver(state, sent),
            Action::Stand(me) => {
                let mut stood = None;
                self.step(state, me, |process| stood = process.core.stand(NOW, 0));
                stood.filter(|&term| term <= self.terms)?;
            }
            Action::Solicit(me) => {
                let others = self.others(state, me);
                self.step(state, me, |process| {
                    process.core.solicit(NOW, &others, PRIORITY);
                });
            }
            Action::Beat(me) => {
                let others = self.others(state, me);
                self.step(state, me, |process| {
                    process.core.beat(NOW, &others);
                });
            }
            Action::Stop(me) => self.step(state, me, |process| {
                process.core.resign();
            }),
            Action::GiveUp(me) => self.step(state, me, |process| {
                process.core.give_up();
            }),
            Action::Invite(me, who) => self.step(state, me, |process| {
                process.core.invite(Some(id(who)));
                process.core.beat(NOW, &[id(who)]);
            }),
            Action::Publish(me, who) => self.publish(state, me, who)?,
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
                let promise = match self.broken {
                    Some(Broken::NoAbstention) => RestoredPromise::Exact(None),
                    _ => RestoredPromise::Unknown { last_possible: NOW },
                };
                self.start(state, me, store, Some(disk), promise);
            }
            Action::Restart(me) => {
                let Process { mut disk, file, before, store, .. } =
                    state.processes[usize::from(me)].clone();
                if let Some(before) = before {
                    disk.voters = before;
                }
                self.start(state, me, store, Some(disk), RestoredPromise::Exact(file));
            }
        }
        Self::settle(state);
        Some(())
    }
}

/// The promise that a process has given to another one is gone.
fn forget_promise(process: &mut Process, me: u8) {
    let promise = process.core.promise(NOW).filter(|promise| promise.to != id(me));
    if let Some(Promise { to, nonce, term, .. }) = promise {
        let set = VoterSetId::default();
        let release = ringrift_wire::Release { set, nonce, term, dead: false };
        process.core.release(NOW, to, &release);
    }
}

/// The number of a send of that process became another, or its answers no longer count.
fn renumber(state: &mut State, process: u8, nonce: u8, numbers: &BTreeMap<u64, u64>) {
    for sent in &mut state.packets {
        let own = sent.from == process && !sent.body.is_answer() && sent.nonce == nonce;
        let answer = sent.to == process && sent.body.is_answer();
        if (own || answer)
            && let Some(number) = sent.body.number()
        {
            let new = numbers.get(&number.into()).copied().unwrap_or(0);
            sent.body = sent.body.with_number(small(new));
        }
    }
}

impl Model for Change {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = self.first();
        for step in &self.before {
            match step {
                Step::Act(action) => {
                    let done = self.act(&mut state, action.clone());
                    done.unwrap_or_else(|| panic!("{action:?} could not happen"));
                }
                Step::Lose(to) => state.packets.retain(|sent| sent.to != *to),
                Step::Hand(from, to) => {
                    let on_the_way = |sent: &&Sent| (sent.from, sent.to) == (*from, *to);
                    let sent: Vec<Sent> =
                        state.packets.iter().filter(on_the_way).copied().collect();
                    assert!(!sent.is_empty(), "nothing goes from {from} to {to}");
                    for sent in sent {
                        self.act(&mut state, Action::Deliver(sent)).expect("it can arrive");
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
            if core.is_voter() && self.stand.contains(&me) && core.record().term < self.terms {
                actions.push(Action::Stand(me));
            }
            if core.is_open() {
                actions.push(Action::Solicit(me));
            }
            if core.is_candidate() {
                actions.push(Action::GiveUp(me));
            }
            if core.leading_term().is_some() {
                actions.extend([Action::Beat(me), Action::Stop(me)]);
                for &who in self.change.iter().filter(|&&who| who != me) {
                    let voter = core.voters().get(id(who));
                    if voter.is_none() && core.invited_store().is_none() {
                        actions.push(Action::Invite(me, who));
                    } else if core.voters().id.version < self.versions {
                        actions.push(Action::Publish(me, who));
                    }
                }
            }
            for (other, known) in (0..).zip(&state.processes) {
                if known.core.voters().id > core.voters().id {
                    actions.push(Action::Learn(me, other));
                }
            }
            if self.wipe.contains(&me) && process.store < WIPED_STORE {
                actions.push(Action::Wipe(me));
            }
            if self.restart.contains(&me) && process.nonce == 1 {
                actions.push(Action::Restart(me));
            }
            if self.reboot.contains(&me) && process.nonce == 1 {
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
            Property::always("I1", |_, state: &State| !state.two_in_a_term),
            Property::always("I2", |_, state: &State| {
                state.processes.iter().filter(|process| process.core.leads(NOW)).count() <= 1
            }),
            Property::sometimes("the voters change", |change: &Self, state: &State| {
                let newest = change.starts.iter().map(|(_, version)| *version).max();
                let version = |process: &Process| process.core.voters().id.version;
                state.processes.iter().map(version).max() > newest
            }),
        ]
    }
}

/// Explores to that depth.
fn explore(what: &str, change: Change, depth: usize) {
    let began = std::time::Instant::now();
    let changes = change.versions > 1 && !change.change.is_empty();
    let checker = change.checker().threads(2).target_max_depth(depth).spawn_bfs().join();
    let (states, deepest) = (checker.unique_state_count(), checker.max_depth());
    println!("{what}: {states} states, depth {deepest}, {:?}", began.elapsed());
    for invariant in ["I1", "I2"] {
        if let Some(path) = checker.discovery(invariant) {
            panic!("{what}: {invariant} does not hold after {:#?}", path.into_actions());
        }
    }
    let changed = checker.discovery("the voters change").is_some();
    assert!(changed || !changes, "{what}: the voters never change");
}

fn explore_bounded(what: &str, change: Change) {
    let depth = std::env::var("MODEL_DEPTH").ok().and_then(|depth| depth.parse().ok());
    explore(what, change, depth.unwrap_or(crate::DEPTH));
}

fn counterexample(what: &str, change: Change, depth: usize) {
    let began = std::time::Instant::now();
    let checker = change
        .checker()
        .threads(2)
        .finish_when(HasDiscoveries::AnyFailures)
        .target_max_depth(depth)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    let found = checker.discoveries().into_iter().find(|(name, _)| name.starts_with('I'));
    let Some((invariant, path)) = found else {
        panic!("{what} survives {states} states to depth {}", checker.max_depth());
    };
    let actions = path.into_actions();
    println!(
        "{what} breaks {invariant} in {} steps, {states} states, {:?}:",
        actions.len(),
        began.elapsed()
    );
    actions.iter().for_each(|action| println!("  {action:?}"));
}

const AB: &[u8] = &[0, 1];
const ABC: &[u8] = &[0, 1, 2];
const ABCDE: &[u8] = &[0, 1, 2, 3, 4];

/// `a` leads two voters, or three.
fn led(processes: u8, voters: &[u8]) -> Change {
    Change::new(processes, voters).elected(0, &[1]).beating(0, &[1])
}

#[test]
fn two_voters_become_three() {
    explore_bounded("two voters, then three", led(3, AB).changing(&[2]));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn three_voters_become_two() {
    explore_bounded("three voters, then two", led(3, ABC).changing(&[1, 2]));
}

#[test]
fn three_voters_become_four() {
    explore_bounded("three voters, then four", led(4, ABC).changing(&[3]).standing(&[1, 3]));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn a_voter_loses_its_disk_and_joins_again() {
    let change = led(3, ABC).losing(&[1]).changing(&[1]).standing(&[0, 2]);
    explore_bounded("three voters, a lost disk", change);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn voters_restart_during_a_change() {
    let change = led(3, ABC).restarting(&[0, 1]).changing(&[2]).standing(&[1, 2]);
    explore_bounded("three voters, then two, restarts", change);
}

#[test]
fn clocks_drift_during_a_change() {
    let change = led(3, ABC).with_fast_clocks(&[1, 2]).changing(&[2]).standing(&[1, 2]);
    explore_bounded("three voters, then two, fast clocks", change);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn a_voter_loses_its_promises_during_a_change() {
    let change = led(3, ABC).rebooting(&[1]).changing(&[2]).standing(&[1, 2]);
    explore_bounded("three voters, then two, a reboot", change);
}

/// `c` leads five voters with `d` and `e`, after it has led three. `b` has heard of the fourth voter, and `a`
/// of neither; their promises have run out.
fn c_has_added_two(broken: Option<Broken>) -> Change {
    let change = Change { broken, ..Change::new(5, ABC) }.elected(2, &[1]).beating(2, &[1]);
    let change = change.after([Action::Invite(2, 3)]);
    let change = Change { before: [change.before, hand(2, 3)].concat(), ..change };
    let change = change.after([Action::Publish(2, 3)]).beating(2, &[1, 3]);
    let change = change.after([Action::Invite(2, 4)]);
    let change = Change { before: [change.before, hand(2, 4)].concat(), ..change };
    let change = change.after([Action::Publish(2, 4)]).beating(2, &[3, 4]);
    let change = change.after([Action::Tick]).beating(2, &[3, 4]);
    let change = change.after([Action::Tick]).beating(2, &[3, 4]);
    change.standing(&[0]).changing(&[])
}

/// `a` stands in a term above that of the leader.
const A_STANDS: [Action; 2] = [Action::Stand(0), Action::Stand(0)];

/// All that is on its way from one to the other arrives, and the answer to it.
fn hand(from: u8, to: u8) -> Vec<Step> {
    vec![Step::Hand(from, to), Step::Hand(to, from)]
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_a_vote_for_a_candidate_with_an_older_set() {
    explore("votes follow sets", c_has_added_two(None), 6);
    let broken = c_has_added_two(Some(Broken::VotesForOlderSets));
    counterexample("a vote for an older set", broken.after(A_STANDS), 5);
}

#[test]
fn mutation_a_candidate_renumbers_its_set() {
    let broken = c_has_added_two(Some(Broken::CandidateRenumbers));
    counterexample("a candidate that renumbers", broken.after(A_STANDS), 5);
}

#[test]
fn mutation_a_restarted_voter_forgets_its_newest_set() {
    let restarts = |broken| c_has_added_two(broken).restarting(&[1]);
    explore("a restart", restarts(None), 5);
    let broken = restarts(Some(Broken::SetForgotten));
    let broken = broken.after([Action::Restart(1), Action::Learn(0, 1), Action::Stand(0)]);
    counterexample("a forgotten set", broken, 5);
}

/// Two changes in a row without a majority that has stored the first.
#[test]
fn mutation_a_set_counts_as_stored_before_it_is() {
    let change = |broken| {
        let change = Change { broken, ..Change::new(5, ABC) }.elected(2, &[1]).beating(2, &[1]);
        let change = change.after([Action::Invite(2, 3)]);
        let mut before = [change.before, hand(2, 3)].concat();
        // An acknowledgement that is still on its way when the set is published.
        before.extend([Step::Act(Action::Beat(2)), Step::Hand(2, 1)]);
        let change = Change { before, ..change }.after([Action::Publish(2, 3)]);
        let before = [change.before, vec![Step::Hand(1, 2)]].concat();
        let change = Change { before, ..change }.beating(2, &[3]).after([Action::Invite(2, 4)]);
        Change { before: [change.before, hand(2, 4)].concat(), ..change }
    };
    let mut state = change(None).init_states().remove(0);
    let refused = change(None).act(&mut state, Action::Publish(2, 4));
    assert_eq!(refused, None, "the first change is stored by two of four");
    let change = change(Some(Broken::UnstoredCounts)).after([Action::Publish(2, 4)]);
    let change = change.beating(2, &[3, 4]).after([Action::Tick]).beating(2, &[3, 4]);
    let change = change.after([Action::Tick]).beating(2, &[3, 4]);
    let change = change.after([Action::Learn(0, 1), Action::Stand(0)]);
    counterexample("a set that is not stored", change.standing(&[0]).changing(&[]), 5);
}

/// Two voters more at once: the majorities of both sets have nobody in common.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_two_voters_are_added_at_once() {
    let mut change = Change::new(5, ABC).standing(&[0, 2]).changing(&[]);
    for at in 2..5 {
        change.starts[at] = (ABCDE.to_vec(), 2);
    }
    counterexample("two at once", change.elected(2, &[3, 4]), 7);
}

#[test]
fn mutation_a_promise_ends_with_the_set_that_it_was_given_under() {
    let change = |broken| {
        let change = Change { broken, ..led(3, AB) }.after([Action::Invite(0, 2)]);
        let change = Change { before: [change.before, hand(0, 2)].concat(), ..change };
        change.after([Action::Publish(0, 2)]).standing(&[1]).changing(&[])
    };
    explore("promises survive", change(None), 6);
    counterexample("a forgotten promise", change(Some(Broken::PromiseForgotten)), 9);
}

#[test]
fn mutation_a_voter_that_has_lost_its_disk_still_counts() {
    let change = |broken| {
        let change = Change { broken, ..led(3, ABC) };
        change.losing(&[1]).standing(&[2]).changing(&[])
    };
    explore("a lost disk", change(None), 6);
    counterexample("a name without its disk", change(Some(Broken::NameAlone)), 8);
}

/// `b` is taken out and in again, since its machine has another address. `d` runs on a copy of its old disk, and `c`
/// hears only that one.
#[test]
fn mutation_a_copy_of_a_disk_counts_for_the_voter_that_was_taken_in_again() {
    let change = |broken| {
        let change = Change { broken, copied: Some(1), ..Change::new(4, ABC) };
        let change = change.elected(0, &[2]).beating(0, &[2]);
        let change = change.after([Action::Publish(0, 1)]).beating(0, &[2]);
        let change = change.after([Action::Learn(1, 0), Action::Invite(0, 1)]);
        let change = Change { before: [change.before, hand(0, 1)].concat(), ..change };
        let change = change.after([Action::Publish(0, 1)]).beating(0, &[1]);
        let change = change.after([Action::Tick]).beating(0, &[1]);
        let change = change.after([Action::Tick]).beating(0, &[1]);
        change.after([Action::Learn(2, 0)]).standing(&[2]).changing(&[])
    };
    explore("a copied disk", change(None), 6);
    counterexample("a copy that counts", change(Some(Broken::NameAlone)), 8);
}

/// `d` is an image of `c` from when that was a standby. `c` joins, is cut off and is removed. The image joins
/// under its name, and then `c` comes back on `b`'s side of a partition.
#[test]
fn mutation_an_invited_node_keeps_its_store_number() {
    let joins = |change: Change, process| {
        let change = change.after([Action::Invite(0, 2)]);
        let change = Change { before: [change.before, hand(0, process)].concat(), ..change };
        change.after([Action::Publish(0, 2)]).beating(0, &[1, process])
    };
    let change = |broken| {
        let change = joins(Change { broken, copied: Some(2), ..led(4, AB) }, 2);
        let change = change.after([Action::Publish(0, 2)]).beating(0, &[1]);
        // The image starts only now, so it has missed the heartbeats that list `c` as a voter.
        let change = Change { before: [change.before, vec![Step::Lose(3)]].concat(), ..change };
        let change = joins(change, 3).after([Action::Tick]).beating(0, &[3]);
        change.after([Action::Tick]).beating(0, &[3]).standing(&[1]).changing(&[])
    };
    explore("an image of a standby", change(None), 6);
    counterexample("an image that keeps its number", change(Some(Broken::InvitedKeepsNumber)), 6);
}

/// The leader has added a voter, whose clock is fast, and so has its first one.
#[test]
fn mutation_a_lease_of_new_voters_without_a_margin_for_drift() {
    let change = |broken| {
        let change = Change { broken, ..Change::new(3, AB) }.with_fast_clocks(&[1, 2]);
        let change = change.elected(0, &[1]).beating(0, &[1]).after([Action::Invite(0, 2)]);
        let change = Change { before: [change.before, hand(0, 2)].concat(), ..change };
        change.after([Action::Publish(0, 2)]).beating(0, &[1, 2]).standing(&[1]).changing(&[])
    };
    explore("fast clocks", change(None), 6);
    counterexample("a lease without a margin", change(Some(Broken::NoDriftMargin)), 8);
}

#[test]
fn mutation_a_new_voter_that_has_lost_its_promise_votes_at_once() {
    let change = |broken| {
        let change = Change { broken, ..led(3, AB) }.after([Action::Invite(0, 2)]);
        let change = Change { before: [change.before, hand(0, 2)].concat(), ..change };
        // The lease rests on the new voter alone: the promise of the other one has run out.
        let change = change.after([Action::Publish(0, 2), Action::Tick]).beating(0, &[2]);
        let change = change.after([Action::Tick]).beating(0, &[2]);
        change.rebooting(&[2]).standing(&[1]).changing(&[])
    };
    explore("a reboot", change(None), 6);
    counterexample("a forgotten promise of a new voter", change(Some(Broken::NoAbstention)), 9);
}
