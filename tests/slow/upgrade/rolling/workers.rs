//! Labels and non-voting nodes in a cluster that partly runs an earlier release.

use serde_json::Value;

use super::{assert_all_decoded, replace, stop};
use crate::upgrade::{ALL, LONG_LEASE, get_json};
use support::cluster::{Cluster, on_loopback};
use support::daemon::work_status::{Fixture, OBSERVER, VOTERS};
use support::node::Node;
use support::process::Process;
use support::releases::{current_binary, released_binary};
use support::{NAMES, wait_for};

/// Returns the names in the list `field` of a node's response.
fn names(cluster: &Cluster, node: usize, path: &str, field: &str) -> Vec<Value> {
    let body = get_json(cluster, node, path);
    body[field].as_array().unwrap().iter().map(|entry| entry["node_id"].clone()).collect()
}

#[test(part = "old-releases")]
fn labels_never_reach_0_5_0_even_after_a_rollback() {
    let release = released_binary("0.5.0");
    let mut cluster = on_loopback(5, LONG_LEASE);
    (0..3).for_each(|node| cluster.start_binary(node, &release));
    for node in [3, 4] {
        let mut command = cluster.supervised_command(node);
        command.args(["--label", "gpu=h100"]);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    let labeled = |cluster: &Cluster| names(cluster, 3, "/members?label=gpu", "members").len();
    wait_for("the labels", || (labeled(&cluster) == 2).then_some(()));
    replace(&mut cluster, 4, &release);
    wait_for("the labels to be dropped", || (labeled(&cluster) == 1).then_some(()));
    assert_all_decoded(&cluster, /* allows_unknown_kinds */ false);
}

fn start_worker(cluster: &Cluster, name: &str, options: &[&str]) -> Process {
    let mut command = cluster.command_of(0, Node::named(name));
    command.args(options);
    Process::start(command, cluster.dir.path(), name)
}

#[test(part = "old-releases")]
fn leader_of_0_5_0_passes_over_a_non_voting_node() {
    let release = released_binary("0.5.0");
    let mut cluster = on_loopback(5, LONG_LEASE);
    let extra = "membership: {open: true}\nstandbys: all\nvoters_replace_after: 5s\n";
    cluster.config.append(extra);
    ALL.into_iter().for_each(|node| cluster.start_binary(node, &release));
    let (leader, _) = cluster.wait_agreed(&ALL);
    // By both age and name, this node would be promoted first.
    let _spot = start_worker(&cluster, "spot", &["--address", "127.0.0.77", "--non-voting"]);
    wait_for("the node to join", || {
        names(&cluster, leader, "/members", "members").contains(&"spot".into()).then_some(())
    });
    let _standby = start_worker(&cluster, "standby", &["--address", "127.0.0.78"]);
    cluster.kill((leader + 1) % ALL.len());
    wait_for("the standby to be promoted", || {
        let voters = names(&cluster, leader, "/voters", "voters");
        assert!(!voters.contains(&"spot".into()));
        voters.contains(&"standby".into()).then_some(())
    });
}

/// The worker's file has one deliberate difference, whose report shows that the nodes have compared theirs.
#[test(part = "old-releases")]
fn unchanged_settings_are_no_drift_on_either_side_of_an_upgrade_from_1_1_0() {
    let release = released_binary("1.1.0");
    let mut fixture = Fixture::new();
    let cluster = &mut fixture.cluster;
    let host = format!("  {}:\n", NAMES[OBSERVER]);
    cluster.config.replace(&host, &format!("{host}    is_ephemeral: true\n"));
    cluster.config.append("health.command: [/bin/true]\n");
    cluster.config.append("hooks: {on_gain: [/bin/true], on_leader_change: [/bin/true]}\n");
    cluster.start_binary(0, &release);
    cluster.start(1);
    cluster.start(2);
    cluster.wait_agreed(&VOTERS);
    cluster.config.append("voters_replace_after: 1h\n");

    for (binary, voter) in [(release, 1), (current_binary(), 0)] {
        fixture.cluster.start_binary(OBSERVER, &binary);
        fixture.cluster.wait_until_up(OBSERVER);
        let only_difference = "in `voters_replace_after`.";
        fixture.expect(&[OBSERVER], "configuration", &[NAMES[voter], only_difference]);
        let only_node = format!("settings of {} differ", NAMES[OBSERVER]);
        fixture.expect(&VOTERS, "configuration", &[&only_node, only_difference]);
        assert!(names(&fixture.cluster, 1, "/voters", "standbys").is_empty());
        stop(&mut fixture.cluster, OBSERVER);
    }
}
