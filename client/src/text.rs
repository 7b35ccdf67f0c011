//! Decodes user-written text, in whichever encoding an editor saved it.
//!
//! Every file and request body that a person may have written is read through this module.
//!
//! 1. UTF-8, UTF-16 and UTF-32 are detected, with or without a byte order mark.
//! 2. Invalid bytes become [`REPLACEMENT`]. They are harmless in a comment, and callers reject a
//!    value that contains one.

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
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    // Without a byte order mark, rely on the first character being ASCII, as it is in all our
    // inputs.
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [1..=255, 0, 0, 0, ..] => decode_utf32(bytes, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=255, ..] => decode_utf32(bytes, u32::from_be_bytes),
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(&[0xef, 0xbb, 0xbf]).unwrap_or(bytes);
            return String::from_utf8_lossy(bytes);
        }
    };

    text.strip_prefix('\u{feff}').map(ToOwned::to_owned).unwrap_or(text).into()
}

fn decode_utf16(bytes: &[u8], read_unit: fn([u8; 2]) -> u16) -> String {
    // Map a truncated code unit to a lone surrogate, which fails to decode.
    let units = bytes.chunks(2).map(|chunk| <[u8; 2]>::try_from(chunk).map_or(0xdfff, read_unit));
    char::decode_utf16(units).map(|decoded| decoded.unwrap_or(REPLACEMENT)).collect()
}

fn decode_utf32(bytes: &[u8], read_unit: fn([u8; 4]) -> u32) -> String {
    let units = bytes.chunks(4).map(|chunk| <[u8; 4]>::try_from(chunk).map_or(u32::MAX, read_unit));
    units.map(|code| char::from_u32(code).unwrap_or(REPLACEMENT)).collect()
}

/// Like [`decode`], for input such as a request body, in which every character matters.
///
/// # Errors
/// Fails if the input contains an invalid sequence.
pub fn decode_strict(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let text = decode(bytes);
    let is_damaged = text.contains(REPLACEMENT) && core::str::from_utf8(bytes).is_err();
    if is_damaged { Err("it contains an invalid character; use UTF-8") } else { Ok(text) }
}

/// Reads and decodes a file.
///
/// # Errors
/// Fails if the file cannot be read or is longer than `max_bytes`.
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
    Ok(decode(&bytes).into_owned())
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

    #[test]
    fn detects_unicode_encodings() {
        let text = "cluster: Zürich 🙂\n";
        let utf16 = |unit: fn(u16) -> [u8; 2], text: &str| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        let utf32 = |unit: fn(u32) -> [u8; 4], text: &str| -> Vec<u8> {
            text.chars().flat_map(|c| unit(u32::from(c))).collect()
        };
        for marked in [text.to_owned(), format!("\u{feff}{text}")] {
            for bytes in [
                marked.clone().into_bytes(),
                utf16(u16::to_le_bytes, &marked),
                utf16(u16::to_be_bytes, &marked),
                utf32(u32::to_le_bytes, &marked),
                utf32(u32::to_be_bytes, &marked),
            ] {
                assert_eq!(decode(&bytes), text, "{:?}", &bytes[..8]);
            }
        }
        assert_eq!(decode(b""), "");
        assert_eq!(decode(b"a\0"), "a\0", "one NUL byte does not imply UTF-16");
    }

    #[test]
    fn replaces_invalid_sequences_in_place() {
        assert_eq!(decode(b"# Z\xfcrich\nbern"), "# Z\u{fffd}rich\nbern");
        assert!(
            decode_strict(b"Z\xfcrich").is_err() && decode_strict("\u{fffd}".as_bytes()).is_ok()
        );
        assert_eq!(decode(b"\xff\xfeb\0e\0r\0n"), "ber\u{fffd}", "truncated");
        assert_eq!(decode(b"\xff\xfe\0\xd8b\0"), "\u{fffd}b", "lone surrogate");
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
