//! CPU contention, and the scheduling settings that protect a node from it.
//!
//! `BURN_SECONDS=600 cargo test --release --test flood ten_minutes -- --ignored --nocapture`

use core::time::Duration;
use serde_json::json;
use std::fs;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use crate::{ALL, TIMING, acknowledged_heartbeats, exclusive};
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs_root;
use support::process::program;
use support::{NAMES, wait_for};

/// Runs `work` while two threads per core spin.
fn with_cpu_load<T>(work: impl FnOnce() -> T) -> T {
    let stop = AtomicBool::new(false);
    let cores = thread::available_parallelism().map_or(2, usize::from);
    thread::scope(|scope| {
        for _ in 0..2 * cores {
            scope.spawn(|| {
                let mut state = 1_u64;
                while !stop.load(Ordering::Relaxed) {
                    state = black_box(state.wrapping_mul(6_364_136_223_846_793_005));
                }
            });
        }
        let result = work();
        stop.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
fn leader_survives_cpu_contention() {
    let _exclusive = exclusive();
    let mut cluster = on_loopback(5, TIMING);
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    with_cpu_load(|| {
        let baseline = acknowledged_heartbeats(&cluster, initial_leadership.0);
        // 120 acknowledgements take five leases.
        let progressed = || {
            (acknowledged_heartbeats(&cluster, initial_leadership.0) > baseline + 120.0)
                .then_some(())
        };
        wait_for("heartbeats on a busy machine", progressed);
    });
    assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    watch.check(/* no_early_release */ true);
}

#[test]
#[ignore = "saturates every core for ten minutes"]
fn default_settings_survive_ten_minutes_of_contention() {
    let mut cluster = on_loopback(5, Timing::AUTO);
    if let Ok(nice) = std::env::var("BURN_NICE") {
        cluster.config.append(&format!("scheduling: {{nice: {nice}, lock_memory: true}}\n"));
    }
    let seconds = std::env::var("BURN_SECONDS").ok().and_then(|text| text.parse().ok());
    let deadline = Instant::now() + Duration::from_secs(seconds.unwrap_or(600));
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    let mut changes = 0;
    let mut leader = initial_leadership;
    with_cpu_load(|| {
        while Instant::now() < deadline {
            thread::sleep(Duration::from_secs(1));
            let current = cluster.wait_agreed(&ALL);
            changes += usize::from(current != leader);
            leader = current;
        }
    });
    let late_counts: Vec<_> = ALL.map(|node| cluster.late_loops(node)).to_vec();
    println!("{changes} changes; loops late by more than 0.1 s, by node: {late_counts:?}");
    watch.check(/* no_early_release */ true);
    assert_eq!(changes, 0);
}

/// Returns the nice value of each thread of a process. Thread names may contain spaces.
fn nice_values(pid: u64) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"))
        .expect("the process is running")
        .filter_map(Result::ok);
    let stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    let nice = |stat: String| stat.rsplit_once(") ")?.1.split(' ').nth(16)?.parse().ok();
    stats.filter_map(nice).collect()
}

fn proc_status_field(pid: u64, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("expected a field");
    line.split_whitespace().next().and_then(|text| text.parse().ok()).expect("parse the number")
}

#[test]
fn scheduling_applies_to_node_but_not_work() {
    needs_root();
    let read_nice = |cluster: &Cluster| {
        let file = cluster.dir.path().join("nice");
        fs::read_to_string(file).ok().filter(|text| text.ends_with('\n'))
    };
    let mut cluster = on_loopback(5, TIMING);
    cluster.config.append("scheduling: {nice: -7, lock_memory: true}\n");
    for node in ALL {
        let mut command = program(cluster.net(node));
        command.args(["exec", "--node", NAMES[node], "--", "/bin/sh", "-c"]);
        command.arg("nice > nice; exec sleep 1000").current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    let (leader, _) = cluster.wait_agreed(&ALL);
    let original_nice = std::process::Command::new("nice").output().expect("run nice").stdout;
    let printed = wait_for("the work", || read_nice(&cluster));
    assert_eq!(
        printed,
        String::from_utf8_lossy(&original_nice),
        "the work must keep the original nice value"
    );
    let pid = cluster.status(leader).number("pid");
    let nice_values = nice_values(pid);
    // The event loop, the disk thread and the HTTP thread.
    assert!(nice_values.iter().filter(|nice| **nice == -7).count() >= 3, "{nice_values:?}");
    assert!(proc_status_field(pid, "VmLck:") > 0);
    // A setting that could not be applied stays a warning, unlike voters that have yet to be seen.
    wait_for("no warnings", || (cluster.status(leader).0["problems"] == json!([])).then_some(()));
}
