//! The queries that `victoria-metrics` could evaluate differently from Prometheus.

use serde_json::Value;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use super::{read_repo_file, run_checked};
use support::harness::needs;
use support::net::Net;
use support::process::Process;
use support::prometheus::Prometheus;
use support::wait_for;

/// Evaluates `query` over a new node whose `program_failing` has these samples, and returns the
/// problems in the result.
fn problems(query: &str, samples: [u8; 3]) -> Vec<String> {
    needs(&["curl", "victoria-metrics"]);
    let dir = tempfile::tempdir().unwrap();
    let net = Arc::new(Net::new(&[]));
    let mut command = net.command("victoria-metrics");
    command.args(["-httpListenAddr=127.0.0.1:9090", "-search.disableCache", "-storageDataPath"]);
    command.arg(dir.path().join("data"));
    let _server = Process::start(command, dir.path(), "victoria-metrics");
    let api = Prometheus::installed_on(&net);
    wait_for("the server", || api.query("up"));

    // The server hides the most recent samples from queries.
    let mut time = UNIX_EPOCH.elapsed().unwrap().as_secs() - 600;
    let mut lines = String::new();
    for sample in samples {
        time += 15;
        for (series, value) in [
            (r#"is_leader{job="$job"}"#, 1),
            (r#"problem{job="$job",problem="stalls"}"#, 0),
            (r#"problem{job="$job",problem="program_failing"}"#, sample),
        ] {
            lines += &format!("ringrift_p2p_{series} {value} {time}000\n");
        }
    }
    request(&net, "api/v1/import/prometheus", &lines);

    let time = time.to_string();
    wait_for("the samples", || {
        request(&net, "internal/force_flush", "");
        let data = api.get("query", &[("query", r#"{job="$job"}"#), ("time", &time)])?;
        (data["result"].as_array()?.len() == 3).then_some(())
    });

    let data = api.get("query", &[("query", query), ("time", &time)]).expect(query);
    let result = data["result"].as_array().unwrap();
    result.iter().map(|series| series["metric"]["problem"].as_str().unwrap().to_owned()).collect()
}

fn request(net: &Net, route: &str, body: &str) {
    let url = format!("http://127.0.0.1:9090/{route}");
    run_checked(net.command("curl").args(["-fsS", "--noproxy", "*", "--data-binary", body, &url]));
}

#[test]
fn problems_tile_lists_only_current_problems() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let panel = panels.iter().find(|panel| panel["title"] == "Problems").unwrap();
    let query = panel["targets"][0]["expr"].as_str().unwrap();

    assert_eq!(problems(query, [0, 0, 0]), ["none"]);
    assert_eq!(problems(query, [0, 1, 1]), ["program_failing"]);
}

#[test]
fn new_node_is_not_a_flapping_program() {
    let rules = read_repo_file("config/prometheus/alerts.yaml");
    let (_, rule) = rules.split_once("- alert: RingriftProblem\n").unwrap();
    let (_, rule) = rule.split_once("expr: >-").unwrap();
    let (query, _) = rule.split_once("for:").unwrap();

    assert_eq!(problems(query, [0, 0, 0]), [""; 0]);
    assert_eq!(problems(query, [1, 1, 1]), [""; 0]);
    assert_eq!(problems(query, [0, 1, 0]), ["program_failing"]);
}
