//! Exhaustive model checking of the election, using the production safety core.
//!
//! Each voter is a real [`ringrift_proto::election::safety::Core`] with a model disk and clock. The
//! network may drop, duplicate, reorder and delay any message: a request, once sent, can be
//! delivered any number of times at any later point. Voters campaign in any higher term, give up
//! and resign whenever their core allows it. Liveness, priorities, round-trip times and pre-votes
//! are left to the simulator. I1 to I5 are checked after every step, and I4 includes that votes and
//! candidacies are durable before they are sent.
//!
//! The invariants, which the safety core's documentation also refers to, are:
//!
//! - I1: each term has at most one leader.
//! - I2: at most one process holds a valid lease at any time.
//! - I3: while a process leads, a quorum has promised to it or is abstaining.
//! - I4: terms never decrease, and a vote is durable before it is sent and never changes.
//! - I5: a leadership that has ended never resumes in the same term.
//!
//! Time advances in ticks of one second, far longer than a lease's guard interval. Clocks are
//! either exact or *uneven*. On each tick an uneven clock advances by one or two, which is the
//! worst drift allowed by a rho of one third. A three-tick promise may then expire after two ticks,
//! so the lease that rests on it must expire in less than two.
//!
//! There are two checkers:
//!
//! - [`explorer`] applies state-space reductions, described in its module, and runs to completion.
//!   Its largest configurations combine three voters, two terms, uneven clocks and one crash of any
//!   kind at any point.
//! - [`cluster`] runs on `stateright` with almost no reductions, and adds slow and failing writes.
//!   It cross-checks the explorer's reductions for one term.
//!
//! `MODEL_TERMS`, `MODEL_LEASE` (in ticks), `MODEL_CRASHES` and `MODEL_VOTERS` set the bounds of
//! the `custom_bounds` test. `MODEL_DEPTH` sets the search depth of the `stateright` tests with two
//! terms, where 0 means unbounded.
//!
//! These models have a fixed voter set. [`change`] covers voter changes and lost disks, and
//! [`locks`], [`anchor`], [`replication`] and [`recovery`] cover named locks.

#![cfg(test)]

mod anchor;
mod change;
mod cluster;
mod explorer;
mod local;
mod locks;
mod mutations;
mod packet;
mod recovery;
mod replication;
mod search;
mod seen;
mod setup;
mod state;
mod voter;

use std::time::Instant;

use cluster::Cluster;
use explorer::{Exploration, Explorer};
use setup::Setup;
use stateright::{Checker, Model};

/// Default search depth for `stateright` models that are too large to exhaust in seconds.
const DEPTH: usize = 8;

/// Explores the whole state space and asserts that the invariants hold.
fn exhaust(name: &str, setup: Setup) -> Exploration {
    let (started_at, lease) = (Instant::now(), setup.longest_lease());
    let result = Explorer::new(setup).explore(usize::MAX);
    println!(
        "{name}: {} states, depth {}, {:?}",
        result.states,
        result.depth,
        started_at.elapsed()
    );
    if let Some((invariant, steps)) = &result.violation {
        panic!("{name}: {invariant} is violated after {steps:#?}");
    }
    assert!(result.has_leader, "{name}: no leader was ever elected");
    assert!(result.leader_survived_tick || lease <= 2, "{name}: no leader survived a tick");
    result
}

/// Drops the requests of candidacies and leaderships that have ended.
fn no_late_requests(setup: Setup) -> Setup {
    Setup { late_requests: false, ..setup }
}

/// Uses two-tick leases, the shortest possible under drift. No leader survives a tick.
fn short_leases(setup: Setup) -> Setup {
    Setup { lease: vec![2; 3], ..setup }
}

/// Allows delayed replies, and lets candidates and leaders skip retransmissions.
fn unconstrained(setup: Setup) -> Setup {
    Setup { slow_replies: true, may_idle: true, ..setup }
}

fn two_terms() -> Setup {
    Setup::new(3, 2, 2)
}

fn three_terms() -> Setup {
    Setup::new(3, 3, 2)
}

