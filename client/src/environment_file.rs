//! Reads an `EnvironmentFile=` as systemd does.
//!
//! The grammar is that of systemd.exec(5), which differs from a shell's: nothing is expanded,
//! `export` is not understood, and `#` starts a comment only at the start of a line.

use core::ops::RangeInclusive;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The environment file of the node's unit and of the locks' units.
pub const PATH: &str = "/etc/default/ringrift-p2p";

/// The first release of systemd in which a comment always ends with its line.
pub const SINGLE_LINE_COMMENTS: u32 = 254;

const MAX_BYTES: u64 = 4 << 20;

/// A parsed file. It has no `Debug`, because its values may be secrets.
#[derive(Default)]
pub struct EnvironmentFile {
    /// Everything that has the form of an assignment, whether or not systemd accepts it.
    pub assignments: Vec<Assignment>,
    /// Why systemd ignores the whole file, if it does.
    pub rejection: Option<Rejection>,
}

/// A name and its value, which quotes and backslashes may extend over several lines.
pub struct Assignment {
    /// The text in front of the `=`.
    pub name: String,
    /// The value, without its quotes and escapes.
    pub value: String,
    /// The numbers of the first and the last line, counted from 1.
    pub lines: RangeInclusive<usize>,
}

/// The reason why systemd ignores a whole file, with the number of the line that is to blame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The file contains a NUL byte, as UTF-16 does.
    Nul(usize),
    /// The assignment that starts in this line is not valid UTF-8. systemd logs it.
    InvalidText(usize),
}

/// Reads the bytes of an environment file.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns whether `text` can name a variable. systemd logs any other assignment, with its value,
/// and ignores it.
#[must_use]
pub fn is_variable_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && text.starts_with(|c: char| !c.is_ascii_digit())
}

/// Returns `bytes` if systemd considers them valid UTF-8, which excludes Unicode's noncharacters.
#[must_use]
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_noncharacter =
        |c: char| matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe;
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_noncharacter))
}

impl EnvironmentFile {
    /// Parses a file as a current systemd does.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Self {
        Self::parse_as(SINGLE_LINE_COMMENTS, bytes)
    }

    /// Parses a file as this `version` of systemd does.
    #[must_use]
    pub fn parse_as(version: u32, bytes: &[u8]) -> Self {
        let mut file = Self::default();
        let mut input = Input { rest: bytes, line: 1 };
        if let Some(position) = bytes.iter().position(|byte| *byte == 0) {
            let line = bytes[..position].split(|byte| *byte == b'\n').count();
            file.rejection = Some(Rejection::Nul(line));
            return file;
        }

        while let Some(&first) = input.rest.first() {
            if is_space(first) {
                input.next();
            } else if matches!(first, b'#' | b';') {
                input.skip_comment(version < SINGLE_LINE_COMMENTS);
            } else {
                file.read_assignment(&mut input);
            }
        }
        file
    }

    fn read_assignment(&mut self, input: &mut Input<'_>) {
        let first_line = input.line;
        let Some(name) = input.name() else { return };
        let value = input.value();

        if as_text(&name).is_none() || as_text(&value).is_none() {
            self.rejection.get_or_insert(Rejection::InvalidText(first_line));
        }
        self.assignments.push(Assignment {
            name: String::from_utf8_lossy(&name).into_owned(),
            value: String::from_utf8_lossy(&value).into_owned(),
            lines: first_line..=input.line,
        });
    }

    /// Returns the assignments that take effect, in order. A later one overrides an earlier one.
    pub fn accepted(&self) -> impl DoubleEndedIterator<Item = &Assignment> {
        let assignments = if self.rejection.is_none() { self.assignments.as_slice() } else { &[] };
        assignments.iter().filter(|assignment| is_variable_name(&assignment.name))
    }

    /// Returns the value that the file gives to a variable.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        Some(&self.accepted().rfind(|assignment| assignment.name == name)?.value)
    }
}

const fn is_line_ending(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t') || is_line_ending(byte)
}

/// The part of a file that has yet to be parsed.
struct Input<'a> {
    rest: &'a [u8],
    line: usize,
}

