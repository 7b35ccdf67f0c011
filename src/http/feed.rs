//! The event queue from the protocol loop to the HTTP server.
//!
//! The loop never waits for HTTP. If the queue is full, the event is dropped, and the gap in
//! sequence numbers makes the subscribers of `/events` restart from the current state.
//!
//! Invariants:
//! 1. Sending an event never blocks.
//! 2. Every event consumes one sequence number, even if it is dropped.
//! 3. A status loaded after a call to [`FeedProgress::included`] reflects every event up to the
//!    returned sequence number.

use core::sync::atomic::{AtomicU64, Ordering};
use ringrift_proto::node::Event;
use ringrift_proto::time::Instant;
use std::sync::Arc;
use tokio::sync::mpsc;

use crate::telemetry::events;

/// The capacity of the queue.
pub const QUEUE_CAPACITY: usize = 1_024;

#[derive(Clone, Copy, Debug)]
pub(super) struct SequencedEvent {
    /// Starts at 1 and increases in sending order.
    pub(super) sequence: u64,
    pub(super) at: Instant,
    pub(super) event: Event,
}

/// How many events the protocol loop has sent, and how many the published status reflects.
#[derive(Debug, Default)]
pub struct FeedProgress {
    sent: AtomicU64,
    included: AtomicU64,
}

impl FeedProgress {
    /// Returns the number of events sent so far. Call this before taking the status that will be
    /// published.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the number of events reflected in any status loaded after this call.
    pub fn included(&self) -> u64 {
        self.included.load(Ordering::Acquire)
    }
}

/// The sending half, owned by the protocol loop.
#[derive(Clone, Debug)]
pub struct Feed {
    pub progress: Arc<FeedProgress>,
    queue: mpsc::Sender<SequencedEvent>,
}

/// The receiving half, owned by the HTTP server.
#[derive(Debug)]
pub struct EventReceiver {
    pub(super) progress: Arc<FeedProgress>,
    /// Closed when the protocol loop exits.
    pub(super) queue: mpsc::Receiver<SequencedEvent>,
}

/// Creates the queue.
#[must_use]
pub fn feed() -> (Feed, EventReceiver) {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let progress = Arc::<FeedProgress>::default();
    let feed = Feed { progress: Arc::clone(&progress), queue: sender };
    (feed, EventReceiver { progress, queue: receiver })
}

impl Feed {
    /// Sends an event, or drops it if the HTTP server has fallen behind.
    pub fn send(&self, at: Instant, event: Event) {
        if !events::is_published(&event) {
            return;
        }
        let sequence = self.progress.sent.fetch_add(1, Ordering::Relaxed) + 1;
        let _dropped = self.queue.try_send(SequencedEvent { sequence, at, event });
    }

    /// Simulates `count` events being dropped by a full queue.
    #[cfg(test)]
    pub(super) fn simulate_loss(&self, count: u64) {
        self.progress.sent.fetch_add(count, Ordering::Relaxed);
    }

    /// Records that the published status reflects all events up to `sequence`.
    pub fn mark_published(&self, sequence: u64) {
        self.progress.included.store(sequence, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_proto::election::Event as ElectionEvent;
    use ringrift_wire::Refusal;

    fn term_raised(term: u64) -> Event {
        Event::Election(ElectionEvent::TermRaised { term })
    }

    /// Sending never blocks, and a dropped event still consumes a sequence number (invariants 1 and
    /// 2).
    #[test]
    fn full_queue_drops_events() {
        let (feed, mut receiver) = feed();
        for term in 0..QUEUE_CAPACITY as u64 + 7 {
            feed.send(Instant::ZERO, term_raised(term));
        }
        for sequence in 1..=QUEUE_CAPACITY as u64 {
            assert_eq!(receiver.queue.try_recv().unwrap().sequence, sequence);
        }
        feed.send(Instant::ZERO, term_raised(0));
        assert_eq!(receiver.queue.try_recv().unwrap().sequence, QUEUE_CAPACITY as u64 + 8);
    }

    #[test]
    fn unpublished_event_takes_no_sequence_number() {
        let (feed, mut receiver) = feed();
        let (candidate, why) = ("a".parse().unwrap(), Refusal::Voted);
        let refused = Event::Election(ElectionEvent::VoteRefused { candidate, term: 1, why });
        feed.send(Instant::ZERO, refused);
        feed.send(Instant::ZERO, term_raised(1));
        assert_eq!(receiver.queue.try_recv().unwrap().sequence, 1);
        assert!(receiver.queue.try_recv().is_err());
    }
}
