//! Services without an address, and their claims.

use rustix::process::Signal;

use support::daemon::lock_command::{Machine, finish, is_running, pid};
use support::wait_for;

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
