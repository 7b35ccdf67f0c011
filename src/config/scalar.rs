//! Lenient parsing of scalar values from files, environment variables and options.
//!
//! Unambiguous spellings are accepted: a number may be quoted, and `yes` is true. Spellings that
//! programs interpret differently, such as `010`, are rejected with an explanation.

use core::net::Ipv6Addr;
use core::time::Duration;
use hyper::Uri;
use ringrift_client::text::INVISIBLE_CHARS;
pub use ringrift_client::text::{strip_quotes, trimmed};

use super::DEFAULT_PORT;
use super::duration::parse_with_units;

/// Finds the first invisible character, and returns its index and its name with its code point.
#[must_use]
pub fn find_invisible(text: &str) -> Option<(usize, String)> {
    text.chars().enumerate().find_map(|(index, character)| {
        let (_, name) = INVISIBLE_CHARS.iter().find(|(invisible, _)| *invisible == character)?;
        Some((index, format!("{name} (U+{:04X})", u32::from(character))))
    })
}

/// Prepares user input for a message: escapes invisible characters and truncates it to 100
/// characters.
#[must_use]
pub fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars().take(100) {
        if c.is_control() || INVISIBLE_CHARS.iter().any(|(invisible, _)| *invisible == c) {
            escaped.push_str(&format!("<U+{:04X}>", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }

    if text.chars().nth(100).is_some() {
        escaped.push_str("...");
    }
    escaped
}

/// Parses a boolean in any common spelling, such as `yes`, `off` or `1`.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match strip_quotes(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Some(true),
        "false" | "no" | "off" | "n" | "0" => Some(false),
        _ => None,
    }
}

/// Parses an integer. A zero fraction is accepted, since spreadsheets export 15 as `15.0`.
///
/// # Errors
/// The text is not an integer, or has a leading zero.
pub fn parse_integer(text: &str) -> Result<i128, String> {
    let text = strip_quotes(text);
    let whole = match text.split_once('.') {
        Some((whole, zeros)) if !zeros.is_empty() && zeros.bytes().all(|byte| byte == b'0') => {
            whole
        }
        _ => text,
    };

    let digits = whole.trim_start_matches(['-', '+']);
    if digits.len() > 1 && digits.starts_with('0') && is_digits(digits) {
        return Err(format!("`{text}` has a leading zero, which some programs read as octal"));
    }

    whole.parse().map_err(|_| format!("`{}` is not an integer", escaped(text)))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the explicit port of a URL, if it has one.
///
/// # Errors
/// The port is invalid. [`Uri`] itself would silently fall back to the default port.
pub fn port_of(url: &Uri) -> Result<Option<u16>, String> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let host = url.host().unwrap_or_default();
    let explicit = authority.rsplit_once(host).and_then(|(_, rest)| rest.strip_prefix(':'));
    match explicit {
        None | Some("") => Ok(None),
        Some(text) => match text.parse::<u16>() {
            Ok(0) | Err(_) => Err(format!("`{text}` is not a valid port")),
            Ok(port) => Ok(Some(port)),
        },
    }
}

/// Parses a node's endpoint: `http://host:8770`, `host:8770` or `host`. Returns the URL and the
/// effective port.
///
/// # Errors
/// The text is not a valid `http://` URL or host.
pub fn node_url(text: &str) -> Result<(Uri, u16), String> {
    let text = strip_quotes(text);
    let full = match text.parse::<Ipv6Addr>() {
        Ok(ip) => format!("http://[{ip}]"),
        Err(_) if text.contains("://") => text.to_owned(),
        Err(_) => format!("http://{text}"),
    };
    let url: Uri = full.parse().map_err(|error| format!("{error}"))?;

    if url.scheme_str() != Some("http") {
        return Err("only http:// is supported".to_owned());
    }
    if url.host().is_none_or(str::is_empty) {
        return Err("the host is missing".to_owned());
    }

    let port = port_of(&url)?.unwrap_or(DEFAULT_PORT);
    Ok((url, port))
}

/// Explains the only unit of a duration whose case matters.
pub const MONTHS_HINT: &str = "`M` means months; write `m` for minutes";

/// Parses a duration in seconds or with units, such as `1m 30s`. Units may be in any case, except
/// that `M` means months.
///
/// # Errors
/// The text is not a duration, or is out of range.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = strip_quotes(text);
    if let Ok(seconds) = text.parse::<i128>() {
        return u64::try_from(seconds)
            .map(Duration::from_secs)
            .map_err(|_| format!("{text} seconds is out of range"));
    }

    if has_month_symbol(text) {
        // Beside other capitals, as in `1H30M`, it was more likely meant as minutes.
        return parse_with_units(text)
            .ok_or_else(|| format!("`{}` is not a duration: {MONTHS_HINT}", escaped(text)));
    }

    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let with_units = if is_number { format!("{text}s") } else { text.to_ascii_lowercase() };
    parse_with_units(&with_units).ok_or_else(|| format!("`{}` is not a duration", escaped(text)))
}

/// Returns whether a duration has the unit `M`, which is easily mistaken for minutes.
#[must_use]
pub fn has_month_symbol(text: &str) -> bool {
    text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
}

