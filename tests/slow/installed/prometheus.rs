//! Metrics, alert rules and the dashboard, read by `promtool`.

use ringrift_p2p::internals::telemetry::{FAMILIES, MetricType};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::Stdio;

use super::{read_repo_file, repo_path, run_checked};
use support::cluster::{Timing, on_loopback};
use support::documents::{Markdown, has_anchor};
use support::harness::tool;

/// Metric names inherited from other programs, which violate promtool's naming rules.
const INHERITED_NAMES: [&str; 6] = [
    "ringrift_cluster_peers_total",
    "ringrift_gossip_messages_received",
    "ringrift_gossip_messages_sent",
    "ringrift_gossip_state_updates",
    "ringrift_p2p_election_count",
    "ringrift_p2p_peer_count",
];

/// Returns every name that a query may use: metric families, histogram series, and `up`.
fn known_metrics() -> BTreeSet<String> {
    let mut names = BTreeSet::from(["up".to_owned()]);
    for family in FAMILIES {
        if family.kind == MetricType::HISTOGRAM {
            names.extend(["bucket", "sum", "count"].map(|part| format!("{}_{part}", family.name)));
        } else {
            names.insert(family.name.to_owned());
        }
    }
    names
}

/// Returns the metrics that a query uses.
fn metrics_of(query: &str) -> BTreeSet<String> {
    let words = query.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'));
    let is_metric = |word: &&str| {
        *word == "up"
            || ["ringrift_", "ringrift:", "process_"].iter().any(|prefix| word.starts_with(prefix))
    };
    words.filter(is_metric).map(str::to_owned).collect()
}

#[test]
fn promtool_flags_only_inherited_names() {
    let mut promtool = tool("promtool");
    let mut cluster = on_loopback(5, Timing::SHORT);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    let page = |path| cluster.request(0, "GET", path).expect("no response").body;
    let text = page("/metrics");
    let child = promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.stdout(Stdio::piped()).spawn().expect("failed to run promtool");
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let complaints = [output.stdout, output.stderr].concat();
    let complaints = String::from_utf8_lossy(&complaints).into_owned();
    let flagged = complaints.lines().filter_map(|line| line.split(' ').next());
    assert_eq!(flagged.collect::<BTreeSet<_>>(), BTreeSet::from(INHERITED_NAMES), "{complaints}");
    // Every value must be finite, for changes() and sum() to work.
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    for sample in samples {
        let value = sample.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok());
        assert!(value.is_some_and(f64::is_finite), "{sample}");
    }
    let series = |text: &str| {
        let lines = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0.to_owned()));
        lines.collect::<BTreeSet<_>>()
    };
    assert_eq!(series(&page("/metrics/prometheus")), series(&page("/metrics")));
}

/// Returns the names of the shipped alerts, in order.
fn alerts() -> Vec<String> {
    let rules = read_repo_file("config/prometheus/alerts.yaml");
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    names.map(str::to_owned).collect()
}

#[test]
fn alert_rule_tests_pass() {
    let mut promtool = tool("promtool");
    let files = ["config/prometheus/alerts.test.yaml", "config/prometheus/alerts.hours.test.yaml"];
    let cases = files.map(read_repo_file).concat();
    for alert in alerts() {
        let is_case_of_alert = |line: &&str| line.starts_with(&format!("  - name: {alert} "));
        let names: Vec<_> = cases.lines().filter(is_case_of_alert).collect();
        for outcome in [" fires", " is quiet"] {
            assert!(names.iter().any(|name| name.contains(outcome)), "{alert}: no case{outcome}");
        }
    }
    run_checked(promtool.args(["test", "rules"]).args(files.map(repo_path)));
}

#[test]
fn rules_are_valid_and_use_known_metrics() {
    let rules = read_repo_file("config/prometheus/alerts.yaml");
    let recorded = rules.lines().filter_map(|line| line.trim().strip_prefix("- record: "));
    let mut known = known_metrics();
    known.extend(recorded.map(str::to_owned));
    let queries: Vec<_> = rules.lines().filter(|line| !line.trim().starts_with('#')).collect();
    let used = metrics_of(&queries.join("\n"));
    assert!(used.len() > 15, "{used:?}");
    let unknown: Vec<_> = used.difference(&known).collect();
    assert!(unknown.is_empty(), "{unknown:?}");
    let mut promtool = tool("promtool");
    run_checked(promtool.args(["check", "rules"]).arg(repo_path("config/prometheus/alerts.yaml")));
}

#[test]
fn alert_runbook_links_resolve() {
    let rules = read_repo_file("config/prometheus/alerts.yaml");
    let links: Vec<_> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")).collect();
    assert_eq!(links.len(), alerts().len());
    for link in links {
        let (page, fragment) = link.split_once('#').unwrap_or((link, ""));
        assert!(fragment.is_empty() || has_anchor(&read_repo_file(page), fragment), "{link}");
    }
}

