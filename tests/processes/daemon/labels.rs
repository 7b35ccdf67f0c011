//! Labels in the API and in `members`.

use serde_json::{Value, json};

use support::cluster::{Cluster, Timing, on_loopback};
use support::{NAMES, wait_for};

fn get(cluster: &Cluster, path: &str) -> Option<Value> {
    serde_json::from_str(&cluster.request(0, "GET", path)?.body).ok()
}

fn members(cluster: &Cluster, options: &[&str]) -> String {
    let output = cluster.cli(0, &["members"]).args(options).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn names(list: &Value) -> Vec<&str> {
    let members = list["members"].as_array().unwrap();
    members.iter().map(|member| member["node_id"].as_str().unwrap()).collect()
}

#[test]
fn labels_are_listed_and_filtered() {
    // The configuration gives a GPU only to the first three hosts.
    let mut cluster = on_loopback(5, Timing::LONG);
    cluster.start(0);
    let mut command = cluster.command(1);
    command.env("RINGRIFT_LABELS", "gpu=a100,role=worker");
    cluster.start_with(1, command);
    let mut command = cluster.command(4);
    command.args(["--label", "gpu=h100", "--label", "note=a b\u{202e}"]);
    cluster.start_with(4, command);
    let list = wait_for("the labels", || {
        get(&cluster, "/members?label=gpu&state=alive").filter(|list| names(list).len() == 2)
    });
    assert_eq!(list["members"][1]["labels"], json!({ "gpu": "a100", "role": "worker" }));

    let printed = members(&cluster, &["--json", "--label", "gpu=h100"]);
    assert_eq!(names(&serde_json::from_str(&printed).unwrap()), [NAMES[4]]);
    let table = members(&cluster, &["--label", "note"]);
    assert!(
        table.contains(r#"gpu=h100 note="a b\u{202e}""#) && !table.contains(NAMES[1]),
        "{table}"
    );

    let labels = json!({
        "node": NAMES[1], "__meta_ringrift_label_gpu": "a100", "__meta_ringrift_label_role": "worker",
    });
    let targets = json!([{ "targets": [cluster.http(1)], "labels": labels }]);
    assert_eq!(get(&cluster, "/sd?label=role=worker"), Some(targets));
    assert_eq!(cluster.request(0, "GET", "/members?state=up").unwrap().status, 400);

    let peers = &get(&cluster, "/status?alive_only=false").unwrap()["peers"];
    assert_eq!(peers[NAMES[4]]["has_gpu"], true);
    assert_eq!(peers[NAMES[4]]["gpu_name"], "h100");
    assert_eq!(peers[NAMES[1]]["gpu_name"], "yes, one", "the file takes precedence");
}

#[test]
fn doubtful_labels_are_kept_as_typed() {
    let mut cluster = on_loopback(5, Timing::LONG);
    let mut command = cluster.command(4);
    command.args(["--label", "gpu=False", "--label", "role=worker,zone=a"]);
    cluster.start_with(4, command);
    assert_eq!(cluster.status(4).0["self"]["has_gpu"], false);
    let list = cluster.request(4, "GET", "/members?label=gpu==False,role").unwrap().body;
    let list: Value = serde_json::from_str(&list).unwrap();
    assert_eq!(list["members"][0]["labels"], json!({ "gpu": "False", "role": "worker,zone=a" }));
    wait_for("the warning", || cluster.process(4).log().contains("the label `role`").then_some(()));
}

#[test]
fn mistyped_selector_draws_a_warning() {
    let mut cluster = on_loopback(1, Timing::LONG);
    let mut command = cluster.command(0);
    command.args(["--label", "gpu=h100", "--label", "role=worker", "--label", "query=a=b"]);
    cluster.start_with(0, command);
    cluster.wait_until_up(0);

    for (selector, is_mistyped) in [
        ("gpu=h100,role!=db", true),
        ("gpu=h100 role=worker", true),
        ("gpu=h100,", true),
        ("gpu==a100,role=worker", false),
        ("gpu=RTX 4090", false),
        ("gpus=0,1", false),
        ("query=a=b", false),
    ] {
        for format in [None, Some("--json")] {
            let mut command = cluster.cli(0, &["members", "--label", selector]);
            let output = command.args(format).output().unwrap();
            assert!(output.status.success(), "{selector}: {output:?}");
            assert_eq!(!output.stderr.is_empty(), is_mistyped, "{selector}: {output:?}");
        }
    }
}
