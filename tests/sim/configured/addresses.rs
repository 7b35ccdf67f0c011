//! Peer addresses: name resolution, address changes and unroutable addresses.

use super::net::{LEASE, Net, SECOND, addr, id, voters};
use core::net::SocketAddr;
use ringrift_p2p::internals::config::{self, Config};
use ringrift_proto::membership::{self, Health, Unroutable};
use ringrift_proto::node::{Event, Input};
use ringrift_wire::{Envelope, Gossip, Message};

fn address_seen_by(net: &Net, node: usize, name: &str) -> Option<SocketAddr> {
    net.node(node).status(net.now).member(id(name)).and_then(|member| member.address)
}

/// Returns whether every other running voter knows the node `name` at `address`.
fn all_know_address(net: &Net, name: &str, address: SocketAddr) -> bool {
    let others = (0..5).filter(|&n| net.node(n).status(net.now).node != id(name));
    let mut others = others.filter(|&n| !net.processes[n].stopped);
    others.all(|n| address_seen_by(net, n, name) == Some(address))
}

#[test]
fn voter_behind_nat_keeps_vote_after_rebinding() {
    for moved in [0, 2] {
        let mut net = Net::with_voters(voters(""), 1);
        let leader = net.wait_for_leader();
        assert_eq!(leader, 0, "the first case must move the leader");
        net.run(SECOND * 5);
        let name = format!("v{}", moved + 1);
        let (old_address, new_address) = (net.processes[moved].address, addr("10.0.0.99:40000"));
        net.processes[moved].address = new_address;
        let took = net.run_until(SECOND * 20, |net| all_know_address(net, &name, new_address));
        assert!(took.is_some_and(|took| took <= SECOND * 5), "{took:?}");
        // Kill two others, so that the quorum depends on the moved voter.
        net.wait_for_leader();
        let leader = net.leaders()[0];
        let victims: Vec<usize> = (0..5).filter(|&n| n != moved && n != leader).take(2).collect();
        victims.into_iter().for_each(|victim| net.kill(victim));
        net.run(LEASE * 3);
        assert_eq!(net.leaders().len(), 1, "moved {moved}");
        // Move it back.
        net.processes[moved].address = old_address;
        let took = net.run_until(SECOND * 20, |net| all_know_address(net, &name, old_address));
        assert!(took.is_some(), "moved {moved}");
        net.run(LEASE * 3);
        assert_eq!(net.leaders().len(), 1);
    }
}

#[test]
fn worker_is_listed_at_its_tailnet_address_while_it_answers_there() {
    let text = "voters: [a]\nhosts: {a: 203.0.113.1}\ngossip: {key_file: /k}";
    let mut net = Net::new(config::parse(text).unwrap().config, 1);
    let [router, tailnet] = ["203.0.113.9:40000", "100.64.0.9:8770"].map(addr);
    let voter = net.start_advertising("a", addr("203.0.113.1:8770"), addr("100.64.0.1:8770"), None);
    let worker = net.start_advertising("w", router, tailnet, None);
    let listed = |net: &Net| net.node(voter).status(net.now).listed_address(id("w"));
    net.run(SECOND * 30);
    assert_eq!(listed(&net), Some(router));

    net.processes[voter].second_address = Some(addr("100.64.0.1:8770"));
    net.processes[worker].second_address = Some(tailnet);
    assert!(net.run_until(SECOND * 15, |net| listed(net) == Some(tailnet)).is_some());
    assert_eq!(net.run_until(SECOND * 130, |net| listed(net) != Some(tailnet)), None);

    net.processes[worker].second_address = None;
    assert!(net.run_until(SECOND * 125, |net| listed(net) == Some(router)).is_some());
}

#[test]
fn forged_datagram_does_not_move_member() {
    let mut net = Net::with_voters(voters(""), 2);
    let leader = net.wait_for_leader();
    let (boot, spoofed) = (net.processes[2].boot, addr("10.0.6.6:8770"));
    for _ in 0..50 {
        for to in [0, 1, 3, 4] {
            let message = Message::Gossip(Gossip { beacon: None, updates: Vec::new() });
            net.deliver(to, spoofed, Envelope { sender: id("v3"), boot, message });
        }
        net.run(SECOND / 5);
        assert!(all_know_address(&net, "v3", addr("10.0.0.3:8770")));
    }
    assert_eq!(net.leaders(), [leader]);
}

#[test]
fn voter_never_seen_at_configured_address_has_no_vote() {
    // v3 starts at an address other than its configured one.
    let mut net = Net::new(voters(""), 3);
    for (name, address) in [("v1", "10.0.0.1"), ("v2", "10.0.0.2"), ("v3", "10.0.4.4")] {
        net.start(name, addr(&format!("{address}:8770")), None);
    }
    net.run(SECOND * 60);
    assert!(net.leaders().is_empty());
    let status = net.node(0).status(net.now);
    assert_eq!(status.member(id("v3")).unwrap().health, Health::Alive);
    assert!(net.has_event(
        0,
        |event| matches!(event, Event::ForeignAddress { voter } if *voter == id("v3"))
    ));
}

