//! How long a failover takes with the daemon's default timings, whatever happened before.

use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_wire::{Addresses, Candidate, Outcome};

use super::client::{Client, Phase};
use super::cluster::{
    self, Cluster, DEFAULT_TTL, FOREVER, HOLDER, WAITER, fixed_ttl, invocation, status,
};
use crate::host::{CrashKind, duration};
use crate::inject::UNIX;
use crate::mutator::Mutation;
use crate::network::Topology;
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND, between};
use crate::world::World;

const SEEDS: core::ops::Range<u64> = 1..9;

/// The documented 3.7 s, less the time that a new holder takes to probe for its address.
const ADDRESS_TAKEOVER: Nanos = 3_600 * MS;

/// Two servers and a witness, and two observers.
pub(crate) fn options(seed: u64) -> Options {
    Options {
        shortest_lease: Some(700 * MS),
        lease: 10 * SECOND,
        heartbeat: 400 * MS,
        ineligible: 1,
        // Otherwise a slow clock would add its 1% to the times.
        drift_ppm: 500,
        ..cluster::options(seed)
    }
}

pub(super) fn address_holder() -> Candidate {
    let addresses = Addresses::new(&[[10, 0, 0, 100].into()]).expect("one address");
    Candidate { addresses, ..Candidate::default() }
}

impl Cluster {
    /// Subjects each voter to two cable pulls, pauses or reboots of 2 to 8 s.
    fn suffer_outages(&mut self) {
        for host in [0, 1, 2, 0, 1, 2] {
            let length = between(&mut self.world.rng, 2 * SECOND, 8 * SECOND);
            let mut recovery = 5 * SECOND;
            match self.world.rng.below(3) {
                0 => self.isolate(host),
                1 => self.world.pause(host, length),
                _ => {
                    self.stop_for([host], CrashKind::Reboot, length);
                    recovery = 12 * SECOND;
                }
            }
            self.run_for(length);
            self.reconnect();
            self.run_for(recovery);
        }
    }

    /// Gives `holder` an address that `waiter` waits for, and returns the waiting client.
    fn contend_for_address(&mut self, holder: usize, waiter: usize) -> usize {
        let clients = [holder, waiter].map(|host| {
            let client = self.request(host, "web", DEFAULT_TTL);
            self.workload.clients[client].candidate = Some(address_holder());
            let pause = between(&mut self.world.rng, SECOND, 2 * SECOND);
            self.run_for(pause);
            client
        });
        assert!(self.client(clients[0]).token().is_some());
        clients[1]
    }

    /// Cuts the power of `host`, and returns how long it takes `client` to get its lock.
    fn takeover_time(&mut self, host: usize, client: usize) -> Nanos {
        let lost_at = self.world.now;
        self.power_off([host]);
        self.wait_for_grant(client, 60 * SECOND);
        self.world.now - lost_at
    }

