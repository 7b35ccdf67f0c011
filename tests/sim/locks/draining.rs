//! Drained and removed nodes, which take work only if no other node asks for it.

use ringrift_proto::election::{Reply, VoterChange};
use ringrift_wire::Outcome;

use super::client::Phase;
use super::cluster::{Cluster, DEFAULT_TTL, HOLDER, WAITER, options, status};
use crate::host::CrashKind;
use crate::operator::Operation;
use crate::options::{Options, SECOND};
use crate::world::World;

#[track_caller]
fn succeed(cluster: &mut Cluster, host: usize, operation: Operation) {
    let reply = cluster.operate(host, operation);
    assert!(matches!(reply, Reply::Done { .. }), "{operation:?}: {reply:?}");
}

/// Returns clusters with a drained observer, a drained voter and a removed voter, and that node.
/// It has restarted since.
fn clusters_with_retired_node() -> [(Cluster, usize); 3] {
    [(WAITER, false), (2, false), (2, true)].map(|(host, is_removed)| {
        let mut cluster = Cluster::new(Options { voter_changes: true, ..options(1) });
        cluster.run_for(2 * SECOND);
        if is_removed {
            let (leader, id) = (cluster.leader(), cluster.world.hosts[host].id);
            succeed(&mut cluster, leader, Operation::Voters(VoterChange::Remove(id)));
            cluster.wait(10 * SECOND, "removal", |_, world| status(world, host).removed);
            cluster.run_for(SECOND);
        } else {
            succeed(&mut cluster, host, Operation::Drain);
        }
        cluster.stop_for([host], CrashKind::Killed, 0);
        cluster.run_for(3 * SECOND);
        (cluster, host)
    })
}

#[test]
fn retired_node_queues_last() {
    for (mut cluster, retired) in clusters_with_retired_node() {
        cluster.acquire(HOLDER, "lock", DEFAULT_TTL, SECOND);
        let first = cluster.request(retired, "lock", DEFAULT_TTL);
        cluster.run_for(5 * SECOND);
        let second = cluster.request(1, "lock", DEFAULT_TTL);
        cluster.run_for(SECOND);
        cluster.release(0);
        cluster.wait_for_grant(second, SECOND);
        cluster.release(second);
        cluster.wait_for_grant(first, SECOND);
    }
}

#[test]
fn retired_node_runs_a_job_only_if_no_other_node_asks() {
    for (mut cluster, retired) in clusters_with_retired_node() {
        let early = cluster.invoke(retired, "shared");
        let alone = cluster.invoke(retired, "own");
        cluster.run_for(2 * SECOND);
        let late = cluster.invoke(HOLDER, "shared");
        cluster.run_for(2 * SECOND);
        let finished = Phase::Released(Outcome::Finished);
        let phases = [early, late, alone].map(|client| cluster.client(client).phase);
        assert_eq!(phases, [Phase::Skipped, finished, finished], "host {retired}");
    }
}

/// Starts a cluster whose first standby is drained, and cuts the power of a voter.
fn lose_voter_with_drained_standby(standby_count: usize) -> Cluster {
    let options = Options {
        observers: standby_count,
        voter_changes: true,
        replace_after: 30 * SECOND,
        ..options(1)
    };
    let mut cluster = Cluster::new(options);
    succeed(&mut cluster, 3, Operation::Drain);
    cluster.run_for(10 * SECOND);
    cluster.power_off([2]);
    cluster
}

fn is_voter(world: &World, host: usize) -> bool {
    world.hosts[0].voters().contains(world.hosts[host].id)
}

#[test]
fn drained_standby_is_promoted_only_after_resume() {
    let mut cluster = lose_voter_with_drained_standby(1);
    cluster.run_for(150 * SECOND);
    assert!(!is_voter(&cluster.world, 3));
    assert_eq!(status(&cluster.world, 0).standbys, []);
    succeed(&mut cluster, 3, Operation::Resume);
    cluster.wait(10 * SECOND, "promotion", |_, world| is_voter(world, 3));
}

#[test]
fn drained_standby_does_not_delay_another() {
    let mut cluster = lose_voter_with_drained_standby(2);
    cluster.wait(60 * SECOND, "plan", |_, world| status(world, 0).replacement.is_some());
    cluster.wait(32 * SECOND, "promotion", |_, world| is_voter(world, 4));
    assert!(!is_voter(&cluster.world, 3));
}
