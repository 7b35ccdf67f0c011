//! Disks that are full, read-only, taken away, slow, failing or hanging under real processes, and
//! vote stores that are not what they should be.
//!
//! What is claimed of all of them: the protocol's loop goes on, leadership is where a disk works or
//! where it was, nobody leads twice, and the node says what is wrong and what to do. File systems
//! are mounted in namespaces of the test's own; disks that fail or hang are real ones, whose system
//! calls are tampered with by strace.

mod files;
mod mounted;
mod mounts;
mod removed;
mod tampered;
mod tracer;

use crate::support::cluster::{Cluster, Timing, on_disk};
use crate::support::{NAMES, wait_for};
use serde_json::Value;

/// Every node.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// A lease that a busy machine does not outlast: what moves leadership here is the disk.
const STEADY: Timing = Timing { heartbeat_ms: 250, lease_ms: 2_500 };

/// Five voters, none of them started.
fn five() -> Cluster {
    on_disk(STEADY)
}

/// What `node` says of its vote store.
fn store_of(cluster: &Cluster, node: usize) -> Value {
    cluster.status(node).0["vote_store"].clone()
}

/// Waits until `node` says that its vote store fails, and returns why.
#[track_caller]
fn wait_failed(cluster: &Cluster, node: usize) -> String {
    wait_for("a vote store that fails", || {
        let store = store_of(cluster, node);
        (store["works"] == false).then(|| store["problem"].as_str().unwrap_or_default().to_owned())
    })
}

/// Waits until the vote store of `node` works.
#[track_caller]
fn wait_works(cluster: &Cluster, node: usize) {
    wait_for("a vote store that works", || {
        let store = store_of(cluster, node);
        (store["works"] == true && store["problem"].is_null()).then_some(())
    });
    assert!(cluster.metric(node, "ringrift_p2p_store_works") > 0.5);
}

/// Waits until all agree on another leader than `node`.
#[track_caller]
fn wait_moved(cluster: &Cluster, node: usize) -> usize {
    wait_for("another leader", || {
        cluster.agreed(&cluster.running()).map(|(leader, _)| leader).filter(|&now| now != node)
    })
}

/// What a node has logged.
fn log_of(cluster: &Cluster, node: usize) -> String {
    let path = cluster.dir.path().join(format!("{}.log", NAMES[node]));
    std::fs::read_to_string(path).expect("a log")
}
