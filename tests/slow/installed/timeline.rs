//! The colours and annotations of the dashboard's leader timeline.
//!
//! "Changes of leader" marks a step at whose end the leader differs from that at its start. To catch
//! a leader that left and returned, it also marks a step with a new term, unless the cluster was
//! scraped at its start and no node's leader changed. `ringrift_p2p_leader_changes_total` would not
//! do, because a restart resets it, and it also rises when a node finds the same leader again.

use serde_json::{Value, json};

use super::{read_repo_file, run_checked};
use support::harness::tool;

/// Values of Grafana's `$__interval`, both below and above the scrape interval of 15 s.
const STEPS: [&str; 6] = ["2s", "15s", "1m", "2m", "5m", "20m"];

fn dashboard() -> Value {
    serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap()
}

/// Returns a subquery that evaluates an annotation over 40 minutes, as Grafana would.
fn marks(name: &str, step: &str) -> String {
    let dashboard = dashboard();
    let annotations = dashboard["annotations"]["list"].as_array().unwrap();
    let annotation = annotations.iter().find(|annotation| annotation["name"] == name).unwrap();
    let query = annotation["expr"].as_str().unwrap().replace("$__interval", step);
    format!("(({query}) > 0)[40m:{step}]")
}

/// Builds a series that has its first value for `delay` scrapes, and keeps its last.
fn series(metric: &str, label: &str, delay: usize, values: &str) -> Value {
    let first = values.split(' ').next().unwrap();
    json!({
        "series": format!(r#"ringrift_p2p_{metric}{{job="$job",{label}}}"#),
        "values": format!("{first}x{delay} {values}x160"),
    })
}

fn check(query: &str, has_result: bool) -> Value {
    let samples = if has_result { json!([{"labels": "{}", "value": 1}]) } else { json!([]) };
    json!({"expr": format!("group({query})"), "eval_time": "40m", "exp_samples": samples})
}

fn run_promtool(name: &str, series: &[Value], checks: &[Value]) {
    let test = json!({"name": name, "interval": "15s", "input_series": series, "promql_expr_test": checks});
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({"tests": [test]}).to_string()).unwrap();
    run_checked(tool("promtool").args(["test", "rules"]).arg(file.path()));
}

/// Grafana's default scheme ends in red, which the highest leader index would get.
#[test]
fn only_the_lack_of_a_leader_is_red() {
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().unwrap();
    let panel = panels.iter().find(|panel| panel["title"] == "Leader, as seen by each node");
    let defaults = &panel.unwrap()["fieldConfig"]["defaults"];
    assert_eq!(defaults["color"]["mode"], "continuous-BlPu");
    assert_eq!(defaults["mappings"][0]["options"]["0"]["color"], "red");
}

#[test]
fn leader_changes_are_marked_at_every_zoom() {
    // Each history has the leader according to two nodes, and the term.
    for (name, on_a, on_b, term, is_marked) in [
        ("handover", "1 2", "1 2", "7 8", true),
        ("slow election", "2 0 0 0 1", "2 stale _", "7 7 8 8 8", true),
        ("failover and failback", "2 1 1 2", "2 stale _ 2", "7 8 8 9", true),
        ("rolling restart", "1 1 stale 2", "1 stale 2 2", "7 7 8 8", true),
        ("power cut", "1 stale _x30 2", "1 stale _x30 2", "7 stale _x30 8", true),
        ("restart of a follower", "1 1", "1 stale 0 1", "7 7", false),
        ("new worker", "1 1", "_ 0 1", "7 7", false),
        ("restart of the work", "1 1", "1 1", "7 8", false),
        ("failed scrapes", "1 stale _x30 1", "1 stale _x30 1", "7 stale _x30 7", false),
    ] {
        let mut checks = Vec::new();
        for step in STEPS {
            let query = format!("count_over_time({})", marks("Changes of leader", step));
            checks.push(check(&query, is_marked));
        }

        // The events fall on both sides of a step's boundary, and well inside a step.
        for delay in [77, 78, 79, 85] {
            let input = [
                series("leader_id", r#"instance="a""#, delay, on_a),
                series("leader_id", r#"instance="b""#, delay, on_b),
                series("term", r#"instance="a""#, delay, term),
            ];
            run_promtool(name, &input, &checks);
        }
    }
}

#[test]
fn work_stops_are_marked_at_every_zoom() {
    const NAME: &str = "Stops of the work";

    for (values, is_marked) in [("0 1 1 0", true), ("0 stale 0", false)] {
        let mut checks = Vec::new();
        for step in STEPS {
            checks.push(check(&format!("count_over_time({})", marks(NAME, step)), is_marked));
        }
        // A stop of 30 s is one region, without gaps between the scrapes.
        checks.push(check(&format!("count_over_time({}) >= 15", marks(NAME, "2s")), is_marked));

        run_promtool(
            values,
            &[series("problem", r#"problem="work_stopped""#, 85, values)],
            &checks,
        );
    }
}
