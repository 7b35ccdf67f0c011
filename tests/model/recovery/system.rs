//! The states and steps of the recovery model.

use core::hash::{Hash, Hasher};

use super::{FORGOTTEN_RUN, Mutation, OVERLAP};
use crate::search::{System, Violation};

/// TTLs, in ticks. The quarantine lasts as long as the longest.
pub const SHORT: u8 = 1;
pub const LONG: u8 = 2;

/// How often each kind of event may occur in one history. This makes the state space finite.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Budget {
    pub elections: u8,
    pub grants: u8,
    pub lost_tables: u8,
    pub voter_changes: u8,
    pub rescues: u8,
    pub breaks: u8,
    pub finished_jobs: u8,
}

/// A cluster whose first node has just been elected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recovery {
    pub voters: usize,
    pub standbys: usize,
    pub budget: Budget,
    pub mutation: Option<Mutation>,
}

/// Nodes are identified by their index, and sets of nodes by a bit mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A voter is elected, and recovers the table from this set of voters.
    Elect(usize, u8),
    /// The leader brings a voter up to date.
    Replicate(usize),
    /// The leader reads the table of a voter that missed the recovery.
    Read(usize),
    LoseTable(usize),
    /// The leader adds or removes a voter.
    ToggleVoter(usize),
    /// A node makes itself the only voter. Only this set of voters survives.
    Rescue(usize, u8),
    /// The leader grants the lock to a new client, which does not know that yet.
    Grant,
    /// The client with this token asks for this TTL, by retrying its acquire or by renewing.
    Request(usize, u8),
    /// The recorded holder stops and releases the lock.
    Release,
    /// The holder reports that its job has finished, and releases the lock.
    Finish,
    /// The recorded holder's machine is powered off, and `locks break` shows its token.
    ShowDeadHolder,
    /// The operator confirms `locks break`.
    Break,
    Tick,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Grant {
    token: usize,
    bound: u8,
}

/// Tables are ordered by version, which is the term and then the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Table {
    term: u8,
    index: u8,
    grant: Option<Grant>,
    is_quarantined: bool,
    has_run: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Health {
    #[default]
    Intact,
    Lost,
    Rescued,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    table: Table,
    health: Health,
    is_voter: bool,
    is_leader: bool,
    /// The highest index of this leadership that the node has stored.
    match_index: u8,
    /// Whether the leader must read this table before overwriting it.
    is_unread: bool,
}

/// Hashes equally under any renaming of the nodes.
#[derive(Clone, Debug)]
struct Nodes(Vec<Node>);

impl Hash for Nodes {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        sorted.hash(hasher);
    }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct Lease {
    ticks_left: u8,
    /// Responses wait until this index is committed.
    index: u8,
    accepts_retry: bool,
    was_renewed: bool,
}

/// A quarantine that may end early.
#[derive(Clone, Copy, Debug, Hash)]
struct LateMerge {
    /// How many more intact tables make a majority of the voters at the election.
    missing: usize,
    /// The newest table so far, as it was before this leadership.
    newest: Table,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct Leadership {
    lease: Lease,
    quarantine_left: u8,
    late_merge: Option<LateMerge>,
    /// The voters may change once this index is committed.
    barrier: u8,
    /// The report of the job is acknowledged once this index is committed.
    report_index: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Client {
    Acquiring,
    Working { ticks_left: u8 },
    Stopped,
}

#[derive(Clone, Debug, Hash)]
pub struct State {
    nodes: Nodes,
    term: u8,
    leadership: Leadership,
    /// Indexed by token.
    clients: Vec<Client>,
    /// The token that `locks break` has shown.
    shown_token: Option<usize>,
    /// Whether a finished run was acknowledged, and no documented exception has lost it since.
    must_remember_run: bool,
    budget: Budget,
}

fn members(mask: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |node| mask & (1 << node) != 0)
}

impl State {
    fn leader(&self) -> Option<usize> {
        self.nodes.0.iter().position(|node| node.is_leader)
    }

