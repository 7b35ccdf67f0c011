//! The leader's lock manager: grants, renewals, expiry and waiters.
//!
//! Grants and runs are recorded in the table. Deadlines and waiters exist only here, and end with the leadership.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{
    Change, Grant, Invocation, JobKey, LAST, Limit, LockName, LockOp, LockRequest, LockResult,
    NodeId, Outcome, Report, Run, TableFlags, Ttl, UserName,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::jobs::{self, Candidate, RunMatcher};
use super::replica::Replica;
use super::table::Table;
use super::{
    DEFAULT_GRACE, MAX_LOCKS, MAX_PENDING, MAX_TTL, MAX_WAIT, MAX_WAITERS, MIN_TTL, SETTLING,
    compat, from_millis, long_millis, millis,
};
use crate::latest::remember;
use crate::time::{Instant, under_drift};

/// Each term has 2^19 tokens. With the terms of this century, tokens stay below 2^53.
const TOKEN_BITS: u32 = 19;

/// The default TTL without the grace period. It covers an outage of 10 s, a renewal interval and clock drift.
const DEFAULT_TTL: Duration = Duration::from_secs(13);

/// What the default TTL allows beyond the lease for electing a leader and reaching it.
const FAILOVER_MARGIN: Duration = Duration::from_secs(8);

/// A default TTL that follows the lease is rounded up to a multiple of this, because each change is a write.
const TTL_STEP_SECONDS: u64 = 5;

/// How many ended attempts are remembered, in order to ignore their delayed requests.
const MAX_ENDED: usize = 256;

/// The leader's circumstances at the moment of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    pub now: Instant,
    /// The leader's estimate of the wall clock, in Unix milliseconds.
    pub unix_ms: u64,
    pub term: u64,
    /// The end of its lease, which must be later than `now` (rule 5).
    pub lease_end: Instant,
    /// The length of the lease that it currently asks for.
    pub lease: Duration,
    /// The highest index of the table that is committed.
    pub committed: u64,
    /// A voter that runs an earlier release, if there is one (rule 10).
    pub legacy_voter: Option<NodeId>,
}

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Requester {
    pub node: NodeId,
    /// `None` for the leader's own clients.
    pub address: Option<SocketAddr>,
    /// Whether it expects the reply of 0.2.0.
    pub is_legacy: bool,
}

/// A response that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Answer {
    pub to: Requester,
    /// The ID of the request.
    pub id: u64,
    pub result: LockResult,
    /// The request had been queued, so its node no longer retransmits it.
    pub is_pushed: bool,
}

