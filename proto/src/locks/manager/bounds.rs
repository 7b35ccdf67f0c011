//! Raises and lowers the *bound* of a grant: how long the next leader must wait for its holder.
//!
//! Renewals are not written to the table, so the recorded bound must cover every deadline that a
//! holder is given (rules 7 and 11 to 13: bounds and anchors). Apart from the merge of a late
//! table, it changes in three ways:
//!
//! - It is raised as soon as a request of the holder needs more: see [`raise`].
//! - It is lowered when the holder's requests need less: see [`lower`].
//! - It is lowered while the holder is silent and another client waits: see [`lower_to_remainder`].
//!   Such a write is a *checkpoint*.
//!
//! A bound of a few seconds is *anchored*: it counts from the [anchor], which is when the leader sent
//! the latest request that a majority has acknowledged.

use core::time::Duration;
use ringrift_wire::{Change, Grant, LockName, LockOp, TableFlags, Ttl};

use super::lease::{Lease, Raise};
use super::{LockManager, requesters_grant};
use crate::locks::io::LeaderContext;
use crate::locks::replica::Replica;
use crate::locks::table::Table;
use crate::locks::ttl::GrantDuration;
use crate::locks::waiters::Request;
use crate::locks::{UNCONFIRMED_TTL, anchor, from_millis, millis};
use crate::time::Instant;

/// A silent holder's bound is lowered once it exceeds the remaining time by this much. Together
/// with [`CHECKPOINT_INTERVAL`] and the election itself, that limits what an election adds to 5 s.
const CHECKPOINT_GAIN: Duration = Duration::from_millis(3_300);

/// How often the bounds of contended locks are reviewed.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(400);

/// How long a bound must have been higher than necessary before it is lowered. A round trip that
/// fluctuates would otherwise cost a table write each time.
const LOWERING_DELAY: Duration = Duration::from_secs(10);

impl LockManager {
    /// Returns the duration of a grant in response to `request`.
    pub(super) fn duration(
        &self,
        cx: LeaderContext,
        table: &Table,
        request: &Request,
        ttl: Ttl,
    ) -> GrantDuration {
        let lease = self.leases.get(&request.lock);
        let renewal_time = lease.map_or(Duration::ZERO, |lease| lease.latency.round_trip());
        let mut duration = GrantDuration::new(cx, self.drift_ppm, &request.from, ttl, renewal_time);

        // A new leader counts a job's bound from its election anyway, so an anchored bound would
        // only keep the job from renewing while the quorum is stalled.
        if is_for_job(table, request) {
            duration.bound_ms = duration.bound_ms.max(anchor::MAX_ANCHORED_MS + 1);
        }

        // Limit the recorded bound too, or the next leader would give a dead waiter the full TTL.
        if request.was_queued {
            duration.bound_ms = duration.bound_ms.min(millis(UNCONFIRMED_TTL));
        }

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

        let needed = Grant { ttl, bound_ms: duration.bound_ms, is_unanchored: false, ..grant };
        let adjustment = Adjustment { lock, recorded: grant, needed };
        if needed.bound_ms >= grant.bound_ms {
            lease.oversized_since = None;
        }

        if needed.bound_ms > grant.bound_ms {
            raise(cx, replica, lease, adjustment, duration.required);
        } else if needed != grant {
            lower(cx, replica, lease, adjustment, request.grant_length(duration.length));
        }
    }

    /// Records what is left of the time of silent holders whose locks have a waiter, so that the
    /// next leader does not start over (rule 13: lowering bounds).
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

    /// Counts the anchored bounds of inherited grants from `last_anchor`, which no earlier leader's
    /// anchor exceeds (rule 12: promise ages). Call this before the first request or tick.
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

/// A grant as it is recorded, and as the holder's latest request needs it.
#[derive(Clone, Copy)]
struct Adjustment {
    lock: LockName,
    recorded: Grant,
    needed: Grant,
}

/// Raises the bound. The holder's response waits for the commit only if the previous bound does not
/// allow a grant of the `required` length.
fn raise(
    cx: LeaderContext,
    replica: &mut Replica,
    lease: &mut Lease,
    adjustment: Adjustment,
    required: Duration,
) {
    let Adjustment { lock, recorded, needed } = adjustment;
    let index = replica.append(cx.term, Change::Grant { lock, grant: needed });

    if lease.safe_bound_ms(cx, recorded.bound_ms) < millis(required) {
        lease.index = index;
        return;
    }

    // A bound rises when the link has slowed down, which is just when a holder cannot afford to wait.
    lease.raises.retain(|raise| raise.index > cx.commit_index);
    lease.raises.push(Raise { index, previous_ms: recorded.bound_ms });
}

/// Lowers the bound for a renewal of `length`, once that is safe and worth a write (rule 13:
/// lowering bounds). The previous bound covers every deadline too, so no response waits for the
/// commit.
fn lower(
    cx: LeaderContext,
    replica: &mut Replica,
    lease: &mut Lease,
    adjustment: Adjustment,
    length: Duration,
) {
    let Adjustment { lock, recorded, needed } = adjustment;
    let oversized_since = *lease.oversized_since.get_or_insert(cx.now);
    let may_be_fluctuation = recorded.ttl == needed.ttl;
    if may_be_fluctuation && cx.now < oversized_since + LOWERING_DELAY {
        return;
    }

    // If the TTL changed faster than a commit, each fall would be followed by another rise, and the
    // holder would never get its response.
    if !lease.is_committed(cx) {
        return;
    }
    // The holder still has a later deadline than this renewal gives it.
    if lease.expires > cx.now + length {
        return;
    }
    // The next leader may count the bound from the anchor.
    if lease.expires > cx.anchor + from_millis(needed.bound_ms) {
        return;
    }

    replica.append(cx.term, Change::Grant { lock, grant: needed });
}

/// Lowers the bound of a grant to its remaining time, if that gains enough.
fn lower_to_remainder(cx: LeaderContext, replica: &mut Replica, lock: LockName, lease: &mut Lease) {
    let Some(grant) = replica.table().grant(lock) else { return };
    // An anchored bound runs on through an election anyway.
    if anchor::is_anchored(grant.bound_ms) {
        return;
    }
    // The holder may only seem silent, because it is waiting for that commit.
    if !lease.is_committed(cx) {
        return;
    }
    if needs_full_bound(replica.table(), lock, &grant) {
        return;
    }

    // Count from the anchor, as the next leader does once the bound is anchored, and round up.
    let bound_ms = millis(cx.anchor.until(lease.expires)).saturating_add(1);
    let gain = from_millis(grant.bound_ms.saturating_sub(bound_ms));
    // Only a silent holder has used up this much of its bound.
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

/// Returns whether a new leader must count the grant's whole bound from its election.
///
/// The record may be incomplete during a settling period or a quarantine. A job that finished
/// while there was no leader needs the time to report that, or it would run again.
fn needs_full_bound(table: &Table, lock: LockName, grant: &Grant) -> bool {
    let TableFlags { settling, quarantined, .. } = table.flags();
    settling || quarantined || grant.is_unanchored || table.run_in_progress(lock).is_some()
}
