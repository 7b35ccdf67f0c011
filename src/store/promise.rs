//! The promise file, which carries a voter's promise across a process restart.
//!
//! A leader may act during its lease because a quorum of voters has promised not to elect another
//! before it expires, so a restarted voter must know what it has promised. Promises are timed by
//! the boot clock, which resets at a reboot. The latest one is therefore kept in a runtime
//! directory, together with the identity of the boot clock and of the vote store state that it
//! belongs to. A disk that was copied, moved or restored has no matching file. A voter without one
//! abstains until any promise that it may have made has expired.
//!
//! The file is overwritten in place without fsync, since the page cache lasts until the next
//! reboot. It has 256 bytes, and integers are little endian:
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `RRPROMIS` |
//! | 8..12 | format version, 1 |
//! | 12..28 | the boot clock |
//! | 28..44 | device and inode of `votes` |
//! | 44..52 | nonce of the process that wrote it |
//! | 52..60 | sequence of the newest slot of `votes` |
//! | 60 | 0: no promise; 1: the promise below; 2: unknown, but expired by `until` |
//! | 61..125 | promised to: length and name |
//! | 125..141 | nonce and term of the promise |
//! | 141..149 | `until`, in nanoseconds of the boot clock |
//! | 252..256 | CRC-32 of the preceding bytes |
//!
//! # Invariants
//!
//! 1. The file is valid only under the boot clock and for the `votes` file that it names, and only
//!    if its writer was the last process to open the store.
//! 2. If it names a newer slot than the store has, the store is an outdated copy.
//! 3. If it cannot be written, it is removed, and the voter waits after a restart.

use ringrift_proto::election::record::{Promise, RestoredPromise};
use ringrift_proto::time::Instant;
use ringrift_wire::Boot;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use super::fields::{Reader, Writer, has_valid_checksum};
use super::{FileId, file};

const FILE_LEN: usize = 256;
const MAGIC: &[u8; 8] = b"RRPROMIS";
const VERSION: u32 = 1;

/// The contents of the promise file. If they match the vote store, they prove that the store is
/// current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Proof {
    /// The identity of the boot clock that times the promise.
    pub(super) boot_clock: u128,
    /// The identity of `votes`.
    pub(super) file_id: FileId,
    /// The boot nonce of the process that wrote the file.
    pub(super) nonce: u64,
    /// The sequence number of the newest slot on stable storage.
    pub(super) sequence: u64,
    pub(super) promise: RestoredPromise,
}

impl Proof {
    /// Returns the promise if it belongs to the given `votes` file, whose newest slot has this
    /// `boot` and `sequence`.
    pub(super) fn promise_for(
        &self,
        file_id: FileId,
        boot: Boot,
        sequence: u64,
    ) -> Option<RestoredPromise> {
        // The store is a copy, and the original may have voted since.
        if self.file_id != file_id {
            return None;
        }
        // Another process has opened the store since, and may have made a later promise.
        if self.nonce != boot.nonce {
            return None;
        }
        // The store has lost a write.
        if self.sequence > sequence {
            return None;
        }
        Some(self.promise)
    }
}

/// The promise file, kept up to date by the process that has the store open.
pub(super) struct PromiseFile {
    path: PathBuf,
    content: Proof,
    open: Option<File>,
}

impl PromiseFile {
    /// Writes the file at `path`, creating its directory if necessary.
    pub(super) fn create(path: &Path, content: Proof) -> Self {
        if let Some(dir) = path.parent() {
            let _ = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        }
        let mut file = Self { path: path.to_path_buf(), content, open: None };
        // A failure may leave the old file behind. It names the previous process, so no later start
        // accepts it.
        let _ = file.write();
        file
    }

    /// Replaces the stored promise.
    ///
    /// # Errors
    /// The file could be neither written nor removed, so its content may be outdated.
    pub(super) fn set_promise(&mut self, promise: RestoredPromise) -> io::Result<()> {
        self.content.promise = promise;
        self.write()
    }

    /// Records that a newer slot is on stable storage. If this fails, an outdated copy of the store
    /// may later go undetected.
    pub(super) fn set_sequence(&mut self, sequence: u64) {
        self.content.sequence = sequence;
        let _ = self.write();
    }

    fn write(&mut self) -> io::Result<()> {
        if self.overwrite(&encode(&self.content)).is_ok() {
            return Ok(());
        }

        self.open = None;
        let Err(error) = fs::remove_file(&self.path) else { return Ok(()) };
        // A read-only file system returns an error even if the file does not exist.
        match fs::symlink_metadata(&self.path) {
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        }
    }

    fn overwrite(&mut self, bytes: &[u8; FILE_LEN]) -> io::Result<()> {
        let file = match self.open.take() {
            Some(file) => file,
            None => file::open_or_create(&self.path)?,
        };
        file.write_all_at(bytes, 0)?;
        self.open = Some(file);
        Ok(())
    }
}

/// Reads the file, if it was written under this boot clock.
pub(super) fn read(path: &Path, boot_clock: u128) -> Option<Proof> {
    decode(&fs::read(path).ok()?).filter(|proof| proof.boot_clock == boot_clock)
}

