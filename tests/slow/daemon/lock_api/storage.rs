//! The lock table after a rescue.

use serde_json::json;

use support::daemon::lock_api::{expect_quarantine_and_end_it, start_cluster, tcp_client};
use support::{NAMES, wait_for};

#[test]
fn rescue_quarantines_locks() {
    let (mut cluster, [leader, a, _]) = start_cluster();
    tcp_client(&cluster, a).acquire("x", json!({ "ttl_seconds": 600 }));
    let lost_voters: Vec<_> = (0..3).filter(|&node| node != leader).collect();
    lost_voters.iter().for_each(|&node| cluster.kill(node));
    let names = lost_voters.iter().map(|&node| NAMES[node]).collect::<Vec<_>>().join(",");
    let args = ["voters", "rescue", "--lost", &names, "--yes-these-are-off", &names];
    let output = wait_for("the rescue", || {
        cluster.cli(leader, &args).output().ok().filter(|output| output.status.success())
    });
    assert!(String::from_utf8_lossy(&output.stdout).contains("locks end-quarantine"));
    cluster.wait_agreed(&[leader]);
    expect_quarantine_and_end_it(&cluster, leader);
    // Ending the quarantine does not shorten the settling period, so wait for that.
    tcp_client(&cluster, leader).acquire("new", json!({ "wait_seconds": 20 }));
}
