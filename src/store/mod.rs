//! The vote store: a voter's durable state.
//!
//! A voter that votes twice in one term can elect two leaders, so a vote reaches stable storage
//! before it is sent. After a restart, the `votes` file tells the voter whom it voted for. The
//! promise file (see `promise.rs`) tells it what it has promised a leader, and whether its previous
//! process is dead.
//!
//! | file | purpose |
//! |---|---|
//! | `data_dir.rs` | creates and locks the data directory |
//! | `file.rs` | opens its files without following links |
//! | `votes_file.rs` | opens and creates `votes` |
//! | `slot.rs` | the format of `votes`: two slots, written alternately |
//! | `short_slot.rs` | decodes the slots of the first 0.1.0 release |
//! | `promise.rs` | the promise file |
//! | `in_place.rs` | allows votes to be written on a full disk |
//! | `worker.rs` | the writer thread |
//! | `table/` | the lock table, which has its own file and thread |
//! | `removals.rs` | the nodes that operators have removed |
//! | `text_file.rs` | reads and writes small text files |
//! | `disk_probe.rs` | periodic test writes that detect a broken disk early |
//! | `fields.rs`, `error.rs` | fixed-layout encoding, and errors |
//!
//! The data directory contains `votes`, `locks`, `removals`, `check` (written by the disk probe)
//! and `lock`. The `lock` file is locked while the process runs, and contains its process ID until
//! it exits cleanly. The promise file is in a runtime directory, which need not survive a reboot.
//!
//! # Invariants
//!
//! 1. Only one process has the store open. It acquires the lock before reading anything.
//! 2. A store that is damaged or was written by a later release is a fatal error. It is never
//!    treated as empty.
//! 3. [`open`] returns only once the new process start is on stable storage, before any datagram is
//!    sent.
//! 4. A store without a matching promise file may be an outdated copy, so the voter must assume
//!    that it has promised anything and voted in any term up to now. Terms start at the Unix time
//!    and rise more slowly, so it votes only in terms above the Unix time of its start.
//! 5. A store belongs to one node, and no other can open it. It has a random store ID, which lets
//!    the other voters detect that a node has lost its store.
//! 6. A record counts as written only if the next start will find the file that it was written to.

mod data_dir;
pub mod disk_probe;
mod error;
mod fields;
mod file;
mod in_place;
mod promise;
pub mod removals;
mod short_slot;
mod slot;
pub mod table;
pub mod text_file;
mod votes_file;
pub mod worker;

use core::fmt;
use ringrift_wire::{Boot, NodeId, VoterSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub use data_dir::{is_locked, mark_clean};
use data_dir::{lock, make_private_dir};
pub use error::StoreError;
use error::io_error;
use promise::{PromiseFile, Proof};
use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord};
use ringrift_proto::hash::fnv1a;
use ringrift_proto::time::Instant;
pub use slot::UncleanStarts;
use slot::{Medium, Slot, Slots};
use votes_file::VotesFile;

/// Identifies the `votes` file. A copy has a different identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    pub device: u64,
    pub inode: u64,
}

impl FileId {
    fn of(metadata: &fs::Metadata) -> Self {
        Self { device: metadata.dev(), inode: metadata.ino() }
    }
}

/// The path at which a store was opened, and the identity of the file at that time.
#[derive(Clone, Debug)]
struct StoreLocation {
    path: PathBuf,
    file: FileId,
}

impl StoreLocation {
    /// Checks that the path still refers to the open file, so that the next start will find it.
    fn verify(&self) -> io::Result<()> {
        let change = match fs::metadata(&self.path) {
            Ok(metadata) if FileId::of(&metadata) == self.file => return Ok(()),
            Ok(_) => "replaced",
            Err(error) if error.kind() == io::ErrorKind::NotFound => "removed",
            Err(error) => return Err(error),
        };
        Err(io::Error::other(format!(
            "{} was {change} while this node was running; restart this node so that the leader \
             readmits it as a new voter, or move the original back if it was only renamed",
            self.path.display()
        )))
    }
}

/// An open store and the state that was read from it.
#[derive(Debug)]
pub struct OpenedStore {
    pub store: Store,
    pub boot: Boot,
    /// The previous start, or `None` if the store is new.
    pub previous_boot: Option<Boot>,
    /// The votes and promises of the previous process.
    pub restored: Restored,
    /// This node's starts after a crash, including this one.
    pub unclean_starts: UncleanStarts,
}

