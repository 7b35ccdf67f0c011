//! Distinguishes a lasting outage from packet loss and from Tailscale's routine interruptions.

use super::{LASTING, RECENT};

/// The history of something that passes or fails in each round. A *gap* is a run of at least
/// [`RECENT`] failures. Shorter runs are taken for packet loss.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outage {
    /// The current run of failures.
    failures: u32,
    /// The rounds since the last gap.
    steady: u32,
    /// The total length of the gaps since the last recovery.
    missed: u32,
    is_lasting: bool,
}

impl Outage {
    /// Records a round. Recovery takes [`LASTING`] rounds without a gap.
    pub(super) const fn record(&mut self, has_passed: bool) {
        self.failures = if has_passed { 0 } else { self.failures.saturating_add(1) };
        if self.failures < RECENT {
            self.steady = self.steady.saturating_add(1);
        } else {
            let newly_missed = if self.failures == RECENT { RECENT } else { 1 };
            self.missed = self.missed.saturating_add(newly_missed);
            self.steady = 0;
        }

        if self.failures >= LASTING {
            self.is_lasting = true;
        } else if has_passed && self.steady >= LASTING {
            self.is_lasting = false;
            self.missed = 0;
        }
    }

    /// Returns whether a single gap has reached [`LASTING`] rounds since the last recovery.
    pub(super) const fn is_lasting(self) -> bool {
        self.is_lasting
    }

    /// Returns whether the gaps since the last recovery add up to [`LASTING`] rounds.
    pub(super) const fn is_unreliable(self) -> bool {
        self.missed >= LASTING
    }
}
