//! The vote store: a voter's durable state.
//!
//! A voter that votes twice in one term can elect two leaders, so a vote reaches stable storage
//! before it is sent. After a restart, the `votes` file tells the voter whom it voted for. The
//! promise file (see `promise.rs`) tells it what it has promised a leader, and whether its previous
//! process is dead.
//!
//! | file | purpose |
//! |---|---|
//! | `slot.rs` | the format of `votes`: two slots, written alternately |
//! | `promise.rs` | the promise file |
//! | `in_place.rs` | allows votes to be written on a full disk |
//! | `worker.rs` | the writer thread |
//! | `table/` | the lock table, which has its own file and thread |
//! | `removals.rs` | the nodes that operators have removed |
//! | `legacy_voters.rs` | the voters that run a release without the lock table |
//! | `text_file.rs` | reads and writes those two lists |
//! | `disk_probe.rs` | periodic test writes that detect a broken disk early |
//! | `fields.rs`, `error.rs` | fixed-layout encoding, and errors |
//!
//! The data directory contains `votes`, `locks`, `removals`, `legacy-voters`, `check` (written by
//! the disk probe) and `lock`. The `lock` file is locked while the process runs, and contains its
//! process ID until it exits cleanly. The promise file is in a runtime directory, which need not
//! survive a reboot.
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

pub mod disk_probe;
mod error;
pub(crate) mod fields;
mod in_place;
pub mod legacy_voters;
mod promise;
pub mod removals;
pub(crate) mod slot;
pub mod table;
pub mod text_file;
pub mod worker;

use core::fmt;
use ringrift_wire::{Boot, NodeId, VoterSet};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub use error::StoreError;
use error::io_error;
use promise::{PromiseFile, Proof};
use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord};
use ringrift_proto::hash::fnv1a;
use ringrift_proto::time::Instant;
pub use slot::UncleanStarts;
use slot::{Medium, Slot, Slots};

/// Identifies the `votes` file. A copy has a different identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    pub device: u64,
    pub inode: u64,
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
            Ok(metadata)
                if (metadata.dev(), metadata.ino()) == (self.file.device, self.file.inode) =>
            {
                return Ok(());
            }
            Ok(_) => "replaced",
            Err(error) if error.kind() == io::ErrorKind::NotFound => "removed",
            Err(error) => return Err(error),
        };
        Err(io::Error::other(format!(
            "{} was {change} while this node was running; restore it, or restart this node so that \
             the leader readmits it as a new voter",
            self.path.display()
        )))
    }
}

