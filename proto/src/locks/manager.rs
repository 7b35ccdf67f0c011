//! The leader's lock manager: grants, renewals, expiry and waiters.
//!
//! Grants and runs are recorded in the table. Deadlines and waiters exist only here, and end with the leadership.

use ringrift_wire::{
    Change, Grant, Invocation, LAST, Limit, LockName, LockOp, LockRequest, LockResult, NodeId,
    Outcome, Report, Run, TableFlags, Ttl,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::io::{Answer, LockEvent, LockStatus, Requester, Tenure};
use super::jobs::{self, Candidate, JobTracker};
use super::replica::Replica;
use super::table::Table;
use super::ttl::Terms;
use super::waiters::{Request, Waiters};
use super::{
    DEFAULT_GRACE, MAX_LOCKS, MAX_PENDING, MAX_TTL, SETTLING, clock_ms, from_millis, long_millis,
    millis,
};
use crate::time::{Instant, under_drift};

/// Each term has 2^19 tokens. With the terms of this century, tokens stay below 2^53.
const TOKEN_BITS: u32 = 19;

/// The part of a grant that is not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Lease {
    since: Instant,
    expires: Instant,
    /// The holder is answered once this index is committed.
    index: u64,
    /// The ID of the holder's latest request.
    last_request: Option<u64>,
    /// Whether a request to acquire by the holder's attempt is a retry. It is not once the holder has renewed (then
    /// another client has drawn the same attempt), nor if the grant may have been superseded without a record.
    accepts_retry: bool,
    is_done: bool,
    moves_to: Option<NodeId>,
}

impl Lease {
    const fn new(since: Instant, expires: Instant, index: u64, accepts_retry: bool) -> Self {
        Self {
            since,
            expires,
            index,
            last_request: None,
            accepts_retry,
            is_done: false,
            moves_to: None,
        }
    }
}

/// The result of evaluating a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Decision {
    /// Answer immediately, or keep waiting if the request can.
    Wait(LockResult),
    /// Answer immediately.
    Reply(LockResult),
    /// Answer once everything written so far is committed.
    Commit(LockResult),
    /// The requester holds the lock with this token.
    Holder(u64),
}

/// The locks under one leadership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockManager {
    first_term: u64,
    drift_ppm: u32,
    settled_at: Instant,
    quarantined_until: Instant,
    /// One for each grant in the table.
    leases: BTreeMap<LockName, Lease>,
    waiters: Waiters,
    jobs: JobTracker,
    /// The latest term in which tokens were issued, and how many.
    tokens: (u64, u64),
    /// Decisions that wait until an index is committed.
    uncommitted: Vec<(u64, Request, Decision)>,
    /// Nothing expires before this.
    deadline: Instant,
    answers: VecDeque<Answer>,
    events: VecDeque<LockEvent>,
}

