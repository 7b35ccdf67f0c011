//! Services without an address, and their claims.

use rustix::process::Signal;
use serde_json::Value;

use super::{Machine, finish, is_running, pid};
use support::releases::released_binary;
use support::{WAIT_TIMEOUT, poll_until, wait_for};

impl Machine {
    /// Waits until the only service has this health, and returns the lock table.
    fn wait_for_health(&self, health: &str) -> Value {
        wait_for(health, || {
            let body = self.cluster.request(0, "GET", "/locks")?.body;
            let table: Value = serde_json::from_str(&body).ok()?;
            (table["services"][0]["health"] == health).then_some(table)
        })
    }

    pub(super) fn wait_for_problem(&self, code: &str, is_reported: bool) {
        wait_for(code, || {
            let status = self.cluster.status(0).0;
            let is_listed =
                status["problems"].as_array()?.iter().any(|problem| problem["code"] == code);
            (is_listed == is_reported).then_some(())
        });
    }
}

#[test]
fn service_needs_no_address() {
    let machine = Machine::new();
    let _lock = machine.start("exec $P lock web --health true --notify 'touch $RINGRIFT_STATE'");
    machine.wait_for_file("holding");
    let table = machine.wait_for_health("passing");
    assert!(table["locks"][0]["ttl_seconds"].as_f64().unwrap() < 13.0, "{table}");
}

#[test]
fn pending_claim_is_unchecked_and_dies_with_the_lock() {
    let machine = Machine::new();
    machine.write("claim", "env >variables; setsid sleep 600 & echo $! >pid; mv pid child; wait");
    let lock = machine.start("exec $P lock web --health true --claim 'sh claim'");
    let child = pid(&machine.wait_for_file("child"));
    let table = machine.wait_for_health("unchecked");
    let (held, variables) = (&table["locks"][0], machine.read("variables"));
    assert!(variables.contains(&format!("RINGRIFT_TOKEN={}\n", held["token"])));
    assert!(
        variables.contains(&format!("RINGRIFT_NODE_ID={}\n", held["holder"].as_str().unwrap()))
    );
    lock.signal(Signal::TERM);
    assert_eq!(finish(lock).0, 143);
    assert!(!is_running(child));
}

#[test(part = "slow")]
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

#[test]
fn claim_is_killed_at_its_timeout() {
    let machine = Machine::new();
    for options in ["--claim true --claim-timeout 0", "--health true --claim-timeout 1m"] {
        let (status, _, error) = machine.run(&format!("$P lock web {options}"));
        assert!(status == 64 && error.contains("--claim"), "{error}");
    }
    let lock = machine.start("exec $P lock web --claim 'sleep 600' --claim-timeout 1s");
    wait_for("the timeout", || lock.log().contains("timed out after 1 s").then_some(()));
    assert!(lock.log().contains("--claim-timeout"), "{}", lock.log());
}

/// The services that must not be reported start first, so their allowance ends first too.
#[test(part = "slow")]
fn only_an_unserved_service_with_evidence_is_down_after_its_allowance() {
    let old = released_binary("4570303");
    let machine = Machine::new();
    let mut locks = Vec::new();
    for (program, name, options) in [
        ("$P", "claimed", "--claim 'touch claimed'"),
        ("$P", "checked", "--health true -- sh -c 'touch checked; exec sleep 600'"),
        (
            old.to_str().unwrap(),
            "legacy",
            "--health true --notify 'test $RINGRIFT_STATE = standby || touch legacy'",
        ),
        ("$P", "legacy", "--claim true"),
        (
            "$P",
            "unclaimed",
            "--health true --notify 'test $RINGRIFT_STATE = standby || touch unclaimed'",
        ),
        ("$P", "unclaimed", "--claim true"),
    ] {
        let ttl = if name == "unclaimed" { "12s" } else { "10s" };
        locks.push(machine.start(&format!("exec {program} lock {name} --ttl {ttl} {options}")));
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

    locks[4].signal(Signal::TERM);
    machine.wait_for_problem("service_down", false);
}