/// An open store and the state that was read from it.
#[derive(Debug)]
pub struct OpenedStore {
    pub store: Store,
    pub boot: Boot,
    /// The previous start under any release, or `None` if the store is new.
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
    let mut existing = read_slots(&path)?;
    let owner = owner(options.node);
    let is_first_release = existing
        .as_mut()
        .is_some_and(|existing| existing.slot.fill_legacy_fields(owner, options.new_store_id));
    if existing.as_ref().is_some_and(|existing| existing.slot.owner != owner) {
        return Err(StoreError::WrongNode { path, node: options.node });
    }
    let previous_boot = existing.as_ref().map(|existing| existing.slot.boot);
    let previous_sequence = previous_boot.map_or(0, |boot| boot.sequence);
    let boot = Boot {
        sequence: options.unix_seconds.max(previous_sequence.saturating_add(1)),
        nonce: options.nonce,
    };
    let promise_file = promise_path.zip(options.boot_clock);
    let unknown = RestoredPromise::Unknown { last_possible: options.now };
    // The first release's promise file has a different layout too, and its promises are void.
    let (trusted_file, fallback) = if is_first_release {
        (None, RestoredPromise::Exact(None))
    } else {
        (promise_file, unknown)
    };
    let (slots, file_id, proven_promise) = match existing {
        Some(existing) => {
            let proof = trusted_file.and_then(|(path, clock)| promise::read(path, clock));
            if proof.is_some_and(|proof| proof.sequence > existing.slot.sequence) {
                return Err(StoreError::Outdated { path });
            }
            let proven_promise = proof.and_then(|proof| {
                proof.promise_for(existing.file_id, existing.slot.boot, existing.slot.sequence)
            });
            let mut slots = Slots::new(existing.file, existing.index, existing.slot);
            let is_proven = proven_promise.is_some();
            record_start(
                &mut slots,
                &existing.raw_slot,
                boot,
                exited_cleanly,
                is_proven,
                options.unix_seconds,
            )
            .map_err(io_error("write", &path))?;
            (slots, existing.file_id, proven_promise)
        }
        None => {
            let (slots, file_id) = create(data_dir, &path, boot, options)?;
            (slots, file_id, None)
        }
    };
    let newest = slots.newest().clone();
    let promise = proven_promise.unwrap_or(fallback);
    let promise_file = promise_file.map(|(path, boot_clock)| {
        let proof =
            Proof { boot_clock, file_id, nonce: boot.nonce, sequence: newest.sequence, promise };
        PromiseFile::create(path, proof)
    });
    let may_release = proven_promise.is_some();
    let restored = Restored { store: newest.store_id, record: newest.record, promise, may_release };
    let location = StoreLocation { path, file: file_id };
    let store = Store { slots, promise: promise_file, location, _lock: lock };
    Ok(OpenedStore { store, boot, previous_boot, restored, unclean_starts: newest.unclean_starts })
}

/// Reads the stored voter set without locking or changing anything. It is empty if there is none
/// yet.
///
/// # Errors
/// The store is unreadable, damaged, from a later release or owned by another node. [`open`] would
/// fail too.
pub fn stored_voters(data_dir: &Path, node: NodeId) -> Result<VoterSet, StoreError> {
    let path = data_dir.join("votes");
    let mut content = Vec::new();
    let read = File::open(&path)
        .and_then(|file| file.take(slot::FILE_LEN as u64).read_to_end(&mut content));
    match read {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(io_error("read", &path)(error));
        }
        _ if content.is_empty() => return Ok(VoterSet::default()),
        _ => {}
    }
    let mut slot = match slot::newest(&content) {
        Err(version) => return Err(StoreError::NewerFormat { path, version }),
        Ok(None) => return Err(StoreError::Damaged { path }),
        Ok(Some((_, slot))) => slot,
    };
    slot.fill_legacy_fields(owner(node), 0);
    if slot.owner != owner(node) {
        return Err(StoreError::WrongNode { path, node });
    }
    Ok(slot.record.map(|record| VoterSet::clone(&record.voters)).unwrap_or_default())
}

/// An open `votes` file and its newest slot.
struct VotesFile {
    file: File,
    file_id: FileId,
    index: u64,
    slot: Slot,
    /// The raw bytes of that slot.
    raw_slot: Vec<u8>,
}

fn read_slots(path: &Path) -> Result<Option<VotesFile>, StoreError> {
    let mut file = match OpenOptions::new().read(true).write(true).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path)(error)),
    };
    // Lock this file too, in case the lock file was removed.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(StoreError::Locked { path: path.to_path_buf(), holder: None });
    }
    let file_id = file_id_of(&file, path)?;
    let mut content = Vec::new();
    Read::by_ref(&mut file)
        .take(slot::FILE_LEN as u64)
        .read_to_end(&mut content)
        .map_err(io_error("read", path))?;
    if content.is_empty() {
        return Ok(None);
    }
    match slot::newest(&content) {
        Err(version) => Err(StoreError::NewerFormat { path: path.to_path_buf(), version }),
        Ok(None) => Err(StoreError::Damaged { path: path.to_path_buf() }),
        Ok(Some((index, slot))) => {
            let mut raw_slot = content.split_off(if index == 0 { 0 } else { slot::STRIDE });
            raw_slot.truncate(slot::STRIDE);
            Ok(Some(VotesFile { file, file_id, index, slot, raw_slot }))
        }
    }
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

