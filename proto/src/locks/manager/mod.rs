//! The leader's lock manager: grants, renewals, expiry and waiters.
//!
//! Grants and runs are recorded in the table. Deadlines and waiters exist only in memory, and are
//! dropped when leadership ends.
//!
//! Rule numbers refer to the list in [`crate::locks`].

use core::time::Duration;
use ringrift_wire::{
    Change, Grant, Health, Invocation, Limit, LockName, LockOp, LockRequest, LockResult, NodeId,
    Outcome, Report, Run, TableFlags, Ttl,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::anchor;
use super::io::{
    CandidateStatus, LeaderContext, LockEvent, LockStatus, Requester, Response, ServiceStatus,
};
use super::jobs::{self, JobTracker, PendingInvocation};
use super::placement::{self, Standing};
use super::quarantine::MissedChanges;
use super::replica::Replica;
use super::table::Table;
use super::ttl::{ADDRESS_TTL_STEP_MS, GrantDuration, recorded_ttl};
use super::waiters::{Request, RequestKey, Waiters};
use super::{
    DEFAULT_GRACE, MAX_LOCKS, MAX_PENDING, MAX_TTL, SETTLING, STALE_AFTER, UNCONFIRMED_TTL,
    clock_ms, from_millis, millis, millis_u64,
};
use crate::latest::push_bounded;
use crate::time::{Instant, under_drift};

/// The low bits of a fencing token count the grants within a term, and the high bits hold the term.
/// Terms start at the Unix time, so tokens stay below 2^53 (exact in JSON) for this century.
const TOKEN_BITS: u32 = 19;

/// A silent holder's bound is lowered once it exceeds the remaining time by this much. Together
/// with [`CHECKPOINT_INTERVAL`] and the election itself, that limits what an election adds to 5 s.
const CHECKPOINT_GAIN: Duration = Duration::from_millis(3_300);

/// How often the bounds of contended locks are reviewed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(400);

/// The in-memory part of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Lease {
    since: Instant,
    /// When the holder last sent a request, or else when this leader began to track the grant.
    renewed_at: Instant,
    expires: Instant,
    /// `None` until this leader has worked out the TTL of an inherited grant.
    ttl: Option<Duration>,
    /// The response to the holder waits until this index is committed.
    index: u64,
    /// The ID of the holder's latest request.
    last_request: Option<u64>,
    /// Whether an acquire with the holder's attempt ID is treated as a retry. This is false after
    /// the first renewal: the holder no longer retries then, so a matching ID is a collision with
    /// another client. It is also false if the recovered table may be missing a later grant.
    accepts_retry: bool,
    /// Whether the holder has reported that its job has finished.
    is_done: bool,
    /// The node that an operator has asked to hand the lock to.
    successor: Option<NodeId>,
    /// The index of a change that was made to prove that the table can be written, before a handover
    /// or a checkpoint.
    trial_index: Option<u64>,
    /// Whether the holder has passed its health check. That is assumed of an inherited grant.
    has_passed: bool,
}

impl Lease {
    const fn new(since: Instant, expires: Instant, index: u64, accepts_retry: bool) -> Self {
        Self {
            since,
            renewed_at: since,
            expires,
            ttl: None,
            index,
            last_request: None,
            accepts_retry,
            is_done: false,
            successor: None,
            trial_index: None,
            has_passed: false,
        }
    }

    /// Returns whether the trial change has been committed, and makes it if there is none yet.
    fn can_commit(&mut self, cx: LeaderContext, replica: &mut Replica) -> bool {
        *self.trial_index.get_or_insert_with(|| append_no_op(cx, replica)) <= cx.commit_index
    }
}

/// The result of evaluating a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Decision {
    /// Queue the request if it may wait, and otherwise respond immediately.
    Wait(LockResult),
    /// Respond immediately.
    Reply(LockResult),
    /// Respond once everything written so far is committed.
    Commit(LockResult),
    /// The requester holds the lock with this token.
    Holder(u64),
}

/// The state of all locks during one leadership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockManager {
    first_term: u64,
    drift_ppm: u32,
    /// When the settling period ends. It applies only while the table's flag is set.
    settling_until: Instant,
    /// When the quarantine ends. It applies only while the table's flag is set.
    quarantined_until: Instant,
    /// One entry per grant in the table.
    leases: BTreeMap<LockName, Lease>,
    /// The latest request of each holder of a service, and the duration that it was given.
    service_holders: BTreeMap<LockName, (Request, GrantDuration)>,
    waiters: Waiters,
    jobs: JobTracker,
    /// The latest term in which tokens were issued, and the number issued in that term.
    tokens_issued: (u64, u64),
    /// Decisions that wait for a commit, keyed by the index that they wait for.
    uncommitted: BTreeMap<(u64, RequestKey), (Request, Decision)>,
    /// The requests in `uncommitted`.
    deferred: BTreeSet<RequestKey>,
    /// Releases that matched no grant during the quarantine. A late voter's table may have that
    /// grant.
    unmatched_releases: VecDeque<Request>,
    /// A lower bound on the next expiry of a grant, the settling period or the quarantine.
    deadline: Instant,
    /// The anchor at which the bounds are next reviewed.
    checkpoint_at: Instant,
    responses: VecDeque<Response>,
    events: VecDeque<LockEvent>,
}

