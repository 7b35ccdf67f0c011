//! Voters with address lists on two Ethernet networks.

use rustix::process::Signal;
use std::net::Ipv4Addr;

use support::bridge::Bridge;
use support::cluster::{Cluster, Timing};
use support::network::Network;
use support::releases::{current_binary, previous_binary};
use support::wait_for;

const ALL: [usize; 3] = [0, 1, 2];

/// Shorter than the 0.9 s after which an unconfirmed address is tried, so only copies can keep it.
const TIMING: Timing = Timing { heartbeat_ms: 100, lease_ms: 850 };

/// Connects the hosts to a second network, and lists both addresses of each.
fn with_second_network(network: &Network, timing: Timing) -> (Cluster, Bridge) {
    let cluster = network.cluster(timing);
    let bridge = Bridge::new();
    for (number, host) in (1..).zip(network.hosts()) {
        bridge.connect(usize::from(number - 1), host, "eth1", Ipv4Addr::new(10, 78, 0, number));
        let list = format!("address: [10.77.0.{number}, 10.78.0.{number}]");
        cluster.config.replace(&format!("tailscale_ip: 10.77.0.{number}"), &list);
    }
    cluster.encrypt();
    (cluster, bridge)
}

/// Checks that neither probes nor duplicates have been counted as rejected.
fn assert_nothing_rejected(cluster: &Cluster) {
    for node in ALL {
        let metrics = cluster.request(node, "GET", "/metrics").unwrap().body;
        for line in
            metrics.lines().filter(|line| line.starts_with("ringrift_p2p_datagrams_rejected_total"))
        {
            assert!(line.ends_with(" 0"), "{line}");
        }
    }
}

/// Waits until a node has run for long enough to have probed its peers.
fn wait_probed(cluster: &Cluster, node: usize) {
    cluster.wait_until_up(node);
    wait_for("three rounds of probes", || {
        (cluster.status(node).0["uptime_seconds"].as_f64()? > 1.5).then_some(())
    });
}

/// Fails one network, whose addresses start with `prefix`, and returns the output of `check --net`.
fn assert_survives(prefix: &str, fail: impl Fn(&Network, &Bridge, usize)) -> String {
    let network = Network::new(3);
    let (mut cluster, second) = with_second_network(&network, TIMING);
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_settled();
    wait_probed(&cluster, 2);
    let leadership = cluster.wait_agreed(&ALL);

    for host in ALL {
        fail(&network, &second, host);
    }
    for node in ALL {
        wait_for("the report", || {
            let problems = cluster.status(node).0["problems"].to_string();
            (problems.contains("path_down") && problems.contains(prefix)).then_some(())
        });
    }
    assert_eq!(cluster.wait_agreed(&ALL), leadership);
    assert_nothing_rejected(&cluster);
    watch.check(/* no_early_release */ true);

    let mut check = support::process::program(cluster.net(0));
    check.args(["check", "--net", "--json", "--wait", "0", "--config"]).arg(cluster.config.path());
    String::from_utf8(check.output().unwrap().stdout).unwrap()
}

#[test]
fn loss_of_the_first_network_causes_no_election() {
    let check =
        assert_survives("10.77.0.", |first, _, host| first.bridge().set_forwarding(host, false));
    assert!(check.contains("no response from 10.77.0.2"), "{check}");
}

#[test]
fn loss_of_the_second_network_causes_no_election() {
    let check = assert_survives("10.78.0.", |_, second, host| second.set_cable(host, false));
    assert!(check.contains("but not at 10.78.0.2"), "{check}");
}

#[test]
fn upgrade_and_rollback_with_lists_reject_no_datagram() {
    let previous = previous_binary();
    let network = Network::new(3);
    let (mut cluster, _second) = with_second_network(&network, Timing::STEADY);
    for node in ALL {
        cluster.start_binary(node, &previous);
    }
    cluster.wait_settled();
    for binary in [current_binary(), previous] {
        for node in ALL {
            cluster.signal(node, Signal::TERM);
            cluster.wait_exit(node);
            cluster.start_binary(node, &binary);
            wait_probed(&cluster, node);
            cluster.wait_agreed(&ALL);
            assert_nothing_rejected(&cluster);
        }
    }
}
