//! Which waiting invocations of `once` a later one supersedes.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::thread::sleep;

use super::{IDLE, Machine, finish};
use support::cluster::{Timing, on_loopback};
use support::process::{Process, program};
use support::wait_for;

/// The window of the invocations, and a period that is certain to be outside it.
const WINDOW: &str = "100ms";
const PERIOD: Duration = Duration::from_millis(500);

impl Machine {
    /// Starts an invocation that appends `word` to the file `ran`.
    fn invoke(&self, options: &str, word: &str) -> Process {
        self.start(&format!("exec $P once {options} sync -- sh -c 'echo {word} >>ran'"))
    }
}

#[track_caller]
fn assert_superseded(process: Process) {
    let (status, _, log) = finish(process);
    assert!(status == 75 && log.contains("superseded"), "{status} {log}");
}

#[test]
fn backlog_behind_a_slow_run_collapses() {
    let machine = Machine::new();
    let slow = machine.hold("once --within 1ms sync", IDLE);
    let within = format!("--within {WINDOW}");
    let mut latest = machine.invoke(&within, "tick");
    machine.wait_for_waiters(1);
    for _ in 0..3 {
        sleep(PERIOD);
        assert_superseded(core::mem::replace(&mut latest, machine.invoke(&within, "tick")));
    }
    machine.wait_for_waiters(1);
    slow.signal(Signal::TERM);
    assert_eq!(finish(latest).0, 0);
    assert_eq!(machine.read("ran"), "tick\n");
}

#[test]
fn forced_different_and_simultaneous_invocations_keep_waiting() {
    let machine = Machine::new();
    let slow = machine.hold("once --within 1ms sync", IDLE);
    let within = format!("--within {WINDOW}");
    let mut waiters = Vec::new();
    for (options, word) in [
        (format!("{within} --force"), "a"),
        (within.clone(), "a"),
        (within, "b"),
        ("--within 1h".to_owned(), "c"),
        ("--within 1h".to_owned(), "c"),
    ] {
        waiters.push(machine.invoke(&options, word));
        machine.wait_for_waiters(waiters.len());
        sleep(PERIOD);
    }
    slow.signal(Signal::TERM);
    waiters.into_iter().for_each(|waiter| assert_eq!(finish(waiter).0, 0));
    assert_eq!(machine.read("ran"), "a\na\nb\n", "the earlier runs cover c");
}

/// The earlier invocation has no open request when the later one arrives, and the node has never
/// seen both.
#[test]
fn invocation_is_superseded_across_a_restart_of_the_node() {
    let mut machine = Machine::new();
    let slow = machine.hold("once --within 1ms --ttl 10m sync", IDLE);
    let within = format!("--within {WINDOW}");
    let earlier = machine.invoke(&within, "tick");
    machine.wait_for_waiters(1);
    earlier.signal(Signal::STOP);
    machine.cluster.kill(0);
    sleep(PERIOD);
    let later = machine.invoke(&within, "tick");
    machine.cluster.start(0);
    slow.signal(Signal::TERM);
    assert_eq!(finish(later).0, 0);
    earlier.signal(Signal::CONT);
    assert_superseded(earlier);
    assert_eq!(machine.read("ran"), "tick\n");
}

#[test(part = "slow")]
fn only_the_latest_invocation_runs_after_a_quorum_outage() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.start(0);
    cluster.wait_until_up(0);
    let dir = cluster.dir.path().to_owned();
    let invoke = |index: usize| {
        let mut command = program(cluster.net(0));
        command.args(["once", "--within", WINDOW, "--url", &cluster.http(0).to_string(), "sync"]);
        command.args(["--", "sh", "-c", "echo $INDEX >>ran"]);
        command.env("INDEX", index.to_string()).current_dir(&dir);
        Process::start(command, &dir, &format!("once-{index}"))
    };
    // The pauses cover both the first request, which times out after 5 s, and the long poll after it.
    let mut latest = invoke(0);
    for (index, pause) in [(1, Duration::from_secs(2)), (2, Duration::from_secs(6))] {
        sleep(pause);
        assert_superseded(core::mem::replace(&mut latest, invoke(index)));
    }
    (1..3).for_each(|node| cluster.start(node));
    assert_eq!(finish(latest).0, 0);
    assert_eq!(fs::read_to_string(dir.join("ran")).expect("the job has run"), "2\n");
    wait_for("the lock to be free", || {
        cluster.request(0, "GET", "/locks")?.body.contains(r#""locks":[]"#).then_some(())
    });
}