/// An open vote store.
pub struct Store {
    slots: Slots<File>,
    /// `None` if there is no runtime directory. The voter then has to wait after each restart.
    promise: Option<PromiseFile>,
    location: StoreLocation,
    /// Held for as long as the store is open.
    _lock: File,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("newest", self.slots.newest()).finish_non_exhaustive()
    }
}

impl Store {
    /// Writes the record and the store ID to stable storage.
    ///
    /// The slot format is the newest that format `version` allows, so this node can still be
    /// downgraded while any voter cannot read a later version.
    ///
    /// # Errors
    /// The write may not be durable, or may not be found by the next start. The previous record is
    /// still intact.
    pub fn write_record(&mut self, record: VoteRecord, store: u64, version: u8) -> io::Result<()> {
        self.location.verify()?;
        self.slots.write(|next| {
            next.raise_version(version);
            next.store_id = store;
            next.record = Some(record);
        })?;
        if let Some(file) = &mut self.promise {
            file.set_sequence(self.slots.newest().sequence);
        }
        Ok(())
    }

    /// Returns the store ID.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.slots.newest().store_id
    }

    /// Creates a probe of this store's disk, to run on another thread.
    #[must_use]
    pub fn disk_probe(&self) -> disk_probe::DiskProbe {
        disk_probe::DiskProbe::new(self.location.clone())
    }

    /// Writes the current promise, or its absence, to the promise file. Removes the file if it
    /// cannot be written.
    ///
    /// # Errors
    /// The file could be neither written nor removed.
    pub fn write_promise(&mut self, promise: Option<Promise>) -> io::Result<()> {
        let Some(file) = &mut self.promise else { return Ok(()) };
        file.set_promise(RestoredPromise::Exact(promise))
    }
}

/// The inputs to [`open`].
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    pub node: NodeId,
    /// The identity of this process's boot clock, or `None` if it is unknown.
    pub boot_clock: Option<u128>,
    pub now: Instant,
    /// The wall clock, in seconds since the Unix epoch.
    pub unix_seconds: u64,
    /// 64 random bits for the new boot.
    pub nonce: u64,
    /// A random store ID, used only if the store is new.
    pub new_store_id: u64,
}

/// Opens or creates the store in `data_dir`, and records this process start.
///
/// # Errors
/// The store is locked, damaged, outdated, from a later release or owned by another node, or I/O
/// fails. See [`StoreError`].
pub fn open(
    data_dir: &Path,
    promise_path: Option<&Path>,
    options: &StoreOptions,
) -> Result<OpenedStore, StoreError> {
    make_private_dir(data_dir)?;
    let (lock, exited_cleanly) = lock(data_dir)?;
    let path = data_dir.join("votes");
    in_place::migrate(&path);

    // A promise is meaningless without the identity of the clock that times it.
    let promise_source = promise_path.zip(options.boot_clock);
    let Started { slots, file_id, previous_boot, promise, is_proven } =
        match votes_file::open(&path)? {
            Some(votes) => {
                let proof = promise_source.and_then(|(path, clock)| promise::read(path, clock));
                start_existing(votes, &path, proof, exited_cleanly, options)?
            }
            None => start_new(data_dir, &path, options)?,
        };

    let Slot { boot, sequence, store_id, record, unclean_starts, .. } = slots.newest().clone();
    let mut promise_file = None;
    if let Some((path, boot_clock)) = promise_source {
        let proof = Proof { boot_clock, file_id, nonce: boot.nonce, sequence, promise };
        promise_file = Some(PromiseFile::create(path, proof));
    }

    let restored = Restored { store: store_id, record, promise, may_release: is_proven };
    let location = StoreLocation { path, file: file_id };
    let store = Store { slots, promise: promise_file, location, _lock: lock };
    Ok(OpenedStore { store, boot, previous_boot, restored, unclean_starts })
}

/// A `votes` file in which this process start has been recorded.
struct Started {
    slots: Slots<File>,
    file_id: FileId,
    previous_boot: Option<Boot>,
    /// What the previous process may have promised.
    promise: RestoredPromise,
    /// Whether a matching promise file proves that the store is current.
    is_proven: bool,
}

