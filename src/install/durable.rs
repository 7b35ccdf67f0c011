//! Makes the installer's changes to directories survive a power cut.
//!
//! A file's contents are synced when it is written, but its name belongs to its directory. `syncfs`
//! would be simpler, but it waits for every other program's writes, and can stall a voter's disk.

use rustix::fs::{Mode, OFlags, fsync, open};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::exit::Failure;

/// The directory in which `systemctl enable` links our units.
pub(super) const ENABLED_UNITS: &str = "/etc/systemd/system/multi-user.target.wants";

/// Syncs `paths`, whose owners may have changed, and their ancestors. Any of them may have been created
/// or deleted.
///
/// # Errors
/// Exit status 69 if the disk fails.
pub(super) fn sync_paths(paths: &[PathBuf]) -> Result<(), Failure> {
    let paths: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
    for path in paths {
        // Merely opening a device can have an effect.
        let kind =
            if path.is_file() { OFlags::NOFOLLOW | OFlags::NONBLOCK } else { OFlags::DIRECTORY };
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | kind;
        match open(path, flags, Mode::empty()).and_then(fsync) {
            Ok(()) => {}
            // The path is gone, is a link, or is not this user's to change.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ACCESS) => {}
            // The file system does not support syncing.
            Err(Errno::INVAL | Errno::ROFS | Errno::NOTSUP | Errno::NOSYS | Errno::BADF) => {}
            Err(error) => {
                return Err(Failure::unavailable(format!(
                    "cannot sync {}: {error}. The changes are in effect, but a power cut could \
                     undo them. Check that disk",
                    path.display()
                )));
            }
        }
    }
    Ok(())
}
