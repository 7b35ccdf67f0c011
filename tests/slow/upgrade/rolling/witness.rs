//! Losing the leader during a rollback to 0.2.0, when the remaining voters are witnesses.

use rustix::process::Signal;

use crate::upgrade::LONG_LEASE;
use support::cluster::on_loopback;
use support::process::Process;
use support::releases::released_binary;
use support::{NAMES, wait_for};

#[test(part = "old-releases")]
fn witness_explains_why_it_does_not_vote_for_0_2_0() {
    let release = released_binary("0.2.0");
    let mut cluster = on_loopback(5, LONG_LEASE);
    for priority in 3..=5 {
        cluster.config.replace(&format!("priority: {priority}"), "priority: never");
    }
    cluster.start_all();
    cluster.transfer_to(0);
    let mut lock = cluster.cli(2, &["lock", "--ttl", "1h", "long"]);
    lock.args(["--", "sh", "-c", "touch held; exec sleep 600"]).current_dir(cluster.dir.path());
    let _holder = Process::start(lock, cluster.dir.path(), "holder");
    wait_for("the lock", || cluster.dir.path().join("held").exists().then_some(()));

    cluster.signal(1, Signal::TERM);
    cluster.wait_exit(1);
    cluster.start_binary(1, &release);
    cluster.wait_agreed(&[0, 1, 2]);
    cluster.kill(0);
    let reason = wait_for("the reason", || {
        let status = cluster.status(2);
        let reason = status.text("no_leader_reason")?;
        reason.contains("does not vote for 0.2.0").then(|| reason.to_owned())
    });
    assert!(reason.contains("for another 5") && reason.contains(" min"), "{reason}");
    assert!(reason.contains(NAMES[1]) && !reason.contains("resume"), "{reason}");
}
