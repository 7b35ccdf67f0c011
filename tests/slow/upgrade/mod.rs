//! Upgrades: reading every stored format, and replacing voters one at a time.
//!
//! `tests/fixtures` holds datagrams and files as releases have written them. Never regenerate them: a failure
//! here means that a format changed without a new version number.

mod booted_recipes;
mod frozen;
mod reverted_lease;
mod rolling;
#[path = "../../../wire/tests/samples/mod.rs"]
mod samples;
mod stored;

use serde_json::Value;
use std::path::{Path, PathBuf};

use support::cluster::{Cluster, Timing};
use support::wait_for;

/// A lease long enough to survive a busy machine, so that every leader change is planned.
const LONG_LEASE: Timing = Timing { heartbeat_ms: 250, lease_ms: 4_000 };

/// The indices of all nodes.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// Returns the path of a release's fixture.
fn fixture(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release).join(name)
}

/// Returns the first successful JSON response of `node` for `path`.
#[track_caller]
fn get_json(cluster: &Cluster, node: usize, path: &str) -> Value {
    let response = || cluster.request(node, "GET", path).filter(|response| response.status == 200);
    serde_json::from_str(&wait_for(path, response).body).unwrap()
}
