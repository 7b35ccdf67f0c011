//! Makes files overwritable in place, so that votes can be written on a full disk.
//!
//! Copy-on-write file systems such as btrfs need free space for every write, so a full disk would
//! stop elections. Btrfs makes an exception for a file that gets the `NOCOW` attribute while it is
//! empty. Where that is unavailable, the [disk probe](super::disk_probe) reports a full disk.

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::{create_file, file, sync_dir};

/// Sets the `NOCOW` attribute on an empty file.
pub(super) fn disable_cow(file: &File) {
    // Other file systems reject the attribute.
    if let Ok(flags) = ioctl_getflags(file) {
        let _ = ioctl_setflags(file, flags | IFlags::NOCOW);
    }
}

/// Replaces a copy-on-write `votes` file from an earlier release with a `NOCOW` copy, if there is
/// space. The promise file does not match the copy, so the voter then starts as it would after a
/// reboot.
pub(super) fn migrate(votes: &Path) {
    let Ok(file) = file::open(votes, File::options().read(true)) else { return };
    if !is_copy_on_write(&file) {
        return;
    }
    // Another process has the store open.
    if file.try_lock().is_err() {
        return;
    }
    drop(file);

    let temp_path = votes.with_file_name("votes.new");
    if replace_with_copy(votes, &temp_path).is_err() {
        let _ = fs::remove_file(&temp_path);
    }

    // The disk probe recreates its file with the attribute.
    let _ = fs::remove_file(votes.with_file_name("check"));
}

fn replace_with_copy(votes: &Path, temp_path: &Path) -> io::Result<()> {
    let content = fs::read(votes)?;
    let mut file = create_file(temp_path)?;
    file.write_all(&content)?;
    file.sync_all()?;
    fs::rename(temp_path, votes)?;
    sync_dir(votes.parent().unwrap_or(votes))
}

/// Returns whether `file` is on btrfs and lacks `NOCOW`.
fn is_copy_on_write(file: &File) -> bool {
    const BTRFS: u32 = 0x9123_683e;
    let is_btrfs = fstatfs(file).is_ok_and(|stats| u32::try_from(stats.f_type) == Ok(BTRFS));
    is_btrfs && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}
