//! Healthy work under lasting latency, for a range of leases and TTLs. The limits that these tests
//! assert are those of docs/failover.md.

use ringrift_proto::locks::LockStatus;
use ringrift_wire::Ttl;

use super::STEP;
use super::client::Phase;
use super::cluster::{Cluster, DEFAULT_TTL, HOLDER, fixed_ttl, status};
use super::failover::{address_holder, options};
use crate::host::duration;
use crate::mutator::Mutation;
use crate::options::{MS, Nanos, Options, SECOND};
use crate::world::World;

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const WITNESS: usize = 2;

/// The address helper sets a kernel lifetime only if this much of a grant is left.
const USABLE_GRANT: Nanos = 2_260 * MS;

/// How long before its deadline the kernel may remove an address.
const ADDRESS_MARGIN: Nanos = 1_370 * MS;

/// The time in which a queue fills.
const RAMP: Nanos = 5 * SECOND;

/// The longest gap after a sudden delay on every link, which also costs an election over those links.
const MAX_GAP_WITH_ELECTION: Nanos = 11 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Work {
    Address,
    /// A command, which gets SIGTERM when this much of its grant is left.
    Command(Nanos),
}

/// A holder that acquires its lock again whenever it has lost it.
struct Trial {
    cluster: Cluster,
    client: usize,
    work: Work,
    /// When the work is interrupted, unless a renewal arrives.
    works_until: Nanos,
}

impl Trial {
    fn start(world: World, host: usize, work: Work, ttl: Ttl) -> Self {
        let mut cluster = Cluster::start(world);
        // Let the nodes measure their distances first.
        cluster.run_for(20 * SECOND);
        assert_eq!(cluster.leader(), LEADER);
        let mut trial = Self { cluster, client: 0, work, works_until: 0 };
        trial.acquire(host, ttl);
        trial.downtime_within(3 * SECOND);
        trial
    }

    fn with_default_address(host: usize) -> Self {
        Self::start(world(None), host, Work::Address, DEFAULT_TTL)
    }

    fn acquire(&mut self, host: usize, ttl: Ttl) {
        self.client = self.cluster.request(host, "web", ttl);
        if matches!(self.work, Work::Address) {
            self.cluster.workload.clients[self.client].candidate = Some(address_holder());
        }
    }

    /// Runs for `length`, and returns for how long the work was interrupted.
    fn downtime_within(&mut self, length: Nanos) -> Nanos {
        let mut downtime = 0;
        for _ in 0..length / STEP {
            self.cluster.run_for(STEP);
            let (now, client) = (self.cluster.world.now, self.cluster.client(self.client));
            match (client.deadline(&self.cluster.world), self.work) {
                (None, _) => self.works_until = 0,
                (Some(deadline), Work::Command(grace)) => self.works_until = deadline - grace,
                (Some(deadline), Work::Address) if deadline >= now + USABLE_GRANT => {
                    self.works_until = deadline - ADDRESS_MARGIN;
                }
                (Some(_), Work::Address) => {}
            }
            if matches!(client.phase, Phase::Released(_)) {
                self.acquire(client.host, client.ttl);
            }
            if now >= self.works_until {
                downtime += STEP;
            }
        }
        downtime
    }

    /// Raises the round trip of `hosts` over the time `ramp`. Returns the downtime of the first 15 s.
    fn congest(&mut self, hosts: &[usize], round_trip: Nanos, ramp: Nanos) -> Nanos {
        let mut downtime = 0;
        for step in 1..=10 {
            for &host in hosts {
                self.cluster.world.network.set_congestion(host, round_trip * step / 10);
            }
            downtime += self.downtime_within(ramp / 10);
        }
        downtime + self.downtime_within(15 * SECOND - ramp)
    }

    fn held(&self) -> LockStatus {
        status(&self.cluster.world, self.cluster.leader()).locks.remove(0)
    }

    /// Returns the TTL and the bound in milliseconds, which determine the failover time.
    fn ttl_and_bound(&self) -> (u128, u32) {
        let held = self.held();
        (held.ttl.as_millis(), held.grant.bound_ms)
    }
}

