//! Detects, counts and logs wall clock steps and machine suspends.
//!
//! The protocol depends on neither: it runs on the boot clock, which never steps and keeps counting
//! during a suspend. They are reported because they explain odd timestamps and expired leases to an
//! operator.

use core::time::Duration;
use ringrift_proto::time::Instant;
use tracing::info;

use crate::system::clock::Clock;
use crate::telemetry::Metrics;

/// The smallest step and the shortest suspend that are reported. Slewing moves a clock less than
/// this between readings.
const MIN_STEP: Duration = Duration::from_millis(500);

const READING_INTERVAL: Duration = Duration::from_secs(1);

/// A reading that takes longer than this is discarded, because the process was paused between
/// reading one clock and the next.
const MAX_READING_TIME: Duration = Duration::from_millis(50);

/// A simultaneous reading of all clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockReading {
    /// When the next reading is due.
    next_due: Instant,
    /// Wall clock minus boot clock, in nanoseconds.
    wall_offset: i128,
    /// Total time that the machine has been suspended since boot.
    asleep: Duration,
}

impl ClockReading {
    /// Reads the clocks, or returns `None` if that took too long.
    fn new<C: Clock>(clock: &C) -> Option<Self> {
        let before = clock.now();
        let unix = clock.unix();
        let asleep = clock.time_suspended();
        let now = clock.now();
        if now.since(before) >= MAX_READING_TIME {
            return None;
        }

        let wall = i128::try_from(unix.as_nanos()).unwrap_or(i128::MAX);
        Some(Self {
            next_due: now + READING_INTERVAL,
            wall_offset: wall.saturating_sub(i128::from(now.as_nanos())),
            asleep,
        })
    }
}

/// Compares successive clock readings.
#[derive(Debug, Default)]
pub(super) struct ClockMonitor {
    last: Option<ClockReading>,
}

impl ClockMonitor {
    /// Takes a reading if one is due, and reports any step or suspend since the previous one.
    pub(super) fn tick(&mut self, clock: &impl Clock, metrics: &Metrics) {
        let now = clock.now();
        if self.last.is_some_and(|reading| now < reading.next_due) {
            return;
        }
        let Some(reading) = ClockReading::new(clock) else { return };
        let Some(previous) = self.last.replace(reading) else { return };

        let step = reading.wall_offset.saturating_sub(previous.wall_offset);
        if step.unsigned_abs() >= MIN_STEP.as_nanos() {
            metrics.totals.clock_steps.add(1);
            let by_seconds = step as f64 / 1e9;
            info!(by_seconds, "wall clock stepped; leases and votes are not affected");
        }

        let suspended_for = reading.asleep.saturating_sub(previous.asleep);
        if suspended_for >= MIN_STEP {
            metrics.totals.suspends.add(1);
            let seconds = suspended_for.as_secs_f64();
            info!(seconds, "machine was suspended; that time counts against leases and promises");
        }
    }
}

#[cfg(test)]
mod tests;
