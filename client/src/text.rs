//! Decodes user-written text.
//!
//! Every file and request body that a person may have written is read through this module.
//!
//! 1. Text is UTF-8, unless a byte order mark identifies it as UTF-16.
//! 2. Invalid bytes become [`REPLACEMENT`]. They are harmless in a comment, and callers reject a
//!    value that contains one.

use encoding_rs::UTF_8;
use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Replaces bytes that could not be decoded.
pub const REPLACEMENT: char = char::REPLACEMENT_CHARACTER;

/// Invisible and space-like characters that are often pasted from web pages and word processors,
/// with their names.
pub const INVISIBLE_CHARS: [(char, &str); 13] = [
    ('\u{a0}', "no-break space"),
    ('\u{ad}', "soft hyphen"),
    ('\u{2003}', "em space"),
    ('\u{2007}', "figure space"),
    ('\u{2009}', "thin space"),
    ('\u{200b}', "zero-width space"),
    ('\u{200c}', "zero-width non-joiner"),
    ('\u{200d}', "zero-width joiner"),
    ('\u{200e}', "left-to-right mark"),
    ('\u{202f}', "narrow no-break space"),
    ('\u{2060}', "word joiner"),
    ('\u{3000}', "ideographic space"),
    ('\u{feff}', "byte order mark"),
];

/// Matching pairs of quotes, including typographic ones.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('“', '”'), ('„', '“'), ('‘', '’')];

/// Decodes `bytes`, replacing invalid sequences and removing any byte order mark.
///
/// # Errors
/// Fails if the text contains a NUL character, which is how an unsupported encoding shows.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let (text, _, _) = UTF_8.decode(bytes);
    if text.contains('\0') {
        return Err(
            "it contains NUL bytes, so it may be UTF-32, or UTF-16 without a byte order mark; \
                    use UTF-8",
        );
    }
    Ok(text)
}

/// Like [`decode`], for input such as a request body, in which every character matters.
///
/// # Errors
/// Fails if the input contains a NUL character or an invalid sequence.
pub fn decode_strict(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let text = decode(bytes)?;
    let is_damaged = text.contains(REPLACEMENT) && core::str::from_utf8(bytes).is_err();
    if is_damaged { Err("it contains an invalid character; use UTF-8") } else { Ok(text) }
}

/// Reads and decodes a file.
///
/// # Errors
/// Fails if the file cannot be read or decoded, or is longer than `max_bytes`.
pub fn read(path: &Path, max_bytes: u64) -> io::Result<String> {
    read_file(&File::open(path)?, max_bytes)
}

/// Like [`read`], for a file that is already open.
///
/// # Errors
/// See [`read`].
pub fn read_file(file: &File, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is longer than {max_bytes} bytes"),
        ));
    }

    let text = decode(&bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
    Ok(text.into_owned())
}

/// Returns the trimmed lines of `text` with their 1-based numbers, skipping empty lines and `#`
/// comments.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // Classic Mac OS ends lines with a bare CR.
    let end = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(end).map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the only line that is neither empty nor a comment, or else the whole trimmed text.
#[must_use]
pub fn only_line(text: &str) -> &str {
    let mut lines = lines(text);
    match (lines.next(), lines.next()) {
        (Some((_, line)), None) => line,
        _ => text.trim(),
    }
}

/// Strips whitespace and invisible characters from both ends.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| {
        c.is_whitespace() || INVISIBLE_CHARS.iter().any(|(invisible, _)| *invisible == c)
    })
}

/// Strips surrounding whitespace and quotes, which environment files and pasted text often have.
#[must_use]
pub fn strip_quotes(text: &str) -> &str {
    let text = trimmed(text);
    for (open, close) in QUOTES {
        if let Some(rest) = text.strip_prefix(open)
            && let Some(inner) = rest.strip_suffix(close)
            && !inner.contains(close)
        {
            return trimmed(inner);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "cluster: Zürich 🙂\r\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    fn utf32(text: &str, unit: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().flat_map(|c| unit(c.into())).collect()
    }

    #[test]
    fn decodes_utf8_and_marked_utf16() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
            assert_eq!(decode_strict(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn unsupported_encoding_is_named() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            utf32(TEXT, u32::to_le_bytes),
            utf32(&marked, u32::to_le_bytes),
            utf32(&marked, u32::to_be_bytes),
        ] {
            let error = decode(&bytes).unwrap_err();
            assert!(error.contains("UTF-16") && error.contains("UTF-32"), "{bytes:?}");
        }
    }

    #[test]
    fn replaces_invalid_sequences_in_place() {
        assert_eq!(decode(b"# Z\xfcrich\nbern").unwrap(), "# Z\u{fffd}rich\nbern");
        assert!(
            decode_strict(b"Z\xfcrich").is_err() && decode_strict("\u{fffd}".as_bytes()).is_ok()
        );
        assert_eq!(decode(b"\xff\xfeb\0e\0r\0n").unwrap(), "ber\u{fffd}", "truncated");
        assert_eq!(decode(b"\xff\xfe\0\xd8b\0").unwrap(), "\u{fffd}b", "lone surrogate");
    }

    #[test]
    fn read_enforces_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "12345").unwrap();
        assert_eq!(read(&path, 5).unwrap(), "12345");
        assert!(read(&path, 4).unwrap_err().to_string().contains("longer than 4 bytes"));
    }

    #[test]
    fn skips_comments_and_empty_lines() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["# the name", "", "  bern  ", "end", ""].join(end);
            assert_eq!(lines(&text).collect::<Vec<_>>(), [(3, "bern"), (4, "end")], "{end:?}");
        }
        assert_eq!(only_line("# the name\nbern\n"), "bern");
        assert_eq!([only_line("a\nb\n"), only_line("#a"), only_line("\n")], ["a\nb", "#a", ""]);
    }
}
