//! A bounded model of the lock table's replication, over the production [`Replica`] and
//! [`Replication`], the [`RescueFetch`], and the [`LockManager`]'s merge of late tables.
//!
//! The election is taken as given: there is one leader at a time, elected by a majority of the
//! current voters, or of the previous ones while a change is unconfirmed. The leader records
//! grants. Datagrams are lost, delayed and duplicated, writes are slow or fail, processes crash,
//! table files are lost or miss a start, voters are added and removed, and the cluster is rescued.
//!
//! Every leader must either know each grant that a holder may rely on, or refuse to grant for long
//! enough.

use core::time::Duration;
use ringrift_proto::locks::{
    LeaderContext, LockManager, Quorum, Replica, Replication, RescueFetch, StoredTable,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Change, Grant, LockName, Position, ReplicaHealth, TableFlags, TableSync, TableVersion, Ttl,
    Voter, VoterSet, VoterSetId,
};
use std::collections::{BTreeMap, BTreeSet};

use crate::search::{Search, System, Violation};
use crate::setup::{ADDRESS, id};
use Step::{Append, Crash, Delay, Elect, Exchange, LoseTable, Receive, Rescue, ToggleVoter, Wait};

const LOST_GRANT: Violation = "a leader may grant a lock that is held";
const NEEDLESS_WAIT: Violation =
    "a leader starts a grace period or quarantine although nothing was lost";
const OUTDATED_RESCUE: Violation = "a rescue discards a survivor's newer table";
const DIVERGED: Violation = "two replicas with one version differ";

const STORE: u64 = 1;

/// Longer than every timeout of the recovery.
const WAIT: Duration = Duration::from_secs(4);

/// A rule that the model disables without modifying production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// A voter acknowledges a change before it is on disk.
    AcknowledgesFromMemory,
    /// A new leader keeps its own table.
    SkipsFetch,
    /// A new leader relies on the recovered table before it has committed a change of its own.
    SkipsWriteBack,
    /// A status sent to an earlier leader is accepted.
    AcceptsOldStatus,
    /// The voters change whether or not they have the table.
    ChangesVotersFreely,
    /// A voter whose table file is lost treats its table as empty but intact.
    LostTableIsEmpty,
    /// A transfer to an earlier process can declare a replica intact.
    IgnoresNonce,
    /// The table of a node that rescues the cluster counts as intact.
    RescuedTableIsIntact,
    /// The rescuer fetches nothing from the survivors.
    RescueKeepsOwnTable,
    /// A late voter counts as intact although it has lost its table.
    LateTableIsIntact,
    /// A late voter counts without its newer table having been fetched.
    SkipsLateFetch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The leader records a grant, and writes its table.
    Append,
    /// The leader and this voter exchange messages until both are idle. The voter's writes
    /// complete.
    Exchange(u8),
    /// Like `Exchange`, but the voter's write stays outstanding.
    Receive(u8),
    /// The network holds back the leader's messages to this voter.
    Delay(u8),
    /// The voter receives the leader's messages, and the network holds back its replies.
    DelayReply(u8),
    /// The delayed messages arrive. They may arrive again.
    Deliver,
    FailWrite(u8),
    Wait,
    /// The first node is elected by the voters in the second field, a bit mask.
    Elect(u8, u8),
    /// Like `Elect`, but by the voters before an unconfirmed change.
    ElectByPrevious(u8, u8),
    Crash(u8),
    /// The node restarts twice, and the first start is not recorded in its table file.
    CrashDuringStart(u8),
    LoseTable(u8),
    ToggleVoter(u8),
    /// The leader returns to the voters before an unconfirmed change.
    Withdraw,
    /// The node rescues the cluster. Of the other voters, those in the bit mask have survived.
    Rescue(u8, u8),
}

#[derive(Clone, Debug, Default)]
struct Cluster {
    nodes: u8,
    /// The initial voters, as a bit mask.
    voters: u8,
    /// Whether a grant has been committed everywhere before.
    is_in_use: bool,
    // The following flags enable the corresponding kinds of step.
    crashes: bool,
    table_losses: bool,
    delays: bool,
    voter_changes: bool,
    failed_starts: bool,
    rescues: bool,
    mutation: Option<Mutation>,
}

