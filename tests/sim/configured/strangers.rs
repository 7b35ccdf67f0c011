//! Senders and standbys at addresses that a cluster without a key was not told about.

use ringrift_p2p::internals::config;
use ringrift_proto::election::VoterChange;
use ringrift_proto::node::{Command, Input};

use super::net::{Net, SECOND, addr, id};

const TIMINGS: &str = "election: {heartbeat_interval: 1s, lease: 4s, peer_timeout: 10s}
voters_replace_after: 20s";

const ALLOW_PUBLIC: &str = "allow_public_plaintext: true\n";

/// Starts three voters in the /24 `subnet`, and returns their leader. `extra` follows their entries
/// under `hosts`.
fn cluster(subnet: &str, extra: &str) -> (Net, usize) {
    let hosts: String = (1..=3).map(|n| format!("  v{n}: {subnet}.{n}\n")).collect();
    let text = format!("voters: [v1, v2, v3]\n{TIMINGS}\nhosts:\n{hosts}{extra}");
    let mut net = Net::new(config::parse(&text).unwrap().config, 1);
    for n in 1..=3 {
        net.start(&format!("v{n}"), addr(&format!("{subnet}.{n}:8770")), None);
    }

    // On public addresses, they may be waiting for an operator.
    net.run(SECOND * 5);
    net.command(0, Command::StartWithout { missing: Vec::new() });
    let leader = net.wait_for_leader();
    (net, leader)
}

fn is_alive(net: &Net, observer: usize, name: &str) -> bool {
    let status = net.node(observer).status(net.now);
    status.member(id(name)).is_some_and(|member| member.is_reachable())
}

fn is_voter(net: &Net, leader: usize, name: &str) -> bool {
    net.node(leader).core().voters().contains(id(name))
}

#[test]
fn private_node_ignores_only_undeclared_public_senders() {
    let hosts = "  listed: 198.51.100.4\n  two: {address: [10.0.0.5, 198.51.100.5]}\n  \
                 named: named.example\n";
    let (mut net, leader) = cluster("10.0.0", hosts);
    let addresses = vec![addr("198.51.100.6:8770")];
    net.input(leader, Input::Resolved { peer: id("named"), addresses });

    let filter = net.node(leader).source_filter();
    for source in ["192.168.1.1", "fd7a::9", "::ffff:198.51.100.4", "198.51.100.5", "198.51.100.6"]
    {
        assert!(!filter.ignores(source.parse().unwrap()), "{source}");
    }
    for source in ["203.0.113.9", "::ffff:203.0.113.9", "2001:db8::9"] {
        assert!(filter.ignores(source.parse().unwrap()), "{source}");
    }
}

#[test]
fn operator_admits_a_public_address() {
    let (mut net, leader) = cluster("10.0.0", "  d: 10.0.0.4\n");
    let address = addr("203.0.113.4:8770");
    net.start("d", address, None);
    net.run(SECOND * 20);
    assert!(!is_alive(&net, leader, "d"));

    let change = VoterChange::Add(id("d"));
    net.command(leader, Command::ChangeVoters { change, address: Some(address), if_version: None });
    net.run(SECOND * 40);
    assert!(is_voter(&net, leader, "d"));
    assert!((0..3).all(|voter| is_alive(&net, voter, "d")));
}

#[test]
fn node_without_an_address_ignores_strangers() {
    let (mut net, _) = cluster("10.0.0", "membership.open: true\n");
    let late = net.start_advertising("late", addr("10.0.0.9:8770"), addr("0.0.0.0:8770"), None);
    assert!(net.node(late).source_filter().ignores("203.0.113.9".parse().unwrap()));
}