/// Collects every query in the dashboard.
fn collect_queries(value: &Value, queries: &mut Vec<String>) {
    match value {
        Value::Object(object) => {
            for (key, value) in object {
                match value.as_str() {
                    Some(query) if key == "expr" => queries.push(query.to_owned()),
                    _ => collect_queries(value, queries),
                }
            }
        }
        Value::Array(list) => list.iter().for_each(|value| collect_queries(value, queries)),
        _ => {}
    }
}

#[test]
fn dashboard_queries_are_valid() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let mut queries = Vec::new();
    collect_queries(&dashboard, &mut queries);
    assert!(queries.len() > 20, "{queries:?}");
    let known = known_metrics();
    let mut rules = String::from("groups:\n  - name: board\n    rules:\n");
    for query in &queries {
        let used = metrics_of(query);
        assert!(!used.is_empty(), "{query} uses no metric");
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(unknown.is_empty(), "{query}: {unknown:?}");
        let query = serde_json::to_string(&query.replace("$__interval", "1m")).unwrap();
        rules.push_str(&format!("      - {{record: 'a:b', expr: {query}}}\n"));
    }
    let panels: Vec<_> = dashboard["panels"].as_array().unwrap().iter().collect();
    let unique_ids: BTreeSet<_> = panels.iter().map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(unique_ids.len(), panels.len(), "duplicate panel ID");
    let mut promtool = tool("promtool");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("board.yaml");
    std::fs::write(&path, rules).unwrap();
    run_checked(promtool.args(["check", "rules", "--lint=none"]).arg(path));
}

#[test]
fn example_rule_fires_for_overdue_and_missing_jobs() {
    let mut promtool = tool("promtool");
    let rules = &Markdown::read("docs/monitoring.md").section("Overdue jobs").block("yaml");
    assert!(metrics_of(rules).is_subset(&known_metrics()));
    let series = r#"ringrift_p2p_job_last_success_timestamp_seconds{name="backup",user="root"}"#;
    let tests = format!(
        "rule_files: [rules.yaml]
evaluation_interval: 5m
tests:
  - interval: 1m
    input_series: [{{series: '{series}', values: '3600x1700'}}]
    alert_rule_test:
      - {{alertname: BackupOverdue, eval_time: 26h30m, exp_alerts: []}}
      - {{alertname: BackupOverdue, eval_time: 27h30m, exp_alerts: [{{exp_labels: {{}}}}]}}
  - alert_rule_test:
      - {{alertname: BackupOverdue, eval_time: 15m, exp_alerts: [{{exp_labels: {{name: backup, user: root}}}}]}}
"
    );
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rules.yaml"), rules).unwrap();
    std::fs::write(dir.path().join("tests.yaml"), tests).unwrap();
    run_checked(promtool.args(["test", "rules"]).arg(dir.path().join("tests.yaml")));
}

#[test]
fn example_rule_fires_for_a_lock_without_a_holder() {
    let mut promtool = tool("promtool");
    let rules =
        &Markdown::read("docs/monitoring.md").section("Locks without a holder").block("yaml");
    assert!(metrics_of(rules).is_subset(&known_metrics()));
    let tests = r#"rule_files: [rules.yaml]
tests:
  - interval: 1m
    input_series: [{series: 'ringrift_p2p_lock_held{lock="myapp"}', values: '1x10 stale'}]
    alert_rule_test:
      - {alertname: MyappNotRunning, eval_time: 12m, exp_alerts: []}
      - {alertname: MyappNotRunning, eval_time: 14m, exp_alerts: [{exp_labels: {lock: myapp}}]}
"#;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rules.yaml"), rules).unwrap();
    std::fs::write(dir.path().join("tests.yaml"), tests).unwrap();
    run_checked(promtool.args(["test", "rules"]).arg(dir.path().join("tests.yaml")));
}

/// A range query would keep the last value of every series that has ended, such as a former leader's.
#[test]
fn stat_panels_show_only_the_present() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let stats = Vec::from_iter(panels.iter().filter(|panel| panel["type"] == "stat"));
    assert!(!stats.is_empty());

    for panel in stats {
        for target in panel["targets"].as_array().unwrap() {
            assert!(target["instant"] == true && target["range"] == false, "{target}");
        }
        // Grafana paints a panel without data in the colour of its first threshold.
        let base = &panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"];
        assert!(panel["options"]["colorMode"] == "none" || base != "green", "{}", panel["title"]);
    }
}

