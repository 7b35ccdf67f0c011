//! Probes the vote store's disk with a small durable write, to detect a failure before a vote
//! depends on it.
//!
//! Votes are rare, so a disk could otherwise be broken for weeks unnoticed. The probe writes to its
//! own file, named `check`, and verifies that the `votes` file is still the one that was opened.
//! The [`Engine`](crate::driver::engine::Engine) decides when to probe and how long to wait.
//!
//! # Invariants
//!
//! 1. The probe runs on its own thread, so a hung probe never delays a vote.
//! 2. It never writes to `votes`.
//! 3. A full disk is not a failure as long as existing blocks can be overwritten, because `votes`
//!    is preallocated. The probe's file has the same size and attributes, so it behaves the same
//!    way.

use core::time::Duration;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Instant as Monotonic;
use tokio::sync::mpsc;

use super::{StoreLocation, file, in_place, is_disk_full};

/// The size of the probe file. It matches the `votes` file, because Btrfs would inline a smaller
/// file in its metadata and need free space to overwrite it.
const PROBE_FILE_LEN: usize = super::slot::FILE_LEN;

#[derive(Debug)]
pub struct DiskProbeResult {
    /// How long the write took, or `None` if it failed or the disk was full.
    pub took: Option<Duration>,
    /// The error that writing a vote would hit.
    pub error: Option<io::Error>,
}

/// A disk probe for one vote store.
#[derive(Debug)]
pub struct DiskProbe {
    location: StoreLocation,
    file: Option<File>,
    write_count: u64,
}

impl DiskProbe {
    pub(super) const fn new(location: StoreLocation) -> Self {
        Self { location, file: None, write_count: 0 }
    }

    /// Probes the disk once, blocking for as long as the disk takes.
    pub fn run(&mut self) -> DiskProbeResult {
        let started_at = Monotonic::now();
        match self.location.verify().and_then(|()| self.write()) {
            Ok(true) => DiskProbeResult { took: Some(started_at.elapsed()), error: None },
            Ok(false) => DiskProbeResult { took: None, error: None },
            Err(error) => DiskProbeResult { took: None, error: Some(error) },
        }
    }

    /// Writes the probe file. Returns `false` if there is no space to create it.
    fn write(&mut self) -> io::Result<bool> {
        let file = match self.file.take() {
            Some(file) => file,
            None => match file::open_or_create(&self.location.path.with_file_name("check")) {
                Err(error) if is_disk_full(&error) => return Ok(false),
                file => file?,
            },
        };
        let length = file.metadata()?.len();
        if length == 0 {
            in_place::disable_cow(&file);
        }

        // Write different bytes each time, so that the disk cannot skip the write.
        self.write_count = self.write_count.wrapping_add(1);
        let mut bytes = [0; PROBE_FILE_LEN];
        bytes[..8].copy_from_slice(&self.write_count.to_le_bytes());

        match file.write_all_at(&bytes, 0).and_then(|()| file.sync_data()) {
            Ok(()) => {
                self.file = Some(file);
                Ok(true)
            }
            Err(error) if is_disk_full(&error) && length < PROBE_FILE_LEN as u64 => Ok(false),
            Err(error) if is_disk_full(&error) => Err(io::Error::new(
                error.kind(),
                format!(
                    "{error}: this file system needs free space to record each vote, so free some space"
                ),
            )),
            Err(error) => Err(error),
        }
    }
}

/// Spawns a thread that probes once per message to the returned sender, and sends each result to
/// the returned receiver. It exits when the sender is dropped.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn(
    mut probe: DiskProbe,
) -> io::Result<(SyncSender<()>, mpsc::Receiver<DiskProbeResult>)> {
    let (results, receiver) = mpsc::channel(1);
    let (start, requests) = sync_channel(1);
    thread::Builder::new().name("disk-probe".into()).spawn(move || {
        for () in requests {
            let result = probe.run();
            if results.blocking_send(result).is_err() {
                return;
            }
        }
    })?;
    Ok((start, receiver))
}

#[cfg(test)]
mod tests {
    use super::super::FileId;
    use super::*;
    use std::fs;
    use tempfile::TempDir;

    fn probed_directory() -> (TempDir, DiskProbe) {
        let dir = tempfile::tempdir().unwrap();
        let votes = dir.path().join("votes");
        let file = File::create(&votes).unwrap();
        let file = FileId::of(&file.metadata().unwrap());
        (dir, DiskProbe::new(StoreLocation { path: votes, file }))
    }

    #[test]
    fn probe_succeeds_without_touching_votes() {
        let (dir, mut probe) = probed_directory();
        fs::write(dir.path().join("votes"), "votes").unwrap();
        for _ in 0..3 {
            let DiskProbeResult { took, error } = probe.run();
            assert!(took.is_some() && error.is_none(), "{error:?}");
        }
        assert_eq!(fs::read(dir.path().join("votes")).unwrap(), b"votes");
        assert_eq!(fs::metadata(dir.path().join("check")).unwrap().len(), PROBE_FILE_LEN as u64);
    }

    #[test]
    fn removed_or_replaced_store_fails_until_restored() {
        let (dir, mut probe) = probed_directory();
        let (votes, aside) = (dir.path().join("votes"), dir.path().join("aside"));
        fs::rename(&votes, &aside).unwrap();
        assert!(probe.run().error.unwrap().to_string().contains("was removed"));
        fs::write(&votes, "").unwrap();
        assert!(probe.run().error.unwrap().to_string().contains("was replaced"));
        fs::rename(&aside, &votes).unwrap();
        assert!(probe.run().error.is_none());
    }

    #[test]
    fn full_disk_is_not_a_failure() {
        let (_dir, mut probe) = probed_directory();
        probe.file = Some(File::options().write(true).open("/dev/full").unwrap());
        let DiskProbeResult { took, error } = probe.run();
        assert!(took.is_none() && error.is_none(), "{error:?}");
    }

    #[test]
    fn thread_probes_on_request_and_exits() {
        let (_dir, probe) = probed_directory();
        let (start, mut probed) = spawn(probe).unwrap();
        start.send(()).unwrap();
        assert!(probed.blocking_recv().unwrap().error.is_none());
        drop(start);
        assert!(probed.blocking_recv().is_none());
    }

    #[test]
    fn file_is_reopened_after_failed_write() {
        let (dir, mut probe) = probed_directory();
        probe.run();
        // A read-only descriptor makes the write fail.
        probe.file = Some(File::open(dir.path().join("check")).unwrap());
        assert!(probe.run().error.is_some());
        assert!(probe.run().error.is_none());
    }
}
