//! The leader's lock manager: grants, renewals, expiry and waiters.
//!
//! Grants and runs are recorded in the table. Deadlines and waiters exist only in memory, and are
//! dropped when leadership ends.
//!
//! | module | responsibility |
//! |---|---|
//! | `acquire` | grants a free lock, and offers it to its waiters |
//! | `renew` | identifies the holder, and gives it a deadline |
//! | `bounds` | raises and lowers the time that the next leader must wait for a holder |
//! | `release` | ends a grant: by release, by expiry or on an operator's word |
//! | `handover` | asks a holder to yield |
//! | `merge` | adds what late voters had recorded, during a quarantine |
//! | `responses` | responds to a request now, after a commit or after a wait |
//! | `lease`, `status` | the in-memory state of a grant, and how it is reported |
//!
//! Rule numbers refer to the list in [`crate::locks`].

mod acquire;
mod bounds;
mod handover;
mod lease;
mod merge;
mod release;
mod renew;
mod responses;
mod status;

use ringrift_wire::{Grant, LockName, LockOp, LockRequest, LockResult, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::lease::Lease;
use self::responses::Decision;
use super::io::{LeaderContext, LockEvent, Requester, Response};
use super::jobs::JobTracker;
use super::replica::Replica;
use super::table::Table;
use super::tenures::Tenures;
use super::ttl::GrantDuration;
use super::waiters::{Request, RequestKey, Waiters};
use super::{MAX_PENDING, MAX_TTL, SETTLING, from_millis, jobs};
use crate::latest::push_bounded;
use crate::time::Instant;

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
    tenures: Tenures,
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

        let mut leases = BTreeMap::new();
        for (lock, grant) in replica.table().grants() {
            let expires = since + from_millis(grant.bound_ms).min(MAX_TTL);
            let lease = Lease::new(since, expires, index, is_complete);
            leases.insert(lock, Lease { has_passed: true, ..lease });
        }

        Self {
            first_term,
            drift_ppm,
            settling_until: since + SETTLING,
            quarantined_until: since + MAX_TTL,
            leases,
            service_holders: BTreeMap::new(),
            tenures: Tenures::default(),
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
        // 10).
        if !(self.first_term..=cx.term).contains(&request.term) {
            return;
        }

        let request = Request::new(cx.now, from, request);
        // Only these show that the node also hears this leader.
        if matches!(request.op, LockOp::Acquire { .. } | LockOp::Watch { .. }) {
            self.set_reachable(from.node, true);
        }
        self.tick(cx, replica);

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
            LockOp::Acquire { .. } | LockOp::Reacquire { .. } | LockOp::Watch { .. } => {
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
                self.record_tenure(cx, table, &request);
                successor = self.leases.get(&lock).and_then(|lease| lease.successor);
                self.release(cx, replica, &request, report)
            }
            LockOp::Withdraw => {
                self.waiters.end_attempt(&request);
                Decision::Reply(LockResult::Free)
            }
            LockOp::Handover { to } => Decision::Reply(self.start_handover(cx, replica, lock, to)),
            LockOp::Reserved => return,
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
            self.checkpoint_at = cx.anchor + bounds::CHECKPOINT_INTERVAL;
            self.lower_silent_bounds(cx, replica);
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

    /// Returns whether a request was overtaken by a later one of the same attempt.
    fn is_outdated(&self, table: &Table, request: &Request) -> bool {
        let own_lease = requesters_grant(table, request).and(self.leases.get(&request.lock));
        let last_request = own_lease.and_then(|lease| lease.last_request);
        let is_superseded = last_request.is_some_and(|id| request.precedes(id));

        match request.op {
            LockOp::Acquire { .. } => {
                // The holder has renewed since, and would otherwise queue behind itself.
                if is_superseded && own_lease.is_some_and(|lease| !lease.accepts_retry) {
                    return true;
                }
                // The lock would be granted to a client that has already gone.
                if self.waiters.has_ended(request) {
                    return true;
                }
                // A candidate's later request has its current health.
                request.from.candidate.is_some() && self.waiters.is_replaced(request)
            }
            LockOp::Release { report: None } => is_superseded,
            // During the settling period, this would adopt a holder that has released its lock.
            LockOp::Renew { report: None, .. } => {
                table.flags().settling && self.waiters.has_ended(request)
            }
            _ => false,
        }
    }
}

/// Returns the grant of the request's lock, if it belongs to the requester (rule 6: grant
/// ownership).
fn requesters_grant(table: &Table, request: &Request) -> Option<Grant> {
    table.grant(request.lock).filter(|grant| request.is_from(grant.node, grant.attempt))
}
