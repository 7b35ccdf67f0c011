//! A cluster must withstand a full core's worth of hostile datagrams, and thousands of connections.
//!
//! Floods run one at a time, since each saturates a core. Progress is measured in heartbeats and
//! datagrams rather than in time.

#[macro_use]
extern crate ringrift_test;

mod busy;
mod datagrams;
mod http;

use std::fs::File;
use support::cluster::{Cluster, Timing, on_loopback};
use support::config::KEY;

/// Every node.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// A lease long enough for a machine that has lost a core to the flood and also runs other tests.
const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 1_500 };

/// Acquires a lock that excludes the other tests. Tests run in separate processes, so this takes a
/// file lock on the test binary.
fn exclusive() -> File {
    let program = File::open("/proc/self/exe").expect("open the test binary");
    program.lock().expect("lock the test binary");
    program
}

/// Creates five voters with encrypted gossip, without starting them.
fn encrypted_cluster() -> Cluster {
    let cluster = on_loopback(5, TIMING);
    cluster.encrypt();
    cluster
}

/// Returns the number of this leader's heartbeats that have been acknowledged.
fn acknowledged_heartbeats(cluster: &Cluster, leader: usize) -> f64 {
    cluster.metric(leader, "ringrift_p2p_leader_heartbeats_acknowledged_total")
}

support::main!();
