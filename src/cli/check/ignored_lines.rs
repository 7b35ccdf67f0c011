//! Finds the lines of the service's environment file that systemd ignores because they start with
//! `export` or a byte order mark.

use std::fs;

use crate::install::setup::environment_file::PATH;
use crate::install::setup::service::property;

const BYTE_ORDER_MARK: char = '\u{feff}';
const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDINGS: [char; 2] = ['\n', '\r'];

/// An assignment that has no effect. It omits the value, which may be a secret.
#[derive(Debug, PartialEq, Eq)]
struct IgnoredLine<'a> {
    number: usize,
    name: &'a str,
    prefix: Prefix,
}

/// What precedes the name of the variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prefix {
    Export,
    ByteOrderMark,
    Both,
}

/// Returns a warning for each ignored line, unless this user may not read the file.
pub(super) fn warnings() -> Vec<String> {
    let bytes = fs::read(PATH).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines = find(&text);

    // Unless the unit names the file, a start script may source it, and then needs `export`.
    if lines.is_empty() || !property("EnvironmentFiles").contains(&format!("{PATH} (")) {
        return Vec::new();
    }
    lines.iter().map(IgnoredLine::warning).collect()
}

impl<'a> IgnoredLine<'a> {
    /// Examines `key`, the text in front of a line's first `=`.
    fn from_key(number: usize, key: &'a str) -> Option<Self> {
        let key = key.trim_matches(BLANKS);
        let has_mark = key.starts_with(BYTE_ORDER_MARK);
        let key = key.trim_start_matches(BYTE_ORDER_MARK);

        let words: Vec<&str> = key.split_ascii_whitespace().collect();
        let (name, prefix) = match (has_mark, words.as_slice()) {
            (false, ["export", name]) => (*name, Prefix::Export),
            (true, ["export", name]) => (*name, Prefix::Both),
            (true, [name]) => (*name, Prefix::ByteOrderMark),
            _ => return None,
        };
        is_variable_name(name).then_some(Self { number, name, prefix })
    }

    fn warning(&self) -> String {
        let Self { number, name, prefix } = self;
        let prefix = match prefix {
            Prefix::Export => "`export`",
            Prefix::ByteOrderMark => "an invisible byte order mark",
            Prefix::Both => "an invisible byte order mark and `export`",
        };

        // Once the node has the admin token, it rejects renewals and releases from a `lock` that
        // started without it, whereas a node without a token accepts a `lock` that has one.
        format!(
            "systemd ignores {name} in line {number} of {PATH}, because the line starts with \
             {prefix}. To set the variable, replace the line with `{name}=` and the complete, \
             literal value, because systemd does not expand variables or commands. Then restart \
             the services that read this file: any that run `lock` first, and the node last"
        )
    }
}

fn is_variable_name(text: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || char == '_';
    text.chars().all(is_allowed) && !text.starts_with(|char: char| char.is_ascii_digit())
}

fn find(text: &str) -> Vec<IgnoredLine<'_>> {
    let mut ignored = Vec::new();
    let mut rest = text;
    let mut number = 1;
    while !rest.is_empty() {
        let (line, mut next) = rest.split_once(LINE_ENDINGS).unwrap_or((rest, ""));
        let is_comment = line.trim_start_matches(BLANKS).starts_with(['#', ';']);
        if !is_comment && let Some((key, _)) = line.split_once('=') {
            ignored.extend(IgnoredLine::from_key(number, key));
            next = skip_value(&rest[key.len() + 1..]);
        }

        number += rest[..rest.len() - next.len()].matches('\n').count();
        rest = next;
    }
    ignored
}

/// Returns what follows the value at the start of `text`. Quotes and backslashes let a value span
/// lines, as described under `EnvironmentFile=` in systemd.exec(5).
fn skip_value(text: &str) -> &str {
    #[derive(Clone, Copy)]
    enum State {
        /// At the start or after a closing quote, the only places where a quote can open.
        Boundary,
        Unquoted,
        Quoted(char),
    }

    let mut state = State::Boundary;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match (state, char) {
            (State::Quoted(quote), _) if char == quote => state = State::Boundary,
            (State::Quoted('"'), '\\') => _ = chars.next(),
            (State::Quoted(_), _) | (State::Boundary, ' ' | '\t') => {}
            (State::Boundary, '"' | '\'') => state = State::Quoted(char),
            (_, '\n' | '\r') => break,
            (_, '\\') => {
                chars.next();
                state = State::Unquoted;
            }
            _ => state = State::Unquoted,
        }
    }
    chars.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<&str> {
        find(text).iter().map(|line| line.name).collect()
    }

    #[test]
    fn reports_each_line_with_its_number_and_prefix() {
        let text = "\u{feff}A=1\r\n\r\nKEPT='x\ny'\n  export\tB = 2\n\u{feff}export C=3\nexport B=";
        let expected = [
            (1, "A", Prefix::ByteOrderMark),
            (5, "B", Prefix::Export),
            (6, "C", Prefix::Both),
            (7, "B", Prefix::Export),
        ];
        let expected = expected.map(|(number, name, prefix)| IgnoredLine { number, name, prefix });
        assert_eq!(find(text), expected);
    }

    #[test]
    fn accepts_lines_that_lose_no_assignment() {
        for text in [
            "A=1\nexport A",
            "export=1\nexported=1\nA=export B=1",
            "# export A=1\n ;export B=1",
            "\u{feff}# A comment\nA=1",
            "\u{feff}#A=1",
            "\u{feff}\nA=1",
        ] {
            assert_eq!(find(text), [], "{text:?}");
        }
    }

    #[test]
    fn never_takes_part_of_a_value_for_a_name() {
        for text in [
            "A=\"x\nexport secret=\"",
            "A= 'x\nexport secret='",
            "A=\"x\\\"\nexport secret=\"",
            "A='x' \"y\nexport secret=\"",
            "A=x\\\nexport secret=",
            "A='unterminated\nexport secret=",
            "export TOKEN secret=",
            "export TOKEN:secret=",
        ] {
            assert_eq!(find(text), [], "{text:?}");
        }
        assert_eq!(names("export A='x\nexport secret='\nexport B=1"), ["A", "B"]);
    }

    #[test]
    fn finds_the_end_of_a_value() {
        for line in ["A=it's", "A='x\\'", "A=\"x\\\\\"", "A=x\\\\", "A=\\\"", "A=é\\é", "# A='"] {
            assert_eq!(names(&format!("{line}\nexport B=1")), ["B"], "{line}");
        }
    }
}
