//! Converts wall-clock times for printing.
//!
//! A [`Timestamp`] prints as RFC 3339 in UTC: `{:.0}` truncates it to seconds, and `{:.3}` to
//! milliseconds. A client or a damaged file can report any time, so the conversions saturate at the
//! years 1970 and 9999.

use core::time::Duration;
use jiff::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// Converts a reading of the system clock.
pub(crate) fn from_system(time: SystemTime) -> Timestamp {
    from_unix(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Converts the time since the Unix epoch.
pub(crate) fn from_unix(since_epoch: Duration) -> Timestamp {
    Timestamp::UNIX_EPOCH.checked_add(since_epoch).unwrap_or(Timestamp::MAX)
}

/// Converts seconds since the Unix epoch, and drops their fraction.
pub(crate) fn from_unix_seconds(seconds: f64) -> Timestamp {
    from_unix(Duration::from_secs(seconds as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_time_is_truncated_and_padded() {
        let time = from_unix(Duration::new(1_798_761_599, 999_999_999));
        assert_eq!(format!("{time:.0}"), "2026-12-31T23:59:59Z");
        assert_eq!(format!("{time:.3}"), "2026-12-31T23:59:59.999Z");
        assert_eq!(format!("{:.3}", from_unix_seconds(1.9)), "1970-01-01T00:00:01.000Z");
    }

    #[test]
    fn impossible_times_saturate() {
        assert_eq!(from_system(UNIX_EPOCH - Duration::from_secs(1)), Timestamp::UNIX_EPOCH);
        for seconds in [-1.0, f64::NAN] {
            assert_eq!(from_unix_seconds(seconds), Timestamp::UNIX_EPOCH);
        }
        for seconds in [2.6e11, f64::INFINITY] {
            assert_eq!(from_unix_seconds(seconds), Timestamp::MAX);
        }
    }
}