impl Input<'_> {
    fn next(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        self.line += usize::from(byte == b'\n');
        Some(byte)
    }

    /// Like [`Self::next`], but stops in front of a line ending.
    fn next_in_line(&mut self) -> Option<u8> {
        if is_line_ending(*self.rest.first()?) { None } else { self.next() }
    }

    fn skip_comment(&mut self, may_continue: bool) {
        while let Some(byte) = self.next_in_line() {
            if byte == b'\\' && may_continue {
                self.next();
            }
        }
    }

    /// Reads up to the first `=` that does not start the line. Returns `None` if there is none.
    fn name(&mut self) -> Option<Vec<u8>> {
        let mut name = vec![self.next()?];
        loop {
            match self.next_in_line()? {
                b'=' => break,
                byte => name.push(byte),
            }
        }
        while name.pop_if(|byte| is_space(*byte)).is_some() {}
        Some(name)
    }

    /// Reads a value. A quote can open only at its start, or after another quoted part.
    fn value(&mut self) -> Vec<u8> {
        let mut value = Vec::new();
        while let Some(&byte) = self.rest.first()
            && !is_line_ending(byte)
        {
            match byte {
                b' ' | b'\t' => _ = self.next(),
                b'\'' | b'"' => self.quoted(&mut value),
                _ => self.unquoted(&mut value),
            }
        }
        value
    }

    /// Reads from an opening quote to the closing one, or else to the end of the file.
    fn quoted(&mut self, value: &mut Vec<u8>) {
        let quote = self.next();
        while let Some(byte) = self.next()
            && Some(byte) != quote
        {
            if byte != b'\\' || quote == Some(b'\'') {
                value.push(byte);
                continue;
            }
            match self.next() {
                Some(escaped @ (b'"' | b'\\' | b'`' | b'$')) => value.push(escaped),
                Some(b'\n') | None => {}
                Some(other) => value.extend([b'\\', other]),
            }
        }
    }

    /// Reads to the end of the line, without any trailing blanks. A backslash continues the line.
    fn unquoted(&mut self, value: &mut Vec<u8>) {
        let mut length = value.len();
        while let Some(byte) = self.next_in_line() {
            if byte == b'\\' {
                value.extend(self.next().filter(|escaped| !is_line_ending(*escaped)));
            } else {
                value.push(byte);
            }
            if !is_space(byte) {
                length = value.len();
            }
        }
        value.truncate(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_follow_the_grammar_of_systemd() {
        for (text, expected) in [
            (" A = x y \t\r\n", Some("x y")),
            ("A=1\nA=", Some("")),
            (r"A=a\\b\ ", Some(r"a\b ")),
            (r"A='a\b'", Some(r"a\b")),
            (r#"A="a\b\"\$""#, Some(r#"a\b"$"#)),
            ("A='a' \"b\"c'd' # e", Some("abc'd' # e")),
            ("A=a\\\nb", Some("ab")),
            ("A='a\nB=b", Some("a\nB=b")),
            ("B=b\\\nA=a", None),
            (" # A=1\n;A=2\nA", None),
            ("export A=1", None),
            ("\u{feff}A=1", None),
        ] {
            assert_eq!(EnvironmentFile::parse(text.as_bytes()).get("A"), expected, "{text:?}");
        }
    }

    #[test]
    fn only_an_assignment_must_be_text() {
        for (bytes, rejection) in [
            (&b"# Z\xfcrich\nA=1"[..], None),
            (b"A=1\nB='\nZ\xfcrich'", Some(Rejection::InvalidText(2))),
            (b"A=1\nB=\xef\xbf\xbe", Some(Rejection::InvalidText(2))),
            (b"A=1\n\n# \0", Some(Rejection::Nul(3))),
        ] {
            let file = EnvironmentFile::parse(bytes);
            assert_eq!(file.rejection, rejection, "{bytes:?}");
            assert_eq!(file.get("A").is_some(), rejection.is_none(), "{bytes:?}");
        }
    }

    #[test]
    fn comment_continues_only_in_an_old_systemd() {
        let value = |version| EnvironmentFile::parse_as(version, b"# a\\\nA=1").get("A").is_some();
        assert_eq!([value(253), value(254)], [false, true]);
    }
}