/// Parses a ratio such as `1%`, `0.5 %` or `500ppm` into parts per million.
///
/// # Errors
/// The text is not a ratio, or has no unit.
pub fn ratio_ppm(text: &str) -> Result<u32, String> {
    let text = strip_quotes(text);
    match parse_ratio(text) {
        Some(ppm) => Ok(ppm),
        None if text.parse::<f64>().is_ok() => Err("the unit is missing".to_owned()),
        None => Err(format!("`{}` is not a ratio", escaped(text))),
    }
}

fn parse_ratio(text: &str) -> Option<u32> {
    if let Some(ppm) = text.to_ascii_lowercase().strip_suffix("ppm") {
        return ppm.trim_end().parse().ok();
    }

    let percent = text.strip_suffix('%')?.trim_end();
    let (whole, fraction) = percent.split_once('.').unwrap_or((percent, "0"));
    if !is_digits(whole) || !is_digits(fraction) || fraction.len() > 4 {
        return None;
    }

    let fraction = format!("{fraction:0<4}").parse::<u32>().ok()?;
    whole.parse::<u32>().ok()?.checked_mul(10_000)?.checked_add(fraction)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_and_quotes_are_stripped() {
        for input in ["bern", " bern\r\n", "\"bern\"", "'bern' ", "\u{a0}bern\u{200b}", "“bern”"]
        {
            assert_eq!(strip_quotes(input), "bern", "{input:?}");
        }
        assert_eq!(strip_quotes("\"a\" and \"b\""), "\"a\" and \"b\"");
        assert_eq!(
            [strip_quotes("\""), strip_quotes("\"\""), strip_quotes("it's")],
            ["\"", "", "it's"]
        );
    }

    #[test]
    fn invisible_characters_are_named() {
        assert_eq!(find_invisible("a\u{a0}b"), Some((1, "no-break space (U+00A0)".to_owned())));
        assert_eq!(find_invisible("a b"), None);
        assert_eq!(escaped("a\u{200b}b\u{7}"), "a<U+200B>b<U+0007>");
        assert_eq!(escaped(&"x".repeat(101)).len(), 103);
    }

    #[test]
    fn boolean_spellings() {
        for (input, choice) in [("yes", true), ("True", true), ("'off'", false), ("0", false)] {
            assert_eq!(parse_bool(input), Some(choice), "{input}");
        }
        assert_eq!(parse_bool("maybe"), None);
    }

    #[test]
    fn integer_spellings() {
        for input in ["15", "'15'", "15.0", "+15", " 15 "] {
            assert_eq!(parse_integer(input), Ok(15), "{input}");
        }
        assert_eq!(parse_integer("-5"), Ok(-5));
        for invalid in ["", "1.5", "800O", "1e3", "1,000", "0x1F", "--1", "15."] {
            assert!(parse_integer(invalid).is_err(), "{invalid}");
        }
        assert!(parse_integer("010").unwrap_err().contains("leading zero"));
        assert_eq!(parse_integer("0"), Ok(0));
    }

    #[test]
    fn invalid_port_is_rejected() {
        let port = |url: &str| port_of(&url.parse().unwrap());
        assert_eq!(port("http://a:8000/x"), Ok(Some(8_000)));
        assert_eq!(
            [port("http://a/"), port("http://a:/"), port("http://[::1]")],
            [Ok(None), Ok(None), Ok(None)]
        );
        for invalid in ["http://127.0.0.1:800O/health", "http://a:0/", "http://a:70000/"] {
            assert!(port(invalid).unwrap_err().contains("not a valid port"), "{invalid}");
        }
    }

    #[test]
    fn duration_spellings() {
        for (input, ms) in [
            ("15", 15_000),
            ("'20'", 20_000),
            ("15.0", 15_000),
            ("0.5", 500),
            ("250ms", 250),
            ("1.5s", 1_500),
            ("1m 30s", 90_000),
            ("30S", 30_000),
            ("250MS", 250),
            ("1H 10Min", 4_200_000),
            ("1M", 2_630_016_000),
            ("1 Month", 2_630_016_000),
        ] {
            assert_eq!(parse_duration(input), Ok(Duration::from_millis(ms)), "{input}");
        }
        for bad in ["18446744073709551615s1000ms", "", "-3s", "3 parsecs", "s", "1s ago", "."] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        assert!(parse_duration("-1").unwrap_err().contains("out of range"));
        assert!(parse_duration("1H30M").unwrap_err().contains(MONTHS_HINT));
    }

    #[test]
    fn ratio_requires_unit() {
        assert_eq!(ratio_ppm("1%"), Ok(10_000));
        assert_eq!(ratio_ppm("0.05 %"), Ok(500));
        assert_eq!([ratio_ppm("500ppm"), ratio_ppm("500 PPM")], [Ok(500), Ok(500)]);
        for bad in ["1", "", "%", "-1%", "1.%", ".5%", "0.00001%", "99999999999%", "+1%"] {
            assert!(ratio_ppm(bad).is_err(), "{bad}");
        }
    }
}
