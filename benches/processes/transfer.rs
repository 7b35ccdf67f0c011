//! Measures the time without a leader during a step-down, a transfer and a preemption among five
//! voters. `replace.rs` adds the time to replace a voter.
//!
//! The time runs from the old leader's last 200 response to `GET /leader` until the new leader's
//! first, with a resolution of a few tenths of a millisecond. For a preemption, leadership is
//! transferred away from the highest-priority voter, and the hysteresis is reduced to its minimum
//! of ten heartbeats.

use core::time::Duration;
use std::thread;
use std::time::Instant;

use super::history;
use super::replace;
use super::sampler::Sampler;
use super::spread::{SUMMARY_COLUMNS, add_summary_row};
use crate::selection::is_selected;
use support::lab::{DEFAULT_HEARTBEAT, Lab, VOTERS, sleep_phase_offset};
use support::report::{Report, setting};
use support::{NAMES, WAIT_TIMEOUT};

pub fn run() {
    let runs = setting("BENCH_RUNS", 20);
    let mut report = Report::new("transfer", &SUMMARY_COLUMNS);
    for (name, measure_once) in [
        ("step-down", step_down as fn(&Lab) -> Duration),
        ("transfer", transfer),
        ("preemption", preemption),
    ] {
        if !is_selected(name) {
            continue;
        }
        let mut lab = Lab::with_default_timing();
        if name == "preemption" {
            let frequent_preemption =
                "preempt_delay: 10ms\n  preempt_min_interval: 10ms\n  step_down_cooldown: 0";
            lab.config.replace("preempt_delay: 3600", frequent_preemption);
        }
        (0..VOTERS).for_each(|node| lab.start(node));
        let mut values = Vec::new();
        for run in 0..runs {
            // A voter that has had outages ranks lower, and so would not preempt.
            if name != "preemption" {
                history::refresh(&lab, run);
            }
            lab.wait_settled();
            sleep_phase_offset(run, DEFAULT_HEARTBEAT);
            let took = measure_once(&lab).as_secs_f64() * 1e3;
            println!("{name} {}: {took:.1} ms", run + 1);
            values.push(took);
        }
        add_summary_row(&mut report, &format!("{name}, time without a leader"), "ms", values);
    }
    if is_selected("replace") {
        replace::run(runs, &mut report);
    }
    report.finish();
}

fn step_down(lab: &Lab) -> Duration {
    let old_leader = lab.wait_settled();
    run_command(lab, old_leader, "/election/step_down", String::new())
}

fn transfer(lab: &Lab) -> Duration {
    let old_leader = lab.wait_settled();
    let to = format!("{{\"to\":\"{}\"}}", NAMES[(old_leader + 1) % VOTERS]);
    run_command(lab, old_leader, "/election/transfer", to)
}

/// Waits for the highest-priority voter to lead, transfers leadership away, and measures its
/// return.
fn preemption(lab: &Lab) -> Duration {
    let preferred = loop {
        let leader = lab.wait_settled();
        if leader == 0 {
            break leader;
        }
        thread::sleep(DEFAULT_HEARTBEAT);
    };
    run_command(lab, preferred, "/election/transfer", format!("{{\"to\":\"{}\"}}", NAMES[4]));
    measure_gap(lab, 4)
}

/// Sends a command to the leader, and measures the resulting gap.
fn run_command(lab: &Lab, old_leader: usize, path: &'static str, body: String) -> Duration {
    thread::scope(|scope| {
        scope.spawn(move || lab.post(old_leader, path, &body));
        measure_gap(lab, old_leader)
    })
}

/// Returns the time from the old leader's last claim to the new leader's first.
fn measure_gap(lab: &Lab, old_leader: usize) -> Duration {
    let mut sampler = Sampler::new(lab, (0..VOTERS).collect());
    let started_at = Instant::now();
    let mut last_claim_at = started_at;
    loop {
        for node in 0..VOTERS {
            match sampler.poll(node) {
                Some(claim) if node == old_leader => last_claim_at = claim.at,
                Some(claim) => return claim.at.duration_since(last_claim_at),
                None => {}
            }
        }
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "leadership did not move");
    }
}
