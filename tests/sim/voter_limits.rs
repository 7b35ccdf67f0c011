//! Random voter changes at the limits: nine voters with a standby, and one or two servers with a witness.
//!
//! Each seed first runs the changes under faults of [`crate::voters`]. An operator then continues on the
//! healed cluster, where the outcome of each command is predictable. `VOTERS_RUNS` and `VOTERS_SEED` apply
//! here too.

use ringrift_proto::election::{Reply, VoterChange};
use ringrift_proto::rng::Rng;
use ringrift_wire::{MAX_VOTERS, NodeId, VoterSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::env_u64;
use crate::host::CrashKind;
use crate::operator::Operation;
use crate::options::{MS, Nanos, Options, SECOND, chance};
use crate::voters::{DEFAULT_RUNS, draw_change, heal_all, run};
use crate::world::World;

/// A seed takes about as long as this many with five voters.
const RUNS_PER_SEED: u64 = 2;

/// How many commands the operator gives the healed cluster.
const COMMANDS: usize = 4;

fn resize(options: &mut Options) {
    (options.voters, options.ineligible) = match options.seed % 4 {
        0 => (MAX_VOTERS, 0),
        1 => (2, 1),
        _ => (3, 1),
    };
    options.observers = 1;
}

/// Returns a time in which the healed cluster completes a change or detects a crash.
fn settling_time(world: &World) -> Nanos {
    4 * world.options.lease + 2 * world.options.peer_timeout + 10 * SECOND
}

/// Runs until `condition` holds for the leader's voter set, and returns whether it did in time.
fn wait_for(world: &mut World, condition: impl Fn(&VoterSet) -> bool) -> bool {
    let deadline = world.now + settling_time(world);
    while world.now < deadline && world.violation.is_none() {
        world.run_for(world.options.lease);
        if let Some(leader) = world.leader()
            && condition(&world.hosts[leader].voters())
        {
            return true;
        }
    }
    false
}

/// Returns whether the node is running, and is not a witness.
fn could_lead(world: &World, id: NodeId) -> bool {
    let Options { voters, ineligible, .. } = world.options;
    let host = world.hosts.iter().position(|host| host.id == id).expect("a known name");
    world.hosts[host].process.is_some() && !(voters - ineligible..voters).contains(&host)
}

/// Waits for the pending change to end. If it is the leader's own removal, `voters add` must cancel it.
fn finish_or_cancel(world: &mut World) {
    if wait_for(world, |voters| voters.next.is_none()) {
        return;
    }
    // A healed cluster may have lost the disks of a majority.
    let Some(leader) = world.leader() else { return };
    let id = world.hosts[leader].id;
    let deadline = world.now + settling_time(world);
    while world.hosts[leader].voters().next.is_some() && world.violation.is_none() {
        assert!(world.now < deadline, "voter changes stay blocked on {id}");
        // The command line also retries while the leader is searching for a successor.
        world.operate(leader, Operation::Voters(VoterChange::Add(id)));
        world.run_for(200 * MS);
    }
}

/// Adds voters until there are as many as at first. The witness goes first.
fn refill(world: &mut World, leader: usize) {
    let mut ids: Vec<NodeId> = world.hosts.iter().map(|host| host.id).collect();
    ids.sort_by_key(|&id| could_lead(world, id));
    for id in ids {
        let voters = world.hosts[leader].voters();
        if voters.len() < world.options.voters && !voters.contains(id) {
            world.operate(leader, Operation::Voters(VoterChange::Add(id)));
            wait_for(world, |voters| voters.contains(id));
            world.run_for(2 * world.options.lease);
        }
    }
}

/// Removes or replaces the leader, perhaps after the loss of a possible successor.
fn retire_leader(world: &mut World, rng: &mut Rng, leader: usize) {
    let voters = world.hosts[leader].voters();
    let victim = (0..world.hosts.len()).find(|&host| {
        let id = world.hosts[host].id;
        host != leader && voters.contains(id) && could_lead(world, id)
    });
    let mut knows_of_losses = true;
    if let Some(victim) = victim
        && chance(rng, 700)
    {
        world.crash(victim, CrashKind::Killed);
        knows_of_losses = chance(rng, 500);
        if knows_of_losses {
            world.run_for(settling_time(world));
        }
    }
    if world.leader() != Some(leader) {
        return;
    }

    let (old, voters) = (world.hosts[leader].id, world.hosts[leader].voters());
    let mut successors: Vec<NodeId> = voters.ids().filter(|&id| id != old).collect();
    let mut change = VoterChange::Remove(old);
    if let Some(new) = world.hosts.iter().map(|host| host.id).find(|&id| !voters.contains(id))
        && chance(rng, 500)
    {
        change = VoterChange::Replace { old, new };
        successors.push(new);
    }
    let has_successor = successors.iter().any(|&id| could_lead(world, id));

    world.operate(leader, Operation::Voters(change));
    let lacks_room = voters.len() == MAX_VOTERS && change != VoterChange::Remove(old);
    if lacks_room || (knows_of_losses && !has_successor) {
        world.run_for(2 * world.options.lease);
        let voters = world.hosts[leader].voters();
        assert!(voters.contains(old) && voters.next != Some(old), "{change:?} was not refused");
    }

    // A replacement waits for a voter without which the new set would have no quorum.
    if voters.len() == 2 && change != VoterChange::Remove(old) {
        world.run_for(settling_time(world));
        heal_all(world);
    }
}

/// Adds a third voter just after the second has failed. The change must not wait for that voter.
fn add_third_voter(world: &mut World, leader: usize) {
    let voters = world.hosts[leader].voters();
    let follower = voters.ids().find(|&id| id != world.hosts[leader].id).expect("a follower");
    let follower = world.hosts.iter().position(|host| host.id == follower).expect("a known name");
    let new = world.hosts.iter().map(|host| host.id).find(|&id| !voters.contains(id));
    let new = new.expect("a standby");

    world.crash(follower, CrashKind::Killed);
    world.last_reply = None;
    world.operate(leader, Operation::Voters(VoterChange::Add(new)));
    world.run_for(settling_time(world));

    let reply = world.last_reply.as_ref().expect("the change should have ended");
    if matches!(reply, Reply::Done { .. }) {
        assert!(world.leader().is_some(), "{new} does not keep the quorum");
    }
}

/// Replaces a follower with the standby, if the set is full.
fn replace_in_full_set(world: &mut World, leader: usize) {
    let voters = world.hosts[leader].voters();
    if world.leader() != Some(leader) || voters.len() < MAX_VOTERS {
        return;
    }
    let old = voters.ids().find(|&id| id != world.hosts[leader].id).expect("a follower");
    let new = world.hosts.iter().map(|host| host.id).find(|&id| !voters.contains(id));
    let new = new.expect("a standby");
    world.operate(leader, Operation::Voters(VoterChange::Replace { old, new }));
    let is_replaced = wait_for(world, |voters| voters.contains(new) && !voters.contains(old));
    assert!(is_replaced, "{new} does not replace {old}");
}

fn check_seed(seed: u64, prints_timeline: bool) {
    let outcome = run(seed, prints_timeline, resize);
    let (mut world, rng) = (outcome.world, &mut Rng::new(seed ^ 0x11_0175));
    // A slow disk can make the step of a change time out.
    world.options.fsync_max = MS;

    let operate = AssertUnwindSafe(|| {
        for _ in 0..COMMANDS {
            finish_or_cancel(&mut world);
            heal_all(&mut world);
            world.run_for(settling_time(&world));
            if outcome.is_lost || world.violation.is_some() {
                return;
            }

            let leader = world.leader().expect("the healed cluster should have a leader");
            refill(&mut world, leader);
            if world.options.voters == MAX_VOTERS && chance(rng, 500) {
                replace_in_full_set(&mut world, leader);
            } else if world.hosts[leader].voters().len() == 2 && chance(rng, 500) {
                add_third_voter(&mut world, leader);
            } else if chance(rng, 700) {
                retire_leader(&mut world, rng, leader);
            } else {
                let change = draw_change(&mut world);
                world.operate(leader, Operation::Voters(change));
            }
        }
        finish_or_cancel(&mut world);
    });
    let result = catch_unwind(operate);

    for line in world.timeline.lines() {
        println!("{line}");
    }
    assert_eq!(world.violation, None);
    assert!(result.is_ok());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn voter_limits_sweep() {
    if let Some(seed) = env_u64("VOTERS_SEED") {
        return check_seed(seed, true);
    }

    let runs = env_u64("VOTERS_RUNS").unwrap_or(DEFAULT_RUNS).div_ceil(RUNS_PER_SEED);
    let mut failed = Vec::new();
    for seed in 0..runs {
        if catch_unwind(|| check_seed(seed, false)).is_err() {
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "replay with VOTERS_SEED: {failed:?}");
}
