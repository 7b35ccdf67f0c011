//! The leader's CPU time for many waiters on one lock.

use core::time::Duration;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::fs;

use support::cluster::Cluster;
use support::daemon::lock_api::{start_single_node, wait_for_waiters};
use support::daemon::unix_socket::{address, connect, unix_client};
use support::harness::skip_for_lack_of;

const FEW: u32 = 400;
const MANY: u32 = 4_000;

/// How much more a waiter may cost among `MANY` than among `FEW`. A quadratic cost makes it 10.
const TOLERANCE: u32 = 3;

/// Returns the CPU time that the event loop and the other threads of the process `pid` have used.
fn cpu_times(pid: u64) -> [Duration; 2] {
    let mut times = [Duration::ZERO; 2];
    for thread in fs::read_dir(format!("/proc/{pid}/task")).expect("the node is running").flatten()
    {
        let stats = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
        let nanos = stats.split(' ').next().and_then(|nanos| nanos.parse().ok());
        let is_event_loop = thread.file_name() == *pid.to_string();
        times[usize::from(!is_event_loop)] += Duration::from_nanos(nanos.unwrap_or(0));
    }
    times
}

/// Queues `count` clients of the leader behind a job. Returns the leader's CPU times for answering
/// them if `ends_job` is set, and otherwise for withdrawing them.
fn cost(cluster: &Cluster, leader: usize, count: u32, ends_job: bool) -> [Duration; 2] {
    let name = format!("job-{count}");
    let body = json!({
        "once_within_seconds": 600, "ttl_seconds": 600, "wait_seconds": 60, "command_digest": "1"
    });
    let mut holder = unix_client(cluster, leader);
    let grant = holder.acquire(&name, body.clone());
    let address = address(cluster, leader);
    let wait = |_| {
        let mut client = connect(&address);
        client.send_lock(&name, body.clone());
        client
    };
    let mut waiters: Vec<_> = cluster.net(leader).within(|| (0..count).map(wait).collect());
    wait_for_waiters(cluster, leader, count as usize);

    let pid = cluster.status(leader).number("pid");
    let before = cpu_times(pid);
    if !ends_job {
        waiters.clear();
        wait_for_waiters(cluster, leader, 0);
    }
    unix_client(cluster, leader).release(&grant, json!({ "outcome": "finished" }));
    for waiter in &mut waiters {
        assert_eq!(waiter.receive().1["state"], "done");
    }
    let after = cpu_times(pid);
    [0, 1].map(|part| after[part].saturating_sub(before[part]))
}

fn assert_linear(ends_job: bool) {
    let limit = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: Some(20_000), ..limit }).is_err() {
        skip_for_lack_of("a limit of 20,000 open files");
    }
    let cluster = start_single_node();
    let [few, many] = [FEW, MANY].map(|count| cost(&cluster, 0, count, ends_job));
    let summary = format!(
        "event loop and HTTP threads: {few:.1?} for {FEW} waiters, {many:.1?} for {MANY} \
         (ends_job: {ends_job})"
    );
    println!("{summary}");
    for (few, many) in few.into_iter().zip(many) {
        assert!(!few.is_zero() && many / MANY <= few / FEW * TOLERANCE, "{summary}");
    }
}

#[test]
fn ending_a_job_takes_linear_time() {
    assert_linear(true);
}

#[test]
fn withdrawing_takes_linear_time() {
    assert_linear(false);
}
