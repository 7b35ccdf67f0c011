//! Grants a free lock to a requester or to its first waiter, and issues fencing tokens.

use core::time::Duration;
use ringrift_wire::{Change, Grant, Invocation, Limit, LockName, LockOp, LockResult, NodeId, Ttl};

use super::lease::Lease;
use super::responses::Decision;
use super::{LockManager, requesters_grant};
use crate::locks::io::{LeaderContext, LockEvent};
use crate::locks::jobs::PendingInvocation;
use crate::locks::placement::Standing;
use crate::locks::replica::Replica;
use crate::locks::ttl::GrantDuration;
use crate::locks::waiters::Request;
use crate::locks::{MAX_LOCKS, clock_ms, jobs};

/// The low bits of a fencing token count the grants within a term, and the high bits hold the term.
/// Terms start at the Unix time, so tokens stay below 2^53 (exact in JSON) for this century.
const TOKEN_BITS: u32 = 19;

impl LockManager {
    /// Re-evaluates the reachable waiters of a lock, starting with those on the node `successor`.
    pub(super) fn wake_waiters(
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

    /// Evaluates a request that can wait.
    pub(super) fn evaluate(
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
        let lock = request.lock;
        let job = job.map(|invocation| self.pending_invocation(cx, request, invocation));

        if let Some((grant, lease)) = replica.table().grant(lock).zip(self.leases.get_mut(&lock)) {
            // The bound may be a remainder. Until the holder renews, assume that it is like its waiter.
            lease.ttl.get_or_insert_with(|| {
                GrantDuration::new(cx, self.drift_ppm, &request.from, grant.ttl, Duration::ZERO)
                    .length
            });
        }
        let accepts_retry = self.leases.get(&lock).is_some_and(|lease| lease.accepts_retry);

        if accepts_retry && let Some(grant) = requesters_grant(replica.table(), request) {
            // The previous leader may have replicated the grant but not the run.
            self.start_run(cx, replica, job, grant.token);
            return Decision::Holder(grant.token);
        }

        if let Some(job) = &job
            && let Some(result) = self.jobs.skip_if_done(replica.table(), job)
        {
            return Decision::Commit(result);
        }

        if state != LockResult::Free {
            return Decision::Wait(state);
        }
        // A machine that cannot hold the address leaves even a free lock to others.
        if Standing::of(request).fitness.is_unable {
            return Decision::Wait(state);
        }

        if let Some(job) = &job {
            let has_room = jobs::make_room(cx, replica, lock, &job.invocation);
            if !has_room {
                return Decision::Reply(LockResult::TooMany(Limit::Jobs));
            }
        }

        let Some(token) = self.issue_token(cx.term) else {
            return Decision::Reply(LockResult::TooMany(Limit::Locks));
        };
        if self.leases.len() >= MAX_LOCKS {
            return Decision::Reply(LockResult::TooMany(Limit::Locks));
        }

        debug_assert!(
            !replica.table().flags().quarantined && !replica.table().flags().settling,
            "rules 4 and 10: nothing is granted while a holder may be unknown"
        );
        self.grant(cx, replica, request, token, ttl);
        self.events.push_back(LockEvent::Acquired { lock, holder: request.from.node, token });
        self.start_run(cx, replica, job, token);
        Decision::Holder(token)
    }

    fn pending_invocation(
        &self,
        cx: LeaderContext,
        request: &Request,
        invocation: Invocation,
    ) -> PendingInvocation {
        let uid = request.from.caller.and_then(|caller| caller.uid);
        let user = self.jobs.resolve_user(request.lock, invocation.user, uid);
        PendingInvocation {
            lock: request.lock,
            node: request.from.node,
            attempt: request.attempt,
            invocation: Invocation { user, ..invocation },
            uid,
            invoked_ms: request.invoked_ms,
            waited_ms: clock_ms(cx.now).abs_diff(request.invoked_ms),
        }
    }

    /// Records the start of a job's run, and makes the response to its holder wait for that record.
    fn start_run(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        job: Option<PendingInvocation>,
        token: u64,
    ) {
        let Some(job) = job else { return };
        let Some(event) = self.jobs.start(cx, replica, &job, token) else { return };
        self.events.push_back(event);
        if let Some(lease) = self.leases.get_mut(&job.lock) {
            lease.index = replica.version().index;
        }
    }

    pub(super) fn grant(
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

        let GrantDuration { length, bound_ms, .. } =
            self.duration(cx, replica.table(), request, ttl);
        let grant = Grant {
            node: request.from.node,
            attempt: request.attempt,
            token,
            ttl,
            bound_ms,
            is_unanchored: false,
        };

        let index = replica.append(cx.term, Change::Grant { lock: request.lock, grant });
        let expires = cx.now + request.grant_length(length);
        self.leases.insert(request.lock, Lease::new(cx.now, expires, index, true));
        self.deadline = self.deadline.min(expires);
    }

    /// Issues the next fencing token, or returns `None` if this term has none left.
    fn issue_token(&mut self, term: u64) -> Option<u64> {
        let count = if self.tokens_issued.0 == term { self.tokens_issued.1 + 1 } else { 1 };
        if count >= 1 << TOKEN_BITS {
            return None;
        }
        let token = term.checked_mul(1 << TOKEN_BITS)?.checked_add(count)?;
        debug_assert!((term, count) > self.tokens_issued, "rule 9: fencing tokens increase");
        self.tokens_issued = (term, count);
        Some(token)
    }

    /// Returns whether half of this term's tokens are used, so that the leader should raise its
    /// term.
    #[must_use]
    pub const fn needs_higher_term(&self, term: u64) -> bool {
        self.tokens_issued.0 == term && self.tokens_issued.1 >= 1 << (TOKEN_BITS - 1)
    }

    /// Returns whether an earlier leader issued `token`.
    pub(super) const fn is_inherited(&self, token: u64) -> bool {
        token >> TOKEN_BITS < self.first_term
    }
}
