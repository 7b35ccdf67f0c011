//! The history of jobs in the API, the command line and metrics.

use serde_json::json;

use support::daemon::lock_api::{cli, get, start_cluster, tcp_client, wait_for_roles};
use support::{NAMES, wait_for};

#[test]
fn history_and_grants_survive_a_restart_of_every_node() {
    let (mut cluster, [_, a, _]) = start_cluster();
    let mut client = tcp_client(&cluster, a);
    client.run_job("backup", 0);
    client.run_job("backup", 3);
    let grant = client.acquire("training", json!({ "ttl_seconds": 600 }));
    let jobs_before = get(&cluster, a, "/jobs")["jobs"].clone();
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_all();

    let [_, node, _] = wait_for_roles(&cluster);
    assert_eq!(get(&cluster, node, "/jobs/backup")["jobs"], jobs_before);
    let mut client = tcp_client(&cluster, node);
    let (_, skipped) = client.lock("backup", json!({ "once_within_seconds": 600 }));
    assert_eq!((&skipped["state"], &skipped["run"]), (&json!("done"), &jobs_before[0]["runs"][0]));
    assert_eq!(client.lock("training", json!({})).1["token"], grant["token"]);
    client.acquire("other", json!({}));
}

#[test]
fn runs_are_shown_everywhere() {
    let (cluster, [leader, a, b]) = start_cluster();
    assert_eq!(cli(&cluster, b, &["jobs"]), "no job has run yet\n");
    let mut client = tcp_client(&cluster, a);
    client.run_job("backup", 0);
    client.run_job("backup", 3);
    client.acquire("report", json!({ "once_within_seconds": 30, "ttl_seconds": 600 }));
    client.acquire("vanishes", json!({ "once_within_seconds": 30, "ttl_seconds": 2 }));
    wait_for("the run to be lost", || {
        let jobs = get(&cluster, b, "/jobs/vanishes");
        (jobs["jobs"][0]["runs"][0]["outcome"] == "lost").then_some(())
    });

    let jobs = get(&cluster, b, "/jobs");
    let (backup, report) = (&jobs["jobs"][0], &jobs["jobs"][1]["runs"][0]);
    let (failed, succeeded) = (&backup["runs"][0], &backup["runs"][1]);
    assert_eq!((&failed["node"], &failed["exit_status"]), (&json!(NAMES[a]), &json!(3)));
    let ended_unix = succeeded["started_unix"].as_f64().expect("started_unix is a number") + 1.5;
    assert!(
        (backup["last_success_unix"].as_f64().expect("last_success_unix is a number") - ended_unix)
            .abs()
            < 0.01
    );
    assert!(report["outcome"] == "running" && report["duration_seconds"].as_f64() > Some(1.0));

    let overview = cli(&cluster, b, &["jobs"]);
    for (line, result) in (1..).zip(["failed (exit 3)", "running", "lost"]) {
        assert!(overview.lines().nth(line).is_some_and(|row| row.contains(result)), "{overview}");
    }
    assert_eq!(cli(&cluster, b, &["jobs", "backup"]).matches(NAMES[a]).count(), 2);
    assert_eq!(cli(&cluster, b, &["jobs", "unknown"]), "no run of unknown is recorded\n");

    for (metric, job, value) in [
        ("failed", "backup", 1.0),
        ("failed", "report", 0.0),
        ("failed", "vanishes", 1.0),
        ("last_exit_status", "backup", 3.0),
    ] {
        let series = format!(r#"ringrift_p2p_job_{metric}{{name="{job}""#);
        assert_eq!(cluster.metric(leader, &series), value, "{series}");
    }
    assert_eq!(cluster.metric(b, "ringrift_p2p_job_"), 0.0, "only the leader exports job metrics");
}