#[derive(Clone, Debug, Hash)]
struct Node {
    nonce: u64,
    term: u64,
    replica: Replica,
    disk: StoredTable,
    writing: Option<StoredTable>,
    /// The latest process of each voter that this node has heard from.
    known_nonces: BTreeMap<u8, u64>,
}

#[derive(Clone, Debug, Hash)]
struct Leader {
    node: u8,
    replication: Replication,
    /// The messages to each voter that have not been delivered or lost yet.
    outbox: BTreeMap<u8, Vec<TableSync>>,
    /// The grants that count once this index is committed.
    pending: Vec<(u64, LockName)>,
}

#[derive(Clone, Debug, Hash)]
struct Packet {
    from: u8,
    to: u8,
    nonce: u64,
    message: TableSync,
}

#[derive(Clone, Debug, Hash)]
struct State {
    now: Instant,
    term: u64,
    nodes: Vec<Node>,
    voters: u8,
    version: u32,
    /// The voters before the last change, which may still elect a leader.
    previous_voters: Option<u8>,
    /// `None` while no node leads.
    leader: Option<Leader>,
    delayed: Vec<Packet>,
    grants_appended: u8,
    /// The grants that holders rely on.
    relied_on: BTreeSet<LockName>,
    /// A table was lost or is stale, or the cluster was rescued.
    may_be_incomplete: bool,
}

fn members(bits: u8) -> impl Iterator<Item = u8> + Clone {
    (0..8).filter(move |node| bits & 1 << node != 0)
}

/// Returns the smallest majorities of `voters` that include `node`.
fn majorities(voters: u8, node: u8) -> impl Iterator<Item = u8> {
    let size = voters.count_ones() / 2 + 1;
    (0..=voters)
        .filter(move |set| set & !voters == 0 && set & 1 << node != 0 && set.count_ones() == size)
}

fn lock(index: u8) -> LockName {
    format!("{index}").parse().expect("a number should be a valid lock name")
}

impl Node {
    fn start_write(&mut self, now: Instant) {
        if let Some(write) = self.replica.poll_write(now) {
            self.writing = Some(write.state);
        }
    }

    /// Completes all writes, and returns whether there were any.
    fn flush(&mut self, now: Instant) -> bool {
        self.start_write(now);
        let has_writes = self.writing.is_some();
        while let Some(state) = self.writing.take() {
            self.disk = state;
            self.replica.on_write_completed(now, true);
            self.start_write(now);
        }
        has_writes
    }
}

impl State {
    fn node(&mut self, node: u8) -> &mut Node {
        &mut self.nodes[usize::from(node)]
    }

    fn voter_set(&self) -> VoterSet {
        let voter = |node| Voter { id: id(node), store: STORE, address: ADDRESS };
        VoterSet::new(
            VoterSetId { term: 0, version: self.version },
            members(self.voters).map(voter),
        )
    }

    /// Tells `node` the nonce of `other`'s process.
    fn learn_process(&mut self, node: u8, other: u8) {
        let nonce = self.node(other).nonce;
        if node != other && self.voters & 1 << other != 0 {
            self.node(node).known_nonces.insert(other, nonce);
        }
    }

    fn set_voters(&mut self, voters: u8) {
        (self.previous_voters, self.voters) = (Some(self.voters), voters);
        self.version += 1;
        for node in &mut self.nodes {
            node.known_nonces.retain(|other, _| voters & 1 << other != 0);
        }
    }

    fn restart(&mut self, index: u8) {
        self.leader.take_if(|leader| leader.node == index);
        let node = self.node(index);
        (node.replica, node.writing) = (Replica::new(node.disk.clone()), None);
        node.known_nonces.clear();
        node.nonce += 1;
    }
}