impl LockManager {
    /// Creates the manager of a leader that was elected at `since` in `first_term`, and has
    /// recovered `replica`.
    #[must_use]
    pub fn new(since: Instant, first_term: u64, drift_ppm: u32, replica: &Replica) -> Self {
        let flags = replica.table().flags();
        let index = replica.version().index;
        let is_complete = !flags.settling && !flags.quarantined;
        let lease = |(lock, grant): (LockName, &Grant)| {
            let expires = since + from_millis(grant.bound_ms).min(MAX_TTL);
            (lock, Lease { has_passed: true, ..Lease::new(since, expires, index, is_complete) })
        };
        Self {
            first_term,
            drift_ppm,
            settling_until: since + SETTLING,
            quarantined_until: since + MAX_TTL,
            leases: replica.table().grants().map(lease).collect(),
            service_holders: BTreeMap::new(),
            waiters: Waiters::default(),
            jobs: JobTracker::default(),
            tokens_issued: (first_term, 0),
            uncommitted: BTreeMap::new(),
            deferred: BTreeSet::new(),
            unmatched_releases: VecDeque::new(),
            deadline: since,
            checkpoint_at: since,
            responses: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Counts the short bounds of inherited grants from `last_anchor`, which no earlier leader's
    /// anchor exceeds (rule 14). Call this before the first request or tick.
    pub fn backdate(&mut self, last_anchor: Instant, table: &Table) {
        for (lock, grant) in table.grants() {
            if anchor::is_anchored(grant.bound_ms)
                && !needs_full_bound(table, lock, grant)
                && let Some(lease) = self.leases.get_mut(&lock)
            {
                lease.expires = lease.expires.min(last_anchor + from_millis(grant.bound_ms));
            }
        }
    }

    pub fn poll_response(&mut self) -> Option<Response> {
        self.responses.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<LockEvent> {
        self.events.pop_front()
    }

    /// Returns when [`LockManager::tick`] is due, unless the commit index advances first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let expiry = Some(self.deadline).filter(|&deadline| deadline < Instant::NEVER);
        expiry.into_iter().chain(self.waiters.next_deadline()).min()
    }

    /// Returns whether half of this term's tokens are used, so that the leader should raise its
    /// term.
    #[must_use]
    pub const fn needs_higher_term(&self, term: u64) -> bool {
        self.tokens_issued.0 == term && self.tokens_issued.1 >= 1 << (TOKEN_BITS - 1)
    }

    /// Returns when the settling period ends, if it is in force.
    #[must_use]
    pub fn settling_until(&self, table: &Table) -> Option<Instant> {
        table.flags().settling.then_some(self.settling_until)
    }

    /// Returns when the quarantine ends, if it is in force.
    #[must_use]
    pub fn quarantined_until(&self, table: &Table) -> Option<Instant> {
        table.flags().quarantined.then_some(self.quarantined_until)
    }

    /// Returns the locks that are held, sorted by name. The caller fills in `holder_removed`.
    pub fn held<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = LockStatus> + 'a {
        table.grants().filter_map(|(lock, &grant)| {
            let Lease { since, renewed_at, expires, ttl, is_done: job_finished, .. } =
                *self.leases.get(&lock)?;
            let waiting = self.waiters.acquirers(lock).map(|waiter| waiter.from.node).collect();
            Some(LockStatus {
                lock,
                grant,
                ttl: ttl.unwrap_or_else(|| recorded_ttl(&grant)),
                since,
                renewed_at,
                expires,
                job_finished,
                holder_removed: false,
                waiting,
            })
        })
    }

    /// Returns the locks that a candidate holds or waits for, sorted by name.
    #[must_use]
    pub fn services(&self, now: Instant, table: &Table) -> Vec<ServiceStatus> {
        let has_candidate = |&lock: &LockName| {
            self.waiters.acquirers(lock).any(|waiter| waiter.from.candidate.is_some())
        };
        let mut locks: BTreeSet<LockName> = self.waiters.locks().filter(has_candidate).collect();
        locks.extend(self.service_holders.keys());
        let status = |request: &Request, is_holder| CandidateStatus {
            node: request.from.node,
            is_holder,
            is_drained: Standing::of(request).fitness.is_drained,
            is_settled: placement::is_settled(now, request),
            rank: Standing::of(request).rank,
            candidate: request.from.candidate.unwrap_or_default(),
        };
        let service = |lock| {
            let (holder, duration) = self.service_holders.get(&lock).map(|(r, d)| (r, d)).unzip();
            let waiters = self.waiters.acquirers(lock).map(|waiter| status(waiter, false));
            ServiceStatus {
                lock,
                holder: table.grant(lock).map(|grant| grant.node),
                candidates: holder
                    .map(|holder| status(holder, true))
                    .into_iter()
                    .chain(waiters)
                    .collect(),
                ttl: duration.map(|duration| duration.length),
                ttl_cause: duration.and_then(|duration| duration.cause),
            }
        };
        locks.into_iter().map(service).collect()
    }

    /// Handles a new request. The response may be deferred.
    pub fn handle(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        from: Requester,
        request: &LockRequest,
    ) {
        // Ignore requests addressed to another leader. A delayed renewal does not prove that its
        // sender still held the lock when this leader was elected, so it must not be adopted (rule
        // 11).
        if !(self.first_term..=cx.term).contains(&request.term) {
            return;
        }
        // Only these show that the node also hears this leader.
        if matches!(request.op, LockOp::Acquire { .. } | LockOp::Watch { .. }) {
            self.set_reachable(from.node, true);
        }
        self.tick(cx, replica);
        let request = Request::new(cx.now, from, request);
        let Request { lock, op, .. } = request;
        if self.is_outdated(replica.table(), &request) {
            // If the client is in fact still waiting, it retries.
            return self.respond(&request, LockResult::Free);
        }
        let version_before = replica.version();
        if let Some(caller) = from.caller {
            self.jobs.learn_login(cx, replica, lock, caller);
        }
        let mut successor = None;
        let decision = match op {
            LockOp::Acquire { .. } | LockOp::Watch { .. } => {
                self.waiters.remove(&request);
                self.evaluate(cx, replica, &request)
            }
            LockOp::Renew { token, ttl, worked_ms, report, .. } => {
                self.renew(cx, replica, &request, token, ttl, worked_ms, report)
            }
            LockOp::Release { report } => {
                let table = replica.table();
                if table.flags().quarantined && requesters_grant(table, &request).is_none() {
                    push_bounded(&mut self.unmatched_releases, MAX_PENDING, request);
                }
                self.waiters.end_attempt(&request);
                successor = self.leases.get(&lock).and_then(|lease| lease.successor);
                self.release(cx, replica, &request, report)
            }
            LockOp::Withdraw => {
                self.waiters.end_attempt(&request);
                Decision::Reply(LockResult::Free)
            }
            LockOp::Move { to } => match self.start_handoff(cx, replica, lock, to) {
                // An earlier release would take any other reason for a success.
                result @ (LockResult::Moving | LockResult::Free) => Decision::Reply(result),
                _ => Decision::Reply(self.lock_state(cx, replica.table(), lock)),
            },
            LockOp::Handover { to } => Decision::Reply(self.start_handoff(cx, replica, lock, to)),
            LockOp::EndQuarantine => {
                self.end_quarantine(cx, replica);
                Decision::Commit(LockResult::Free)
            }
            LockOp::Break { token } => self.break_grant(cx, replica, lock, token),
            LockOp::ForgetJob { user } => match jobs::forget(cx, replica, lock, user) {
                true => Decision::Commit(LockResult::Free),
                false => Decision::Reply(self.lock_state(cx, replica.table(), lock)),
            },
        };
        self.apply_decision(cx, replica, request, decision);
        if replica.version() != version_before {
            self.wake_waiters(cx, replica, lock, successor);
        }
    }

    /// Expires overdue grants and waiters, and sends the responses whose changes have been
    /// committed.
    pub fn tick(&mut self, cx: LeaderContext, replica: &mut Replica) {
        self.waiters.drop_silent(cx.now);
        if cx.now >= self.deadline {
            self.expire(cx, replica);
        }
        if cx.anchor >= self.checkpoint_at {
            self.checkpoint_at = cx.anchor + CHECKPOINT_INTERVAL;
            self.checkpoint(cx, replica);
        }
        while let Some(waiter) = self.waiters.take_overdue(cx.now) {
            let decision = match self.waiters.is_reachable(waiter.from.node) {
                true => self.evaluate(cx, replica, &waiter),
                false => Decision::Reply(self.lock_state(cx, replica.table(), waiter.lock)),
            };
            self.apply_decision(cx, replica, waiter, decision);
        }
        while let Some(first) =
            self.uncommitted.first_entry().filter(|first| first.key().0 <= cx.commit_index)
        {
            let (request, decision) = first.remove();
            self.deferred.remove(&request.key());
            self.apply_decision(cx, replica, request, decision);
        }
    }

    /// Records what is left of the time of silent holders whose locks have a waiter, so that the
    /// next leader does not start over (rule 15).
    ///
    /// A holder that returns must raise its bound again, which failing disks would prevent. So a
    /// trial change is committed first, one interval ahead.
    fn checkpoint(&mut self, cx: LeaderContext, replica: &mut Replica) {
        for lock in self.waiters.locks() {
            let table = replica.table();
            let Some((grant, lease)) = table.grant(lock).zip(self.leases.get_mut(&lock)) else {
                continue;
            };
            let bound_ms = millis(cx.anchor.until(lease.expires)).saturating_add(1);
            let gain = from_millis(grant.bound_ms.saturating_sub(bound_ms));
            if gain + CHECKPOINT_INTERVAL >= CHECKPOINT_GAIN
                && !cx.is_stalled
                && !anchor::is_anchored(grant.bound_ms)
                && lease.index <= cx.commit_index
                && self.waiters.acquirers(lock).next().is_some()
                && !needs_full_bound(table, lock, &grant)
                && lease.can_commit(cx, replica)
                && gain >= CHECKPOINT_GAIN
            {
                replica.append(cx.term, Change::Grant { lock, grant: Grant { bound_ms, ..grant } });
            }
        }
    }

    /// Adds the grants and runs that only late voters had recorded, and ends the quarantine if
    /// nothing else can be missing (rule 4).
    pub fn merge(&mut self, cx: LeaderContext, replica: &mut Replica, missed: &MissedChanges) {
        let mut is_complete = missed.is_complete;
        for &(lock, grant) in &missed.grants {
            is_complete &= self.merge_grant(cx, replica, lock, grant, missed.is_complete);
        }
        for &(lock, run) in &missed.runs {
            is_complete &= jobs::merge_run(cx, replica, lock, run);
        }
        // Otherwise a holder that has already left would block its lock, and a job that has
        // finished would be repeated. The releases are kept for a later merge.
        for request in self.unmatched_releases.clone() {
            if let LockOp::Release { report } = request.op {
                self.release(cx, replica, &request, report);
            }
        }
        if is_complete {
            self.end_quarantine(cx, replica);
        }
    }

    /// Records a grant from a late voter's table, with a full TTL. Returns `false` if there is no
    /// room for it.
    fn merge_grant(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        mut grant: Grant,
        is_authoritative: bool,
    ) -> bool {
        match replica.table().grant(lock).zip(self.leases.get(&lock)) {
            None if self.leases.len() >= MAX_LOCKS => return false,
            None => {}
            // The missed change may have raised the TTL.
            Some((own, _)) if own.token == grant.token => {
                grant.bound_ms = grant.bound_ms.max(own.bound_ms);
                grant.is_short &= own.is_short;
            }
            // The late table may itself be outdated, and must not displace a live holder.
            Some(_) if !is_authoritative => return true,
            Some((own, lease)) if own.token > grant.token && lease.last_request.is_some() => {
                return true;
            }
            // Even a higher token gives way otherwise, because it may never have been committed.
            Some(_) => self.expire_grant(cx, replica, lock),
        }
        let index = replica.append(cx.term, Change::Grant { lock, grant });
        let expires = cx.now + from_millis(grant.bound_ms).min(MAX_TTL);
        let lease = self.leases.entry(lock).or_insert(Lease::new(cx.now, expires, index, false));
        (lease.expires, lease.index) = (lease.expires.max(expires), index);
        self.deadline = self.deadline.min(lease.expires);
        true
    }

    fn end_quarantine(&mut self, cx: LeaderContext, replica: &mut Replica) {
        self.quarantined_until = cx.now;
        self.deadline = cx.now;
        self.tick(cx, replica);
    }

    /// Records whether membership considers a node alive.
    pub fn set_reachable(&mut self, node: NodeId, is_reachable: bool) {
        if self.waiters.set_reachable(node, is_reachable) {
            self.deadline = Instant::ZERO;
        }
        if !is_reachable {
            // Cancel moves to that node, so that they do not take effect whenever it returns.
            for lease in self.leases.values_mut() {
                lease.successor.take_if(|successor| *successor == node);
            }
        }
    }

    /// Drops the waiters of a node that has restarted. Clients that outlived it retry.
    pub fn on_restart(&mut self, node: NodeId) {
        self.waiters.remove_node(node);
    }

    /// Ends whatever is overdue (the settling period, the quarantine and grants), offers free locks
    /// to their waiters, and computes the next deadline.
    fn expire(&mut self, cx: LeaderContext, replica: &mut Replica) {
        let flags = replica.table().flags();
        let settling = flags.settling && cx.now < self.settling_until;
        let quarantined = flags.quarantined && cx.now < self.quarantined_until;
        if (settling, quarantined) != (flags.settling, flags.quarantined) {
            replica.append(cx.term, Change::Flags(TableFlags { settling, quarantined, ..flags }));
        }
        if !quarantined {
            self.unmatched_releases.clear();
        }
        let expired = self.leases.iter().filter(|(_, lease)| lease.expires <= cx.now);
        for (lock, successor) in
            expired.map(|(&lock, lease)| (lock, lease.successor)).collect::<Vec<_>>()
        {
            self.expire_grant(cx, replica, lock);
            self.wake_waiters(cx, replica, lock, successor);
        }
        let free_locks: Vec<LockName> =
            self.waiters.locks().filter(|lock| !self.leases.contains_key(lock)).collect();
        for lock in free_locks {
            self.wake_waiters(cx, replica, lock, None);
        }
        let block_ends =
            [self.settling_until(replica.table()), self.quarantined_until(replica.table())];
        let leases = self.leases.values().map(|lease| lease.expires);
        self.deadline =
            leases.chain(block_ends.into_iter().flatten()).min().unwrap_or(Instant::NEVER);
    }

    fn expire_grant(&mut self, cx: LeaderContext, replica: &mut Replica, lock: LockName) {
        if let Some(Grant { node: holder, token, .. }) =
            self.revoke(cx, replica, lock, Outcome::Lost)
        {
            self.events.push_back(LockEvent::Expired { lock, holder, token });
        }
    }

    /// Expires the grant `token` early, on an operator's word that its machine is gone.
    fn break_grant(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        token: u64,
    ) -> Decision {
        let grant = replica.table().grant(lock).filter(|grant| grant.token == token);
        let Some((grant, lease)) = grant.zip(self.leases.get(&lock)) else {
            return Decision::Commit(self.held_or_free(cx, replica.table(), lock));
        };
        let silence = cx.now.since(lease.renewed_at);
        if silence < STALE_AFTER {
            let (by, ago_ms) = (grant.node, millis(silence));
            return Decision::Reply(LockResult::RecentlyRenewed { by, ago_ms });
        }
        self.expire_grant(cx, replica, lock);
        Decision::Commit(LockResult::Broken)
    }

    /// Returns whether a request was overtaken by a later one of the same attempt. A delayed
    /// acquire would grant the lock to a client that has already gone.
    fn is_outdated(&self, table: &Table, request: &Request) -> bool {
        let last_request = requesters_grant(table, request)
            .and_then(|_| self.leases.get(&request.lock)?.last_request);
        let is_superseded = last_request.is_some_and(|id| request.precedes(id));
        match request.op {
            LockOp::Acquire { .. } => {
                (is_superseded
                    && self.leases.get(&request.lock).is_some_and(|lease| !lease.accepts_retry))
                    || self.waiters.has_ended(request)
                    || (request.from.candidate.is_some() && self.waiters.is_replaced(request))
            }
            LockOp::Release { report: None } => is_superseded,
            LockOp::Renew { report: None, .. } => {
                table.flags().settling && self.waiters.has_ended(request)
            }
            _ => false,
        }
    }

    /// Re-evaluates the reachable waiters of a lock, starting with those on the node `successor`.
    fn wake_waiters(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        successor: Option<NodeId>,
    ) {
        let mut waiters: Vec<Request> = self.waiters.reachable(lock).copied().collect();
        if successor.is_some() {
            waiters
                .sort_by_key(|waiter| !waiter.is_acquire() || Some(waiter.from.node) != successor);
        }
        for waiter in waiters {
            let decision = self.evaluate(cx, replica, &waiter);
            if !matches!(decision, Decision::Wait(_)) {
                self.waiters.take(waiter.key());
                self.apply_decision(cx, replica, waiter, decision);
            }
        }
    }

    /// Applies a decision: responds to the request, queues it, or defers it until its changes are
    /// committed.
    fn apply_decision(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: Request,
        decision: Decision,
    ) {
        match decision {
            Decision::Wait(_) if cx.now < request.deadline() => self.enqueue(request),
            Decision::Wait(result) | Decision::Reply(result) => self.respond(&request, result),
            Decision::Commit(result) => {
                self.after_commit(cx, replica.version().index, request, result);
            }
            Decision::Holder(token) => self.extend(cx, replica, request, token),
        }
    }

    fn enqueue(&mut self, request: Request) {
        let result = match self.waiters.push(request) {
            true => LockResult::Queued,
            false => LockResult::TooMany(Limit::Waiters),
        };
        self.respond(&request, result);
    }

    /// Responds with `result` once `index` is committed.
    fn after_commit(
        &mut self,
        cx: LeaderContext,
        index: u64,
        request: Request,
        result: LockResult,
    ) {
        if index <= cx.commit_index {
            self.respond(&request, result);
        } else {
            self.defer(index, request, Decision::Reply(result));
        }
    }

    /// Postpones a decision until `index` is committed, unless the request is already waiting for a
    /// commit.
    fn defer(&mut self, index: u64, request: Request, decision: Decision) {
        if !self.deferred.insert(request.key()) {
            return;
        }
        // If the queue is full, commits have stalled and the oldest request has timed out, so drop
        // it.
        if self.uncommitted.len() >= MAX_PENDING
            && let Some(((_, oldest), _)) = self.uncommitted.pop_first()
        {
            self.deferred.remove(&oldest);
        }
        self.uncommitted.insert((index, request.key()), (request, decision));
    }

    fn respond(&mut self, request: &Request, result: LockResult) {
        self.responses.push_back(Response {
            to: request.from,
            id: request.id,
            result,
            was_queued: request.was_queued,
        });
    }

    /// Returns the state of a lock: held, free, or blocked because its holder may be unknown.
    fn lock_state(&self, cx: LeaderContext, table: &Table, lock: LockName) -> LockResult {
        if let Some((grant, lease)) = table.grant(lock).zip(self.leases.get(&lock)) {
            let since_ms = millis_u64(cx.now.since(lease.since));
            LockResult::Held {
                by: grant.node,
                token: grant.token,
                since_ms,
                left_ms: millis(cx.now.until(lease.expires)),
            }
        } else {
            self.grant_obstacle(cx, table).unwrap_or(LockResult::Free)
        }
    }

    /// Returns the quarantine or the settling period, if one is in force.
    fn grant_obstacle(&self, cx: LeaderContext, table: &Table) -> Option<LockResult> {
        let for_ms = |until: Instant| millis(cx.now.until(until));
        let quarantine = self
            .quarantined_until(table)
            .map(|until| LockResult::Quarantined { for_ms: for_ms(until) });
        quarantine.or_else(|| {
            self.settling_until(table).map(|until| LockResult::Unsettled { for_ms: for_ms(until) })
        })
    }

    /// Returns the response to a requester whose token does not hold the lock.
    fn held_or_free(&self, cx: LeaderContext, table: &Table, lock: LockName) -> LockResult {
        let state = self.lock_state(cx, table, lock);
        if matches!(state, LockResult::Held { .. }) { state } else { LockResult::Free }
    }

    /// Evaluates a request that can wait.
    fn evaluate(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
    ) -> Decision {
        let state = self.lock_state(cx, replica.table(), request.lock);
        match request.op {
            LockOp::Acquire { ttl, job, .. } => self.acquire(cx, replica, request, ttl, job, state),
            LockOp::Watch { token, .. } => match state {
                LockResult::Held { token: current, .. } if current != token => {
                    Decision::Reply(state)
                }
                LockResult::Free if token != 0 => Decision::Reply(state),
                // Keep waiting while the holder is unknown, because the watched holder may simply
                // not have renewed yet.
                _ => Decision::Wait(state),
            },
            _ => Decision::Reply(state),
        }
    }

    fn acquire(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        ttl: Ttl,
        job: Option<Invocation>,
        state: LockResult,
    ) -> Decision {
        let Request { lock, attempt, invoked_ms, from: Requester { node, .. }, .. } = *request;
        let waited_ms = clock_ms(cx.now).abs_diff(invoked_ms);
        let uid = request.from.caller.and_then(|caller| caller.uid);
        let job = job.map(|invocation| PendingInvocation {
            lock,
            node,
            attempt,
            invocation: Invocation {
                user: self.jobs.resolve_user(lock, invocation.user, uid),
                ..invocation
            },
            uid,
            invoked_ms,
            waited_ms,
        });
        if let Some((grant, lease)) = replica.table().grant(lock).zip(self.leases.get_mut(&lock)) {
            // The bound may be a remainder. Until the holder renews, assume that it is like its waiter.
            lease.ttl.get_or_insert_with(|| {
                GrantDuration::new(cx, self.drift_ppm, &request.from, grant.ttl).length
            });
        }
        let accepts_retry = self.leases.get(&lock).is_some_and(|lease| lease.accepts_retry);
        let token = match requesters_grant(replica.table(), request).filter(|_| accepts_retry) {
            Some(grant) => grant.token,
            None => {
                let ignore_users = cx.legacy_voter.is_some();
                if let Some(skip) =
                    job.and_then(|job| self.jobs.skip_reason(replica.table(), &job, ignore_users))
                {
                    return Decision::Commit(skip);
                }
                if state != LockResult::Free || Standing::of(request).fitness.is_unable {
                    return Decision::Wait(state);
                }
                if job.is_some_and(|job| !jobs::make_room(cx, replica, lock, &job.invocation)) {
                    return Decision::Reply(LockResult::TooMany(Limit::Jobs));
                }
                let has_room = self.leases.len() < MAX_LOCKS;
                let Some(token) = self.next_token(cx.term).filter(|_| has_room) else {
                    return Decision::Reply(LockResult::TooMany(Limit::Locks));
                };
                debug_assert!(
                    !replica.table().flags().quarantined && !replica.table().flags().settling,
                    "rules 4 and 11: nothing is granted while a holder may be unknown"
                );
                self.grant(cx, replica, request, token, ttl);
                self.events.push_back(LockEvent::Acquired { lock, holder: node, token });
                token
            }
        };
        // Record the start of the run even for a retry, because the previous leader may have
        // replicated the grant but not the run.
        if let Some(event) = job.and_then(|job| self.jobs.start(cx, replica, &job, token)) {
            self.events.push_back(event);
            self.leases.entry(lock).and_modify(|lease| lease.index = replica.version().index);
        }
        Decision::Holder(token)
    }

    /// Issues the next fencing token, or returns `None` if this term has none left.
    fn next_token(&mut self, term: u64) -> Option<u64> {
        let count = if self.tokens_issued.0 == term { self.tokens_issued.1 + 1 } else { 1 };
        let token = term
            .checked_mul(1 << TOKEN_BITS)?
            .checked_add(count)
            .filter(|_| count < 1 << TOKEN_BITS)?;
        debug_assert!((term, count) > self.tokens_issued, "rule 9: fencing tokens increase");
        self.tokens_issued = (term, count);
        Some(token)
    }

    fn grant(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        token: u64,
        ttl: Ttl,
    ) {
        debug_assert!(
            replica.table().grant(request.lock).is_none(),
            "rule 6: a grant ends before its lock is granted again"
        );
        let GrantDuration { length, bound_ms, is_short, .. } =
            self.duration(cx, replica.table(), request, ttl);
        let grant = Grant {
            node: request.from.node,
            attempt: request.attempt,
            token,
            ttl,
            bound_ms,
            is_short,
        };
        let index = replica.append(cx.term, Change::Grant { lock: request.lock, grant });
        let expires = cx.now + request.grant_length(length);
        self.leases.insert(request.lock, Lease::new(cx.now, expires, index, true));
        self.deadline = self.deadline.min(expires);
    }

    /// Returns the duration of a grant in response to `request`.
    fn duration(
        &self,
        cx: LeaderContext,
        table: &Table,
        request: &Request,
        ttl: Ttl,
    ) -> GrantDuration {
        let mut duration = GrantDuration::new(cx, self.drift_ppm, &request.from, ttl);
        // A new leader counts a job's bound from its election anyway, so an anchored bound would
        // only keep the job from renewing while the quorum is stalled.
        let has_run =
            |grant: Grant| table.jobs().runs(request.lock).any(|run| run.token == grant.token);
        if matches!(request.op, LockOp::Acquire { job: Some(_), .. })
            || requesters_grant(table, request).is_some_and(has_run)
        {
            duration.bound_ms = duration.bound_ms.max(anchor::MAX_ANCHORED_MS + 1);
        }
        // Limit the recorded bound too, or the next leader would give a dead waiter the full TTL.
        if request.was_queued {
            duration.bound_ms = duration.bound_ms.min(millis(UNCONFIRMED_TTL));
        }
        debug_assert_eq!(
            duration.is_short,
            cx.legacy_voter.is_some(),
            "rule 10: grants are short while a voter runs 0.2.0"
        );
        duration
    }

    /// Returns whether an earlier leader issued `token`.
    const fn is_inherited(&self, token: u64) -> bool {
        token >> TOKEN_BITS < self.first_term
    }

    #[expect(clippy::too_many_arguments, reason = "the arguments mirror `LockOp::Renew`")]
    fn renew(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        token: u64,
        ttl: Option<Ttl>,
        worked_ms: u64,
        report: Option<Report>,
    ) -> Decision {
        let lock = request.lock;
        let (recorded_grant, flags) = (replica.table().grant(lock), replica.table().flags());
        let mut is_holder =
            requesters_grant(replica.table(), request).is_some_and(|grant| grant.token == token);
        if let Some(report) = report {
            // This leader records every run that it starts. Anyone else's token is taken on trust
            // only while the table is known to be incomplete.
            let is_credible = is_holder || flags.settling || flags.quarantined;
            let unrecorded = Some(token).filter(|&token| is_credible && self.is_inherited(token));
            self.events.extend(self.jobs.report(cx, replica, request, unrecorded, report));
            debug_assert_eq!(
                replica.table().grant(lock),
                recorded_grant,
                "rule 8: a report never creates a grant"
            );
        } else if !is_holder
            && flags.settling
            && self.is_inherited(token)
            && recorded_grant.map_or(self.leases.len() < MAX_LOCKS, |grant| grant.token < token)
        {
            // Version 0.2.0 did not replicate its grants. This token is newer than any recorded for
            // the lock, so adopt the sender as the holder (rule 11).
            self.revoke(cx, replica, lock, Outcome::Lost);
            self.grant(
                cx,
                replica,
                request,
                token,
                ttl.unwrap_or(Ttl::Auto { grace_ms: millis(DEFAULT_GRACE) }),
            );
            is_holder = true;
        }
        let Some(lease) = self.leases.get_mut(&lock).filter(|_| is_holder) else {
            let state = self.held_or_free(cx, replica.table(), lock);
            return if report.is_some() { Decision::Commit(state) } else { Decision::Reply(state) };
        };
        lease.accepts_retry = false;
        if worked_ms > 0 {
            lease.since = request.sent_at - from_millis(worked_ms);
        }
        if report.is_some() {
            lease.is_done = true;
            lease.index = replica.version().index;
        }
        Decision::Holder(token)
    }

    /// Extends the holder's lease. Responds only once a committed grant records a TTL at least this
    /// long (rules 5 and 7).
    fn extend(&mut self, cx: LeaderContext, replica: &mut Replica, request: Request, token: u64) {
        let lock = request.lock;
        let grant =
            requesters_grant(replica.table(), &request).filter(|grant| grant.token == token);
        let Some(grant) = grant else { return self.respond(&request, LockResult::Free) };
        let ttl = match request.op {
            LockOp::Renew { ttl: Some(ttl), .. } => ttl,
            _ => grant.ttl,
        };
        let duration = self.duration(cx, replica.table(), &request, ttl);
        let GrantDuration { length, mut bound_ms, is_short, .. } = duration;
        // An explicit TTL keeps the allowance for the anchor's lag that it was granted with. Raising
        // that would make the renewal wait for a commit just when the link has slowed down.
        if matches!(ttl, Ttl::Fixed { .. }) && ttl == grant.ttl && grant.bound_ms >= millis(length)
        {
            bound_ms = bound_ms.min(grant.bound_ms);
        }
        let Some(lease) = self.leases.get_mut(&lock) else {
            return self.respond(&request, LockResult::Free);
        };
        let granted_length = request.grant_length(length);
        let updated_grant = Grant { ttl, bound_ms, is_short, ..grant };
        if bound_ms > grant.bound_ms || (grant.is_short && !is_short) {
            let grant = Grant {
                bound_ms: bound_ms.max(grant.bound_ms),
                is_short: is_short && grant.is_short,
                ..updated_grant
            };
            lease.index = replica.append(cx.term, Change::Grant { lock, grant });
        } else if differs_materially(grant, updated_grant)
            && lease.expires <= (cx.now + granted_length).min(cx.anchor + from_millis(bound_ms))
            && lease.index <= cx.commit_index
        {
            // No deadline granted earlier outlasts the new TTL, so the recorded bound can shrink
            // (rule 15). The previous, larger bound is still safe, so respond without waiting for
            // the commit. It must not shrink while a rise is being committed: a TTL that fluctuates
            // faster than a commit would rise again each time, and the holder would never get its
            // response.
            replica.append(cx.term, Change::Grant { lock, grant: updated_grant });
        }
        let recorded_ms = replica.table().grant(lock).map_or(0, |grant| grant.bound_ms);
        let deadline = (cx.now + granted_length).min(anchor::latest_deadline(cx, recorded_ms));
        (lease.renewed_at, lease.ttl) = (cx.now, Some(length));
        lease.expires = lease.expires.max(deadline);
        if lease.last_request.is_none_or(|id| !request.precedes(id)) {
            lease.last_request = Some(request.id);
            if request.from.candidate.is_some() {
                self.service_holders.insert(lock, (request, duration));
            }
        }
        lease.has_passed |=
            request.from.candidate.is_some_and(|candidate| candidate.health == Health::Passing);
        let index = lease.index;
        if index > cx.commit_index {
            return self.defer(index, request, Decision::Holder(token));
        }
        if deadline < cx.now + granted_length / 2 {
            // The quorum is stalled. A client would squeeze its grace period into so short a grant,
            // so leave the request to be retransmitted.
            return;
        }
        debug_assert!(cx.now < cx.lease_end, "rule 5: only a leader with a lease responds");
        debug_assert!(
            recorded_ms >= millis(granted_length),
            "rule 7: the recorded bound covers every deadline"
        );
        let result = LockResult::Granted {
            token,
            valid_ms: millis(under_drift(request.sent_at.until(deadline), self.drift_ppm)),
            ttl_ms: millis(length),
            yields: self.asks_to_yield(cx, replica, &request),
            limited_by: cx.legacy_voter,
        };
        self.respond(&request, result);
    }

    /// Returns whether the holder that has sent `request` should hand over now.
    ///
    /// A healthy holder is asked only once a change has been committed for the purpose, because
    /// failing disks go unnoticed for as long as nothing is written.
    fn asks_to_yield(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
    ) -> bool {
        let is_blocked = self.handover_obstacle(cx, replica.table()).is_some();
        let Some(lease) = self.leases.get_mut(&request.lock) else { return false };
        let waiters = self.waiters.acquirers(request.lock);
        if !placement::should_yield(cx.now, request, lease.has_passed, lease.successor, waiters) {
            lease.trial_index = None;
            return false;
        }
        let is_healthy =
            request.from.candidate.is_none_or(|candidate| candidate.health.is_healthy());
        !is_blocked && (!is_healthy || lease.can_commit(cx, replica))
    }

    /// Returns why no successor could be granted a lock now, if that is known.
    fn handover_obstacle(&self, cx: LeaderContext, table: &Table) -> Option<LockResult> {
        self.grant_obstacle(cx, table)
            .or_else(|| cx.is_stalled.then_some(LockResult::CommitsStalled))
    }

    fn release(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        report: Option<Report>,
    ) -> Decision {
        let lock = request.lock;
        let token = requesters_grant(replica.table(), request).map(|grant| grant.token);
        if let Some(report) = report {
            let unrecorded = token.filter(|&token| self.is_inherited(token));
            self.events.extend(self.jobs.report(cx, replica, request, unrecorded, report));
        }
        if let Some(token) = token {
            self.revoke(cx, replica, lock, Outcome::Interrupted);
            self.events.push_back(LockEvent::Released { lock, holder: request.from.node, token });
        }
        Decision::Commit(LockResult::Free)
    }

    /// Removes the grant of a lock. If its job is still recorded as running, that run ends with
    /// `outcome`.
    fn revoke(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        outcome: Outcome,
    ) -> Option<Grant> {
        self.service_holders.remove(&lock);
        let lease = self.leases.remove(&lock)?;
        let grant = replica.table().grant(lock)?;
        let is_running = |run: &&Run| (run.token, run.outcome) == (grant.token, Outcome::Running);
        let current_run = replica.table().jobs().runs(lock).find(is_running).copied();
        if let Some(run) = current_run {
            let duration_ms =
                (outcome != Outcome::Lost).then(|| millis_u64(cx.now.since(lease.since)));
            self.events.push_back(jobs::end_run(
                cx,
                replica,
                lock,
                Run { outcome, duration_ms, ..run },
            ));
        }
        replica.append(cx.term, Change::Release { lock });
        Some(grant)
    }

    /// Asks the holder to hand the lock to the node `to`, provided that the node is reachable
    /// and a client there is waiting for it and could keep it.
    fn start_handoff(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        to: NodeId,
    ) -> LockResult {
        let state = self.held_or_free(cx, replica.table(), lock);
        let obstacle = self.handover_obstacle(cx, replica.table());
        let holder = self.service_holders.get(&lock).map(|(request, _)| request);
        let mut waiters = self.waiters.acquirers(lock).filter(|waiter| waiter.from.node == to);
        let Some(lease) = self.leases.get_mut(&lock) else { return LockResult::Free };
        if !waiters.clone().any(|waiter| placement::can_move(holder, waiter)) {
            let is_drained = waiters.any(|waiter| Standing::of(waiter).fitness.is_drained);
            return if is_drained { LockResult::Drained } else { state };
        }
        obstacle.unwrap_or_else(|| {
            lease.successor = Some(to);
            lease.trial_index = Some(append_no_op(cx, replica));
            LockResult::Moving
        })
    }
}

/// Appends a change that changes nothing, and returns its index.
fn append_no_op(cx: LeaderContext, replica: &mut Replica) -> u64 {
    replica.append(cx.term, Change::Flags(replica.table().flags()))
}

/// Returns whether `new` is worth a table write. A default TTL may fluctuate by one step.
fn differs_materially(old: Grant, new: Grant) -> bool {
    (old.ttl, old.is_short) != (new.ttl, new.is_short)
        || old.bound_ms.abs_diff(new.bound_ms) > ADDRESS_TTL_STEP_MS
}

/// Returns whether a new leader must count the grant's whole bound from its election.
///
/// The record may be incomplete during a settling period or a quarantine, and a 0.2.0 leader knows
/// no anchor. A job that finished while there was no leader needs the time to report that, or it
/// would run again.
fn needs_full_bound(table: &Table, lock: LockName, grant: &Grant) -> bool {
    let TableFlags { settling, quarantined, .. } = table.flags();
    let is_running = |run: &Run| (run.token, run.outcome) == (grant.token, Outcome::Running);
    settling || quarantined || grant.is_short || table.jobs().runs(lock).any(is_running)
}

/// Returns the grant of the request's lock, if it belongs to the requester (rule 6).
fn requesters_grant(table: &Table, request: &Request) -> Option<Grant> {
    table.grant(request.lock).filter(|grant| request.is_from(grant.node, grant.attempt))
}
