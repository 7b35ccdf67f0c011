//! Services without an address, and their claims.

use rustix::process::Signal;
use serde_json::Value;

use super::{Machine, finish, is_running, pid};
use crate::support::wait_for;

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