impl Cluster {
    fn new(nodes: u8, voters: u8) -> Self {
        Self { nodes, voters, is_in_use: true, ..Self::default() }
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Polls the leader, writes its table, and checks that it cannot grant a lock that is held.
    fn drive(&self, state: &mut State) -> Result<(), Violation> {
        let voters = state.voter_set();
        let Some(leader) = &mut state.leader else { return Ok(()) };
        let node = &mut state.nodes[usize::from(leader.node)];
        let quorum = Quorum { me: id(leader.node), voters: &voters };
        let was_recovered = leader.replication.is_recovered();
        if let Some(missed) = leader.replication.take_missed() {
            // The model appends grants without a manager, so it has none to keep.
            let context = LeaderContext {
                anchor: state.now,
                heartbeat_interval: Duration::ZERO,
                now: state.now,
                unix_ms: 0,
                term: state.term,
                lease_end: state.now + WAIT,
                lease: WAIT,
                round_trip: Duration::ZERO,
                quorum_round_trip: Duration::ZERO,
                commit_index: leader.replication.committed(quorum, &node.replica),
                is_stalled: false,
            };
            let mut manager = LockManager::new(state.now, state.term, 0, &node.replica);
            manager.merge(context, &mut node.replica, &missed);
        }
        let mut outbox: BTreeMap<u8, Vec<TableSync>> = BTreeMap::new();
        for (to, message) in
            leader.replication.poll(state.now, state.term, quorum, &mut node.replica)
        {
            outbox.entry(to.as_bytes()[0] - b'a').or_default().push(message);
        }
        leader.outbox.extend(outbox);
        node.flush(state.now);
        if !leader.replication.is_recovered() {
            return Ok(());
        }
        let (table, head) = (node.replica.table(), node.replica.version().index);
        if !was_recovered {
            let index = if self.is(Mutation::SkipsWriteBack) { 0 } else { head };
            leader.pending.extend(table.grants().map(|(lock, _)| (index, lock)));
        }
        let committed = leader.replication.committed(quorum, &node.replica);
        for (_, lock) in leader.pending.extract_if(.., |(index, _)| *index <= committed) {
            state.relied_on.insert(lock);
        }
        let TableFlags { settling, quarantined, .. } = table.flags();
        if !quarantined && state.relied_on.iter().any(|&lock| table.grant(lock).is_none()) {
            return Err(LOST_GRANT);
        }
        if (settling || quarantined) && !state.may_be_incomplete {
            return Err(NEEDLESS_WAIT);
        }
        Ok(())
    }

    fn status(&self, state: &mut State, from: u8, to: u8, term: u64) -> Packet {
        let node = state.node(from);
        let mut status = node.replica.status(term, STORE);
        if self.is(Mutation::AcknowledgesFromMemory) {
            status.durable = status.position.version;
        }
        Packet { from, to, nonce: node.nonce, message: TableSync::Status(status) }
    }

    /// Dispatches a message as `Node` does, and returns the replies.
    fn deliver(&self, state: &mut State, packet: &Packet) -> Result<Vec<Packet>, Violation> {
        let &Packet { from, to, nonce, .. } = packet;
        let (now, term) = (state.now, state.term);
        let node = &mut state.nodes[usize::from(to)];
        let leader = state.leader.as_mut().filter(|leader| leader.node == to);
        // Membership drops the datagrams of a process once it knows of a later one.
        let is_outdated = node.known_nonces.get(&from).is_some_and(|&known| known > nonce);
        let mut replies = Vec::new();
        match (packet.message.clone(), leader) {
            _ if is_outdated => {}
            (TableSync::Status(mut status), Some(leader)) => {
                if self.is(Mutation::AcceptsOldStatus) {
                    status.term = term;
                }
                if self.is(Mutation::SkipsFetch) && !leader.replication.is_recovered() {
                    status.position = Position::default();
                }
                let is_late = leader.replication.is_recovered() && status.durable.term < term;
                if is_late && self.is(Mutation::LateTableIsIntact) {
                    status.health = ReplicaHealth::Intact;
                }
                if is_late && self.is(Mutation::SkipsLateFetch) {
                    status.position = Position::default();
                }
                leader.replication.on_status(id(from), nonce, status);
            }
            (TableSync::Transfer(transfer), Some(leader)) => {
                leader.replication.on_transfer(now, &transfer, &mut node.replica);
            }
            (TableSync::Transfer(mut transfer), None) if transfer.term == node.term => {
                if self.is(Mutation::IgnoresNonce) {
                    transfer.intact_at =
                        transfer.intact_at.map(|(_, version)| (node.nonce, version));
                }
                let ends_window = node.replica.receive(&transfer, node.nonce);
                node.start_write(now);
                replies.extend(ends_window.then(|| self.status(state, to, from, transfer.term)));
            }
            (TableSync::Query { term }, None) => replies.push(self.status(state, to, from, term)),
            (TableSync::Fetch { term, position }, None) => {
                let window = node.replica.window(term, position, None).into_iter();
                let reply = |message| Packet { from: to, to: from, nonce: node.nonce, message };
                replies.extend(window.map(TableSync::Transfer).map(reply));
            }
            _ => {}
        }
        self.drive(state)?;
        Ok(replies)
    }

    /// Takes the leader's messages to a voter.
    fn outgoing(state: &mut State, to: u8) -> Vec<Packet> {
        let Some(leader) = &mut state.leader else { return Vec::new() };
        let (from, nonce) = (leader.node, state.nodes[usize::from(leader.node)].nonce);
        let messages = leader.outbox.remove(&to).unwrap_or_default();
        messages.into_iter().map(|message| Packet { from, to, nonce, message }).collect()
    }

    fn deliver_all(&self, state: &mut State, packets: &[Packet]) -> Result<Vec<Packet>, Violation> {
        let mut replies = Vec::new();
        for packet in packets {
            replies.extend(self.deliver(state, packet)?);
        }
        Ok(replies)
    }

    /// The voter acknowledges a heartbeat, and the leader learns which process it runs.
    fn heartbeat(&self, state: &mut State, voter: u8) -> Result<(), Violation> {
        let Some(leader) = &mut state.leader else { return Ok(()) };
        let (me, nonce) = (leader.node, state.nodes[usize::from(voter)].nonce);
        if state.nodes[usize::from(me)].known_nonces.get(&voter) != Some(&nonce) {
            leader.replication.on_restart(id(voter));
        }
        state.node(voter).term = state.term;
        state.learn_process(me, voter);
        state.learn_process(voter, me);
        self.drive(state)
    }

    fn exchange(&self, state: &mut State, voter: u8, writes: bool) -> Result<(), Violation> {
        self.heartbeat(state, voter)?;
        let (now, term) = (state.now, state.term);
        let leader = state.leader.as_ref().expect("there should be a leader").node;
        loop {
            let requests = Self::outgoing(state, voter);
            let mut replies = self.deliver_all(state, &requests)?;
            if writes && state.node(voter).flush(now) {
                replies.push(self.status(state, voter, leader, term));
            }
            if replies.is_empty() {
                return Ok(());
            }
            self.deliver_all(state, &replies)?;
        }
    }

    fn elect(&self, state: &mut State, node: u8, electors: u8) -> Result<(), Violation> {
        state.term += 1;
        let term = state.term;
        for elector in members(electors) {
            state.learn_process(node, elector);
            state.learn_process(elector, node);
            state.node(elector).term = term;
        }
        let replication = Replication::new(term);
        state.leader =
            Some(Leader { node, replication, outbox: BTreeMap::new(), pending: Vec::new() });
        self.drive(state)
    }

    /// Fetches the newest table of the survivors into the rescuer's replica, as `LockService` does.
    fn fetch_for_rescue(
        &self,
        state: &mut State,
        rescuer: u8,
        survivors: u8,
    ) -> Result<(), Violation> {
        state.leader = None;
        let sources = members(survivors).filter(|_| !self.is(Mutation::RescueKeepsOwnTable));
        let mut now = state.now;
        let mut fetch = RescueFetch::new(now, &sources.map(id).collect::<Vec<_>>());
        while !fetch.is_finished(now, &state.node(rescuer).replica) {
            for (to, message) in fetch.poll(now, &state.node(rescuer).replica) {
                let (to, nonce) = (to.as_bytes()[0] - b'a', state.node(rescuer).nonce);
                for reply in self.deliver(state, &Packet { from: rescuer, to, nonce, message })? {
                    match reply.message {
                        TableSync::Status(status) => fetch.on_status(id(to), status),
                        TableSync::Transfer(transfer) => {
                            fetch.on_transfer(now, &transfer, &mut state.node(rescuer).replica);
                        }
                        _ => {}
                    }
                }
            }
            now = now + Duration::from_millis(100);
        }
        let version = |node: u8| state.nodes[usize::from(node)].replica.version();
        match members(survivors).all(|survivor| version(survivor) <= version(rescuer)) {
            true => Ok(()),
            false => Err(OUTDATED_RESCUE),
        }
    }

    fn append(state: &mut State) {
        let leader = state.leader.as_mut().expect("there should be a leader");
        let node = &mut state.nodes[usize::from(leader.node)];
        let (ttl, bound_ms) = (Ttl::Fixed { ms: 60_000 }, 60_000);
        let grant = Grant {
            node: id(0),
            attempt: 1,
            token: state.term,
            ttl,
            bound_ms,
            is_unanchored: false,
        };
        let lock = lock(state.grants_appended);
        leader.pending.push((node.replica.append(state.term, Change::Grant { lock, grant }), lock));
        state.grants_appended += 1;
    }

    /// Returns the elections that `voters` can hold.
    fn elections(voters: u8) -> impl Iterator<Item = (u8, u8)> {
        members(voters).flat_map(move |node| majorities(voters, node).map(move |set| (node, set)))
    }

    fn leader_steps(&self, state: &State, leader: &Leader, steps: &mut Vec<Step>) {
        let node = &state.nodes[usize::from(leader.node)];
        steps.push(Wait);
        steps.extend(leader.replication.is_recovered().then_some(Append));
        for voter in members(state.voters).filter(|&voter| voter != leader.node) {
            steps.push(Exchange(voter));
            if leader.outbox.contains_key(&voter) {
                steps.extend(self.crashes.then_some(Receive(voter)));
                steps.extend(
                    [Delay(voter), Step::DelayReply(voter)].into_iter().filter(|_| self.delays),
                );
            }
        }
        let voters = state.voter_set();
        let quorum = Quorum { me: id(leader.node), voters: &voters };
        let may_change = leader.replication.allows_voter_change(quorum, &node.replica)
            || self.is(Mutation::ChangesVotersFreely);
        if self.voter_changes && may_change {
            steps.extend((0..self.nodes).filter(|&node| node != leader.node).map(ToggleVoter));
        }
        if self.voter_changes
            && state.previous_voters.is_some_and(|voters| voters & 1 << leader.node != 0)
        {
            steps.push(Step::Withdraw);
        }
    }
}

impl System for Cluster {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        let mut disk = StoredTable::default();
        if self.is_in_use {
            disk.version = TableVersion { term: 1, index: 1 };
            disk.table
                .apply(&Change::Flags(TableFlags { has_granted: true, ..TableFlags::default() }));
        }
        let replica = Replica::new(disk.clone());
        let node =
            Node { nonce: 1, term: 1, replica, disk, writing: None, known_nonces: BTreeMap::new() };
        let mut state = State {
            now: Instant::ZERO,
            term: 1,
            nodes: vec![node; self.nodes.into()],
            voters: self.voters,
            version: 1,
            previous_voters: None,
            leader: None,
            delayed: Vec::new(),
            grants_appended: 0,
            relied_on: BTreeSet::new(),
            may_be_incomplete: false,
        };
        for node in 0..self.nodes {
            members(self.voters).for_each(|voter| state.learn_process(node, voter));
        }
        state
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        let mut steps: Vec<Step> =
            Self::elections(state.voters).map(|(node, set)| Elect(node, set)).collect();
        if let Some(voters) = state.previous_voters {
            steps.extend(
                Self::elections(voters).map(|(node, set)| Step::ElectByPrevious(node, set)),
            );
        }
        if let Some(leader) = &state.leader {
            self.leader_steps(state, leader, &mut steps);
        }
        steps.extend((!state.delayed.is_empty()).then_some(Step::Deliver));
        for rescuer in (0..self.nodes).filter(|_| self.rescues) {
            let is_minority = |survivors: &u8| {
                let voters = (survivors | 1 << rescuer) & state.voters;
                survivors & !(state.voters & !(1 << rescuer)) == 0
                    && voters.count_ones() <= state.voters.count_ones() / 2
            };
            let survivors = (0..=state.voters).filter(is_minority);
            steps.extend(survivors.map(|survivors| Rescue(rescuer, survivors)));
        }
        for (index, node) in
            (0..).zip(&state.nodes).filter(|(index, _)| state.voters & 1 << index != 0)
        {
            steps.extend(self.crashes.then_some(Crash(index)));
            steps.extend(node.writing.as_ref().map(|_| Step::FailWrite(index)));
            steps.extend(self.table_losses.then_some(LoseTable(index)));
            steps.extend(self.failed_starts.then_some(Step::CrashDuringStart(index)));
        }
        steps
    }

