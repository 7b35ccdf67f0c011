//! Parses and formats durations with units, such as `1m 30s`.

use core::time::Duration;
use fundu::{CustomDurationParser, CustomTimeUnit, Multiplier, TimeUnit};

/// 30.44 days.
const MONTH_SECONDS: u32 = 2_630_016;

/// 365.25 days.
const YEAR_SECONDS: u32 = 31_557_600;

const UNITS: [CustomTimeUnit<'_>; 10] = [
    CustomTimeUnit::with_default(TimeUnit::NanoSecond, &["ns", "nsec", "nanos"]),
    CustomTimeUnit::with_default(TimeUnit::MicroSecond, &["us", "µs", "usec"]),
    CustomTimeUnit::with_default(TimeUnit::MilliSecond, &["ms", "msec", "millis"]),
    CustomTimeUnit::with_default(TimeUnit::Second, &["s", "sec", "secs", "second", "seconds"]),
    CustomTimeUnit::with_default(TimeUnit::Minute, &["m", "min", "mins", "minute", "minutes"]),
    CustomTimeUnit::with_default(TimeUnit::Hour, &["h", "hr", "hrs", "hour", "hours"]),
    CustomTimeUnit::with_default(TimeUnit::Day, &["d", "day", "days"]),
    CustomTimeUnit::with_default(TimeUnit::Week, &["w", "wk", "wks", "week", "weeks"]),
    // The library's own month is a twelfth of a year.
    CustomTimeUnit::new(TimeUnit::Day, &["M", "month", "months"], Some(Multiplier(3044, -2))),
    CustomTimeUnit::with_default(TimeUnit::Year, &["y", "yr", "yrs", "year", "years"]),
];

/// The limits on a duration's text. Together they keep its value from overflowing.
const MAX_BYTES: usize = 63;
const MAX_DIGITS: usize = 9;

/// Parses a sum of numbers, each of which has a unit. The terms are split here, because the library
/// would take the `30` of `1h30` for seconds.
pub(super) fn parse_with_units(text: &str) -> Option<Duration> {
    if text.len() > MAX_BYTES {
        return None;
    }

    let parser = CustomDurationParser::with_time_units(&UNITS);
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = tail.strip_suffix(rest)?;

        // Spaces may group the digits, as in `1 500 ms`.
        total += parse_term(&parser, &number.replace(char::is_whitespace, ""), unit)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// Parses an unsigned decimal number of units. A fraction must come to whole nanoseconds, or to whole
/// seconds for hours and longer units.
fn parse_term(parser: &CustomDurationParser<'_>, number: &str, unit: &str) -> Option<Duration> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if !is_short_number(whole) || !is_short_number(fraction) {
        return None;
    }

    let (time_unit, _) = parser.get_time_unit_by_id(unit)?;
    let duration = Duration::try_from(parser.parse(&format!("{number}{unit}")).ok()?).ok()?;
    let decimals = fraction.trim_end_matches('0').len();
    let is_whole = match time_unit {
        TimeUnit::NanoSecond => whole == number,
        TimeUnit::MicroSecond => decimals <= 3,
        TimeUnit::MilliSecond => decimals <= 6,
        TimeUnit::Second | TimeUnit::Minute => true,
        _ => duration.subsec_nanos() == 0,
    };
    is_whole.then_some(duration)
}

fn is_short_number(text: &str) -> bool {
    (1..=MAX_DIGITS).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Formats a duration exactly, as in the file: `15s`, `250ms`, `1m 30s`, `2days`.
pub fn format_duration(duration: Duration) -> String {
    let mut terms = Vec::new();
    let mut rest = duration.as_nanos();
    for (length, singular, plural) in [
        (Duration::from_secs(YEAR_SECONDS.into()), "year", "years"),
        (Duration::from_secs(MONTH_SECONDS.into()), "month", "months"),
        (Duration::from_hours(24), "day", "days"),
        (Duration::from_hours(1), "h", "h"),
        (Duration::from_mins(1), "m", "m"),
        (Duration::from_secs(1), "s", "s"),
        (Duration::from_millis(1), "ms", "ms"),
        (Duration::from_micros(1), "us", "us"),
        (Duration::from_nanos(1), "ns", "ns"),
    ] {
        match rest / length.as_nanos() {
            0 => {}
            1 => terms.push(format!("1{singular}")),
            count => terms.push(format!("{count}{plural}")),
        }
        rest %= length.as_nanos();
    }

    if terms.is_empty() { "0s".to_owned() } else { terms.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn every_unit_keeps_its_length() {
        for (names, nanos) in [
            ("ns nsec nanos", 1),
            ("us µs usec", 1_000),
            ("ms msec millis", 1_000_000),
            ("s sec secs second seconds", SECOND),
            ("m min mins minute minutes", 60 * SECOND),
            ("h hr hrs hour hours", 3_600 * SECOND),
            ("d day days", 86_400 * SECOND),
            ("w wk wks week weeks", 604_800 * SECOND),
            ("M month months", 2_630_016 * SECOND),
            ("y yr yrs year years", 31_557_600 * SECOND),
        ] {
            for name in names.split(' ') {
                let parsed = parse_with_units(&format!("3{name}"));
                assert_eq!(parsed, Some(Duration::from_nanos(3 * nanos)), "{name}");
            }
        }
    }

    #[test]
    fn terms_are_added() {
        for (text, millis) in [
            ("1h30m", 5_400_000),
            ("30s 1m", 90_000),
            ("1s1s", 2_000),
            (" 2 min\u{a0}5 s ", 125_000),
            ("10 000 ms", 10_000),
            ("1.5d", 129_600_000),
            ("0.5M", 1_315_008_000),
            ("0.01m", 600),
            ("007s", 7_000),
        ] {
            assert_eq!(parse_with_units(text), Some(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_inexact_spellings_are_rejected() {
        let missing_parts = ["", "1h30", "1h 30", "h", "1h m", ".5s", "1.s", "1.2.3s"];
        let other_notations = ["+1s", "-0s", "1m+1s", "1e3s", "inf", "1m,1s", "1m and 1s"];
        let inexact = ["1.5ns", "0.0001us", "0.0000001ms", "1.333h", "0.1M"];
        for text in missing_parts.iter().chain(&other_notations).chain(&inexact) {
            assert_eq!(parse_with_units(text), None, "{text}");
        }
    }

    #[test]
    fn longest_duration_does_not_overflow() {
        let years = Duration::from_secs(YEAR_SECONDS.into()) * 999_999_999;
        assert_eq!(parse_with_units(&"999999999y".repeat(6)), Some(years * 6));
        assert_eq!(parse_with_units(&"999999999y".repeat(7)), None);
        assert_eq!(parse_with_units("1000000000y"), None);
    }

    #[test]
    fn formatted_duration_parses_back() {
        for (nanos, text) in [
            (0, "0s"),
            (250_000_000, "250ms"),
            (1_002_003, "1ms 2us 3ns"),
            (90 * SECOND, "1m 30s"),
            (90_000 * SECOND, "1day 1h"),
            (604_800 * SECOND, "7days"),
            (36_817_632 * SECOND, "1year 2months"),
        ] {
            let duration = Duration::from_nanos(nanos);
            assert_eq!(format_duration(duration), text);
            assert_eq!(parse_with_units(text), Some(duration));
        }
    }
}