impl LockManager {
    /// Creates the manager of a leader that was elected at `since` in `first_term`, and has recovered `replica`.
    #[must_use]
    pub fn new(since: Instant, first_term: u64, drift_ppm: u32, replica: &Replica) -> Self {
        let (flags, index) = (replica.table().flags(), replica.version().index);
        let is_complete = !flags.settling && !flags.quarantined;
        let lease = |(lock, grant): (LockName, &Grant)| {
            (
                lock,
                Lease::new(
                    since,
                    since + from_millis(grant.bound_ms).min(MAX_TTL),
                    index,
                    is_complete,
                ),
            )
        };
        Self {
            first_term,
            drift_ppm,
            settled_at: since + SETTLING,
            quarantined_until: since + MAX_TTL,
            leases: replica.table().grants().map(lease).collect(),
            waiters: Waiters::default(),
            jobs: JobTracker::default(),
            tokens: (first_term, 0),
            uncommitted: Vec::new(),
            deadline: since,
            answers: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    pub fn poll_answer(&mut self) -> Option<Answer> {
        self.answers.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<LockEvent> {
        self.events.pop_front()
    }

    /// Returns when [`LockManager::tick`] is due, unless the commit index advances first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        Some(self.deadline).filter(|&deadline| deadline < Instant::NEVER)
    }

    /// Returns whether half of this term's tokens are used, so that the leader should raise its term.
    #[must_use]
    pub const fn needs_higher_term(&self, term: u64) -> bool {
        self.tokens.0 == term && self.tokens.1 >= 1 << (TOKEN_BITS - 1)
    }

    /// Returns when the settling period ends, if it is in force.
    #[must_use]
    pub fn settling_until(&self, table: &Table) -> Option<Instant> {
        table.flags().settling.then_some(self.settled_at)
    }

    /// Returns when the quarantine ends, if it is in force.
    #[must_use]
    pub fn quarantined_until(&self, table: &Table) -> Option<Instant> {
        table.flags().quarantined.then_some(self.quarantined_until)
    }

    /// Returns the locks that are held, sorted by name.
    pub fn held<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = LockStatus> + 'a {
        table.grants().filter_map(|(lock, &grant)| {
            let Lease { since, expires, is_done, .. } = *self.leases.get(&lock)?;
            let waiting = self.waiters.acquirers(lock).map(|waiter| waiter.from.node).collect();
            Some(LockStatus { lock, grant, since, expires, is_done, waiting })
        })
    }

    /// Handles a request that has just arrived. Its answer may follow later.
    pub fn handle(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        from: Requester,
        request: &LockRequest,
    ) {
        // A renewal for an earlier leader does not prove that its sender still held the lock at this election (rule 11).
        if !(self.first_term..=at.term).contains(&request.term) {
            return;
        }
        self.set_reachable(from.node, true);
        self.tick(at, replica);
        let request = Request::new(at.now, from, request);
        let Request { lock, op, .. } = request;
        if self.is_outdated(replica.table(), &request) {
            // If its client is still waiting after all, it asks again.
            return self.answer(&request, LockResult::Free);
        }
        let before = replica.version();
        let mut successor = None;
        let decision = match op {
            LockOp::Acquire { .. } | LockOp::Watch { .. } => {
                self.waiters.remove(&request);
                self.evaluate(at, replica, &request)
            }
            LockOp::Renew { token, ttl, worked_ms, report, .. } => {
                self.renew(at, replica, &request, token, ttl, worked_ms, report)
            }
            LockOp::Release { report } => {
                self.waiters.end_attempt(&request);
                successor = self.leases.get(&lock).and_then(|lease| lease.moves_to);
                self.release(at, replica, &request, report)
            }
            LockOp::Withdraw => {
                self.waiters.end_attempt(&request);
                Decision::Reply(LockResult::Free)
            }
            LockOp::Move { to } => self.start_move(at, replica.table(), lock, to),
            LockOp::EndQuarantine => {
                (self.quarantined_until, self.deadline) = (at.now, at.now);
                self.tick(at, replica);
                Decision::Commit(LockResult::Free)
            }
        };
        self.conclude(at, replica, request, decision);
        if replica.version() != before {
            self.serve(at, replica, lock, successor);
        }
    }

    /// Expires what is due, and sends the answers whose changes have been committed.
    pub fn tick(&mut self, at: Tenure, replica: &mut Replica) {
        if at.now >= self.deadline {
            self.expire(at, replica);
        }
        let committed: Vec<_> =
            self.uncommitted.extract_if(.., |(index, ..)| *index <= at.committed).collect();
        for (_, request, decision) in committed {
            self.conclude(at, replica, request, decision);
        }
    }

    /// Notes whether membership considers a node alive.
    pub fn set_reachable(&mut self, node: NodeId, is_reachable: bool) {
        if self.waiters.set_reachable(node, is_reachable) {
            self.deadline = Instant::ZERO;
        }
    }

    /// Drops the waiters of a node that has restarted. Clients that outlived it ask again.
    pub fn on_restart(&mut self, node: NodeId) {
        self.waiters.remove_node(node);
    }

    fn expire(&mut self, at: Tenure, replica: &mut Replica) {
        let flags = replica.table().flags();
        let settling = flags.settling && at.now < self.settled_at;
        let quarantined = flags.quarantined && at.now < self.quarantined_until;
        if (settling, quarantined) != (flags.settling, flags.quarantined) {
            replica.append(at.term, Change::Flags(TableFlags { settling, quarantined, ..flags }));
        }
        let expired = self.leases.iter().filter(|(_, lease)| lease.expires <= at.now);
        for (lock, successor) in
            expired.map(|(&lock, lease)| (lock, lease.moves_to)).collect::<Vec<_>>()
        {
            if let Some(Grant { node: holder, token, .. }) =
                self.revoke(at, replica, lock, Outcome::Lost)
            {
                self.events.push_back(LockEvent::Expired { lock, holder, token });
            }
            self.serve(at, replica, lock, successor);
        }
        let is_due = |waiter: &&Request| {
            waiter.deadline() <= at.now || !self.leases.contains_key(&waiter.lock)
        };
        let due: BTreeSet<LockName> =
            self.waiters.iter().filter(is_due).map(|waiter| waiter.lock).collect();
        for lock in due {
            self.serve(at, replica, lock, None);
        }
        let blocked =
            [self.settling_until(replica.table()), self.quarantined_until(replica.table())];
        let leases = self.leases.values().map(|lease| lease.expires);
        let waiters = self.waiters.iter().map(Request::deadline);
        self.deadline = leases
            .chain(waiters)
            .chain(blocked.into_iter().flatten())
            .min()
            .unwrap_or(Instant::NEVER);
    }

    /// Returns whether a request was delayed past a later one of the same attempt. A delayed request to acquire would
    /// leave the lock with a client that has gone.
    fn is_outdated(&self, table: &Table, request: &Request) -> bool {
        let by_holder =
            holder(table, request).and_then(|_| self.leases.get(&request.lock)?.last_request);
        let by_holder = by_holder.is_some_and(|id| request.precedes(id));
        match request.op {
            LockOp::Acquire { .. } => {
                (by_holder
                    && self.leases.get(&request.lock).is_some_and(|lease| !lease.accepts_retry))
                    || self.waiters.has_ended(request)
            }
            LockOp::Release { report: None } => by_holder,
            LockOp::Renew { report: None, .. } => {
                table.flags().settling && self.waiters.has_ended(request)
            }
            _ => false,
        }
    }

    /// Evaluates the waiters of a lock again, those on `successor` first.
    fn serve(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        lock: LockName,
        successor: Option<NodeId>,
    ) {
        for waiter in self.waiters.take(lock, successor) {
            let decision = if self.waiters.is_reachable(waiter.from.node) {
                self.evaluate(at, replica, &waiter)
            } else {
                Decision::Wait(self.describe(at, replica.table(), lock))
            };
            self.conclude(at, replica, waiter, decision);
        }
    }

    /// Carries out a decision: answers the request, queues it, or holds it until its changes are committed.
    fn conclude(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: Request,
        decision: Decision,
    ) {
        match decision {
            Decision::Wait(_) if at.now < request.deadline() => self.enqueue(request),
            Decision::Wait(result) | Decision::Reply(result) => self.answer(&request, result),
            Decision::Commit(result) => {
                self.after_commit(at, replica.version().index, request, result);
            }
            Decision::Holder(token) => self.extend(at, replica, request, token),
        }
    }

    fn enqueue(&mut self, request: Request) {
        if !self.waiters.push(request) {
            return self.answer(&request, LockResult::TooMany(Limit::Waiters));
        }
        if !request.was_queued {
            self.answer(&request, LockResult::Queued);
        }
        self.deadline = self.deadline.min(request.deadline());
    }

    fn after_commit(&mut self, at: Tenure, index: u64, request: Request, result: LockResult) {
        if index <= at.committed {
            self.answer(&request, result);
        } else {
            self.defer(index, request, Decision::Reply(result));
        }
    }

    fn defer(&mut self, index: u64, request: Request, decision: Decision) {
        let is_same = |(_, other, _): &(u64, Request, Decision)| {
            (other.from.node, other.id) == (request.from.node, request.id)
        };
        if self.uncommitted.iter().any(is_same) {
            return;
        }
        // Without a commit for this long, the oldest requests have timed out.
        if self.uncommitted.len() >= MAX_PENDING {
            self.uncommitted.remove(0);
        }
        self.uncommitted.push((index, request, decision));
    }

    fn answer(&mut self, request: &Request, result: LockResult) {
        self.answers.push_back(Answer {
            to: request.from,
            id: request.id,
            result,
            is_pushed: request.was_queued,
        });
    }

    /// Returns who holds a lock, or why that is unknown.
    fn describe(&self, at: Tenure, table: &Table, lock: LockName) -> LockResult {
        let left = |until: Instant| millis(at.now.until(until));
        if let Some((grant, lease)) = table.grant(lock).zip(self.leases.get(&lock)) {
            let since_ms = long_millis(at.now.since(lease.since));
            LockResult::Held {
                by: grant.node,
                token: grant.token,
                since_ms,
                left_ms: left(lease.expires),
            }
        } else if let Some(until) = self.quarantined_until(table) {
            LockResult::Quarantined { for_ms: left(until) }
        } else if let Some(until) = self.settling_until(table) {
            LockResult::Unsettled { for_ms: left(until) }
        } else {
            LockResult::Free
        }
    }

    /// Evaluates a request that can wait.
    fn evaluate(&mut self, at: Tenure, replica: &mut Replica, request: &Request) -> Decision {
        let state = self.describe(at, replica.table(), request.lock);
        match request.op {
            LockOp::Acquire { ttl, job, .. } => self.acquire(at, replica, request, ttl, job, state),
            LockOp::Watch { token, .. } => match state {
                LockResult::Held { token: current, .. } if current != token => {
                    Decision::Reply(state)
                }
                LockResult::Free if token != 0 => Decision::Reply(state),
                // Also while the holder is unknown: it may be the same, and not have renewed yet.
                _ => Decision::Wait(state),
            },
            _ => Decision::Reply(state),
        }
    }

    fn acquire(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: &Request,
        ttl: Ttl,
        job: Option<Invocation>,
        state: LockResult,
    ) -> Decision {
        let Request { lock, attempt, invoked_ms, from: Requester { node, .. }, .. } = *request;
        let waited_ms = clock_ms(at.now).abs_diff(invoked_ms);
        let job = job.map(|invocation| Candidate {
            lock,
            node,
            attempt,
            invocation,
            invoked_ms,
            waited_ms,
        });
        let is_retry = self.leases.get(&lock).is_some_and(|lease| lease.accepts_retry);
        let token = match holder(replica.table(), request).filter(|_| is_retry) {
            Some(grant) => grant.token,
            None => {
                let ignore_users = at.legacy_voter.is_some();
                if let Some(skip) =
                    job.and_then(|job| self.jobs.skip(replica.table(), &job, ignore_users))
                {
                    return Decision::Commit(skip);
                }
                if state != LockResult::Free {
                    return Decision::Wait(state);
                }
                if job.is_some_and(|job| !jobs::make_room(at, replica, lock, &job.invocation)) {
                    return Decision::Reply(LockResult::TooMany(Limit::Jobs));
                }
                let has_room = self.leases.len() < MAX_LOCKS;
                let Some(token) = self.next_token(at.term).filter(|_| has_room) else {
                    return Decision::Reply(LockResult::TooMany(Limit::Locks));
                };
                self.grant(at, replica, request, token, ttl);
                self.events.push_back(LockEvent::Acquired { lock, holder: node, token });
                token
            }
        };
        // Also for a retry: the previous leader may have replicated the grant but not the run.
        if let Some(event) = job.and_then(|job| self.jobs.start(at, replica, &job, token)) {
            self.events.push_back(event);
            self.leases.entry(lock).and_modify(|lease| lease.index = replica.version().index);
        }
        Decision::Holder(token)
    }

    fn next_token(&mut self, term: u64) -> Option<u64> {
        let count = if self.tokens.0 == term { self.tokens.1 + 1 } else { 1 };
        let token = term
            .checked_mul(1 << TOKEN_BITS)?
            .checked_add(count)
            .filter(|_| count < 1 << TOKEN_BITS)?;
        self.tokens = (term, count);
        Some(token)
    }

    fn grant(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: &Request,
        token: u64,
        ttl: Ttl,
    ) {
        let Terms { length, bound_ms, is_short } = Terms::of(at, ttl);
        let grant = Grant {
            node: request.from.node,
            attempt: request.attempt,
            token,
            ttl,
            bound_ms,
            is_short,
        };
        let index = replica.append(at.term, Change::Grant { lock: request.lock, grant });
        let expires = at.now + request.grant_length(length);
        self.leases.insert(request.lock, Lease::new(at.now, expires, index, true));
        self.deadline = self.deadline.min(expires);
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the operation")]
    fn renew(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: &Request,
        token: u64,
        ttl: Option<Ttl>,
        worked_ms: u64,
        report: Option<Report>,
    ) -> Decision {
        let lock = request.lock;
        let recorded = replica.table().grant(lock);
        let mut is_holder =
            holder(replica.table(), request).is_some_and(|grant| grant.token == token);
        if let Some(report) = report {
            self.events.extend(self.jobs.report(at, replica, request, Some(token), report));
        } else if !is_holder
            && replica.table().flags().settling
            && recorded.map_or(self.leases.len() < MAX_LOCKS, |grant| grant.token < token)
        {
            // Rule 11. A 0.2.0 leader has granted the lock, after any grant that is recorded.
            self.revoke(at, replica, lock, Outcome::Lost);
            self.grant(
                at,
                replica,
                request,
                token,
                ttl.unwrap_or(Ttl::Auto { grace_ms: millis(DEFAULT_GRACE) }),
            );
            is_holder = true;
        }
        let Some(lease) = self.leases.get_mut(&lock).filter(|_| is_holder) else {
            let state = self.describe(at, replica.table(), lock);
            let state =
                if matches!(state, LockResult::Held { .. }) { state } else { LockResult::Free };
            return if report.is_some() { Decision::Commit(state) } else { Decision::Reply(state) };
        };
        lease.accepts_retry = false;
        if worked_ms > 0 {
            lease.since = request.sent - from_millis(worked_ms);
        }
        if report.is_some() {
            (lease.is_done, lease.index) = (true, replica.version().index);
        }
        Decision::Holder(token)
    }

    /// Gives the holder a new deadline, once the table covers it (rules 5 and 7).
    fn extend(&mut self, at: Tenure, replica: &mut Replica, request: Request, token: u64) {
        let lock = request.lock;
        let grant = holder(replica.table(), &request).filter(|grant| grant.token == token);
        let Some((grant, lease)) = grant.zip(self.leases.get_mut(&lock)) else {
            return self.answer(&request, LockResult::Free);
        };
        let (ttl, is_drained) = match request.op {
            LockOp::Renew { ttl, yields, .. } => (ttl.unwrap_or(grant.ttl), yields),
            _ => (grant.ttl, false),
        };
        let Terms { length, bound_ms, is_short } = Terms::of(at, ttl);
        let wanted = Grant { ttl, bound_ms, is_short, ..grant };
        if bound_ms > grant.bound_ms || (grant.is_short && !is_short) {
            let grant = Grant {
                bound_ms: bound_ms.max(grant.bound_ms),
                is_short: is_short && grant.is_short,
                ..wanted
            };
            lease.index = replica.append(at.term, Change::Grant { lock, grant });
        } else if wanted != grant && lease.expires <= at.now + length {
            // Every longer deadline has passed. The old record covers this answer too, so it need not wait.
            replica.append(at.term, Change::Grant { lock, grant: wanted });
        }
        let deadline = at.now + request.grant_length(length);
        lease.expires = lease.expires.max(deadline);
        if lease.last_request.is_none_or(|id| !request.precedes(id)) {
            lease.last_request = Some(request.id);
        }
        let Lease { index, moves_to, .. } = *lease;
        if index > at.committed {
            return self.defer(index, request, Decision::Holder(token));
        }
        let can_take_over =
            |waiter: &Request| waiter.rank() < Some(LAST) && waiter.from.node != grant.node;
        let result = LockResult::Granted {
            token,
            valid_ms: millis(under_drift(request.sent.until(deadline), self.drift_ppm)),
            ttl_ms: millis(length),
            yields: moves_to.is_some()
                || (is_drained && self.waiters.acquirers(lock).any(can_take_over)),
            limited_by: at.legacy_voter,
        };
        self.answer(&request, result);
    }

    fn release(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: &Request,
        report: Option<Report>,
    ) -> Decision {
        let lock = request.lock;
        let token = holder(replica.table(), request).map(|grant| grant.token);
        if let Some(report) = report {
            self.events.extend(self.jobs.report(at, replica, request, token, report));
        }
        if let Some(token) = token {
            self.revoke(at, replica, lock, Outcome::Interrupted);
            self.events.push_back(LockEvent::Released { lock, holder: request.from.node, token });
        }
        Decision::Commit(LockResult::Free)
    }

    /// Removes the grant of a lock. If its job is still recorded as running, that run ends with `outcome`.
    fn revoke(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        lock: LockName,
        outcome: Outcome,
    ) -> Option<Grant> {
        let lease = self.leases.remove(&lock)?;
        let grant = replica.table().grant(lock)?;
        let is_running = |run: &&Run| (run.token, run.outcome) == (grant.token, Outcome::Running);
        let running = replica.table().jobs().runs(lock).find(is_running).copied();
        if let Some(run) = running {
            let duration_ms =
                (outcome != Outcome::Lost).then(|| long_millis(at.now.since(lease.since)));
            self.events.push_back(jobs::end_run(
                at,
                replica,
                lock,
                Run { outcome, duration_ms, ..run },
            ));
        }
        replica.append(at.term, Change::Release { lock });
        Some(grant)
    }

    fn start_move(&mut self, at: Tenure, table: &Table, lock: LockName, to: NodeId) -> Decision {
        let is_waiting = self.waiters.acquirers(lock).any(|waiter| waiter.from.node == to);
        Decision::Reply(match self.leases.get_mut(&lock) {
            Some(lease) if is_waiting => {
                lease.moves_to = Some(to);
                LockResult::Moving
            }
            Some(_) => self.describe(at, table, lock),
            None => LockResult::Free,
        })
    }
}

/// Returns the grant of the request's lock, if it belongs to the requester (rule 6).
fn holder(table: &Table, request: &Request) -> Option<Grant> {
    table.grant(request.lock).filter(|grant| request.is_from(grant.node, grant.attempt))
}
