//! Clients of a node: load balancers, `/events` subscribers, the Rust and Python libraries, and the
//! commands in `docs/programs.md`.
//!
//! Each test runs real processes in its own network namespace.

mod balancers;
mod documented;
mod events;
mod leadership;
mod locks;
mod outsiders;
mod python;
mod python_lock;

use support::cluster::{Cluster, Timing, on_loopback};

/// The indices of all nodes.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// Returns five voters, not yet started, with a lease that survives a busy machine.
fn five_voters() -> Cluster {
    on_loopback(5, Timing { heartbeat_ms: 250, lease_ms: 2_000 })
}
