//! Verifies that a path holds the node's own files, before `setup` gives it away or deletes it.
//!
//! The configuration names the key and the data directory, so they may be mistyped, or inherited from
//! a machine on which they mean something else.

use rustix::fs::OFlags;
use std::fs::File;
use std::io;
use std::path::Path;

use super::{refuse, replace};
use crate::config::BOOTSTRAP_MARKER;
use crate::exit::Failure;
use crate::net::encryption::keyring::{Keyring, KeyringError};
use crate::system::entry::{Entry, children, is_untrusted_link};

/// The files by which a data directory is recognized.
const NODE_FILES: [&str; 10] = [
    "votes",
    "lock",
    "locks",
    "check",
    "removals",
    "legacy-voters",
    "history.json",
    "joined.yaml",
    BOOTSTRAP_MARKER,
    replace::MARKER,
];

/// The reason why `setup` leaves a path alone.
#[derive(Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error("it is a symbolic link, which `setup` does not follow")]
    Link,
    #[error("it is not a regular file")]
    NotRegularFile,
    #[error(transparent)]
    InvalidKey(#[from] KeyringError),
    #[error("it is not a node's data directory")]
    NotDataDir,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PathError {
    /// Explains why `path` is not given to `user`, and what to do.
    pub(super) fn refusal(&self, path: &Path, user: &str) -> Failure {
        let remedy = match self {
            Self::NotRegularFile | Self::InvalidKey(_) => "Correct that file, or `gossip.key_file`",
            Self::NotDataDir => "Move it away, or change `data_dir` or the node's name",
            Self::Io(error) if !is_untrusted_link(error) => "Check that path",
            Self::Link | Self::Io(_) => {
                "Stop the service, and change the owner of the link's target yourself"
            }
        };
        refuse(&format!("cannot give {} to {user}: {self}. {remedy}", path.display()))
    }
}

/// Returns a handle of `entry`, unless it is a link.
pub(super) fn open(entry: &Entry) -> Result<File, PathError> {
    let handle = entry.handle()?;
    if handle.metadata()?.is_symlink() { Err(PathError::Link) } else { Ok(handle) }
}

/// Opens a regular file that holds gossip keys.
pub(super) fn open_key(path: &Path) -> Result<File, PathError> {
    let entry = Entry::resolve(path)?;
    // Merely opening a device can have an effect.
    if !open(&entry)?.metadata()?.is_file() {
        return Err(PathError::NotRegularFile);
    }

    let file = entry.open(OFlags::RDONLY)?;
    Keyring::check_contents(&file, path)?;
    Ok(file)
}

/// Fails unless `directory` contains a node's file or marker, or nothing but `lost+found`.
pub(super) fn check_data_dir(directory: &File) -> Result<(), PathError> {
    if !directory.metadata()?.is_dir() {
        return Err(PathError::NotDataDir);
    }

    let mut is_empty = true;
    for child in children(directory)? {
        if NODE_FILES.iter().any(|name| child.name() == *name)
            && let Ok(handle) = child.handle()
            && handle.metadata()?.is_file()
        {
            return Ok(());
        }
        is_empty &= child.name() == "lost+found";
    }
    if is_empty { Ok(()) } else { Err(PathError::NotDataDir) }
}

#[cfg(test)]
mod tests {
    use super::super::keygen;
    use super::*;
    use std::fs;

    #[test]
    fn data_directory_needs_a_nodes_file_unless_it_is_empty() {
        for (names, is_accepted) in [
            ("", true),
            ("lost+found/", true),
            ("notes votes", true),
            ("replaces", true),
            ("lost+found/ index.html", false),
            ("locks/", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for name in names.split_whitespace() {
                let path = dir.path().join(name);
                if name.ends_with('/') { fs::create_dir(path) } else { fs::write(path, "") }
                    .unwrap();
            }
            let result = check_data_dir(&File::open(dir.path()).unwrap());
            assert_eq!(result.is_ok(), is_accepted, "{names}");
        }
    }

    #[test]
    fn key_must_be_a_regular_file_with_keys() {
        let dir = tempfile::tempdir().unwrap();
        let [key, other, link] = ["key", "other", "link"].map(|name| dir.path().join(name));
        fs::write(&key, keygen::run().unwrap()).unwrap();
        fs::write(&other, "root:x:0:0").unwrap();
        std::os::unix::fs::symlink(&key, &link).unwrap();

        assert!(open_key(&key).is_ok());
        assert!(matches!(open_key(&other), Err(PathError::InvalidKey(_))));
        assert!(matches!(open_key(&link), Err(PathError::Link)));
        assert!(matches!(open_key(dir.path()), Err(PathError::NotRegularFile)));
    }
}
