//! Reads the nodes' metrics and their resource usage.

use core::time::Duration;
use rustix::process::Pid;
use std::fs;
use std::time::Instant;

use support::WAIT_TIMEOUT;
use support::http::Client;
use support::lab::{Lab, VOTERS};
use support::report::setting;

/// Counters summed over all voters.
pub struct Counts {
    pub acknowledged: f64,
    pub changes: f64,
    pub suspicions: f64,
}

/// Returns the duration of one measurement under load.
pub fn bench_duration() -> Duration {
    Duration::from_secs(setting("BENCH_SECONDS", 10) as u64)
}

pub fn counts(lab: &Lab) -> Counts {
    let metrics = scrape(lab);
    Counts {
        acknowledged: sum(&metrics, "ringrift_p2p_leader_heartbeats_acknowledged_total"),
        changes: sum(&metrics, "ringrift_p2p_leader_changes_total"),
        suspicions: sum(&metrics, "ringrift_p2p_suspicions_raised_total"),
    }
}

/// Returns the number of event loop deadlines so far: in total, and those met within 10, 100 and
/// 500 ms.
pub fn lateness(lab: &Lab) -> [f64; 4] {
    let metrics = scrape(lab);
    ["count", r#"bucket{le="0.01"}"#, r#"bucket{le="0.1"}"#, r#"bucket{le="0.5"}"#]
        .map(|suffix| sum(&metrics, &format!("ringrift_p2p_loop_delay_seconds_{suffix}")))
}

/// Returns the concatenated metrics of all voters. The timeout is long because they may be under
/// load.
fn scrape(lab: &Lab) -> String {
    let scrape_node = |node| {
        lab.enter(node);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut client = Client::connect(lab.http(node)).expect("connect to the node");
        client
            .request("GET", "/metrics", || Instant::now() > deadline)
            .expect("the node should respond")
            .body
    };
    (0..VOTERS).map(scrape_node).collect()
}

/// Sums the samples of the series `name`, with any further labels.
fn sum(metrics: &str, name: &str) -> f64 {
    let suffixes = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let samples = suffixes.filter(|rest| rest.starts_with([' ', '{']));
    samples.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// Returns the CPU time of all threads of a process.
pub fn cpu_seconds(pid: Pid) -> f64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the process is running");
    let nanoseconds = tasks.filter_map(|task| {
        let text = fs::read_to_string(task.ok()?.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<f64>().ok()
    });
    nanoseconds.sum::<f64>() / 1e9
}

/// Returns a memory field of `/proc/PID/status`, such as `VmRSS`, in megabytes.
pub fn memory_mb(pid: Pid, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let kilobytes = value.and_then(|value| value.split_whitespace().next()?.parse::<f64>().ok());
    kilobytes.expect("expected a size in kB") / 1024.0
}
