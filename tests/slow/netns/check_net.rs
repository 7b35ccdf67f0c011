//! `check --net` between hosts: it must identify the failing direction and protocol, and have no
//! side effects.

use core::time::Duration;
use serde_json::Value;
use std::path::Path;

use support::cluster::{Cluster, Timing};
use support::network::Network;
use support::process::{Process, program, run_checked};
use support::{NAMES, wait_for};

/// A lease long enough that the check warns about no machine's disk or clock.
const TIMING: Timing = Timing { heartbeat_ms: 1_000, lease_ms: 60_000 };

/// Drops inbound packets at `host` that match an nftables expression.
fn block(cluster: &Cluster, host: usize, rule: &str) {
    let rules = format!(
        "add table inet cut\nadd chain inet cut input {{ type filter hook input priority 0; }}\n\
         add rule inet cut input {rule} drop\n"
    );
    cluster.net(host).nft(&rules);
}

/// Starts `check --net --listen` on a host.
fn start_listening_check(cluster: &Cluster, host: usize, config: &Path) -> Process {
    let mut command = program(cluster.net(host));
    command.args(["check", "--net", "--listen", "--node", NAMES[host], "--config"]).arg(config);
    let process = Process::start(command, cluster.dir.path(), &format!("check{host}"));
    wait_for("the check to listen", || {
        process.out().contains("is listening for checks").then_some(())
    });
    process
}

/// Runs a check on the first host, and returns its exit status and report.
fn check(cluster: &Cluster, extra: &[&str]) -> (Option<i32>, Value) {
    let mut command = program(cluster.net(0));
    command
        .args(["check", "--net", "--json", "--node", NAMES[0], "--config"])
        .arg(cluster.config.path());
    let output = command.args(extra).output().expect("run the binary");
    let report = serde_json::from_slice(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code(), report.unwrap_or_else(|_| panic!("no JSON: {stderr}")))
}

/// Returns a voter's entry in the report, and the advice about it.
fn finding(report: &Value, host: usize) -> (Value, String) {
    let voters = report["voters"].as_array().expect("the value should be a JSON array");
    let voter = voters
        .iter()
        .find(|voter| voter["node_id"] == NAMES[host])
        .expect("expected an entry for every voter");
    let lists = ["advice", "remarks"]
        .map(|key| report[key].as_array().expect("the value should be a JSON array"));
    let advice = lists.into_iter().flatten().filter_map(Value::as_str);
    let voter_advice: Vec<&str> = advice.filter(|text| text.starts_with(NAMES[host])).collect();
    (voter.clone(), voter_advice.join("\n"))
}

#[test]
fn reports_failing_direction() {
    let network = Network::new(4);
    let cluster = network.cluster(TIMING);
    block(&cluster, 1, &format!("ip saddr {} udp dport 8770", cluster.address(0)));
    block(&cluster, 0, &format!("ip saddr {} udp dport 8770", cluster.address(2)));
    let _checks =
        [1, 2, 3].map(|host| start_listening_check(&cluster, host, cluster.config.path()));
    let (code, report) = check(&cluster, &[]);
    assert_eq!(code, Some(0), "TCP is enough: {report:#}");
    let (outbound_blocked, advice) = finding(&report, 1);
    assert_eq!(
        (&outbound_blocked["udp_arrived"], &outbound_blocked["udp_answered"]),
        (&0.into(), &0.into()),
        "{report:#}"
    );
    assert!(advice.contains("outbound datagrams are lost"), "{advice}");
    assert!(advice.contains("allow UDP 8770 inbound there"), "{advice}");
    let (inbound_blocked, advice) = finding(&report, 2);
    assert_eq!(
        (&inbound_blocked["udp_arrived"], &inbound_blocked["udp_comes"]),
        (&50.into(), &false.into()),
        "{report:#}"
    );
    assert!(advice.contains("inbound datagrams are lost"), "{advice}");
    assert!(advice.contains("allow UDP 8770 inbound here"), "{advice}");
    let (healthy, advice) = finding(&report, 3);
    assert_eq!((advice.as_str(), &healthy["longest_bytes"]), ("", &1_200.into()), "{report:#}");
    assert!(
        healthy["rtt_ms"].as_f64().is_some() && healthy["clock_rate"].as_f64().is_some(),
        "{healthy}"
    );
}

/// The name resolves to three addresses: a local one, an unroutable IPv6 one, and the host's.
#[test]
fn checks_responsive_address_and_lists_others() {
    let network = Network::new(2);
    let cluster = network.cluster(TIMING);
    let (host_ip, local_ip) = (cluster.address(1).to_string(), "127.0.0.99");
    cluster.config.replace(&format!("tailscale_ip: {host_ip}"), "address: second.example");
    let hosts_entries: String =
        [local_ip, "fd99::9", &host_ip].map(|ip| format!("{ip} second.example\n")).concat();
    std::fs::write(cluster.net(0).hosts(), format!("127.0.0.1 localhost\n{hosts_entries}"))
        .expect("write the hosts file");
    let _check = start_listening_check(&cluster, 1, cluster.config.path());
    let (_, report) = check(&cluster, &[]);
    let (finding_for_host, advice) = finding(&report, 1);
    assert_eq!(finding_for_host["address"], format!("{host_ip}:8770"), "{report:#}");
    assert_eq!(
        (&finding_for_host["udp_answered"], &finding_for_host["answers"]),
        (&50.into(), &"check".into())
    );
    let silent_addresses =
        finding_for_host["silent_addresses"].as_array().expect("the value should be a JSON array");
    assert!(
        silent_addresses.contains(&local_ip.into()) && silent_addresses.contains(&"fd99::9".into()),
        "{report:#}"
    );
    assert!(advice.contains(local_ip) && advice.contains("its name also resolves"), "{advice}");
}

