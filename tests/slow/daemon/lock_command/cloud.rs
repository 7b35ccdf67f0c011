//! Services without an address: failed claims, and when a service counts as down.

use rustix::process::Signal;

use support::daemon::lock_command::Machine;
use support::{WAIT_TIMEOUT, poll_until};

#[test]
fn claim_recovers_and_a_failed_repeat_is_only_reported() {
    let machine = Machine::new();
    let _lock = machine.start("exec $P lock web --health true --claim 'echo >>calls; rm accept'");
    machine.wait_for_health("failing");
    assert!(machine.read("calls").len() >= 3);
    machine.wait_for_problem("service_claim_failing", true);
    machine.write("accept", "");
    machine.wait_for_problem("service_claim_failing", false);
    machine.wait_for_problem("service_claim_failing", true);
    machine.wait_for_health("passing");
}

/// The services that must not be reported start first, so their allowance ends first too.
#[test]
fn only_an_unserved_service_with_evidence_is_down_after_its_allowance() {
    let machine = Machine::new();
    let mut locks = Vec::new();
    for (name, options) in [
        ("claimed", "--claim 'touch claimed'"),
        ("checked", "--health true -- sh -c 'touch checked; exec sleep 600'"),
        ("unclaimed", "--health true --notify 'test $RINGRIFT_STATE = standby || touch unclaimed'"),
        ("unclaimed", "--claim true"),
    ] {
        let ttl = if name == "unclaimed" { "12s" } else { "10s" };
        locks.push(machine.start(&format!("exec $P lock {name} --ttl {ttl} {options}")));
        machine.wait_for_file(name);
    }

    let down = poll_until(WAIT_TIMEOUT * 3, || {
        let mut problems = machine.cluster.status(0).0["problems"].as_array()?.clone();
        problems.retain(|problem| problem["code"] == "service_down");
        (!problems.is_empty()).then_some(problems)
    });
    let Some([problem]) = down.as_deref() else { panic!("{down:?}") };
    let text = problem["text"].as_str().unwrap();
    assert!(text.contains("unclaimed") && text.contains("--claim"), "{text}");
    assert_ne!(machine.run("$P status --check").0, 0);

    locks[2].signal(Signal::TERM);
    machine.wait_for_problem("service_down", false);
}
