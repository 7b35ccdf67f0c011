//! Chooses the duration of a grant.

use core::time::Duration;
use ringrift_wire::Ttl;

use super::io::LeaderContext;
use super::{MAX_TTL, MIN_TTL, SETTLING, compat, from_millis, millis};
use crate::time::before_drift;

/// The default TTL without the grace period. It covers an outage of 10 s, a renewal interval and
/// [`COVERED_DRIFT`].
const DEFAULT_TTL: Duration = Duration::from_secs(13);

/// The clock drift that the default TTL already covers: 2% of 15 s.
const COVERED_DRIFT: Duration = Duration::from_millis(300);

/// The time that the default TTL allows, after the leader's lease has expired, for electing a new
/// leader and reaching it, in addition to [`FAILOVER_ROUND_TRIPS`].
const FAILOVER_MARGIN: Duration = Duration::from_secs(8);

/// The round trips from a holder's last renewal to its first with the next leader: the election,
/// the recovery of the table and its first commit, and finding that leader.
const FAILOVER_ROUND_TRIPS: u32 = 10;

/// A default TTL that is derived from the lease is rounded up to a multiple of this, because each
/// change of the TTL costs a table write.
const TTL_STEP_SECONDS: u64 = 5;

/// The duration of a grant from now, and the limits to record for it in the table.
pub(super) struct GrantDuration {
    pub(super) length: Duration,
    /// An upper bound on the time from any renewal to its deadline. A new leader waits this long.
    pub(super) bound_ms: u32,
    /// Whether the grant is short enough that a 0.2.0 leader would wait for it to expire.
    pub(super) is_short: bool,
}

impl GrantDuration {
    /// Chooses the duration for a holder that is `round_trip` away from the leader.
    pub(super) fn new(cx: LeaderContext, drift_ppm: u32, round_trip: Duration, ttl: Ttl) -> Self {
        let ttl = match ttl {
            Ttl::Fixed { ms } => from_millis(ms),
            Ttl::Auto { grace_ms } => {
                default_ttl(cx, drift_ppm, round_trip.max(cx.round_trip), from_millis(grace_ms))
            }
        }
        .clamp(MIN_TTL, MAX_TTL);
        if cx.legacy_voter.is_none() {
            return Self { length: ttl, bound_ms: millis(ttl), is_short: false };
        }
        let length = ttl.min(compat::longest_grant(cx.now, cx.lease_end));
        Self { length, bound_ms: millis(ttl.min(SETTLING)), is_short: true }
    }
}

/// Returns a TTL with which a holder survives a failover, and still has its grace period left.
fn default_ttl(
    cx: LeaderContext,
    drift_ppm: u32,
    round_trip: Duration,
    grace: Duration,
) -> Duration {
    let failover_time = cx.lease.max(cx.now.until(cx.lease_end))
        + FAILOVER_MARGIN
        + round_trip.saturating_mul(FAILOVER_ROUND_TRIPS).min(MAX_TTL);
    let rounded =
        Duration::from_secs((failover_time.as_secs() + 1).next_multiple_of(TTL_STEP_SECONDS));
    let ttl = grace + if failover_time <= DEFAULT_TTL { DEFAULT_TTL } else { rounded };
    // The holder deducts the drift from the whole TTL, including the grace period.
    let with_drift = before_drift(ttl - COVERED_DRIFT, drift_ppm).min(MAX_TTL);
    if with_drift <= ttl { ttl } else { Duration::from_secs(with_drift.as_secs() + 1) }
}
