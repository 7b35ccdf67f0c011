//! A ring buffer of recent events, from which a reconnecting subscriber catches up.
//!
//! Invariants:
//! 1. At most [`CAPACITY`] events are retained, and one read returns at most [`MAX_CHUNK_BYTES`].
//! 2. A subscriber receives every event from its position onwards, in order and exactly once, or
//!    [`Lagged`].
//! 3. A subscriber can resume only from an event ID that this process has issued.

use hyper::body::Bytes;
use std::collections::VecDeque;

/// The maximum number of retained events.
pub(in crate::http) const CAPACITY: usize = 1_024;

/// The maximum size of one read, in bytes. A single larger event is still returned whole.
pub(super) const MAX_CHUNK_BYTES: usize = 8 * 1_024;

/// Recent events in encoded form, with consecutive sequence numbers.
#[derive(Debug)]
pub(super) struct EventLog {
    events: VecDeque<Bytes>,
    /// The sequence number of the oldest retained event, or of the next event if the log is empty.
    first: u64,
}

/// The requested events are no longer retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lagged;

impl EventLog {
    /// Creates an empty log whose first event will have sequence number 1.
    pub(super) const fn new() -> Self {
        Self { events: VecDeque::new(), first: 1 }
    }

    /// Returns the sequence number of the oldest retained event, or of the next event if the log is
    /// empty.
    pub(super) const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the sequence number of the next event.
    pub(super) fn next(&self) -> u64 {
        self.first.saturating_add(self.events.len() as u64)
    }

    /// Appends an event. A gap in the sequence clears the log, since no subscriber could continue
    /// across it.
    pub(super) fn push(&mut self, sequence: u64, text: Bytes) {
        if sequence != self.next() {
            self.events.clear();
            self.first = sequence;
        }
        self.events.push_back(text);
        if self.events.len() > CAPACITY {
            self.events.pop_front();
            self.first += 1;
        }
    }

    /// Returns a chunk of events starting at `sequence`, and the sequence number that follows them.
    ///
    /// # Errors
    /// Returns [`Lagged`] if that event is no longer retained.
    pub(super) fn read_from(&self, sequence: u64) -> Result<(Vec<Bytes>, u64), Lagged> {
        let skip = sequence.checked_sub(self.first).ok_or(Lagged)?;
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);

        let mut chunk = Vec::new();
        let mut length = 0;
        for text in self.events.iter().skip(skip) {
            if !chunk.is_empty() && length + text.len() > MAX_CHUNK_BYTES {
                break;
            }
            length += text.len();
            chunk.push(text.clone());
        }

        let next_sequence = sequence.saturating_add(chunk.len() as u64);
        Ok((chunk, next_sequence))
    }
}

/// Formats an event ID from the process's boot nonce and a sequence number.
pub(super) fn id(boot_nonce: u64, sequence: u64) -> String {
    format!("{boot_nonce:016x}-{sequence}")
}

