//! `members --versions` in a cluster of two releases.

use serde_json::Value;

use crate::upgrade::{ALL, LONG_LEASE};
use support::cluster::{Cluster, on_loopback};
use support::releases::{PREVIOUS_RELEASE, current_binary, released_binary};
use support::{NAMES, wait_for};

/// Starts a cluster whose first two nodes run `release`.
fn mixed_cluster(release: &str, is_encrypted: bool) -> Cluster {
    let (old_binary, new_binary) = (released_binary(release), current_binary());
    let mut cluster = on_loopback(5, LONG_LEASE);
    if is_encrypted {
        cluster.encrypt();
    }
    for node in ALL {
        cluster.start_binary(node, if node < 2 { &old_binary } else { &new_binary });
    }
    cluster.wait_agreed(&ALL);
    cluster
}

/// Waits until an upgraded node lists `old_version` for the first two nodes, and its own for the rest.
#[track_caller]
fn assert_lists_versions(cluster: &Cluster, old_version: &str) {
    wait_for(&format!("the versions beside {old_version}"), || {
        let output = cluster.cli(4, &["members", "--versions", "--json"]).output().unwrap();
        let list: Value = serde_json::from_slice(&output.stdout).ok()?;
        for node in ALL {
            let members = list["members"].as_array()?;
            let member = members.iter().find(|member| member["node_id"] == NAMES[node])?;
            let expected = if node < 2 { old_version } else { env!("CARGO_PKG_VERSION") };
            if member["version"] != expected {
                return None;
            }
        }
        Some(())
    });
}

#[test]
fn versions_are_listed_beside_the_previous_release() {
    assert_lists_versions(&mixed_cluster(PREVIOUS_RELEASE, true), PREVIOUS_RELEASE);
}

#[test(part = "old-releases")]
fn node_of_1_2_0_cannot_list_versions() {
    let cluster = mixed_cluster("1.2.0", false);
    let output = cluster.cli(0, &["members", "--versions"]).output().unwrap();
    assert_eq!(output.status.code(), Some(69), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("before 1.3.0"), "{output:?}");
}

#[test(part = "old-releases")]
fn versions_are_listed_beside_every_release() {
    let releases = [
        "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "1.0.0", "1.1.0",
        "1.2.0", "1.3.0",
    ];
    for is_encrypted in [false, true] {
        assert_lists_versions(&mixed_cluster("8902267", is_encrypted), "0.1.0");
        for release in releases {
            assert_lists_versions(&mixed_cluster(release, is_encrypted), release);
        }
    }
}
