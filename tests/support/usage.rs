//! Measures what the processes of the binary under test hold, in order to find leaks.

use rustix::process::Pid;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use crate::daemon::lock_command::stat;
use crate::net::Net;
use crate::target::Target;
use crate::{WAIT_TIMEOUT, poll_until};

/// The resources of one process, or of several. Those of the user's programs are not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The children that have exited, and have not been reaped.
    pub zombies: usize,
    pub threads: usize,
    pub descriptors: usize,
}

impl Usage {
    /// Returns the sum over our processes on `hosts`.
    pub fn total(hosts: &[Arc<Net>]) -> Self {
        let mut total = Self::default();
        for usage in of_each_process(hosts) {
            total.zombies += usage.zombies;
            total.threads += usage.threads;
            total.descriptors += usage.descriptors;
        }
        total
    }

    /// Returns the most that any of our processes on `hosts` has of each resource. Unlike the total,
    /// this does not depend on how many processes happen to run.
    pub fn largest(hosts: &[Arc<Net>]) -> Self {
        let mut largest = Self::default();
        for usage in of_each_process(hosts) {
            largest.zombies = largest.zombies.max(usage.zombies);
            largest.threads = largest.threads.max(usage.threads);
            largest.descriptors = largest.descriptors.max(usage.descriptors);
        }
        largest
    }

    const fn is_within(self, level: Self) -> bool {
        self.zombies == 0 && self.threads <= level.threads && self.descriptors <= level.descriptors
    }

    /// Waits until `measure` returns a usage that has no zombie, and does not exceed this one.
    #[track_caller]
    pub fn wait_for_return(self, mut measure: impl FnMut() -> Self) {
        let returned = poll_until(WAIT_TIMEOUT, || measure().is_within(self).then_some(()));
        assert!(returned.is_some(), "the usage has grown from {self:?} to {:?}", measure());
    }

    /// Checks that no process on `hosts` has grown during a soak test, which began with this
    /// [largest](Self::largest) usage. The margin covers a node that has more clients or peers than then.
    #[track_caller]
    pub fn check_after_soak(self, hosts: &[Arc<Net>]) {
        let limit =
            Self { zombies: 0, threads: self.threads + 2, descriptors: self.descriptors + 16 };
        limit.wait_for_return(|| Self::largest(hosts));
        println!("largest process: {self:?} at first, {:?} at the end", Self::largest(hosts));
    }
}

fn of_each_process(hosts: &[Arc<Net>]) -> Vec<Usage> {
    let binary = fs::metadata(Target::current().binary).expect("the binary should exist");
    let mut usages = Vec::new();
    for pid in hosts.iter().flat_map(|host| host.pids()) {
        let Ok(program) = fs::metadata(format!("/proc/{pid}/exe")) else { continue };
        if (program.dev(), program.ino()) == (binary.dev(), binary.ino()) {
            usages.extend(of_process(pid));
        }
    }
    usages
}

/// Returns `None` if the process has exited.
fn of_process(pid: i32) -> Option<Usage> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
    let mut usage = Usage { descriptors, ..Usage::default() };
    for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
        usage.threads += 1;
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace() {
            let child = Pid::from_raw(child.parse().ok()?)?;
            usage.zombies += usize::from(stat(child, 0).as_deref() == Some("Z"));
        }
    }
    Some(usage)
}