pub(super) fn encode(content: &Proof) -> [u8; FILE_LEN] {
    let mut bytes = [0; FILE_LEN];
    let mut writer = Writer::new(&mut bytes);
    writer.bytes(MAGIC);
    writer.u32(VERSION);
    writer.u128(content.boot_clock);
    writer.u64(content.file_id.device);
    writer.u64(content.file_id.inode);
    writer.u64(content.nonce);
    writer.u64(content.sequence);

    let (kind, name, nonce, term, until) = match content.promise {
        RestoredPromise::Exact(None) => (0, None, 0, 0, Instant::ZERO),
        RestoredPromise::Exact(Some(promise)) => {
            (1, Some(promise.to), promise.nonce, promise.term, promise.until)
        }
        RestoredPromise::Unknown { last_possible } => (2, None, 0, 0, last_possible),
    };
    writer.u8(kind);
    writer.name(name);
    writer.u64(nonce);
    writer.u64(term);
    writer.u64(until.as_nanos());

    writer.write_checksum();
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Option<Proof> {
    if bytes.len() != FILE_LEN || !has_valid_checksum(bytes) {
        return None;
    }
    let mut reader = Reader(bytes);
    if reader.bytes()? != *MAGIC || reader.u32()? != VERSION {
        return None;
    }

    let boot_clock = reader.u128()?;
    let file_id = FileId { device: reader.u64()?, inode: reader.u64()? };
    let writer_nonce = reader.u64()?;
    let sequence = reader.u64()?;

    let kind = reader.u8()?;
    let to = reader.name()?;
    let nonce = reader.u64()?;
    let term = reader.u64()?;
    let until = Instant::from_nanos(reader.u64()?);
    let promise = match (kind, to) {
        (0, None) => RestoredPromise::Exact(None),
        (1, Some(to)) => RestoredPromise::Exact(Some(Promise { to, nonce, term, until })),
        (2, None) => RestoredPromise::Unknown { last_possible: until },
        _ => return None,
    };

    Some(Proof { boot_clock, file_id, nonce: writer_nonce, sequence, promise })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    const CLOCK: u128 = 3;
    const FILE_ID: FileId = FileId { device: 1, inode: 2 };

    fn promise(until: u64) -> RestoredPromise {
        RestoredPromise::Exact(Some(Promise {
            to: "nebius-h100-3".parse().unwrap(),
            nonce: 6,
            term: 7,
            until: Instant::from_nanos(until),
        }))
    }

    fn proof(until: u64) -> Proof {
        let promise = promise(until);
        Proof { boot_clock: CLOCK, file_id: FILE_ID, nonce: 44, sequence: 9, promise }
    }

    #[test]
    fn last_write_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/promise");
        let mut file = PromiseFile::create(&path, proof(1));
        assert_eq!(read(&path, CLOCK), Some(proof(1)));
        let unknown = RestoredPromise::Unknown { last_possible: Instant::from_nanos(5) };
        for stored in [unknown, RestoredPromise::Exact(None), promise(9), promise(10)] {
            file.set_promise(stored).unwrap();
            assert_eq!(read(&path, CLOCK), Some(Proof { promise: stored, ..proof(1) }));
        }
        file.set_sequence(12);
        assert_eq!(read(&path, CLOCK), Some(Proof { sequence: 12, ..proof(10) }));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn proof_must_match_clock_file_process_and_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("promise");
        PromiseFile::create(&path, proof(9));
        assert_eq!(read(&path, CLOCK + 1), None);
        let boot = Boot { sequence: 4, nonce: 44 };
        assert_eq!(proof(9).promise_for(FILE_ID, boot, 9), Some(promise(9)));
        assert_eq!(
            proof(9).promise_for(FILE_ID, boot, 10),
            Some(promise(9)),
            "killed between the two writes"
        );
        assert_eq!(proof(9).promise_for(FILE_ID, boot, 8), None);
        assert_eq!(proof(9).promise_for(FileId { inode: 3, ..FILE_ID }, boot, 9), None);
        assert_eq!(proof(9).promise_for(FILE_ID, Boot { nonce: 45, ..boot }, 9), None);
    }

    #[test]
    fn corrupt_or_truncated_file_is_rejected() {
        let good = encode(&proof(9));
        assert_eq!(decode(&good), Some(proof(9)));
        for offset in 0..FILE_LEN {
            let mut bad = good;
            bad[offset] ^= 1;
            assert_eq!(decode(&bad), None, "byte {offset}");
            assert_eq!(decode(&good[..offset]), None, "{offset} bytes");
        }
    }

    #[test]
    fn unwritable_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("promise");
        let mut file = PromiseFile::create(&path, proof(9));
        // A read-only descriptor makes the write fail.
        file.open = Some(File::open(&path).unwrap());
        file.set_promise(promise(10)).unwrap();
        assert!(!path.exists());
        // The next write recreates the file.
        file.set_promise(promise(11)).unwrap();
        assert_eq!(read(&path, CLOCK), Some(proof(11)));
    }

    #[test]
    fn write_fails_if_file_cannot_be_removed() {
        let dir = tempfile::tempdir().unwrap();
        // A non-empty directory can be neither written nor unlinked.
        let path = dir.path().join("promise");
        fs::create_dir_all(path.join("inner")).unwrap();
        assert!(PromiseFile::create(&path, proof(9)).set_promise(promise(9)).is_err());
    }

    #[test]
    fn write_fails_if_removal_cannot_be_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let run = dir.path().join("run");
        let mut file = PromiseFile::create(&run.join("promise"), proof(9));
        file.open = None;
        fs::rename(&run, dir.path().join("aside")).unwrap();
        std::os::unix::fs::symlink("run", &run).unwrap();
        assert!(file.set_promise(promise(10)).is_err());
    }

    #[test]
    fn missing_directory_counts_as_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/promise");
        let mut file = PromiseFile::create(&path, proof(9));
        file.open = None;
        fs::remove_dir_all(dir.path().join("run")).unwrap();
        file.set_promise(promise(9)).unwrap();
    }
}
