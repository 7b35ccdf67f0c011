//! Reads the file that holds a cluster's gossip keys.
//!
//! Each line is a key of 64 hexadecimal digits. Empty lines and `#` comments are skipped. The first
//! key encrypts, and every key decrypts. A key is therefore rotated in three steps, each completed
//! on all nodes before the next: append the new key, move it to the first line, and remove the old
//! key.
//!
//! 1. The file is rejected if anyone other than root and the node's user can read or write it.
//! 2. Errors never contain a key or any part of a line.

use core::fmt;
use ringrift_wire::{BadKey, Key, KeyId};
use rustix::fs::OFlags;
use rustix::process::geteuid;
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::config::scalar::strip_quotes;
use crate::config::{STATE_DIRECTORY, text};
use crate::peer::invitation::format_key_file;
use crate::system::accounts::LocalAccounts;

/// The maximum number of keys. A datagram with a foreign key costs one decryption attempt per key.
pub const MAX_KEYS: usize = 4;

/// The maximum size of the file, in bytes.
const MAX_FILE_BYTES: u64 = 4_096;

/// A non-empty list of keys.
#[derive(Clone)]
pub struct Keyring {
    keys: Vec<Key>,
    /// The keys in hexadecimal, if they were read from a file. A [`Key`] cannot be exported.
    digits: Vec<String>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.ids()).finish()
    }
}

impl Keyring {
    /// Reads a keyring from a file.
    ///
    /// # Errors
    /// See [`KeyringError`].
    pub fn read(path: &Path) -> Result<Self, KeyringError> {
        Self::load(path).map_err(|problem| KeyringError { path: path.to_owned(), problem })
    }

    /// Checks that `file`, which was opened at `path`, holds keys, whatever its owner and its mode.
    pub(crate) fn check_contents(file: &File, path: &Path) -> Result<(), KeyringError> {
        match Self::parse_file(file) {
            Ok(_) => Ok(()),
            Err(problem) => Err(KeyringError { path: path.to_owned(), problem }),
        }
    }

    /// Parses the `contents` of the file at `path`, which may be on another machine.
    pub(crate) fn from_bytes(path: &Path, contents: &[u8]) -> Result<Self, KeyringError> {
        let keyring = match text::decode(contents) {
            Ok(text) => Self::parse(&text),
            Err(reason) => Err(KeyringProblem::Io(io::Error::other(reason))),
        };
        keyring.map_err(|problem| KeyringError { path: path.to_owned(), problem })
    }

    fn load(path: &Path) -> Result<Self, KeyringProblem> {
        // Opening a FIFO must not block.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options()
            .read(true)
            .custom_flags(flags)
            .open(path)
            .map_err(KeyringProblem::Io)?;
        let meta = file.metadata().map_err(KeyringProblem::Io)?;
        if !meta.is_file() {
            return Err(KeyringProblem::NotRegularFile);
        }

        let mode = meta.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(KeyringProblem::Mode(mode));
        }
        if !is_trusted_owner(meta.uid()) {
            return Err(KeyringProblem::Owner(meta.uid()));
        }
        Self::parse_file(&file)
    }

    fn parse_file(file: &File) -> Result<Self, KeyringProblem> {
        let text = text::read_file(file, MAX_FILE_BYTES).map_err(KeyringProblem::Io)?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, KeyringProblem> {
        let mut keys = Vec::<Key>::new();
        let mut all_digits = Vec::new();
        for (line, text) in text::lines(text) {
            // A comment may follow the key.
            let digits = strip_quotes(text.split('#').next().unwrap_or_default());
            let key: Key = digits.parse().map_err(|BadKey| KeyringProblem::Line(line))?;
            if keys.iter().any(|existing| existing.id() == key.id()) {
                return Err(KeyringProblem::Duplicate(line));
            }
            if keys.len() == MAX_KEYS {
                return Err(KeyringProblem::TooMany(line));
            }
            keys.push(key);
            all_digits.push(digits.to_owned());
        }

        if keys.is_empty() {
            Err(KeyringProblem::Empty)
        } else {
            Ok(Self { keys, digits: all_digits })
        }
    }

    /// Creates a keyring whose first key encrypts. Returns `None` if `keys` is empty.
    #[must_use]
    pub fn new(keys: Vec<Key>) -> Option<Self> {
        if keys.is_empty() {
            return None;
        }
        Some(Self { keys, digits: Vec::new() })
    }

    /// Returns the key that encrypts.
    #[must_use]
    pub fn first(&self) -> &Key {
        // A keyring is never empty.
        &self.keys[0]
    }

    /// Returns the contents of a key file with only the first key, if that came from a file.
    pub(crate) fn first_key_file(&self) -> Option<String> {
        Some(format_key_file(self.first(), self.digits.first()?))
    }

    /// Returns the public ID of each key that came from a file, and its lines in a key file.
    pub(crate) fn entries(&self) -> Vec<(String, String)> {
        let keys = self.keys.iter().zip(&self.digits);
        keys.map(|(key, digits)| (key.id().to_string(), format_key_file(key, digits))).collect()
    }

    /// Returns all keys, starting with the one that encrypts.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the public IDs of the keys, in order.
    #[must_use]
    pub fn ids(&self) -> Vec<KeyId> {
        self.keys.iter().map(Key::id).collect()
    }

    /// Returns the public IDs as `/status` shows them.
    #[must_use]
    pub fn id_strings(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.id().to_string()).collect()
    }
}

