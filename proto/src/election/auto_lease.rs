//! Adaptive lease duration: as short as the network and the machines allow.
//!
//! A failed leader is replaced when its lease expires, so a short lease means fast failover.
//! However, a lease shorter than a process or network stall deposes a healthy leader. Every voter
//! therefore measures such *gaps* in contact, and the leader requests a lease that would have
//! survived the worst recent one.
//!
//! # Rules
//!
//! 1. The lease grows immediately, even during a gap, since each heartbeat carries its own
//!    duration.
//! 2. It shrinks by one step at a time, and only if the shorter lease would have sufficed since the
//!    last step and for every remembered gap. [`LeaseMemory`] sets the pace.
//! 3. A gap that no lease could have survived is a partition rather than a stall, and is ignored.
//! 4. Short gaps predict longer ones, and one voter's gaps predict the leader's, because the
//!    machines are similar and any of them may lead next. Prediction alone never raises the lease
//!    above the minimum of [`LeaseRange::conservative`].
//! 5. High round-trip times also lengthen the lease, because long-distance links are rarely steady.
//! 6. A short lease spans five heartbeats. A long one uses the configured heartbeat interval. With
//!    a short memory, only distance slows the heartbeats down.
//! 7. If the voters have Tailscale addresses, a leader that has work or is configured to do so
//!    always requests [`LeaseRange::max`], because Tailscale drops traffic for several seconds in
//!    normal operation. Restarted voters already assume that bound.
//!
//! `proto/tests/auto_lease.rs` simulates these rules over several months.

use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::lease::{guard, under_drift};
use crate::time::Instant;

/// The default, and longest, heartbeat interval for an automatic lease.
pub const HEARTBEAT: Duration = Duration::from_millis(400);
/// How many heartbeats a short lease spans.
const HEARTBEATS_PER_LEASE: u32 = 5;
/// The minimum lease at the default heartbeat interval. It survives a gap of half a second.
const MIN_LEASE: Duration = Duration::from_millis(700);
/// The available lease durations, in quarters of the heartbeat interval: 0.7 s to 10 s by default.
/// Coarse steps limit changes to a few per month.
const STEPS: [u32; 13] = [7, 10, 12, 14, 20, 28, 35, 42, 50, 60, 70, 85, 100];
/// The minimum conservative lease, in heartbeat intervals: 2.8 s by default, which survives a gap
/// of at least 1.8 s.
const CONSERVATIVE_HEARTBEATS: u32 = 7;
/// How much of a grace period the clock drift and the guard may take without a longer lease. They take
/// this much of the default grace period at the default drift.
const MAX_GRACE_LOSS: Duration = Duration::from_millis(30);

/// Minimum round-trip times are remembered for one to two of these windows.
const RTT_WINDOW: Duration = Duration::from_secs(60);
/// How many samples are needed to estimate a voter's latency. The first replies are often slow,
/// because votes wait for the disk and new processes wait for the CPU.
const MIN_RTT_SAMPLES: u32 = 8;
/// Round trips up to this duration do not lengthen the lease.
const LOW_RTT: Duration = Duration::from_millis(5);
/// Round trips up to this duration fit between two heartbeats of the minimum lease.
const NEAR_RTT: Duration = Duration::from_millis(100);
/// How much the lease grows per unit of round-trip time, in halves.
const RTT_FACTOR_HALVES: u32 = 7;
/// The highest step that a single voter's gaps or latency can demand, since another voter may do
/// better.
const SINGLE_VOTER_MAX_STEP: usize = 8;
/// After a partition, a process must be in contact for this long before its gaps count again. A
/// restored link carries a few datagrams and then stalls for a second or two, until both hosts have
/// resolved each other's hardware address.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// The factor by which the next gap is assumed to exceed recent ones.
const GAP_GROWTH_FACTOR: u32 = 4;
/// On long-distance links, a few lost datagrams cause gaps of up to this many round trips. Those do
/// not predict longer gaps.
const LOSS_ROUND_TRIPS: u32 = 8;

/// How much, and for how long, a stall lengthens an automatic lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseMemory {
    /// Up to the conservative lease, for less than a minute. This rides out a spell of overload,
    /// and keeps the failover time predictable.
    Short,
    /// Up to the maximum lease, for weeks, so that only the first of a series of occasional stalls
    /// deposes a leader.
    Long,
}

