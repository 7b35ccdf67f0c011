//! Per-member estimates of packet loss and round-trip time.
//!
//! They determine the member's ack timeout, and how many missed pings are needed to declare it
//! dead.

use core::time::Duration;

use crate::time::Instant;

/// With fewer samples than this, the estimate is unreliable. The first sample may have been taken
/// while all nodes were starting, or over a relay before a direct path was found, and in a large
/// cluster the next one is minutes away.
const MIN_SAMPLES: u32 = 16;

/// An early estimate above this is discarded as soon as a sample is [`OUTLIER_RATIO`] times
/// shorter. An estimate that high has measured the setup of a tunnel, such as a WireGuard handshake
/// of 5 s, and would take dozens of samples to decay.
const OUTLIER_THRESHOLD: Duration = Duration::from_millis(250);
const OUTLIER_RATIO: u32 = 16;

/// The length of each of the two periods from which the shortest round trip is taken.
const MINIMUM_PERIOD: Duration = Duration::from_secs(2);

/// The same for the steady round trip. Even an overloaded machine responds promptly now and then.
const STEADY_PERIOD: Duration = Duration::from_secs(300);

/// The steady round trip rises no further than this. A longer route is indistinguishable from lasting
/// congestion, which must not raise the TTL of a virtual IP above 6 s.
const MAX_REROUTED: Duration = Duration::from_millis(200);

/// The shortest round trips of the last two periods that had a sample.
#[derive(Clone, Copy, Debug)]
struct RecentMinimum {
    previous: Duration,
    current: Duration,
    current_since: Instant,
}

impl RecentMinimum {
    fn add(&mut self, now: Instant, rtt: Duration, period: Duration) {
        if now.since(self.current_since) >= period {
            *self = Self { previous: self.current, current: rtt, current_since: now };
        }
        self.current = self.current.min(rtt);
    }

    fn get(self) -> Duration {
        self.previous.min(self.current)
    }
}

/// The smoothed round-trip time and its deviation [RFC 6298].
#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    smoothed: Duration,
    deviation: Duration,
    samples: u32,
}

impl RoundTrip {
    const fn first(rtt: Duration) -> Self {
        let deviation = Duration::from_nanos((rtt.as_nanos() / 2) as u64);
        Self { smoothed: rtt, deviation, samples: 1 }
    }

    fn add(&mut self, rtt: Duration) {
        if self.samples < MIN_SAMPLES && self.smoothed > OUTLIER_THRESHOLD.max(rtt * OUTLIER_RATIO)
        {
            *self = Self::first(rtt);
            return;
        }
        self.samples = self.samples.saturating_add(1);
        let error = rtt.abs_diff(self.smoothed);
        self.deviation = (self.deviation * 3 + error) / 4;
        self.smoothed = (self.smoothed * 7 + rtt) / 8;
    }
}

/// The results of this node's probes of one member.
#[derive(Clone, Debug, Default)]
pub struct ProbeStats {
    /// Fraction of recent probes without a direct ack, from 0 to 1,000.
    pub loss_permille: u16,
    /// Probes that were acknowledged, directly or indirectly.
    pub answered: u64,
    /// Probes that were not acknowledged.
    pub failed: u64,
    /// Acks that arrived after their probe round had ended.
    pub late: u64,
    /// `loss_permille` as of the last probe that was acknowledged.
    loss_while_answering: u16,
    /// Number of slow acks since the member was last fast. A burst counts once.
    slow_acks: u32,
    /// When the last slow ack was counted.
    last_slow_ack_at: Option<Instant>,
    /// Number of consecutive fast acks for pings sent after `last_slow_ack_at`.
    fast_acks: u32,
    /// The number of round trips measured, which is never reset.
    samples: u32,
    round_trip: Option<RoundTrip>,
    minimum: Option<RecentMinimum>,
    steady_minimum: Option<RecentMinimum>,
}

impl ProbeStats {
    /// Returns the smoothed round-trip time.
    #[must_use]
    pub fn round_trip(&self) -> Option<Duration> {
        self.round_trip.map(|estimate| estimate.smoothed)
    }

    /// Returns the shortest recent round trip. Unlike the smoothed one, it ignores the burst of late
    /// replies from a member that was paused.
    #[must_use]
    pub fn shortest_round_trip(&self) -> Option<Duration> {
        self.minimum.map(RecentMinimum::get)
    }

    /// Returns the shortest round trip of the last five to ten minutes, which reflects distance
    /// rather than load. Returns `None` until there are enough samples.
    #[must_use]
    pub fn steady_round_trip(&self) -> Option<Duration> {
        self.steady_minimum.filter(|_| self.samples >= MIN_SAMPLES).map(RecentMinimum::get)
    }

    /// Returns whether there are so few samples that other members' round-trip times are as good a
    /// guide.
    pub(super) fn has_few_samples(&self) -> bool {
        self.round_trip.is_none_or(|estimate| estimate.samples < MIN_SAMPLES)
    }

