//! Raises and lowers the *bound* of a grant: how long the next leader must wait for its holder.
//!
//! Renewals are not written to the table, so the recorded bound must cover every deadline that a
//! holder is given (rules 7 and 13 to 15).

use core::time::Duration;
use ringrift_wire::{Change, Grant, LockName, LockOp, TableFlags, Ttl};

use super::lease::Lease;
use super::{LockManager, requesters_grant};
use crate::locks::io::LeaderContext;
use crate::locks::replica::Replica;
use crate::locks::table::Table;
use crate::locks::ttl::{ADDRESS_TTL_STEP_MS, GrantDuration};
use crate::locks::waiters::Request;
use crate::locks::{UNCONFIRMED_TTL, anchor, from_millis, millis};
use crate::time::Instant;

/// A silent holder's bound is lowered once it exceeds the remaining time by this much. Together
/// with [`CHECKPOINT_INTERVAL`] and the election itself, that limits what an election adds to 5 s.
const CHECKPOINT_GAIN: Duration = Duration::from_millis(3_300);

/// How often the bounds of contended locks are reviewed.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(400);

impl LockManager {
    /// Returns the duration of a grant in response to `request`.
    pub(super) fn duration(
        &self,
        cx: LeaderContext,
        table: &Table,
        request: &Request,
        ttl: Ttl,
    ) -> GrantDuration {
        let mut duration = GrantDuration::new(cx, self.drift_ppm, &request.from, ttl);
        // A new leader counts a job's bound from its election anyway, so an anchored bound would
        // only keep the job from renewing while the quorum is stalled.
        if is_for_job(table, request) {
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

    /// Raises or lowers the bound to what the holder's request needs.
    pub(super) fn adjust_bound(
        &mut self,
        cx: LeaderContext,
        replica: &mut Replica,
        request: &Request,
        ttl: Ttl,
        duration: GrantDuration,
    ) {
        let lock = request.lock;
        let Some(grant) = replica.table().grant(lock) else { return };
        let Some(lease) = self.leases.get_mut(&lock) else { return };
        let GrantDuration { length, mut bound_ms, is_short, .. } = duration;
        // An explicit TTL keeps the allowance for the anchor's lag that it was granted with. Raising
        // that would make the renewal wait for a commit just when the link has slowed down.
        if matches!(ttl, Ttl::Fixed { .. }) && ttl == grant.ttl && grant.bound_ms >= millis(length)
        {
            bound_ms = bound_ms.min(grant.bound_ms);
        }
        let needed = Grant { ttl, bound_ms, is_short, ..grant };

        if bound_ms > grant.bound_ms || (grant.is_short && !is_short) {
            let grant = Grant {
                bound_ms: bound_ms.max(grant.bound_ms),
                is_short: is_short && grant.is_short,
                ..needed
            };
            lease.index = replica.append(cx.term, Change::Grant { lock, grant });
        } else if differs_materially(grant, needed)
            && may_lower(cx, lease, request.grant_length(length), bound_ms)
        {
            // The previous, larger bound is still safe, so no response waits for this commit.
            replica.append(cx.term, Change::Grant { lock, grant: needed });
        }
    }

    /// Records what is left of the time of silent holders whose locks have a waiter, so that the
    /// next leader does not start over (rule 15).
    pub(super) fn lower_silent_bounds(&mut self, cx: LeaderContext, replica: &mut Replica) {
        // A holder that returns could not raise its bound again.
        if cx.is_stalled {
            return;
        }
        for lock in self.waiters.locks() {
            // Watchers gain nothing from an earlier expiry.
            if self.waiters.acquirers(lock).next().is_none() {
                continue;
            }
            if let Some(lease) = self.leases.get_mut(&lock) {
                lower_to_remainder(cx, replica, lock, lease);
            }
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
}

/// Returns whether a renewal for `length` may lower the bound to `bound_ms` (rule 15).
fn may_lower(cx: LeaderContext, lease: &Lease, length: Duration, bound_ms: u32) -> bool {
    // If the TTL fluctuated faster than a commit, each fall would be followed by another rise, and
    // the holder would never get its response.
    if lease.index > cx.commit_index {
        return false;
    }
    // The holder still has a later deadline than this renewal gives it.
    if lease.expires > cx.now + length {
        return false;
    }
    // The next leader may count the bound from the anchor.
    lease.expires <= cx.anchor + from_millis(bound_ms)
}

/// Lowers the bound of a grant to its remaining time, if that gains enough.
fn lower_to_remainder(cx: LeaderContext, replica: &mut Replica, lock: LockName, lease: &mut Lease) {
    let Some(grant) = replica.table().grant(lock) else { return };
    // A short bound runs on through an election anyway.
    if anchor::is_anchored(grant.bound_ms) {
        return;
    }
    // The holder is not silent, but waiting for a commit.
    if lease.index > cx.commit_index {
        return;
    }
    if needs_full_bound(replica.table(), lock, &grant) {
        return;
    }
    // Count from the anchor, as the next leader does once the bound is short, and round up.
    let bound_ms = millis(cx.anchor.until(lease.expires)).saturating_add(1);
    let gain = from_millis(grant.bound_ms.saturating_sub(bound_ms));
    if gain + CHECKPOINT_INTERVAL < CHECKPOINT_GAIN {
        return;
    }
    // A holder that returns must raise its bound again, which failing disks would prevent. So a
    // trial change is committed first. It starts one interval early, so that it costs no time.
    let trial_index = lease.ensure_trial_write(cx, replica);
    if trial_index <= cx.commit_index && gain >= CHECKPOINT_GAIN {
        replica.append(cx.term, Change::Grant { lock, grant: Grant { bound_ms, ..grant } });
    }
}

/// Returns whether a request starts a job, or comes from the holder of one.
fn is_for_job(table: &Table, request: &Request) -> bool {
    if matches!(request.op, LockOp::Acquire { job: Some(_), .. }) {
        return true;
    }
    let Some(grant) = requesters_grant(table, request) else { return false };
    table.jobs().runs(request.lock).any(|run| run.token == grant.token)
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
    settling || quarantined || grant.is_short || table.run_in_progress(lock).is_some()
}
