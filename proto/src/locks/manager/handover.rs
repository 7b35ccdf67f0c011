//! Asks a holder to hand its lock to a waiter, provided that the waiter could be granted it.

use ringrift_wire::{Health, LockName, LockResult, NodeId, Stage};

use super::lease::append_no_op;
use super::{LockManager, requesters_grant};
use crate::locks::io::LeaderContext;
use crate::locks::placement;
use crate::locks::placement::{Fitness, Standing};
use crate::locks::replica::Replica;
use crate::locks::table::Table;
use crate::locks::waiters::Request;

impl LockManager {
    /// Advances any handover that is due from the holder that has sent `request`. Returns `true`
    /// once the holder should be asked to yield.
    pub(super) fn prepare_handover(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
    ) -> bool {
        let is_blocked = self.handover_obstacle(cx, replica.table()).is_some();
        if request.is_late {
            // The client has started no work, so any waiter that can be granted the lock is better.
            let mut waiters = self.waiters.acquirers(request.lock);
            return !is_blocked && waiters.any(|waiter| !Standing::of(waiter).fitness.is_unable);
        }

        if !is_blocked {
            self.arrange_return(cx, request);
        }

        let Some(lease) = self.leases.get_mut(&request.lock) else { return false };
        let waiters = self.waiters.acquirers(request.lock);
        if !placement::should_yield(cx.now, request, lease.has_passed, lease.successor, waiters) {
            lease.trial_index = None;
            return false;
        }
        if is_blocked {
            return false;
        }

        if request.from.candidate.is_some_and(|candidate| !candidate.health.is_healthy()) {
            return true;
        }

        // Failing disks go unnoticed for as long as nothing is written, so healthy work is stopped
        // only once a change has been committed for the purpose.
        let trial_index = lease.ensure_trial_write(cx, replica);
        trial_index <= cx.commit_index
    }

    /// If the holder's program has failed to start, and every waiter has failed recently too, names
    /// one on which the program has worked as the successor.
    fn arrange_return(&mut self, cx: LeaderContext, holder: &Request) {
        if !reports_failed_program(holder) {
            return;
        }

        let lock = holder.lock;
        let Some(lease) = self.leases.get_mut(&lock) else { return };
        let mut waiters = self.waiters.acquirers(lock);
        if placement::should_yield(
            cx.now,
            holder,
            lease.has_passed,
            lease.successor,
            waiters.clone(),
        ) {
            return;
        }

        let proven = waiters.find(|waiter| {
            waiter.from.node != holder.from.node
                && Standing::of(waiter).fitness == Fitness::default()
                && self.tenures.may_return(cx.now, lock, waiter.from.node)
        });
        if let Some(waiter) = proven {
            lease.successor = Some(waiter.from.node);
            self.tenures.record_return(cx.now, lock);
        }
    }

    /// Records how the holder's program has fared, if `release` ends its tenure.
    pub(super) fn record_tenure(&mut self, cx: LeaderContext, table: &Table, release: &Request) {
        if requesters_grant(table, release).is_none() {
            return;
        }

        let (lock, node) = (release.lock, release.from.node);
        let Some(lease) = self.leases.get(&lock) else { return };
        let has_failed = reports_failed_program(release);
        let successor = self.waiters.acquirers(lock).next().map(Standing::of);
        // The release of a plain lock has a candidate only if its program has failed.
        self.tenures.update_streak(cx.now, lock, node, lease.since, has_failed, successor);

        let Some(candidate) = release.from.candidate else { return };
        self.tenures.record_end(cx.now, lock, node, lease.has_passed, has_failed);

        let is_serving =
            candidate.evidence.is_some_and(|evidence| evidence.stage == Stage::Serving);
        // An address implies a server, which has not done its work by exiting.
        if is_serving && candidate.health.is_healthy() && candidate.addresses.is_empty() {
            self.tenures.record_completion(cx.now, lock);
        }
    }

    /// Asks the holder to hand the lock to the node `to`, provided that the node is reachable
    /// and a client there is waiting for it and could keep it.
    pub(super) fn start_handover(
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
        if let Some(obstacle) = obstacle {
            return obstacle;
        }

        lease.successor = Some(to);
        lease.trial_index = Some(append_no_op(cx, replica));
        LockResult::Moving
    }

    /// Returns why no successor could be granted a lock now, if that is known.
    fn handover_obstacle(&self, cx: LeaderContext, table: &Table) -> Option<LockResult> {
        self.grant_obstacle(cx, table)
            .or_else(|| cx.is_stalled.then_some(LockResult::CommitsStalled))
    }
}

fn reports_failed_program(request: &Request) -> bool {
    let Some(candidate) = &request.from.candidate else { return false };
    candidate.has_program && candidate.health == Health::Failing
}
