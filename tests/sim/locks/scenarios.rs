//! Single faults with the default timings: the outages that a holder survives, and the time until a
//! lock is taken over.

use core::time::Duration;
use ringrift_proto::locks::{MAX_LOCKS, StoredTable};
use ringrift_wire::{Change, Grant, Invocation, ReplicaHealth, TableVersion, UserName};

use super::client::{Client, Phase, renewal_interval};
use super::cluster::{
    Cluster, DEFAULT_TTL, FOREVER, HOLDER, WAITER, fixed_ttl, lock_name, options,
};
use crate::host::{CrashKind, duration};
use crate::mutator::Mutation;
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND};
use crate::world::World;

impl Cluster {
    fn inject_outage(&mut self, outage: Outage, length: Nanos) {
        let leader = self.leader();
        match outage {
            Outage::Node => self.stop_for([HOLDER], CrashKind::Killed, length),
            Outage::Link => self.isolate(HOLDER),
            Outage::Followers => {
                self.stop_for((0..3).filter(|&host| host != leader), CrashKind::Killed, length);
            }
            Outage::Network => self.world.network.set_topology(&Topology::Split((0..5).collect())),
            Outage::AllNodes => self.stop_for(0..5, CrashKind::Killed, length),
            Outage::VotersReboot => self.stop_for(0..3, CrashKind::Reboot, length),
        }
        self.run_for(length);
        self.reconnect();
    }

    /// Returns the least time that the first client has had left until its deadline.
    fn margin(&self) -> Duration {
        self.workload.clients[0].min_time_left
    }
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    Node,
    Link,
    Followers,
    Network,
    AllNodes,
    VotersReboot,
}

const OUTAGES: [Outage; 6] = [
    Outage::Node,
    Outage::Link,
    Outage::Followers,
    Outage::Network,
    Outage::AllNodes,
    Outage::VotersReboot,
];

/// The holder always has more than its grace period left, so its command is never terminated.
#[test]
fn holder_survives_outages_within_its_ttl() {
    for (ttl, grace) in
        [(3 * SECOND, SECOND / 2), (15 * SECOND, 2 * SECOND), (60 * SECOND, 10 * SECOND)]
    {
        for (seed, outage) in (0..3).flat_map(|seed| OUTAGES.map(|outage| (seed, outage))) {
            // An outage lasts until a leader answers again. After a reboot, the voters first
            // abstain for a lease.
            let recovery = if let Outage::VotersReboot = outage { SECOND } else { 300 * MS };
            // The holder allows 2 % for drift, and its clock may also be 1 % fast.
            let drift = ttl * 3 / 100;
            let mut cluster = Cluster::contended(options(seed), fixed_ttl(ttl));
            cluster.inject_outage(outage, ttl - grace - renewal_interval(ttl) - drift - recovery);
            cluster.run_for(2 * SECOND);
            let margin = cluster.margin();
            assert!(margin > duration(grace), "{outage:?}, TTL {ttl}, seed {seed}: {margin:?}");
        }
    }
}

#[test]
fn default_holder_survives_ten_seconds_of_any_outage() {
    for (seed, outage) in (0..3).flat_map(|seed| OUTAGES.map(|outage| (seed, outage))) {
        let mut cluster = Cluster::contended(options(seed), DEFAULT_TTL);
        cluster.inject_outage(outage, 10 * SECOND);
        cluster.run_for(5 * SECOND);
        assert!(
            cluster.margin() > duration(2 * SECOND),
            "{outage:?}, seed {seed}: {:?}",
            cluster.margin()
        );
    }
}

#[test]
fn default_holder_survives_leader_loss_at_any_lease() {
    for lease in [700 * MS, 5 * SECOND, 20 * SECOND, 60 * SECOND] {
        let options = Options { lease, heartbeat: lease / 5, ..options(1) };
        let mut cluster = Cluster::contended(options, DEFAULT_TTL);
        cluster.stop_for([cluster.leader()], CrashKind::Reboot, FOREVER);
        cluster.run_for(lease + 15 * SECOND);
        assert!(cluster.margin() > duration(2 * SECOND), "lease {lease}: {:?}", cluster.margin());
    }
}

