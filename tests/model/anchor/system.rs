//! The voters, their clocks and the lock's holder, around the production code.

use core::time::Duration;
use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use ringrift_proto::election::safety::{Core, CoreConfig, Output};
use ringrift_proto::locks::anchor::PromiseReports;
use ringrift_proto::locks::{LeaderContext, LockManager, Replica, Requester, StoredTable, Table};
use ringrift_proto::time::Instant;
use ringrift_wire::{
    LockName, LockOp, LockRequest, LockResult, Message, NodeId, TableVersion, Ttl, Voter, VoterSet,
};
use std::sync::Arc;

use super::{EARLY_EXPIRY, Mutation};
use crate::packet::PRIORITY;
use crate::search::{System, Violation};
use crate::setup::{id, voter_set};

pub const SHORT_TTL: u32 = 4_000;
pub const LONG_TTL: u32 = 15_000;

const START: Instant = Instant::from_nanos(1_000_000_000_000);
const WAITS_MS: [u32; 3] = [300, 1_500, 6_000];

/// At this drift, the fastest clock runs at twice the rate of the slowest.
const DRIFT_PPM: u32 = 333_334;

/// The nodes of the lock's clients. Their clocks are slow.
const HOLDER: u8 = 10;
const WAITER: u8 = 11;

/// A set of nodes, one bit each.
type Nodes = u8;

#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// The first nodes are the voters.
    pub voters: u8,
    pub nodes: u8,
    pub fast_clocks: Nodes,
    pub first_ttl: u32,
    pub has_waiter: bool,
    /// After each step, also check every election that could follow immediately. A random walk
    /// would rarely hold one at the right moment.
    pub looks_ahead: bool,
    pub mutation: Option<Mutation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    Short,
    Long,
}

