//! Real processes on disks that are full, read-only, removed, slow, failing or hung, and on
//! abnormal vote stores.
//!
//! In every case the event loop keeps running, leadership stays put or moves to a node with a
//! working disk, there are never two leaders, and the node reports the cause and the remedy. File
//! systems are mounted in private namespaces. Failures and hangs are injected with strace.

mod files;
mod mounted;
mod mounts;
mod removed;
mod tampered;

use serde_json::Value;
use support::cluster::{Cluster, Timing, on_disk};
use support::{NAMES, wait_for};

/// The indices of all nodes.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// A lease long enough to survive a busy machine, so that only the disk causes leader changes.
const STEADY: Timing = Timing { heartbeat_ms: 250, lease_ms: 2_500 };

/// Returns five voters, not yet started.
fn five_voters() -> Cluster {
    on_disk(5, STEADY)
}

/// Returns the `vote_store` section of a node's status.
fn store_status(cluster: &Cluster, node: usize) -> Value {
    cluster.status(node).0["vote_store"].clone()
}

/// Waits until `node` reports that its vote store has failed, and returns the reason.
#[track_caller]
fn wait_store_failed(cluster: &Cluster, node: usize) -> String {
    wait_for("the vote store to fail", || {
        let store = store_status(cluster, node);
        (store["works"] == false).then(|| store["problem"].as_str().unwrap_or_default().to_owned())
    })
}

/// Waits until the vote store of `node` works.
#[track_caller]
fn wait_store_recovered(cluster: &Cluster, node: usize) {
    wait_for("the vote store to recover", || {
        let store = store_status(cluster, node);
        (store["works"] == true && store["problem"].is_null()).then_some(())
    });
    assert!(cluster.metric(node, "ringrift_p2p_store_works") > 0.5);
}

/// Waits until the running nodes agree on a leader other than `node`, and returns it.
#[track_caller]
fn wait_leader_moved(cluster: &Cluster, node: usize) -> usize {
    wait_for("another leader", || {
        cluster
            .agreed(&cluster.running())
            .map(|(leader, _)| leader)
            .filter(|&leader| leader != node)
    })
}

fn log_of(cluster: &Cluster, node: usize) -> String {
    let path = cluster.dir.path().join(format!("{}.log", NAMES[node]));
    std::fs::read_to_string(path).unwrap()
}