    fn apply(&self, state: &mut State, step: Step) -> Result<(), Violation> {
        match step {
            Append => Self::append(state),
            Exchange(voter) => self.exchange(state, voter, true)?,
            Receive(voter) => self.exchange(state, voter, false)?,
            Delay(voter) => state.delayed = Self::outgoing(state, voter),
            Step::DelayReply(voter) => {
                let requests = Self::outgoing(state, voter);
                state.delayed = self.deliver_all(state, &requests)?;
            }
            Step::Deliver => {
                let replies = self.deliver_all(state, &state.delayed.clone())?;
                self.deliver_all(state, &replies)?;
            }
            Step::FailWrite(node) => {
                let now = state.now;
                state.node(node).writing = None;
                state.node(node).replica.on_write_completed(now, false);
            }
            Wait => state.now = state.now + WAIT,
            Elect(node, electors) => self.elect(state, node, electors)?,
            Step::ElectByPrevious(node, electors) => {
                state.set_voters(
                    state.previous_voters.expect("a voter change should be unconfirmed"),
                );
                self.elect(state, node, electors)?;
            }
            Crash(node) => state.restart(node),
            LoseTable(node) => {
                state.node(node).disk = match self.is(Mutation::LostTableIsEmpty) {
                    true => StoredTable::default(),
                    false => StoredTable::damaged(),
                };
                state.restart(node);
                state.may_be_incomplete = true;
            }
            ToggleVoter(node) => state.set_voters(state.voters ^ 1 << node),
            Step::Withdraw => state
                .set_voters(state.previous_voters.expect("a voter change should be unconfirmed")),
            Step::CrashDuringStart(node) => {
                let disk = &mut state.node(node).disk;
                if disk.health == ReplicaHealth::Intact {
                    disk.health = ReplicaHealth::Stale;
                }
                state.restart(node);
                state.may_be_incomplete = true;
            }
            Rescue(node, survivors) => {
                self.fetch_for_rescue(state, node, survivors)?;
                if !self.is(Mutation::RescuedTableIsIntact) {
                    let now = state.now + WAIT;
                    state.node(node).replica.set_health(ReplicaHealth::Rescued);
                    state.node(node).flush(now);
                }
                state.set_voters(1 << node);
                (state.previous_voters, state.may_be_incomplete) = (None, true);
                self.elect(state, node, 1 << node)?;
            }
        }
        self.drive(state)?;
        let differ = |left: &Node, right: &Node| {
            left.replica.version() == right.replica.version()
                && !left.replica.table().grants().eq(right.replica.table().grants())
        };
        match state.nodes.iter().any(|left| state.nodes.iter().any(|right| differ(left, right))) {
            true => Err(DIVERGED),
            false => Ok(()),
        }
    }
}

