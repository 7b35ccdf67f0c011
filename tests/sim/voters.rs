//! Voter set changes: by operators, by automatic replacement, and after quorum loss.
//!
//! The same invariant checkers run as in the other randomized tests. `VOTERS_RUNS=1000` runs 1,000
//! seeds of random changes under faults. `VOTERS_SEED=0x2a` runs a single seed and prints its
//! timeline. Both need `--profile sweep`.

use ringrift_proto::election::{Refused, Reply, VoterChange};
use ringrift_proto::rng::Rng;

use crate::faults::{self, Fault, Target};
use crate::host::{CrashKind, Disk, initial_store_id};
use crate::mutator::Mutation;
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{FaultKind, LinkQuality, MS, Nanos, Options, SECOND, between, chance};
use crate::scenarios::Sim;
use crate::world::{Action, World};

/// Number of random seeds unless `VOTERS_RUNS` is set.
pub(crate) const DEFAULT_RUNS: u64 = if cfg!(debug_assertions) { 8 } else { 400 };

/// Seeds that have exposed bugs. In the first two, a successor campaigned on pre-votes counted
/// against an outdated voter set. In the last, a lease expired earlier than its holder had been
/// told.
const REGRESSIONS: [u64; 3] = [0x2a, 0xcc, 0x4e1];

const LEASE: Nanos = 400 * MS;
/// Upper bound on failover time, as in `scenarios` but for up to seven voters.
const FAILOVER_BOUND: Nanos = LEASE + LEASE / 50 + 7 * 50 * MS + 4 * MS + 4 * MS;
/// Upper bound on the duration of a voter change in a fault-free cluster.
const CHANGE_BOUND: Nanos = 2 * LEASE;

/// Returns a cluster with a leader, and with observers whose disks are empty.
fn start_cluster(voters: usize, observers: usize, replace_after: Nanos) -> Sim {
    start_cluster_with(Options { observers, replace_after, ..Options::quiet(voters) })
}

fn start_cluster_with(options: Options) -> Sim {
    let (voters, observers) = (options.voters, options.observers);
    let mut sim = Sim::started(Options { voter_changes: true, ..options });
    for host in voters..voters + observers {
        sim.hosts[host].disk = Disk::empty(initial_store_id(host));
        sim.checkers.terms.reset(host, 0);
    }
    sim.wait_until(4 * LEASE, "a leader is elected", |world| world.leader().is_some());
    sim.advance(4 * LEASE);
    sim
}

/// Returns the hosts in the newest voter set known to any host.
fn voters(world: &World) -> Vec<usize> {
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    let newest = world.newest_voters(&all);
    all.into_iter().filter(|&host| newest.contains(world.hosts[host].id)).collect()
}

/// Returns whether the voters are `expected` and a quorum of them knows it.
fn are_voters(world: &World, expected: &[usize]) -> bool {
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    let newest = world.newest_voters(&all);
    let has_voter_set = |host: &&usize| world.hosts[**host].voters().id == newest.id;
    voters(world) == expected
        && newest.next.is_none()
        && expected.iter().filter(has_voter_set).count() >= newest.quorum()
}

fn request_change(sim: &mut Sim, change: VoterChange) {
    let leader = sim.leader().expect("there should be a leader");
    sim.operate(leader, Operation::Voters(change));
}

/// Two voters tolerate no failure, so a single voter waits until two standbys are available.
#[test]
fn single_voter_grows_to_three_and_skips_removed_node() {
    let start_growing_cluster =
        |observers| start_cluster_with(Options { observers, voter_count: 3, ..Options::quiet(1) });
    let mut sim = start_growing_cluster(1);
    sim.assert_holds(20 * LEASE, "there is one voter", |world| are_voters(world, &[0]));
    let mut sim = start_growing_cluster(3);
    sim.wait_until(4 * CHANGE_BOUND, "there are three voters", |world| voters(world).len() == 3);
    let initial_voters = voters(&sim);
    sim.assert_holds(20 * LEASE, "the voters are unchanged", |world| {
        are_voters(world, &initial_voters)
    });
    let removed = sim.hosts[initial_voters[1]].id;
    request_change(&mut sim, VoterChange::Remove(removed));
    sim.wait_until(4 * CHANGE_BOUND, "the other node becomes a voter", |world| {
        voters(world).len() == 3 && !voters(world).contains(&initial_voters[1])
    });
}

