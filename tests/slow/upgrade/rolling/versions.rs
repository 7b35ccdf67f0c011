//! `members --versions` in a cluster of two releases.

use serde_json::Value;

use crate::upgrade::{ALL, LONG_LEASE};
use support::cluster::on_loopback;
use support::releases::{PREVIOUS_RELEASE, current_binary, previous_binary};
use support::{NAMES, wait_for};

#[test]
fn versions_are_listed_beside_the_previous_release() {
    let (old_binary, new_binary) = (previous_binary(), current_binary());
    let mut cluster = on_loopback(5, LONG_LEASE);
    cluster.encrypt();
    for node in ALL {
        cluster.start_binary(node, if node < 2 { &old_binary } else { &new_binary });
    }
    cluster.wait_agreed(&ALL);

    wait_for("the version of every node", || {
        let output = cluster.cli(4, &["members", "--versions", "--json"]).output().unwrap();
        let list: Value = serde_json::from_slice(&output.stdout).ok()?;
        for node in ALL {
            let members = list["members"].as_array()?;
            let member = members.iter().find(|member| member["node_id"] == NAMES[node])?;
            let expected = if node < 2 { PREVIOUS_RELEASE } else { env!("CARGO_PKG_VERSION") };
            if member["version"] != expected {
                return None;
            }
        }
        Some(())
    });
}
