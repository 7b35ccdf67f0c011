//! Makes files overwritable in place, so that votes can be written on a full disk.
//!
//! Copy-on-write file systems such as btrfs need free space for every write, so a full disk would
//! stop elections. Btrfs makes an exception for a file that gets the `NOCOW` attribute while it is
//! empty. Where that is unavailable, the [disk probe](super::disk_probe) reports a full disk.

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use std::fs::File;
use std::path::Path;

/// Sets the `NOCOW` attribute on an empty file.
pub(super) fn disable_cow(file: &File) {
    // Other file systems reject the attribute.
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Replaces a copy-on-write `votes` file from an earlier release with a `NOCOW` copy, if there is
/// space. The promise file does not match the copy, so the voter then starts as it would after a
/// reboot.
pub(super) fn migrate(votes: &Path) {
    if needs_migration(votes) {
        let temp_path = votes.with_file_name("votes.new");
        let copied = std::fs::read(votes).and_then(|content| {
            use std::io::Write as _;
            let mut file = super::create_file(&temp_path)?;
            file.write_all(&content)?;
            file.sync_all()?;
            std::fs::rename(&temp_path, votes)?;
            File::open(votes.parent().unwrap_or(votes))?.sync_all()
        });
        if copied.is_err() {
            let _ = std::fs::remove_file(&temp_path);
        }
        let _ = std::fs::remove_file(votes.with_file_name("check"));
    }
}

/// Returns whether `votes` is on btrfs, lacks `NOCOW`, and is not in use by another process.
fn needs_migration(votes: &Path) -> bool {
    const BTRFS: u32 = 0x9123_683e;
    let Ok(file) = File::open(votes) else { return false };
    let is_btrfs = fstatfs(&file).is_ok_and(|stats| u32::try_from(stats.f_type) == Ok(BTRFS));
    is_btrfs
        && ioctl_getflags(&file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
        && file.try_lock().is_ok()
}
