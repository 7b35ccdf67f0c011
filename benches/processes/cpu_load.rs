//! Heartbeats while other threads saturate every core, with and without `scheduling.nice`.

use serde_json::json;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::metrics::{bench_duration, counts, lateness};
use crate::selection::is_selected;
use support::lab::{Lab, TIMING, VOTERS};
use support::report::Report;

pub fn run() {
    let columns = [
        "nodes, against two busy threads per core",
        "leader changes",
        "suspicions",
        "heartbeats acknowledged, ratio",
        "deadlines late by > 10 ms, per mille",
        "> 100 ms",
        "> 500 ms",
    ];
    let mut report = Report::new("cpu_load", &columns);
    for (name, settings) in [
        ("default settings", ""),
        ("scheduling.nice -20, memory locked", "scheduling: {nice: -20, lock_memory: true}\n"),
    ] {
        if is_selected(name) {
            series(&mut report, name, settings);
        }
    }
    report.finish();
}

fn series(report: &mut Report, name: &str, settings: &str) {
    let mut lab = Lab::on_loopback(TIMING, false);
    lab.config.replace("cluster: bench\n", &format!("cluster: bench\n{settings}"));
    (0..VOTERS).for_each(|node| lab.start(node));
    lab.wait_settled();
    let before = counts(&lab);
    thread::sleep(bench_duration());
    let baseline = counts(&lab).acknowledged - before.acknowledged;
    let (lateness_before, before) = (lateness(&lab), counts(&lab));
    with_cpu_load(2, || thread::sleep(bench_duration()));
    let (lateness_after, after) = (lateness(&lab), counts(&lab));
    let total_deadlines = lateness_after[0] - lateness_before[0];
    let late_per_mille = |bucket: usize| {
        (total_deadlines - (lateness_after[bucket] - lateness_before[bucket])) / total_deadlines
            * 1e3
    };
    let ratio = (after.acknowledged - before.acknowledged) / baseline;
    let changes = after.changes - before.changes;
    let suspicions = after.suspicions - before.suspicions;
    report.line(json!({
        "nodes": name, "leader_changes": changes, "suspicions": suspicions,
        "acknowledged_ratio": ratio, "late_10_ms": late_per_mille(1), "late_100_ms": late_per_mille(2),
        "late_500_ms": late_per_mille(3),
    }));
    report.row([
        name.to_owned(),
        format!("{changes:.0}"),
        format!("{suspicions:.0}"),
        format!("{ratio:.2}"),
        format!("{:.2}", late_per_mille(1)),
        format!("{:.2}", late_per_mille(2)),
        format!("{:.2}", late_per_mille(3)),
    ]);
}

/// Runs `work` while this many threads per core spin.
pub fn with_cpu_load(threads_per_core: usize, work: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    let cores = thread::available_parallelism().map_or(2, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads_per_core * cores {
            scope.spawn(|| {
                let mut state = 1_u64;
                while !stop.load(Ordering::Relaxed) {
                    state = black_box(state.wrapping_mul(6_364_136_223_846_793_005));
                }
            });
        }
        work();
        stop.store(true, Ordering::Relaxed);
    });
}
