//! Labels and non-voting nodes in a cluster that partly runs 0.5.0.

use serde_json::Value;

use super::{assert_all_decoded, replace};
use crate::upgrade::{ALL, LONG_LEASE, get_json};
use support::cluster::{Cluster, on_loopback};
use support::node::Node;
use support::process::Process;
use support::releases::released_binary;
use support::wait_for;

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
