//! The slots of cron and anacron. Times count from the Unix epoch.

use core::time::Duration;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use procfs::process::Process;
use std::ffi::OsStr;
use std::time::UNIX_EPOCH;

use super::MAX_SCRIPT_AGE;
use crate::system::clock::{Clock as _, SystemClock};

/// How long cron may take to start its `@reboot` jobs.
const STARTUP_TIME: Duration = Duration::from_secs(5);

/// The kernel rounds a start time down, and some versions of cron fork right on the minute.
const ROUNDING: Duration = Duration::from_millis(500);

/// Returns the minute for which cron has forked a job.
pub(super) fn minute(daemon_started: Duration, forked: Duration) -> Option<Duration> {
    minute_at(SystemClock.unix(), daemon_started, forked)
}

fn minute_at(now: Duration, daemon_started: Duration, forked: Duration) -> Option<Duration> {
    let minute = Duration::from_mins((forked + ROUNDING).as_secs() / 60);
    // An `@reboot` job has no slot, and often starts a daemon.
    let may_be_at_reboot = minute < daemon_started + STARTUP_TIME;
    if may_be_at_reboot || now >= forked + MAX_SCRIPT_AGE {
        return None;
    }
    Some(minute)
}

/// Returns the start of the day whose jobs the anacron with this PID runs.
pub(super) fn anacron_midnight(pid: i32, started: Duration) -> Option<Duration> {
    let anacron = Process::new(pid).ok()?;
    if anacron.cmdline().ok()?.iter().any(|argument| is_force_option(argument)) {
        return None;
    }

    // In a script's own time zone, two of anacron's days could fall on one date.
    let variable = anacron.environ().ok()?.remove(OsStr::new("TZ"));
    let zone = TimeZone::try_system_with_tz_env(variable.as_deref().map(OsStr::as_encoded_bytes));
    start_of_day(started, zone.ok()?)
}

/// `anacron -f` asks to run the day's jobs again.
fn is_force_option(argument: &str) -> bool {
    argument.starts_with('-') && argument.contains('f')
}

fn start_of_day(time: Duration, zone: TimeZone) -> Option<Duration> {
    let local = Timestamp::try_from(UNIX_EPOCH + time).ok()?.to_zoned_datetime(zone);
    local.start_of_day().ok()?.timestamp().as_duration().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_of_cron_is_the_minute_of_the_fork() {
        for (now, daemon_started, forked, expected) in [
            (650.0, 100.0, 601.0, Some(600)),
            (650.0, 100.0, 599.99, Some(600)),
            (7_800.0, 100.0, 601.0, Some(600)),
            (7_801.0, 100.0, 601.0, None),
            // `@reboot`: at once, on a slow machine, and across the start of a minute.
            (650.0, 610.0, 610.1, None),
            (650.0, 610.0, 640.0, None),
            (650.0, 599.0, 601.0, None),
        ] {
            let [now, daemon_started, forked] =
                [now, daemon_started, forked].map(Duration::from_secs_f64);
            let slot = minute_at(now, daemon_started, forked);
            assert_eq!(slot, expected.map(Duration::from_secs), "{daemon_started:?} {forked:?}");
        }
    }

    #[test]
    fn day_starts_at_one_if_daylight_saving_time_skips_midnight() {
        let unix = |text: &str| text.parse::<Timestamp>().unwrap().as_duration().unsigned_abs();
        let havana = TimeZone::posix("CST5CDT,M3.2.0/0,M11.1.0/1").unwrap();
        for (time, expected) in [
            ("2027-03-13T23:59-05:00", "2027-03-13T00:00-05:00"),
            ("2027-03-14T07:30-04:00", "2027-03-14T01:00-04:00"),
        ] {
            assert_eq!(start_of_day(unix(time), havana.clone()), Some(unix(expected)));
        }
    }
}