/// The first leader is elected with a longer lease than it later renews, and the second change must
/// wait for that lease to expire.
#[test]
fn default_cluster_reaches_three_voters_in_seconds() {
    for seed in 0..8 {
        let single_voter = crate::gray::default_options(1);
        let options =
            Options { seed, observers: 2, voter_count: 3, voter_changes: true, ..single_voter };
        let mut sim = Sim::started(options);
        for host in 1..3 {
            sim.hosts[host].disk = Disk::empty(initial_store_id(host));
            sim.checkers.terms.reset(host, 0);
        }
        sim.wait_until(5 * SECOND, "there are three voters", |world| are_voters(world, &[0, 1, 2]));
    }
}

#[test]
fn voters_are_added_and_removed_under_one_leader() {
    let mut sim = start_cluster(3, 2, 0);
    let (term, ids) = (sim.term(), sim.hosts.iter().map(|host| host.id).collect::<Vec<_>>());
    let steps = [
        (VoterChange::Add(ids[3]), vec![0, 1, 2, 3]),
        (VoterChange::Add(ids[4]), vec![0, 1, 2, 3, 4]),
        (VoterChange::Remove(ids[1]), vec![0, 2, 3, 4]),
        (VoterChange::Replace { old: ids[2], new: ids[1] }, vec![0, 1, 3, 4]),
        (VoterChange::Remove(ids[3]), vec![0, 1, 4]),
    ];
    for (change, expected) in steps {
        request_change(&mut sim, change);
        sim.wait_until(CHANGE_BOUND, "the change is made", |world| are_voters(world, &expected));
        sim.assert_holds(LEASE, "the leader is unchanged", |world| world.leader() == Some(0));
    }
    assert_eq!(sim.term(), term);
}

/// The leader must know that the new voter is alive, although membership has no news of it.
#[test]
fn single_voter_moves_to_another_machine() {
    let mut sim = start_cluster(1, 1, 0);
    let (old, new) = (sim.hosts[0].id, sim.hosts[1].id);
    request_change(&mut sim, VoterChange::Add(new));
    sim.wait_until(CHANGE_BOUND, "the voter is added", |world| are_voters(world, &[0, 1]));
    sim.advance(LEASE);
    request_change(&mut sim, VoterChange::Remove(old));
    let limit = CHANGE_BOUND + FAILOVER_BOUND;
    sim.wait_until(limit, "the leader is removed", |world| are_voters(world, &[1]));
}

/// The leader hands over whenever it is the voter being replaced.
#[test]
fn all_voters_are_replaced_in_turn() {
    let mut sim = start_cluster(5, 5, 0);
    for old in 0..5 {
        let mut expected: Vec<usize> = voters(&sim);
        expected.retain(|&host| host != old);
        expected.push(5 + old);
        let (old_id, new) = (sim.hosts[old].id, sim.hosts[5 + old].id);
        request_change(&mut sim, VoterChange::Replace { old: old_id, new });
        let limit = CHANGE_BOUND + FAILOVER_BOUND;
        sim.wait_until(limit, "the voter is replaced", |world| are_voters(world, &expected));
        sim.wait_until(FAILOVER_BOUND, "a voter leads", |world| {
            world.leader().is_some_and(|leader| expected.contains(&leader))
        });
        sim.crash(old, CrashKind::Killed);
        sim.assert_holds(2 * LEASE, "there is a leader", |world| world.leader().is_some());
    }
    for host in 0..5 {
        sim.start(host);
    }
    let leader = sim.leader();
    sim.assert_holds(20 * LEASE, "the leader is unchanged", |world| world.leader() == leader);
}

