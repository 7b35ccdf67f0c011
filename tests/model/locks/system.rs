//! The clients, the network and the succession of leaders around the production lock manager.

use core::cell::RefCell;
use core::time::Duration;
use ringrift_client::attempt::Attempt;
use ringrift_proto::locks::{
    LeaderContext, LockManager, MissedChanges, Replica, Requester, STALE_AFTER, StoredTable, Table,
};
use ringrift_proto::time::Instant;
use ringrift_wire::{
    Change, Grant, Invocation, JobKey, LockName, LockOp, LockRequest, LockResult, Outcome, Report,
    TableFlags, TableVersion, Ttl, UserName,
};
use std::collections::{BTreeMap, BTreeSet};

use super::late_table::missed_changes;
use super::{Mutation, OVERLAP, REPEATED_JOB, TOKEN_ORDER};
use crate::search::{System, Violation};
use crate::setup::id;

const LOCK: LockName = LockName::ANY;
const START: Instant = Instant::from_nanos(1_000_000_000_000);
const UNIX_MS: u64 = 1_765_000_000_000;

/// Less than the shortest TTL.
const TICK: Duration = Duration::from_millis(1_500);

/// At this drift, the fastest clock runs at twice the rate of the slowest.
const DRIFT_PPM: u32 = 333_334;

/// The operator's requests come from this node.
const OPERATOR: u8 = 7;

/// A program that wants the lock.
#[derive(Clone, Debug)]
pub struct Client {
    pub node: u8,
    pub attempt: u64,
    /// The client acquires with the first TTL and renews with any of them.
    pub ttls: Vec<Ttl>,
    pub job: Option<Invocation>,
}

impl Client {
    /// Every client uses the same attempt ID, as programs with a fixed random seed would.
    pub fn new(node: u8, ttls: &[Ttl]) -> Self {
        Self { node, attempt: 42, ttls: ttls.to_vec(), job: None }
    }

