//! Lock tables that are damaged, lost or cannot be written.

use serde_json::json;
use std::fs;
use std::os::unix::fs::FileExt as _;

use support::cluster::{Cluster, on_loopback};
use support::daemon::lock_api::{
    TIMING, cli, expect_quarantine_and_end_it, get, has_problem, start_cluster, start_cluster_of,
    tcp_client, wait_for_roles,
};
use support::{NAMES, wait_for};

/// Overwrites part of the first record in the node's lock table.
fn corrupt_lock_table(cluster: &Cluster, node: usize) {
    let file = fs::File::options().write(true).open(cluster.store(node).join("locks"));
    file.and_then(|file| file.write_all_at(b"damage", 4_100)).expect("overwrite the lock table");
}

#[test]
fn table_is_repaired_unless_majority_is_damaged() {
    let (mut cluster, [leader, a, b]) = start_cluster_of(5);
    let grant = tcp_client(&cluster, a).acquire("x", json!({ "ttl_seconds": 600 }));
    (0..5).for_each(|node| cluster.kill(node));
    corrupt_lock_table(&cluster, leader);
    fs::remove_file(cluster.store(b).join("locks")).expect("remove the lock table");
    cluster.start_all();
    let [_, node, _] = wait_for_roles(&cluster);
    assert!(cluster.process(leader).log().contains("lock table discarded"));
    let mut client = tcp_client(&cluster, node);
    assert_eq!(client.lock("x", json!({})).1["token"], grant["token"]);
    client.acquire("y", json!({}));

    (0..5).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| corrupt_lock_table(&cluster, node));
    cluster.start_all();
    let [leader, node, _] = wait_for_roles(&cluster);
    for node in [leader, node] {
        wait_for("the problem", || has_problem(&cluster, node, "locks_quarantined").then_some(()));
    }
    expect_quarantine_and_end_it(&cluster, node);
}

#[test]
fn missing_tables_cause_a_quarantine() {
    let (mut cluster, _) = start_cluster();
    tcp_client(&cluster, 2).acquire("x", json!({ "ttl_seconds": 600 }));
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..3 {
        fs::remove_file(cluster.store(node).join("locks")).expect("remove the lock table");
    }

    cluster.start_all();
    let [_, node, _] = wait_for_roles(&cluster);
    wait_for("the problem", || has_problem(&cluster, node, "locks_quarantined").then_some(()));
    expect_quarantine_and_end_it(&cluster, node);
}

#[test]
fn interrupted_first_starts_cause_no_quarantine() {
    let mut cluster = on_loopback(3, TIMING);
    // Leave each data directory as a crash between the writes of `votes` and `locks` would.
    for node in 0..3 {
        cluster.start(node);
        cluster.wait_until_up(node);
        cluster.kill(node);
        fs::remove_file(cluster.store(node).join("locks")).expect("remove the lock table");
    }

    cluster.start_all();
    let [leader, ..] = wait_for_roles(&cluster);
    let table = get(&cluster, leader, "/locks");
    assert_eq!(table.get("quarantine_seconds"), Some(&json!(null)), "{table}");
}

#[test]
fn unwritable_table_stops_grants_but_not_elections() {
    let mut cluster = on_loopback(3, TIMING);
    // A directory in place of the table's temporary file makes every write fail.
    let temp_file_path = |cluster: &Cluster, node| cluster.store(node).join("locks.new");
    (0..2).for_each(|node| {
        fs::create_dir_all(temp_file_path(&cluster, node)).expect("create the directory");
    });
    cluster.start_all();
    let [leader, ..] = wait_for_roles(&cluster);
    assert!(has_problem(&cluster, 0, "lock_table_failed"));
    let mut client = tcp_client(&cluster, leader);
    client.send("POST", "/locks/x", "", r#"{"attempt":7}"#);
    assert_eq!(client.receive().0, 503);

    (0..2).for_each(|node| {
        fs::remove_dir(temp_file_path(&cluster, node)).expect("remove the directory");
    });
    client.acquire("x", json!({ "attempt": 7 }));
    wait_for("the problem to end", || {
        (!has_problem(&cluster, 0, "lock_table_failed")).then_some(())
    });
}

#[test]
fn quarantine_names_its_cause() {
    let (mut cluster, _) = start_cluster();
    tcp_client(&cluster, 0).run_job("backup", 0);
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..2 {
        let table = cluster.store(node).join("locks");
        fs::write(table, "damaged").expect("overwrite the table");
    }
    cluster.start_all();
    let [_, node, _] = wait_for_roles(&cluster);
    let cause = get(&cluster, node, "/locks")["quarantine_cause"].clone();
    assert!(NAMES[..2].iter().any(|name| cause.to_string().contains(name)), "{cause}");
    let text = cli(&cluster, node, &["locks"]);
    assert!(NAMES[..2].iter().any(|name| text.contains(name)), "{text}");
}