/// A replacement has two steps. The voter set records the second one, so the next leader can finish
/// it after a failover.
#[test]
fn next_leader_finishes_replacement() {
    let mut sim = start_cluster(5, 1, 0);
    let (old, new) = (sim.hosts[4].id, sim.hosts[5].id);
    request_change(&mut sim, VoterChange::Replace { old, new });
    sim.wait_until(CHANGE_BOUND, "a quorum has the first step", |world| {
        let has_voter_set = |host: &&usize| world.hosts[**host].voters().next.is_some();
        [0, 1, 2, 3, 4].iter().filter(has_voter_set).count() >= 4
    });
    let leader = sim.leader().expect("there should be a leader");
    sim.crash(leader, CrashKind::Killed);
    sim.wait_until(FAILOVER_BOUND + CHANGE_BOUND, "the second step is done", |world| {
        are_voters(world, &[0, 1, 2, 3, 5])
    });
}

/// The removed voters still have the old voter set, and could be part of a majority of it.
#[test]
fn voter_removed_while_down_does_not_disrupt() {
    let mut sim = start_cluster(5, 0, 0);
    for host in [3, 4] {
        sim.crash(host, CrashKind::Killed);
        let id = sim.hosts[host].id;
        request_change(&mut sim, VoterChange::Remove(id));
        sim.wait_until(CHANGE_BOUND, "the voter is removed", |world| {
            !voters(world).contains(&host)
        });
        sim.advance(LEASE);
    }
    let term = sim.term();
    sim.start(3);
    sim.start(4);
    sim.assert_holds(20 * LEASE, "the leader is unchanged", |world| world.leader() == Some(0));
    assert_eq!(sim.term(), term);
    assert_eq!(sim.hosts[4].voters().len(), 3, "host 4 has learned of its removal");
}

/// The removed voter is still running, and would be the highest-priority standby.
#[test]
fn removed_voter_is_not_promoted_automatically() {
    let mut sim = start_cluster(4, 1, 5 * LEASE);
    let removed = sim.hosts[3].id;
    request_change(&mut sim, VoterChange::Remove(removed));
    sim.wait_until(CHANGE_BOUND, "the voter is removed", |world| are_voters(world, &[0, 1, 2]));
    sim.advance(6 * LEASE);
    sim.crash(2, CrashKind::Killed);
    sim.wait_until(20 * LEASE, "the other standby joins", |world| are_voters(world, &[0, 1, 4]));
    sim.crash(4, CrashKind::Killed);
    sim.assert_holds(30 * LEASE, "the voters are unchanged", |world| are_voters(world, &[0, 1, 4]));
    sim.start(4);
    request_change(&mut sim, VoterChange::Add(removed));
    sim.wait_until(CHANGE_BOUND, "the voter is added again", |world| {
        are_voters(world, &[0, 1, 3, 4])
    });
}

/// The replaced voter never sees the change, so the others must remember it across their own
/// restarts.
#[test]
fn voter_replaced_while_down_stays_out() {
    let mut sim = start_cluster(3, 1, 5 * LEASE);
    let (old, new) = (sim.hosts[2].id, sim.hosts[3].id);
    sim.crash(2, CrashKind::Killed);
    sim.advance(2 * LEASE);
    request_change(&mut sim, VoterChange::Replace { old, new });
    sim.wait_until(2 * CHANGE_BOUND, "the voter is replaced", |world| {
        are_voters(world, &[0, 1, 3])
    });
    sim.advance(LEASE);
    for host in [0, 1, 3] {
        sim.crash(host, CrashKind::Killed);
        sim.start(host);
    }
    sim.wait_until(10 * LEASE, "a leader is elected", |world| world.leader().is_some());
    for host in [0, 1, 3] {
        let state = &sim.hosts[host];
        let status = state
            .process
            .as_ref()
            .expect("the host should be running")
            .node
            .status(state.clock.local(sim.now));
        assert!(status.member(old).is_none() && status.standbys.is_empty(), "{status:?}");
    }
    sim.start(2);
    sim.advance(6 * LEASE);
    sim.crash(3, CrashKind::Killed);
    sim.assert_holds(30 * LEASE, "the removed voter stays out", |world| {
        are_voters(world, &[0, 1, 3])
    });
    request_change(&mut sim, VoterChange::Add(old));
    sim.wait_until(2 * CHANGE_BOUND, "the voter is added again", |world| {
        are_voters(world, &[0, 1, 2, 3])
    });
    sim.advance(LEASE);
    let states = sim.hosts[1].disk.removals.iter().map(|removal| removal.state);
    assert_eq!(states.collect::<Vec<_>>(), [ringrift_wire::RemovalState::Readmitted]);
}

