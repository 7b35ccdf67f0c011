//! The `locks` file: this node's replica of the lock table.
//!
//! # Invariants
//!
//! 1. A write is atomic, and an ordinary one costs a single `fdatasync`.
//! 2. A table that cannot be loaded is [`Lost`](ReplicaHealth::Lost), never empty or older than it
//!    was. On a voter, a missing file counts as a damaged one.
//! 3. Every start is recorded here as well as in `votes`. A start that is recorded only in `votes`
//!    makes the table [`Stale`](ReplicaHealth::Stale).
//! 4. The file is preallocated and compacted when half of it is used, so the other half is a
//!    reserve for a full disk.
//! 5. A failure to write does not stop the node: elections do not depend on this file.

mod format;
mod worker;

use ringrift_proto::locks::StoredTable;
use ringrift_wire::{Change, NodeId, ReplicaHealth};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use tracing::{info, warn};

use super::{FileId, StoreError, create_file, file, owner, sync_dir};
use format::{LOG_START, LoadError, Log};
pub use worker::spawn;

const FILE_NAME: &str = "locks";

/// The minimum file size. Its second half holds about 2,500 acquisitions with their releases.
const MIN_CAPACITY: usize = 1 << 20;

/// The read limit. A full table takes about 3 MB, and its file four times that.
const MAX_CAPACITY: u64 = 64 << 20;

/// Identifies the process that opens the file.
#[derive(Clone, Copy, Debug)]
pub struct TableOptions {
    pub node: NodeId,
    /// The boot nonce of this process.
    pub nonce: u64,
    /// The boot nonce that `votes` held before this start; `None` if the vote store is new.
    pub previous_nonce: Option<u64>,
    /// Whether the voter set in `votes` lists this vote store.
    pub is_voter: bool,
}

/// The `locks` file of a data directory whose vote store this process holds.
#[derive(Debug)]
pub struct TableFile {
    path: PathBuf,
    owner: u64,
    nonce: u64,
    /// `None` if the next write has to create the file.
    log: Option<OpenLog>,
}

#[derive(Debug)]
struct OpenLog {
    file: File,
    end: usize,
    capacity: usize,
    /// The log is compacted rather than extended beyond this offset.
    compact_at: usize,
}

/// Loads the table in `data_dir`. The caller has to [write](TableFile::write) it back to record
/// this start.
///
/// # Errors
/// Returns [`StoreError::NewerTable`] if a later release wrote the file.
pub fn open(
    data_dir: &Path,
    options: TableOptions,
) -> Result<(TableFile, StoredTable), StoreError> {
    let TableOptions { node, nonce, previous_nonce, is_voter } = options;
    let path = data_dir.join(FILE_NAME);
    let mut file = TableFile { path, owner: owner(node), nonce, log: None };
    let Some(previous_nonce) = previous_nonce else { return Ok((file, StoredTable::default())) };

    let path = file.path.display().to_string();
    match file.load() {
        Ok(Ok(Log { mut state, nonce, .. })) => {
            if nonce != previous_nonce && state.health == ReplicaHealth::Intact {
                info!(path, "lock table may be stale: it does not record the previous start");
                state.health = ReplicaHealth::Stale;
            }
            return Ok((file, state));
        }
        Ok(Err(LoadError::Newer { version })) => {
            return Err(StoreError::NewerTable { path: file.path, version });
        }
        Ok(Err(LoadError::Damaged)) => warn!(path, "lock table discarded: it is damaged"),
        Ok(Err(LoadError::Foreign)) => {
            warn!(path, "lock table discarded: it belongs to another node");
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_voter => {
            warn!(path, "lock table is missing");
        }
        // A node writes this file before it can become a voter, so a first start that was cut short
        // ends up here. It must not make a new cluster begin with a quarantine.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            info!(path, "lock table not found; creating it");
            let state = StoredTable { health: ReplicaHealth::Lost, ..StoredTable::default() };
            return Ok((file, state));
        }
        Err(error) => warn!(path, %error, "lock table discarded: it cannot be read"),
    }
    Ok((file, StoredTable::damaged()))
}

