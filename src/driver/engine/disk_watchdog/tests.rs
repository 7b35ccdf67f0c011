//! Tests of the disk watchdog with a healthy, a failing and a hung disk.

use super::*;
use crate::driver::engine::tests::{Harness, harness};
use crate::store::disk_probe::DiskProbeResult;
use crate::system::clock::Clock as _;
use ringrift_proto::election::record::VoteRecord;
use ringrift_proto::node::{Command, Fact, Input, Output, Write};
use std::io;
use std::sync::mpsc::{Receiver, sync_channel};

fn watched_harness() -> (Harness, Receiver<()>) {
    let mut harness = harness(1);
    let (start, probes) = sync_channel(1);
    harness.engine.watch_disk(start, false);
    (harness, probes)
}

/// Returns a witness whose first probe is running.
fn probing_witness() -> (Harness, Receiver<()>) {
    let mut harness = harness(1);
    let (start, probes) = sync_channel(1);
    harness.engine.watch_disk(start, true);
    harness.engine.tick();
    probes.try_recv().unwrap();
    (harness, probes)
}

fn seconds_until_probe(harness: &mut Harness, probes: &Receiver<()>) -> Option<u32> {
    (1..=120).find(|_| {
        run_for(harness, Duration::from_secs(1));
        probes.try_recv().is_ok()
    })
}

fn success() -> DiskProbeResult {
    DiskProbeResult { took: Some(Duration::from_millis(1)), error: None }
}

/// Returns the store problems that were reported to the node, in order.
fn reported_problems(harness: &Harness) -> Vec<Option<String>> {
    let problem_of = |input: &Input| match input {
        Input::Fact(Fact::StoreChecked { problem }) => Some(problem.clone()),
        _ => None,
    };
    harness.engine.node.inputs.iter().filter_map(problem_of).collect()
}

/// Runs the event loop for `duration`, ticking at each of the engine's deadlines.
fn run_for(harness: &mut Harness, duration: Duration) {
    let end = harness.clock.now() + duration;
    while harness.clock.now() < end {
        let next = harness.engine.next_deadline().unwrap_or(end).min(end);
        harness.clock.advance(harness.clock.now().until(next).min(MAX_SLEEP));
        harness.engine.tick();
    }
}

#[test]
fn probes_periodically_and_one_at_a_time() {
    let (mut harness, probes) = watched_harness();
    harness.engine.tick();
    harness.engine.tick();
    assert_eq!(probes.try_iter().count(), 1, "the first probe starts immediately");
    harness.engine.on_disk_probed(success());
    run_for(&mut harness, PROBE_INTERVAL - Duration::from_secs(1));
    assert_eq!(probes.try_iter().count(), 0);
    run_for(&mut harness, Duration::from_secs(1));
    assert_eq!(probes.try_iter().count(), 1);
    run_for(&mut harness, PROBE_INTERVAL * 3);
    assert_eq!(probes.try_iter().count(), 0, "the previous probe is still running");
    assert_eq!(reported_problems(&harness).len(), 1);
}

#[test]
fn failure_and_recovery_are_reported_once() {
    let (mut harness, _probes) = watched_harness();
    for _ in 0..2 {
        let error = Some(io::Error::other("no such directory"));
        harness.engine.on_disk_probed(DiskProbeResult { took: None, error });
    }
    for _ in 0..2 {
        harness.engine.on_disk_probed(success());
    }
    assert_eq!(reported_problems(&harness), [Some("no such directory".to_owned()), None]);
}

#[test]
fn hung_disk_times_out_and_late_result_counts() {
    let (mut harness, _probes) = watched_harness();
    harness.engine.tick();
    run_for(&mut harness, STORE_TIMEOUT - Duration::from_millis(100));
    assert_eq!(reported_problems(&harness), []);
    run_for(&mut harness, Duration::from_millis(200));
    assert!(
        matches!(&reported_problems(&harness)[..], [Some(problem)] if problem.contains("not responded for 5 s"))
    );
    run_for(&mut harness, PROBE_INTERVAL * 2);
    assert_eq!(reported_problems(&harness).len(), 1);
    harness.engine.on_disk_probed(success());
    assert_eq!(reported_problems(&harness)[1..], [None]);
}

#[test]
fn suspend_is_not_a_hung_disk() {
    let (mut harness, _probes) = watched_harness();
    harness.engine.tick();
    harness.clock.suspend(Duration::from_secs(3_600));
    harness.engine.tick();
    harness.engine.on_disk_probed(success());
    assert_eq!(reported_problems(&harness), []);
}

#[test]
fn witness_probes_once_a_minute_unless_the_disk_has_failed() {
    let (mut harness, probes) = probing_witness();
    for (works, seconds) in [(true, 60), (false, 2), (false, 2), (true, 2), (true, 60)] {
        let error = (!works).then(|| io::Error::other("read-only file system"));
        harness.engine.on_disk_probed(DiskProbeResult { took: None, error });
        assert_eq!(seconds_until_probe(&mut harness, &probes), Some(seconds));
    }
}

#[test]
fn witness_counts_a_late_success_as_a_failure() {
    let (mut harness, probes) = probing_witness();
    run_for(&mut harness, STORE_TIMEOUT);
    harness.engine.on_disk_probed(success());
    assert_eq!(seconds_until_probe(&mut harness, &probes), Some(2));
}

#[test]
fn witness_probes_after_a_vote_but_not_after_a_promise() {
    let vote = Write::Record { record: VoteRecord::new(Duration::ZERO), store: 1 };
    for (write, seconds) in [(vote, 2), (Write::Promise(None), 60)] {
        let (mut harness, probes) = probing_witness();
        harness.script([Output::Persist { write_id: 1, write }]);
        harness.engine.on_command(Command::Trigger, None);
        // This probe began before the write, so it says nothing about it.
        harness.engine.on_disk_probed(success());
        assert_eq!(seconds_until_probe(&mut harness, &probes), Some(seconds));
    }
}