#[test]
fn unresponsive_node_cannot_be_added() {
    let mut sim = start_cluster(3, 1, 0);
    sim.crash(3, CrashKind::Killed);
    let id = sim.hosts[3].id;
    request_change(&mut sim, VoterChange::Add(id));
    sim.assert_holds(10 * LEASE, "nothing changes", |world| {
        world.leader() == Some(0) && voters(world) == [0, 1, 2]
    });
}

#[test]
fn third_voter_stays_if_the_quorum_needs_it() {
    let mut sim = start_cluster(2, 2, 0);
    let [lost, third, spare] = [1, 2, 3].map(|host| sim.hosts[host].id);
    sim.crash(1, CrashKind::Killed);
    request_change(&mut sim, VoterChange::Add(third));
    sim.wait_until(5 * SECOND, "the command succeeds", |world| {
        matches!(world.last_reply, Some(Reply::Done { .. }))
    });

    request_change(&mut sim, VoterChange::Replace { old: lost, new: spare });
    sim.wait_until(2 * CHANGE_BOUND, "the lost voter is replaced", |world| {
        are_voters(world, &[0, 2, 3])
    });
}

#[test]
fn replacement_of_the_leader_waits_for_the_second_voter() {
    // With about one seed in a hundred, the returning voter's acknowledgement overtakes its
    // reachability row.
    for seed in 0..200 {
        let mut sim = start_cluster_with(Options { seed, observers: 1, ..Options::quiet(2) });
        let (old, new) = (sim.hosts[0].id, sim.hosts[2].id);
        sim.crash(1, CrashKind::Killed);
        request_change(&mut sim, VoterChange::Replace { old, new });
        sim.assert_holds(10 * SECOND, "the command waits", |world| world.last_reply.is_none());

        sim.start(1);
        sim.wait_until(10 * SECOND, "the command ends", |world| world.last_reply.is_some());
        sim.wait_until(10 * SECOND, "the leader is replaced", |world| are_voters(world, &[1, 2]));
    }
}

/// Without the dead voter, the successor cannot remove the former leader.
#[test]
fn abandoned_removal_restores_the_target_size() {
    let mut sim = start_cluster(3, 0, 0);
    sim.crash(2, CrashKind::Killed);
    sim.advance(4 * LEASE);
    let leader = sim.hosts[0].id;
    request_change(&mut sim, VoterChange::Remove(leader));
    sim.wait_until(5 * SECOND, "the removal is abandoned", |world| {
        world.leader() == Some(1) && are_voters(world, &[0, 1, 2])
    });
    assert_eq!(sim.hosts[1].voters().target_size, 3);
}

#[test]
fn loss_of_the_lease_leaves_a_published_change_unconfirmed() {
    for removed in [0, 2] {
        let mut sim = start_cluster(3, 0, 0);
        sim.set_topology(&Topology::Split(vec![0, 1, 1]));
        let id = sim.hosts[removed].id;
        request_change(&mut sim, VoterChange::Remove(id));
        sim.advance(2 * LEASE);
        assert_eq!(sim.last_reply, Some(Reply::Refused(Refused::ChangeUnconfirmed)));
    }
}