const A: u8 = 0;
const B: u8 = 1;
const C: u8 = 2;
const AB: u8 = 0b011;
const BC: u8 = 0b110;
const ABC: u8 = 0b111;

/// `a` leads, and all replicas are up to date.
const A_LEADS: &[Step] = &[Elect(A, AB), Exchange(B), Exchange(C)];

/// Asserts that the invariants hold to `depth` after `prefix`, and that each mutation loses a grant
/// within that depth.
fn check(name: &str, cluster: &Cluster, prefix: &[&[Step]], depth: usize, mutations: &[Mutation]) {
    let prefix = &prefix.concat();
    Search { name, system: cluster, prefix }.assert_safe(depth);
    for &mutation in mutations {
        let system = &Cluster { mutation: Some(mutation), ..cluster.clone() };
        let name = &format!("{name}, {mutation:?}");
        Search { name, system, prefix }.assert_finds(LOST_GRANT, depth);
    }
}

#[test]
fn committed_grant_survives_crashes() {
    let cluster = Cluster { crashes: true, ..Cluster::new(3, ABC) };
    let mutations = [Mutation::AcknowledgesFromMemory, Mutation::SkipsFetch];
    check("crashes", &cluster, &[A_LEADS, &[Append]], 4, &mutations);
}

/// `a` is elected again, with a grant that no other voter has.
#[test]
fn recovered_grant_is_committed_before_use() {
    let cluster = Cluster { crashes: true, ..Cluster::new(3, ABC) };
    check(
        "write-back",
        &cluster,
        &[A_LEADS, &[Append, Elect(A, AB)]],
        4,
        &[Mutation::SkipsWriteBack],
    );
}