#[test]
fn reports_partial_connectivity() {
    let network = Network::new(4);
    let cluster = network.cluster(TIMING);
    // The IP and UDP headers take 28 bytes.
    block(&cluster, 1, "ip protocol udp meta length > 1028");
    block(&cluster, 2, "tcp dport 8770");
    let other_config = cluster.config.copy_to(cluster.dir.path().join("other.yaml"));
    other_config.replace(&format!("  - {}\n", NAMES[2]), "");
    let _checks = [
        start_listening_check(&cluster, 1, cluster.config.path()),
        start_listening_check(&cluster, 2, cluster.config.path()),
        start_listening_check(&cluster, 3, other_config.path()),
    ];
    let (code, report) = check(&cluster, &["--wait", "0"]);
    assert_eq!(code, Some(69), "{report:#}");
    let (mtu, advice) = finding(&report, 1);
    assert_eq!(mtu["longest_bytes"], 1_000, "{report:#}");
    assert!(advice.contains("raise the path MTU"), "{advice}");
    let (_, advice) = finding(&report, 2);
    assert!(advice.contains("UDP works, but TCP 8770 is blocked"), "{advice}");
    let (_, advice) = finding(&report, 3);
    assert!(advice.contains("its file lists different voters"), "{advice}");
}

#[test]
fn reports_mtu_black_hole() {
    let network = Network::new(4);
    let mut cluster = network.cluster(TIMING);
    // A node and a check are behind the black hole, and another node is not.
    for host in [1, 2] {
        block(&cluster, 0, &format!("ip saddr {} meta length > 1400", cluster.address(host)));
    }
    let _check = start_listening_check(&cluster, 2, cluster.config.path());
    for node in [1, 3] {
        cluster.start(node);
        cluster.wait_until_up(node);
    }
    let (code, report) = check(&cluster, &["--wait", "0"]);
    assert_eq!(code, Some(69), "{report:#}");
    for host in [1, 2] {
        let (_, advice) = finding(&report, host);
        assert!(advice.contains("MTU black hole") && !advice.contains("allow TCP"), "{report:#}");
    }
    assert_eq!(finding(&report, 3).0["loses_large_packets"], false, "{report:#}");
}

#[test]
fn checks_running_nodes_without_side_effects() {
    let network = Network::new(4);
    let mut cluster = network.cluster(Timing { heartbeat_ms: 1_000, lease_ms: 8_000 });
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2, 3]);
    cluster.kill(0);
    block(&cluster, 2, &format!("ip saddr {} udp dport 8770", cluster.address(0)));
    let before = cluster.wait_agreed(&[1, 2, 3]);
    let (_, report) = check(&cluster, &[]);
    let (healthy, advice) = finding(&report, 1);
    let expected = ("node", 50, 1_200);
    let actual = (
        healthy["answers"].as_str().unwrap_or_default(),
        healthy["udp_arrived"].as_u64().unwrap_or_default(),
        healthy["longest_bytes"].as_u64().unwrap_or_default(),
    );
    assert_eq!((actual, advice.as_str()), (expected, ""), "{report:#}");
    assert!(report["unknown"].as_array().is_some_and(|ids| ids.contains(&NAMES[1].into())));
    let (_, advice) = finding(&report, 2);
    assert!(advice.contains("outbound datagrams are lost"), "{advice}");
    // No node has mistaken the check for the voter whose name it uses.
    assert_eq!(cluster.wait_agreed(&[1, 2, 3]), before);
    for node in 1..4 {
        let status = cluster.status(node);
        assert_eq!(status.0["voters"][NAMES[0]]["alive"], false, "{}", status.0);
        assert_eq!(cluster.metric(node, "ringrift_p2p_name_conflicts_total"), 0.0);
    }
    // If nothing listens on a host, the advice explains how to proceed.
    cluster.kill(3);
    let (_, report) = check(&cluster, &["--wait", "0"]);
    let (stopped_host, advice) = finding(&report, 3);
    assert_eq!(stopped_host["answers"], "closed", "{report:#}");
    assert!(advice.contains("ringrift-p2p check --net --listen --port 8770"), "{advice}");
}

#[test]
fn distant_node_has_its_real_round_trip_and_sees_no_forgery() {
    let network = Network::slow(2, Duration::from_millis(50)..Duration::from_millis(51));
    let mut cluster = network.cluster(TIMING);
    cluster.start(1);
    cluster.wait_until_up(1);

    let (voter, _) = finding(&check(&cluster, &[]).1, 1);
    assert!(voter["rtt_ms"].as_f64().is_some_and(|ms| (100.0..180.0).contains(&ms)), "{voter}");

    let rejected = "ringrift_p2p_datagrams_rejected_total";
    let probes = cluster.metric(1, &format!("{rejected}{{reason=\"network_check\"}}"));
    assert!(probes >= 50.0 && probes == cluster.metric(1, rejected), "{probes}");
}

#[test]
fn changed_voters_are_not_blamed_on_differing_files() {
    let network = Network::new(4);
    let mut cluster = network.cluster(TIMING);
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&[0, 1, 2, 3]);
    let removed = if leader == 3 { 2 } else { 3 };
    run_checked(&mut cluster.cli(leader, &["voters", "remove", NAMES[removed], "--yes"]));

    let mut command = program(cluster.net(0));
    command.args(["check", "--net", "--node", NAMES[0], "--config"]).arg(cluster.config.path());
    let output = command.output().expect("run the binary");
    let text =
        String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("file does not list the voters that are in effect"), "{text}");
}