    /// Returns a timeout that covers almost every ack.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.round_trip.map(|estimate| estimate.smoothed + estimate.deviation * 4)
    }

    /// Returns the time that the slowest acks take, or zero if there are no samples. A single slow
    /// ack, such as one from a process that was paused or has just started, counts for at most one
    /// interval.
    pub(super) fn slowest_ack(&self, interval: Duration) -> Duration {
        let slowest = self.timeout().unwrap_or_default();
        if self.slow_acks < 2 { slowest.min(interval) } else { slowest }
    }

    /// Returns whether the member has sent a slow ack, and has not been consistently fast since.
    pub(super) const fn has_been_slow(&self) -> bool {
        self.slow_acks > 0
    }

    /// Discards what describes the member's previous process rather than the link. Otherwise each
    /// restart would delay the detection of the next failure.
    pub(super) fn on_restart(&mut self) {
        self.round_trip = None;
        self.forget_slow_acks();
        // The last probes were not lost, but sent to a process that had died.
        self.loss_permille = self.loss_permille.min(self.loss_while_answering);
    }

    const fn forget_slow_acks(&mut self) {
        self.slow_acks = 0;
        self.last_slow_ack_at = None;
        self.fast_acks = 0;
    }

    /// Records the result of a probe.
    pub(super) const fn add_probe(&mut self, answered: bool) {
        if answered {
            self.answered += 1;
            self.loss_while_answering = self.loss_permille;
        } else {
            self.failed += 1;
        }
    }

    pub(super) fn add_loss_sample(&mut self, acked_directly: bool) {
        let lost = if acked_directly { 0 } else { 1_000 };
        self.loss_permille = ((u32::from(self.loss_permille) * 7 + lost) / 8) as u16;
    }

    /// Records a late ack for a probe that was counted as lost.
    pub(super) fn add_late(&mut self) {
        self.late += 1;
        self.loss_permille = (u32::from(self.loss_permille) * 7 / 8) as u16;
    }

    /// Records an ack for a ping that was sent at `sent_at`.
    pub(super) fn add_ack(&mut self, now: Instant, sent_at: Instant, interval: Duration) {
        let rtt = now.since(sent_at);
        let previous_slow_ack_at = self.last_slow_ack_at;
        if rtt > interval / 2 {
            // A burst of slow acks has a single cause.
            if previous_slow_ack_at.is_none_or(|slow_ack_at| now.since(slow_ack_at) >= interval) {
                self.slow_acks = self.slow_acks.saturating_add(1);
                self.last_slow_ack_at = Some(now);
            }
            self.fast_acks = 0;
        } else if previous_slow_ack_at.is_some_and(|slow_ack_at| sent_at > slow_ack_at) {
            self.fast_acks += 1;
            if self.fast_acks >= 2 {
                self.forget_slow_acks();
                self.round_trip = Some(RoundTrip::first(rtt));
            }
        }

        self.add_round_trip(now, rtt);
    }

    pub(super) fn add_round_trip(&mut self, now: Instant, rtt: Duration) {
        let first = RecentMinimum { previous: rtt, current: rtt, current_since: now };
        self.minimum.get_or_insert(first).add(now, rtt, MINIMUM_PERIOD);
        let steady = self.steady_minimum.get_or_insert(first);
        let limit = steady.get().max(MAX_REROUTED);
        steady.add(now, rtt.min(limit), STEADY_PERIOD);
        self.samples = self.samples.saturating_add(1);
        match &mut self.round_trip {
            Some(estimate) => estimate.add(rtt),
            None => self.round_trip = Some(RoundTrip::first(rtt)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_first_handshake_is_discarded() {
        let mut stats = ProbeStats::default();
        for ms in [5_000, 4_000, 5] {
            stats.add_round_trip(Instant::ZERO, Duration::from_millis(ms));
        }
        assert_eq!(stats.round_trip(), Some(Duration::from_millis(5)));
    }

    #[test]
    fn steady_round_trip_follows_the_link_but_not_load() {
        let mut stats = ProbeStats::default();
        let mut add = |second, rtt_ms| {
            stats.add_round_trip(
                Instant::ZERO + Duration::from_secs(second),
                Duration::from_millis(rtt_ms),
            );
            stats.steady_round_trip().map(|rtt| rtt.as_millis())
        };
        assert_eq!(add(0, 900), None);
        for second in 1..1_000 {
            let steady = add(second, if second % 200 == 5 { 1 } else { 300 });
            assert!(steady.is_none_or(|rtt_ms| rtt_ms == 1), "{steady:?} at {second} s");
        }
        assert_eq!((1_000..1_600).map(|second| add(second, 80)).last(), Some(Some(80)));
        assert_eq!((1_600..4_000).map(|second| add(second, 700)).last(), Some(Some(200)));
    }

    #[test]
    fn shortest_round_trip_follows_the_link_but_not_a_pause() {
        let mut stats = ProbeStats::default();
        let mut add = |at_ms, rtt_ms| {
            let now = Instant::ZERO + Duration::from_millis(at_ms);
            stats.add_round_trip(now, Duration::from_millis(rtt_ms));
            stats.shortest_round_trip().unwrap().as_millis()
        };
        add(0, 1);
        for rtt_ms in (100..8_000).rev().step_by(100) {
            assert_eq!(add(8_000, rtt_ms), 1);
        }
        add(10_000, 300);
        assert_eq!(add(12_000, 300), 300);
    }

    #[test]
    fn round_trips_are_smoothed() {
        let mut stats = ProbeStats::default();
        stats.add_round_trip(Instant::ZERO, Duration::from_millis(8));
        assert_eq!(stats.round_trip(), Some(Duration::from_millis(8)));
        stats.add_round_trip(Instant::ZERO, Duration::from_millis(16));
        assert_eq!(stats.round_trip(), Some(Duration::from_millis(9)));
        // Deviation (4 x 3 + 8) / 4 = 5 ms.
        assert_eq!(stats.timeout(), Some(Duration::from_millis(29)));
    }
}
