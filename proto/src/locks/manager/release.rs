//! Ends a grant: when its holder releases it, when it expires, or when an operator breaks it.

use ringrift_wire::{Change, Grant, LockName, LockResult, Outcome, Report, Run, TableFlags};

use super::responses::Decision;
use super::{LockManager, requesters_grant};
use crate::locks::io::{LeaderContext, LockEvent};
use crate::locks::replica::Replica;
use crate::locks::waiters::Request;
use crate::locks::{STALE_AFTER, jobs, millis, millis_u64};
use crate::time::Instant;

impl LockManager {
    pub(super) fn release(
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

    /// Ends whatever is overdue (the settling period, the quarantine and grants), offers free locks
    /// to their waiters, and computes the next deadline.
    pub(super) fn expire(&mut self, cx: LeaderContext, replica: &mut Replica) {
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

    pub(super) fn expire_grant(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
    ) {
        if let Some(Grant { node: holder, token, .. }) =
            self.revoke(cx, replica, lock, Outcome::Lost)
        {
            self.events.push_back(LockEvent::Expired { lock, holder, token });
        }
    }

    /// Expires the grant `token` early, on an operator's word that its machine is gone.
    pub(super) fn break_grant(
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

    /// Removes the grant of a lock. If its job is still recorded as running, that run ends with
    /// `outcome`.
    pub(super) fn revoke(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        lock: LockName,
        outcome: Outcome,
    ) -> Option<Grant> {
        self.service_holders.remove(&lock);
        let lease = self.leases.remove(&lock)?;
        self.tenures.keep_recovery(cx.now, lock, lease.since);
        let grant = replica.table().grant(lock)?;

        if let Some(run) = replica.table().run_in_progress(lock) {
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
}
