//! Health of the vote store, derived from write results and periodic checks.
//!
//! The store is rarely written, so the driver also checks the disk periodically. A failure makes
//! this voter ineligible and, if it leads, triggers a leadership transfer. Voting after a failed
//! check is still safe, because a vote is sent only once it is durable.

use core::time::Duration;

use crate::time::Instant;

/// The delay before a failed write is retried, or one heartbeat interval if that is shorter.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a leader with a failed store waits for the other voters to detect a failure of their
/// own. Those that may lead check every two seconds, with the same timeout as the leader.
const DETECTION_DELAY: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoreHealth {
    retry_at: Instant,
    /// The problem found by the last check.
    pub(super) problem: Option<String>,
    /// When the store started failing.
    failed_at: Option<Instant>,
}

impl StoreHealth {
    /// Returns when a failed write is next retried.
    pub(super) const fn retry_at(&self) -> Instant {
        self.retry_at
    }

    pub(super) fn schedule_retry(&mut self, now: Instant, heartbeat_interval: Duration) {
        self.retry_at = now + WRITE_RETRY_DELAY.min(heartbeat_interval);
    }

    /// Records that the store has just failed or recovered.
    pub(super) fn record_change(&mut self, now: Instant, works: bool) {
        self.failed_at = (!works).then_some(now);
    }

    /// Returns whether the other voters have had time to detect the same fault on their own disks.
    /// After that, a voter that still reports ready has a working disk.
    ///
    /// One fault can hang the disks of all voters. Moving leadership would gain nothing in that
    /// case, since lease renewal needs no disk.
    pub(super) fn has_detection_delay_elapsed(&self, now: Instant) -> bool {
        self.failed_at.is_some_and(|at| now >= at + DETECTION_DELAY)
    }
}
