//! Replay protection, which records the counters received from each process.
//!
//! Datagrams may arrive late and out of order, so remembering the highest counter is not enough.
//! Each process has a sliding window of [`WINDOW`] counters ending at the highest, with one bit
//! each, as in IPsec (RFC 4303, section 3.4.3). Handshakes and sealed requests use the same
//! mechanism. Only authenticated counters are recorded.
//!
//! Invariants:
//! 1. A counter is never accepted twice while its process's window is retained.
//! 2. A counter is rejected as too old only after one that is at least [`WINDOW`] higher has
//!    arrived.
//! 3. At most [`MAX_WINDOWS`] windows are retained, and the least recently used one is evicted.

use std::collections::{BTreeMap, VecDeque};

/// The number of counters in a window.
pub const WINDOW: u64 = 1_024;

/// The maximum number of windows, which take 1.3 MB in total.
pub const MAX_WINDOWS: usize = 8_192;

const WORDS: usize = WINDOW as usize / 64;

#[derive(Clone, Debug)]
struct ReplayWindow {
    highest: u64,
    /// Bit `c % WINDOW` is set if counter `c` is within the window and has been seen.
    seen_bits: [u64; WORDS],
    /// The value of `ReplayWindows::use_count` when this window was last used.
    last_use: u64,
}

/// The windows of all processes, keyed by boot nonce.
#[derive(Clone, Debug, Default)]
pub struct ReplayWindows {
    windows: BTreeMap<u64, ReplayWindow>,
    /// The eviction queue of `(nonce, last_use)` pairs. An entry is stale unless the window has the
    /// same `last_use`.
    eviction_queue: VecDeque<(u64, u64)>,
    use_count: u64,
}

impl ReplayWindows {
    /// Records a counter of the process with this nonce. Returns whether it is new.
    pub fn accept(&mut self, nonce: u64, counter: u64) -> bool {
        self.use_count += 1;
        let last_use = self.use_count;
        let window = self.windows.entry(nonce).or_insert_with(|| {
            self.eviction_queue.push_back((nonce, last_use));
            ReplayWindow { highest: counter, seen_bits: [0; WORDS], last_use }
        });
        window.last_use = last_use;
        let is_new = window.accept(counter);

        if self.windows.len() > MAX_WINDOWS {
            self.evict();
        }
        is_new
    }

    /// Returns whether [`ReplayWindows::accept`] would reject this counter, without recording it.
    #[must_use]
    pub fn is_replay(&self, nonce: u64, counter: u64) -> bool {
        self.windows.get(&nonce).is_some_and(|window| window.is_replay(counter))
    }

    /// Returns the number of windows.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.windows.len()
    }

    /// Evicts the least recently used window. Stale entries are moved to the back of the queue.
    fn evict(&mut self) {
        while let Some((nonce, queued_use)) = self.eviction_queue.pop_front() {
            match self.windows.get(&nonce) {
                Some(window) if window.last_use != queued_use => {
                    self.eviction_queue.push_back((nonce, window.last_use));
                }
                Some(_) => {
                    self.windows.remove(&nonce);
                    return;
                }
                None => {}
            }
        }
    }
}

impl ReplayWindow {
    fn is_replay(&self, counter: u64) -> bool {
        let (word, bit) = position(counter);
        match self.highest.checked_sub(counter) {
            Some(distance) => distance >= WINDOW || self.seen_bits[word] & bit != 0,
            None => false,
        }
    }

    fn accept(&mut self, counter: u64) -> bool {
        if counter > self.highest {
            // A jump beyond the whole window clears every bit.
            let steps = (counter - self.highest).min(WINDOW);
            for step in 1..=steps {
                self.clear(self.highest.wrapping_add(step));
            }
            self.highest = counter;
        } else if self.highest - counter >= WINDOW {
            return false;
        }

        let (word, bit) = position(counter);
        let is_new = self.seen_bits[word] & bit == 0;
        self.seen_bits[word] |= bit;
        is_new
    }

    fn clear(&mut self, counter: u64) {
        let (word, bit) = position(counter);
        self.seen_bits[word] &= !bit;
    }
}

/// Returns the word index and the bit mask of a counter.
const fn position(counter: u64) -> (usize, u64) {
    let index = (counter % WINDOW) as usize;
    (index / 64, 1 << (index % 64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_counter_is_accepted_once_in_any_order() {
        let mut windows = ReplayWindows::default();
        for counter in [5, 3, 4, 1_000, 0, 999, u64::MAX, u64::MAX - 1] {
            assert!(windows.accept(1, counter), "{counter}");
            assert!(!windows.accept(1, counter), "{counter} again");
        }
        assert!(windows.accept(2, 5), "each process has its own window");
    }

    #[test]
    fn rejects_counter_below_window() {
        let mut windows = ReplayWindows::default();
        assert!(windows.accept(1, WINDOW + 10));
        assert!(windows.accept(1, 11));
        assert!(!windows.accept(1, 10));
    }

    #[test]
    fn jump_keeps_counters_within_window() {
        let mut windows = ReplayWindows::default();
        assert!(windows.accept(1, 7));
        assert!(windows.accept(1, 7 + WINDOW), "the same bit, another counter");
        assert!(!windows.accept(1, 7));
        assert!(windows.accept(1, 8), "within the window, and never seen");
        assert!(windows.accept(1, 1 << 40));
        assert!(windows.accept(1, (1 << 40) - 5));
    }

    #[test]
    fn evicts_least_recently_used_window() {
        let mut windows = ReplayWindows::default();
        for nonce in 0..MAX_WINDOWS as u64 {
            assert!(windows.accept(nonce, 1));
        }
        assert!(windows.accept(0, 2), "refreshes window 0");
        for nonce in 0..100 {
            assert!(windows.accept(1 << 32 | nonce, 1));
            assert_eq!(windows.len(), MAX_WINDOWS);
        }
        assert!(!windows.accept(0, 2), "window 0 is retained");
        assert!(windows.eviction_queue.len() <= MAX_WINDOWS + 1);
        assert!(windows.accept(1, 1), "window 1 was evicted");
    }

    proptest! {
        #[test]
        fn matches_reference_model(
            counters in prop::collection::vec(0..3 * WINDOW, 1..400),
        ) {
            let mut windows = ReplayWindows::default();
            let (mut seen, mut highest) = (BTreeSet::new(), 0);
            for counter in counters {
                highest = highest.max(counter);
                let expected = highest - counter < WINDOW && seen.insert(counter);
                prop_assert_eq!(windows.is_replay(9, counter), !expected);
                prop_assert_eq!(windows.accept(9, counter), expected);
            }
        }
    }
}
