//! Compares the failures that the nodes promise to survive with those that the cluster survives.

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::{Electorate, NoFailover, Status};
use ringrift_proto::rng::Rng;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

use crate::host::CrashKind;
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{Nanos, Options, between, chance};
use crate::scenarios::{LEASE, Sim};
use crate::world::World;

const SEEDS: u64 = if cfg!(debug_assertions) { 8 } else { 60 };

/// Long enough for an election, and for its news to reach every node.
const SETTLE_TIME: Nanos = 8 * LEASE;

fn status(world: &World, host: usize) -> Option<Status> {
    let host = &world.hosts[host];
    Some(host.process.as_ref()?.node.status(host.clock.local(world.now)))
}

/// Returns a cluster of three to five voters and an observer, with random witnesses, drains, failing
/// health checks and lost voters. A seed always gives the same cluster.
fn random_cluster(seed: u64) -> Sim {
    let rng = &mut Rng::new(seed);
    let voters = between(rng, 3, 5) as usize;
    let ineligible = if chance(rng, 500) { rng.below(voters as u64) as usize } else { 0 };
    let mut sim =
        Sim::started(Options { seed, ineligible, observers: 1, ..Options::quiet(voters) });
    sim.advance(SETTLE_TIME);

    for host in 0..voters {
        if chance(rng, 300) {
            sim.operate(host, Operation::Drain);
        }
        if chance(rng, 200) {
            sim.operate(host, Operation::Health(false));
        }
        sim.advance(LEASE);
        if chance(rng, 100) {
            sim.crash(host, CrashKind::Killed);
        }
    }
    sim.advance(SETTLE_TIME);
    sim
}

/// Returns whether the cluster of this seed has a leader after it has lost these hosts.
fn survives(seed: u64, lost: &[usize]) -> bool {
    let mut sim = random_cluster(seed);
    for &host in lost {
        sim.crash(host, CrashKind::Killed);
    }
    sim.advance(SETTLE_TIME);
    sim.leader().is_some()
}

/// Returns every choice of `count` of the `hosts`.
fn choices(hosts: &[usize], count: usize) -> Vec<Vec<usize>> {
    let mut choices = Vec::new();
    for mask in (0..1_u32 << hosts.len()).filter(|mask| mask.count_ones() as usize == count) {
        let chosen = (0..hosts.len()).filter(|index| mask >> index & 1 == 1);
        choices.push(chosen.map(|index| hosts[index]).collect());
    }
    choices
}

/// Tries failures of the `running` voters, and returns how many the cluster always survives.
fn survived_failures(seed: u64, running: &[usize]) -> usize {
    let mut count = 0;
    while count < running.len()
        && choices(running, count + 1).iter().all(|lost| survives(seed, lost))
    {
        count += 1;
    }
    count
}

#[test]
fn every_node_promises_exactly_what_the_cluster_survives() {
    let mut limited_by_leaders = 0;
    for seed in 0..SEEDS {
        let sim = random_cluster(seed);
        let voters = 0..sim.options.voters;
        let running: Vec<usize> = voters.filter(|&host| status(&sim, host).is_some()).collect();
        let survived = survived_failures(seed, &running);
        let indispensable: Vec<NodeId> = running
            .iter()
            .filter(|&&host| survived == 0 && !survives(seed, &[host]))
            .map(|&host| sim.hosts[host].id)
            .collect();

        for status in (0..sim.hosts.len()).filter_map(|host| status(&sim, host)) {
            let electorate = Electorate::new(&status, &status.eligible_voters());
            assert_eq!(electorate.survives(), survived, "seed {seed}, on {}", status.node);
            assert_eq!(
                electorate.indispensable(),
                indispensable,
                "seed {seed}, on {}",
                status.node
            );
            limited_by_leaders += usize::from(status.failure_tolerance() > survived);
        }
    }
    assert!(limited_by_leaders > 0, "in every cluster, only the quorum mattered");
}

#[test]
fn failover_is_promised_exactly_if_the_links_between_the_followers_allow_it() {
    let mut verdicts = BTreeSet::new();
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed);
        let voters = between(rng, 3, 5) as usize;
        let mut sim = Sim::started(Options { seed, ..Options::quiet(voters) });
        sim.advance(SETTLE_TIME);
        let leader = sim.leader().expect("there should be a leader");

        let followers = Vec::from_iter((0..voters).filter(|&host| host != leader));
        let mut broken = Vec::new();
        for pair in choices(&followers, 2) {
            if chance(rng, 500) {
                broken.extend([(pair[0], pair[1]), (pair[1], pair[0])]);
            }
        }
        sim.set_topology(&Topology::Links(broken));
        sim.advance(3 * SETTLE_TIME);

        let status = status(&sim, leader).expect("the leader should run");
        let promise =
            Electorate::new(&status, &status.eligible_voters()).without(Some(status.node));
        sim.crash(leader, CrashKind::Killed);
        sim.advance(SETTLE_TIME);
        match sim.leader() {
            Some(host) => assert!(promise.unwrap().contains(&sim.hosts[host].id), "seed {seed}"),
            None => assert_eq!(promise, Err(NoFailover::Disconnected), "seed {seed}"),
        }
        verdicts.insert(sim.leader().is_some());
    }
    assert_eq!(verdicts.len(), 2, "the links never made a difference");
}

/// The abort raises the version of the voter set once more, without changing the voters.
#[test]
fn voter_that_restarts_after_an_aborted_replacement_is_connected() {
    let (old, new) = (4, 5);
    let mut sim = Sim::started(Options { observers: 1, ..Options::quiet(5) });
    sim.advance(SETTLE_TIME);
    sim.crash(old, CrashKind::Killed);
    sim.advance(SETTLE_TIME);

    let version = sim.hosts[0].voters().id.version;
    let change = VoterChange::Replace { old: sim.hosts[old].id, new: sim.hosts[new].id };
    sim.operate(0, Operation::Voters(change));
    sim.wait_until(LEASE, "the removal", |world| {
        status(world, 0).is_some_and(|status| status.voters.len() == 4)
    });
    sim.crash(new, CrashKind::Killed);
    sim.advance(SETTLE_TIME);
    let voters = sim.hosts[0].voters();
    assert_eq!((voters.len(), voters.id.version), (4, version + 2));

    sim.crash(1, CrashKind::Killed);
    sim.advance(SETTLE_TIME);
    sim.start(1);
    sim.advance(SETTLE_TIME);
    for status in (0..4).filter_map(|host| status(&sim, host)) {
        let links = status.reachability.iter().flat_map(|row| &row.links);
        assert_eq!(links.filter(|(_, link)| link.is_some()).count(), 4 * 3, "on {}", status.node);
    }
}