#[test]
fn tiles_say_none_only_if_a_node_is_scraped() {
    const LEADER: &str = r#"ringrift_p2p_is_leader{job="$job",instance="a"}"#;
    const MARGIN: &str = r#"ringrift_quorum_margin{job="$job",instance="a",member="a"}"#;
    const PROBLEM: &str = r#"ringrift_p2p_problem{job="$job",instance="a",problem="stalls"}"#;

    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();

    let mut checks = Vec::new();
    for (title, present, none, color_of_none) in [
        ("Leader", r#"{instance="a"}"#, r#"{instance="none"}"#, "red"),
        ("Problems", r#"{problem="stalls"}"#, r#"{problem="none"}"#, "transparent"),
    ] {
        let panel =
            panels.iter().find(|panel| panel["type"] == "stat" && panel["title"] == title).unwrap();
        assert_eq!(
            panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"],
            color_of_none
        );

        for (time, samples) in [
            ("0m", json!([{"labels": present, "value": 1}])),
            ("1m", json!([{"labels": none, "value": 0}])),
            ("2m", json!([])),
        ] {
            checks.push(json!({"expr": panel["targets"][0]["expr"], "eval_time": time, "exp_samples": samples}));
        }
    }

    let series =
        [LEADER, MARGIN, PROBLEM].map(|series| json!({"series": series, "values": "1 0 stale"}));
    run_query_tests(&series, &checks);
}

#[test]
fn dashboard_counts_a_node_once_however_often_it_is_scraped() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let mut queries = Vec::new();
    collect_queries(&dashboard, &mut queries);
    // These add up nodes. The others take a maximum, or have a line for each target.
    queries.retain(|query| {
        ["sum", "count", "group"].iter().any(|operator| query.starts_with(operator))
    });
    assert!(queries.len() > 10, "{queries:?}");

    // The node is one target of the job `once`, and three of the job `thrice`.
    let mut series = Vec::new();
    for metric in metrics_of(&queries.join(" ")) {
        let member = if metric == "ringrift_quorum_margin" { r#",member="a""# } else { "" };
        let values = match metric.as_str() {
            "ringrift_p2p_store_works" => "0x10",
            counter if counter.ends_with("_total") => "0+60x10",
            _ => "1x10",
        };
        for target in [
            r#"job="once",instance="a""#,
            r#"job="thrice",instance="a""#,
            r#"job="thrice",instance="10.0.0.1""#,
            r#"job="thrice",instance="10.0.0.1",node="a""#,
        ] {
            let name = format!("{metric}{{{target}{member}}}");
            series.push(json!({"series": name, "values": values}));
        }
    }

    let mut checks = Vec::new();
    for query in &queries {
        let [once, thrice] = ["once", "thrice"].map(|job| query.replace("$job", job));
        let is_equal = format!("sum({once}) > 0 == bool sum({thrice})");
        let samples = json!([{"labels": "{}", "value": 1}]);
        checks.push(json!({"expr": is_equal, "eval_time": "10m", "exp_samples": samples}));
    }
    run_query_tests(&series, &checks);
}

#[test]
fn dashboard_shows_leader_work_and_jobs() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("config/grafana/ringrift.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();

    let mut series = Vec::new();
    for (metric, labels, values) in [
        ("quorum_margin", r#"instance="1",member="a""#, "1x60"),
        ("quorum_margin", r#"instance="2",member="b""#, "1x60"),
        ("p2p_work_running", r#"instance="1""#, "1x30 0x29"),
        ("p2p_work_running", r#"instance="2""#, "0x30 1x29"),
        ("p2p_work_restarts_total", r#"instance="1""#, "0x9 2x50"),
        ("p2p_work_restarts_total", r#"instance="2""#, "0x39 1x20"),
        ("p2p_job_failed", r#"name="backup",user="root""#, "1x60"),
        ("p2p_job_failed", r#"name="sync",user="app""#, "1x60"),
        ("p2p_job_last_outcome", r#"name="sync",user="app",outcome="running""#, "1x60"),
        ("p2p_job_last_success_timestamp_seconds", r#"name="sync",user="app""#, "60x60"),
    ] {
        let name = format!(r#"ringrift_{metric}{{job="$job",{labels}}}"#);
        series.push(json!({"series": name, "values": values}));
    }

    let (backup, sync) = (r#"{name="backup",user="root"}"#, r#"{name="sync",user="app"}"#);
    let mut checks = Vec::new();
    for (title, samples) in [
        ("Where the leader's work runs", json!([{"labels": r#"{member="b"}"#, "value": 1}])),
        ("Restarts of the leader's program per hour", json!([{"labels": "{}", "value": 3}])),
        (
            "State of each job",
            json!([{"labels": backup, "value": 1}, {"labels": sync, "value": 2}]),
        ),
        ("Last success of each job", json!([{"labels": sync, "value": 60_000}])),
    ] {
        let panel = panels.iter().find(|panel| panel["title"] == title).expect(title);
        let query = &panel["targets"][0]["expr"];
        checks.push(json!({"expr": query, "eval_time": "60m", "exp_samples": samples}));
    }

    run_query_tests(&series, &checks);
}

/// Evaluates queries over series that have one sample a minute.
fn run_query_tests(series: &[Value], checks: &[Value]) {
    let tests =
        json!({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]});
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, tests.to_string()).unwrap();
    run_checked(tool("promtool").args(["test", "rules"]).arg(file.path()));
}
