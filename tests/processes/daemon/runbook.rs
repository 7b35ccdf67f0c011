//! Shell commands from operator runbooks written for the Python orchestrator, which must keep
//! working.
//!
//! Each constant is run by bash on a voter's host.

use std::sync::Arc;

use super::ALL_FIVE;
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::net::Net;
use support::{NAMES, wait_for};

const CHECK_LEADER: &str = "curl -s http://localhost:8770/status | jq '.leader_id'";
const CHECK_VOTERS: &str = "curl -s http://localhost:8770/status | jq '.voters'";
const CHECK_PEERS: &str = "curl -s http://localhost:8770/status | jq '.alive_peers'";
const FORCE_CHECK: &str = "curl -s http://localhost:8770/election/status";

const CONNECTIVITY: &str = r#"
for host in nebius-backbone-1 nebius-h100-3 hetzner-cpu1 hetzner-cpu2 vultr-a100-20gb; do
  echo -n "$host: "
  curl -s --connect-timeout 3 "http://$host:8770/health" && echo "OK" || echo "UNREACHABLE"
done
"#;

const LEADER_HEALTH: &str = "curl -s --connect-timeout 5 http://LEADER_HOST:8770/health";

const TRIGGER: &str = "curl -X POST http://localhost:8770/election/trigger";

const CLAIMED_LEADERS: &str = r#"
for node in $(cat config/distributed_hosts.yaml | grep "tailscale_ip" | awk '{print $2}'); do
  leader=$(curl -s --connect-timeout 3 "http://$node:8770/status" | jq -r '.leader_id // "none"')
  echo "$node claims leader: $leader"
done
"#;

const METRICS: &str =
    r#"curl -s http://localhost:8770/metrics/prometheus | grep -E "p2p_leader|p2p_election""#;

/// The runbook's version escapes quotes inside an f-string, which Python rejects. This version
/// prints the same four lines.
const LEADER_SUMMARY: &str = r#"curl -s http://localhost:8770/status | python3 -c '
import sys, json
d = json.load(sys.stdin)
leader, role, peers = d.get("leader_id", "NONE"), d.get("role", "unknown"), d.get("alive_peers", 0)
voters = len([v for v in d.get("voters", {}).values() if v.get("alive")])
print(f"Leader: {leader}")
print(f"Role: {role}")
print(f"Alive peers: {peers}")
print(f"Voters reachable: {voters}/5")
'"#;

/// The order of the hosts in [`CONNECTIVITY`], which differs from the priority order of `NAMES`.
const CONNECTIVITY_HOSTS: [&str; 5] =
    ["nebius-backbone-1", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2", "vultr-a100-20gb"];

/// Creates five voters without starting them, or skips the test if the commands' tools are missing.
fn five_voter_cluster() -> Cluster {
    needs(&["curl", "jq", "python3"]);
    on_loopback(5, Timing::STEADY)
}

/// Runs a command on the cluster's host, and returns its standard output.
#[track_caller]
fn shell(cluster: &Cluster, command: &str) -> String {
    let net: &Arc<Net> = cluster.net(0);
    let mut bash = net.command("bash");
    bash.args(["-c", command]).current_dir(cluster.dir.path());
    let output = bash.output().expect("run bash");
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

#[test]
fn status_queries() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL_FIVE);
    assert_eq!(shell(&cluster, CHECK_LEADER), format!("\"{}\"\n", NAMES[leader]));
    assert_eq!(shell(&cluster, CHECK_PEERS), "4\n");
    let voters: serde_json::Value = serde_json::from_str(&shell(&cluster, CHECK_VOTERS))
        .expect("the value should be a JSON object");
    for name in NAMES {
        assert_eq!(voters[name]["alive"], true, "{voters:#}");
    }
    let election: serde_json::Value = serde_json::from_str(&shell(&cluster, FORCE_CHECK))
        .expect("the value should be a JSON object");
    assert_eq!(election["leader_id"], NAMES[leader]);
    assert_eq!(election["term"], term);
    assert_eq!(election["quorum_size"], 3);
    assert_eq!(election["voters_alive"], 5);
    assert_eq!(election["quorum_ok"], true);
    assert_eq!(election["election_in_progress"], false);
    // On a busy machine, slow responses can lower a voter's centrality temporarily.
    wait_for("the configured order", || {
        let election = serde_json::from_str::<serde_json::Value>(&shell(&cluster, FORCE_CHECK));
        let election = election.expect("the value should be a JSON object");
        let ranked =
            election["priority"].as_array().expect("the value should be a JSON array").iter();
        let ranked: Vec<_> = ranked.filter_map(|voter| voter["node_id"].as_str()).collect();
        (ranked == NAMES).then_some(())
    });
}

#[test]
fn leader_health_summary() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&ALL_FIVE);
    let role = if leader == 0 { "leader" } else { "follower" };
    let summary =
        format!("Leader: {}\nRole: {role}\nAlive peers: 4\nVoters reachable: 5/5\n", NAMES[leader]);
    assert_eq!(shell(&cluster, LEADER_SUMMARY), summary);
    let health = shell(&cluster, &LEADER_HEALTH.replace("LEADER_HOST", NAMES[leader]));
    let health: serde_json::Value =
        serde_json::from_str(&health).expect("the value should be a JSON object");
    assert_eq!((&health["status"], &health["healthy"]), (&"healthy".into(), &true.into()));
    assert_eq!(health["node_id"], NAMES[leader]);
    assert_eq!(health["role"], "leader");
}

