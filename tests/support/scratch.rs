//! Keeps each test's files private, so that they disappear with it.
//!
//! The temporary directory is in memory unless a test needs a real disk. Concurrent tests would
//! otherwise contend for one disk, where an `fsync` or the start of a hook can take longer than
//! their short leases.

use rustix::mount::{MountFlags, mount};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

use crate::{WAIT_TIMEOUT, net, poll_until};

/// The directory of one test process. The harness owns it, so it is removed even if that process
/// crashes.
pub(crate) struct Scratch(TempDir);

impl Scratch {
    pub fn new() -> io::Result<Self> {
        let scratch = Self(tempfile::Builder::new().prefix("ringrift-tests-").tempdir()?);
        fs::create_dir(scratch.temp_dir())?;
        Ok(scratch)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns the `TMPDIR` of the test process.
    pub fn temp_dir(&self) -> PathBuf {
        self.path().join("ram")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A process that was just killed may still be writing.
        let _all_gone = poll_until(WAIT_TIMEOUT, || fs::remove_dir_all(self.path()).ok());
    }
}

/// Mounts private file systems on the temporary directory and on `/run`, where nodes keep their
/// promise files. Threads that already exist cannot see them.
pub(crate) fn mount_in_memory() -> io::Result<()> {
    net::keep_mounts_private()?;
    for mount_point in [&std::env::temp_dir(), Path::new("/run")] {
        mount("none", mount_point, "tmpfs", MountFlags::empty(), c"mode=755")?;
    }
    fs::create_dir("/run/lock")?;
    fs::set_permissions("/run/lock", Permissions::from_mode(0o1777))
}

/// Returns a temporary directory on a real disk.
pub fn on_disk() -> PathBuf {
    std::env::temp_dir().parent().expect("the tmpfs has a parent directory").to_owned()
}
