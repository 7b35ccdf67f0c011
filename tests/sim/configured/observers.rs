//! Observers, both configured ones and those that join an open cluster.

use super::net::{LEASE, MILLISECOND, Net, SECOND, addr, default_voters, id, voters};
use core::time::Duration;
use ringrift_p2p::internals::config::Config;
use ringrift_proto::membership::Health;

/// Starts five voters and `count` configured observers.
fn with_observers(count: usize, seed: u64) -> Net {
    with_observers_and_config(voters, count, seed)
}

fn with_observers_and_config(voters: fn(&str) -> Config, count: usize, seed: u64) -> Net {
    let hosts: String = (1..=count).map(|n| format!("  o{n}: {{address: 10.0.1.{n}}}\n")).collect();
    let mut net = Net::with_voters(voters(&hosts), seed);
    for n in 1..=count {
        net.start(&format!("o{n}"), addr(&format!("10.0.1.{n}:8770")), None);
    }
    net
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn observers_learn_of_failover_within_two_probe_rounds() {
    let mut net = with_observers(40, 7);
    let old_leader = net.wait_for_leader();
    net.run(SECOND * 20);
    let name = net.node(old_leader).status(net.now).node;
    net.kill(old_leader);
    let killed_at = net.now;
    let mut elected_at = None;
    while net.now.since(killed_at) < SECOND * 12 {
        net.run(MILLISECOND * 50);
        let since = net.now.since(killed_at);
        if !net.leaders().is_empty() {
            elected_at.get_or_insert(net.now);
        }
        for observer in 5..45 {
            let seen = net.leader_seen_by(observer);
            let stale = seen == Some(name) && since > LEASE + MILLISECOND * 3;
            assert!(!stale, "observer {observer} still names {name} after {since:?}");
            let is_overdue = elected_at.is_some_and(|at| net.now.since(at) > SECOND * 2);
            assert!(
                !is_overdue || seen.is_some_and(|leader| leader != name),
                "observer {observer}: {seen:?}"
            );
        }
    }
    assert!(elected_at.is_some());
}

/// An observer gets news of the leader only occasionally, and an automatic lease may be shorter
/// than that interval.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn observers_never_suspect_healthy_leader() {
    let mut net = with_observers_and_config(default_voters, 40, 10);
    net.wait_for_leader();
    net.run(SECOND * 20);
    for _ in 0..600 {
        net.run(MILLISECOND * 50);
        for observer in 5..45 {
            let status = net.node(observer).status(net.now);
            let trusts = status.follows.is_some() && !status.leader_suspected;
            assert!(trusts, "observer {observer}: {:?}", status.follows);
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn observers_forget_leader_when_lease_expires() {
    let mut net = with_observers(40, 8);
    net.wait_for_leader();
    net.run(SECOND * 5);
    (0..3).for_each(|voter| net.kill(voter));
    // The last heartbeat may have been in flight for three milliseconds.
    net.run(LEASE + MILLISECOND * 3);
    let stale = (3..45).filter_map(|node| net.node(node).status(net.now).follows);
    assert_eq!(stale.collect::<Vec<_>>(), []);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn membership_converges_with_forty_observers() {
    let mut net = with_observers(40, 9);
    let is_converged = |net: &Net| {
        (0..45).all(|node| {
            let status = net.node(node).status(net.now);
            status.members.iter().all(|member| member.health == Health::Alive)
        })
    };
    let took = net.run_until(SECOND * 10, is_converged);
    assert!(took.is_some());
}

fn open_config(max: usize) -> Config {
    voters(&format!("membership: {{open: true, max_members: {max}}}\n"))
}

/// Returns whether every voter sees `name` as alive.
fn known_to_voters(net: &Net, name: &str) -> bool {
    (0..5).all(|voter| {
        let status = net.node(voter).status(net.now);
        status.member(id(name)).is_some_and(|member| member.health == Health::Alive)
    })
}

#[test]
fn unlisted_node_joins_only_open_cluster() {
    for (config, joins) in [(open_config(100), true), (voters(""), false)] {
        let mut net = Net::with_voters(config, 3);
        net.wait_for_leader();
        let unlisted = net.start("unlisted", addr("10.0.9.9:8770"), None);
        let is_known = |net: &Net| known_to_voters(net, "unlisted");
        assert_eq!(net.run_until(SECOND * 10, is_known).is_some(), joins);
        let follows = |net: &Net| net.leader_seen_by(unlisted).is_some();
        assert_eq!(net.run_until(SECOND * 3, follows).is_some(), joins);
    }
}

#[test]
fn unlisted_node_is_known_by_source_address() {
    for advertised in ["127.0.0.1:8770", "0.0.0.0:8770", "224.0.0.1:8770", "10.0.7.7:8770"] {
        let mut net = Net::with_voters(open_config(100), 4);
        net.wait_for_leader();
        net.start_advertising("unlisted", addr("10.0.9.9:8770"), addr(advertised), None);
        let is_known = |net: &Net| known_to_voters(net, "unlisted");
        assert!(net.run_until(SECOND * 10, is_known).is_some(), "{advertised}");
        net.run(SECOND * 10);
        for voter in 0..5 {
            let status = net.node(voter).status(net.now);
            assert_eq!(status.member(id("unlisted")).unwrap().address, Some(addr("10.0.9.9:8770")));
        }
    }
}

#[test]
fn full_member_table_admits_no_more_nodes() {
    let mut net = Net::with_voters(open_config(6), 5);
    for n in 1..=8 {
        net.start(&format!("s{n}"), addr(&format!("10.0.9.{n}:8770")), None);
    }
    net.run(SECOND * 20);
    assert!((0..5).all(|voter| net.node(voter).status(net.now).members.len() == 6));
}

/// The node's address changes on restart, as it does behind NAT.
#[test]
fn unlisted_node_reclaims_name_after_restart_elsewhere() {
    let mut net = Net::with_voters(open_config(100), 6);
    net.wait_for_leader();
    let first = net.start("unlisted", addr("10.0.9.9:1000"), None);
    net.run(SECOND * 20);
    net.kill(first);
    let second = net.start("unlisted", addr("10.0.9.9:2000"), None);
    let sequence = net.processes[second].boot.sequence;
    let is_known = |net: &Net| {
        (0..5).all(|voter| {
            let status = net.node(voter).status(net.now);
            status.member(id("unlisted")).is_some_and(|member| {
                member.sequence == Some(sequence) && member.address == Some(addr("10.0.9.9:2000"))
            })
        })
    };
    let took = net.run_until(SECOND * 30, is_known);
    assert!(took.is_some_and(|took| took < Duration::from_secs(6)), "{took:?}");
    assert!(!net.has_event(second, |event| format!("{event:?}").contains("NameTaken")));
}