/// Creates a store whose first slot records this process start.
fn start_new(data_dir: &Path, path: &Path, options: &StoreOptions) -> Result<Started, StoreError> {
    let slot = Slot {
        version: slot::OLDEST_VERSION,
        sequence: 1,
        boot: next_boot(0, options),
        record: None,
        owner: owner(options.node),
        unclean_starts: UncleanStarts::default(),
        store_id: options.new_store_id,
    };
    let (slots, file_id) = votes_file::create(data_dir, path, slot)?;

    // This node may have made a promise with a store that it has since lost.
    let promise = RestoredPromise::Unknown { last_possible: options.now };
    Ok(Started { slots, file_id, previous_boot: None, promise, is_proven: false })
}

/// Checks an existing store against the promise file's `proof`, and records this process start.
fn start_existing(
    votes: VotesFile,
    path: &Path,
    mut proof: Option<Proof>,
    exited_cleanly: bool,
    options: &StoreOptions,
) -> Result<Started, StoreError> {
    let VotesFile { file, file_id, index, mut slot, raw_slot } = votes;
    if !slot.belongs_to(owner(options.node)) {
        return Err(StoreError::WrongNode { path: path.to_path_buf(), node: options.node });
    }

    let mut assumed_promise = RestoredPromise::Unknown { last_possible: options.now };
    if slot.is_from_first_release() {
        slot.owner = owner(options.node);
        slot.store_id = options.new_store_id;
        // That release's promise file has a different layout, and its promises are void.
        proof = None;
        assumed_promise = RestoredPromise::Exact(None);
    }

    // This machine has written a newer slot, whose vote the store has forgotten.
    if proof.is_some_and(|proof| proof.sequence > slot.sequence) {
        return Err(StoreError::Outdated { path: path.to_path_buf() });
    }
    let proven_promise =
        proof.and_then(|proof| proof.promise_for(file_id, slot.boot, slot.sequence));
    let is_proven = proven_promise.is_some();
    let promise = proven_promise.unwrap_or(assumed_promise);

    let previous_boot = slot.boot;
    let boot = next_boot(previous_boot.sequence, options);
    let mut slots = Slots::new(file, index, slot);
    record_start(&mut slots, &raw_slot, boot, exited_cleanly, is_proven, options.unix_seconds)
        .map_err(io_error("write", path))?;
    Ok(Started { slots, file_id, previous_boot: Some(previous_boot), promise, is_proven })
}

/// Returns this process's boot ID, whose sequence rises even if the wall clock has gone back.
fn next_boot(previous_sequence: u64, options: &StoreOptions) -> Boot {
    let sequence = options.unix_seconds.max(previous_sequence.saturating_add(1));
    Boot { sequence, nonce: options.nonce }
}

/// Records this process start in an existing store. Unless a matching promise file proves that the
/// store is current (`is_proven`), also skips the terms in which a vote may have been forgotten.
fn record_start(
    slots: &mut Slots<impl Medium>,
    raw_slot: &[u8],
    boot: Boot,
    exited_cleanly: bool,
    is_proven: bool,
    unix_seconds: u64,
) -> io::Result<()> {
    slots.rewrite(raw_slot)?;
    slots.write(|next| {
        next.boot = boot;
        if !is_proven {
            next.record =
                next.record.take().map(|record| record.after_possible_rollback(unix_seconds));
        }
        if !exited_cleanly {
            next.unclean_starts.rotate_right(1);
            next.unclean_starts[0] = unix_seconds;
        }
    })
}

/// Reads the stored voter set without locking or changing anything. It is empty if there is none
/// yet.
///
/// # Errors
/// The store is unreadable, damaged, from a later release or owned by another node. [`open`] would
/// fail too.
pub fn stored_voters(data_dir: &Path, node: NodeId) -> Result<VoterSet, StoreError> {
    let path = data_dir.join("votes");
    let Some(slot) = votes_file::peek(&path)? else { return Ok(VoterSet::default()) };
    if !slot.belongs_to(owner(node)) {
        return Err(StoreError::WrongNode { path, node });
    }
    Ok(slot.record.map(|record| VoterSet::clone(&record.voters)).unwrap_or_default())
}

/// Creates an empty file that can be overwritten on a full disk.
fn create_file(path: &Path) -> io::Result<File> {
    let file = file::create(path)?;
    in_place::disable_cow(&file);
    Ok(file)
}

/// Hashes a node's name to identify the owner of a store.
fn owner(node: NodeId) -> u64 {
    fnv1a(node.as_bytes().iter().copied())
}

/// Makes the creation or renaming of a directory's entries durable.
fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns whether `error` means that the disk or the quota is full.
fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod frozen;
#[cfg(test)]
mod tests;