/// The followers have the change, but never learn that the leader has withdrawn it.
#[test]
fn withdrawn_change_can_be_completed_by_the_next_leader() {
    let mut sim = start_cluster_with(Options { election_timeout: LEASE / 4, ..Options::quiet(5) });
    let id = sim.hosts[4].id;
    request_change(&mut sim, VoterChange::Remove(id));
    while sim.hosts[1].voters().contains(id) && sim.last_reply.is_none() {
        sim.advance(MS / 100);
    }
    sim.set_topology(&Topology::Split(vec![0, 1, 1, 1, 1]));
    sim.wait_until(LEASE, "the change is withdrawn", |world| world.hosts[0].voters().contains(id));

    sim.wait_until(FAILOVER_BOUND + CHANGE_BOUND, "the next leader keeps the change", |world| {
        are_voters(world, &[0, 1, 2, 3])
    });
    assert_eq!(sim.last_reply, Some(Reply::Refused(Refused::ChangeUnconfirmed)));
}

#[test]
fn loss_of_the_lease_leaves_a_drain_unconfirmed() {
    let mut sim = start_cluster(3, 0, 0);
    sim.set_topology(&Topology::Split(vec![0, 1, 1]));
    sim.operate(0, Operation::Drain);
    sim.advance(2 * LEASE);
    assert_eq!(sim.last_reply, Some(Reply::Refused(Refused::DrainUnconfirmed)));
}

#[test]
fn standby_replaces_dead_voter() {
    let mut sim = start_cluster(5, 1, 5 * LEASE);
    sim.advance(5 * LEASE);
    sim.crash(4, CrashKind::Killed);
    let took = sim.wait_until(12 * LEASE, "the voter is replaced", |world| {
        are_voters(world, &[0, 1, 2, 3, 5])
    });
    assert!(took >= 5 * LEASE, "replaced after only {took} ns");
    sim.start(4);
    sim.assert_holds(20 * LEASE, "host 4 remains a standby", |world| {
        world.leader() == Some(0) && voters(world) == [0, 1, 2, 3, 5]
    });
}

/// A decommissioned machine is usually shut down gracefully.
#[test]
fn standby_replaces_departed_voter() {
    let mut sim = start_cluster(5, 1, 5 * LEASE);
    sim.advance(5 * LEASE);
    sim.inject(Fault::Stop { target: Target::Host(4), down: 600 * SECOND });
    sim.wait_until(12 * LEASE, "the voter is replaced", |world| {
        are_voters(world, &[0, 1, 2, 3, 5])
    });
}

/// The next leader's process has never heard of the dead voter.
#[test]
fn dead_voter_is_replaced_after_survivors_restart() {
    let mut sim = start_cluster(3, 1, 10 * LEASE);
    sim.advance(10 * LEASE);
    sim.crash(2, CrashKind::Killed);
    sim.advance(3 * LEASE);
    for host in [0, 1] {
        sim.crash(host, CrashKind::Killed);
        sim.start(host);
        sim.advance(3 * LEASE);
    }
    sim.wait_until(25 * LEASE, "the voter is replaced", |world| are_voters(world, &[0, 1, 3]));
}

/// Without replacement, the cluster would lose its quorum at the third death.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn cluster_outlives_initial_voters() {
    let mut sim = start_cluster(5, 5, 4 * LEASE);
    for host in 0..5 {
        sim.advance(10 * LEASE);
        sim.crash(host, CrashKind::Killed);
        sim.wait_until(FAILOVER_BOUND, "a leader is elected", |world| world.leader().is_some());
        sim.wait_until(14 * LEASE, "the voter is replaced", |world| !voters(world).contains(&host));
    }
    sim.advance(2 * LEASE);
    assert!(are_voters(&sim, &[5, 6, 7, 8, 9]), "{:?}", voters(&sim));
}

/// Two voters that become unresponsive together are probably partitioned, and will return.
#[test]
fn voters_partitioned_together_are_not_replaced() {
    let mut sim = start_cluster(5, 2, 4 * LEASE);
    sim.advance(5 * LEASE);
    sim.set_topology(&Topology::Split(vec![0, 0, 0, 1, 1, 0, 0]));
    sim.assert_holds(40 * LEASE, "no voter is replaced", |world| voters(world) == [0, 1, 2, 3, 4]);
    sim.set_topology(&Topology::Connected);
    sim.assert_holds(10 * LEASE, "host 0 leads", |world| world.leader() == Some(0));
}