#[test]
fn private_voter_whose_own_name_resolves_publicly_ignores_strangers() {
    let hosts = "hosts: {v1: 10.0.0.1, v2: 10.0.0.2, v3: 10.0.0.3}";
    let text = format!("voters: [v1, v2, v3]\n{TIMINGS}\n{hosts}");
    let mut net = Net::new(config::parse(&text).unwrap().config, 1);
    net.start("v1", addr("10.0.0.1:8770"), None);
    net.start("v2", addr("10.0.0.2:8770"), None);
    let v3 = net.start_advertising("v3", addr("10.0.0.3:8770"), addr("198.51.100.3:8770"), None);
    net.wait_for_leader();
    net.run(SECOND * 20);

    assert!(net.node(v3).source_filter().ignores("203.0.113.9".parse().unwrap()));
}

#[test]
fn workers_of_a_public_cluster_see_each_other_through_nat() {
    let (mut net, _) = cluster("198.51.100", "membership.open: true\n");
    let [one, two] =
        [("w1", "203.0.113.1:8770"), ("w2", "203.0.113.2:8770")].map(|(name, public)| {
            net.start_advertising(name, addr(public), addr("10.0.0.9:8770"), None)
        });
    net.run(SECOND * 20);
    assert!(is_alive(&net, one, "w2") && is_alive(&net, two, "w1"));
}

#[test]
fn standby_is_promoted_only_at_an_address_that_vouches_for_it() {
    const OPEN: &str = "membership.open: true\nstandbys: all\n";
    const LISTED: &str = "  d: 198.51.100.4\n";
    let with_key = format!("{OPEN}gossip.key_file: /k\n");
    let listed_and_allowed = format!("{LISTED}{ALLOW_PUBLIC}");
    let open_and_allowed = format!("{OPEN}{ALLOW_PUBLIC}");
    for (subnet, extra, address, is_promoted) in [
        ("10.0.0", "  d: 10.0.0.4\n", "10.0.0.4", true),
        ("10.0.0", "  d: 10.0.0.4\n", "10.0.0.44", true),
        ("10.0.0", "  d: unresolved.example\n", "10.0.0.4", true),
        ("10.0.0", OPEN, "10.0.0.44", true),
        ("198.51.100", LISTED, "198.51.100.4", true),
        ("198.51.100", "  d: {address: [198.51.100.4, 203.0.113.4]}\n", "203.0.113.4", true),
        ("198.51.100", LISTED, "203.0.113.4", false),
        ("198.51.100", &listed_and_allowed, "203.0.113.4", true),
        ("198.51.100", OPEN, "203.0.113.4", false),
        ("198.51.100", &open_and_allowed, "203.0.113.4", true),
        ("198.51.100", &with_key, "203.0.113.4", true),
    ] {
        let (mut net, leader) = cluster(subnet, extra);
        net.start("d", addr(&format!("{address}:8770")), None);
        net.run(SECOND * 15);
        assert!(is_alive(&net, leader, "d"), "{extra} at {address}");
        let excluded = net.node(leader).status(net.now).excluded_standbys;
        assert_eq!(excluded.contains(&id("d")), !is_promoted, "{extra} at {address}");

        net.kill((leader + 1) % 3);
        net.run(SECOND * 60);
        assert_eq!(is_voter(&net, leader, "d"), is_promoted, "{extra} at {address}");
        if !is_promoted {
            let status = net.node(leader).status(net.now);
            assert_eq!(status.standbys, [], "no advice may name it");
            assert!(status.replacement.unwrap().plan.unwrap_err().contains("gossip key"));
        }
    }
}

#[test]
fn voter_that_was_missing_at_bootstrap_is_added_only_at_an_address_that_vouches_for_it() {
    for (subnet, address, is_added) in [
        ("10.0.0", "10.0.0.33:8770", true),
        ("198.51.100", "198.51.100.3:8770", true),
        ("198.51.100", "203.0.113.3:8770", false),
    ] {
        let hosts = format!("hosts: {{v1: {subnet}.1, v2: {subnet}.2, v3: {subnet}.3}}");
        let text = format!("voters: [v1, v2, v3]\n{TIMINGS}\n{hosts}");
        let mut net = Net::new(config::parse(&text).unwrap().config, 1);
        let first = net.start("v1", addr(&format!("{subnet}.1:8770")), None);
        net.start("v2", addr(&format!("{subnet}.2:8770")), None);
        net.run(SECOND * 5);
        net.command(first, Command::StartWithout { missing: vec![id("v3")] });
        let leader = net.wait_for_leader();

        net.start("v3", addr(address), None);
        net.run(SECOND * 40);
        assert!(is_alive(&net, leader, "v3"));
        assert_eq!(is_voter(&net, leader, "v3"), is_added, "{address}");
    }
}