fn is_trusted_owner(owner: u32) -> bool {
    if owner == 0 || owner == geteuid().as_raw() {
        return true;
    }
    if !geteuid().is_root() {
        return false;
    }

    // Root may check a file on behalf of the user who runs the service.
    LocalAccounts::read().service_uid() == Some(owner)
        || std::fs::metadata(STATE_DIRECTORY).is_ok_and(|directory| directory.uid() == owner)
}

/// The error returned when a key file cannot be used.
#[derive(Debug)]
pub struct KeyringError {
    path: PathBuf,
    problem: KeyringProblem,
}

impl KeyringError {
    /// Returns whether another user might be able to use the file.
    pub(crate) fn depends_on_user(&self) -> bool {
        match &self.problem {
            KeyringProblem::Owner(_) => true,
            KeyringProblem::Io(error) => error.kind() == io::ErrorKind::PermissionDenied,
            _ => false,
        }
    }
}

#[derive(Debug)]
enum KeyringProblem {
    Io(io::Error),
    NotRegularFile,
    Mode(u32),
    Owner(u32),
    Line(usize),
    Duplicate(usize),
    TooMany(usize),
    Empty,
}

impl fmt::Display for KeyringError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.problem {
            KeyringProblem::Io(error) => write!(f, "cannot read the key file {path}: {error}"),
            KeyringProblem::NotRegularFile => {
                write!(f, "the key file {path} is not a regular file")
            }
            KeyringProblem::Mode(mode) => write!(
                f,
                "the key file {path} has mode {mode:04o}, which lets other users read or modify it; \
                 run `chmod 600 {path}`, and generate a new key if it may have been exposed"
            ),
            KeyringProblem::Owner(uid) => write!(
                f,
                "the key file {path} is owned by user {uid}; it must be owned by root or by the user \
                 that runs the node"
            ),
            KeyringProblem::Line(line) => write!(f, "the key file {path}, line {line}: {BadKey}"),
            KeyringProblem::Duplicate(line) => {
                write!(f, "the key file {path}, line {line}: duplicate key")
            }
            KeyringProblem::TooMany(line) => write!(
                f,
                "the key file {path}, line {line}: at most {MAX_KEYS} keys are allowed; remove those \
                 that no node uses"
            ),
            KeyringProblem::Empty => {
                write!(
                    f,
                    "the key file {path} contains no key; generate one with `ringrift-p2p keygen`"
                )
            }
        }
    }
}

impl core::error::Error for KeyringError {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};

    fn digits(byte: u8) -> String {
        format!("{byte:02x}").repeat(Key::LEN)
    }

    #[test]
    fn first_key_encrypts_and_comments_are_skipped() {
        let text = format!("# of the cluster\n\n  {}  \n{}\n", digits(1), digits(2));
        let ring = Keyring::parse(&text).unwrap();
        let ids = [1, 2].map(|byte| Key::new([byte; Key::LEN]).id());
        assert_eq!((ring.ids(), ring.first().id()), (ids.to_vec(), ids[0]));
    }

    #[test]
    fn accepts_any_editor_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in [
            format!("\u{feff}{}\r\n", digits(1)).into_bytes(),
            utf16(&format!("\u{feff}{}", digits(1))),
            [b"# f\xfcr alle\n", digits(1).as_bytes()].concat(),
            format!("\"{}\" # of 2026", digits(1).to_uppercase()).into_bytes(),
        ] {
            fs::write(&path, &content).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            let ring = Keyring::read(&path).unwrap_or_else(|error| panic!("{error}: {content:?}"));
            assert_eq!(ring.first().id(), Key::new([1; Key::LEN]).id());
        }
    }

    #[test]
    fn errors_give_line_but_not_key() {
        let many: String = (1..=5).map(|byte| digits(byte) + "\n").collect();
        for (text, expected) in [
            (String::new(), "contains no key"),
            ("# nothing\n".to_owned(), "contains no key"),
            (
                format!("{}\nsecret-but-wrong\n", digits(1)),
                "line 2: a key is 64 hexadecimal digits",
            ),
            (format!("{0}\n{0}\n", digits(1)), "line 2: duplicate key"),
            (many, "line 5: at most 4 keys"),
        ] {
            let problem = Keyring::parse(&text).unwrap_err();
            let message = KeyringError { path: "k".into(), problem }.to_string();
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("secret") && !message.contains(&digits(1)), "{message}");
        }
    }

    #[test]
    fn rejects_file_readable_by_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        fs::write(&path, digits(7)).unwrap();
        for (mode, is_accepted) in [(0o600, true), (0o400, true), (0o640, false), (0o604, false)] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let read = Keyring::read(&path);
            assert_eq!(read.is_ok(), is_accepted, "{mode:o}");
            if let Err(error) = read {
                assert!(error.to_string().contains(&format!("mode {mode:04o}")), "{error}");
            }
        }
    }

    #[test]
    fn rejects_directory_missing_and_oversized_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
        assert!(Keyring::read(dir.path()).unwrap_err().to_string().contains("not a regular file"));
        assert!(
            Keyring::read(&dir.path().join("none"))
                .unwrap_err()
                .to_string()
                .contains("cannot read")
        );
        let path = dir.path().join("keys");
        for (content, expected) in
            [(vec![b'#'; 5_000], "longer than"), (vec![0xff; 9], "line 1: a key is 64")]
        {
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            let message = Keyring::read(&path).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