    /// Cuts the power of the leader, and returns how long it takes to replace it.
    fn election_time(&mut self) -> Nanos {
        let lost_at = self.world.now;
        self.power_off([self.leader()]);
        self.wait(30 * SECOND, "leader", |_, world| world.leader().is_some());
        self.world.now - lost_at
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn address_moves_in_constant_time_after_outages() {
    for (seed, is_leader) in SEEDS.flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut cluster = Cluster::new(options(seed));
        cluster.suffer_outages();
        let holder = if is_leader { cluster.leader() } else { 1 - cluster.leader() };
        let waiter = cluster.contend_for_address(holder, 1 - holder);
        assert_eq!(status(&cluster.world, cluster.leader()).locks[0].ttl, duration(3_400 * MS));
        let took = cluster.takeover_time(holder, waiter);
        assert!(took <= ADDRESS_TAKEOVER, "seed {seed}, leader: {is_leader}: {:?}", duration(took));
    }
}

#[test]
fn stalls_are_recorded_but_failures_and_handovers_are_not() {
    let mut cluster = Cluster::new(options(1));
    cluster.contend_for_address(HOLDER, WAITER);
    let stalls = |cluster: &Cluster, host| -> Vec<(bool, u64)> {
        let stalls = status(&cluster.world, host).stalls;
        stalls.iter().map(|stall| (stall.lock.is_some(), stall.length.as_secs())).collect()
    };
    let leader = cluster.leader();
    for (host, length) in [(HOLDER, SECOND), (HOLDER, 2_500 * MS), (leader, 4_100 * MS)] {
        cluster.world.pause(host, length);
        cluster.run_for(length + SECOND);
    }
    assert_eq!(stalls(&cluster, leader), [(false, 4)]);
    assert_eq!(stalls(&cluster, HOLDER)[0], (true, 2));

    cluster.run_for(60 * SECOND);
    let (leader, before) = (cluster.leader(), stalls(&cluster, HOLDER));
    cluster.release(0);
    cluster.isolate(leader);
    cluster.run_for(20 * SECOND);
    cluster.reconnect();
    cluster.run_for(5 * SECOND);
    assert_eq!([stalls(&cluster, leader), stalls(&cluster, HOLDER)], [Vec::new(), before]);
}

#[test]
fn long_memory_still_lengthens_the_ttl() {
    let mut cluster = Cluster::new(Options { lease_memory: LeaseMemory::Long, ..options(1) });
    cluster.run_for(5 * SECOND);
    cluster.world.pause(2, 3 * SECOND);
    cluster.run_for(120 * SECOND);
    cluster.contend_for_address(0, 1);
    let status = status(&cluster.world, cluster.leader());
    assert_eq!(
        [status.election.lease_length, status.locks[0].ttl],
        [5_000 * MS, 7_500 * MS].map(duration)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn leader_is_replaced_promptly_after_outages() {
    for (seed, (calm, limit)) in
        SEEDS.flat_map(|seed| [(seed, (SECOND, 3_000 * MS)), (seed, (60 * SECOND, 800 * MS))])
    {
        let mut cluster = Cluster::new(options(seed));
        for outage in [2, 4, 7] {
            cluster.run_for(5 * SECOND);
            cluster.world.network.set_topology(&Topology::Split((0..5).collect()));
            cluster.run_for(outage * SECOND);
            cluster.reconnect();
            cluster.wait(10 * SECOND, "leader", |_, world| world.leader().is_some());
        }
        cluster.run_for(calm);
        let took = cluster.election_time();
        assert!(took <= limit, "seed {seed}: {:?} after {:?}", duration(took), duration(calm));
    }
}

/// Runs the loss of the first host, which leads and holds an address.
fn lose_leading_holder(prepare: impl FnOnce(&mut Cluster)) -> Nanos {
    let mut cluster = Cluster::start(World::new(options(1), Mutation::None, false));
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.leader(), 0);
    let waiter = cluster.contend_for_address(0, 1);
    prepare(&mut cluster);
    cluster.takeover_time(0, waiter)
}

#[test]
fn ttl_runs_on_through_an_election() {
    assert!(lose_leading_holder(|_| {}) <= ADDRESS_TAKEOVER);
}

#[test]
fn ttl_starts_over_if_a_voter_has_restarted_since_its_promise() {
    let took = lose_leading_holder(|cluster| {
        cluster.stop_for([2], CrashKind::Killed, 100 * MS);
    });
    assert!(took > 4 * SECOND, "{:?}", duration(took));
}

#[test]
fn election_waits_for_a_voter_that_has_just_booted() {
    let took = lose_leading_holder(|cluster| {
        cluster.stop_for([2], CrashKind::Reboot, 0);
        cluster.run_for(2 * SECOND);
    });
    // The simulated voters assume 10 s, because they have no grace period for leader work.
    assert!((7 * SECOND..=8_200 * MS).contains(&took), "{:?}", duration(took));
}

#[test]
fn total_outage_costs_an_abstention_and_a_ttl() {
    let mut cluster = Cluster::new(options(1));
    cluster.contend_for_address(0, 1);
    cluster.stop_for(0..3, CrashKind::Reboot, 0);
    let (started_at, client) = (cluster.world.now, cluster.request(WAITER, "web", DEFAULT_TTL));
    cluster.wait_for_grant(client, 10 * SECOND + ADDRESS_TAKEOVER + 300 * MS);
    assert!(cluster.world.now > started_at + 13 * SECOND);
}

#[test]
fn mutation_overstates_promise_age() {
    let world = World::new(options(1), Mutation::OverstatesPromiseAge, false);
    let mut cluster = Cluster::start(world);
    cluster.contend_for_address(0, WAITER);
    // The successor misses the last heartbeats, so that the witness's report decides.
    cluster.world.network.set_topology(&Topology::Links(vec![(0, 1)]));
    cluster.run_for(2 * SECOND);
    cluster.isolate(0);
    cluster.workload.run_for(&mut cluster.world, 10 * SECOND);
    let violation = cluster.world.violation.expect("the mutation should be caught");
    assert!(violation.detail.contains("before the deadline"), "{violation:?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn election_adds_at_most_five_seconds_to_a_long_ttl() {
    for silence in (500..15_000).step_by(700).map(|ms| ms * MS) {
        let mut cluster = Cluster::contended(options(1), DEFAULT_TTL);
        cluster.power_off([HOLDER]);
        cluster.run_for(silence);
        let took = silence + cluster.takeover_time(cluster.leader(), 1);
        assert!(
            took <= 20 * SECOND,
            "{:?} with an election after {:?}",
            duration(took),
            duration(silence)
        );
    }
}

#[test]
fn job_that_finishes_without_a_quorum_runs_once() {
    let mut cluster = Cluster::new(options(1));
    let [first, second] = [(HOLDER, 2 * SECOND), (WAITER, FOREVER)].map(|(host, work)| {
        let mut client = Client::new(&mut cluster.world, host, "job", fixed_ttl(4 * SECOND), work);
        client.job = Some(invocation(UNIX * 1_000));
        let client = cluster.workload.add(client);
        cluster.run_for(500 * MS);
        client
    });
    cluster.world.network.set_topology(&Topology::Split((0..5).collect()));
    cluster.run_for(30 * SECOND);
    // The machine that waits for the job reaches the new leader first.
    cluster.isolate(HOLDER);
    cluster.wait(10 * SECOND, "leader", |_, world| world.leader().is_some());
    cluster.run_for(SECOND);
    cluster.reconnect();
    cluster.run_for(10 * SECOND);
    let phases = [first, second].map(|client| cluster.client(client).phase);
    assert_eq!(phases, [Phase::Released(Outcome::Finished), Phase::Skipped]);
}

/// Membership still reaches the waiter through the other nodes.
#[test]
fn plain_lock_skips_a_waiter_that_cannot_hear_the_leader() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(options(seed));
        cluster.acquire(HOLDER, "lock", DEFAULT_TTL, 20 * SECOND);
        cluster.request(WAITER, "lock", DEFAULT_TTL);
        cluster.run_for(2 * SECOND);
        let next = cluster.request(2, "lock", DEFAULT_TTL);
        let leader = cluster.leader();
        cluster.world.network.link(leader, WAITER, false);
        cluster.run_for(10 * SECOND);
        cluster.release(0);
        cluster.wait_for_grant(next, SECOND);
    }
}

#[test]
fn wait_for_a_new_leaders_table_does_not_shorten_a_grant() {
    let quality = LinkQuality { delay_min: 490 * MS, ..LinkQuality::reliable(500 * MS) };
    let mut cluster = Cluster::new(Options { quality, shortest_lease: None, ..options(1) });
    let client = cluster.request(cluster.leader(), "lock", fixed_ttl(10 * SECOND));
    cluster.wait_for_grant(client, 20 * SECOND);
    cluster.run_for(10 * MS);
    let left = cluster.client(client).min_time_left;
    assert!(left >= duration(9_800 * MS), "{left:?}");
}