/// Creates `votes` under a temporary name and renames it, so that it always has a valid slot.
fn create(
    data_dir: &Path,
    path: &Path,
    boot: Boot,
    options: &StoreOptions,
) -> Result<(Slots<File>, FileId), StoreError> {
    let temp_path = data_dir.join("votes.new");
    let file = create_file(&temp_path).map_err(io_error("create", &temp_path))?;
    // No other process can hold this lock, so a failure means that the file system does not support
    // locks.
    let _ = file.try_lock();
    let file_id = file_id_of(&file, &temp_path)?;
    let slot = Slot {
        version: slot::OLDEST_VERSION,
        sequence: 1,
        boot,
        record: None,
        owner: owner(options.node),
        unclean_starts: UncleanStarts::default(),
        store_id: options.new_store_id,
    };
    let mut content = vec![0; slot::FILE_LEN];
    content[..slot::SLOT_LEN].copy_from_slice(&slot::encode(&slot));
    (&file)
        .write_all(&content)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temp_path, path))
        .and_then(|()| File::open(data_dir)?.sync_all())
        .map_err(io_error("write", path))?;
    Ok((Slots::new(file, 0, slot), file_id))
}

/// Creates an empty file that can be overwritten on a full disk.
fn create_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
    in_place::disable_cow(&file);
    Ok(file)
}

/// Hashes a node's name to identify the owner of a store.
fn owner(node: NodeId) -> u64 {
    fnv1a(node.as_bytes().iter().copied())
}

fn file_id_of(file: &File, path: &Path) -> Result<FileId, StoreError> {
    let metadata = file.metadata().map_err(io_error("read the metadata of", path))?;
    Ok(FileId { device: metadata.dev(), inode: metadata.ino() })
}

fn make_private_dir(path: &Path) -> Result<(), StoreError> {
    let existed = path.exists();
    let metadata = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .and_then(|()| fs::metadata(path))
        .map_err(io_error("create the directory", path))?;
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o022 != 0 {
        return Err(StoreError::NotPrivate { path: path.to_path_buf(), mode });
    }
    if let Some(parent) = path.parent().filter(|_| !existed) {
        // A new directory's entry must be as durable as the files in it. The parent of a
        // single-component relative path is empty.
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        let synced = File::open(parent).and_then(|parent| parent.sync_all());
        synced.map_err(io_error("sync the directory", parent))?;
    }
    Ok(())
}

/// Records a clean exit. If this fails, the next start merely counts as following a crash.
pub fn mark_clean(data_dir: &Path) {
    let lock = OpenOptions::new().write(true).open(data_dir.join("lock"));
    let _ = lock.and_then(|lock| lock.set_len(0));
}

/// Opens or creates a private file, without following symlinks.
fn open_for_writing(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed())
        .open(path)
}

/// Returns whether `error` means that the disk or the quota is full.
fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Acquires the store's lock. Also returns whether the previous process exited cleanly.
fn lock(data_dir: &Path) -> Result<(File, bool), StoreError> {
    let path = data_dir.join("lock");
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let _ = Read::by_ref(&mut file).take(32).read_to_string(&mut text);
            let holder = text.trim().parse().ok();
            return Err(StoreError::Locked { path: data_dir.to_path_buf(), holder });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("lock", &path)(error)),
    }
    let pid_len = file.metadata().map_err(io_error("read the metadata of", &path))?.len();
    file.set_permissions(Permissions::from_mode(0o600))
        .and_then(|()| file.set_len(0))
        .map_err(io_error("write", &path))?;
    match writeln!(file, "{}", std::process::id()) {
        // A voter can start on a full disk, since `votes` is preallocated.
        Err(error) if is_disk_full(&error) => {}
        written => written.map_err(io_error("write", &path))?,
    }
    Ok((file, pid_len == 0))
}

#[cfg(test)]
mod frozen;
#[cfg(test)]
mod tests;
