//! When the rest of the process sees a new status of the node.
//!
//! Taking a status costs time, in a cluster of thousands more than a heartbeat does. So changes are
//! collected for some milliseconds, unless they say who leads.

use core::time::Duration;
use std::sync::Arc;
use tokio::sync::oneshot;

use super::{DatagramSink, Engine, Protocol};
use crate::system::clock::Clock;
use ringrift_proto::time::Instant;

/// The longest time for which a change is not seen outside, unless taking a status is expensive.
pub const PUBLISH_EVERY: Duration = Duration::from_millis(10);

/// A cost that is believed at once. A higher one is believed only step by step, when it comes
/// again.
pub(super) const LEAST_COST: Duration = Duration::from_millis(1);

/// When the next status is due.
#[derive(Debug)]
pub(super) struct PublishSchedule {
    /// The node has changed since the last status.
    pub(super) is_dirty: bool,
    next: Instant,
    /// What taking a status costs, as far as the last ones agree.
    pub(super) cost: Duration,
    /// Readers that are waiting for the next status.
    readers: Vec<oneshot::Sender<()>>,
}

impl PublishSchedule {
    pub(super) const fn new() -> Self {
        Self { is_dirty: true, next: Instant::ZERO, cost: Duration::ZERO, readers: Vec::new() }
    }

    /// Signals `done` once the published status shows the node's current state.
    pub(super) fn notify_when_current(&mut self, done: oneshot::Sender<()>) {
        if self.is_dirty {
            self.readers.push(done);
        } else {
            let _ = done.send(());
        }
    }

    /// When the next status has to be taken; `None` while nothing has changed.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.is_dirty.then_some(self.next)
    }

    /// Plans the next status after one that was taken from `began` to `done`, and speaks of a
    /// leader until `valid_until`.
    fn published(&mut self, began: Instant, done: Instant, valid_until: Option<Instant>) {
        // A busy machine makes one status look expensive. What it says of the leader must not run
        // out meanwhile.
        let valid = valid_until.map_or(Duration::MAX, |end| done.until(end) / 4);
        self.cost = done.since(began).min((self.cost * 2).max(LEAST_COST));
        self.next = done + (self.cost * 50).min(valid).max(PUBLISH_EVERY);
        self.is_dirty = false;
        for reader in self.readers.drain(..) {
            let _ = reader.send(());
        }
    }
}

impl<M: Protocol, S: DatagramSink, C: Clock> Engine<M, S, C> {
    /// Publishes the node's status. It includes all events that were told, and the next `coming`
    /// ones.
    pub(super) fn publish(&mut self, now: Instant, coming: u64) {
        let told = self.handles.events.progress.sent().saturating_add(coming);
        let status = self.node.status(now);
        self.leaderless.log(now, &status);
        let lease = status.lease.map(|lease| lease.ends_at);
        let valid_until = lease.or_else(|| status.follows.map(|leader| leader.valid_until()));
        self.handles.status.store(Arc::new(status));
        self.handles.events.covered(told);
        self.publishing.published(now, self.clock.now(), valid_until);
    }
}
