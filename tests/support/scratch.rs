//! Where tests and their programs keep files: in memory, unless the disk is what they test.
//!
//! Tests that run side by side would wait for each other at one disk. While it is busy, a flush or the start of a hook can
//! take longer than their short leases.

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{PATIENCE, net, within};

/// Runs `test` with a temporary directory of its own, and removes all that it leaves there. Threads that exist already
/// do not see its files.
pub fn around<T>(test: impl FnOnce() -> T) -> T {
    let disk = tempfile::Builder::new().prefix("ringrift-tests-").tempdir().expect("a directory");
    let memory = disk.path().join("ram");
    fs::create_dir(&memory).expect("a directory");
    // A user who may not mount has no hosts either, so the tests with leases are ignored.
    let is_mounted = mount_memory(&memory).is_ok();
    tempfile::env::override_temp_dir(&memory).expect("no test has asked for it before");
    let result = test();
    if is_mounted {
        unmount(&memory, UnmountFlags::DETACH).expect("this process has mounted it");
    }
    // A process that was killed a moment ago may still write.
    let _all_gone = within(PATIENCE, || fs::remove_dir_all(disk.path()).ok());
    result
}

/// The temporary directory for tests of the disk.
pub fn on_disk() -> PathBuf {
    tempfile::env::temp_dir().parent().expect("`around` has made it").to_owned()
}

fn mount_memory(at: &Path) -> io::Result<()> {
    net::keep_mounts_private()?;
    Ok(mount("none", at, "tmpfs", MountFlags::empty(), c"mode=755")?)
}
