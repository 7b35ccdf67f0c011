//! Time types for the protocol, which is given the current time and never reads a clock.
//!
//! The driver supplies instants from `CLOCK_BOOTTIME`, which includes suspend. The simulator
//! supplies virtual time.

use core::fmt;
use core::ops::{Add, Sub};
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// A point in time on this machine's boot clock, in nanoseconds since boot.
///
/// Instants are comparable between processes within one boot, but never between machines. All
/// arithmetic saturates, so values from a peer cannot cause an overflow.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Instant(u64);

impl Instant {
    /// The time of boot.
    pub const ZERO: Self = Self(0);
    /// An instant later than all others.
    pub const NEVER: Self = Self(u64::MAX);

    /// Creates an instant from nanoseconds since boot.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since boot.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if it is not in the past.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time remaining until `later`, or zero if it is not in the future.
    #[must_use]
    pub const fn until(self, later: Self) -> Duration {
        later.since(self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanos_u64(duration)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(nanos_u64(duration)))
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}s", self.0 as f64 / 1e9)
    }
}

/// Converts a duration to whole milliseconds, saturating.
#[must_use]
pub fn millis_u32(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Converts a duration to whole milliseconds, saturating.
#[must_use]
pub fn millis_u64(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a duration to nanoseconds, saturating.
#[must_use]
pub fn nanos_u64(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Shortens `duration` for the worst case of one slow and one fast clock:
/// `duration * (1 - rho) / (1 + rho)`, where `rho` is the drift rate.
#[must_use]
pub fn under_drift(duration: Duration, drift_ppm: u32) -> Duration {
    const MILLION: u128 = 1_000_000;
    let rho = u128::from(drift_ppm).min(MILLION);
    let nanos = duration.as_nanos() * (MILLION - rho) / (MILLION + rho);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Returns the duration that [`under_drift`] shortens to `duration`.
#[must_use]
pub fn before_drift(duration: Duration, drift_ppm: u32) -> Duration {
    const MILLION: u128 = 1_000_000;
    let rho = u128::from(drift_ppm).min(MILLION - 1);
    let nanos = (duration.as_nanos() * (MILLION + rho)).div_ceil(MILLION - rho);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// The time at which a state machine next needs a timeout input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub at: Instant,
    /// The name of the timer, from a fixed set.
    pub reason: &'static str,
}

/// Formats a duration for display: `2.4 ms`, `0.31 s`, `2.4 s`, `42 s`, `3 min 12 s`, `2 h 5 min`,
/// `3 d 4 h`.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = |major: (u64, &str), minor: (u64, &str)| match minor.0 {
        0 => format!("{} {}", major.0, major.1),
        _ => format!("{} {} {} {}", major.0, major.1, minor.0, minor.1),
    };

    match seconds {
        0 if duration < Duration::from_millis(100) => {
            let millis = duration.as_secs_f64() * 1e3;
            if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
        }
        0 => format!("{:.2} s", duration.as_secs_f64()),
        1..10 => format!("{:.1} s", duration.as_secs_f64()),
        10..60 => format!("{seconds} s"),
        60..3_600 => parts((seconds / 60, "min"), (seconds % 60, "s")),
        3_600..86_400 => parts((seconds / 3_600, "h"), (seconds % 3_600 / 60, "min")),
        _ => parts((seconds / 86_400, "d"), (seconds % 86_400 / 3_600, "h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_nanos() -> impl Strategy<Value = u64> {
        prop_oneof![Just(0), Just(1), Just(u64::MAX - 1), Just(u64::MAX), any::<u64>()]
    }

    fn any_duration() -> impl Strategy<Value = Duration> {
        prop_oneof![Just(Duration::MAX), any_nanos().prop_map(Duration::from_nanos)]
    }

    proptest! {
        /// Arithmetic saturates at [`Instant::ZERO`] and [`Instant::NEVER`].
        #[test]
        fn arithmetic_saturates(at in any_nanos(), duration in any_duration()) {
            let instant = Instant::from_nanos(at);
            prop_assert!(instant + duration >= instant && instant - duration <= instant);
            let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
            prop_assert_eq!((instant + duration).as_nanos(), at.saturating_add(nanos));
            prop_assert_eq!((instant - duration).as_nanos(), at.saturating_sub(nanos));
        }

        /// `since` and `until` are symmetric, and one of them is always zero.
        #[test]
        fn since_and_until_are_symmetric(first in any_nanos(), second in any_nanos()) {
            let first = Instant::from_nanos(first);
            let second = Instant::from_nanos(second);
            prop_assert_eq!(first.since(second), second.until(first));
            prop_assert!(first.since(second).is_zero() || first.until(second).is_zero());
            prop_assert_eq!(first.max(second), first.min(second) + first.since(second).max(first.until(second)));
        }
    }

    #[test]
    fn durations_are_formatted_compactly() {
        let formatted = [0.0024, 0.052, 0.314, 2.44, 42.9, 180.0, 192.4, 7_500.0, 273_600.0]
            .map(|seconds| format_duration(Duration::from_secs_f64(seconds)));
        let expected = [
            "2.4 ms",
            "52 ms",
            "0.31 s",
            "2.4 s",
            "42 s",
            "3 min",
            "3 min 12 s",
            "2 h 5 min",
            "3 d 4 h",
        ];
        assert_eq!(formatted, expected);
    }
}