#[test]
fn lock_is_taken_over_within_its_ttl_and_a_second() {
    for (seed, ttl) in (0..4).flat_map(|seed| [2, 15, 60].map(|ttl| (seed, ttl * SECOND))) {
        let mut cluster = Cluster::contended(options(seed), fixed_ttl(ttl));
        cluster.stop_for([HOLDER], CrashKind::Reboot, FOREVER);
        let mut since = cluster.workload.clients[0].last_renewal.0;
        if seed % 2 == 1 {
            let leader = cluster.leader();
            cluster.stop_for([leader], CrashKind::Reboot, FOREVER);
            cluster.wait(2 * SECOND, "election", |_, world| world.leader().is_some());
            since = cluster.world.now;
        }
        cluster.wait_for_grant(1, since + ttl + SECOND - cluster.world.now);
    }
}

#[test]
fn waiter_that_misses_its_grant_gets_it_after_the_outage() {
    // The outage is shorter than the lease, so the waiter's node keeps following the same leader.
    let options = Options { lease: 11 * SECOND, heartbeat: 400 * MS, ..options(1) };
    let mut cluster = Cluster::contended(options, fixed_ttl(3_600 * SECOND));
    cluster.isolate(WAITER);
    cluster.release(0);
    cluster.run_for(4 * SECOND);
    cluster.reconnect();
    cluster.wait_for_grant(1, 3 * SECOND);
}

#[test]
fn grant_to_dead_waiter_stays_short_across_a_leader_change() {
    let ttl = fixed_ttl(3_600 * SECOND);
    let mut cluster = Cluster::contended(options(1), ttl);
    cluster.power_off([WAITER]);
    cluster.release(0);
    cluster.run_for(100 * MS);
    let grant = cluster.stored_table(1).table.grant(lock_name("lock"));
    assert_eq!(grant.map(|grant| grant.node), Some(cluster.world.hosts[WAITER].id));
    cluster.power_off([cluster.leader()]);
    cluster.wait(2 * SECOND, "election", |_, world| world.leader().is_some());
    cluster.acquire(HOLDER, "lock", ttl, 16 * SECOND);
}

#[test]
fn long_ttl_does_not_delay_other_locks_after_failover() {
    let mut cluster = Cluster::new(Options { first_start: true, ..options(1) });
    cluster.acquire(0, "first", DEFAULT_TTL, 100 * MS);
    cluster.acquire(HOLDER, "long", fixed_ttl(3_600 * SECOND), SECOND);
    cluster.stop_for([HOLDER, cluster.leader()], CrashKind::Reboot, FOREVER);
    cluster.wait(2 * SECOND, "election", |_, world| world.leader().is_some());
    cluster.acquire(cluster.leader(), "second", DEFAULT_TTL, 100 * MS);
    cluster.acquire(WAITER, "third", DEFAULT_TTL, SECOND);
}

#[test]
fn renewal_works_at_a_round_trip_of_one_second() {
    let quality = LinkQuality { delay_min: 480 * MS, loss: 20, ..LinkQuality::reliable(520 * MS) };
    for seed in 0..3 {
        let options = Options { quality, lease: 6 * SECOND, heartbeat: 400 * MS, ..options(seed) };
        let mut cluster = Cluster::contended(options, DEFAULT_TTL);
        cluster.run_for(20 * SECOND);
        cluster.stop_for([cluster.leader()], CrashKind::Reboot, FOREVER);
        cluster.run_for(25 * SECOND);
        assert!(cluster.margin() > duration(2 * SECOND), "seed {seed}: {:?}", cluster.margin());
    }
}

