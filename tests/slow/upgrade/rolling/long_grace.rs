//! A long grace period in a cluster with 1.3.1, whose leaders request a shorter lease for it.

use core::time::Duration;
use std::fs;
use std::time::Instant;

use support::cluster::{Cluster, Timing, on_loopback};
use support::node::Node;
use support::releases::{current_binary, released_binary};
use support::{NAMES, wait_for};

const VOTERS: [usize; 3] = [0, 1, 2];
const UPGRADED: usize = 0;
const OLD: [usize; 2] = [1, 2];

/// Starts one upgraded voter and two of 1.3.1, and lets the upgraded one lead.
fn mixed_cluster(grace: &str) -> Cluster {
    let mut cluster = on_loopback(VOTERS.len(), Timing::AUTO);
    cluster.config.append(&format!("hooks.grace: {grace}\n"));
    for node in VOTERS {
        let binary = if node == UPGRADED { current_binary() } else { released_binary("1.3.1") };
        let program = ["sh", "-c", "echo $RINGRIFT_NODE_ID >>starts; exec sleep 600"];
        // Without a supervisor, nothing releases the lease of a killed leader.
        let options = Node::named(NAMES[node]).without_supervisor().exec(&program);
        let mut command = options.command(cluster.net(node).command(&binary));
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    cluster.transfer_to(UPGRADED);
    cluster
}

fn starts(cluster: &Cluster) -> Vec<String> {
    let log = fs::read_to_string(cluster.dir.path().join("starts")).unwrap_or_default();
    log.lines().map(str::to_owned).collect()
}

/// Asserts that every voter follows `leader` with at least this lease, and that its work keeps running.
#[track_caller]
fn assert_leads_steadily(cluster: &Cluster, leader: usize, lease_seconds: f64) {
    wait_for("the work", || (starts(cluster).last()? == NAMES[leader]).then_some(()));
    let before = (cluster.wait_agreed(&VOTERS), starts(cluster));

    let acknowledged =
        || cluster.metric(leader, "ringrift_p2p_leader_heartbeats_acknowledged_total");
    let target = acknowledged() + 20.0;
    wait_for("ten heartbeats", || (acknowledged() >= target).then_some(()));

    assert_eq!((cluster.wait_agreed(&VOTERS), starts(cluster)), before);
    for node in VOTERS {
        let length = cluster.status(node).0["lease_length"].as_f64().unwrap();
        assert!(length >= lease_seconds, "{} reports a lease of {length} s", NAMES[node]);
    }
}

#[test(part = "old-releases")]
fn either_release_leads_with_a_grace_period_of_20_s() {
    let mut cluster = mixed_cluster("20s");
    let watch = cluster.watch();
    cluster.transfer_to(OLD[0]);
    assert_leads_steadily(&cluster, OLD[0], 22.8);
    cluster.transfer_to(UPGRADED);
    assert_leads_steadily(&cluster, UPGRADED, 23.38);

    // The last heartbeat is at most a second old, even on a busy machine.
    let killed_at = Instant::now();
    cluster.kill(UPGRADED);
    cluster.wait_agreed(&OLD);
    assert!(killed_at.elapsed() > Duration::from_secs(22), "{:?}", killed_at.elapsed());
    watch.check(/* no_early_release */ false);
}

/// A leader of 1.3.1 resigns at once with this grace period.
#[test(part = "old-releases")]
fn old_followers_keep_a_leader_with_a_grace_period_of_90_s() {
    let cluster = mixed_cluster("90s");
    assert_leads_steadily(&cluster, UPGRADED, 95.5);
}
