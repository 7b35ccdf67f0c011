//! Measures the time from starting five nodes to the first 200 response to `GET /leader`.
//!
//! The nodes start with empty stores, after a clean shutdown, or after all were killed during a
//! lease. In the last case their promises still hold, but the restarted leader releases those that were
//! made to its dead process, so the new leader need not wait for them to expire.

use core::time::Duration;
use rustix::process::Signal;
use std::time::Instant;

use super::sampler::Sampler;
use super::spread::{SUMMARY_COLUMNS, add_summary_row};
use support::lab::{DEFAULT_HEARTBEAT, Lab, VOTERS, sleep_phase_offset};
use support::report::{Report, setting};

pub fn run() {
    let runs = setting("BENCH_RUNS", 20);
    let mut report = Report::new("coldstart", &SUMMARY_COLUMNS);
    let mut lab = Lab::with_default_timing();
    for (label, stop_signal, wipe) in [
        ("empty stores", Signal::KILL, true),
        ("stores after a clean shutdown", Signal::TERM, false),
        ("stores after killing all five", Signal::KILL, false),
    ] {
        let mut samples = Vec::new();
        // Discard the first run unless the stores are wiped: it inherits the previous series'
        // state.
        for run in 0..=runs {
            if wipe {
                lab.wipe();
            }
            let seconds = time_one_start(&mut lab, run, stop_signal);
            if wipe || run > 0 {
                println!("{label} {run}: {:.1} ms", seconds * 1e3);
                samples.push(seconds);
            }
        }
        samples.truncate(runs);
        add_summary_row(&mut report, label, "s", samples);
    }
    report.finish();
}

/// Starts and stops the cluster once, and returns the seconds until it had a leader.
fn time_one_start(lab: &mut Lab, run: usize, stop_signal: Signal) -> f64 {
    let started_at = Instant::now();
    (0..VOTERS).for_each(|node| lab.start(node));
    let claim =
        Sampler::new(lab, (0..VOTERS).collect()).poll_until_first_claim(Duration::from_millis(1));
    lab.wait_settled();
    sleep_phase_offset(run, DEFAULT_HEARTBEAT);
    (0..VOTERS).for_each(|node| lab.signal(node, stop_signal));
    (0..VOTERS).for_each(|node| lab.wait_exit(node));
    claim.at.duration_since(started_at).as_secs_f64()
}