impl LeaseMemory {
    /// Returns the value of `election.lease_memory`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Short => "short",
            Self::Long => "long",
        }
    }

    /// A gap is remembered for one to two of these periods.
    const fn gap_period(self) -> Duration {
        match self {
            Self::Short => Duration::from_secs(25),
            Self::Long => Duration::from_secs(10 * 24 * 3_600),
        }
    }

    /// How long a lease must be longer than necessary before it shrinks by a step.
    const fn shrink_interval(self) -> Duration {
        match self {
            Self::Short => Duration::from_secs(1),
            Self::Long => Duration::from_secs(3_600),
        }
    }
}

/// A gap in contact: how long a leader went unheard or unacknowledged, beyond the heartbeat
/// interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    pub length: Duration,
    pub at: Instant,
}

/// Why an automatic lease exceeds the minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCause {
    /// A shorter lease would not have survived this gap.
    Gap(Gap),
    /// Round-trip times to the other voters are high.
    RoundTrips,
    /// The leader must survive the routine outages of Tailscale (rule 7).
    Tailscale,
}

/// The range from which the lease duration is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseRange {
    pub min: Duration,
    /// The maximum. A forgotten promise is assumed to be this long.
    pub max: Duration,
}

impl LeaseRange {
    /// Creates a range with a single duration.
    #[must_use]
    pub const fn fixed(length: Duration) -> Self {
        Self { min: length, max: length }
    }

    /// Creates the automatic range for the given heartbeat interval.
    #[must_use]
    pub fn auto(heartbeat: Duration) -> Self {
        let [.., max] = STEPS.map(|quarters| heartbeat * quarters / 4);
        let min =
            if heartbeat < HEARTBEAT { heartbeat * CONSERVATIVE_HEARTBEATS } else { MIN_LEASE };
        Self { min, max }
    }

    /// Raises the minimum to a conservative value. Used for a leader with work, where restarting
    /// the work costs more than failing over two seconds later.
    #[must_use]
    pub fn conservative(self, heartbeat: Duration) -> Self {
        Self { min: (heartbeat * CONSERVATIVE_HEARTBEATS).clamp(self.min, self.max), ..self }
    }

    /// Returns how much a leader adds to a lease from this range, so that its work can stop within
    /// `grace`. A fixed lease includes the grace period already.
    ///
    /// The drift and the guard are deducted from the whole lease. Adding only `grace` would charge its
    /// share to the time in which the lease must be renewed, and a long grace period would leave none.
    #[must_use]
    pub fn extension_for(self, grace: Duration, drift_ppm: u32) -> Duration {
        const SECOND: Duration = Duration::from_secs(1);
        if self.is_fixed() {
            return Duration::ZERO;
        }

        let usable_per_second = under_drift(SECOND, drift_ppm).saturating_sub(guard(SECOND));
        let needed = grace.saturating_sub(MAX_GRACE_LOSS);
        // Leases are sent and stored in whole milliseconds.
        let millis = (needed.as_nanos() * 1_000).div_ceil(usable_per_second.as_nanos().max(1));
        grace.max(Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)))
    }

    /// Returns the heartbeat interval for `lease`, given the configured interval
    /// `configured_interval`.
    #[must_use]
    pub fn heartbeat_interval_for(
        self,
        lease: Duration,
        configured_interval: Duration,
    ) -> Duration {
        if self.is_fixed() {
            configured_interval
        } else {
            configured_interval.min(lease / HEARTBEATS_PER_LEASE)
        }
    }

    /// Returns whether the range has a single duration.
    #[must_use]
    pub fn is_fixed(self) -> bool {
        self.min == self.max
    }
}

/// The worst gaps of the current and the previous period.
#[derive(Clone, Copy, Debug)]
struct Gaps([Gap; 2]);

impl Gaps {
    const fn none(now: Instant) -> Self {
        Self([Gap { length: Duration::ZERO, at: now }; 2])
    }

    fn add(&mut self, gap: Gap) {
        if gap.length > self.0[0].length {
            self.0[0] = gap;
        }
    }

    fn begin_period(&mut self, now: Instant, period: Duration) {
        let [last, _] = core::mem::replace(self, Self::none(now)).0;
        // Periods do not advance while there is no leader, so the last one may be long past.
        if now.since(last.at) <= period + period / 10 {
            self.0[1] = last;
        }
    }