#[test]
fn first_grant_of_a_new_cluster() {
    let cluster = Cluster { is_in_use: false, crashes: true, ..Cluster::new(3, ABC) };
    check("new cluster", &cluster, &[&[Elect(A, AB), Exchange(B), Append]], 4, &[]);
}

/// `b` reported its table to `c` in an earlier term, and has stored a grant since then.
#[test]
fn delayed_status_hides_nothing() {
    let cluster = Cluster { delays: true, ..Cluster::new(3, ABC) };
    let prefix = [Elect(C, BC), Step::DelayReply(B), Elect(A, AB), Exchange(B), Append];
    check("delays", &cluster, &[&prefix], 4, &[Mutation::AcceptsOldStatus]);
}

#[test]
fn lost_table_is_unknown() {
    let cluster = Cluster { table_losses: true, ..Cluster::new(3, ABC) };
    check(
        "lost table",
        &cluster,
        &[A_LEADS, &[Append, Exchange(B)]],
        4,
        &[Mutation::LostTableIsEmpty],
    );
}

/// A transfer that would mark `b` intact at an old version is still in flight when `b` loses its
/// table.
#[test]
fn delayed_transfer_does_not_repair_a_lost_table() {
    let cluster =
        Cluster { is_in_use: false, table_losses: true, delays: true, ..Cluster::new(3, ABC) };
    let first = [Append, Delay(B), Exchange(C), Wait, Exchange(B)];
    let second = [Append, Exchange(B), LoseTable(B)];
    check("delayed transfer", &cluster, &[A_LEADS, &first, &second], 3, &[Mutation::IgnoresNonce]);
}

