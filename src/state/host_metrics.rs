//! Samples the host's disk, memory and CPU usage for `/health`, and watches the configuration file,
//! the programs that a leader needs, and the installed lock units.
//!
//! A hung disk can block a system call indefinitely, so a dedicated thread takes the samples and
//! responses use the latest one.

use arc_swap::ArcSwap;
use core::time::Duration;
use procfs::{CpuTime, CurrentSI as _, KernelStats};
use ringrift_wire::KeyId;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::{fs, io, thread};

use super::node_info::NodeInfo;
use crate::config::programs::{why_denied, why_not_executable};
use crate::config::{FileState, FileWatch};
use crate::net::encryption::keyring::{Keyring, MAX_KEYS};
use crate::system::{lock_unit, systemd};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the list that the leader fetches within its size limit.
const MAX_ENABLED_LOCKS: usize = 1_024;

/// A list of key IDs, as an array so that a sample can be copied.
type KeyIds = [Option<KeyId>; MAX_KEYS];

/// Resource usage in percent; `None` where it is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct HostUsage {
    pub(crate) disk: Option<f64>,
    pub(crate) memory: Option<f64>,
    pub(crate) cpu: Option<f64>,
    /// The state of the configuration file compared with startup.
    pub(crate) file: FileState,
    /// The IDs in the key file, if they differed from the keys in use when the sample was taken.
    pub(crate) pending_keys: Option<KeyIds>,
}

/// A handle to the sampling thread. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct HostMetrics {
    latest: Arc<ArcSwap<HostUsage>>,
    _stop: Sender<()>,
}

impl HostMetrics {
    /// Starts sampling. Disk usage is measured on the file system of the data directory.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(crate) fn watch(info: Arc<NodeInfo>) -> io::Result<Self> {
        let mut file =
            FileWatch::new(Arc::clone(info.file_config.as_ref().unwrap_or(&info.config)));
        let latest = Arc::new(ArcSwap::from_pointee(HostUsage::default()));
        let (stop, stopped) = channel();
        let published = Arc::clone(&latest);

        thread::Builder::new().name("machine".to_owned()).spawn(move || {
            // Any other node on this machine may belong to another cluster than the units.
            let is_service = systemd::is_system_service();
            let mut previous = Ticks::now();
            loop {
                let ticks = Ticks::now();
                let cpu = match (previous, ticks) {
                    (Some(previous), Some(current)) => current.busy_since(previous),
                    _ => None,
                };
                let (file, pending_keys) = inspect_files(&mut file, &info);
                let disk = disk_usage(&info.data_dir);
                published.store(Arc::new(HostUsage {
                    disk,
                    memory: memory_usage(),
                    cpu,
                    file,
                    pending_keys,
                }));

                info.broken_programs.store(Arc::new(broken_programs(&info)));
                if is_service {
                    let locks = lock_unit::enabled_locks()
                        .into_iter()
                        .take(MAX_ENABLED_LOCKS)
                        .map(|lock| lock.to_string())
                        .collect();
                    info.summary.enabled_locks.store(Arc::new(locks));
                }

                previous = ticks;
                if stopped.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        })?;
        Ok(Self { latest, _stop: stop })
    }

    pub(crate) fn usage(&self) -> HostUsage {
        **self.latest.load()
    }
}

/// Describes each program that this process would fail to execute as the leader.
fn broken_programs(info: &NodeInfo) -> Vec<String> {
    let work = info.work.load();
    let configured = info.config.programs().filter(|(key, _)| *key != "hooks.on_leader_change");
    let command = work.command.as_deref().map(|program| ("the command of `exec`", program));

    let mut broken = Vec::new();
    for (name, program) in configured.chain(command) {
        if let Some(reason) = why_not_executable(program).or_else(|| why_denied(program)) {
            broken.push(format!("cannot run {name}: {reason}"));
        }
    }
    broken
}

/// Returns the state of the configuration, and the keys in the key file unless they are in use.
fn inspect_files(watch: &mut FileWatch, info: &NodeInfo) -> (FileState, Option<KeyIds>) {
    let active = info.keys.load_full();
    let state = watch.poll(&active.public);
    let Some(path) = &watch.gossip().key_file else { return (state, None) };
    let ids = match Keyring::read(path) {
        Ok(keyring) => keyring.ids(),
        Err(_) if state == FileState::Invalid => return (state, None),
        Err(_) => return (FileState::InvalidKeyFile, None),
    };

    if ids.iter().map(ToString::to_string).eq(active.public.keys.iter().cloned()) {
        return (state, None);
    }
    (state, Some(core::array::from_fn(|index| ids.get(index).copied())))
}

/// Returns the disk usage in percent, computed as `df` does.
fn disk_usage(directory: &Path) -> Option<f64> {
    let stats = rustix::fs::statvfs(directory).ok()?;
    let used = stats.f_blocks.saturating_sub(stats.f_bfree);
    percent(used, used.saturating_add(stats.f_bavail))
}

fn memory_usage() -> Option<f64> {
    parse_meminfo(&fs::read_to_string("/proc/meminfo").ok()?)
}

/// `procfs` rejects the file if any of a dozen other fields is missing, as some are under gVisor.
fn parse_meminfo(text: &str) -> Option<f64> {
    let total = meminfo_field(text, "MemTotal:")?;
    let available = meminfo_field(text, "MemAvailable:")?;
    percent(total.saturating_sub(available), total)
}

fn meminfo_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// CPU time since boot, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ticks {
    total: u64,
    idle: u64,
}

impl Ticks {
    fn now() -> Option<Self> {
        // Guest time is already included in `user` and `nice`.
        let CpuTime { user, nice, system, idle, iowait, irq, softirq, steal, .. } =
            KernelStats::current().ok()?.total;
        let idle = idle + iowait?;
        let busy = user + nice + system + irq? + softirq? + steal?;
        Some(Self { total: busy + idle, idle })
    }

    fn busy_since(self, previous: Self) -> Option<f64> {
        let total = self.total.saturating_sub(previous.total);
        percent(total.saturating_sub(self.idle.saturating_sub(previous.idle)), total)
    }
}

/// Returns a percentage rounded to one decimal place.
fn percent(part: u64, whole: u64) -> Option<f64> {
    if whole == 0 {
        return None;
    }
    Some((part as f64 / whole as f64 * 1e3).round() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_usage_needs_only_two_fields() {
        let text = "MemTotal:  1000 kB\nMemFree:  100 kB\nMemAvailable:  750 kB\n";
        assert_eq!(parse_meminfo(text), Some(25.0));
        assert_eq!(parse_meminfo("MemTotal: 1000 kB\n"), None);
    }

    #[test]
    fn reads_memory_and_cpu_usage() {
        assert!(memory_usage().is_some_and(|share| share > 0.0 && share < 100.0));
        assert!(Ticks::now().is_some_and(|ticks| ticks.idle < ticks.total));
    }

    #[test]
    fn cpu_usage_between_samples() {
        let previous = Ticks { total: 1_000, idle: 800 };
        let current = Ticks { total: 1_100, idle: 870 };
        assert_eq!(current.busy_since(previous), Some(30.0));
        assert_eq!(previous.busy_since(previous), None);
    }

    #[test]
    fn disk_usage_is_a_percentage() {
        assert!(disk_usage(Path::new("/")).is_some_and(|share| (0.0..=100.0).contains(&share)));
        assert_eq!(disk_usage(Path::new("/no/such/directory")), None);
    }
}
