//! Quotes text for a unit file.
//!
//! See systemd.syntax(7) for quoting, systemd.unit(5) for `%` and systemd.service(5) for `$`.

use ringrift_client::environment_file;
use std::ffi::OsStr;

/// Returns `word` if systemd considers it valid UTF-8, which excludes Unicode's noncharacters.
pub(super) fn as_text(word: &OsStr) -> Option<&str> {
    environment_file::as_text(word.as_encoded_bytes())
}

/// Protects one word from splitting, unescaping and specifier expansion.
pub(super) fn quote(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:,=@+".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }

    let mut escaped = String::new();
    for c in word.chars() {
        match c {
            '"' | '\\' => escaped.extend(['\\', c]),
            '%' => escaped += "%%",
            _ if c.is_ascii_control() => escaped += &format!("\\x{:02x}", u32::from(c)),
            _ => escaped.push(c),
        }
    }
    format!("\"{escaped}\"")
}

/// Formats words for `ExecStart=`, so that the program receives them unchanged.
pub(super) fn join_arguments(words: &[String]) -> String {
    let quoted: Vec<_> = words.iter().map(|word| quote(&word.replace('$', "$$"))).collect();
    quoted.join(" ")
}

/// Reverses [`join_arguments`]. Returns `None` for any text that it would not have produced.
pub(super) fn split_arguments(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(core::mem::take(&mut word)),
            '%' | '$' => word.push(characters.next()?),
            '\\' => match characters.next()? {
                'x' => {
                    let digits: String = characters.by_ref().take(2).collect();
                    word.push(u8::from_str_radix(&digits, 16).ok()?.into());
                }
                escaped => word.push(escaped),
            },
            _ => word.push(character),
        }
    }
    words.push(word);

    (join_arguments(&words) == text).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arguments_round_trip(words in prop::collection::vec("[a x0é$%;'\"\\\\\n-]{0,6}", 1..5)) {
            prop_assert_eq!(split_arguments(&join_arguments(&words)), Some(words));
        }
    }

    #[test]
    fn variables_and_specifiers_are_not_taken_for_text() {
        for text in ["worker $OPTIONS", "%h/worker", "worker 'a b'"] {
            assert_eq!(split_arguments(text), None, "{text}");
        }
    }
}