impl Lease {
    const fn duration(self) -> Duration {
        Duration::from_millis(match self {
            Self::Short => 700,
            Self::Long => 8_000,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// This many milliseconds pass.
    Wait(u32),
    /// The leader's heartbeat reaches these nodes.
    Heartbeat(Lease, Nodes),
    /// The same with a long lease, but the acknowledgements take this many milliseconds.
    SlowHeartbeat(Nodes, u32),
    /// The leader measures this round trip to its quorum, which changes the bound that it needs.
    Congest(u32),
    /// The last heartbeat reaches this node late, perhaps after its sender was deposed.
    Deliver(u8),
    /// As soon as their promises allow, the node's request for votes reaches these voters.
    Campaign(u8, Nodes),
    /// The new leader queries these voters, and may find the changes that were not committed.
    Recover {
        from: Nodes,
        finds_uncommitted: bool,
    },
    /// The leader resigns, and this node is elected by these voters and queries them.
    Failover(u8, Nodes),
    /// The leader's release reaches these nodes.
    Resign(Nodes),
    /// The holder renews with this TTL, or acquires the lock again if it has lost it.
    Renew(u32),
    /// The same, but the response is lost.
    RenewUnanswered(u32),
    /// Changes stop being committed, or are committed again.
    ToggleReplication,
    /// While replication is stalled, the oldest pending change is committed.
    CommitOne,
    Restart(u8),
    /// The node also loses its promise.
    Reboot(u8),
    Invite(u8),
    /// The leader removes this voter, or adds this invited node.
    ToggleVoter(u8),
}

#[derive(Clone, Debug, Hash)]
struct Node {
    core: Core,
    nonce: u64,
    promise_file: Option<Promise>,
}

#[derive(Clone, Debug, Hash)]
struct Leader {
    node: u8,
    since: Instant,
    first_term: u64,
    /// `None` until the table has been recovered.
    manager: Option<LockManager>,
}

#[derive(Clone, Debug, Hash)]
pub struct State {
    /// The true time, which slow clocks show.
    now: Duration,
    nodes: Vec<Node>,
    leader: Option<Leader>,
    /// The sender, its nonce, and the message.
    last_heartbeat: Option<(u8, u64, Message)>,
    /// The latest table and its index, and the same for the committed one.
    table: (Table, u64),
    committed: (Table, u64),
    /// The tables after `committed`, oldest first.
    pending: Vec<(Table, u64)>,
    is_replicating: bool,
    quorum_round_trip: Duration,
    requests_sent: u64,
    token: u64,
    /// The holder's deadline in true time.
    deadline: Duration,
}

fn members(nodes: Nodes) -> impl Iterator<Item = u8> {
    (0..8).filter(move |node| nodes & (1 << node) != 0)
}

impl State {
    fn core(&mut self, node: u8) -> &mut Core {
        &mut self.nodes[usize::from(node)].core
    }

    fn node(&self, node: u8) -> &Node {
        &self.nodes[usize::from(node)]
    }

    /// Completes a node's writes, and returns the messages that it sends.
    fn flush(&mut self, node: u8) -> Vec<(NodeId, Message)> {
        let (node, mut sent) = (&mut self.nodes[usize::from(node)], Vec::new());
        while let Some(output) = node.core.poll_output() {
            match output {
                Output::Send { to, message } => sent.push((to, message)),
                Output::Persist { write_id, write } => {
                    if let Write::Promise(promise) = write {
                        node.promise_file = promise;
                    }
                    node.core.persisted(write_id, true);
                }
            }
        }
        sent
    }
}

impl Cluster {
    pub const fn of(voters: u8) -> Self {
        Self {
            voters,
            nodes: voters,
            fast_clocks: 0,
            first_ttl: SHORT_TTL,
            has_waiter: false,
            looks_ahead: false,
            mutation: None,
        }
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    const fn drift_ppm(&self) -> u32 {
        if self.fast_clocks == 0 { 0 } else { DRIFT_PPM }
    }

    const fn rate(&self, node: u8) -> u32 {
        if self.fast_clocks & (1 << node) == 0 { 1 } else { 2 }
    }

    fn clock(&self, state: &State, node: u8) -> Instant {
        START + state.now * self.rate(node)
    }

    /// Returns the true time at which a node's clock reaches `at`, rounded up.
    fn true_time(&self, node: u8, at: Instant) -> Duration {
        (at.since(START) + Duration::from_nanos(1)) / self.rate(node)
    }

    fn start(&self, node: u8, nonce: u64, restored: Restored) -> Core {
        let (max_lease, drift_ppm) = (Lease::Long.duration(), self.drift_ppm());
        Core::new(CoreConfig { me: id(node), nonce, max_lease, drift_ppm }, restored)
    }

    fn restart(&self, state: &mut State, node: u8, promise: RestoredPromise) {
        let Node { core, nonce, .. } = &mut state.nodes[usize::from(node)];
        let restored = Restored {
            store: core.store_id(),
            record: Some(core.record().clone()),
            promise,
            may_release: true,
        };
        *nonce += 1;
        *core = self.start(node, *nonce, restored);
        self.send(state, node, Nodes::MAX);
    }

    /// Delivers the messages of `from` to `recipients`, and loses the others.
    fn send(&self, state: &mut State, from: u8, recipients: Nodes) {
        for (to, message) in state.flush(from) {
            if let Some(to) = members(recipients).find(|&node| node < self.nodes && id(node) == to)
            {
                self.receive(state, from, state.node(from).nonce, to, &message);
            }
        }
    }

    fn receive(&self, state: &mut State, from: u8, nonce: u64, to: u8, message: &Message) {
        let (now, sender) = (self.clock(state, to), id(from));
        let core = state.core(to);
        match message {
            Message::VoteRequest(request) => _ = core.vote(now, sender, nonce, request),
            Message::VoteReply(reply) => _ = core.on_vote_reply(now, sender, reply),
            Message::Heartbeat(heartbeat) => {
                _ = core.acknowledge(now, sender, nonce, heartbeat, PRIORITY);
            }
            Message::HeartbeatReply(reply) => _ = core.on_heartbeat_reply(sender, reply),
            Message::Release(release) => _ = core.release(now, sender, release),
            _ => unreachable!("the safety core sends nothing else"),
        }
        self.send(state, to, 1 << from);
    }

    fn heartbeat(&self, state: &mut State, leader: u8, lease: Lease, recipients: Nodes) {
        let now = self.clock(state, leader);
        let others: Vec<u8> = (0..self.nodes).filter(|&node| node != leader).collect();
        state.core(leader).set_lease_duration(lease.duration());
        state
            .core(leader)
            .send_heartbeats(now, &others.iter().copied().map(id).collect::<Vec<_>>());
        let nonce = state.node(leader).nonce;
        for (node, (_, message)) in others.into_iter().zip(state.flush(leader)) {
            if recipients & (1 << node) != 0 {
                self.receive(state, leader, nonce, node, &message);
            }
            state.last_heartbeat = Some((leader, nonce, message));
        }
    }

    fn campaign(&self, state: &mut State, candidate: u8, voters: Nodes) {
        let nonce = state.node(candidate).nonce;
        for node in members(voters | 1 << candidate) {
            let now = self.clock(state, node);
            let free_at = state.node(node).core.free_at(now, id(candidate), nonce);
            if now < free_at {
                state.now = self.true_time(node, free_at);
            }
        }
        self.expire_leases(state);
        let now = self.clock(state, candidate);
        let core = state.core(candidate);
        let above_term = core.record().term;
        core.set_lease_duration(Lease::Short.duration());
        core.campaign(now, above_term);
        state.flush(candidate);
        let recipients: Vec<NodeId> = members(voters).map(id).collect();
        state.core(candidate).request_votes(now, &recipients, PRIORITY);
        self.send(state, candidate, voters);
        if let Some(first_term) = state.core(candidate).leading_term()
            && state.leader.as_ref().is_none_or(|leader| leader.node != candidate)
        {
            state.leader = Some(Leader { node: candidate, since: now, first_term, manager: None });
        }
    }

    fn expire_leases(&self, state: &mut State) {
        for node in 0..self.nodes {
            let now = self.clock(state, node);
            state.core(node).expire(now);
            state.flush(node);
        }
        let nodes = &state.nodes;
        state
            .leader
            .take_if(|leader| nodes[usize::from(leader.node)].core.leading_term().is_none());
    }

    /// Returns the age that `voter` reports to the leader, if any.
    fn promise_age(&self, state: &State, leader: &Leader, voter: u8) -> Option<Duration> {
        let core = &state.node(voter).core;
        let promise = core.past_promises().before(
            id(leader.node),
            state.node(leader.node).nonce,
            leader.first_term,
        );
        let Some(promise) = promise else {
            return self
                .is(Mutation::ForgetsPromises)
                .then(|| self.clock(state, voter).since(START));
        };
        Some(self.clock(state, voter).since(promise.made_at))
    }

    fn last_anchor(&self, state: &State, leader: &Leader, reporters: Nodes) -> Option<Instant> {
        let now = self.clock(state, leader.node);
        match self.mutation {
            Some(Mutation::TrustsOwnMemory) => {
                return Some(now - self.promise_age(state, leader, leader.node)?);
            }
            Some(Mutation::SubtractsLease) => {
                let lease = Lease::Short.duration();
                return (self.promise_age(state, leader, leader.node)? >= lease)
                    .then(|| leader.since - lease);
            }
            _ => {}
        }
        let drift_ppm = if self.is(Mutation::OmitsDriftMargin) { 0 } else { self.drift_ppm() };
        let mut reports = PromiseReports::default();
        for voter in members(reporters | 1 << leader.node) {
            if let Some(age) = self.promise_age(state, leader, voter) {
                reports.record(now, id(voter), age, drift_ppm);
            }
        }
        reports.last_anchor(state.node(leader.node).core.voters())
    }

    fn recover(&self, state: &mut State, reporters: Nodes, finds_uncommitted: bool) {
        let mut leader = state.leader.take().expect("there should be a leader");
        if !finds_uncommitted {
            state.table = state.committed.clone();
        }
        // Nothing is answered before the leader's first change is committed.
        state.table.1 += 1;
        state.pending = vec![state.table.clone()];
        let replica = replica(state, leader.first_term);
        let mut manager =
            LockManager::new(leader.since, leader.first_term, self.drift_ppm(), &replica);
        if let Some(last_anchor) = self.last_anchor(state, &leader, reporters) {
            manager.backdate(last_anchor, replica.table());
        }
        leader.manager = Some(manager);
        state.leader = Some(leader);
        self.queue_waiter(state);
    }

    fn queue_waiter(&self, state: &mut State) {
        if self.has_waiter && state.token != 0 {
            self.run_manager(state, Some((WAITER, acquire(SHORT_TTL))), false);
        }
    }

    /// Passes a request or a tick to the lock manager, and commits its changes unless replication is
    /// stalled. The holder receives its responses if `gets_reply`.
    fn run_manager(&self, state: &mut State, mut request: Option<(u8, LockOp)>, gets_reply: bool) {
        let Some(&Leader { node, first_term, manager: Some(_), .. }) = state.leader.as_ref() else {
            return;
        };
        let now = self.clock(state, node);
        let core = &state.node(node).core;
        let lease = core.lease().expect("a leader has a lease");
        let anchor = match (self.mutation, request) {
            (Some(Mutation::ChangesOnlyNewLeader), _)
            | (Some(Mutation::CheckpointsFromPresent), None) => now,
            (Some(Mutation::LowersFromPresent), Some((HOLDER, _))) if !gets_reply => now,
            (Some(Mutation::AnchorsAtLease), _) => lease.sent_at,
            _ => core.anchor().expect("a leader has an anchor"),
        };
        let heartbeat_interval = Duration::from_millis(140);
        loop {
            let mut replica = replica(state, first_term);
            let cx = LeaderContext {
                now,
                unix_ms: 0,
                term: first_term,
                lease_end: lease.ends_at,
                anchor,
                heartbeat_interval,
                lease: Lease::Short.duration(),
                round_trip: Duration::ZERO,
                quorum_round_trip: state.quorum_round_trip,
                commit_index: if self.is(Mutation::TrustsPendingRaise) {
                    u64::MAX
                } else {
                    state.committed.1
                },
                is_stalled: false,
            };
            let manager = state.leader.as_mut().and_then(|leader| leader.manager.as_mut());
            let manager = manager.expect("the table should be recovered");
            if let Some((client, op)) = request.take() {
                state.requests_sent += 1;
                let request = LockRequest {
                    term: first_term,
                    id: state.requests_sent,
                    age_ms: 0,
                    lock: LockName::ANY,
                    attempt: 1,
                    op,
                };
                manager.handle(cx, &mut replica, Requester::local(id(client)), &request);
            }
            manager.tick(cx, &mut replica);
            while manager.poll_event().is_some() {}
            while let Some(response) = manager.poll_response() {
                // The holder gives up on a request that is not answered within the same step.
                let is_received = gets_reply && response.id == state.requests_sent;
                if let LockResult::Granted { token, valid_ms, .. } = response.result
                    && is_received
                {
                    state.token = token;
                    state.deadline =
                        state.deadline.max(state.now + Duration::from_millis(valid_ms.into()));
                }
            }
            state.table = (replica.table().clone(), replica.version().index);
            if state.pending.last().unwrap_or(&state.committed).1 < state.table.1 {
                state.pending.push(state.table.clone());
            }
            if !state.is_replicating || state.committed.1 == state.table.1 {
                return;
            }
            state.committed = state.table.clone();
            state.pending.clear();
        }
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        let Some(Leader { node, manager: Some(manager), .. }) = &state.leader else {
            return Ok(());
        };
        let held = manager.held(&state.table.0).find(|held| held.grant.token == state.token);
        let expires =
            held.map_or(state.now, |held| self.true_time(*node, held.expires).max(state.now));
        if expires < state.deadline { Err(EARLY_EXPIRY) } else { Ok(()) }
    }

    fn fail_over(&self, state: &mut State, candidate: u8, voters: Nodes) {
        if let Some(leader) = state.leader.take() {
            state.core(leader.node).resign();
            self.send(state, leader.node, Nodes::MAX);
        }
        self.campaign(state, candidate, voters);
        if state.leader.is_some() {
            self.recover(state, voters, true);
        }
    }

    /// Returns each voter with each set of others that completes its quorum.
    fn elections(&self, state: &State) -> Vec<(u8, Nodes)> {
        let voters = (0..self.nodes).filter(|&node| state.node(node).core.is_voter());
        voters
            .flat_map(|node| self.quorums(state, node).map(move |others| (node, others)))
            .collect()
    }

    fn look_ahead(&self, state: &State) -> Result<(), Violation> {
        for (candidate, voters) in self.elections(state) {
            let mut next = state.clone();
            self.fail_over(&mut next, candidate, voters);
            self.check(&next)?;
            // The successor may also find only some of the pending changes, or none.
            for table in state.pending.iter().chain([&state.committed]) {
                if table.0 != state.table.0 {
                    let mut next = State { table: table.clone(), ..state.clone() };
                    self.fail_over(&mut next, candidate, voters);
                    self.check(&next)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the sets of other voters that complete a quorum with `node`.
    fn quorums(&self, state: &State, node: u8) -> impl Iterator<Item = Nodes> {
        let voters = state.node(node).core.voters();
        (0..1 << self.nodes).filter(move |&nodes: &Nodes| {
            members(nodes).all(|other| other != node && voters.contains(id(other)))
                && members(nodes).count() + 1 == voters.quorum()
        })
    }
}

/// Removes a voter or adds an invited node. Returns whether the leader's core allowed that.
fn toggle_voter(core: &mut Core, now: Instant, node: u8) -> bool {
    let current = Arc::clone(core.voters());
    let mut voters: Vec<Voter> =
        current.voters().iter().copied().filter(|voter| voter.id != id(node)).collect();
    if !current.contains(id(node))
        && let Some(store) = core.invited_store()
    {
        voters.push(Voter { id: id(node), store, ..voters[0] });
    }
    voters != current.voters() && core.change_voters(now, VoterSet::new(current.id, voters)).is_ok()
}

fn replica(state: &State, term: u64) -> Replica {
    let (table, index) = state.table.clone();
    Replica::new(StoredTable {
        version: TableVersion { term, index },
        table,
        ..StoredTable::default()
    })
}

const fn acquire(ms: u32) -> LockOp {
    LockOp::Acquire { ttl: Ttl::Fixed { ms }, rank: 0, waited_ms: 0, wait_ms: 60_000, job: None }
}

impl System for Cluster {
    type State = State;
    type Step = Step;

    /// Returns a cluster whose first node leads, and has granted the lock.
    fn initial(&self) -> State {
        let node = |node: u8| {
            let nonce = 1;
            let voters = Arc::new(voter_set(0..self.voters));
            let record = Some(VoteRecord { voters, ..VoteRecord::new(Lease::Long.duration()) });
            let restored = Restored {
                store: 1,
                record,
                promise: RestoredPromise::Exact(None),
                may_release: false,
            };
            Node { core: self.start(node, nonce, restored), nonce, promise_file: None }
        };
        let mut state = State {
            now: Duration::ZERO,
            nodes: (0..self.nodes).map(node).collect(),
            leader: None,
            last_heartbeat: None,
            table: Default::default(),
            committed: Default::default(),
            pending: Vec::new(),
            is_replicating: true,
            quorum_round_trip: Duration::ZERO,
            requests_sent: 0,
            token: 0,
            deadline: Duration::ZERO,
        };
        self.campaign(&mut state, 0, (1 << self.voters) - 2);
        self.heartbeat(&mut state, 0, Lease::Short, (1 << self.voters) - 2);
        self.recover(&mut state, 0, false);
        self.run_manager(&mut state, Some((HOLDER, acquire(self.first_ttl))), true);
        assert!(state.deadline > Duration::ZERO, "the lock should be granted");
        self.queue_waiter(&mut state);
        state
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        let mut steps = vec![Step::ToggleReplication];
        steps.extend(WAITS_MS.map(Step::Wait));
        for node in 0..self.nodes {
            steps.push(Step::Restart(node));
            steps.push(Step::Reboot(node));
            steps.extend(
                state
                    .last_heartbeat
                    .as_ref()
                    .filter(|(from, ..)| *from != node)
                    .map(|_| Step::Deliver(node)),
            );
            if state.node(node).core.is_voter() {
                steps.extend(
                    self.quorums(state, node).chain([0]).map(|voters| Step::Campaign(node, voters)),
                );
            }
        }
        if self.looks_ahead {
            steps.extend(
                self.elections(state)
                    .into_iter()
                    .map(|(node, voters)| Step::Failover(node, voters)),
            );
        }
        let Some(leader) = &state.leader else { return steps };
        for nodes in (0..1 << self.nodes).filter(|nodes| nodes & (1 << leader.node) == 0) {
            steps.extend([Lease::Short, Lease::Long].map(|lease| Step::Heartbeat(lease, nodes)));
            steps.push(Step::Resign(nodes));
        }
        if leader.manager.is_none() {
            for from in self.quorums(state, leader.node) {
                steps.extend(
                    [false, true]
                        .map(|finds_uncommitted| Step::Recover { from, finds_uncommitted }),
                );
            }
            return steps;
        }
        steps.extend(
            self.quorums(state, leader.node).map(|nodes| Step::SlowHeartbeat(nodes, 1_500)),
        );
        steps.extend([0, 250, 1_500].map(Step::Congest));
        if !state.pending.is_empty() {
            steps.push(Step::CommitOne);
        }
        steps.extend([SHORT_TTL, LONG_TTL].map(Step::Renew));
        steps.extend([SHORT_TTL, LONG_TTL].map(Step::RenewUnanswered));
        for node in (0..self.nodes).filter(|&node| node != leader.node) {
            let (mut core, now) =
                (state.node(leader.node).core.clone(), self.clock(state, leader.node));
            steps.extend(toggle_voter(&mut core, now, node).then_some(Step::ToggleVoter(node)));
            steps.extend(
                (!state.node(leader.node).core.voters().contains(id(node)))
                    .then_some(Step::Invite(node)),
            );
        }
        steps
    }

    fn apply(&self, state: &mut State, step: Step) -> Result<(), Violation> {
        let leader = state.leader.as_ref().map_or(0, |leader| leader.node);
        match step {
            Step::Wait(ms) => state.now += Duration::from_millis(ms.into()),
            Step::Heartbeat(lease, recipients) => self.heartbeat(state, leader, lease, recipients),
            Step::SlowHeartbeat(recipients, ms) => {
                // The lock manager sees the new anchor only once the time has passed.
                self.heartbeat(state, leader, Lease::Long, recipients);
                state.now += Duration::from_millis(ms.into());
            }
            Step::Congest(ms) => state.quorum_round_trip = Duration::from_millis(ms.into()),
            Step::CommitOne => state.committed = state.pending.remove(0),
            Step::Deliver(to) => {
                let (from, nonce, message) =
                    state.last_heartbeat.clone().expect("a heartbeat should have been sent");
                self.receive(state, from, nonce, to, &message);
            }
            Step::Campaign(candidate, voters) => self.campaign(state, candidate, voters),
            Step::Recover { from, finds_uncommitted } => {
                self.recover(state, from, finds_uncommitted);
            }
            Step::Resign(recipients) => {
                state.core(leader).resign();
                self.send(state, leader, recipients);
            }
            Step::Renew(ms)
                if state
                    .table
                    .0
                    .grant(LockName::ANY)
                    .is_none_or(|grant| grant.token != state.token) =>
            {
                self.run_manager(state, Some((WAITER, LockOp::Release { report: None })), false);
                self.run_manager(state, Some((HOLDER, acquire(ms))), true);
                self.queue_waiter(state);
            }
            Step::Renew(ms) | Step::RenewUnanswered(ms) => {
                let ttl = Some(Ttl::Fixed { ms });
                let op = LockOp::Renew {
                    token: state.token,
                    ttl,
                    worked_ms: 0,
                    yields: false,
                    report: None,
                };
                self.run_manager(state, Some((HOLDER, op)), step == Step::Renew(ms));
            }
            Step::ToggleReplication => state.is_replicating = !state.is_replicating,
            Step::Restart(node) => {
                let promise = RestoredPromise::Exact(state.node(node).promise_file);
                self.restart(state, node, promise);
            }
            Step::Reboot(node) => {
                let promise = RestoredPromise::Unknown { last_possible: self.clock(state, node) };
                self.restart(state, node, promise);
            }
            Step::Invite(node) => state.core(leader).invite(Some(id(node))),
            Step::ToggleVoter(node) => {
                let now = self.clock(state, leader);
                toggle_voter(state.core(leader), now, node);
            }
            Step::Failover(candidate, voters) => self.fail_over(state, candidate, voters),
        }
        self.expire_leases(state);
        self.run_manager(state, None, false);
        if self.looks_ahead && state.now < state.deadline {
            self.look_ahead(state)?;
        }
        self.check(state)
    }
}