    const fn worst(&self) -> Gap {
        let [current, previous] = self.0;
        if previous.length.as_nanos() > current.length.as_nanos() { previous } else { current }
    }
}

/// The latest contact with a voter's process.
#[derive(Clone, Copy, Debug)]
struct Contact {
    nonce: u64,
    /// When the next message from this process is due.
    next_due_at: Instant,
    /// Only gaps that start after this time count.
    measure_from: Instant,
}

/// Round-trip statistics for one voter.
#[derive(Clone, Debug)]
struct Latency {
    samples: u32,
    /// The minimum round-trip times of the current and the previous window.
    min_rtt: [Duration; 2],
}

/// A voter's measurements, and the lease duration derived from them.
#[derive(Clone, Debug)]
pub struct AutoLease {
    range: LeaseRange,
    memory: LeaseMemory,
    heartbeat: Duration,
    lease: Duration,
    /// Gaps between a leader and its quorum.
    quorum_gaps: Gaps,
    /// Gaps between a leader and any single voter.
    peer_gaps: Gaps,
    period_ends: Instant,
    /// The voters from which regular messages are expected.
    contacts: BTreeMap<NodeId, Contact>,
    /// This leader's ongoing gap: when its lease was last renewed, and how overdue the next renewal
    /// is.
    open_gap: Option<(Instant, Duration)>,
    /// If this voter has just lost its lease as leader, when that lease was last renewed.
    lost_since: Option<Instant>,
    /// The longest lease needed since the last review.
    needed: Duration,
    review_at: Instant,
    latencies: BTreeMap<NodeId, Latency>,
    /// The round-trip time to the farthest voter needed for a quorum.
    quorum_rtt: Duration,
    rtt_window_ends: Instant,
}

impl AutoLease {
    /// Creates an estimator with no measurements, starting at the minimum lease.
    #[must_use]
    pub const fn new(
        range: LeaseRange,
        memory: LeaseMemory,
        heartbeat: Duration,
        now: Instant,
    ) -> Self {
        Self {
            range,
            memory,
            heartbeat,
            lease: range.min,
            quorum_gaps: Gaps::none(now),
            peer_gaps: Gaps::none(now),
            period_ends: now,
            contacts: BTreeMap::new(),
            open_gap: None,
            lost_since: None,
            needed: Duration::ZERO,
            review_at: now,
            latencies: BTreeMap::new(),
            quorum_rtt: Duration::ZERO,
            rtt_window_ends: now,
        }
    }

    /// Returns the current lease duration.
    #[must_use]
    pub const fn length(&self) -> Duration {
        self.lease
    }

