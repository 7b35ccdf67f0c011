//! `members --versions` with members that are alive, dead or cannot be dialled.

use rustix::process::Signal;
use serde_json::Value;

use super::{ALL, three_voters};
use support::cluster::Cluster;
use support::{NAMES, wait_for};

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn versions(cluster: &Cluster, options: &[&str]) -> String {
    let output = cluster.cli(0, &["members", "--versions"]).args(options).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn member(cluster: &Cluster, node: usize) -> Value {
    let list: Value = serde_json::from_str(&versions(cluster, &["--json"])).unwrap();
    let members = list["members"].as_array().unwrap();
    members.iter().find(|member| member["node_id"] == NAMES[node]).unwrap().clone()
}

#[test]
fn live_members_have_a_version_and_dead_ones_do_not() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let all_known = format!("Versions: {VERSION} on 3\n");
    wait_for("every version", || versions(&cluster, &[]).ends_with(&all_known).then_some(()));
    assert_eq!(member(&cluster, 1)["version"], VERSION);
    assert!(member(&cluster, 1).get("version_error").is_none());

    cluster.kill(2);
    let dead = wait_for("the death", || Some(member(&cluster, 2)).filter(|m| m["state"] == "dead"));
    assert_eq!(dead.get("version"), Some(&Value::Null));
    assert_eq!(dead["version_error"], "it is not alive");
    let table = versions(&cluster, &["--state", "dead"]);
    assert!(table.ends_with("Versions: unknown on 1\n") && !table.contains(NAMES[1]), "{table}");

    let plain = cluster.request(0, "GET", "/members").unwrap().body;
    assert!(!plain.contains("version"), "{plain}");
    assert_eq!(cluster.request(0, "GET", "/members?versions=maybe").unwrap().status, 400);
}

#[test]
fn live_member_that_does_not_respond_has_an_unknown_version() {
    let mut cluster = three_voters();
    // The member stays alive for as long as nobody probes it.
    cluster.config.append("membership: {probe_interval: 30s}\n");
    cluster.start_all();
    cluster.wait_until_up(0);
    wait_for("the version", || (member(&cluster, 2)["version"] == VERSION).then_some(()));

    cluster.signal(2, Signal::STOP);
    let hung = member(&cluster, 2);
    assert_eq!(hung.get("version"), Some(&Value::Null));
    assert_eq!(hung["version_error"], "it did not respond over TCP within 3s", "{hung:#}");
}