/// Returns a world with a fixed lease, or else with the automatic one.
fn world(lease: Option<Nanos>) -> World {
    let mut options = Options { drift_ppm: 10_000, ..options(1) };
    if let Some(lease) = lease {
        options = Options { lease, shortest_lease: None, heartbeat: lease / 5, ..options };
    }
    World::new(options, Mutation::None, false)
}

/// Each holder, and the hosts whose links are congested.
const PLACEMENTS: [(usize, &[usize]); 6] = [
    (FOLLOWER, &[LEADER]),
    (FOLLOWER, &[FOLLOWER]),
    (HOLDER, &[LEADER]),
    (HOLDER, &[HOLDER]),
    (LEADER, &[LEADER]),
    (FOLLOWER, &[LEADER, FOLLOWER, WITNESS]),
];

/// Returns the round trips to try, up to `limit`. Only an optimized build tries them all.
fn round_trips(limit: Nanos) -> Vec<Nanos> {
    let twelfths: &[u64] = if cfg!(debug_assertions) { &[12] } else { &[1, 3, 5, 7, 9, 12] };
    twelfths.iter().map(|twelfths| limit * twelfths / 12).collect()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn default_address_stays_up_under_congestion() {
    for (holder, slow) in PLACEMENTS {
        let max_step_gap = if slow.len() == 1 { 3 * SECOND } else { MAX_GAP_WITH_ELECTION };
        for round_trip in round_trips(1_200 * MS) {
            for (ramp, max_gap) in [(0, max_step_gap), (RAMP, 100 * MS)] {
                let case = format!(
                    "holder {holder}, {:?} on {slow:?} within {:?}",
                    duration(round_trip),
                    duration(ramp)
                );
                let mut trial = Trial::with_default_address(holder);
                let calm = trial.ttl_and_bound();
                let gap = trial.congest(slow, round_trip, ramp);
                assert!(gap <= max_gap, "{case}: down for {:?}", duration(gap));
                assert_eq!(trial.downtime_within(45 * SECOND), 0, "{case}");
                assert!(trial.held().ttl <= duration(5 * SECOND), "{case}");

                assert_eq!(
                    trial.congest(slow, 0, 0) + trial.downtime_within(45 * SECOND),
                    0,
                    "{case}"
                );
                assert_eq!(trial.ttl_and_bound(), calm, "{case}");
            }
        }
    }
}

/// The gap depends on the timing of that election, so a single seed says little about it.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn sudden_congestion_of_every_link_often_costs_less_than_six_seconds() {
    let mut gaps = Vec::new();
    for seed in 1..=100 {
        let options = Options { drift_ppm: 10_000, ..options(seed) };
        let world = World::new(options, Mutation::None, false);
        let mut trial = Trial::start(world, FOLLOWER, Work::Address, DEFAULT_TTL);
        let gap = trial.congest(&[LEADER, FOLLOWER, WITNESS], 1_200 * MS, 0);
        assert!(gap <= MAX_GAP_WITH_ELECTION, "seed {seed}: down for {:?}", duration(gap));
        gaps.push(gap);
    }

    let short_gaps = gaps.iter().filter(|&&gap| gap <= 6 * SECOND).count();
    assert!(short_gaps > 40, "{gaps:?}");
}

