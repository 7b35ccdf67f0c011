//! Nodes that decline automatic promotion.

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::Command;

use super::net::{Net, SECOND, addr, default_voters, id, voters};

/// Starts five voters and the non-voting `spot`, and returns the leader.
fn with_non_voting_node() -> (Net, usize) {
    let extra = "membership: {open: true}\nstandbys: all\nvoters_replace_after: 20s\n";
    let mut net = Net::with_voters(voters(extra), 1);
    let spot = net.start("spot", addr("10.0.1.1:8770"), None);
    net.processes[spot].node.set_non_voting(true);
    net.run(SECOND * 20);
    let leader = net.wait_for_leader();
    (net, leader)
}

fn is_voter(net: &Net, leader: usize, name: &str) -> bool {
    net.node(leader).core().voters().contains(id(name))
}

#[test]
fn dead_voter_is_replaced_only_by_a_standby() {
    let (mut net, leader) = with_non_voting_node();
    assert_eq!(net.node(leader).status(net.now).non_voting_members, [id("spot")]);
    net.kill((leader + 1) % 5);
    net.run(SECOND * 90);
    assert!(!is_voter(&net, leader, "spot"));
    net.start("standby", addr("10.0.1.2:8770"), None);
    assert!(net.run_until(SECOND * 25, |net| is_voter(net, leader, "standby")).is_some());
}

#[test]
fn operator_can_make_it_an_ordinary_voter() {
    let (mut net, leader) = with_non_voting_node();
    let change = VoterChange::Add(id("spot"));
    net.command(leader, Command::ChangeVoters { change, address: None, if_version: None });
    net.run(SECOND * 10);
    assert!(is_voter(&net, leader, "spot"));
    let voters = net.node(leader).status(net.now).voters;
    assert!(voters.iter().all(|voter| !voter.priority.eligibility.is_excluded()));
}

/// A listed host counts as alive before the leader has probed it, so it can be invited.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn invitation_is_declined() {
    let hosts = "  s1: {address: 10.0.1.1}\n  s2: {address: 10.0.1.2}\n";
    let mut net = Net::with_voters(default_voters(hosts), 1);
    net.wait_for_leader();
    net.config.election.voter_count = 7;
    for voter in 0..5 {
        net.kill(voter);
        let process = &net.processes[voter];
        net.start(&format!("v{}", voter + 1), process.address, Some(process.disk.clone()));
    }
    net.run(SECOND * 30);
    let leader = net.wait_for_leader();
    let spots = [("s1", "10.0.1.1:8770"), ("s2", "10.0.1.2:8770")].map(|(name, address)| {
        let spot = net.start(name, addr(address), None);
        net.processes[spot].node.set_non_voting(true);
        spot
    });
    let is_invited =
        |net: &Net| spots.iter().any(|&spot| net.node(spot).core().promise(net.now).is_some());
    assert!(net.run_until(SECOND * 10, is_invited).is_some());
    net.run(SECOND * 60);
    assert_eq!(net.node(leader).core().voters().len(), 5);
}