#[test]
fn minority_does_not_replace_voters() {
    let mut sim = start_cluster(3, 4, 4 * LEASE);
    sim.advance(5 * LEASE);
    sim.set_topology(&Topology::Split(vec![0, 1, 1, 0, 0, 0, 0]));
    sim.assert_holds(40 * LEASE, "the voters are unchanged", |world| voters(world) == [0, 1, 2]);
    assert!(matches!(sim.leader(), Some(1 | 2)));
}

/// Uses production timings. One voter is partitioned for an hour while another one flaps.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn long_partition_and_flapping_cause_few_changes() {
    const HEARTBEAT: Nanos = 2 * SECOND;
    let quiet = Options {
        heartbeat: HEARTBEAT,
        lease: 4 * HEARTBEAT,
        election_timeout: 4 * HEARTBEAT,
        probe_interval: HEARTBEAT,
        peer_timeout: 4 * HEARTBEAT,
        ..Options::quiet(5)
    };
    let options =
        Options { observers: 2, voter_changes: true, replace_after: 600 * SECOND, ..quiet };
    let mut sim = Sim::started(options);
    sim.wait_until(16 * HEARTBEAT, "host 0 leads", |world| world.leader() == Some(0));
    sim.advance(700 * SECOND);
    let version = |sim: &Sim| sim.newest_voters(&[0, 1, 2]).id.version;
    let (before, started_at) = (version(&sim), sim.now);
    let mut is_partitioned = true;
    // An absence of twelve minutes triggers replacement, and one of four does not.
    for minutes in [4, 2, 12, 3, 4, 1, 12, 2, 4, 2, 12, 2] {
        sim.set_topology(&Topology::Split(vec![0, 0, 0, 1, usize::from(is_partitioned), 0, 0]));
        is_partitioned = !is_partitioned;
        let leads = |world: &World| world.leader() == Some(0);
        sim.assert_holds(minutes * 60 * SECOND, "host 0 leads", leads);
    }
    assert!(sim.now - started_at >= 3_600 * SECOND);
    let changes = version(&sim) - before;
    assert!((1..=8).contains(&changes), "{changes} changes");
    sim.set_topology(&Topology::Connected);
    sim.advance(60 * SECOND);
    assert_eq!((voters(&sim).len(), sim.leader()), (5, Some(0)));
}

fn rescue(sim: &mut Sim, host: usize, lost: &[usize]) {
    let lost = lost.iter().fold(0, |bits, &host| bits | 1 << host);
    sim.operate(host, Operation::Rescue(lost));
}

#[test]
fn single_survivor_is_rescued() {
    let mut sim = start_cluster(3, 2, 4 * LEASE);
    for host in [0, 1] {
        sim.crash(host, CrashKind::Killed);
    }
    sim.assert_holds(10 * LEASE, "no other leader is elected", |world| {
        world.now < 3 * LEASE || world.leader().is_none() || world.leader() == Some(0)
    });
    assert_eq!(sim.leader(), None);
    rescue(&mut sim, 2, &[0, 1]);
    sim.wait_until(10 * SECOND, "the survivor leads", |world| world.leader() == Some(2));
    sim.wait_until(20 * LEASE, "the standbys are promoted", |world| are_voters(world, &[2, 3, 4]));
}

/// Terms are ahead of the survivor's wall clock, and it has missed some of them.
#[test]
fn rescue_with_slow_clock_supersedes_lost_voter_set() {
    let mut sim = start_cluster(3, 0, 0);
    sim.crash(2, CrashKind::Killed);
    for _ in 0..4 {
        let leader = sim.leader().expect("there should be a leader");
        sim.operate(leader, Operation::StepDown);
        sim.advance(10 * LEASE);
    }
    (0..2).for_each(|host| sim.crash(host, CrashKind::Killed));
    let lost = sim.newest_voters(&[0, 1]).id;
    sim.hosts[2].wall_ahead_s = -2_000;
    let now = sim.now;
    sim.schedule_at(now, Action::Start { host: 2 });
    sim.advance(10 * LEASE);
    assert!(sim.newest_voters(&[2]).id < lost);
    rescue(&mut sim, 2, &[0, 1]);
    sim.wait_until(10 * SECOND, "the survivor leads", |world| world.leader() == Some(2));
    assert!(sim.newest_voters(&[2]).id > lost);
}