/// Late acks look like the loss of many members, to which only a larger cluster reacts with a roll call.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn default_address_stays_up_under_congestion_among_many_members() {
    for (holder, slow) in PLACEMENTS {
        for round_trip in [500 * MS, 1_000 * MS] {
            let options = Options { observers: 9, drift_ppm: 10_000, ..options(1) };
            let world = World::new(options, Mutation::None, false);
            let mut trial = Trial::start(world, holder, Work::Address, DEFAULT_TTL);
            let case = format!("holder {holder}, {:?} on {slow:?}", duration(round_trip));
            let gap = trial.congest(slow, round_trip, RAMP);
            assert!(gap <= 100 * MS, "{case}: down for {:?}", duration(gap));
            assert_eq!(trial.downtime_within(45 * SECOND), 0, "{case}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn heavy_and_lasting_congestion_raises_the_ttl_to_six_seconds() {
    let mut trial = Trial::with_default_address(FOLLOWER);
    trial.congest(&[LEADER], 2 * SECOND, 3 * RAMP);
    // The TTL follows the end of the ramp by three round trips.
    trial.downtime_within(6 * SECOND);
    assert_eq!(trial.downtime_within(700 * SECOND), 0);
    assert_eq!(trial.held().ttl, duration(6 * SECOND));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn work_is_not_interrupted_within_the_documented_limits() {
    let works = [
        (Work::Address, DEFAULT_TTL),
        (Work::Address, fixed_ttl(3 * SECOND)),
        (Work::Address, fixed_ttl(5 * SECOND)),
        (Work::Command(2_100 * MS), DEFAULT_TTL),
        (Work::Command(600 * MS), fixed_ttl(2 * SECOND)),
        (Work::Command(850 * MS), fixed_ttl(3 * SECOND)),
        (Work::Command(1_350 * MS), fixed_ttl(5 * SECOND)),
    ];
    for lease in [None, Some(2 * SECOND), Some(10 * SECOND), Some(30 * SECOND)] {
        for (work, ttl) in works {
            let limit = match ttl {
                Ttl::Fixed { ms } => u64::from(ms) * MS / 5,
                Ttl::Auto { .. } => SECOND,
            };
            for round_trip in round_trips(limit) {
                for slow in [LEADER, FOLLOWER] {
                    let mut trial = Trial::start(world(lease), FOLLOWER, work, ttl);
                    let downtime = trial.congest(&[slow], round_trip, RAMP)
                        + trial.downtime_within(30 * SECOND);
                    let (lease, round_trip) = (lease.map(duration), duration(round_trip));
                    assert_eq!(
                        downtime, 0,
                        "{work:?}, {ttl:?}, lease {lease:?}, {round_trip:?} on host {slow}"
                    );
                }
            }
        }
    }
}

#[test]
fn outages_pauses_and_a_slow_witness_raise_nothing() {
    let mut trial = Trial::with_default_address(FOLLOWER);
    let calm = trial.ttl_and_bound();
    for length in [400 * MS, 900 * MS, 1_500 * MS] {
        for host in [WITNESS, FOLLOWER, LEADER] {
            trial.cluster.world.pause(host, length);
            trial.downtime_within(length + 2 * SECOND);
            assert_eq!(trial.ttl_and_bound(), calm, "after a pause of host {host}");

            trial.cluster.isolate(host);
            trial.downtime_within(length);
            trial.cluster.reconnect();
            trial.downtime_within(2 * SECOND);
            assert_eq!(trial.ttl_and_bound(), calm, "after an outage of host {host}");
        }
    }
    assert_eq!(trial.congest(&[WITNESS], 1_200 * MS, 0), 0);
    assert_eq!(trial.ttl_and_bound(), calm);
}

fn is_reported_as_lapsing(trial: &Trial) -> bool {
    let table = status(&trial.cluster.world, trial.cluster.leader()).lock_table;
    let service = table.expect("the table should be recovered").services.remove(0);
    service.candidates[0].candidate.addresses.are_lapsing()
}

#[test]
fn lasting_lapse_is_reported_until_the_address_returns() {
    let mut trial = Trial::start(world(None), HOLDER, Work::Address, fixed_ttl(3 * SECOND));
    assert!(trial.congest(&[HOLDER], SECOND, 0) > 10 * SECOND);
    assert!(is_reported_as_lapsing(&trial));
    trial.congest(&[HOLDER], 0, 0);
    assert!(!is_reported_as_lapsing(&trial));
}

#[test]
fn third_lapse_within_a_minute_is_reported() {
    let mut trial = Trial::with_default_address(HOLDER);
    for _ in 0..3 {
        assert!(!is_reported_as_lapsing(&trial));
        trial.cluster.world.pause(HOLDER, 2_500 * MS);
        assert!(trial.downtime_within(5 * SECOND) > 0);
    }
    assert!(is_reported_as_lapsing(&trial));
    trial.downtime_within(60 * SECOND);
    assert!(!is_reported_as_lapsing(&trial));
}

#[test]
fn ttl_that_congestion_has_raised_does_not_erase_stalls() {
    let mut trial = Trial::with_default_address(HOLDER);
    trial.cluster.world.pause(HOLDER, 2_500 * MS);
    trial.downtime_within(5 * SECOND);
    trial.congest(&[HOLDER], SECOND, RAMP);
    assert_eq!(status(&trial.cluster.world, HOLDER).stalls.len(), 1);
}