#[test]
fn connectivity_check_by_host_name() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    cluster.wait_agreed(&ALL_FIVE);
    let printed = shell(&cluster, CONNECTIVITY);
    let mut entries = printed.split_inclusive("OK\n");
    for name in CONNECTIVITY_HOSTS {
        let entry = entries.next().unwrap_or_default();
        assert!(entry.starts_with(&format!("{name}: {{")) && entry.ends_with("OK\n"), "{printed}");
        assert!(entry.contains("\"healthy\":true"), "{printed}");
    }
    assert_eq!(entries.next(), None);
    cluster.kill(1);
    let printed = shell(&cluster, CONNECTIVITY);
    assert!(printed.contains("vultr-a100-20gb: UNREACHABLE\n"), "{printed}");
    assert_eq!(printed.matches("OK\n").count(), 4, "{printed}");
}

#[test]
fn all_nodes_report_same_leader() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    // On a busy machine, the leader may lose its lease while the nodes are being queried.
    let wait_for_claimed_leader = |cluster: &Cluster| {
        wait_for("all nodes to report the same leader", || {
            let (leader, _) = cluster.agreed(&ALL_FIVE)?;
            let line =
                |last_octet| format!("127.0.0.{last_octet} claims leader: {}\n", NAMES[leader]);
            let printed = shell(cluster, CLAIMED_LEADERS);
            (printed == (1..=5).map(line).collect::<String>()).then_some(leader)
        })
    };
    // After the leader is killed and restarted, all nodes report its successor.
    let leader = wait_for_claimed_leader(&cluster);
    cluster.kill(leader);
    let (next, _) = cluster.wait_agreed(&cluster.running());
    cluster.start(leader);
    assert_eq!(wait_for_claimed_leader(&cluster), next);
}

#[test]
fn no_leader_without_quorum() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    cluster.wait_agreed(&ALL_FIVE);
    for node in [1, 2, 3] {
        cluster.kill(node);
    }
    cluster.wait_leaderless(&[0, 4]);
    assert_eq!(shell(&cluster, CHECK_LEADER), "null\n");
    wait_for("the killed voters to be declared dead", || {
        (shell(&cluster, CHECK_PEERS) == "1\n").then_some(())
    });
    assert_eq!(shell(&cluster, LEADER_SUMMARY).lines().last(), Some("Voters reachable: 2/5"));
    let printed = shell(&cluster, CLAIMED_LEADERS);
    assert_eq!(printed.lines().filter(|line| line.ends_with("claims leader: none")).count(), 2);
}

#[test]
fn trigger_moves_leadership() {
    let mut cluster = five_voter_cluster();
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL_FIVE);
    // On a busy machine no successor may be ready in time, in which case nothing changes.
    let (printed, response) = wait_for("a voter that is ready", || {
        let printed = shell(&cluster, TRIGGER);
        let response: serde_json::Value =
            serde_json::from_str(&printed).expect("the value should be a JSON object");
        (response["error_code"] != "NO_TARGET").then_some((printed, response))
    });
    assert_eq!(response["accepted"], true, "{printed}");
    assert_eq!(response["started"], true, "{printed}");
    assert_eq!(response["node_id"], NAMES[0]);
    let leadership = cluster.wait_agreed(&ALL_FIVE);
    assert!(
        leadership.0 != leader && leadership.1 > term,
        "{leadership:?} after {leader} in {term}: {printed}"
    );
    // An immediate second trigger is refused.
    let printed = shell(&cluster, TRIGGER);
    let response: serde_json::Value =
        serde_json::from_str(&printed).expect("the value should be a JSON object");
    assert_eq!(response["accepted"], false, "{printed}");
    assert_eq!(response["error_code"], "COOLDOWN", "{printed}");
    watch.check(/* no_early_release */ false);
}

#[test]
fn metrics_match_grep_pattern() {
    let mut cluster = five_voter_cluster();
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL_FIVE);
    let printed = shell(&cluster, METRICS);
    let metric_value = |name: &str| {
        let sample = printed.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
        sample.and_then(|value| value.parse::<f64>().ok())
    };
    assert!(metric_value("ringrift_p2p_election_count") >= Some(1.0), "{printed}");
    assert!(metric_value("ringrift_p2p_leader_changes_total") >= Some(1.0), "{printed}");
    let mut sorted = NAMES;
    sorted.sort_unstable();
    let index = sorted.iter().position(|&name| name == NAMES[leader]).expect("expected a voter");
    let index = u32::try_from(index + 1).expect("the number should fit");
    assert_eq!(metric_value("ringrift_p2p_leader_id"), Some(f64::from(index)), "{printed}");
    for node in ALL_FIVE {
        let is_leader = f64::from(u8::from(node == leader));
        assert_eq!(cluster.metric(node, "ringrift_p2p_is_leader "), is_leader);
        assert_eq!(cluster.metric(node, "ringrift_is_leader "), is_leader);
    }
    cluster.wait_settled();
    assert_eq!(cluster.metric(0, "ringrift_p2p_alive_peers "), 4.0);
}
