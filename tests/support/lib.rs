//! The harness and the test beds for tests and benchmarks that run real processes.
//! `tests/README.md` says which test bed suits which test.
//!
//! Every test gets its own network namespaces ([`net`]), so the fixed port 8770 never collides and
//! the host is left untouched. The unmodified binary runs inside them ([`process`]). A [`watch`]
//! polls every node for leadership claims and checks that there is at most one leader.
//!
//! Tests wait for conditions rather than for fixed durations, so a slow machine usually only makes
//! them slower. On saturated CPUs the nodes' own timeouts expire, which the [`harness`] prevents.

pub mod address_log;
mod admission;
pub mod bridge;
pub mod candidate;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod daemon;
pub mod delay;
pub mod documents;
pub mod etcd;
pub mod fleet;
pub mod flood;
pub mod guest;
pub mod harness;
pub mod http;
pub mod hung_device;
pub mod journal;
pub mod lab;
pub mod lan;
pub mod net;
pub mod network;
pub mod node;
pub mod orchestrator;
pub mod probe;
pub mod process;
pub mod prometheus;
pub mod releases;
pub mod report;
pub mod scratch;
mod skipped;
pub mod systemd;
pub mod tailnet;
pub mod target;
mod timings;
pub mod tracer;
pub mod usage;
pub mod watch;

use core::time::Duration;
use std::thread;
use std::time::Instant;

/// How long a test waits for an expected event before it fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Bounds on the interval between two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The voters of `config/distributed_hosts.yaml`, highest priority first.
pub const NAMES: [&str; 5] =
    ["nebius-backbone-1", "vultr-a100-20gb", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2"];

/// Calls `poll` until it returns a value, or returns `None` after `timeout`.
pub fn poll_until<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = poll() {
            return Some(value);
        }
        let waited = start.elapsed();
        if waited >= timeout {
            return None;
        }
        // Polling takes CPU time from the nodes, so back off as the wait gets longer.
        thread::sleep((waited / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

/// Calls `poll` until it returns a value. Panics after [`WAIT_TIMEOUT`], with `what` describing the
/// expected event.
#[track_caller]
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    poll_until(WAIT_TIMEOUT, poll)
        .unwrap_or_else(|| panic!("timed out after {WAIT_TIMEOUT:?} waiting for {what}"))
}
