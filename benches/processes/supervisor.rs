//! Measures the failover time when a supervised leader is killed, and the memory usage of a
//! supervisor.

use core::time::Duration;
use rustix::process::{Signal, kill_process};
use std::thread;
use std::time::Instant;

use super::history;
use super::metrics::memory_mb;
use super::sampler::Sampler;
use super::spread::add_summary_row;
use crate::selection::is_selected;
use support::lab::{AFTER_ELECTION, DEFAULT_HEARTBEAT, Lab, VOTERS, sleep_phase_offset};
use support::report::Report;

const NAME: &str = "kill -9 with supervisor";

/// Kills the leader's node process, but not its supervisor, `runs` times in each of two series. The
/// first uses a fresh cluster every time. The second reuses one cluster, whose voters rank lower
/// after each crash, and only it can have a [`history`].
pub fn series(report: &mut Report, runs: usize) {
    if !is_selected(NAME) {
        return;
    }
    let mut lab = Lab::with_default_timing();
    lab.supervised = true;
    let mut memory = Vec::new();
    for (is_fresh, name) in [(true, NAME), (false, "kill -9 with supervisor, repeated")] {
        let mut leaderless = Vec::new();
        for run in 0..runs {
            if is_fresh {
                lab.restart_empty();
            } else {
                (0..VOTERS).for_each(|node| lab.start_unless_running(node));
                history::refresh(&lab, run);
            }
            leaderless.push(run_one_failover(&mut lab, run, &mut memory));
            println!("{name} {}: {:.1} ms", run + 1, leaderless[run]);
        }
        add_summary_row(report, name, "ms", leaderless);
    }
    add_summary_row(report, "anonymous memory of a supervisor", "MB", memory);
}

/// Kills the leader once, and returns the milliseconds without a leader.
fn run_one_failover(lab: &mut Lab, run: usize, memory: &mut Vec<f64>) -> f64 {
    lab.wait_settled();
    thread::sleep(AFTER_ELECTION);
    let old_leader = lab.wait_settled();
    let pid = lab.node_pid(old_leader);
    memory.push(memory_mb(lab.pid(old_leader), "RssAnon"));
    sleep_phase_offset(run, DEFAULT_HEARTBEAT);
    let mut sampler = Sampler::new(lab, (0..VOTERS).filter(|&node| node != old_leader).collect());
    let killed_at = Instant::now();
    kill_process(pid, Signal::KILL).expect("signal the process");
    let claim = sampler.poll_until_first_claim(Duration::ZERO);
    drop(sampler);
    lab.wait_exit(old_leader);
    claim.at.duration_since(killed_at).as_secs_f64() * 1e3
}
