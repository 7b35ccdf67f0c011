//! Tries a small durable write in the directory of the vote store, to find a broken disk before a
//! vote needs it.
//!
//! Votes are rare, so a disk may have been broken for weeks when the next one is due. The probe
//! also checks that the directory is still the one that was opened. The engine decides when to
//! probe, and how long to wait for the result.
//!
//! 1. It runs on a thread of its own, so a disk that hangs delays no vote.
//! 2. It does not touch `votes`.
//! 3. A full disk is no failure where what was written before can be written again: then `votes` has its room,
//!    too. The file of the probe is like that of the votes, so it tells.

use core::time::Duration;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Instant as Monotonic;
use tokio::sync::mpsc;

use super::{StoreLocation, in_place, is_full, open_for_writing};

/// As long as the file of the votes. Btrfs keeps a small file among its metadata, and needs free space to write it again.
const LENGTH: usize = super::slot::FILE;

#[derive(Debug)]
pub struct DiskProbeResult {
    /// How long the write took; `None` if the disk was full.
    pub took: Option<Duration>,
    /// Why a vote could not be written.
    pub error: Option<io::Error>,
}

/// The probe of one store.
#[derive(Debug)]
pub struct DiskProbe {
    location: StoreLocation,
    file: Option<File>,
    count: u64,
}

impl DiskProbe {
    pub(super) const fn new(location: StoreLocation) -> Self {
        Self { location, file: None, count: 0 }
    }

    /// Probes the disk once; this takes as long as the disk does.
    pub fn run(&mut self) -> DiskProbeResult {
        let began = Monotonic::now();
        match self.location.verify().and_then(|()| self.write()) {
            Ok(written) => DiskProbeResult { took: written.then(|| began.elapsed()), error: None },
            Err(error) => DiskProbeResult { took: None, error: Some(error) },
        }
    }

    /// Returns whether there was room for it.
    fn write(&mut self) -> io::Result<bool> {
        let file = match self.file.take() {
            Some(file) => file,
            None => match open_for_writing(&self.location.path.with_file_name("check")) {
                Err(error) if is_full(&error) => return Ok(false),
                file => file?,
            },
        };
        let length = file.metadata()?.len();
        if length == 0 {
            in_place::mark(&file);
        }
        // Other bytes each time, so that no disk can skip the write.
        self.count = self.count.wrapping_add(1);
        let mut bytes = [0; LENGTH];
        bytes[..8].copy_from_slice(&self.count.to_le_bytes());
        match file.write_all_at(&bytes, 0).and_then(|()| file.sync_data()) {
            Ok(()) => {
                self.file = Some(file);
                Ok(true)
            }
            Err(error) if is_full(&error) && length < LENGTH as u64 => Ok(false),
            Err(error) if is_full(&error) => Err(io::Error::new(
                error.kind(),
                format!("{error}: this file system needs free space for each vote, so make room"),
            )),
            Err(error) => Err(error),
        }
    }
}

/// Starts the thread. It probes once for each message to the returned sender, and ends when that is
/// dropped. The receiver gets the results.
///
/// # Errors
/// The system has no thread left.
pub fn spawn(
    mut probe: DiskProbe,
) -> io::Result<(SyncSender<()>, mpsc::Receiver<DiskProbeResult>)> {
    let (results, answers) = mpsc::channel(1);
    let (start, requests) = sync_channel(1);
    let run = move || {
        while requests.recv().is_ok() && results.blocking_send(probe.run()).is_ok() {}
    };
    thread::Builder::new().name("disk-probe".into()).spawn(run)?;
    Ok((start, answers))
}

#[cfg(test)]
mod tests {
    use super::super::{StoreFile, place_of};
    use super::*;
    use std::fs;
    use tempfile::TempDir;

    fn probed_directory() -> (TempDir, DiskProbe) {
        let dir = tempfile::tempdir().unwrap();
        let votes = dir.path().join("votes");
        let file = File::create(&votes).unwrap();
        let file: StoreFile = place_of(&file, &votes).unwrap();
        (dir, DiskProbe::new(StoreLocation { path: votes, file }))
    }

    #[test]
    fn a_sound_directory_passes_and_its_votes_are_not_touched() {
        let (dir, mut probe) = probed_directory();
        fs::write(dir.path().join("votes"), "votes").unwrap();
        for _ in 0..3 {
            let DiskProbeResult { took, error } = probe.run();
            assert!(took.is_some() && error.is_none(), "{error:?}");
        }
        assert_eq!(fs::read(dir.path().join("votes")).unwrap(), b"votes");
        assert_eq!(fs::metadata(dir.path().join("check")).unwrap().len(), LENGTH as u64);
    }

    #[test]
    fn a_removed_or_replaced_file_fails_until_it_is_back() {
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
    fn a_full_disk_is_no_failure() {
        let (_dir, mut probe) = probed_directory();
        probe.file = Some(File::options().write(true).open("/dev/full").unwrap());
        let DiskProbeResult { took, error } = probe.run();
        assert!(took.is_none() && error.is_none(), "{error:?}");
    }

    #[test]
    fn the_thread_probes_when_it_is_asked_and_ends_with_its_queue() {
        let (_dir, probe) = probed_directory();
        let (start, mut probed) = spawn(probe).unwrap();
        start.send(()).unwrap();
        assert!(probed.blocking_recv().unwrap().error.is_none());
        drop(start);
        assert!(probed.blocking_recv().is_none());
    }

    #[test]
    fn after_a_failed_write_the_next_probe_opens_the_file_again() {
        let (dir, mut probe) = probed_directory();
        probe.run();
        // It takes no more writes.
        probe.file = Some(File::open(dir.path().join("check")).unwrap());
        assert!(probe.run().error.is_some());
        assert!(probe.run().error.is_none());
    }
}
