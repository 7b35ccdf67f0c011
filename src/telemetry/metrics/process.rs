//! Process metrics from the kernel. Values that are unavailable are omitted.

use procfs::process::{Process, Stat};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::fs;

/// The contents of `/proc/self/stat`. `procfs` rejects a `status` that lacks any of twenty fields.
pub(super) struct ProcStatus(Option<Stat>);

impl ProcStatus {
    pub(super) fn now() -> Self {
        Self(Process::myself().and_then(|process| process.stat()).ok())
    }

    pub(super) fn resident_bytes(&self) -> Option<f64> {
        Some((self.0.as_ref()?.rss * procfs::page_size()) as f64)
    }

    pub(super) fn virtual_bytes(&self) -> Option<f64> {
        Some(self.0.as_ref()?.vsize as f64)
    }

    pub(super) fn threads(&self) -> Option<f64> {
        Some(self.0.as_ref()?.num_threads as f64)
    }
}

pub(super) fn cpu_seconds() -> f64 {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9
}

pub(super) fn open_files() -> Option<f64> {
    // Exclude the descriptor that is used to read the directory.
    fs::read_dir("/proc/self/fd").ok().map(|open| open.count().saturating_sub(1) as f64)
}

pub(super) fn max_files() -> Option<f64> {
    getrlimit(Resource::Nofile).current.map(|limit| limit as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_own_process() {
        let status = ProcStatus::now();
        let fields = [status.resident_bytes(), status.virtual_bytes(), status.threads()];
        assert!(status.resident_bytes() > Some(1e6), "the unit is bytes");
        let numbers = [Some(cpu_seconds()), open_files(), max_files()];
        let all = [fields, numbers].concat();
        assert!(all.iter().flatten().filter(|value| **value > 0.0).count() == all.len(), "{all:?}");
    }
}
