//! Formats configuration values as YAML.

use core::time::Duration;
use serde_json::{Map, Value, json};
use std::path::PathBuf;

use super::duration::format_duration;

/// Serializes a value for the configuration file. `None` means that the key is omitted.
pub(super) trait ToValue {
    fn to_value(&self) -> Option<Value>;
}

impl<T: ToValue> ToValue for Option<T> {
    fn to_value(&self) -> Option<Value> {
        self.as_ref().and_then(T::to_value)
    }
}

impl ToValue for Duration {
    fn to_value(&self) -> Option<Value> {
        Some(format_duration(*self).into())
    }
}

macro_rules! impl_to_value {
    ($($Type:ty),*) => {$(
        impl ToValue for $Type {
            fn to_value(&self) -> Option<Value> {
                Some(json!(self))
            }
        }
    )*};
}

impl_to_value!(bool, i8, u16, u32, usize, String, PathBuf, Vec<String>);

/// Collects the keys that have a value.
pub(super) fn collect_present(
    keys: impl IntoIterator<Item = (&'static str, Option<Value>)>,
) -> Map<String, Value> {
    keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

/// Writes a mapping in block style.
pub(super) fn write_mapping(text: &mut String, group: &Map<String, Value>, depth: usize) {
    for (key, value) in group {
        text.push_str(&format!("{:1$}{2}:", "", 2 * depth, inline(&json!(key))));
        match value {
            Value::Object(inner) if !inner.is_empty() => {
                text.push('\n');
                write_mapping(text, inner, depth + 1);
            }
            value => text.push_str(&format!(" {}\n", inline(value))),
        }
    }
}

/// Formats a value in flow style: as JSON, which is valid YAML, but without unnecessary quotes.
pub fn inline(value: &Value) -> String {
    match value {
        Value::Array(list) => {
            format!("[{}]", list.iter().map(inline).collect::<Vec<_>>().join(", "))
        }
        Value::String(text) if is_plain(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Returns whether every YAML parser reads `text` as a string without quotes. YAML 1.1 is still
/// common, and reads `no` as false, `010` as 8 and `2026-12-22` as a date.
fn is_plain(text: &str) -> bool {
    const RESERVED_WORDS: [&str; 10] =
        ["true", "false", "yes", "no", "on", "off", "y", "n", "null", "nan"];

    if !text.split(' ').all(is_plain_word) {
        return false;
    }

    match text.bytes().next() {
        // An IP address, or a number with a unit. Letters that occur in hexadecimal, octal or
        // exponent notation do not count as units.
        Some(b'0'..=b'9') => {
            let has_unit =
                text.bytes().any(|byte| matches!(byte, b'g'..=b'n' | b'p'..=b'w' | b'y'..=b'z'));
            text.matches('.').count() > 1 || has_unit
        }
        Some(b'/') => true,
        Some(first) => {
            first.is_ascii_alphabetic()
                && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str())
        }
        None => false,
    }
}

fn is_plain_word(word: &str) -> bool {
    !word.is_empty()
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_strings_are_quoted() {
        for text in [
            "no",
            "Yes",
            "on",
            "OFF",
            "y",
            "N",
            "true",
            "Null",
            "~",
            "",
            "010",
            "0x1F",
            "0o17",
            "0b11",
            "1e3",
            "1.5",
            ".5",
            "1_000",
            "685_230.15",
            "12",
            "-0",
            "+7",
            "1:30",
            "2026-12-22",
            ".inf",
            "<<",
            "=",
            "a: b",
        ] {
            assert!(!is_plain(text), "{text}");
        }
        for text in ["nodes", "10.0.0.1", "15s", "1m 30s", "500ppm", "/etc/keys", "H100 80GB", "x1"]
        {
            assert!(is_plain(text), "{text}");
        }
    }
}
