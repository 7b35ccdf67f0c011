//! What strangers can do to a cluster at the rate of a whole core, and with a thousand connections:
//! nothing.
//!
//! One flood at a time: each takes a core by itself. What is demanded is counted in heartbeats and
//! datagrams, never in time.

#[macro_use]
extern crate ringrift_test;

mod busy;
mod datagrams;
mod http;
#[expect(dead_code, reason = "tests/daemon and tests/netns use the rest")]
#[path = "../support/mod.rs"]
mod support;

use std::fs::{self, File};
use support::cluster::{Cluster, KEY, Timing, on_loopback};

/// Every node.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// Long enough for a machine that has one core less and runs other tests as well.
const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 1_500 };

/// Waits for the other tests. Each is a process, and all have the file of this program.
fn alone() -> File {
    let program = File::open("/proc/self/exe").expect("it runs");
    program.lock().expect("a lock");
    program
}

/// Five voters that seal their gossip, none of them started.
fn sealed_five() -> Cluster {
    let cluster = on_loopback(TIMING);
    cluster.encrypt();
    cluster
}

/// Adds this to the configuration of nodes that start from now on.
fn configure(cluster: &Cluster, more: &str) {
    let text = fs::read_to_string(&cluster.config).expect("the configuration");
    fs::write(&cluster.config, text + more).expect("a file");
}

/// How many heartbeats of this leader have been acknowledged.
fn acknowledged(cluster: &Cluster, leader: usize) -> f64 {
    cluster.metric(leader, "ringrift_p2p_leader_heartbeats_acknowledged_total")
}

fn main() {
    support::harness::run();
}
