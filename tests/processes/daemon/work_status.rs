//! Problems with the work of the cluster, which every node must report with their cause.
//!
//! Each test has three voters and an observer. It injects a fault, and then repairs it.

use std::fs;
use std::os::unix::fs::FileExt as _;

use support::NAMES;
use support::daemon::work_status::{ALL, Fixture, OBSERVER, VOTERS};

#[test]
fn quarantine_is_critical_until_ended() {
    let mut fixture = Fixture::new();
    fixture.start();
    assert_eq!(fixture.run(0, "lock x -- true").0, Some(0));
    for node in VOTERS {
        fixture.cluster.kill(node);
    }
    for node in [1, 2] {
        let file = fs::File::options().write(true).open(fixture.cluster.store(node).join("locks"));
        file.and_then(|file| file.write_all_at(b"damage", 4_100)).expect("damage the lock table");
    }
    for node in VOTERS {
        fixture.cluster.start(node);
    }
    let problem = fixture.expect(&ALL, "locks_quarantined", &["59 min", "damaged"]);
    assert_eq!(problem["severity"], "critical");
    fixture.apply_fix(OBSERVER, &problem, "locks end-quarantine", "");
    fixture.wait_healthy();
}

#[test]
fn missing_address_helper_is_reported_with_the_virtual_ip() {
    let mut fixture = Fixture::new();
    fixture.cluster.config.append("address: 10.77.0.100\n");
    fixture.cluster.start_all();
    let cause = "ringrift-address@10.77.0.100 is not running";
    fixture.expect(&ALL, "leader_unhealthy", &[cause]);
    fixture.expect(&ALL, "unhealthy", &[cause]);
    fixture.wait_status(OBSERVER, "address 10.77.0.100 is not assigned");
    let [leader, ..] = fixture.roles();
    let (_, printed) = fixture.run(leader, "status");
    assert!(printed.contains("recovers by itself") && !printed.contains("resume"), "{printed}");
    fixture.cluster.net(leader).ip("address add 10.77.0.100/32 dev eth0");
    fixture.wait_status(OBSERVER, &format!("address 10.77.0.100 on {}", NAMES[leader]));
}

#[test]
fn failed_job_is_a_warning_until_rerun_or_forgotten() {
    let mut fixture = Fixture::new();
    let [_, follower, _] = fixture.start();
    for repair in ["once --force", "jobs forget"] {
        assert_eq!(fixture.run(follower, "once --force report -- false").0, Some(1));
        let problem = fixture.expect(&ALL, "job_failed", &["report", NAMES[follower], "status 1"]);
        assert_eq!(fixture.run(OBSERVER, "status --check").0, Some(0));
        fixture.apply_fix(OBSERVER, &problem, "jobs report", "");
        fixture.apply_fix(OBSERVER, &problem, "lock report", "");
        fixture.expect(&ALL, "job_failed", &["report"]);
        fixture.apply_fix(OBSERVER, &problem, repair, "");
        fixture.wait_healthy();
    }
}
