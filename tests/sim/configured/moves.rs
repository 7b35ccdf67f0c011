//! Voters that move to a second network while the first still works, as after `setup --address`.

use super::net::{Net, SECOND, addr, id};
use core::net::SocketAddr;
use ringrift_p2p::internals::config;
use ringrift_proto::membership;
use ringrift_proto::node::{Command, Event, Input, Status};

const NAMES: [&str; 3] = ["a", "b", "c"];
const SEEDS: u64 = 4;

fn old_address(voter: usize) -> SocketAddr {
    addr(&format!("10.0.0.{}:8770", voter + 1))
}

fn new_address(voter: usize) -> SocketAddr {
    addr(&format!("10.1.0.{}:8770", voter + 1))
}

/// Starts three voters on both networks. As after `setup`, the file lists only the first.
fn cluster(seed: u64) -> Net {
    let text = "voters: [a]\nhosts: {a: 10.0.0.1}\ngossip: {key_file: /k}\n\
                election: {failback: false, voter_count: 3}\n";
    let mut net = Net::new(config::parse(text).unwrap().config, seed);
    for (voter, name) in NAMES.into_iter().enumerate() {
        net.start(name, old_address(voter), None);
        net.processes[voter].second_address = Some(new_address(voter));
    }
    net.run_until(SECOND * 60, |net| listed(net, 2).len() == 3).expect("three voters");
    net.run(SECOND * 15);
    net
}

fn status(net: &Net, voter: usize) -> Status {
    net.node(voter).status(net.now)
}

fn listed(net: &Net, voter: usize) -> Vec<SocketAddr> {
    net.node(voter).core().voters().voters().iter().map(|voter| voter.address).collect()
}

fn restart(net: &mut Net, voter: usize, advertised: SocketAddr) {
    net.command(voter, Command::Stop);
    net.run(SECOND);
    net.kill(voter);
    let disk = net.processes[voter].disk.clone();
    let new = net.start_advertising(NAMES[voter], old_address(voter), advertised, Some(disk));
    net.processes[new].second_address = net.processes[voter].second_address;
    net.processes.swap_remove(voter);
    net.input(voter, Input::MovePlanned(advertised));
    net.run(SECOND * 15);
}

/// Checks that the addresses have settled, and that the loss of the leader costs one quick election.
fn assert_fails_over(net: &mut Net) {
    net.processes.iter_mut().for_each(|process| process.events.clear());
    net.run(SECOND * 10);
    for voter in 0..3 {
        let is_unsettled = net.has_event(voter, |event| {
            matches!(
                event,
                Event::ForeignAddress { .. } | Event::Member(membership::Event::MemberMoved { .. })
            )
        });
        assert!(!is_unsettled, "{:?}", net.processes[voter].events);
        assert_eq!(status(net, voter).failure_tolerance(), 1);
    }

    let leader = net.wait_for_leader();
    net.kill(leader);
    net.run_until(SECOND * 2, |net| !net.leaders().is_empty()).expect("a successor");
    assert_eq!(net.run_until(SECOND * 15, |net| net.leaders().is_empty()), None);
}

#[test]
fn any_subset_of_the_voters_can_move() {
    let orders: [&[usize]; 6] = [&[0], &[2], &[0, 1], &[2, 1], &[0, 1, 2], &[2, 1, 0]];
    for seed in 0..SEEDS {
        for order in orders {
            println!("seed {seed}, order {order:?}");
            let mut net = cluster(seed);
            let mut expected = listed(&net, 0);
            for &voter in order {
                restart(&mut net, voter, new_address(voter));
                expected[voter] = new_address(voter);
                assert_eq!(listed(&net, 0), expected);
            }
            assert_fails_over(&mut net);
        }
    }
}

#[test]
fn voter_that_restarts_after_a_partial_move_keeps_its_entry() {
    for seed in 0..SEEDS {
        let mut net = cluster(seed);
        restart(&mut net, 1, new_address(1));
        let before = status(&net, 0).voter_set;
        for (voter, address) in listed(&net, 0).into_iter().enumerate() {
            restart(&mut net, voter, address);
            assert_eq!(status(&net, 0).voter_set.voters(), before.voters(), "seed {seed}");
        }
        assert_fails_over(&mut net);
    }
}

/// Lets the first two voters ask to move to a network that the third is not on.
fn blocked_move(seed: u64) -> Net {
    let mut net = cluster(seed);
    net.processes[2].second_address = None;
    for voter in [1, 0] {
        restart(&mut net, voter, new_address(voter));
    }
    for voter in 0..3 {
        assert_eq!(listed(&net, voter), [0, 1, 2].map(old_address));
        let pending = [(id("a"), new_address(0)), (id("b"), new_address(1))];
        assert_eq!(status(&net, voter).pending_moves, pending.into());
    }
    net
}

#[test]
fn old_addresses_work_while_a_move_is_pending() {
    for seed in 0..SEEDS {
        assert_fails_over(&mut blocked_move(seed));
    }
}

#[test]
fn pending_move_completes_without_an_election() {
    for seed in 0..SEEDS {
        let mut net = blocked_move(seed);
        net.processes[2].second_address = Some(new_address(2));
        assert_eq!(net.run_until(SECOND * 10, |net| net.leaders().is_empty()), None);
        assert_eq!(listed(&net, 2), [new_address(0), new_address(1), old_address(2)]);
        assert!(status(&net, 2).pending_moves.is_empty());
    }
}
