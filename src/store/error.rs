//! Why the vote store cannot be opened, and what an operator can do about it.

use core::fmt;
use ringrift_wire::NodeId;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

/// Why the vote store cannot be opened.
#[derive(Debug)]
pub enum StoreError {
    /// The directory or a file in it cannot be used.
    Io {
        /// What was tried, as a verb.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// Other users can write to the directory.
    NotPrivate { path: PathBuf, mode: u32 },
    /// Another process has the store open.
    Locked {
        path: PathBuf,
        /// The process, if it can be known.
        holder: Option<u32>,
    },
    /// The file has content and no valid slot.
    Damaged { path: PathBuf },
    /// It is an old copy: this machine has written a newer one here.
    Older { path: PathBuf },
    /// It belongs to another node.
    WrongNode {
        path: PathBuf,
        /// The node that was started with it.
        node: NodeId,
    },
    /// A later version of this program wrote it.
    Newer { path: PathBuf, version: u32 },
    /// A later release wrote the lock table.
    NewerTable { path: PathBuf, version: u32 },
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { what, path, source } => {
                write!(f, "cannot {what} {}: {source}{}", path.display(), advice(source.kind()))
            }
            Self::NotPrivate { path, mode } => write!(
                f,
                "other users can write to {} (mode {mode:o}): the vote store needs a directory of \
                 its own; chmod 700 it, or choose another with --data-dir",
                path.display()
            ),
            Self::Locked { path, holder } => {
                let who = holder.map(|pid| format!("process {pid}"));
                write!(
                    f,
                    "the vote store in {} is in use by {}; stop it, or give this node a --data-dir of its own",
                    path.display(),
                    who.as_deref().unwrap_or("another process")
                )
            }
            Self::Damaged { path } => write!(
                f,
                "the vote store {} is damaged: neither of its two slots is valid. Check the disk. \
                 To go on without its votes, move the file away: the leader then takes this node \
                 in as a new voter",
                path.display()
            ),
            Self::Older { path } => write!(
                f,
                "the vote store {} is older than the one that this node wrote last: it was \
                 restored from a backup or a snapshot, or its newest part is damaged. Put the \
                 newest one back. Where there is none, move the file away: the leader then takes \
                 this node in as a new voter",
                path.display()
            ),
            Self::WrongNode { path, node } => write!(
                f,
                "the vote store {} belongs to another node than {node}, with its votes and \
                 promises: give {node} a directory of its own (--data-dir), or start the other \
                 node (--node)",
                path.display()
            ),
            Self::Newer { path, version } => write!(
                f,
                "the vote store {} was written by a later version of this program (format \
                 {version}): upgrade this node. To go on without its votes, move the file away: the \
                 leader then takes this node in as a new voter",
                path.display()
            ),
            Self::NewerTable { path, version } => write!(
                f,
                "the lock table {} was written by a later release (format {version}): upgrade this \
                 node, or move the file away and the leader will send a new copy",
                path.display()
            ),
        }
    }
}

impl Error for StoreError {}

/// What an operator can do about an error of the disk.
const fn advice(kind: io::ErrorKind) -> &'static str {
    use io::ErrorKind;
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "; make room there, or choose another directory with --data-dir"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "; mount it writable (a disk with errors is often remounted read-only: see dmesg), or \
             choose another directory with --data-dir"
        }
        ErrorKind::PermissionDenied => {
            "; the directory must belong to the user that runs the node, or choose another with \
             --data-dir"
        }
        _ => "",
    }
}

/// Makes an error of the disk from what was tried.
pub(super) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_path_buf();
    move |source| StoreError::Io { what, path, source }
}
