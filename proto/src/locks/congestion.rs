//! Measures congestion on the two paths that a renewal depends on: from the leader to its quorum,
//! and from a holder to the leader.
//!
//! Congestion is a delay that affects successive round trips. An outage or a pause delays only the
//! one that spans it, and so is ignored. These measurements affect availability, but never safety.

use core::time::Duration;

use super::requests::RETRANSMIT_INTERVAL;
use crate::time::Instant;

/// Congestion is remembered for one to two of these periods, because a queue that has just drained
/// usually fills again.
const MEMORY_PERIOD: Duration = Duration::from_secs(15);

/// How long the quorum's acknowledgements must stay late. After a pause, they arrive in a burst
/// that is shorter than this.
const QUORUM_WINDOW: Duration = Duration::from_millis(250);

/// The longest round trip of the current and the previous [`MEMORY_PERIOD`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct RecentMaximum {
    previous: Duration,
    current: Duration,
    period_ends: Instant,
}

impl RecentMaximum {
    fn add(&mut self, now: Instant, round_trip: Duration) {
        if now >= self.period_ends {
            self.previous = core::mem::take(&mut self.current);
            self.period_ends = now + MEMORY_PERIOD;
        }
        self.current = self.current.max(round_trip);
    }

    fn get(self) -> Duration {
        self.previous.max(self.current)
    }
}

/// The round trip to the quorum, which is the age of the anchor whenever that advances. A slow
/// voter that the quorum can do without has no effect on it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QuorumLatency {
    anchor: Instant,
    window_ends: Instant,
    /// The shortest round trip of the current window.
    shortest: Duration,
    sustained: RecentMaximum,
}

impl QuorumLatency {
    pub(super) fn observe(&mut self, now: Instant, anchor: Instant) {
        if anchor <= self.anchor {
            return;
        }
        self.anchor = anchor;
        let round_trip = now.since(anchor);
        self.shortest = self.shortest.min(round_trip);
        if now >= self.window_ends {
            self.sustained.add(now, self.shortest);
            // This sample also opens the next window, so that each window has at least two.
            self.shortest = round_trip;
            self.window_ends = now + QUORUM_WINDOW;
        }
    }

    pub(super) fn round_trip(self) -> Duration {
        self.sustained.get()
    }
}

/// The round trip to a holder. Its node retransmits a renewal until the response arrives, so copies
/// keep arriving for one round trip after the leader has responded.
///
/// Membership also measures round trips, but in a large cluster it probes an observer too rarely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HolderLatency {
    /// The ID of the latest request that was answered, and when it was first answered.
    answered: Option<(u64, Instant)>,
    /// The round trips of that request and of the one before it; zero if they were not retransmitted.
    current: Duration,
    previous: Duration,
    sustained: RecentMaximum,
}

impl HolderLatency {
    /// Records a response to the holder's latest request.
    pub(super) fn on_response(&mut self, now: Instant, request_id: u64) {
        match self.answered {
            Some((id, answered_at)) if id == request_id => {
                // The round trip ends before the next copy would have been sent.
                self.current = now.since(answered_at) + RETRANSMIT_INTERVAL;
            }
            _ => {
                self.answered = Some((request_id, now));
                self.previous = core::mem::take(&mut self.current);
            }
        }
        self.sustained.add(now, self.current.min(self.previous));
    }

    pub(super) fn round_trip(self) -> Duration {
        self.sustained.get()
    }
}
