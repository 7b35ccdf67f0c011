//! Measures the total memory and traffic of three nodes while they hold many locks.
//!
//! The holders are threads that use the Rust client with its default TTL, spread evenly over the
//! hosts. Traffic is what the hosts send to each other, including headers.

use core::time::Duration;
use ringrift_client::{LOCAL, Lock};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::thread::sleep;
use std::time::Instant;

use super::testbed::start_nodes;
use crate::spread::add_summary_row;
use support::lab::Lab;
use support::report::Report;

const LOCK_COUNTS: [usize; 3] = [0, 100, 1_000];

/// The length of one sample: a few renewal intervals.
const WINDOW: Duration = Duration::from_secs(3);
const MAX_SAMPLES: usize = 3;

pub fn measure(report: &mut Report, runs: usize) {
    let lab = start_nodes();
    // Each holder needs several descriptors. The nodes keep the limit that they started with.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("raise the limit");

    let mut locks = Vec::new();
    for count in LOCK_COUNTS {
        for index in locks.len()..count {
            lab.enter(index % lab.len());
            locks.push(Lock::acquire(LOCAL, &format!("lock-{index:04}")).expect("acquire a lock"));
        }
        sleep(WINDOW);
        let (mut memory, mut traffic) = (Vec::new(), Vec::new());
        for _ in 0..runs.min(MAX_SAMPLES) {
            let (before, started) = (sent_bytes(&lab), Instant::now());
            sleep(WINDOW);
            traffic.push((sent_bytes(&lab) - before) / 1e3 / started.elapsed().as_secs_f64());
            memory.push(resident_kib(&lab) / 1024.0);
        }
        assert!(locks.iter().all(|lock| lock.token().is_some()), "a lock was lost");
        add_summary_row(report, &format!("memory with {count} locks"), "MiB", memory);
        add_summary_row(report, &format!("traffic with {count} locks"), "kB/s", traffic);
    }
}

fn sent_bytes(lab: &Lab) -> f64 {
    let sent_by = |node| {
        lab.enter(node);
        // The first eight columns count what was received.
        number_in("/proc/thread-self/net/dev", "eth0:", 8)
    };
    (0..lab.len()).map(sent_by).sum()
}

fn resident_kib(lab: &Lab) -> f64 {
    let status = |node| format!("/proc/{}/status", lab.pid(node).as_raw_nonzero());
    (0..lab.len()).map(|node| number_in(&status(node), "VmRSS:", 0)).sum()
}

/// Returns a column of the line that starts with `label`.
fn number_in(path: &str, label: &str, column: usize) -> f64 {
    let text = fs::read_to_string(path).expect("read from /proc");
    let line = text.lines().find_map(|line| line.trim_start().strip_prefix(label));
    line.and_then(|line| line.split_whitespace().nth(column)?.parse().ok())
        .expect("parse the number")
}
