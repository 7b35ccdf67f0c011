//! Chooses the duration of a grant.

use core::time::Duration;
use ringrift_wire::{Candidate, Grant, Ttl};

use super::anchor::{MAX_ANCHORED_MS, is_anchored};
use super::io::{LeaderContext, LockStatus, Requester};
use super::{MAX_TTL, MIN_TTL, from_millis, millis};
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

/// How long before its grant expires a virtual IP may be gone. The kernel removes addresses late,
/// so the address helper ends their lifetime early.
pub const ADDRESS_MARGIN: Duration = Duration::from_millis(1_370);

/// The shortest grant that the address helper turns into a kernel lifetime of two seconds.
/// Lifetimes are whole seconds, and one would expire if the helper were briefly delayed.
const MIN_ADDRESS_GRANT: Duration = Duration::from_millis(3_330);

/// Like [`FAILOVER_MARGIN`], for a virtual IP. It covers only an election that succeeds at the
/// first attempt, because clients wait for the whole TTL when the holder's machine is lost.
const ADDRESS_FAILOVER_MARGIN: Duration = Duration::from_millis(500);

/// Like [`TTL_STEP_SECONDS`], for a virtual IP.
const ADDRESS_TTL_STEP_MS: u32 = 500;

/// Congestion does not raise the TTL of a virtual IP beyond this, which limits the failover time.
pub(super) const MAX_CONGESTED_TTL: Duration = Duration::from_secs(6);

/// The delay to the quorum, beyond its distance, from which a short bound allows for congestion.
const CONGESTION_THRESHOLD: Duration = Duration::from_millis(200);

/// That allowance is rounded up to a multiple of this, because each change costs a table write.
const CONGESTION_STEP_MS: u32 = 500;

/// The round trip in a short bound is rounded down to a multiple of this, so that jitter costs no
/// table writes.
const ROUND_TRIP_STEP_MS: u32 = 100;

/// Why the default TTL of a virtual IP exceeds its minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TtlCause {
    /// The address must outlast this lease.
    Lease(Duration),
    /// A failover takes several round trips of this length.
    RoundTrip(Duration),
    /// The holder's renewals have recently taken this long.
    Congestion(Duration),
    /// `election.clock_drift` is above its default.
    ClockDrift,
}

/// The duration of a grant from now, and the limits to record for it in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct GrantDuration {
    pub(super) length: Duration,
    /// The length that the holder relies on. A renewal waits for a higher bound to be committed only
    /// if the current one is shorter than this.
    pub(super) required: Duration,
    /// How long a new leader must wait for the deadline of any renewal.
    pub(super) bound_ms: u32,
    pub(super) cause: Option<TtlCause>,
}

impl GrantDuration {
    /// `renewal_time` is the holder's round trip to the leader, including any recent congestion.
    pub(super) fn new(
        cx: LeaderContext,
        drift_ppm: u32,
        holder: &Requester,
        ttl: Ttl,
        renewal_time: Duration,
    ) -> Self {
        let lease = cx.lease.max(holder.min_lease);
        let round_trip = holder.round_trip.max(cx.round_trip);

        match ttl {
            Ttl::Fixed { ms } => Self::of(cx, from_millis(ms)),
            Ttl::Auto { .. } if holder.candidate.as_ref().is_some_and(gets_address_ttl) => {
                let (mut ttl, mut cause) = address_ttl(lease, round_trip, drift_ppm);
                // Renewals are sent one at a time, and a grant counts from when it was requested.
                // So it is two round trips old when the next one arrives.
                let congested =
                    address_ttl_covering(renewal_time * 2, drift_ppm).min(MAX_CONGESTED_TTL);
                if congested > ttl {
                    ttl = round_up(congested, ADDRESS_TTL_STEP_MS);
                    cause = Some(TtlCause::Congestion(renewal_time));
                }

                let duration = Self::of(cx, ttl);
                Self { required: duration.length.min(MIN_ADDRESS_GRANT), cause, ..duration }
            }
            Ttl::Auto { grace_ms } => {
                Self::of(cx, default_ttl(lease, round_trip, drift_ppm, from_millis(grace_ms)))
            }
        }
    }

    fn of(cx: LeaderContext, ttl: Duration) -> Self {
        let length = ttl.clamp(MIN_TTL, MAX_TTL);
        Self { length, required: length, bound_ms: bound_for(cx, length), cause: None }
    }
}

/// Returns whether a candidate's default TTL is that of a virtual IP.
fn gets_address_ttl(candidate: &Candidate) -> bool {
    !candidate.has_program && (candidate.marks.short_ttl || !candidate.addresses.is_empty())
}