    pub fn job(self, retry: bool, force: bool) -> Self {
        // All invocations count as the same run, however far the clocks drift apart.
        let (user, within_ms) = (UserName::ROOT, 86_400_000);
        Self { job: Some(Invocation { user, due_ms: UNIX_MS, within_ms, force, retry }), ..self }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Locks {
    pub clients: Vec<Client>,
    /// The values of `election.lease`, in seconds, starting with the first.
    pub leases: Vec<u64>,
    /// The leaders' clocks run twice as fast as the clients'.
    pub drift: bool,
    /// A leader recovers an outdated table, and only waits out the settling period. That covers no
    /// TTL longer than the period.
    pub settling: bool,
    /// An operator moves, watches and breaks the lock, forgets its job, and rescues the cluster.
    pub operator: bool,
    /// A leader recovers an outdated table, and merges the newest one later.
    pub table_losses: bool,
    pub mutation: Option<Mutation>,
    /// The kinds of message that have reached a lock manager.
    pub coverage: RefCell<BTreeSet<&'static str>>,
}

/// A client's next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    TryAcquire,
    Acquire,
    /// Its connection closes while it waits.
    Withdraw,
    GiveUp,
    /// Renews with the TTL at this index.
    Renew(usize),
    /// Its job ends, and it reports that with a renewal, even after the lock has lapsed.
    RenewFinished,
    ReleaseFinished,
    /// It stops its work and releases the lock without a report.
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Call(usize, Call),
    /// The network holds back the client's next request.
    DelayRequest(usize),
    /// The network holds back the next grant to the client.
    DelayGrant(usize),
    /// The client's node sends its last request of this kind again, to the current leader.
    Retransmit(usize, Call),
    /// The first transmission of that request arrives, perhaps for a second time.
    Deliver(usize, Call),
    /// The grant that was held back arrives.
    Receive(usize),
    /// Changes stop being committed, or are committed again.
    ToggleReplication,
    Tick,
    /// Time advances to the moment at which the leader stops protecting a holder.
    Expire,
    /// Another leader takes over, and recovers this many of the uncommitted changes.
    Elect(usize),
    /// The next leader has an outdated table, and begins a settling period.
    Settle,
    SetLease(u64),
    Move(usize),
    Watch,
    /// The next leader has an outdated table.
    Rescue,
    EndQuarantine,
    /// The next leader recovers an older table, and a voter with the committed one is late.
    LoseTables(OlderTable),
    /// The leader reads the late voter's table.
    MergeLateTable,
    /// The client's machine is powered off, and `locks break` shows its token.
    PowerOff(usize),
    /// The operator confirms `locks break`, once the leader has seen no renewal for long enough.
    Break,
    ForgetJob,
    /// The client renews at the previous leader, which responds only under a mutation.
    RenewAtDeposed(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderTable {
    /// It lacks the latest commit.
    Lagging,
    /// It is that of an earlier leader, with changes that were never committed.
    Diverged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Waiting,
    /// It works for as long as its attempt holds the lock.
    Started(u64),
    /// Its job has finished, but it has not released the lock.
    Finished,
    Gone,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Request {
    id: u64,
    term: u64,
    op: LockOp,
    /// On the client's clock.
    sent_at: Duration,
}

#[derive(Clone, Debug, Hash)]
struct ClientState {
    attempt: Attempt,
    phase: Phase,
    /// Its process outlives the release. Only a mutation releases in that case.
    is_unkillable: bool,
    requests: BTreeMap<Call, Request>,
    requests_sent: u64,
    delays_request: bool,
    delays_grant: bool,
    /// The send time, token and duration of a delayed grant.
    delayed_grant: Option<(Duration, u64, Duration)>,
}

#[derive(Clone, Debug, Hash)]
pub struct State {
    now: Instant,
    term: u64,
    lease: Duration,
    manager: Box<LockManager>,
    deposed: Option<Box<Self>>,
    /// The leader's table, and its index.
    table: Table,
    index: u64,
    /// The table that is committed, and the changes that lead from there to the leader's.
    committed: Table,
    uncommitted: Vec<Change>,
    is_replicating: bool,
    /// The table of a lagging replica, or `None` once a leader has recovered it.
    outdated_table: Option<Table>,
    /// The table of the last leader whose changes were not all recovered.
    diverged_table: Option<Table>,
    /// What the leader will learn from the late voter, and whether runs may be forgotten even so.
    late_table: Option<(MissedChanges, bool)>,
    /// The token that `locks break` has shown.
    shown_token: Option<u64>,
    clients: Vec<ClientState>,
    /// The highest token that a leader has issued, and the highest with which a client has started.
    highest_issued_token: u64,
    highest_started_token: u64,
    /// The value of `highest_issued_token` when a leader first confirmed that the job had finished.
    token_at_finish: Option<u64>,
    /// A rescue, an outdated table or an operator may have lost the job's history.
    may_forget_runs: bool,
}

/// Names each kind of message, for coverage. A new operation causes a compile error here, as a
/// reminder that the model must generate it.
const fn op_kind(op: &LockOp) -> &'static str {
    match op {
        LockOp::Acquire { job: Some(_), .. } => "acquire a job",
        LockOp::Acquire { wait_ms: 0, .. } => "acquire without waiting",
        LockOp::Acquire { .. } => "acquire",
        LockOp::Renew { report: None, .. } => "renew",
        LockOp::Renew { report: Some(_), .. } => "renew with a report",
        LockOp::Release { report: None } => "release",
        LockOp::Release { report: Some(_) } => "release with a report",
        LockOp::Withdraw => "withdraw",
        LockOp::Reacquire { .. } => "reacquire",
        LockOp::Handover { .. } => "move",
        LockOp::Watch { .. } => "watch",
        LockOp::EndQuarantine => "end the quarantine",
        LockOp::Break { .. } => "break",
        LockOp::ForgetJob { .. } => "forget a job",
        LockOp::Reserved => panic!("no client sends a reserved operation"),
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).expect("less than 49 days")
}

impl State {
    fn set_flags(&mut self, flags: TableFlags) {
        self.table.apply(&Change::Flags(flags));
        self.uncommitted.push(Change::Flags(flags));
        self.index += 1;
    }

    fn replica(&self) -> Replica {
        let version = TableVersion { term: self.term, index: self.index };
        Replica::new(StoredTable { version, table: self.table.clone(), ..StoredTable::default() })
    }

    /// Returns the table of a replica that has the first `count` uncommitted changes.
    fn recovered(&self, count: usize) -> Table {
        let mut table = self.committed.clone();
        self.uncommitted[..count].iter().for_each(|change| table.apply(change));
        table
    }

    fn older_table(&self, older: OlderTable) -> Option<&Table> {
        match older {
            OlderTable::Lagging => self.outdated_table.as_ref(),
            OlderTable::Diverged => self.diverged_table.as_ref(),
        }
    }

    fn unix_ms(&self) -> u64 {
        UNIX_MS + u64::from(millis(self.now.since(START)))
    }

    fn next_expiry(&self) -> Option<Instant> {
        let times = [
            self.manager.held(&self.table).next().map(|status| status.expires),
            self.manager.settling_until(&self.table),
            self.manager.quarantined_until(&self.table),
        ];
        times.into_iter().flatten().filter(|&at| at > self.now).min()
    }
}

impl Locks {
    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    const fn keeps_older_tables(&self) -> bool {
        self.operator || self.table_losses || self.settling
    }

    fn drift_ppm(&self) -> u32 {
        if self.drift && !self.is(Mutation::IgnoresDrift) { DRIFT_PPM } else { 0 }
    }

    fn client_clock(&self, state: &State) -> Duration {
        state.now.since(START) / if self.drift { 2 } else { 1 }
    }

    /// Returns the term to pass to the lock manager.
    fn manager_term(&self, term: u64) -> u64 {
        if self.is(Mutation::TokensIgnoreTerm) { 1 } else { term }
    }

    fn holds(&self, state: &State, client: &ClientState) -> bool {
        let mut attempt = client.attempt;
        attempt.held(self.client_clock(state)).is_some()
    }

    fn is_working(&self, state: &State, client: &ClientState) -> bool {
        (matches!(client.phase, Phase::Started(_)) || client.is_unkillable)
            && self.holds(state, client)
    }

    fn calls(&self, state: &State, index: usize) -> Vec<Call> {
        let (config, client) = (&self.clients[index], &state.clients[index]);
        let is_job = config.job.is_some();
        let mut calls = Vec::new();
        match client.phase {
            Phase::Waiting => {
                calls.extend([Call::TryAcquire, Call::Acquire]);
                if client.requests_sent > 0 {
                    calls.extend([Call::GiveUp, Call::Withdraw]);
                }
            }
            Phase::Started(_) => {
                if self.holds(state, client) {
                    calls.extend((0..config.ttls.len()).map(Call::Renew));
                }
                calls.push(Call::Release);
                calls.extend(is_job.then_some(Call::RenewFinished));
                calls.extend(is_job.then_some(Call::ReleaseFinished));
            }
            Phase::Finished => calls.push(Call::ReleaseFinished),
            Phase::Gone => {}
        }
        calls
    }

    /// Issues a request without transmitting it.
    fn issue(&self, state: &mut State, index: usize, call: Call) {
        let (sent_at, term) = (self.client_clock(state), state.term);
        let (config, client) = (&self.clients[index], &mut state.clients[index]);
        let report = |outcome| Some(Report { outcome, exit_status: Some(0), duration_ms: 0 });
        let acquire = |wait_ms| {
            let (ttl, waited_ms) = (config.ttls[0], millis(sent_at).into());
            LockOp::Acquire { ttl, rank: 0, waited_ms, wait_ms, job: config.job }
        };
        let token = if let Phase::Started(token) = client.phase { token } else { 0 };
        let renew = |ttl, report| LockOp::Renew { token, ttl, worked_ms: 0, yields: false, report };
        let (op, phase) = match call {
            Call::TryAcquire => (acquire(0), client.phase),
            Call::Acquire => (acquire(60_000), client.phase),
            Call::Withdraw => (LockOp::Withdraw, client.phase),
            Call::GiveUp => {
                let report = config.job.and(report(Outcome::NotStarted));
                (LockOp::Release { report }, Phase::Gone)
            }
            Call::Renew(ttl) => (renew(Some(config.ttls[ttl]), None), client.phase),
            Call::RenewFinished => (renew(None, report(Outcome::Finished)), Phase::Finished),
            Call::ReleaseFinished => {
                (LockOp::Release { report: report(Outcome::Finished) }, Phase::Gone)
            }
            Call::Release => (LockOp::Release { report: None }, Phase::Gone),
        };
        client.is_unkillable = call == Call::Release && self.is(Mutation::ReleasesUnkillable);
        client.phase = phase;
        client.requests_sent += 1;
        // The low three bits of the request ID hold the client's index, for `respond`.
        let id = client.requests_sent * 8 + index as u64;
        client.requests.insert(call, Request { id, term, op, sent_at });
    }

    /// Delivers a client's request to the leader.
    fn transmit(
        &self,
        state: &mut State,
        index: usize,
        call: Call,
        is_retransmission: bool,
    ) -> Result<(), Violation> {
        let config = &self.clients[index];
        let Request { id: request_id, term, op, sent_at } = state.clients[index].requests[&call];
        let (term, age_ms) = match is_retransmission {
            true => (state.term, millis(self.client_clock(state) - sent_at)),
            false => (term, 0),
        };
        let (term, attempt) = (self.manager_term(term), config.attempt);
        let mut request = LockRequest { term, id: request_id, age_ms, lock: LOCK, attempt, op };
        let mut from = Requester::local(id(config.node));
        let is_late = !self.holds(state, &state.clients[index]);
        if is_late && matches!(call, Call::RenewFinished | Call::ReleaseFinished) {
            self.coverage.borrow_mut().insert("late report");
        }
        self.mutate(state, &mut from, &mut request);
        self.run_manager(state, Some((from, request)))
    }

    /// Applies the mutations that concern a request.
    fn mutate(&self, state: &mut State, from: &mut Requester, request: &mut LockRequest) {
        let (grant, flags) = (state.table.grant(LOCK), state.table.flags());
        match (self.mutation, &mut request.op, grant) {
            (Some(Mutation::IgnoresNode), ..) => from.node = id(0),
            (Some(Mutation::IgnoresAttempt), ..) => request.attempt = 0,
            (Some(Mutation::ReportReleases), LockOp::Release { report: Some(_) }, Some(grant)) => {
                (from.node, request.attempt) = (grant.node, grant.attempt);
            }
            (
                Some(Mutation::ReportEndsGracePeriod),
                LockOp::Renew { report: Some(_), .. },
                None,
            ) => {
                state.set_flags(TableFlags { settling: false, ..flags });
            }
            _ => {}
        }
    }

    /// Passes a request or a tick to the lock manager, commits its changes unless replication is
    /// stalled, and delivers its responses.
    fn run_manager(
        &self,
        state: &mut State,
        request: Option<(Requester, LockRequest)>,
    ) -> Result<(), Violation> {
        self.merge_and_run_manager(state, None, request)
    }

    fn merge_and_run_manager(
        &self,
        state: &mut State,
        mut missed: Option<MissedChanges>,
        mut request: Option<(Requester, LockRequest)>,
    ) -> Result<(), Violation> {
        loop {
            let mut replica = state.replica();
            let committed = match self.is(Mutation::AnswersBeforeCommit) {
                true => u64::MAX,
                false => state.index - state.uncommitted.len() as u64,
            };
            let context = LeaderContext {
                now: state.now,
                unix_ms: state.unix_ms(),
                term: self.manager_term(state.term),
                lease_end: state.now + state.lease,
                // `crate::anchor` covers anchors that lag behind.
                anchor: state.now,
                heartbeat_interval: Duration::ZERO,
                lease: state.lease,
                round_trip: Duration::ZERO,
                quorum_round_trip: Duration::ZERO,
                commit_index: committed,
                is_stalled: false,
            };
            let manager = &mut state.manager;
            if let Some(missed) = missed.take() {
                self.coverage.borrow_mut().insert("late table");
                manager.merge(context, &mut replica, &missed);
            }
            match request.take() {
                Some((from, request)) => {
                    self.coverage.borrow_mut().insert(op_kind(&request.op));
                    manager.handle(context, &mut replica, from, &request);
                }
                None => manager.tick(context, &mut replica),
            }
            while manager.poll_event().is_some() {}
            let responses: Vec<_> = core::iter::from_fn(|| manager.poll_response()).collect();
            if let Some(write) = replica.poll_write(state.now) {
                state.uncommitted.extend(write.changes.expect("the write should list its changes"));
                (state.table, state.index) = (write.state.table, write.state.version.index);
                let token = state.table.grant(LOCK).map_or(0, |grant| grant.token);
                state.highest_issued_token = state.highest_issued_token.max(token);
            }
            for response in responses {
                self.respond(state, response.id, &response.result)?;
            }
            if !state.is_replicating || state.uncommitted.is_empty() {
                return Ok(());
            }
            let before = core::mem::replace(&mut state.committed, state.table.clone());
            state.outdated_table =
                state.outdated_table.as_ref().map(|_| before).filter(|_| self.keeps_older_tables());
            state.uncommitted.clear();
        }
    }

    fn respond(&self, state: &mut State, id: u64, result: &LockResult) -> Result<(), Violation> {
        let index = (id % 8) as usize;
        let Some(client) = state.clients.get_mut(index) else { return Ok(()) };
        let Some(&request) = client.requests.values().find(|request| request.id == id) else {
            return Ok(());
        };
        let report = match request.op {
            LockOp::Renew { report, .. } | LockOp::Release { report } => report,
            _ => None,
        };
        if report.is_some_and(|report| report.outcome == Outcome::Finished) {
            state.token_at_finish.get_or_insert(state.highest_issued_token);
        }
        // Any other result can only make the client stop sooner, which it may do at any time.
        let LockResult::Granted { token, valid_ms, .. } = *result else { return Ok(()) };
        let grant = (request.sent_at, token, Duration::from_millis(valid_ms.into()));
        if core::mem::take(&mut client.delays_grant) {
            client.delayed_grant = Some(grant);
            return Ok(());
        }
        self.receive(state, index, grant)
    }

    fn receive(
        &self,
        state: &mut State,
        index: usize,
        (sent_at, token, length): (Duration, u64, Duration),
    ) -> Result<(), Violation> {
        let now = self.client_clock(state);
        let sent_at = if self.is(Mutation::CountsFromReply) { now } else { sent_at };
        let client = &mut state.clients[index];
        let may_hold = matches!(client.phase, Phase::Waiting | Phase::Started(_));
        if !may_hold
            || !client.attempt.grant(now, sent_at, token, length)
            || client.phase != Phase::Waiting
        {
            return Ok(());
        }
        client.phase = Phase::Started(token);
        if state.clients.iter().filter(|client| self.is_working(state, client)).count() > 1 {
            return Err(OVERLAP);
        }
        if token <= state.highest_started_token {
            return Err(TOKEN_ORDER);
        }
        let is_repeat = |job: Invocation| {
            // A grant issued before the confirmation is unavoidable when the report arrives late.
            let has_finished = state
                .token_at_finish
                .is_some_and(|highest_issued_token| token > highest_issued_token);
            !job.force && (has_finished || (!job.retry && state.highest_started_token > 0))
        };
        if self.clients[index].job.is_some_and(is_repeat) && !state.may_forget_runs {
            return Err(REPEATED_JOB);
        }
        state.highest_started_token = token;
        Ok(())
    }

    fn send_operator_request(&self, state: &mut State, op: LockOp) -> Result<(), Violation> {
        let (term, request_id) = (self.manager_term(state.term), OPERATOR.into());
        let request = LockRequest { term, id: request_id, age_ms: 0, lock: LOCK, attempt: 0, op };
        self.run_manager(state, Some((Requester::local(id(OPERATOR)), request)))
    }

    /// Replaces the leader immediately, which is the worst case, with one that has `count` of the
    /// uncommitted changes.
    fn elect(&self, state: &mut State, count: usize) -> Result<(), Violation> {
        if self.is(Mutation::AnswersAfterLease) {
            state.deposed = Some(Box::new(State { deposed: None, ..state.clone() }));
        }
        if self.table_losses && count < state.uncommitted.len() {
            state.diverged_table = Some(state.table.clone());
        }
        state.late_table = None;
        state.table = state.recovered(count);
        state.index -= (state.uncommitted.split_off(count).len()) as u64;
        state.term += 1;
        let own_ttl = millis(state.lease.max(Duration::from_secs(5))) + 10_000;
        match (self.mutation, state.table.grant(LOCK)) {
            (Some(Mutation::TrustsOwnLease), Some(grant)) => {
                state.table.apply(&Change::Grant {
                    lock: LOCK,
                    grant: Grant { bound_ms: own_ttl, ..grant },
                });
            }
            (Some(Mutation::KeepsFirstTtl), Some(grant)) => {
                let Ttl::Fixed { ms: bound_ms } = self.clients[0].ttls[0] else { unreachable!() };
                state
                    .table
                    .apply(&Change::Grant { lock: LOCK, grant: Grant { bound_ms, ..grant } });
            }
            (Some(Mutation::ForgetsRuns), _) => {
                let job = JobKey { lock: LOCK, user: UserName::ROOT };
                state.table.apply(&Change::ForgetJob { job });
            }
            _ => {}
        }
        state.set_flags(state.table.flags());
        let (term, replica) = (self.manager_term(state.term), state.replica());
        *state.manager = LockManager::new(state.now, term, self.drift_ppm(), &replica);
        self.run_manager(state, None)
    }

    /// Elects a leader that recovers an older table and begins a quarantine.
    fn lose_tables(&self, state: &mut State, older: OlderTable) -> Result<(), Violation> {
        let recovered = state.older_table(older).expect("the table should exist").clone();
        let late = match self.is(Mutation::MergesNothing) {
            true => &recovered,
            false => &state.committed,
        };
        let missed = missed_changes(&recovered, late);
        // A table that was itself recovered under a quarantine may lack runs.
        let late_table = missed.map(|missed| (missed, state.may_forget_runs));
        Self::reset_table(state, recovered, true, true);
        self.elect(state, 0)?;
        (state.outdated_table, state.diverged_table, state.late_table) = (None, None, late_table);
        Ok(())
    }

    /// Lets the holder's silence last long enough, and then breaks the token that was shown.
    fn break_lock(&self, state: &mut State) -> Result<(), Violation> {
        state.now = state.now + STALE_AFTER;
        self.run_manager(state, None)?;
        let shown = state.shown_token.take().expect("a token should have been shown");
        let current = state.table.grant(LOCK).filter(|_| self.is(Mutation::BreaksAnyToken));
        let token = current.map_or(shown, |grant| grant.token);
        self.send_operator_request(state, LockOp::Break { token })
    }

    /// Makes `table` the table that the next leader recovers, with these flags added.
    fn reset_table(state: &mut State, mut table: Table, settling: bool, quarantined: bool) {
        let flags = table.flags();
        let (settling, quarantined) =
            (flags.settling || settling, flags.quarantined || quarantined);
        table.apply(&Change::Flags(TableFlags { settling, quarantined, ..flags }));
        (state.committed, state.table, state.may_forget_runs) = (table.clone(), table, true);
        state.uncommitted.clear();
    }
}

impl System for Locks {
    type State = State;
    type Step = Step;

    fn initial(&self) -> State {
        let client = |config: &Client| ClientState {
            attempt: Attempt::new(config.attempt),
            phase: Phase::Waiting,
            is_unkillable: false,
            requests: BTreeMap::new(),
            requests_sent: 0,
            delays_request: false,
            delays_grant: false,
            delayed_grant: None,
        };
        let replica = Replica::new(StoredTable::default());
        State {
            now: START,
            term: 1,
            lease: Duration::from_secs(self.leases.first().copied().unwrap_or(1)),
            manager: Box::new(LockManager::new(START, 1, self.drift_ppm(), &replica)),
            deposed: None,
            table: Table::default(),
            index: 0,
            committed: Table::default(),
            uncommitted: Vec::new(),
            is_replicating: true,
            outdated_table: self.keeps_older_tables().then(Table::default),
            diverged_table: None,
            late_table: None,
            shown_token: None,
            clients: self.clients.iter().map(client).collect(),
            highest_issued_token: 0,
            highest_started_token: 0,
            token_at_finish: None,
            may_forget_runs: false,
        }
    }

    fn steps(&self, state: &State) -> Vec<Step> {
        let mut steps = vec![Step::Tick, Step::ToggleReplication];
        steps.extend(state.next_expiry().map(|_| Step::Expire));
        steps.extend((0..=state.uncommitted.len()).map(Step::Elect));
        let leases = self.leases.iter().filter(|&&lease| lease != state.lease.as_secs());
        steps.extend(leases.map(|&lease| Step::SetLease(lease)));
        for (index, client) in state.clients.iter().enumerate() {
            steps.extend(self.calls(state, index).into_iter().map(|call| Step::Call(index, call)));
            for (&call, request) in &client.requests {
                let is_old =
                    request.sent_at < self.client_clock(state) || request.term < state.term;
                steps.push(Step::Deliver(index, call));
                steps.extend(is_old.then_some(Step::Retransmit(index, call)));
            }
            if client.phase != Phase::Gone {
                steps.extend((!client.delays_request).then_some(Step::DelayRequest(index)));
                steps.extend((!client.delays_grant).then_some(Step::DelayGrant(index)));
            }
            steps.extend(client.delayed_grant.map(|_| Step::Receive(index)));
            if state.deposed.is_some() && self.is_working(state, client) {
                steps.push(Step::RenewAtDeposed(index));
            }
        }
        let flags = state.committed.flags();
        if self.settling && state.outdated_table.is_some() {
            steps.push(Step::Settle);
        }
        if self.table_losses {
            let older = [OlderTable::Lagging, OlderTable::Diverged].into_iter();
            let older = older.filter(|&older| state.older_table(older).is_some());
            steps.extend(older.map(Step::LoseTables));
            let is_awaited = state.late_table.is_some() && state.table.flags().quarantined;
            steps.extend(is_awaited.then_some(Step::MergeLateTable));
        }
        if self.operator {
            steps.extend([Step::Watch, Step::ForgetJob]);
            let holder = state.table.grant(LOCK).map(|grant| Phase::Started(grant.token));
            let holder = state.clients.iter().position(|client| Some(client.phase) == holder);
            steps.extend(holder.map(Step::PowerOff));
            steps.extend(state.shown_token.map(|_| Step::Break));
            steps.extend((0..self.clients.len()).map(Step::Move));
            steps.extend(state.outdated_table.as_ref().map(|_| Step::Rescue));
            let may_work = |client: &ClientState| {
                self.is_working(state, client) || client.delayed_grant.is_some()
            };
            if flags.quarantined && !state.clients.iter().any(may_work) {
                steps.push(Step::EndQuarantine);
            }
        }
        steps
    }

    fn apply(&self, state: &mut State, step: Step) -> Result<(), Violation> {
        match step {
            Step::Call(client, call) => {
                self.issue(state, client, call);
                if !core::mem::take(&mut state.clients[client].delays_request) {
                    self.transmit(state, client, call, false)?;
                }
            }
            Step::DelayRequest(client) => state.clients[client].delays_request = true,
            Step::DelayGrant(client) => state.clients[client].delays_grant = true,
            Step::Retransmit(client, call) => self.transmit(state, client, call, true)?,
            Step::Deliver(client, call) => self.transmit(state, client, call, false)?,
            Step::Receive(client) => {
                let grant =
                    state.clients[client].delayed_grant.take().expect("a grant should be delayed");
                self.receive(state, client, grant)?;
            }
            Step::ToggleReplication => {
                state.is_replicating = !state.is_replicating;
                self.run_manager(state, None)?;
            }
            Step::Tick | Step::Expire => {
                let expiry = state.next_expiry().filter(|_| step == Step::Expire);
                state.now = expiry.unwrap_or(state.now + TICK);
                self.run_manager(state, None)?;
            }
            Step::Elect(count) => self.elect(state, count)?,
            Step::Settle => {
                let table = state.outdated_table.take().expect("a table should be outdated");
                Self::reset_table(state, table, !self.is(Mutation::SkipsGracePeriod), false);
                self.elect(state, 0)?;
            }
            Step::SetLease(seconds) => state.lease = Duration::from_secs(seconds),
            Step::Move(to) => {
                self.send_operator_request(
                    state,
                    LockOp::Handover { to: id(self.clients[to].node) },
                )?;
            }
            Step::Watch => {
                let token = state.table.grant(LOCK).map_or(0, |grant| grant.token);
                self.send_operator_request(state, LockOp::Watch { token, wait_ms: 60_000 })?;
            }
            Step::Rescue => {
                let table = state.outdated_table.take().expect("only one rescue should occur");
                Self::reset_table(state, table, false, !self.is(Mutation::SkipsQuarantine));
                self.elect(state, 0)?;
            }
            Step::LoseTables(older) => self.lose_tables(state, older)?,
            Step::MergeLateTable => {
                let (missed, may_forget_runs) =
                    state.late_table.take().expect("a voter should be late");
                // A leader that fails before the merge is committed passes on only the quarantine.
                state.may_forget_runs = may_forget_runs || !state.is_replicating;
                self.merge_and_run_manager(state, Some(missed), None)?;
            }
            Step::PowerOff(client) => {
                state.shown_token = state.table.grant(LOCK).map(|grant| grant.token);
                state.clients[client].phase = Phase::Gone;
            }
            Step::Break => self.break_lock(state)?,
            Step::ForgetJob => {
                state.may_forget_runs = true;
                self.send_operator_request(state, LockOp::ForgetJob { user: None })?;
            }
            Step::EndQuarantine => self.send_operator_request(state, LockOp::EndQuarantine)?,
            Step::RenewAtDeposed(client) => {
                let mut old = *state.deposed.take().expect("a leader should be deposed");
                (old.now, old.clients) = (state.now, state.clients.clone());
                self.apply(&mut old, Step::Call(client, Call::Renew(0)))?;
                state.clients = old.clients;
            }
        }
        Ok(())
    }
}