    /// Returns the interval between this voter's own heartbeats.
    #[must_use]
    pub fn heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval_for(match self.memory {
            LeaseMemory::Long => self.lease,
            LeaseMemory::Short if self.quorum_rtt <= NEAR_RTT => self.range.min,
            LeaseMemory::Short => self.length_for_distance(self.quorum_rtt),
        })
    }

    /// Returns the longest heartbeat interval of any leader that requests `lease`.
    #[must_use]
    pub fn heartbeat_interval_for(&self, lease: Duration) -> Duration {
        self.range.heartbeat_interval_for(lease, self.heartbeat)
    }

    /// Returns the lease duration for vote requests. It is conservative, because an election waits
    /// for two disk writes in sequence.
    #[must_use]
    pub fn length_for_votes(&self) -> Duration {
        self.lease.max(self.range.conservative(self.heartbeat).min)
    }

    /// Returns the lease duration that round trips of `rtt` require if there are no gaps.
    #[must_use]
    pub fn length_for_distance(&self, rtt: Duration) -> Duration {
        let extra = rtt.saturating_sub(LOW_RTT).saturating_mul(RTT_FACTOR_HALVES) / 2;
        self.step_at_least(self.range.min.saturating_add(extra))
            .min(self.step(SINGLE_VOTER_MAX_STEP))
    }

    /// Returns the longest remembered gap.
    #[must_use]
    pub fn worst_gap(&self) -> Gap {
        let [quorum, peer] = [self.quorum_gaps.worst(), self.peer_gaps.worst()];
        if peer.length > quorum.length { peer } else { quorum }
    }

    /// Explains why `lease` exceeds the minimum, based on this voter's own measurements.
    pub(super) fn cause_of(&self, lease: Duration) -> Option<LeaseCause> {
        if self.range.is_fixed() || lease <= self.range.min {
            None
        } else if self.needed_for_gaps() >= lease {
            Some(LeaseCause::Gap(self.worst_gap()))
        } else {
            // Otherwise the gap has been forgotten, and the lease is shrinking.
            (self.length_for_distance(self.quorum_rtt) > self.range.min)
                .then_some(LeaseCause::RoundTrips)
        }
    }

    /// Updates the leader's ongoing gap, given when its lease was last renewed.
    ///
    /// The gap affects the lease immediately, but is only remembered once it ends. A gap that never
    /// ends is a partition.
    pub fn record_wait(&mut self, now: Instant, renewed_at: Instant) {
        if let Some((since, length)) = self.open_gap
            && since < renewed_at
        {
            self.record_gap(now, length);
        }
        let interval = self.heartbeat_interval();
        self.open_gap = Some((renewed_at, now.since(renewed_at).saturating_sub(interval)));
    }

    /// Records a gap between a leader and its quorum.
    fn record_gap(&mut self, now: Instant, length: Duration) {
        self.begin_period(now);
        // A gap that no lease could have survived is a partition, and must not lengthen the lease.
        if length <= self.range.max {
            self.quorum_gaps.add(Gap { length, at: now });
        }
    }

    fn begin_period(&mut self, now: Instant) {
        if now < self.period_ends {
            return;
        }
        let period = self.memory.gap_period();
        for gaps in [&mut self.quorum_gaps, &mut self.peer_gaps] {
            gaps.begin_period(now, period);
        }
        self.period_ends = now + period;
    }

    /// Records a heartbeat from the followed leader, which requests `lease`.
    pub fn on_heartbeat(&mut self, now: Instant, leader: NodeId, nonce: u64, lease: Duration) {
        // A follower expects regular messages only from the leader.
        self.contacts.retain(|id, _| *id == leader);
        let next_due_at = now + self.heartbeat_interval_for(lease);
        let length = self.measure_gap(now, leader, nonce, next_due_at);
        self.record_gap(now, length);
    }

    /// Records that the followed leader released its term, so that its silence from now on is not a
    /// gap.
    pub fn on_release(&mut self, now: Instant, leader: NodeId, nonce: u64) {
        let length = self.measure_gap(now, leader, nonce, now);
        self.record_gap(now, length);
        self.contacts.remove(&leader);
    }

    /// Records a voter's reply to this leader's heartbeat, however late. The first reply from the
    /// previous leader ends the gap during which that node lost its lease.
    pub fn on_heartbeat_reply(&mut self, now: Instant, voter: NodeId, nonce: u64) {
        self.begin_period(now);
        let next_due_at = now + self.heartbeat_interval();
        let length = self.measure_gap(now, voter, nonce, next_due_at);
        if length > self.quorum_rtt * LOSS_ROUND_TRIPS && length <= self.step(SINGLE_VOTER_MAX_STEP)
        {
            self.peer_gaps.add(Gap { length, at: now });
        }
    }

    /// Records contact with a process whose next message is due at `next_due_at`. Returns how
    /// overdue this message was.
    fn measure_gap(
        &mut self,
        now: Instant,
        id: NodeId,
        nonce: u64,
        next_due_at: Instant,
    ) -> Duration {
        let previous = self.contacts.get(&id).copied().filter(|contact| contact.nonce == nonce);
        // A process that has just started is slow to reply at first.
        let first_contact =
            Contact { nonce, next_due_at: now, measure_from: next_due_at + next_due_at.since(now) };
        let Contact { next_due_at: due, measure_from, .. } = previous.unwrap_or(first_contact);

        let gap = now.since(due);
        let is_partition = gap > self.range.max;
        let measure_from = if is_partition { now + RECONNECT_GRACE } else { measure_from };
        self.contacts.insert(id, Contact { nonce, next_due_at, measure_from });
        if due >= measure_from { gap } else { Duration::ZERO }
    }

    /// Records that this voter lost a lease last renewed at `renewed_at`. Whether the cause was a
    /// stall or a partition is unknown until [`AutoLease::record_contact`].
    pub fn record_lost_lease(&mut self, renewed_at: Option<Instant>) {
        (self.open_gap, self.lost_since) = (None, renewed_at);
        // The next call to `choose` raises the lease to what the remembered gaps require.
        (self.lease, self.needed) = (self.range.min, Duration::ZERO);
    }

    /// Records that a quorum is reachable, because this voter heard from a leader or became one.
    pub fn record_contact(&mut self, now: Instant) {
        if let Some(since) = self.lost_since.take() {
            self.record_gap(now, now.since(since));
        }
    }

    /// Records a round-trip sample.
    pub fn record_round_trip(&mut self, now: Instant, voter: NodeId, rtt: Duration) {
        if now >= self.rtt_window_ends {
            self.rtt_window_ends = now + RTT_WINDOW;
            self.latencies.retain(|_, Latency { min_rtt: [current, previous], .. }| {
                *previous = core::mem::replace(current, Duration::MAX);
                *previous < Duration::MAX
            });
        }
        let unmeasured = Latency { samples: 0, min_rtt: [Duration::MAX; 2] };
        let Latency { samples, min_rtt } = self.latencies.entry(voter).or_insert(unmeasured);
        *samples = samples.saturating_add(1);
        min_rtt[0] = rtt.min(min_rtt[0]);
    }

    /// Chooses the lease duration for the next heartbeat. `peers_needed` is the number of other
    /// voters needed for a quorum.
    pub fn choose(&mut self, now: Instant, peers_needed: usize) -> Duration {
        self.begin_period(now);
        let needed = self.needed_for(peers_needed);
        self.needed = self.needed.max(needed);
        if needed > self.lease {
            self.lease = needed;
        } else if now >= self.review_at {
            let lower = self.steps().rev().find(|step| *step < self.lease);
            self.lease = lower.unwrap_or(self.range.min).max(self.needed);
            self.needed = Duration::ZERO;
            self.review_at = now + self.memory.shrink_interval();
        }
        self.lease
    }

    /// Returns the shortest step that covers the measured gaps and round-trip times.
    fn needed_for(&mut self, peers_needed: usize) -> Duration {
        let measured = self.latencies.values().filter(|latency| latency.samples >= MIN_RTT_SAMPLES);
        let mut rtts: Vec<Duration> = measured
            .map(|Latency { min_rtt: [current, previous], .. }| *current.min(previous))
            .collect();
        rtts.sort_unstable();
        self.quorum_rtt = peers_needed
            .checked_sub(1)
            .and_then(|index| rtts.get(index))
            .copied()
            .unwrap_or_default();
        self.length_for_distance(self.quorum_rtt).max(self.needed_for_gaps())
    }

    /// Returns the shortest step that survives both observed and predicted gaps.
    fn needed_for_gaps(&self) -> Duration {
        let open_gap = self.open_gap.map_or(Duration::ZERO, |(_, length)| length);
        let quorum_gap = self.quorum_gaps.worst().length.max(open_gap);
        let peer_gap = self.peer_gaps.worst().length;
        let unexplained_gap =
            quorum_gap.max(peer_gap).saturating_sub(self.quorum_rtt * LOSS_ROUND_TRIPS);

        let conservative = self.range.conservative(self.heartbeat).min;
        let limit = match self.memory {
            LeaseMemory::Short => conservative,
            LeaseMemory::Long => self.range.max,
        };

        self.step_surviving(quorum_gap * 5 / 4)
            .max(self.step_surviving(peer_gap * 5 / 4).min(self.step(SINGLE_VOTER_MAX_STEP)))
            .max(self.step_surviving(unexplained_gap * GAP_GROWTH_FACTOR).min(conservative))
            .min(limit)
    }

    /// Returns the shortest step that survives `gap`, reserving 3% for clock drift and the guard
    /// interval.
    fn step_surviving(&self, gap: Duration) -> Duration {
        let tolerance =
            |step: &Duration| (*step * 97 / 100).saturating_sub(self.heartbeat_interval_for(*step));
        self.steps().find(|step| tolerance(step) >= gap).unwrap_or(self.range.max)
    }

    fn step_at_least(&self, min_length: Duration) -> Duration {
        self.steps().find(|step| *step >= min_length).unwrap_or(self.range.max)
    }

    /// Returns the duration of the step at `index`, clamped to the range.
    fn step(&self, index: usize) -> Duration {
        (self.heartbeat * STEPS[index] / 4).clamp(self.range.min, self.range.max)
    }

    fn steps(&self) -> impl DoubleEndedIterator<Item = Duration> {
        (0..STEPS.len()).map(|index| self.step(index))
    }
}