/// Returns the bound that allows renewals for the whole of `ttl`. A short one counts from the
/// anchor, which is up to a heartbeat interval and a round trip old even if all is well.
fn bound_for(cx: LeaderContext, ttl: Duration) -> u32 {
    let anchored = millis(ttl + cx.heartbeat_interval).saturating_add(round_trip_allowance_ms(cx));
    if is_anchored(anchored) { anchored } else { millis(ttl).max(MAX_ANCHORED_MS + 1) }
}

/// Returns the round trip to the quorum that a short bound allows for.
fn round_trip_allowance_ms(cx: LeaderContext) -> u32 {
    if cx.quorum_round_trip < cx.round_trip + CONGESTION_THRESHOLD {
        return millis(cx.round_trip) / ROUND_TRIP_STEP_MS * ROUND_TRIP_STEP_MS;
    }
    // Measuring a delay and committing the bound take a round trip each, during which a queue that
    // is filling gets longer.
    millis(round_up(cx.quorum_round_trip * 2, CONGESTION_STEP_MS))
}

/// Returns how long a lock stays with its holder after the holder's machine is lost. `lease` is the
/// leader's lease if that machine is also the leader, and otherwise zero.
#[must_use]
pub fn takeover_time(held: &LockStatus, lease: Duration) -> Duration {
    // A silent holder's bound has been lowered.
    let bound = from_millis(held.grant.bound_ms).max(held.ttl);
    if is_anchored(millis(bound)) && !held.grant.is_unanchored {
        bound.max(lease)
    } else {
        bound + lease
    }
}

/// Returns the TTL of a grant as far as the table shows it. For a default TTL that is only the bound.
pub(super) fn recorded_ttl(grant: &Grant) -> Duration {
    match grant.ttl {
        Ttl::Fixed { ms } => from_millis(ms).clamp(MIN_TTL, MAX_TTL),
        Ttl::Auto { .. } => from_millis(grant.bound_ms),
    }
}

/// Returns a TTL with which a holder survives a failover, and still has its grace period left.
fn default_ttl(lease: Duration, round_trip: Duration, drift_ppm: u32, grace: Duration) -> Duration {
    let failover_time = lease + FAILOVER_MARGIN + failover_round_trips(round_trip);
    let rounded =
        Duration::from_secs((failover_time.as_secs() + 1).next_multiple_of(TTL_STEP_SECONDS));
    let ttl = grace + if failover_time <= DEFAULT_TTL { DEFAULT_TTL } else { rounded };
    // The holder deducts the drift from the whole TTL, including the grace period.
    let with_drift = before_drift(ttl - COVERED_DRIFT, drift_ppm).min(MAX_TTL);
    if with_drift <= ttl { ttl } else { Duration::from_secs(with_drift.as_secs() + 1) }
}

/// Returns the shortest TTL with which the kernel keeps a virtual IP through a failover, and why it
/// exceeds the minimum.
fn address_ttl(
    lease: Duration,
    round_trip: Duration,
    drift_ppm: u32,
) -> (Duration, Option<TtlCause>) {
    let shortest = round_up(before_drift(MIN_ADDRESS_GRANT, drift_ppm), 100);
    let needed = address_ttl_covering(lease + failover_round_trips(round_trip), drift_ppm);
    if needed <= shortest {
        let is_raised = shortest > MIN_ADDRESS_GRANT + Duration::from_millis(100);
        return (shortest, is_raised.then_some(TtlCause::ClockDrift));
    }

    let cause = match address_ttl_covering(lease, drift_ppm) > shortest {
        true => TtlCause::Lease(lease),
        false => TtlCause::RoundTrip(round_trip),
    };
    (round_up(needed, ADDRESS_TTL_STEP_MS), Some(cause))
}

/// Returns the TTL with which the kernel keeps a virtual IP if a renewal is late by `delay`.
fn address_ttl_covering(delay: Duration, drift_ppm: u32) -> Duration {
    let needed = delay + ADDRESS_FAILOVER_MARGIN + ADDRESS_MARGIN;
    // The last renewal may be one interval old: a twentieth of the TTL, and at most a second.
    before_drift(needed + (needed / 18).min(Duration::from_secs(1)), drift_ppm)
}

fn round_up(duration: Duration, step_ms: u32) -> Duration {
    from_millis(millis(duration).div_ceil(step_ms).saturating_mul(step_ms))
}

fn failover_round_trips(round_trip: Duration) -> Duration {
    round_trip.saturating_mul(FAILOVER_ROUND_TRIPS).min(MAX_TTL)
}
