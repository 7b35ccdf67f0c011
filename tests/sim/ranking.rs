//! Tests that elections choose the highest-priority available voter.
//!
//! Each test runs five voters under many seeds, which vary the clock rates, link delays, write
//! latencies and the moment of the fault. Every seed must elect the expected voter as its first
//! leader. Host 0 is the highest-priority voter, host 1 the next, and so on.

use core::ops::Range;

use crate::host::CrashKind;
use crate::options::{MS, Nanos, Options, between};
use crate::scenarios::{FAILOVER_BOUND, LEASE, Sim};
use crate::world::Action;

const SEEDS: u64 = 100;
const VOTERS: usize = 5;

/// Starts each of `hosts` at a random time within the next `spread`.
fn start_within(sim: &mut Sim, hosts: Range<usize>, spread: Nanos) {
    for host in hosts {
        let at = sim.now + between(&mut sim.rng, 0, spread);
        sim.schedule_at(at, Action::Start { host });
    }
}

/// Asserts that the next leader is `expected`, and that it is elected within `limit`.
#[track_caller]
fn assert_elects(sim: &mut Sim, expected: usize, limit: Nanos) {
    sim.wait_until(limit, "a leader is elected", |world| world.leader().is_some());
    assert_eq!(sim.leader(), Some(expected), "seed {}", sim.options.seed);
}

/// Bootstraps a cluster and runs it to a random point of the heartbeat and probe cycles.
fn bootstrap(seed: u64) -> Sim {
    let mut sim = Sim::unstarted(Options { seed, first_start: true, ..Options::quiet(VOTERS) });
    start_within(&mut sim, 0..VOTERS, 80 * MS);
    assert_elects(&mut sim, 0, LEASE);
    let duration = between(&mut sim.rng, 4 * LEASE, 5 * LEASE);
    sim.assert_holds(duration, "host 0 leads", |world| world.leader() == Some(0));
    sim
}

/// Bootstrap waits for all voters, so the order in which they start does not matter. No promise can
/// exist yet, so it takes less than a lease.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn bootstrap_elects_highest_priority_voter() {
    for seed in 0..SEEDS {
        bootstrap(seed);
    }
}

/// All voters crash, and restart once every promise has expired: either simultaneously, or with the
/// highest-priority voter up to 20 ms behind the others.
///
/// The highest-priority voter is not guaranteed to win if it starts before a quorum is up. Its
/// first pre-votes are then lost, and their retransmission races with the campaign of the next
/// voter.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn full_restart_elects_highest_priority_voter() {
    for seed in 0..SEEDS {
        for spread in [0, 20 * MS] {
            let mut sim = bootstrap(seed);
            for host in 0..VOTERS {
                sim.crash(host, CrashKind::Killed);
            }
            sim.advance(2 * LEASE);
            start_within(&mut sim, 1..VOTERS, spread);
            sim.advance(spread);
            sim.start(0);
            assert_elects(&mut sim, 0, FAILOVER_BOUND);
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn failover_elects_next_voter_by_priority() {
    for seed in 0..SEEDS {
        let mut sim = bootstrap(seed);
        sim.crash(0, CrashKind::Killed);
        assert_elects(&mut sim, 1, FAILOVER_BOUND);
    }
}