    fn table(&self) -> Table {
        self.nodes.0[self.leader().expect("the step needs a leader")].table
    }

    fn voter_mask(&self) -> u8 {
        self.nodes.0.iter().rfold(0, |mask, node| mask << 1 | u8::from(node.is_voter))
    }

    fn quorum(&self) -> usize {
        self.voter_mask().count_ones() as usize / 2 + 1
    }

    fn is_committed(&self, index: u8) -> bool {
        let voters = self.nodes.0.iter().filter(|node| node.is_voter);
        voters.filter(|voter| voter.match_index >= index).count() >= self.quorum()
    }

    /// Changes the leader's table, and returns the new index.
    fn append(&mut self, change: impl FnOnce(&mut Table)) -> u8 {
        let leader = self.leader().expect("the step needs a leader");
        let node = &mut self.nodes.0[leader];
        change(&mut node.table);
        node.table.term = self.term;
        node.table.index += 1;
        node.match_index = node.table.index;
        node.table.index
    }

    fn record_grant(&mut self, grant: Grant, accepts_retry: bool) {
        let index = self.append(|table| table.grant = Some(grant));
        self.leadership.lease =
            Lease { ticks_left: grant.bound, index, accepts_retry, was_renewed: false };
    }

    fn revoke(&mut self) {
        self.append(|table| table.grant = None);
        self.leadership.lease = Lease::default();
    }

    fn stop_recorded_holder(&mut self) -> usize {
        let token = self.table().grant.expect("the step needs a grant").token;
        self.clients[token] = Client::Stopped;
        token
    }

    fn end_quarantine(&mut self) {
        self.append(|table| table.is_quarantined = false);
        self.leadership.quarantine_left = 0;
        self.leadership.late_merge = None;
        self.nodes.0.iter_mut().for_each(|node| node.is_unread = false);
    }

    fn depose_leader(&mut self) {
        self.leadership = Leadership::default();
        for node in &mut self.nodes.0 {
            (node.is_leader, node.match_index, node.is_unread) = (false, 0, false);
        }
    }

    /// Renumbers the indexes from 0. Only their order matters, so this merges equivalent states.
    fn compact_indexes(&mut self) {
        let Leadership { lease, late_merge, barrier, report_index, .. } = &mut self.leadership;
        if self.budget.voter_changes == 0 {
            *barrier = 0;
        }
        let nodes = self.nodes.0.iter_mut();
        let indexes: Vec<&mut u8> = nodes
            .flat_map(|node| [&mut node.table.index, &mut node.match_index])
            .chain([&mut lease.index, barrier])
            .chain(late_merge.as_mut().map(|merge| &mut merge.newest.index))
            .chain(report_index.as_mut())
            .collect();
        // Index 0 means that nothing is stored, so it always keeps its number.
        let used = indexes.iter().fold(1u64, |used, index| used | 1 << **index);
        for index in indexes {
            *index = (used & ((1 << *index) - 1)).count_ones() as u8;
        }
    }

    /// Returns whether the leader adopts this client when it renews (rule 10). The settling period
    /// is taken to be the first tick of a quarantine.
    fn adopts(&self, token: usize) -> bool {
        self.leadership.quarantine_left == LONG
            && self.table().grant.is_none_or(|grant| grant.token < token)
    }
}

impl Recovery {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn elect(&self, state: &mut State, leader: usize, responders: u8) {
        state.depose_leader();
        state.term += 1;
        let nodes: Vec<Node> = members(responders).map(|node| state.nodes.0[node]).collect();
        let count = |health| nodes.iter().filter(|node| node.health == health).count();
        let recovered = nodes.iter().map(|node| node.table).max().unwrap_or_default();
        let missing = state.quorum().saturating_sub(count(Health::Intact));
        let follows_rescue = count(Health::Rescued) > 0;
        let is_quarantined = recovered.is_quarantined || follows_rescue || missing > 0;

