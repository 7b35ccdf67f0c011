//! Measures the time without a leader after the leader is killed, terminated or frozen.
//! `lost_host.rs` adds the loss of its machine.
//!
//! Each fault is injected into five voters with the default timing `BENCH_RUNS` times, at offsets
//! spread over a heartbeat interval, and then healed. The cluster is first left stable until the
//! promises of the last election have expired. The time until another node responds to `GET /leader`
//! with 200 is measured both from the fault and from the end of the old leader's last reported lease.

use core::time::Duration;
use rustix::process::Signal;
use std::thread;
use std::time::Instant;

use super::history;
use super::sampler::Sampler;
use super::spread::{SUMMARY_COLUMNS, add_summary_row};
use crate::selection::is_selected;
use support::lab::{AFTER_ELECTION, DEFAULT_HEARTBEAT, Lab, VOTERS, sleep_phase_offset};
use support::report::{Report, setting};

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    Terminate,
    Stop,
}

pub fn run() {
    super::lost_host::check_programs();
    let runs = setting("BENCH_RUNS", 20);
    let mut report = Report::new("failover", &SUMMARY_COLUMNS);
    for (fault, name) in
        [(Fault::Kill, "kill -9"), (Fault::Stop, "SIGSTOP"), (Fault::Terminate, "SIGTERM")]
    {
        if is_selected(name) {
            series(&mut report, Lab::with_default_timing(), fault, name, runs);
        }
    }
    super::supervisor::series(&mut report, runs);
    super::lost_host::series(&mut report, runs);
    report.finish();
}

fn series(report: &mut Report, mut lab: Lab, fault: Fault, name: &str, runs: usize) {
    let (mut from_fault, mut from_lease_end) = (Vec::new(), Vec::new());
    for run in 0..runs {
        let (fault_to_claim, end_to_claim) = run_one_failover(&mut lab, fault, run);
        from_fault.push(fault_to_claim);
        from_lease_end.push(end_to_claim);
        println!("{name} {}: {:.1} ms", run + 1, fault_to_claim * 1e3);
    }
    let scaled = |values: Vec<f64>, scale: f64| values.iter().map(|value| value * scale).collect();
    if fault == Fault::Terminate {
        add_summary_row(report, name, "ms", scaled(from_fault, 1e3));
    } else {
        add_summary_row(report, name, "s", from_fault);
        let label = format!("{name}, from the end of the old lease");
        add_summary_row(report, &label, "ms", scaled(from_lease_end, 1e3));
    }
}

/// Injects and heals one fault. Returns the seconds until the next leader's first claim, from the
/// fault and from the end of the old lease.
fn run_one_failover(lab: &mut Lab, fault: Fault, run: usize) -> (f64, f64) {
    for node in 0..VOTERS {
        lab.start_unless_running(node);
    }
    lab.wait_settled();
    history::refresh(lab, run);
    thread::sleep(AFTER_ELECTION);
    let old_leader = lab.wait_settled();
    sleep_phase_offset(run, DEFAULT_HEARTBEAT);
    let mut sampler = Sampler::new(lab, (0..VOTERS).collect());
    let last_claim = sampler.poll(old_leader).expect("expected a claim from the leader");
    sampler.forget(old_leader);
    let injected_at = Instant::now();
    match fault {
        Fault::Kill => lab.signal(old_leader, Signal::KILL),
        Fault::Terminate => lab.signal(old_leader, Signal::TERM),
        Fault::Stop => lab.signal(old_leader, Signal::STOP),
    }
    let pause = match fault {
        Fault::Terminate => Duration::ZERO,
        Fault::Kill | Fault::Stop => Duration::from_millis(1),
    };
    let claim = sampler.poll_until_first_claim(pause);
    drop(sampler);
    match fault {
        Fault::Kill | Fault::Terminate => lab.wait_exit(old_leader),
        Fault::Stop => lab.signal(old_leader, Signal::CONT),
    }
    let end_to_claim =
        claim.at.duration_since(last_claim.at).as_secs_f64() - last_claim.left.as_secs_f64();
    (claim.at.duration_since(injected_at).as_secs_f64(), end_to_claim)
}