#[test]
fn rescue_aborts_when_lost_voter_responds() {
    let mut sim = start_cluster(3, 0, 0);
    sim.set_topology(&Topology::Split(vec![0, 0, 1]));
    sim.advance(10 * LEASE);
    rescue(&mut sim, 2, &[0, 1]);
    sim.advance(LEASE);
    sim.set_topology(&Topology::Connected);
    sim.assert_holds(20 * LEASE, "host 0 leads", |world| world.leader() == Some(0));
    assert_eq!(voters(&sim), [0, 1, 2]);
}

/// Both survivors create a voter set with the same ID, which must not yield two leaders in one
/// term.
#[test]
fn concurrent_rescues_elect_one_leader() {
    let mut sim = start_cluster(5, 0, 0);
    for host in [0, 1, 2] {
        sim.crash(host, CrashKind::Killed);
    }
    sim.advance(10 * LEASE);
    rescue(&mut sim, 3, &[0, 1, 2]);
    rescue(&mut sim, 4, &[0, 1, 2]);
    sim.wait_until(10 * SECOND, "both are voters", |world| are_voters(world, &[3, 4]));
    sim.assert_holds(10 * LEASE, "one leads", |world| world.leader().is_some());
}

/// The minority side of a partition is rescued and elects its own leader. The two sides must
/// converge when the partition heals.
#[test]
fn rescued_partition_merges_after_healing() {
    let mut sim = start_cluster(5, 1, 0);
    sim.set_topology(&Topology::Split(vec![0, 0, 0, 1, 1, 1]));
    sim.advance(10 * LEASE);
    sim.options.ignored_rules = vec!["I2", "I3", "I9", "I10"];
    rescue(&mut sim, 3, &[0, 1, 2]);
    sim.wait_until(10 * SECOND, "both sides have a leader", |world| {
        [0, 3].into_iter().all(|host| {
            let state = &world.hosts[host];
            let local = state.clock.local(world.now);
            state.process.as_ref().is_some_and(|process| process.node.is_leader(local))
        })
    });
    sim.set_topology(&Topology::Connected);
    sim.wait_until(20 * LEASE, "they have the same voters", |world| {
        let sets: Vec<_> = world.hosts.iter().map(|host| host.voters()).collect();
        sets.iter().all(|set| *set == sets[0])
    });
}

/// Faults that depend on the configured voter list or lease.
const CONFIG_FAULTS: [FaultKind; 3] =
    [FaultKind::Twin, FaultKind::WrongVoters, FaultKind::OtherLease];

/// The result of one seed.
pub(crate) struct Run {
    pub(crate) world: World,
    /// Number of voter set changes.
    changes: u32,
    /// A majority of the disks is lost, so no leader can be elected.
    pub(crate) is_lost: bool,
}

pub(crate) fn draw_change(world: &mut World) -> VoterChange {
    let hosts = world.hosts.len() as u64;
    let (id, other_id) = (world.rng.below(hosts) as usize, world.rng.below(hosts) as usize);
    let (id, other_id) = (world.hosts[id].id, world.hosts[other_id].id);
    match world.rng.below(3) {
        0 => VoterChange::Add(id),
        1 => VoterChange::Remove(id),
        _ => VoterChange::Replace { old: id, new: other_id },
    }
}

/// Clears all faults and starts every host.
pub(crate) fn heal_all(world: &mut World) {
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    world.network.stop_flapping();
    world.network.set_topology(&Topology::Connected);
    world.network.heal(&all, LinkQuality::reliable(MS / 2));
    for host in all {
        if let Some(process) = &mut world.hosts[host].process {
            process.crash = None;
            process.pause = None;
        }
        world.hosts[host].disk.slow = None;
        world.hosts[host].disk.failing_until = 0;
        if world.is_drained(host) {
            world.crash(host, CrashKind::Killed);
            world.resume_drained(host);
        }
        if world.hosts[host].process.is_none() {
            world.start(host);
        }
        world.resume(host);
    }
}

