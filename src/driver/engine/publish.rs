//! Schedules the status snapshots that the rest of the process reads.
//!
//! In a cluster of thousands, a snapshot costs more than a heartbeat. Snapshots are therefore rate
//! limited, unless a change affects leadership.

use core::time::Duration;
use ringrift_proto::time::Instant;
use tokio::sync::oneshot;

/// The longest delay before a change is published, unless snapshots are expensive.
pub const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);

/// How many unused intervals may be saved up for a burst of cheap snapshots. A heartbeat and its
/// replies arrive together, and publishing each at once costs less than waking up again later.
pub(super) const MAX_SAVED_INTERVALS: u32 = 6;

/// A measured snapshot cost up to this value becomes the estimate immediately. Above it, the
/// estimate at most doubles per snapshot, which filters out outliers.
pub(super) const BASE_COST: Duration = Duration::from_millis(1);

/// Tracks when the next snapshot is due.
#[derive(Debug)]
pub(super) struct PublishSchedule {
    /// Whether the node has changed since the last snapshot.
    pub(super) is_dirty: bool,
    next_due: Instant,
    /// The estimated cost of a snapshot.
    pub(super) cost: Duration,
    /// Readers that are waiting for the next status.
    readers: Vec<oneshot::Sender<()>>,
}

impl PublishSchedule {
    pub(super) const fn new() -> Self {
        Self { is_dirty: true, next_due: Instant::ZERO, cost: Duration::ZERO, readers: Vec::new() }
    }

    /// Signals `done` once the published status shows the node's current state.
    pub(super) fn notify_when_current(&mut self, done: oneshot::Sender<()>) {
        if self.is_dirty {
            self.readers.push(done);
        } else {
            let _ = done.send(());
        }
    }

    /// Returns when the next snapshot is due, or `None` if nothing has changed.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.is_dirty.then_some(self.next_due)
    }

    /// Schedules the next snapshot after one that was taken from `started_at` to `finished_at`, and
    /// whose leader information expires at `valid_until`.
    pub(super) fn on_published(
        &mut self,
        started_at: Instant,
        finished_at: Instant,
        valid_until: Option<Instant>,
    ) {
        // A busy machine inflates the cost, but the leader information must be refreshed before it
        // expires.
        let max_delay = valid_until.map_or(Duration::MAX, |end| finished_at.until(end) / 4);
        self.cost = finished_at.since(started_at).min((self.cost * 2).max(BASE_COST));
        let delay = (self.cost * 50).min(max_delay);
        self.next_due = if delay > PUBLISH_INTERVAL {
            finished_at + delay
        } else {
            let earliest = finished_at - PUBLISH_INTERVAL * MAX_SAVED_INTERVALS;
            self.next_due.clamp(earliest, finished_at) + PUBLISH_INTERVAL
        };

        self.is_dirty = false;
        for reader in self.readers.drain(..) {
            let _ = reader.send(());
        }
    }
}
