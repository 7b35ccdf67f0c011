//! Evaluates a timer's `OnCalendar=` with `systemd-analyze`. Times count from the Unix epoch.

use core::time::Duration;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use std::collections::BTreeSet;
use std::process::Command;

use super::Slot;

const MINUTE: Duration = Duration::from_mins(1);

/// How far back to search, in turn, because systemd can only count forward.
const LOOKBACKS: [Duration; 4] = [
    Duration::from_mins(3),
    Duration::from_hours(25),
    Duration::from_hours(32 * 24),
    Duration::from_hours(367 * 24),
];

/// How many times are listed at once.
const PAGE_LENGTH: usize = 64;

/// Returns the last time of any of these calendars, up to `end`. `run` returns a command's output.
pub(super) fn last_slot(
    calendars: &[&str],
    end: Duration,
    run: impl Fn(&mut Command) -> Option<String>,
) -> Option<Slot> {
    let list = |start: Duration| {
        let mut times = BTreeSet::new();
        for calendar in calendars {
            times.extend(times_between(calendar, start, end, &run)?);
        }
        Some(times)
    };

    for lookback in LOOKBACKS {
        let start = end.checked_sub(lookback)?;
        let mut times = list(start)?;
        let Some(&at) = times.last() else { continue };

        // Every machine must find the same period, however late its timer has fired.
        let minute_before = at.checked_sub(MINUTE)?;
        if minute_before < start {
            times = list(minute_before)?;
        }
        let previous = times.range(..at).next_back().filter(|&&previous| previous > minute_before);
        return Some(Slot { at, short_period: previous.map(|&previous| at - previous) });
    }
    None
}

/// Returns the times of `calendar` after `start`, up to `end`.
fn times_between(
    calendar: &str,
    mut start: Duration,
    end: Duration,
    run: impl Fn(&mut Command) -> Option<String>,
) -> Option<Vec<Duration>> {
    let mut times = Vec::new();
    loop {
        let mut analyze = Command::new("systemd-analyze");
        // A unit's `TZ` does not apply to its timer.
        analyze.env_remove("TZ").env("SYSTEMD_COLORS", "0");
        analyze.args(["calendar", &format!("--iterations={PAGE_LENGTH}")]);
        analyze.args([&format!("--base-time=@{}", start.as_secs()), "--", calendar]);

        let mut page = parse_listing(&run(&mut analyze)?)?;
        page.retain(|&at| at <= end);
        times.extend(&page);
        match page.last() {
            Some(&last) if page.len() == PAGE_LENGTH && last > start => start = last,
            _ => return Some(times),
        }
    }
}

/// Returns the times in the output of `systemd-analyze calendar`, or `None` if it has failed.
fn parse_listing(output: &str) -> Option<Vec<Duration>> {
    // The lines up to here repeat the expression, which can look like a time.
    let (_, listing) = output.split_once("Next elapse")?;

    // Each local time is followed by a line with the same time in UTC, unless the zone is UTC or GMT all
    // year. A winter in London has both lines.
    let values = listing.lines().filter_map(|line| line.split_once(": "));
    let mut times: Vec<Duration> =
        values.filter_map(|(_, value)| parse_utc(&value.replace("GMT", "UTC"))).collect();
    times.dedup();
    Some(times)
}

/// Parses a time as systemd prints it, such as `Fri 2027-01-08 03:00:00 UTC`.
pub(super) fn parse_utc(text: &str) -> Option<Duration> {
    let time = DateTime::strptime("%a %F %T UTC", text).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()?.as_duration().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    /// 2027-01-08 00:00:00 UTC.
    const MIDNIGHT: u64 = 1_799_366_400;

    /// Stands in for `systemd-analyze`, with a calendar that has these seconds after midnight.
    fn analyze(seconds: &[u64]) -> impl Fn(&mut Command) -> Option<String> {
        move |command| {
            let base =
                command.get_args().find_map(|word| word.to_str()?.strip_prefix("--base-time=@"));
            let base: u64 = base?.parse().ok()?;
            let times = seconds.iter().map(|second| MIDNIGHT + second).filter(|&at| at > base);

            let mut output = "Normalized form: Fri 2027-01-08 00:00:01 UTC\nNext elapse".to_owned();
            for at in times.take(PAGE_LENGTH) {
                let time = Timestamp::from_second(at.cast_signed()).ok()?.strftime("%a %F %T");
                output += &format!(": {time} CET\n(in UTC): {time} UTC\nFrom now: 1h left\nIter.");
            }
            Some(output)
        }
    }

    #[test]
    fn slot_is_the_last_time_with_the_gap_before_it() {
        let every_ten_seconds: Vec<u64> = (0..3_600).step_by(10).collect();
        for (seconds, fired, expected) in [
            (&[10_800, 97_200][..], 10_800, Some((10_800, None))),
            (&[10_800, 97_200], 90_000, Some((10_800, None))),
            (&[10_800], 20_000_000, Some((10_800, None))),
            (&[10_800], 10_799, None),
            (&[0, 60], 61, Some((60, None))),
            (&[0, 25], 26, Some((25, Some(25)))),
            (&[0, 25], 200, Some((25, Some(25)))),
            (&every_ten_seconds, 1_234, Some((1_230, Some(10)))),
            (&every_ten_seconds, 10_000, Some((3_590, Some(10)))),
        ] {
            let slot = last_slot(&["any"], Duration::from_secs(MIDNIGHT + fired), analyze(seconds));
            let expected = expected.map(|(at, period)| Slot {
                at: Duration::from_secs(MIDNIGHT + at),
                short_period: period.map(Duration::from_secs),
            });
            assert_eq!(slot, expected, "fired at {fired}");
        }
    }

    #[test]
    fn time_in_gmt_is_listed_once() {
        let reykjavik = "Next elapse: Fri 2027-01-08 00:00:00 GMT\n";
        let london = format!("{reykjavik}(in UTC): Fri 2027-01-08 00:00:00 UTC\n");
        for listing in [reykjavik, &london] {
            assert_eq!(parse_listing(listing), Some(vec![Duration::from_secs(MIDNIGHT)]));
        }
    }

    #[test]
    fn failure_gives_no_slot() {
        let end = Duration::from_secs(MIDNIGHT);
        assert_eq!(last_slot(&["any"], end, |_| None), None);
        assert_eq!(parse_listing("Failed to parse calendar specification"), None);
        assert_eq!(parse_listing("Next elapse: never"), Some(Vec::new()));
    }
}
