//! Process metrics from the kernel. Values that are unavailable are omitted.

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::fs;

/// The contents of `/proc/self/status`.
pub(super) struct ProcStatus(String);

impl ProcStatus {
    pub(super) fn now() -> Self {
        Self(fs::read_to_string("/proc/self/status").unwrap_or_default())
    }

    pub(super) fn field(&self, name: &str) -> Option<f64> {
        let line = self.0.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    }

    pub(super) fn bytes(&self, name: &str) -> Option<f64> {
        self.field(name).map(|kib| kib * 1024.0)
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
    fn field_matches_full_name() {
        let status = ProcStatus("VmPeak:\t 9 kB\nVmRSS:\t  1234 kB\nThreads:\t7\n".to_owned());
        assert_eq!(status.bytes("VmRSS:"), Some(1234.0 * 1024.0));
        assert_eq!(status.field("Threads:"), Some(7.0));
        assert_eq!(status.field("VmSize:"), None);
    }

    #[test]
    fn reads_own_process() {
        let status = ProcStatus::now();
        let fields = ["VmRSS:", "VmSize:", "Threads:"].map(|name| status.field(name));
        let numbers = [Some(cpu_seconds()), open_files(), max_files()];
        let all = [fields, numbers].concat();
        assert!(all.iter().flatten().filter(|value| **value > 0.0).count() == all.len(), "{all:?}");
    }
}
