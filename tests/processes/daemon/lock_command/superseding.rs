//! Which waiting invocations of `once` a later one supersedes.

use core::time::Duration;
use rustix::process::Signal;
use std::thread::sleep;

use support::daemon::lock_command::{IDLE, Machine, assert_superseded, finish};
use support::process::Process;

/// The window of the invocations, and a period that is certain to be outside it.
const WINDOW: &str = "100ms";
const PERIOD: Duration = Duration::from_millis(500);

/// Starts an invocation that appends `word` to the file `ran`.
fn invoke(machine: &Machine, options: &str, word: &str) -> Process {
    machine.start(&format!("exec $P once {options} sync -- sh -c 'echo {word} >>ran'"))
}

#[test]
fn backlog_behind_a_slow_run_collapses() {
    let machine = Machine::new();
    let slow = machine.hold("once --within 1ms sync", IDLE);
    let within = format!("--within {WINDOW}");
    let mut latest = invoke(&machine, &within, "tick");
    machine.wait_for_waiters(1);
    for _ in 0..3 {
        sleep(PERIOD);
        assert_superseded(core::mem::replace(&mut latest, invoke(&machine, &within, "tick")));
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
        waiters.push(invoke(&machine, &options, word));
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
    let earlier = invoke(&machine, &within, "tick");
    machine.wait_for_waiters(1);
    earlier.signal(Signal::STOP);
    machine.cluster.kill(0);
    sleep(PERIOD);
    let later = invoke(&machine, &within, "tick");
    machine.cluster.start(0);
    slow.signal(Signal::TERM);
    assert_eq!(finish(later).0, 0);
    earlier.signal(Signal::CONT);
    assert_superseded(earlier);
    assert_eq!(machine.read("ran"), "tick\n");
}