/// Returns the sequence number that follows the event `id`, or `None` unless `id` is one of the
/// `sent_count` events of this process.
pub(super) fn resume(id: &[u8], boot_nonce: u64, sent_count: u64) -> Option<u64> {
    let text = core::str::from_utf8(id).ok()?;
    let (nonce_text, sequence) = text.split_once('-')?;
    let sequence: u64 = sequence.parse().ok()?;

    // Compare the strings, to reject other spellings of the number such as a sign or leading zeros.
    let was_issued =
        nonce_text.len() == 16 && self::id(boot_nonce, sequence) == text && sequence <= sent_count;
    was_issued.then(|| sequence.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn event_text(sequence: u64) -> Bytes {
        Bytes::from(format!("event {sequence}"))
    }

    fn log_with_events(count: u64) -> EventLog {
        let mut log = EventLog::new();
        for sequence in 1..=count {
            log.push(sequence, event_text(sequence));
        }
        log
    }

    #[test]
    fn replays_missed_events_in_order() {
        let log = log_with_events(5);
        assert_eq!(log.read_from(3), Ok((vec![event_text(3), event_text(4), event_text(5)], 6)));
        assert_eq!(log.read_from(6), Ok((vec![], 6)));
        // Sent by the protocol loop, but still queued.
        assert_eq!(log.read_from(9), Ok((vec![], 9)));
    }

    /// At most `CAPACITY` events are retained (invariant 1).
    #[test]
    fn retains_only_latest_events() {
        let log = log_with_events(1_000_000);
        assert_eq!(log.events.len(), CAPACITY);
        assert_eq!(log.first(), 1_000_001 - CAPACITY as u64);
        assert_eq!(log.read_from(log.first() - 1), Err(Lagged));
        assert_eq!(log.read_from(1), Err(Lagged));
        assert_eq!(log.read_from(0), Err(Lagged));
    }

    /// One read returns at most `MAX_CHUNK_BYTES` (invariant 1).
    #[test]
    fn chunk_size_is_bounded() {
        let mut log = EventLog::new();
        log.push(1, Bytes::from(vec![b'x'; MAX_CHUNK_BYTES + 1]));
        for sequence in 2..=10 {
            log.push(sequence, Bytes::from(vec![b'x'; MAX_CHUNK_BYTES / 2]));
        }
        // A single oversized event is still returned.
        assert_eq!(log.read_from(1).unwrap().1, 2);
        assert_eq!(log.read_from(2).unwrap().1, 4);
    }

    /// A subscriber cannot read across a gap (invariant 2).
    #[test]
    fn gap_is_reported_as_lag() {
        let mut log = log_with_events(5);
        log.push(9, event_text(9));
        assert_eq!(log.read_from(4), Err(Lagged));
        assert_eq!(log.read_from(6), Err(Lagged));
        assert_eq!(log.read_from(9), Ok((vec![event_text(9)], 10)));
    }

    /// Only an ID that this process issued can be resumed from (invariant 3).
    #[test]
    fn resume_rejects_foreign_ids() {
        assert_eq!(resume(id(7, 3).as_bytes(), 7, 3), Some(4));
        assert_eq!(resume(id(7, 0).as_bytes(), 7, 3), Some(1));
        for invalid in [
            id(8, 3),
            id(7, 4),
            id(7, u64::MAX),
            String::new(),
            "-".repeat(10_000),
            "0000000000000007".to_owned(),
            "0000000000000007-".to_owned(),
            "0000000000000007-+3".to_owned(),
            "0000000000000007-03".to_owned(),
            "0000000000000007--3".to_owned(),
            "0000000000000007-99999999999999999999999".to_owned(),
            "7-3".to_owned(),
        ] {
            assert_eq!(resume(invalid.as_bytes(), 7, 3), None, "{invalid:.40}");
        }
        assert_eq!(resume(b"\xff\xfe-3", 7, 3), None);
    }

    proptest! {
        #[test]
        fn resume_handles_arbitrary_bytes(bytes: Vec<u8>, sent in 0..5_u64) {
            let position = resume(&bytes, 0, sent);
            prop_assert!(position.is_none_or(|sequence| sequence <= sent + 1));
        }

        /// A subscriber at any position receives consecutive events or `Lagged`, even if the log
        /// has gaps (invariant 2).
        #[test]
        fn never_skips_events_silently(
            steps in prop::collection::vec(1..4_u64, 0..3_000), start in 0..3_000_u64,
        ) {
            let (mut log, mut sequence) = (EventLog::new(), 0);
            for (index, step) in steps.iter().enumerate() {
                // Mostly consecutive, with an occasional gap.
                sequence += if index % 50 == 0 { *step } else { 1 };
                log.push(sequence, event_text(sequence));
            }
            let mut next = start;
            while let Ok((chunk, next_sequence)) = log.read_from(next) {
                for (index, event) in chunk.iter().enumerate() {
                    prop_assert_eq!(event, &event_text(next + index as u64));
                }
                prop_assert_eq!(next_sequence, next + chunk.len() as u64);
                if chunk.is_empty() {
                    prop_assert!(next >= log.next());
                    break;
                }
                next = next_sequence;
            }
        }
    }
}