        let node = &mut state.nodes.0[leader];
        (node.table, node.health, node.is_leader) = (recovered, Health::Intact, true);
        let index = state.append(|table| table.is_quarantined = is_quarantined);
        state.leadership.barrier = index;
        if let Some(grant) = recovered.grant {
            state.leadership.lease = Lease {
                ticks_left: grant.bound,
                index,
                accepts_retry: !is_quarantined,
                was_renewed: false,
            };
        }
        if !is_quarantined {
            return;
        }
        state.leadership.quarantine_left = LONG;
        if follows_rescue {
            if self.has(Mutation::EndsAfterRescue) {
                state.end_quarantine();
            }
        } else if recovered.is_quarantined {
            if self.has(Mutation::EndsInheritedQuarantine) && missing == 0 {
                state.end_quarantine();
            }
        } else {
            state.leadership.late_merge = Some(LateMerge { missing, newest: recovered });
            for late in members(state.voter_mask() & !responders) {
                state.nodes.0[late].is_unread = true;
            }
        }
    }

    fn read(&self, state: &mut State, late: usize) {
        state.nodes.0[late].is_unread = false;
        let Node { table, health, .. } = state.nodes.0[late];
        let Some(mut merge) = state.leadership.late_merge else { return };
        if health != Health::Intact && !self.has(Mutation::CountsLostTable) {
            return;
        }
        merge.missing -= 1;
        merge.newest = merge.newest.max(table);
        if self.has(Mutation::OverwritesBeforeReading) && table.term == state.term {
            merge.newest.is_quarantined = false;
        }
        if merge.newest.has_run && !state.table().has_run && !self.has(Mutation::MergesNoRuns) {
            state.append(|table| table.has_run = true);
        }
        state.leadership.late_merge = (merge.missing > 0).then_some(merge);
        if merge.missing > 0
            || (merge.newest.is_quarantined && !self.has(Mutation::IgnoresMergedQuarantine))
        {
            return;
        }
        if let Some(grant) = merge.newest.grant {
            self.merge_grant(state, grant);
        }
        state.end_quarantine();
    }

    /// Merges a grant from the newest table of an intact majority.
    fn merge_grant(&self, state: &mut State, merged: Grant) {
        let mut bound = merged.bound;
        match state.table().grant {
            Some(own) if own.token == merged.token => {
                if self.has(Mutation::KeepsKnownGrant) {
                    return;
                }
                bound = bound.max(own.bound);
            }
            Some(own)
                if own.token > merged.token
                    && (state.leadership.lease.was_renewed
                        || self.has(Mutation::HigherTokenWins)) =>
            {
                return;
            }
            _ => {}
        }
        state.record_grant(Grant { bound, ..merged }, false);
        if self.has(Mutation::MergesWithoutFullTtl) {
            state.leadership.lease.ticks_left = SHORT;
        }
    }

    fn rescue(&self, state: &mut State, rescuer: usize, survivors: u8) {
        state.depose_leader();
        let tables = || members(survivors | 1 << rescuer).map(|node| state.nodes.0[node].table);
        let newest = tables().max().unwrap_or_default();
        // A table that was recovered under a quarantine is newer, but may know less.
        state.must_remember_run &= tables().any(|table| table.has_run) && !newest.is_quarantined;
        state.nodes.0.iter_mut().for_each(|node| node.is_voter = false);
        let node = &mut state.nodes.0[rescuer];
        (node.is_voter, node.health) = (true, Health::Rescued);
        if !self.has(Mutation::RescueKeepsOwnTable) {
            node.table = newest;
        }
    }

