//! Turns what people have saved into text, in whatever encoding their editor wrote it.
//!
//! Every file and every request body that a person may have written comes through here.
//!
//! 1. An encoding that can be known is read: UTF-8, and UTF-16 and UTF-32 with or without a byte order mark.
//! 2. Bytes that belong to none of them become [`DAMAGED`]. They do no harm in a comment; a value that has one is
//!    refused by whoever reads it.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Stands for a character that could not be read.
pub const DAMAGED: char = char::REPLACEMENT_CHARACTER;

/// Characters that look like a space or like nothing, and come with text from web pages and word processors.
pub const UNSEEN: [(char, &str); 13] = [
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

/// Quotes that belong together, those of word processors included.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('“', '”'), ('„', '“'), ('‘', '’')];

/// Turns bytes into text, without a byte order mark.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    type Unit = fn(&[u8]) -> u32;
    let le16: Unit = |it| u32::from(u16::from_le_bytes([it[0], it[1]]));
    let be16: Unit = |it| u32::from(u16::from_be_bytes([it[0], it[1]]));
    let le32: Unit = |it| u32::from_le_bytes([it[0], it[1], it[2], it[3]]);
    let be32: Unit = |it| u32::from_be_bytes([it[0], it[1], it[2], it[3]]);
    // Without a mark, the first character tells, which is ASCII in all that is read here.
    let (width, unit) = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [1..=255, 0, 0, 0, ..] => (4, le32),
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=255, ..] => (4, be32),
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => (2, le16),
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => (2, be16),
        _ => {
            let bytes = bytes.strip_prefix(&[0xef, 0xbb, 0xbf]).unwrap_or(bytes);
            return String::from_utf8_lossy(bytes);
        }
    };
    let units = bytes.chunks(width).map(|it| if it.len() == width { unit(it) } else { u32::MAX });
    let text: String = if width == 4 {
        units.map(|it| char::from_u32(it).unwrap_or(DAMAGED)).collect()
    } else {
        // A half of a character is none.
        let units = units.map(|it| u16::try_from(it).unwrap_or(0xdfff));
        char::decode_utf16(units).map(|it| it.unwrap_or(DAMAGED)).collect()
    };
    text.strip_prefix('\u{feff}').map(ToOwned::to_owned).unwrap_or(text).into()
}

/// Turns bytes into text that is used whole, as a request is.
///
/// # Errors
/// It has a character that cannot be read.
pub fn decode_whole(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let text = decode(bytes);
    let is_damaged = text.contains(DAMAGED) && core::str::from_utf8(bytes).is_err();
    if is_damaged { Err("it has a character that cannot be read; send UTF-8") } else { Ok(text) }
}

/// Reads a file as text.
///
/// # Errors
/// It cannot be read, or has more than `most` bytes.
pub fn read(path: &Path, most: u64) -> io::Result<String> {
    read_open(&File::open(path)?, most)
}

/// Reads a file that is open already.
///
/// # Errors
/// As of [`read`].
pub fn read_open(file: &File, most: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is longer than {most} bytes"),
        ));
    }
    Ok(decode(&bytes).into_owned())
}

/// The lines that say something, without the white space at their ends, each with its number from 1. Empty lines and
/// those that begin with `#` say nothing.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // Old programs of the Mac end lines with CR alone.
    let end = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(end).map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// What a file for one word says: its only line that says something; the whole text where there are more.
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
    text.trim_matches(|it: char| {
        it.is_whitespace() || UNSEEN.iter().any(|(unseen, _)| *unseen == it)
    })
}

/// Strips surrounding whitespace and quotes, which environment files and pasted text often have.
#[must_use]
pub fn bare(text: &str) -> &str {
    let text = trimmed(text);
    let inner = QUOTES.iter().find_map(|(open, close)| {
        text.strip_prefix(*open)?.strip_suffix(*close).filter(|inner| !inner.contains(*close))
    });
    inner.map_or(text, trimmed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_in_every_encoding_that_can_be_known() {
        let text = "cluster: Zürich 🙂\n";
        let utf16 = |unit: fn(u16) -> [u8; 2], text: &str| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        let utf32 = |unit: fn(u32) -> [u8; 4], text: &str| -> Vec<u8> {
            text.chars().flat_map(|it| unit(u32::from(it))).collect()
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
        assert_eq!(decode(b"a\0"), "a\0", "a null byte is no encoding");
    }

    #[test]
    fn what_cannot_be_known_is_marked_where_it_stands() {
        assert_eq!(decode(b"# Z\xfcrich\nbern"), "# Z\u{fffd}rich\nbern");
        assert!(decode_whole(b"Z\xfcrich").is_err() && decode_whole("\u{fffd}".as_bytes()).is_ok());
        assert_eq!(decode(b"\xff\xfeb\0e\0r\0n"), "ber\u{fffd}", "cut off");
        assert_eq!(decode(b"\xff\xfe\0\xd8b\0"), "\u{fffd}b", "half of a character");
    }

    #[test]
    fn a_file_has_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "12345").unwrap();
        assert_eq!(read(&path, 5).unwrap(), "12345");
        assert!(read(&path, 4).unwrap_err().to_string().contains("longer than 4 bytes"));
    }

    #[test]
    fn comments_and_empty_lines_say_nothing() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["# the name", "", "  bern  ", "end", ""].join(end);
            assert_eq!(lines(&text).collect::<Vec<_>>(), [(3, "bern"), (4, "end")], "{end:?}");
        }
        assert_eq!(only_line("# the name\nbern\n"), "bern");
        assert_eq!([only_line("a\nb\n"), only_line("#a"), only_line("\n")], ["a\nb", "#a", ""]);
    }
}
