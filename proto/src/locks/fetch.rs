//! Fetches the table of another replica.

use core::time::Duration;
use ringrift_wire::{NodeId, Position, TableSync, Transfer};

use super::replica::Replica;
use crate::time::Instant;

/// The first retransmission timeout. It doubles up to [`MAX_RETRY_DELAY`].
pub(super) const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(800);

/// A source that sends no more of its table for this long is given up.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Schedules retransmissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Retry {
    pub(super) due_at: Instant,
    pub(super) unanswered: u32,
}

impl Retry {
    /// Returns whether a message is due, and if so schedules the next one.
    pub(super) fn fire(&mut self, now: Instant) -> bool {
        let is_due = now >= self.due_at;
        if is_due {
            self.due_at =
                now + (INITIAL_RETRY_DELAY * (1 << self.unanswered.min(8))).min(MAX_RETRY_DELAY);
            self.unanswered = self.unanswered.saturating_add(1);
        }
        is_due
    }
}

/// Brings a local replica up to date from another one, a window at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Fetch {
    /// The voter whose table is being fetched, and when the fetch last advanced.
    source: Option<(NodeId, Instant)>,
    /// The local replica's position when the last request was sent.
    position: Position,
    retry: Retry,
}

impl Fetch {
    /// Returns the request for the next window from `source`, if one is due.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        term: u64,
        source: NodeId,
        replica: &Replica,
    ) -> Option<TableSync> {
        if self.source.is_none_or(|(current, _)| current != source) {
            self.source = Some((source, now));
            self.retry = Retry::default();
        }

        if !self.retry.fire(now) {
            return None;
        }
        self.position = replica.position();
        Some(TableSync::Fetch { term, position: self.position })
    }

    /// Returns when the request is to be retransmitted, if a fetch is under way.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.source.map(|_| self.retry.due_at)
    }

    /// Ends the fetch if it has timed out, and returns its source.
    pub(super) fn take_stalled(&mut self, now: Instant) -> Option<NodeId> {
        let stalled = self.source.take_if(|(_, advanced_at)| now >= *advanced_at + FETCH_TIMEOUT);
        stalled.map(|(source, _)| source)
    }

    pub(super) const fn finish(&mut self) {
        self.source = None;
    }

    /// Applies a part of the fetched table, ignoring versions with a term above `max_term`.
    pub(super) fn on_transfer(
        &mut self,
        now: Instant,
        max_term: u64,
        transfer: &Transfer,
        replica: &mut Replica,
    ) {
        let position_before = replica.position();
        let transfer = Transfer { term: max_term, intact_at: None, ..transfer.clone() };
        let ends_window = replica.receive(&transfer, 0);

        if replica.position() > position_before {
            self.retry.unanswered = 0;
            self.source = self.source.map(|(source, _)| (source, now));
        }
        if ends_window && replica.position() > self.position {
            self.retry = Retry::default();
        }
    }
}