    fn request(state: &mut State, token: usize, ttl: u8) -> Result<(), Violation> {
        if state.table().grant.is_none_or(|grant| grant.token != token) {
            state.record_grant(Grant { token, bound: ttl }, false);
        } else if state.table().grant.is_some_and(|grant| grant.bound < ttl) {
            state.leadership.lease.index =
                state.append(|table| table.grant = Some(Grant { token, bound: ttl }));
        }
        let lease = &mut state.leadership.lease;
        lease.ticks_left = lease.ticks_left.max(ttl);
        let mut ticks_left = ttl;
        if let Client::Working { ticks_left: previous } = state.clients[token] {
            lease.was_renewed = true;
            ticks_left = ticks_left.max(previous);
        }
        if !state.is_committed(state.leadership.lease.index) {
            return Ok(());
        }
        if state.clients[token] == Client::Acquiring {
            if state.clients.iter().any(|client| matches!(client, Client::Working { .. })) {
                return Err(OVERLAP);
            }
            if state.must_remember_run && !state.table().has_run {
                return Err(FORGOTTEN_RUN);
            }
        }
        state.clients[token] = Client::Working { ticks_left };
        Ok(())
    }

    fn tick(&self, state: &mut State) {
        for client in &mut state.clients {
            *client = match *client {
                Client::Working { ticks_left: 1 } => Client::Stopped,
                Client::Working { ticks_left } => Client::Working { ticks_left: ticks_left - 1 },
                other => other,
            };
        }
        match state.leadership.lease.ticks_left {
            0 => {}
            1 => state.revoke(),
            _ => state.leadership.lease.ticks_left -= 1,
        }
        match state.leadership.quarantine_left {
            0 => {}
            1 => {
                // A quarantine that runs its course outlasts lost grants, but not lost runs.
                state.must_remember_run &= state.budget.lost_tables == self.budget.lost_tables;
                state.end_quarantine();
            }
            _ => state.leadership.quarantine_left -= 1,
        }
    }

    fn fault_steps(state: &State) -> Vec<Step> {
        let voters = state.voter_mask();
        let is_quorum = |mask: u8| mask.count_ones() as usize >= state.quorum();
        let mut steps = Vec::new();
        for mask in (0..=voters).filter(|mask| mask & !voters == 0) {
            if is_quorum(mask) && state.budget.elections > 0 {
                steps.extend(members(mask).map(|leader| Step::Elect(leader, mask)));
            } else if !is_quorum(mask) && state.budget.rescues > 0 {
                let rescuers = members(mask | !voters).filter(|&node| node < state.nodes.0.len());
                steps.extend(rescuers.map(|rescuer| Step::Rescue(rescuer, mask)));
            }
        }
        if state.budget.lost_tables > 0 {
            steps.extend(members(voters).map(Step::LoseTable));
        }
        steps
    }

    fn replication_steps(&self, state: &State) -> Vec<Step> {
        let may_change =
            state.budget.voter_changes > 0 && state.is_committed(state.leadership.barrier);
        let mut steps = Vec::new();
        for (index, node) in state.nodes.0.iter().enumerate().filter(|(_, node)| !node.is_leader) {
            let may_overwrite = !node.is_unread || self.has(Mutation::OverwritesBeforeReading);
            if node.is_voter && node.table != state.table() && may_overwrite {
                steps.push(Step::Replicate(index));
            }
            if node.is_voter && node.is_unread {
                steps.push(Step::Read(index));
            }
            if may_change {
                steps.push(Step::ToggleVoter(index));
            }
        }
        steps
    }