impl TableFile {
    fn load(&mut self) -> io::Result<Result<Log, LoadError>> {
        let mut bytes = Vec::new();
        File::open(&self.path)?.take(MAX_CAPACITY).read_to_end(&mut bytes)?;
        let decoded = format::decode(&bytes, self.owner);
        if let Ok(log) = &decoded {
            // If the file cannot be appended to, the first write replaces it or reports the error.
            self.log = OpenLog::resume(&self.path, self.owner, &bytes, log.end).ok();
        }
        Ok(decoded)
    }

    /// Writes `state` to stable storage. `changes` is the difference from the previous write, if
    /// known.
    ///
    /// # Errors
    /// After an error the file holds either the old or the new state, and the next write must not
    /// pass `changes`.
    pub fn write(&mut self, state: &StoredTable, changes: Option<&[Change]>) -> io::Result<()> {
        let Some(mut log) = self.log.take().filter(|log| log.is_at(&self.path)) else {
            return self.compact(state);
        };

        let record = format::record(self.nonce, state, changes);
        if log.end + record.len() > log.compact_at {
            match self.compact(state) {
                Ok(()) => return Ok(()),
                // The rename has happened, so the next start would not find the old log.
                Err(error) if !log.is_at(&self.path) => return Err(error),
                // The disk is probably full: use the reserve, and try again later.
                Err(_) => log.compact_at = log.capacity.min(log.end + log.capacity / 16),
            }
        }

        self.log.insert(log).append(self.owner, &record)
    }

    /// Replaces the file with one that holds a snapshot of `state`.
    fn compact(&mut self, state: &StoredTable) -> io::Result<()> {
        let record = format::record(self.nonce, state, None);
        let end = LOG_START + record.len();
        let capacity = (4 * end).next_multiple_of(MIN_CAPACITY);

        let temp_path = self.path.with_extension("new");
        let file = match self.replace(&temp_path, &record, capacity) {
            Ok(file) => file,
            Err(error) => {
                let _ = fs::remove_file(&temp_path);
                return Err(error);
            }
        };

        self.log = Some(OpenLog { file, end, capacity, compact_at: capacity / 2 });
        Ok(())
    }

    /// Writes a log with one record at `temp_path`, and renames it into place.
    fn replace(&self, temp_path: &Path, record: &[u8], capacity: usize) -> io::Result<File> {
        let end = LOG_START + record.len();
        let file = create_file(temp_path)?;
        // Real zeros rather than `fallocate`, whose unwritten extents make each sync update the
        // file's metadata.
        write_zeros(&file, 0, capacity)?;
        file.write_all_at(&format::header(self.owner, end, end), 0)?;
        file.write_all_at(record, LOG_START as u64)?;
        file.sync_all()?;

        fs::rename(temp_path, &self.path)?;
        sync_dir(self.path.parent().unwrap_or(&self.path))?;
        Ok(file)
    }
}

impl OpenLog {
    /// Opens the file that holds `bytes` to append at `end`.
    fn resume(path: &Path, owner: u64, bytes: &[u8], end: usize) -> io::Result<Self> {
        let file = file::open(path, File::options().write(true))?;
        // The previous process may have died before its last write was synced.
        file.sync_data()?;
        if !format::is_zero(bytes.get(end..).unwrap_or_default()) {
            // The next record can be recognized as torn only if it replaces zeros.
            write_zeros(&file, end, bytes.len())?;
            file.write_all_at(&format::header(owner, end, end), 0)?;
            file.sync_data()?;
        }
        Ok(Self { file, end, capacity: bytes.len(), compact_at: bytes.len() / 2 })
    }

    /// Returns whether the next start will find this file at `path`.
    fn is_at(&self, path: &Path) -> bool {
        let Ok(open) = self.file.metadata() else { return false };
        let Ok(at_path) = fs::metadata(path) else { return false };
        FileId::of(&open) == FileId::of(&at_path)
    }

    fn append(&mut self, owner: u64, record: &[u8]) -> io::Result<()> {
        let end = self.end + record.len();
        self.file.write_all_at(record, self.end as u64)?;
        self.file.write_all_at(&format::header(owner, self.end, end), 0)?;
        self.file.sync_data()?;
        self.end = end;
        Ok(())
    }
}

fn write_zeros(file: &File, start: usize, end: usize) -> io::Result<()> {
    let zeros = vec![0; 64 * 1024];
    for offset in (start..end).step_by(zeros.len()) {
        let length = zeros.len().min(end - offset);
        file.write_all_at(&zeros[..length], offset as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