/// Configures the voters, with a host name in place of `v3`'s IP address.
fn config_with_host_name() -> Config {
    let mut config = voters("");
    let host = config.hosts.get_mut(&id("v3")).unwrap();
    host.address = config::Address::Name("v3.example".to_owned());
    config
}

fn resolve(net: &mut Net, node: usize, addresses: &[&str]) {
    let addresses = addresses.iter().map(|text| addr(text)).collect();
    net.input(node, Input::Resolved { peer: id("v3"), addresses });
}

#[test]
fn bootstrap_waits_for_unresolved_name() {
    let mut net = Net::with_voters(config_with_host_name(), 4);
    net.run(SECOND * 20);
    assert!(net.leaders().is_empty(), "v1 cannot ask v3 whether there is an older cluster");
    // The other nodes learn the address from the voter set.
    resolve(&mut net, 0, &["10.0.0.3:8770"]);
    assert!(net.run_until(SECOND * 20, |net| net.leaders().len() == 1).is_some());

    let mut lone_node = Net::new(config_with_host_name(), 4);
    lone_node.start("v1", addr("10.0.0.1:8770"), None);
    lone_node.run(SECOND);
    let status = lone_node.node(0).status(lone_node.now);
    let member = status.member(id("v3")).unwrap();
    assert_eq!((member.address, member.health), (None, Health::Unknown));
}

#[test]
fn all_resolved_addresses_are_tried() {
    let mut net = Net::with_voters(config_with_host_name(), 5);
    // The first address is unreachable, and v3 uses the third.
    let addresses = ["10.0.7.1:8770", "[fd7a::3]:8770", "10.0.0.3:8770"];
    resolve(&mut net, 0, &addresses);
    resolve(&mut net, 1, &addresses);
    assert!(net.run_until(SECOND * 20, |net| net.leaders().len() == 1).is_some());
    assert_eq!(address_seen_by(&net, 0, "v3"), Some(addr("10.0.0.3:8770")));
}

#[test]
fn dead_peer_is_found_at_newly_resolved_address() {
    let mut net = Net::with_voters(config_with_host_name(), 6);
    for node in [0, 1, 3, 4] {
        resolve(&mut net, node, &["10.0.0.3:8770"]);
    }
    net.wait_for_leader();
    let disk = net.processes[2].disk.clone();
    net.kill(2);
    net.run(SECOND * 20);
    net.start("v3", addr("10.0.5.5:8770"), Some(disk));
    for node in [0, 1, 3, 4] {
        resolve(&mut net, node, &["10.0.5.5:8770"]);
    }
    assert!(
        net.run_until(SECOND, |net| all_know_address(net, "v3", addr("10.0.5.5:8770"))).is_some()
    );
    net.wait_for_leader();
    // Its vote counts at the new address.
    (3..5).for_each(|node| net.kill(node));
    net.run(LEASE * 3);
    assert_eq!(net.leaders().len(), 1);
}

#[test]
fn unroutable_resolution_is_reported_and_ignored() {
    let mut net = Net::with_voters(voters(""), 7);
    let leader = net.wait_for_leader();
    for (address, why) in [
        ("127.0.0.1:8770", Unroutable::Loopback),
        ("0.0.0.0:8770", Unroutable::Wildcard),
        ("224.0.0.5:8770", Unroutable::Multicast),
        ("10.0.0.3:0", Unroutable::NoPort),
        ("[fe80::1%3]:8770", Unroutable::LinkLocal),
        ("10.0.0.1:8770", Unroutable::Own),
    ] {
        resolve(&mut net, 0, &[address]);
        assert_eq!(address_seen_by(&net, 0, "v3"), Some(addr("10.0.0.3:8770")), "{address}");
        let status = net.node(0).status(net.now);
        assert_eq!(status.member(id("v3")).unwrap().unroutable_address, Some((addr(address), why)));
        let refused = Event::Member(membership::Event::AddressRefused {
            member: id("v3"),
            address: addr(address),
            why,
        });
        assert!(net.has_event(0, |event| *event == refused), "{address}");
    }
    // The resolver returns a routable but unused address. v3 keeps the one at which it responds.
    resolve(&mut net, 0, &["10.0.7.7:8770"]);
    net.run(SECOND * 20);
    assert_eq!(address_seen_by(&net, 0, "v3"), Some(addr("10.0.0.3:8770")));
    resolve(&mut net, 0, &["10.0.0.3:8770"]);
    assert_eq!(net.node(0).status(net.now).member(id("v3")).unwrap().unroutable_address, None);
    assert_eq!(net.leaders(), [leader]);
}