/// Like [`exhaust`], and also asserts that some history has different leaders in the first two
/// terms.
fn exhaust_with_failover(name: &str, setup: Setup) {
    assert!(exhaust(name, setup).has_failover, "{name}: no leader was ever replaced");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_one_crash_drift() {
    exhaust_with_failover(
        "two terms, a crash, drift",
        no_late_requests(two_terms().uneven().crashing(1)),
    );
}

#[test]
#[ignore = "takes many minutes and gigabytes of memory"]
fn exhaustive_two_terms_one_crash_drift_late() {
    exhaust_with_failover("two terms, a crash, drift, late", two_terms().uneven().crashing(1));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_one_crash_drift_late_short() {
    exhaust_with_failover(
        "two terms, a crash, drift, late, short",
        short_leases(two_terms().uneven().crashing(1)),
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_one_crash_drift_free_short() {
    exhaust_with_failover(
        "two terms, a crash, drift, free, short",
        short_leases(no_late_requests(unconstrained(two_terms().uneven().crashing(1)))),
    );
}

#[test]
fn exhaustive_two_terms_drift() {
    exhaust_with_failover("two terms, drift", no_late_requests(two_terms().uneven()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_drift_late() {
    exhaust_with_failover("two terms, drift, late", two_terms().uneven());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_drift_late_free_short() {
    exhaust_with_failover(
        "two terms, drift, late, free, short",
        short_leases(unconstrained(two_terms().uneven())),
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_drift_long() {
    exhaust_with_failover(
        "two terms, drift, long",
        Setup { lease: vec![4; 3], ..no_late_requests(two_terms().uneven()) },
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_one_crash_drift_long() {
    exhaust_with_failover(
        "two terms, a crash, drift, long",
        Setup { lease: vec![4; 3], ..no_late_requests(two_terms().uneven().crashing(1)) },
    );
}

#[test]
fn exhaustive_two_terms_exact_clocks() {
    exhaust_with_failover("two terms", no_late_requests(two_terms()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_exact_clocks_late() {
    exhaust_with_failover("two terms, late", two_terms());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_one_crash_exact_clocks() {
    exhaust_with_failover("two terms, a crash", no_late_requests(two_terms().crashing(1)));
}

/// A leader alternates between requesting long and short promises.
#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_two_terms_leases_of_two_lengths() {
    let setup =
        Setup { short_heartbeats: true, lease: vec![3; 3], ..no_late_requests(two_terms()) };
    exhaust_with_failover("two terms, two lengths", setup);
}

#[test]
#[ignore = "takes minutes"]
fn exhaustive_two_terms_one_crash_leases_of_two_lengths() {
    let setup = Setup {
        short_heartbeats: true,
        lease: vec![3; 3],
        ..no_late_requests(two_terms().crashing(1))
    };
    exhaust_with_failover("two terms, a crash, two lengths", setup);
}

/// Like [`exhaust_with_failover`], and also asserts that some voter lowers its stored longest lease.
fn exhaust_with_different_leases(name: &str, setup: Setup) {
    let result = exhaust(name, setup);
    assert!(result.has_failover, "{name}: no leader was ever replaced");
    assert!(result.longest_lease_fell, "{name}: no stored longest lease ever fell");
}

#[test]
fn exhaustive_reconfigured_follower() {
    exhaust_with_different_leases("reconfigured follower", Setup::reconfigured_follower());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn exhaustive_reconfigured_follower_drift() {
    let setup = Setup { new_leases: vec![2], ..Setup::reconfigured_follower().uneven() };
    exhaust_with_different_leases("reconfigured follower, drift", setup);
}

/// The only voter with a long lease restarts with a short one, before or after it has led.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn exhaustive_reconfigured_leader() {
    let setup = Setup {
        lease: vec![2, 1, 1],
        new_leases: vec![1],
        may_crash: vec![0],
        ..no_late_requests(two_terms().with_candidates(&[0, 1]).crashing(1))
    };
    exhaust_with_different_leases("reconfigured leader", setup);
}

/// The first leader has a longer lease than the others, and any voter may crash.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn exhaustive_one_longer_lease() {
    let setup = Setup {
        lease: vec![3, 1, 1],
        short_heartbeats: true,
        campaigns_in_turn: true,
        ..no_late_requests(two_terms().with_candidates(&[0, 1]).crashing(1))
    };
    exhaust_with_different_leases("one longer lease", setup);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn exhaustive_three_terms_drift() {
    exhaust_with_failover("three terms, drift", no_late_requests(three_terms().uneven()));
}

#[test]
#[ignore = "takes its bounds from the environment"]
fn custom_bounds() {
    let env = |name: &str, default: u8| {
        let text = std::env::var(format!("MODEL_{name}")).ok();
        text.map_or(default, |text| text.parse().expect("a small number"))
    };
    let setup = Setup::new(env("VOTERS", 3), env("TERMS", 2).into(), env("LEASE", 3));
    let setup = Setup {
        late_requests: env("LATE", 1) > 0,
        slow_replies: env("FREE", 1) > 0,
        may_idle: env("FREE", 1) > 0,
        ..setup.crashing(env("CRASHES", 1))
    };
    let lease = setup.lease.clone();
    let drift = env("DRIFT", 1) > 0;
    exhaust("custom bounds", if drift { Setup { lease, ..setup.uneven() } } else { setup });
}

/// Checks the `stateright` model up to `depth`, or completely if `depth` is 0.
fn explore(name: &str, setup: Setup, depth: usize) {
    let started_at = Instant::now();
    let mut builder = Cluster { setup }.checker().threads(2);
    if depth > 0 {
        builder = builder.target_max_depth(depth);
    }
    let checker = builder.spawn_bfs().join();
    let (states, max_depth) = (checker.unique_state_count(), checker.max_depth());
    println!("{name}: {states} states, depth {max_depth}, {:?}", started_at.elapsed());
    for invariant in ["I1", "I2", "I3", "I4", "I5"] {
        if let Some(path) = checker.discovery(invariant) {
            let steps: Vec<String> =
                path.into_actions().iter().map(|action| format!("  {action:?}")).collect();
            panic!("{name}: {invariant} is violated after\n{}", steps.join("\n"));
        }
    }
    if depth == 0 {
        assert!(
            checker.discovery("a leader is elected").is_some(),
            "{name}: no leader was ever elected"
        );
    }
}

fn explore_bounded(name: &str, setup: Setup) {
    let depth = std::env::var("MODEL_DEPTH").ok().and_then(|depth| depth.parse().ok());
    explore(name, setup, depth.unwrap_or(DEPTH));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn stateright_one_term() {
    explore("one term", Setup::new(3, 1, 2), 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes without optimisation")]
fn stateright_one_term_one_crash() {
    explore("one term, a crash", Setup::new(3, 1, 2).crashing(1), 0);
}

#[test]
fn stateright_two_terms_drift() {
    explore_bounded("two terms, drift", two_terms().drifting(2));
}

#[test]
fn stateright_slow_writes_and_a_crash() {
    let setup = Setup { slow_writes: true, ..two_terms().crashing(1) };
    explore_bounded("two terms, slow writes, a crash", setup);
}

#[test]
fn stateright_failing_write() {
    let setup = Setup { slow_writes: true, write_failures: 1, ..two_terms() };
    explore_bounded("two terms, a write fails", setup);
}
