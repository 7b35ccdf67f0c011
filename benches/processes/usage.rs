//! Reads the kernel's counters for all the processes on one host.

use core::time::Duration;
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;
use std::fs;

use support::net::Net;

/// The resources that a host's processes have used since they started.
#[derive(Default)]
pub struct Usage {
    pub cpu_seconds: f64,
    /// The voluntary context switches of the threads that are still running.
    pub wakeups: f64,
    pub written_bytes: f64,
    /// The bytes that the host has sent to others, including Ethernet headers.
    pub sent_bytes: f64,
    pub resident_bytes: f64,
}

impl Usage {
    pub fn of(host: &Net) -> Self {
        let mut usage = Self { sent_bytes: host.within(sent_bytes), ..Self::default() };
        let mut mapped_kib: f64 = 0.0;
        for pid in host.pids() {
            let cpu = clock_getcpuclockid(Pid::from_raw(pid)).and_then(ClockId::now);
            usage.cpu_seconds += Duration::from(cpu.expect("read the CPU clock")).as_secs_f64();
            usage.wakeups += wakeups(pid);
            usage.written_bytes += process_field(pid, "io", "write_bytes");
            usage.resident_bytes += process_field(pid, "status", "RssAnon") * 1024.0;
            mapped_kib = mapped_kib.max(process_field(pid, "status", "RssFile"));
        }
        // The processes run the same binary, so its pages count once.
        usage.resident_bytes += mapped_kib * 1024.0;
        usage
    }
}

fn wakeups(pid: i32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process is running");
    threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok())
        .filter_map(|status| field(&status, "voluntary_ctxt_switches", 0))
        .sum()
}

/// Returns the bytes sent on the link of the calling thread's host.
fn sent_bytes() -> f64 {
    const SENT_BYTES_COLUMN: usize = 8;
    let links = fs::read_to_string("/proc/thread-self/net/dev").expect("read the link counters");
    field(&links, "eth0", SENT_BYTES_COLUMN).expect("the host has a link")
}

fn process_field(pid: i32, file: &str, name: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).expect(file);
    field(&text, name, 0).expect(name)
}

/// Parses one column of the line that starts with `name:`.
fn field(text: &str, name: &str, column: usize) -> Option<f64> {
    let values = text.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'))?;
    values.split_whitespace().nth(column)?.parse().ok()
}
