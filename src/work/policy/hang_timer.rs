//! Decides when `health.restart_after` restarts work that keeps failing its check.

use core::time::Duration;
use ringrift_proto::time::Instant;

/// The delay stops doubling here, unless the configured one is longer.
const MAX_DELAY: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct HangTimer {
    first_delay: Duration,
    delay: Duration,
    /// Since when the failures of the current run have counted.
    failing_since: Option<Instant>,
}

impl HangTimer {
    pub(super) const fn new(first_delay: Duration) -> Self {
        Self { first_delay, delay: first_delay, failing_since: None }
    }

    /// Forgets the earlier restarts, because the work has recovered or leadership has ended.
    pub(super) const fn reset(&mut self) {
        *self = Self::new(self.first_delay);
    }

    /// Records whether the current run counts as failing. Returns whether it must be restarted now.
    pub(super) fn update(&mut self, now: Instant, is_failing: bool) -> bool {
        if !is_failing {
            self.failing_since = None;
            return false;
        }
        if now.since(*self.failing_since.get_or_insert(now)) < self.delay {
            return false;
        }

        self.failing_since = None;
        self.delay = (self.delay * 2).min(MAX_DELAY).max(self.first_delay);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds of uninterrupted failure that precede each of the next restarts.
    fn delays<const N: usize>(timer: &mut HangTimer) -> [u32; N] {
        [0; N].map(|_| {
            (0..).find(|&seconds| timer.update(Instant::ZERO + SECOND * seconds, true)).unwrap()
        })
    }

    #[test]
    fn delay_doubles_up_to_ten_minutes_until_it_is_reset() {
        let mut timer = HangTimer::new(SECOND * 100);
        assert_eq!(delays(&mut timer), [100, 200, 400, 600, 600]);
        timer.reset();
        assert_eq!(delays(&mut timer), [100]);
        assert_eq!(delays(&mut HangTimer::new(SECOND * 900)), [900, 900]);
    }

    #[test]
    fn interruption_restarts_the_wait() {
        let mut timer = HangTimer::new(SECOND * 10);
        for (seconds, is_failing) in [(0, true), (9, false), (10, true), (19, true)] {
            assert!(!timer.update(Instant::ZERO + SECOND * seconds, is_failing), "{seconds}");
        }
        assert!(timer.update(Instant::ZERO + SECOND * 20, true));
    }
}