    fn lock_steps(state: &State) -> Vec<Step> {
        let Table { grant, is_quarantined, .. } = state.table();
        let mut steps = vec![Step::Tick];
        for (token, client) in state.clients.iter().enumerate() {
            let is_recorded = grant.is_some_and(|grant| grant.token == token);
            match client {
                Client::Acquiring if is_recorded && state.leadership.lease.accepts_retry => {
                    steps.push(Step::Request(token, SHORT));
                }
                Client::Working { .. } if is_recorded || state.adopts(token) => {
                    steps.extend([Step::Request(token, SHORT), Step::Request(token, LONG)]);
                    if is_recorded && state.budget.finished_jobs > 0 {
                        steps.push(Step::Finish);
                    }
                }
                _ => {}
            }
        }
        if grant.is_some() {
            steps.push(Step::Release);
            match state.shown_token {
                Some(_) => steps.push(Step::Break),
                None if state.budget.breaks > 0 => steps.push(Step::ShowDeadHolder),
                None => {}
            }
        } else if !is_quarantined && state.budget.grants > 0 {
            steps.push(Step::Grant);
        }
        steps
    }
}

impl System for Recovery {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        let node = |index| Node { is_voter: index < self.voters, ..Node::default() };
        let mut state = State {
            nodes: Nodes((0..self.voters + self.standbys).map(node).collect()),
            term: 0,
            leadership: Leadership::default(),
            clients: Vec::new(),
            shown_token: None,
            must_remember_run: false,
            budget: self.budget,
        };
        let voters = state.voter_mask();
        self.elect(&mut state, 0, voters);
        state
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        // An invariant can only be violated when a client starts its work.
        if state.budget.grants == 0 && !state.clients.contains(&Client::Acquiring) {
            return Vec::new();
        }
        let mut steps = Self::fault_steps(state);
        if state.leader().is_some() {
            steps.extend(self.replication_steps(state));
            steps.extend(Self::lock_steps(state));
        }
        steps
    }

    fn apply(&self, state: &mut State, step: Step) -> Result<(), Violation> {
        match step {
            Step::Elect(leader, responders) => {
                state.budget.elections -= 1;
                self.elect(state, leader, responders);
            }
            Step::Replicate(voter) => {
                let table = state.table();
                let node = &mut state.nodes.0[voter];
                (node.table, node.health, node.match_index) = (table, Health::Intact, table.index);
            }
            Step::Read(late) => self.read(state, late),
            Step::LoseTable(voter) => {
                state.budget.lost_tables -= 1;
                if state.nodes.0[voter].is_leader {
                    state.depose_leader();
                }
                let node = &mut state.nodes.0[voter];
                (node.table, node.health) = (Table::default(), Health::Lost);
            }
            Step::ToggleVoter(index) => {
                state.budget.voter_changes -= 1;
                state.leadership.barrier = state.table().index;
                let node = &mut state.nodes.0[index];
                node.is_voter = !node.is_voter;
                node.is_unread |= node.is_voter && self.has(Mutation::CountsNewVoter);
            }
            Step::Rescue(rescuer, survivors) => {
                state.budget.rescues -= 1;
                self.rescue(state, rescuer, survivors);
            }
            Step::Grant => {
                state.budget.grants -= 1;
                state.record_grant(Grant { token: state.clients.len(), bound: SHORT }, true);
                state.clients.push(Client::Acquiring);
            }
            Step::Request(token, ttl) => Self::request(state, token, ttl)?,
            Step::Release => {
                state.stop_recorded_holder();
                state.revoke();
            }
            Step::Finish => {
                state.budget.finished_jobs -= 1;
                state.stop_recorded_holder();
                state.leadership.report_index = Some(state.append(|table| table.has_run = true));
                state.revoke();
            }
            Step::ShowDeadHolder => {
                state.budget.breaks -= 1;
                state.shown_token = Some(state.stop_recorded_holder());
            }
            Step::Break => {
                let holder = state.table().grant.map(|grant| grant.token);
                if state.shown_token.take() == holder || self.has(Mutation::BreaksAnyToken) {
                    state.revoke();
                }
            }
            Step::Tick => self.tick(state),
        }
        if state.leadership.report_index.is_some_and(|index| state.is_committed(index)) {
            state.leadership.report_index = None;
            state.must_remember_run = true;
        }
        state.compact_indexes();
        Ok(())
    }
}
