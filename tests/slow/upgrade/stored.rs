//! Starts the current release on the files of five killed voters in each stored format.
//!
//! Before the stores were captured, leadership had moved and `nebius-h100-3` was drained. From the
//! second 0.1.0 release (8902267) on, `spare` had also replaced `hetzner-cpu2`. In 0.3.0, two locks
//! were held and jobs had ended with every outcome.

use serde_json::{Value, json};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{ALL, LONG_LEASE, fixture, get_json};
use support::cluster::{Cluster, on_loopback};
use support::{NAMES, wait_for};

const VOTERS_WITH_SPARE: [&str; 5] =
    ["hetzner-cpu1", "nebius-backbone-1", "nebius-h100-3", "spare", "vultr-a100-20gb"];

fn post_lock(cluster: &Cluster, node: usize, name: &str, body: &Value) -> Value {
    // `request_with` ends the request with a line break.
    let body = body.to_string();
    let header_and_body = format!("content-length: {}\r\n\r\n{body}", body.len() + 2);
    let response = wait_for("the leader to respond", || {
        let response =
            cluster.request_with(node, "POST", &format!("/locks/{name}"), &header_and_body);
        response.filter(|response| response.status != 503)
    });
    serde_json::from_str(&response.body).unwrap()
}

/// Creates a cluster, and calls `fill` with the name and the empty data directory of each node.
fn with_stores(fill: impl Fn(&str, &Path)) -> Cluster {
    let cluster = on_loopback(5, LONG_LEASE);
    for (node, name) in NAMES.iter().enumerate() {
        let store = cluster.store(node);
        fs::create_dir_all(&store).unwrap();
        fs::set_permissions(&store, Permissions::from_mode(0o700)).expect("chmod failed");
        fill(name, &store);
    }
    cluster
}

fn with_vote_stores_of(release: &str) -> Cluster {
    with_stores(|name, store| {
        fs::copy(fixture(release, "stores").join(name), store.join("votes")).unwrap();
    })
}

/// Starts the cluster. Every node must keep its state, and the new term must exceed `last_term`.
fn assert_resumes(cluster: &mut Cluster, last_term: u64, voters: &[&str]) {
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    assert!(term > last_term, "{term} after {last_term}");
    assert_ne!(NAMES[leader], "nebius-h100-3", "a drained voter must not be elected");
    for (node, name) in NAMES.iter().enumerate() {
        let drained = &get_json(cluster, node, "/election/status")["drained"];
        assert_eq!(*drained, *name == "nebius-h100-3", "{name}");
        let response = get_json(cluster, node, "/voters");
        let entries = response["voters"].as_array().unwrap().iter();
        let voter_ids: Vec<_> = entries.map(|voter| voter["node_id"].as_str().unwrap()).collect();
        assert!(
            voter_ids.len() == 5 && voters.iter().all(|voter| voter_ids.contains(voter)),
            "{voter_ids:?}"
        );
    }
    watch.check(false);
}

/// Asserts that `actual` has everything in `recorded`. Objects may have gained fields.
fn assert_includes(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, recorded) in fields {
                let path = format!("{path}.{key}");
                assert_includes(actual.get(key).expect(&path), recorded, &path);
            }
        }
        (Value::Array(actual), Value::Array(recorded)) if actual.len() == recorded.len() => {
            for (index, (actual, recorded)) in actual.iter().zip(recorded).enumerate() {
                assert_includes(actual, recorded, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

#[test]
fn resumes_from_31724bf_stores() {
    assert_resumes(&mut with_vote_stores_of("31724bf"), 1_797_903_111, &NAMES);
}

#[test]
fn resumes_from_8902267_stores() {
    assert_resumes(&mut with_vote_stores_of("8902267"), 1_797_898_867, &VOTERS_WITH_SPARE);
}

#[test]
fn resumes_from_0_2_0_stores() {
    assert_resumes(&mut with_vote_stores_of("0.2.0"), 1_798_223_673, &VOTERS_WITH_SPARE);
}

#[test]
fn resumes_from_0_3_0_stores_with_locks_and_jobs() {
    let mut cluster = with_stores(|name, store| {
        for file in ["locks", "removals", "votes"] {
            fs::copy(fixture("0.3.0", "data").join(name).join(file), store.join(file)).unwrap();
        }
        // The fixture omits the zeros that follow the log.
        File::options().write(true).open(store.join("locks")).unwrap().set_len(1 << 20).unwrap();
    });
    assert_resumes(&mut cluster, 1_798_283_323, &VOTERS_WITH_SPARE);

    let recorded: Value =
        serde_json::from_slice(&fs::read(fixture("0.3.0", "table.json")).unwrap()).unwrap();
    for key in ["locks", "jobs"] {
        assert_includes(&get_json(&cluster, 0, &format!("/{key}"))[key], &recorded[key], key);
    }
    assert_eq!(get_json(&cluster, 0, "/locks")["quarantine_seconds"], Value::Null);

    // `hetzner-cpu1` had acquired the lock in attempt 11.
    let token = &recorded["locks"][0]["token"];
    let rival = post_lock(&cluster, 0, "held", &json!({ "attempt": 1 }));
    assert_eq!(rival["state"], "held", "{rival}");
    let renewal = json!({ "attempt": 11, "token": token, "term": rival["term"] });
    let renewed = post_lock(&cluster, 3, "held", &renewal);
    assert_eq!((&renewed["state"], &renewed["token"]), (&json!("yours"), token), "{renewed}");
}