/// Only `a` and `b` have the grant when `d` joins.
#[test]
fn committed_grant_survives_voter_changes() {
    let cluster = Cluster { voter_changes: true, ..Cluster::new(4, ABC) };
    let prefix = [Append, Exchange(B), ToggleVoter(3)];
    check("voter changes", &cluster, &[A_LEADS, &prefix], 3, &[Mutation::ChangesVotersFreely]);
}

/// Only `a` and `c` have the grant when `c` is removed. `b` alone is in every majority of two, but
/// lacks it.
#[test]
fn table_is_lost_during_a_voter_change() {
    let cluster = Cluster { voter_changes: true, table_losses: true, ..Cluster::new(3, ABC) };
    check("change and loss", &cluster, &[A_LEADS, &[Append, Exchange(C), ToggleVoter(C)]], 4, &[]);
}

#[test]
fn rescue_quarantines() {
    let cluster = Cluster { rescues: true, ..Cluster::new(3, ABC) };
    check("rescue", &cluster, &[A_LEADS, &[Append]], 3, &[Mutation::RescuedTableIsIntact]);
}

/// The standby `d` has never had the table, and `b` may have a grant that only `a` shares.
#[test]
fn rescue_fetches_the_newest_table() {
    let system = &Cluster { rescues: true, crashes: true, ..Cluster::new(4, ABC) };
    let prefix = &[A_LEADS, &[Append, Exchange(B), Elect(B, BC)]].concat();
    Search { name: "rescue by a standby", system, prefix }.assert_safe(3);
    let system = &Cluster { mutation: Some(Mutation::RescueKeepsOwnTable), ..system.clone() };
    Search { name: "rescue without a fetch", system, prefix }.assert_finds(OUTDATED_RESCUE, 1);
}

