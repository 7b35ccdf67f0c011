//! Errors from opening the vote store, each with advice for the operator.

use ringrift_wire::NodeId;
use std::io;
use std::path::{Path, PathBuf};

const DISCARD_ADVICE: &str = "move the file away to discard its votes; the leader will then readmit this node as a new voter";

/// An error from opening the vote store or the lock table.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An operation on the data directory or one of its files failed.
    #[error("cannot {action} {}: {error}{}", path.display(), advice(error.kind()))]
    Io {
        /// The operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// Other users can write to the data directory.
    #[error(
        "the data directory {} is writable by other users (mode {mode:o}); run `chmod 700` on it, \
         or choose another with --data-dir",
        path.display()
    )]
    NotPrivate { path: PathBuf, mode: u32 },
    /// Another process has the store open.
    #[error(
        "the vote store in {} is in use by {}; stop it, or give this node its own --data-dir",
        path.display(),
        holder.map_or("another process".to_owned(), |pid| format!("process {pid}"))
    )]
    Locked {
        path: PathBuf,
        /// The ID of that process, if known.
        holder: Option<u32>,
    },
    /// The file is not empty, but has no valid slot.
    #[error(
        "the vote store {} is damaged: neither of its two slots is valid. Check the disk. To \
         continue, {DISCARD_ADVICE}",
        path.display()
    )]
    Damaged { path: PathBuf },
    /// The file is an outdated copy: this machine has written a newer one at the same path.
    #[error(
        "the vote store {} is older than the one that this node last wrote: it was restored from \
         a backup or snapshot, or its newest slot is damaged. Restore the newest copy. If there \
         is none, {DISCARD_ADVICE}",
        path.display()
    )]
    Outdated { path: PathBuf },
    /// The store does not belong to `node`, which tried to open it.
    #[error(
        "the vote store {} belongs to a node other than {node}; give {node} its own directory \
         (--data-dir), or start the node that owns it (--node)",
        path.display()
    )]
    WrongNode { path: PathBuf, node: NodeId },
    /// A later release wrote the vote store.
    #[error(
        "the vote store {} was written by a later release (format {version}). Upgrade this node \
         to that release",
        path.display()
    )]
    NewerFormat { path: PathBuf, version: u32 },
    /// A later release wrote the lock table.
    #[error(
        "the lock table {} was written by a later release (format {version}). Upgrade this node, \
         or move the file away; the leader will then send a new copy",
        path.display()
    )]
    NewerTable { path: PathBuf, version: u32 },
}

impl StoreError {
    /// Returns whether a link, a FIFO or the like is in the place of a file.
    pub(crate) fn is_wrong_file_type(&self) -> bool {
        matches!(self, Self::Io { error, .. } if error.kind() == io::ErrorKind::InvalidInput)
    }
}

/// Returns the advice to append to an I/O error, if any.
const fn advice(kind: io::ErrorKind) -> &'static str {
    use io::ErrorKind;
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "; free some space, or choose another directory with --data-dir"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "; remount it read-write (disk errors often cause a read-only remount; check dmesg), or \
             choose another directory with --data-dir"
        }
        ErrorKind::PermissionDenied => {
            "; give the directory to the user that runs the node, or choose another with \
             --data-dir"
        }
        _ => "",
    }
}

/// Returns a function that adds the operation and the path to an I/O error.
pub(super) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_path_buf();
    move |error| StoreError::Io { action, path, error }
}