/// One voter has a full lock table that the other lacks. The table was never in a log, so it must
/// be copied whole.
#[test]
fn full_table_is_transferred_despite_loss() {
    let quality = LinkQuality { loss: 100, duplicate: 50, ..LinkQuality::reliable(10 * MS) };
    // The next leader has the table and sends it, or lacks it and fetches it.
    for (seed, (full, empty)) in (0..6).zip([(0, 1), (1, 0)].into_iter().cycle()) {
        let mut world = World::new(
            Options { quality: LinkQuality::reliable(10 * MS), ..options(seed) },
            Mutation::None,
            false,
        );
        let voters = world.hosts[0].voters();
        let version = TableVersion { term: voters.id.term, index: MAX_LOCKS as u64 };
        let mut stored = StoredTable { cluster: voters.cluster, version, ..StoredTable::default() };
        for token in 1..MAX_LOCKS as u64 {
            let (node, ttl, bound_ms) = (world.hosts[HOLDER].id, fixed_ttl(600 * SECOND), 600_000);
            let grant = Grant { node, attempt: token, token, ttl, bound_ms, is_unanchored: false };
            let lock = format!("lock-{token}").parse().unwrap();
            stored.table.apply(&Change::Grant { lock, grant });
        }
        world.hosts[full].disk.table.stored = stored;
        world.hosts[2].retired = true;
        let mut cluster = Cluster::start(world);
        assert_eq!(cluster.leader(), 0);
        cluster.world.network.set_quality(quality);
        let waiter = cluster.request(WAITER, "lock-77", DEFAULT_TTL);
        cluster.acquire(WAITER, "last", DEFAULT_TTL, 5 * SECOND);
        let [full, empty] = [full, empty].map(|host| &cluster.world.hosts[host].disk.table.stored);
        assert_eq!((empty.table.grants().len(), empty), (MAX_LOCKS, full));
        assert_eq!(cluster.workload.clients[waiter].phase, Phase::Waiting);
    }
}

/// The survivor has missed a grant. Its disk fails for a while, and it crashes as soon as it has
/// replaced the voters.
#[test]
fn rescue_quarantines_even_if_the_survivor_crashes() {
    let mut cluster = Cluster::new(Options { voter_changes: true, ..options(1) });
    cluster.stop_for([2], CrashKind::Killed, SECOND);
    cluster.acquire(HOLDER, "lock", fixed_ttl(600 * SECOND), SECOND / 2);
    cluster.stop_for([0, 1], CrashKind::Killed, FOREVER);
    cluster.run_for(20 * SECOND);
    cluster.world.operate(2, Operation::Rescue(0b11));
    cluster.world.hosts[2].disk.failing_until = cluster.world.now + 5 * SECOND;
    cluster.wait(20 * SECOND, "rescue", |_, world| world.hosts[2].voters().len() == 1);
    assert_eq!(cluster.world.hosts[2].disk.table.stored.health, ReplicaHealth::Rescued);
    cluster.wait(SECOND, "write", |_, world| {
        world.hosts[2].disk.record().is_some_and(|record| record.voters.len() == 1)
    });
    cluster.stop_for([2], CrashKind::Killed, 0);
    let waiter = cluster.request(2, "lock", DEFAULT_TTL);
    cluster.run_for(30 * SECOND);
    assert_eq!(
        (cluster.world.leader().is_some(), cluster.workload.clients[waiter].phase),
        (true, Phase::Waiting)
    );
}

/// Shows that the checks can fail: the voters restart with empty tables that claim to be intact.
#[test]
fn mutation_tables_lost_on_restart() {
    let invocation =
        Invocation { user: UserName::ROOT, due_ms: 0, within_ms: 1_000, force: false, retry: true };
    for (job, work, expected) in
        [(None, FOREVER, "overlaps"), (Some(invocation), 0, "has finished")]
    {
        let mut cluster = Cluster::new(options(1));
        for host in [HOLDER, WAITER] {
            let mut client = Client::new(&mut cluster.world, host, "lock", DEFAULT_TTL, work);
            client.job = job;
            cluster.workload.add(client);
            cluster.workload.run_for(&mut cluster.world, 3 * SECOND);
            // The holder's node stays down, so that the holder is not told of its loss.
            cluster.stop_for([host], CrashKind::Killed, FOREVER);
            cluster.stop_for(0..3, CrashKind::Killed, 0);
            (0..3).for_each(|voter| {
                cluster.world.hosts[voter].disk.table.stored = StoredTable::default();
            });
        }
        let violation = cluster.world.violation.expect("a checker should catch the lost tables");
        assert!(violation.detail.contains(expected), "{violation:?}");
    }
}