/// Only `a` still has the grant when `c` is elected without it, and begins a quarantine.
const QUARANTINE: &[Step] = &[Append, Exchange(B), LoseTable(B), Elect(C, BC), Exchange(B), Wait];

#[test]
fn late_table_is_merged() {
    let cluster =
        Cluster { table_losses: true, crashes: true, delays: true, ..Cluster::new(3, ABC) };
    let mutations = [Mutation::LateTableIsIntact, Mutation::SkipsLateFetch];
    check("late table", &cluster, &[A_LEADS, QUARANTINE], 4, &mutations);
}

#[test]
fn late_table_ends_the_quarantine() {
    let cluster = Cluster { table_losses: true, ..Cluster::new(3, ABC) };
    let table_after = |steps: &[Step]| {
        let mut state = cluster.initial();
        for &step in [A_LEADS, QUARANTINE, steps].concat().iter() {
            cluster.apply(&mut state, step).expect("the script should be safe");
        }
        let leader = state.leader.as_ref().expect("there should be a leader").node;
        let table = state.node(leader).replica.table();
        (table.flags().quarantined, table.grants().len())
    };
    assert_eq!(table_after(&[]), (true, 0));
    assert_eq!(table_after(&[Exchange(A)]), (false, 1));
    assert_eq!(table_after(&[LoseTable(A), Exchange(A)]), (true, 0));
    let inherited = [Exchange(B), Elect(B, AB), Exchange(A), Exchange(C)];
    assert_eq!(table_after(&inherited), (true, 0));
}

/// The late voter `a` may be replaced by `d`, whose empty table proves nothing.
#[test]
fn voters_change_during_a_quarantine() {
    let cluster = Cluster { table_losses: true, voter_changes: true, ..Cluster::new(4, ABC) };
    check("late table, new voter", &cluster, &[A_LEADS, QUARANTINE, &[Exchange(B)]], 4, &[]);
}

/// Of five voters, only `a` still has the grant, and `c` needs two more intact tables.
#[test]
fn several_late_tables() {
    let cluster = Cluster { table_losses: true, ..Cluster::new(5, 0b11111) };
    let granted = [Elect(A, ABC), Exchange(B), Exchange(C), Append, Exchange(B), Exchange(C)];
    let lost = [LoseTable(B), LoseTable(C), Elect(C, 0b01110), Exchange(B), Exchange(3), Wait];
    check("five voters", &cluster, &[&granted, &lost], 3, &[Mutation::SkipsLateFetch]);
}

#[test]
fn random_walks() {
    let faults =
        Cluster { crashes: true, delays: true, voter_changes: true, ..Cluster::new(5, ABC) };
    for system in &[
        Cluster { is_in_use: false, ..faults.clone() },
        Cluster { table_losses: true, ..faults.clone() },
        Cluster { failed_starts: true, table_losses: true, ..faults.clone() },
        Cluster { table_losses: true, rescues: true, ..faults.clone() },
        Cluster { table_losses: true, voter_changes: false, voters: 0b11111, ..faults.clone() },
    ] {
        Search { name: "random walks", system, prefix: &[] }.assert_safe_on_walks();
    }
    let system = &Cluster { table_losses: true, ..faults };
    let prefix = &[A_LEADS, QUARANTINE].concat();
    Search { name: "random walks from a quarantine", system, prefix }.assert_safe_on_walks();
}
