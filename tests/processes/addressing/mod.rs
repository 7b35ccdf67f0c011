//! Node names and addresses with real processes. Each test has its own network namespace.
//!
//! `tests/sim/configured` covers more cases in virtual time.

mod tailscale;

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Instant;
use support::cluster::{Cluster, Timing, on_loopback};
use support::http::Client;
use support::network::Network;
use support::process::Process;
use support::{NAMES, poll_until, wait_for};

/// Every voter.
const ALL: [usize; 3] = [0, 1, 2];

/// Fetches JSON from a process that the cluster does not manage.
fn get_json(cluster: &Cluster, address: &str, path: &str) -> Option<Value> {
    let http: SocketAddr = format!("{address}:8770").parse().unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    let response = cluster.net(0).within(|| {
        Client::connect(http).ok()?.request("GET", path, || Instant::now() > deadline).ok()
    })?;
    serde_json::from_str(&response.body).ok()
}

#[test]
fn restart_after_kill_is_not_a_conflict() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    for node in 0..3 {
        cluster.kill(node);
        cluster.start(node);
        cluster.wait_agreed(&ALL);
        cluster.wait_settled();
        // Check after each restart, because the next one resets a counter.
        for other in ALL {
            assert!((cluster.metric(other, "ringrift_p2p_name_conflicts_total")).abs() < 0.5);
        }
    }
}

#[test]
fn unlisted_nodes_join_open_cluster_and_follow_failover() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.config.append("membership:\n  open: true\n");
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let addresses: Vec<String> = (1..=10).map(|n| format!("127.0.8.{n}")).collect();
    let observers: Vec<Process> = addresses
        .iter()
        .map(|address| {
            let name = format!("unlisted-{}", address.replace('.', "-"));
            let store = cluster.dir.path().join(&name);
            cluster.start_extra(&name, address, &store)
        })
        .collect();
    let all_follow = |cluster: &Cluster, name: &str| {
        let follows = |address: &String| {
            get_json(cluster, address, "/status").is_some_and(|status| status["leader_id"] == name)
        };
        addresses.iter().all(follows)
    };
    wait_for("all observers to follow the leader", || {
        all_follow(&cluster, NAMES[leader]).then_some(())
    });
    wait_for("the leader to see all observers", || {
        (cluster.status(leader).number("alive_peers") == 12).then_some(())
    });
    cluster.kill(leader);
    let survivors: Vec<_> = ALL.into_iter().filter(|&voter| voter != leader).collect();
    let (successor, _) = cluster.wait_agreed(&survivors);
    wait_for("all observers to follow the successor", || {
        all_follow(&cluster, NAMES[successor]).then_some(())
    });
    drop(observers);
}

#[test]
fn cluster_runs_on_ipv6() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    for node in ALL {
        let [.., n] = cluster.address(node).octets();
        cluster.net(0).ip(&format!("address add fd77::{n}/128 dev lo nodad"));
        cluster.config.replace(
            &format!("tailscale_ip: 127.0.0.{n}\n"),
            &format!(
                "address: fd77::{n}\n    bind: fd77::{n}\n    http:\n      bind: 127.0.0.{n}\n"
            ),
        );
    }
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let address = cluster.status(0).0["voters"][NAMES[1]]["address"].clone();
    assert!(address.as_str().unwrap().starts_with("[fd77::"), "{address}");
}

/// Replaces every configured IP address with the host's name.
fn use_host_names(cluster: &Cluster) {
    for (node, name) in NAMES.iter().enumerate().take(cluster.len()) {
        let entry = format!("tailscale_ip: {}\n", cluster.address(node));
        cluster.config.replace(&entry, &format!("address: {name}\n"));
    }
}

#[test]
fn wildcard_warning_ends_once_the_address_is_known() {
    let network = Network::new(3);
    let mut cluster = network.cluster(Timing::STEADY);
    use_host_names(&cluster);
    let hosts = ALL.map(|node| format!("{} {}\n", cluster.address(node), NAMES[node])).concat();
    for node in ALL {
        fs::write(cluster.net(node).hosts(), &hosts).unwrap();
    }
    cluster.start_all();
    cluster.wait_agreed(&ALL);

    cluster.kill(2);
    fs::write(cluster.net(2).hosts(), "127.0.0.1 localhost\n").unwrap();
    cluster.start(2);
    wait_for("the warning in the log", || {
        cluster.process(2).log().contains("advertising 0.0.0.0").then_some(())
    });
    wait_for("the warning to end", || {
        let problems = cluster.try_status(2)?.0["problems"].to_string();
        (!problems.contains("advertising 0.0.0.0")).then_some(())
    });
}

/// Models a rolling restart in which a machine returns with a new address that is already in DNS.
#[test]
fn restarted_voter_is_resolved_again_promptly() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    use_host_names(&cluster);
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let [moved_voter, killed_voter] = [1, 2].map(|offset| (leader + offset) % ALL.len());
    cluster.kill(killed_voter);
    cluster.signal(moved_voter, Signal::TERM);
    cluster.wait_exit(moved_voter);
    cluster.wait_leaderless(&[leader]);
    let hosts = fs::read_to_string(cluster.net(0).hosts()).unwrap();
    let new_hosts = hosts.lines().map(|line| match line.split_once(' ') {
        Some((_, name)) if name == NAMES[moved_voter] => format!("127.0.9.9 {name}\n"),
        _ => format!("{line}\n"),
    });
    fs::write(cluster.net(0).hosts(), new_hosts.collect::<String>()).unwrap();
    cluster.start(moved_voter);
    // The quorum needs the moved voter, so the remaining one must resolve its name again early. Waiting
    // for the periodic DNS lookup would take most of a minute.
    let elected = poll_until(Duration::from_secs(30), || {
        let remaining_voter_leads = cluster
            .request(leader, "GET", "/leader")
            .is_some_and(|response| response.status == 200);
        let moved_voter_leads = get_json(&cluster, "127.0.9.9", "/status")
            .is_some_and(|status| status["is_leader"] == true);
        (moved_voter_leads || remaining_voter_leads).then_some(())
    });
    assert!(elected.is_some(), "{}", cluster.views());
}

#[test]
fn host_names_resolve_and_recover_from_bad_record() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    use_host_names(&cluster);
    let correct_hosts = fs::read_to_string(cluster.net(0).hosts()).unwrap();
    // The last voter resolves to the wildcard address, as it might with a bad resolver.
    let wrong_hosts: String = correct_hosts
        .lines()
        .map(|line| {
            let is_last = line.ends_with(NAMES[2]);
            if is_last { format!("0.0.0.0 {}\n", NAMES[2]) } else { format!("{line}\n") }
        })
        .collect();
    fs::write(cluster.net(0).hosts(), wrong_hosts).unwrap();
    (0..2).for_each(|node| cluster.start(node));
    // Wait until each node has resolved its own name at startup, because the hosts file is briefly
    // empty while it is rewritten below.
    (0..2).for_each(|node| _ = cluster.status(node));
    let detail = wait_for("the reason for a refused address", || {
        let members: Value =
            serde_json::from_str(&cluster.request(0, "GET", "/members")?.body).ok()?;
        let last_voter =
            members["members"].as_array()?.iter().find(|member| member["node_id"] == NAMES[2])?;
        last_voter["address_refused"].as_str().map(ToOwned::to_owned)
    });
    assert!(detail.contains("0.0.0.0:8770: the wildcard address"), "{detail}");
    fs::write(cluster.net(0).hosts(), correct_hosts).unwrap();
    cluster.start(2);
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
}