/// Runs sweep-style faults with constant voter changes, both manual and automatic, and then heals
/// everything. A leader must emerge unless a majority of the disks is lost.
///
/// `resize` may change the numbers of voters, witnesses and standbys.
pub(crate) fn run(seed: u64, timeline: bool, resize: impl FnOnce(&mut Options)) -> Run {
    let drawn = Options::draw(seed);
    let mut rng = Rng::new(seed ^ 0x0000_5e70_fa11);
    let mut options = Options {
        voters: drawn.voters.min(5),
        stream_permille: 0,
        observers: 1 + rng.below(4) as usize,
        voter_changes: true,
        replace_after: if chance(&mut rng, 500) { 0 } else { drawn.lease * 2 },
        ineligible: 0,
        // Votes count only from configured addresses.
        open_membership: false,
        twin: None,
        wrong_voters: None,
        ignored_rules: Vec::new(),
        fault_kinds: drawn
            .fault_kinds
            .iter()
            .copied()
            .filter(|kind| !CONFIG_FAULTS.contains(kind))
            .collect(),
        ..drawn
    };
    resize(&mut options);

    let mut world = World::new(options.clone(), Mutation::None, timeline);
    let hosts = world.hosts.len();
    for host in 0..hosts {
        world.schedule_at(between(&mut rng, 0, options.start_spread), Action::Start { host });
    }
    for (at, fault) in faults::schedule(&options, &mut world.rng) {
        world.schedule_at(at, Action::Fault(fault));
    }
    let span = options.fault_span + options.lease * 20;
    while world.now < span && world.violation.is_none() {
        world.run_for(between(&mut rng, options.lease / 8, options.lease));
        let random_host = rng.below(hosts as u64) as usize;
        let host = world.leader().filter(|_| chance(&mut rng, 900)).unwrap_or(random_host);
        let change = draw_change(&mut world);
        world.operate(host, Operation::Voters(change));
    }
    heal_all(&mut world);
    let all: Vec<usize> = (0..hosts).collect();
    // A voter with an empty store retries within a second.
    let deadline = world.now + options.lease * 30 + 6 * SECOND;
    while world.violation.is_none() && world.now < deadline && world.leader().is_none() {
        world.run_for(options.lease);
    }
    let newest = world.newest_voters(&all);
    let intact_voters = all.iter().filter(|&&host| world.is_voter_of(&newest, host)).count();
    let is_lost = !newest.is_empty() && intact_voters < newest.quorum();
    Run { changes: newest.id.version, is_lost, world }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn random_voter_changes_under_faults() {
    let only_seed = crate::env_u64("VOTERS_SEED");
    let runs = crate::env_u64("VOTERS_RUNS").unwrap_or(DEFAULT_RUNS);
    let seeds: Vec<u64> = only_seed
        .map_or_else(|| REGRESSIONS.into_iter().chain(0..runs).collect(), |seed| vec![seed]);
    let runs = seeds.len() as u64;
    let (mut with_leader, mut changes, mut failures) = (0, 0, Vec::new());
    for seed in seeds {
        let run = run(seed, only_seed.is_some(), |_| {});
        if let Some(violation) = &run.world.violation {
            failures.push(format!("{seed:#x}: {violation:?}"));
        } else if !run.is_lost && run.world.leader().is_none() {
            failures.push(format!("{seed:#x}: no leader"));
        }
        with_leader += u64::from(run.world.leader().is_some());
        changes += run.changes;
        if only_seed.is_some() {
            run.world.timeline.lines().iter().for_each(|line| println!("{line}"));
        }
    }
    println!("{runs} runs, {with_leader} with a leader at the end, {changes} changes");
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(only_seed.is_some() || u64::from(changes) > runs, "only {changes} changes");
}