#[test]
fn lack_of_a_quorum_does_not_vouch_for_a_public_address() {
    let (mut net, _) = cluster("198.51.100", "");
    net.kill(1);
    net.kill(2);
    net.start("v3", addr("203.0.113.3:8770"), None);
    net.run(SECOND * 30);
    let reason = net.node(0).status(net.now).no_leader_reason;
    assert!(reason.contains("voters add v3=203.0.113.3:8770"), "{reason}");
    assert!(reason.contains("any machine can call itself v3"), "{reason}");
}

#[test]
fn exposed_voters_bootstrap_only_on_command_and_then_keep_running() {
    let text = "voters: [v1, v2, v3]\nhosts: {v1: 10.0.0.1, v2: 10.0.0.2, v3: 198.51.100.3}";
    let mut net = Net::new(config::parse(text).unwrap().config, 1);
    let addresses = ["10.0.0.1:8770", "10.0.0.2:8770", "198.51.100.3:8770"].map(addr);
    for (name, address) in ["v1", "v2", "v3"].into_iter().zip(addresses) {
        net.start(name, address, None);
    }
    net.run(SECOND * 30);
    for node in 0..3 {
        let status = net.node(node).status(net.now);
        assert!(status.voter_set.is_empty());
        assert!(status.no_leader_reason.contains("allow_public_plaintext"));
    }

    net.command(0, Command::StartWithout { missing: Vec::new() });
    net.wait_for_leader();

    // A voter that has lost its disk joins again.
    net.kill(0);
    let rebuilt = net.start("v1", addresses[0], None);
    assert!(net.run_until(SECOND * 60, |net| net.node(rebuilt).core().is_voter()).is_some());
}

/// Starts voters that the file lists only by name. Each has a source address and an advertised one,
/// and the others resolve its name to the former.
fn named_voters(settings: &str, addresses: [(&str, &str); 3]) -> Net {
    let text = format!("voters: [v1, v2, v3]\n{settings}");
    let mut net = Net::new(config::parse(&text).unwrap().config, 1);
    let names = ["v1", "v2", "v3"];
    for (name, (source, advertised)) in names.into_iter().zip(addresses) {
        net.start_advertising(name, addr(source), addr(advertised), None);
    }

    for node in 0..3 {
        for peer in (0..3).filter(|&peer| peer != node) {
            let addresses = vec![addr(addresses[peer].0)];
            net.input(node, Input::Resolved { peer: id(names[peer]), addresses });
        }
    }
    net.run(SECOND * 30);
    net
}

#[test]
fn host_names_do_not_found_a_cluster_on_public_addresses() {
    const PUBLIC: &str = "[2001:db8::9]:8770";
    let [v1, v2, v3] = ["10.0.0.1:8770", "10.0.0.2:8770", "10.0.0.3:8770"].map(|own| (own, own));

    for (addresses, exposed_voter) in
        [([v1, v2, (PUBLIC, PUBLIC)], "v3"), ([(v1.0, PUBLIC), v2, v3], "v1")]
    {
        let net = named_voters("", addresses);
        assert!((0..3).all(|node| net.node(node).core().voters().is_empty()));
        let reason = net.node(0).status(net.now).no_leader_reason;
        assert!(reason.contains(&format!("({exposed_voter} at 2001:db8::9)")), "{reason}");

        named_voters(ALLOW_PUBLIC, addresses).wait_for_leader();
    }

    // The voter set records the address from which v2 replies, not the one that it advertises.
    named_voters("", [v1, (v2.0, PUBLIC), v3]).wait_for_leader();
}