/// Something that happened to a lock or a job. Only the leader emits these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockEvent {
    Acquired {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    Released {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    Expired {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    JobStarted {
        job: JobKey,
        node: NodeId,
        token: u64,
    },
    /// A run that was lost ends a second time if its report arrives after all.
    JobEnded {
        job: JobKey,
        node: NodeId,
        token: u64,
        outcome: Outcome,
        exit_status: Option<u8>,
        duration_ms: Option<u64>,
    },
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    pub lock: LockName,
    pub grant: Grant,
    /// When the holder's work began.
    pub since: Instant,
    /// When the grant expires unless it is renewed.
    pub expires: Instant,
    /// Its job has finished, and a 0.2.0 client is still holding the lock.
    pub is_done: bool,
    /// The nodes that are waiting, the next holder first.
    pub waiting: Vec<NodeId>,
}

/// A request, with the times that it implies on the leader's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    from: Requester,
    id: u64,
    lock: LockName,
    attempt: u64,
    op: LockOp,
    /// No earlier than when the client sent it.
    sent: Instant,
    /// When the client began to wait, in milliseconds. It can be negative: the client may have waited since before this
    /// machine booted.
    invoked_ms: i64,
    was_queued: bool,
}

impl Request {
    fn deadline(&self) -> Instant {
        match self.op {
            LockOp::Acquire { wait_ms, .. } | LockOp::Watch { wait_ms, .. } => {
                self.sent + from_millis(wait_ms).min(MAX_WAIT)
            }
            _ => self.sent,
        }
    }

    /// The rank of a request to acquire; `None` for any other.
    const fn rank(&self) -> Option<u8> {
        if let LockOp::Acquire { rank, .. } = self.op { Some(rank) } else { None }
    }

    /// Its place in the queue. Watchers come last, so that they see the new holder rather than the gap before it.
    const fn turn(&self) -> (bool, Option<u8>, i64) {
        (self.rank().is_none(), self.rank(), self.invoked_ms)
    }

    fn is_from(&self, node: NodeId, attempt: u64) -> bool {
        (self.from.node, self.attempt) == (node, attempt)
    }

    /// Returns whether the same node process sent this request before the one numbered `id`.
    const fn precedes(&self, id: u64) -> bool {
        matches!(id.wrapping_sub(self.id), 1..=0xffff_ffff)
    }
}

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
    /// In the order of [`Request::turn`].
    waiters: BTreeMap<LockName, Vec<Request>>,
    waiter_count: usize,
    /// Nodes whose waiters are passed over, because a grant to a dead machine would block the lock for its TTL.
    unreachable: BTreeSet<NodeId>,
    /// The node, attempt and ID of recent releases and withdrawals.
    ended: VecDeque<(NodeId, u64, u64)>,
    runs: RunMatcher,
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
            waiters: BTreeMap::new(),
            waiter_count: 0,
            unreachable: BTreeSet::new(),
            ended: VecDeque::new(),
            runs: RunMatcher::default(),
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
            let waiting = self.acquirers(lock).map(|waiter| waiter.from.node).collect();
            Some(LockStatus { lock, grant, since, expires, is_done, waiting })
        })
    }

    fn acquirers(&self, lock: LockName) -> impl Iterator<Item = &Request> {
        self.waiters.get(&lock).into_iter().flatten().filter(|waiter| waiter.rank().is_some())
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
        let LockRequest { id, age_ms, lock, attempt, op, .. } = *request;
        let waited_ms = if let LockOp::Acquire { waited_ms, .. } = op { waited_ms } else { 0 };
        let invoked_ms =
            clock_ms(at.now).saturating_sub_unsigned(waited_ms.saturating_add(age_ms.into()));
        let sent = at.now - from_millis(age_ms);
        let request = Request { from, id, lock, attempt, op, sent, invoked_ms, was_queued: false };
        if self.is_outdated(replica.table(), &request) {
            // A client that is still there, which takes two requests in flight, asks again.
            return self.answer(&request, LockResult::Free);
        }
        let before = replica.version();
        let mut successor = None;
        let decision = match op {
            LockOp::Acquire { .. } | LockOp::Watch { .. } => {
                self.dequeue(&request);
                self.evaluate(at, replica, &request)
            }
            LockOp::Renew { token, ttl, worked_ms, report, .. } => {
                self.renew(at, replica, &request, token, ttl, worked_ms, report)
            }
            LockOp::Release { report } => {
                self.end_attempt(&request);
                successor = self.leases.get(&lock).and_then(|lease| lease.moves_to);
                self.release(at, replica, &request, report)
            }
            LockOp::Withdraw => {
                self.end_attempt(&request);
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
        if is_reachable && self.unreachable.remove(&node) {
            self.deadline = Instant::ZERO;
        } else if !is_reachable
            && self.waiters.values().flatten().any(|waiter| waiter.from.node == node)
        {
            self.unreachable.insert(node);
        }
    }

    /// Drops the waiters of a node that has restarted. Clients that outlived it ask again.
    pub fn on_restart(&mut self, node: NodeId) {
        self.waiters.retain(|_, waiters| {
            self.waiter_count -= waiters.extract_if(.., |waiter| waiter.from.node == node).count();
            !waiters.is_empty()
        });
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
        let is_due = |(lock, waiters): &(&LockName, &Vec<Request>)| {
            !self.leases.contains_key(lock)
                || waiters.iter().any(|waiter| waiter.deadline() <= at.now)
        };
        for lock in self.waiters.iter().filter(is_due).map(|(&lock, _)| lock).collect::<Vec<_>>() {
            self.serve(at, replica, lock, None);
        }
        let blocked =
            [self.settling_until(replica.table()), self.quarantined_until(replica.table())];
        let leases = self.leases.values().map(|lease| lease.expires);
        let waiters = self.waiters.values().flatten().map(Request::deadline);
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
        let has_ended = || {
            self.ended
                .iter()
                .any(|&(node, attempt, id)| request.is_from(node, attempt) && request.precedes(id))
        };
        match request.op {
            LockOp::Acquire { .. } => {
                (by_holder
                    && self.leases.get(&request.lock).is_some_and(|lease| !lease.accepts_retry))
                    || has_ended()
            }
            LockOp::Release { report: None } => by_holder,
            LockOp::Renew { report: None, .. } => table.flags().settling && has_ended(),
            _ => false,
        }
    }

    fn end_attempt(&mut self, request: &Request) {
        self.dequeue(request);
        remember(&mut self.ended, MAX_ENDED, (request.from.node, request.attempt, request.id));
    }

    /// Removes the waiter that `request` repeats, replaces or cancels.
    fn dequeue(&mut self, request: &Request) {
        let Some(waiters) = self.waiters.get_mut(&request.lock) else { return };
        let is_watch = |request: &Request| matches!(request.op, LockOp::Watch { .. });
        let is_superseded = |waiter: &mut Request| match (is_watch(waiter), is_watch(request)) {
            (false, false) => {
                waiter.is_from(request.from.node, request.attempt) && !request.precedes(waiter.id)
            }
            _ => (waiter.from.node, waiter.id) == (request.from.node, request.id),
        };
        self.waiter_count -= waiters.extract_if(.., is_superseded).count();
        if waiters.is_empty() {
            self.waiters.remove(&request.lock);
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
        let Some(mut waiters) = self.waiters.remove(&lock) else { return };
        self.waiter_count -= waiters.len();
        waiters
            .sort_by_key(|waiter| waiter.rank().is_none() || Some(waiter.from.node) != successor);
        for waiter in waiters {
            let decision = match self.unreachable.contains(&waiter.from.node) {
                true => Decision::Wait(self.describe(at, replica.table(), lock)),
                false => self.evaluate(at, replica, &waiter),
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
                self.after_commit(at, replica.version().index, request, result)
            }
            Decision::Holder(token) => self.extend(at, replica, request, token),
        }
    }

    fn enqueue(&mut self, request: Request) {
        if self.waiter_count >= MAX_WAITERS {
            return self.answer(&request, LockResult::TooMany(Limit::Waiters));
        }
        if !request.was_queued {
            self.answer(&request, LockResult::Queued);
        }
        let waiters = self.waiters.entry(request.lock).or_default();
        let position = waiters.partition_point(|waiter| waiter.turn() <= request.turn());
        waiters.insert(position, Request { was_queued: true, ..request });
        self.waiter_count += 1;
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
            LockOp::Watch { token, .. }
                if token == replica.table().grant(request.lock).map_or(0, |grant| grant.token) =>
            {
                Decision::Wait(state)
            }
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
                    job.and_then(|job| self.runs.skip(replica.table(), &job, ignore_users))
                {
                    return Decision::Commit(skip);
                }
                if state != LockResult::Free {
                    return Decision::Wait(state);
                }
                if job.is_some_and(|job| !make_room(at, replica, lock, &job.invocation)) {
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
        if let Some(job) = job {
            self.start_run(at, replica, &job, token);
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
        self.leases.insert(request.lock, Lease::new(at.now, at.now + length, index, true));
        self.deadline = self.deadline.min(at.now + length);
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
            self.report(at, replica, request, Some(token), report);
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
        lease.expires = lease.expires.max(at.now + length);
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
            valid_ms: millis(under_drift(request.sent.until(at.now + length), self.drift_ppm)),
            ttl_ms: millis(length),
            yields: moves_to.is_some() || (is_drained && self.acquirers(lock).any(can_take_over)),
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
            self.report(at, replica, request, token, report);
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
            self.end_run(at, replica, lock, Run { outcome, duration_ms, ..run });
        }
        replica.append(at.term, Change::Release { lock });
        Some(grant)
    }

    fn start_move(&mut self, at: Tenure, table: &Table, lock: LockName, to: NodeId) -> Decision {
        let is_waiting = self.acquirers(lock).any(|waiter| waiter.from.node == to);
        Decision::Reply(match self.leases.get_mut(&lock) {
            Some(lease) if is_waiting => {
                lease.moves_to = Some(to);
                LockResult::Moving
            }
            Some(_) => self.describe(at, table, lock),
            None => LockResult::Free,
        })
    }

    fn start_run(&mut self, at: Tenure, replica: &mut Replica, job: &Candidate, token: u64) {
        let Candidate { lock, node, attempt, invocation, invoked_ms, waited_ms } = *job;
        if replica
            .table()
            .jobs()
            .runs(lock)
            .any(|run| run.token == token && run.outcome != Outcome::Lost)
        {
            return;
        }
        let started_ms = invocation.due_ms.saturating_add(waited_ms);
        let (outcome, exit_status, duration_ms) = (Outcome::Running, None, None);
        let run =
            Run { token, node, attempt, invocation, started_ms, outcome, exit_status, duration_ms };
        let index = replica.append(at.term, Change::Run { lock, run });
        if let Some(lease) = self.leases.get_mut(&lock) {
            lease.index = index;
        }
        self.runs.note_start(token, invoked_ms);
        self.events.push_back(LockEvent::JobStarted {
            job: JobKey::of(lock, &invocation),
            node,
            token,
        });
    }

    /// Records how the requester's run ended. It has no effect on who holds the lock (rule 8).
    fn report(
        &mut self,
        at: Tenure,
        replica: &mut Replica,
        request: &Request,
        token: Option<u64>,
        report: Report,
    ) {
        let Request { lock, attempt, from: Requester { node, .. }, .. } = *request;
        let Report { outcome, exit_status, duration_ms } = report;
        let own =
            replica.table().jobs().runs(lock).filter(|run| request.is_from(run.node, run.attempt));
        let recorded = own.max_by_key(|run| run.token).copied();
        let run = match (recorded, token) {
            _ if matches!(outcome, Outcome::Running | Outcome::Lost) => return,
            (Some(run), _) if matches!(run.outcome, Outcome::Running | Outcome::Lost) => run,
            // A 0.2.0 leader started this run. Its waiters must still learn that it has finished.
            (None, Some(token)) if outcome == Outcome::Finished => {
                let ago_ms = duration_ms.saturating_add(long_millis(at.now.since(request.sent)));
                let due_ms = at.unix_ms.saturating_sub(ago_ms);
                let invocation = Invocation {
                    user: UserName::ROOT,
                    due_ms,
                    within_ms: 0,
                    force: false,
                    retry: true,
                };
                if !make_room(at, replica, lock, &invocation) {
                    return;
                }
                self.runs.note_start(token, clock_ms(at.now).saturating_sub_unsigned(ago_ms));
                Run {
                    token,
                    node,
                    attempt,
                    invocation,
                    started_ms: due_ms,
                    outcome,
                    exit_status,
                    duration_ms: None,
                }
            }
            _ => return,
        };
        self.end_run(
            at,
            replica,
            lock,
            Run { outcome, exit_status, duration_ms: Some(duration_ms), ..run },
        );
    }

    fn end_run(&mut self, at: Tenure, replica: &mut Replica, lock: LockName, run: Run) {
        replica.append(at.term, Change::Run { lock, run });
        let Run { token, node, outcome, exit_status, duration_ms, .. } = run;
        let job = JobKey::of(lock, &run.invocation);
        self.events.push_back(LockEvent::JobEnded {
            job,
            node,
            token,
            outcome,
            exit_status,
            duration_ms,
        });
    }
}

/// How long a grant lasts from now, and what the table has to say about it.
struct Terms {
    length: Duration,
    bound_ms: u32,
    is_short: bool,
}

impl Terms {
    fn of(at: Tenure, ttl: Ttl) -> Self {
        let ttl = match ttl {
            Ttl::Fixed { ms } => from_millis(ms),
            Ttl::Auto { grace_ms } => {
                let failover = at.lease.max(at.now.until(at.lease_end)) + FAILOVER_MARGIN;
                let rounded = Duration::from_secs(
                    (failover.as_secs() + 1).next_multiple_of(TTL_STEP_SECONDS),
                );
                from_millis(grace_ms) + if failover <= DEFAULT_TTL { DEFAULT_TTL } else { rounded }
            }
        }
        .clamp(MIN_TTL, MAX_TTL);
        if at.legacy_voter.is_none() {
            return Self { length: ttl, bound_ms: millis(ttl), is_short: false };
        }
        let length = ttl.min(compat::longest_grant(at.now, at.lease_end));
        Self { length, bound_ms: millis(ttl.min(SETTLING)), is_short: true }
    }
}

/// Returns the grant of the request's lock, if it belongs to the requester (rule 6).
fn holder(table: &Table, request: &Request) -> Option<Grant> {
    table.grant(request.lock).filter(|grant| request.is_from(grant.node, grant.attempt))
}

/// Makes sure that the table can hold the history of this job. Returns `false` if it is full.
fn make_room(at: Tenure, replica: &mut Replica, lock: LockName, invocation: &Invocation) -> bool {
    let table = replica.table();
    if !table.jobs().is_full() || table.jobs().get(JobKey::of(lock, invocation)).is_some() {
        return true;
    }
    let Some(job) = jobs::evictable(table, invocation.due_ms) else { return false };
    replica.append(at.term, Change::ForgetJob { job });
    true
}

const fn clock_ms(now: Instant) -> i64 {
    (now.as_nanos() / 1_000_000).cast_signed()
}
