//! Adds what the tables of late voters had recorded, and ends the quarantine (rule 4 of
//! [`crate::locks`]).

use ringrift_wire::{Change, Grant, LockName, LockOp};

use super::LockManager;
use super::lease::Lease;
use crate::locks::io::LeaderContext;
use crate::locks::quarantine::MissedChanges;
use crate::locks::replica::Replica;
use crate::locks::{MAX_LOCKS, MAX_TTL, from_millis, jobs};

impl LockManager {
    /// Adds the grants and runs that only late voters had recorded, and ends the quarantine if
    /// nothing else can be missing (rule 4: quarantine).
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
                grant.is_unanchored &= own.is_unanchored;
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
        lease.expires = lease.expires.max(expires);
        lease.index = index;
        self.deadline = self.deadline.min(lease.expires);
        true
    }

    pub(super) fn end_quarantine(&mut self, cx: LeaderContext, replica: &mut Replica) {
        self.quarantined_until = cx.now;
        self.deadline = cx.now;
        self.tick(cx, replica);
    }
}
