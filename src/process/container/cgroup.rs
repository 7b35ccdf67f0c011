//! Asks the kernel whether a container has processes, which needs no daemon.
//!
//! A PID would not do, because `docker restart` changes it. Nor would a search of `/proc`, from which
//! `hidepid` can hide a process at any time.

use procfs::process::Process;
use std::fs;
use std::path::{Path, PathBuf};

const MOUNT_POINT: &str = "/sys/fs/cgroup";

/// The directory of a container's cgroup, which is the same after `docker restart`.
#[derive(Debug)]
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    /// Returns `None` unless `pid` is visible here, and belongs to Docker's container `id`. It does not
    /// if the daemon is remote.
    pub(super) fn find(id: &str, pid: i32) -> Option<Self> {
        for group in Process::new(pid).ok()?.cgroups().ok()? {
            // Podman can always be asked, and its client does not outlast a restart of the container.
            if !group.pathname.contains(id) || group.pathname.contains("libpod") {
                continue;
            }

            // With cgroups version 2, there is a single hierarchy, which lists no controllers.
            let hierarchy = Path::new(MOUNT_POINT).join(group.controllers.join(","));
            let path = Path::new(group.pathname.trim_start_matches('/'));
            // The first process may be in a group below the container's, as systemd is.
            let own = path.ancestors().filter(|path| path.to_string_lossy().contains(id)).last()?;
            if hierarchy.join(own).is_dir() {
                return Some(Self(hierarchy.join(own)));
            }
        }
        None
    }

    /// Returns `true` only if the container certainly has no process.
    pub(super) fn is_empty(&self) -> bool {
        match fs::read_to_string(self.0.join("cgroup.events")) {
            Ok(events) => events.lines().any(|line| line == "populated 0"),
            // Version 1 lacks that file, and no cgroup with processes can be removed.
            Err(_) => matches!(self.0.try_exists(), Ok(false)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_of_another_container_proves_nothing() {
        assert!(Cgroup::find("0123456789ab", std::process::id().cast_signed()).is_none());
    }

    #[test]
    fn cgroup_is_empty_only_if_it_is_unpopulated_or_gone() {
        let directory = tempfile::tempdir().unwrap();
        let cgroup = Cgroup(directory.path().to_owned());
        assert!(!cgroup.is_empty());

        for (events, expected) in [("populated 1\nfrozen 0\n", false), ("populated 0\n", true)] {
            fs::write(directory.path().join("cgroup.events"), events).unwrap();
            assert_eq!(cgroup.is_empty(), expected);
        }
        drop(directory);
        assert!(cgroup.is_empty());
    }
}
