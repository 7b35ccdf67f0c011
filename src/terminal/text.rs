//! Text formatting for terminal output: durations, timestamps, line wrapping, and sanitizing
//! untrusted strings.

use core::time::Duration;
use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_proto::time::format_duration;
use serde_json::Value;

/// The terminal width that output is formatted for.
pub const COLUMNS: usize = 80;

/// The width of the label column in a summary.
pub const INDENT: usize = 10;

/// Formats one entry of a summary: a label, followed by wrapped text.
pub fn line(label: &str, text: &str) -> String {
    format!("{label:INDENT$}{}\n", wrap(text, INDENT))
}

/// Removes control characters, so that untrusted text cannot inject terminal escape sequences.
pub fn sanitize(text: &str) -> String {
    text.chars().filter(|char| !char.is_control()).collect()
}

/// Applies [`sanitize`] to every string in `value`, including object keys.
pub fn sanitize_json(value: Value) -> Value {
    match value {
        Value::String(text) => sanitize(&text).into(),
        Value::Array(items) => items.into_iter().map(sanitize_json).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(key, value)| (sanitize(&key), sanitize_json(value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

/// Wraps text that starts in column `indent` to [`COLUMNS`], and indents continuation lines to
/// match.
///
/// Text in backticks is never split, so that commands can be copied.
pub fn wrap(text: &str, indent: usize) -> String {
    let mut words: Vec<String> = Vec::new();
    let mut is_command = false;
    for word in text.split(' ') {
        if is_command && let Some(command) = words.last_mut() {
            *command += &format!(" {word}");
        } else {
            words.push(word.to_owned());
        }
        is_command ^= word.matches('`').count() % 2 == 1;
    }

    let mut out = String::new();
    let mut column = indent;
    for word in words {
        let length = word.chars().count();
        if column > indent && column + 1 + length > COLUMNS {
            out += &format!("\n{:indent$}", "");
            column = indent;
        } else if column > indent {
            out.push(' ');
            column += 1;
        }
        out += &word;
        column += length;
    }
    out
}

/// Formats `value`, or returns `-` for `None`.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| String::from("-"), |value| value.to_string())
}

/// Formats a duration in seconds, as in `0.31 s`, `42 s` or `3 min 12 s`.
pub fn seconds(seconds: f64) -> String {
    format_duration(Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or_default())
}

/// Formats a duration in milliseconds, as in `4.8 ms` or `82 ms`.
pub fn millis(millis: f64) -> String {
    if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
}

/// Shortens an RFC 3339 timestamp to whole seconds, and drops the date if it matches `today`. It
/// also drops the zone, so the caller must label the result as UTC.
pub fn short_time(text: &str, today: &str) -> String {
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let time = time.get(..8).unwrap_or(time);
    if today.starts_with(date) { time.to_owned() } else { format!("{date} {time}") }
}

/// Describes the effect of `election.lease_memory`, whose value is `memory`.
pub fn describe_lease_memory(memory: &str, reason: &str) -> String {
    let period = if memory == LeaseMemory::Short.as_str() { "a minute" } else { "10 to 20 days" };
    format!("are remembered for {period} (`lease_memory: {memory}`), because {reason}")
}

/// Quotes a word for a command that the user may paste into a shell.
pub fn shell_quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-=:,@".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn control_characters_are_removed_from_json() {
        let response = json!({ "a\u{1b}[2J": ["b\n", { "c": "d\u{7}" }], "e": 1.5 });
        assert_eq!(sanitize_json(response), json!({ "a[2J": ["b", { "c": "d" }], "e": 1.5 }));
    }

    #[test]
    fn wrapping_keeps_commands_intact() {
        let text = "there is no cluster yet: waiting for c. To start without it, run `ringrift-p2p voters \
                    init --missing c`";
        let lines = "there is no cluster yet: waiting for c. To start without it, run\n  \
                     `ringrift-p2p voters init --missing c`";
        assert_eq!(wrap(text, 2), lines);
        assert_eq!(wrap("short", 9), "short");
    }

    #[test]
    fn todays_date_is_omitted() {
        let at = "2026-01-02T03:04:05.6Z";
        assert_eq!(short_time(at, "2026-01-02T09:00:00Z"), "03:04:05");
        assert_eq!(short_time(at, "2026-01-03T09:00:00Z"), "2026-01-02 03:04:05");
        assert_eq!(short_time("then", ""), "then ");
    }
}
