//! Tests of the checkers. Each injected bug must be caught by the expected checker within a bounded
//! number of seeds, and the same seed must pass without the bug.

use crate::checkers::Violation;
use crate::mutator::Mutation;
use crate::options::{FaultKind, LinkQuality, MS, Options, SECOND};
use crate::run::run;

/// Maximum number of seeds to try for each mutation.
const MAX_SEEDS: u64 = 400;

/// Returns options for five voters with a 50 ms heartbeat, a 200 ms lease and only these faults.
fn cluster(seed: u64, kinds: &[FaultKind]) -> Options {
    let mut options = Options::draw(seed);
    options.voters = 5;
    options.observers = 0;
    options.open_membership = false;
    options.twin = None;
    options.has_key = false;
    options.ignored_rules = Vec::new();
    options.wrong_voters = None;
    options.ineligible = 0;
    options.first_start = false;
    options.heartbeat = 50 * MS;
    options.lease = 200 * MS;
    options.election_timeout = 200 * MS;
    options.probe_interval = 50 * MS;
    options.peer_timeout = 200 * MS;
    options.loop_lag = MS;
    options.fsync_max = MS;
    options.drift_ppm = 10_000;
    options.quality = LinkQuality::reliable(MS);
    options.start_spread = MS;
    options.fault_span = 40 * options.lease;
    options.fault_gap = options.lease;
    options.preemption = None;
    options.step_down_cooldown = 600 * SECOND;
    options.work_grace = 0;
    options.supervised_permille = 0;
    options.operates_after_healing = false;
    options.fault_kinds = kinds.to_vec();
    options
}

/// Asserts that the mutation violates one of `rules` for some seed.
fn assert_caught(
    mutation: Mutation,
    rules: &[&str],
    kinds: &[FaultKind],
    prepare: impl Fn(&mut Options),
) {
    let caught = (1..=MAX_SEEDS).find_map(|seed| {
        let mut options = cluster(seed, kinds);
        prepare(&mut options);
        let violation_with = |mutation| run(options.clone(), mutation, false).violation;
        let violation: Violation =
            violation_with(mutation).filter(|violation| rules.contains(&violation.rule))?;
        if let Some(violation) = violation_with(Mutation::None) {
            for line in run(options.clone(), Mutation::None, true).timeline {
                println!("{line}");
            }
            panic!(
                "seed {seed:#x} violates {} without the mutation: {}",
                violation.rule, violation.detail
            );
        }
        Some((seed, violation))
    });
    let (seed, violation) =
        caught.unwrap_or_else(|| panic!("{mutation:?} was not caught by {rules:?}"));
    println!("{mutation:?}: seed {seed:#x} violates {}: {}", violation.rule, violation.detail);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_forgotten_vote() {
    assert_caught(
        Mutation::ForgetsVote,
        &["I4"],
        &[FaultKind::Crash, FaultKind::Reboot, FaultKind::Cut],
        |options| {
            options.fault_gap = options.lease / 2;
        },
    );
}

/// The restarted voter can vote while a lease still depends on its promise.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_forgotten_promise() {
    assert_caught(Mutation::ForgetsPromise, &["I3"], &[FaultKind::Crash], |options| {
        options.fault_gap = options.lease / 4;
    });
}

/// A restarted container that is mistaken for a rebooted host votes while its lost promise is live.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_backdated_promise() {
    assert_caught(Mutation::BackdatesPromise, &["I3"], &[FaultKind::Container], |options| {
        options.fault_gap = options.lease / 4;
    });
}

/// A restored disk has lost votes, which the voter may cast again.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_missing_term_floor() {
    assert_caught(
        Mutation::IgnoresMinTerm,
        &["I4"],
        &[FaultKind::Restore, FaultKind::Crash],
        |options| {
            options.fault_gap = options.lease / 2;
        },
    );
}

/// The durable term decreases.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_rolled_back_record() {
    assert_caught(Mutation::RollsBackRecord, &["I4"], &[FaultKind::Crash, FaultKind::Cut], |_| {});
}

/// A vote is sent without being durable.
#[test]
fn mutation_dropped_write() {
    assert_caught(Mutation::DropsWrites, &["I4"], &[FaultKind::Crash, FaultKind::Cut], |_| {});
}

/// A lease measured from the arrival of a late reply outlasts the promises.
#[test]
fn mutation_lease_from_arrival_outlasts_promises() {
    assert_caught(Mutation::LeaseFromArrival, &["I3"], &[FaultKind::Cut, FaultKind::Pause], |_| {});
}

/// The same mutation as above must be caught by the lease checker when the promise checker is
/// disabled.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_lease_from_arrival_elects_two_leaders() {
    assert_caught(
        Mutation::LeaseFromArrival,
        &["I2"],
        &[FaultKind::Cut, FaultKind::Pause],
        |options| {
            options.ignored_rules = vec!["I3"];
        },
    );
}

/// With a quorum of two out of five, both sides of a partition elect a leader, even in the same
/// term.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_quorum_of_two() {
    for rule in ["I1", "I2", "I3"] {
        assert_caught(Mutation::QuorumOfTwo, &[rule], &[FaultKind::Cut], |options| {
            options.fault_gap = 4 * options.lease;
            options.ignored_rules = vec![
                "I1",
                "I2",
                "I3",
                "I4",
                "I5",
                "I6",
                "I7",
                "I8",
                "I9",
                "I10",
                "agreement",
                "replies",
            ];
            options.ignored_rules.retain(|other| *other != rule);
        });
    }
}

/// A minority can raise the term.
#[test]
fn mutation_forged_pre_votes() {
    assert_caught(Mutation::ForgedPreVotes, &["I6"], &[FaultKind::Cut], |_| {});
}

/// Promises are released while the lease still depends on them.
#[test]
fn mutation_forged_release() {
    assert_caught(Mutation::ForgedRelease, &["I3"], &[FaultKind::Cut], |_| {});
}

/// Promises expire before the lease does.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_excessive_clock_drift() {
    assert_caught(Mutation::FastClocks, &["I3"], &[FaultKind::Cut], |_| {});
    assert_caught(Mutation::FastClocks, &["I2"], &[FaultKind::Cut], |options| {
        options.ignored_rules = vec!["I3"];
    });
}

/// A twin whose messages are accepted casts votes of its own.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_twin_is_accepted() {
    let rules = ["I1", "I2", "I3", "I4", "I6"];
    assert_caught(
        Mutation::AcceptsTwin,
        &rules,
        &[FaultKind::Twin, FaultKind::Crash, FaultKind::Cut],
        |options| {
            options.twin = Some((options.seed % 5) as usize);
            options.fault_gap = options.lease / 2;
        },
    );
}

/// The status still reports leadership after a step-down.
#[test]
fn mutation_late_status() {
    assert_caught(Mutation::LateStatus, &["I10"], &[FaultKind::Trigger, FaultKind::Stop], |_| {});
}

/// The status still reports leadership after the lease has expired.
#[test]
fn mutation_status_outlasts_lease() {
    assert_caught(Mutation::OverstatesLease, &["I10"], &[FaultKind::Cut], |_| {});
}

#[test]
fn mutation_resurrected_member() {
    assert_caught(Mutation::Resurrects, &["resurrection"], &[FaultKind::Stop], |options| {
        options.fault_gap = 4 * options.lease;
    });
}

#[test]
fn mutation_undrained_outputs() {
    assert_caught(Mutation::NeverDrained, &["bounds"], &[FaultKind::Cut], |_| {});
}

/// A well-connected leader loses its lease.
#[test]
fn mutation_dropped_heartbeat_replies() {
    assert_caught(Mutation::DropsHeartbeatReplies, &["I7"], &[FaultKind::WallStep], |_| {});
}

/// A healed quorum never elects a leader.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_dropped_pre_vote_replies() {
    assert_caught(Mutation::DropsPreVoteReplies, &["I8"], &[FaultKind::Cut], |_| {});
}

/// Membership never converges after healing.
#[test]
fn mutation_dropped_membership_messages() {
    assert_caught(Mutation::MuteMember, &["agreement"], &[FaultKind::Cut], |options| {
        options.fault_span = 4 * options.lease;
    });
}

/// The decoder accepts bytes that no message encodes to.
#[test]
fn mutation_trailing_bytes_accepted() {
    assert_caught(Mutation::TrailingBytes, &["I12"], &[FaultKind::Cut], |options| {
        options.quality.corrupt = 20;
    });
}

/// The leader holds a lease in a term that it has released.
#[test]
fn mutation_leader_resumes_after_timeout_now() {
    assert_caught(Mutation::ResumesAfterTimeoutNow, &["I5"], &[FaultKind::Operator], |_| {});
}

#[test]
fn mutation_unlimited_preemption_rate() {
    assert_caught(Mutation::UnlimitedPreemptions, &["I9"], &[FaultKind::Operator], |options| {
        options.preemption = Some((options.lease, 100 * options.lease));
        options.step_down_cooldown = 0;
        options.fault_gap = 4 * options.lease;
        options.fault_span = 100 * options.lease;
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_no_preemption() {
    assert_caught(
        Mutation::NoPreemption,
        &["I9"],
        &[FaultKind::Crash, FaultKind::Cut],
        |options| {
            options.preemption = Some((options.lease, 4 * options.lease));
        },
    );
}

/// The previous leader's work overlaps with its successor's.
#[test]
fn mutation_ignores_work_stop() {
    assert_caught(Mutation::IgnoresWorkStop, &["I14"], &[FaultKind::Operator], |options| {
        options.work_grace = options.lease / 8;
    });
}

#[test]
fn mutation_work_keeps_running() {
    assert_caught(Mutation::WorkKeepsRunning, &["I11"], &[FaultKind::Operator], |options| {
        options.work_grace = options.lease / 8;
    });
}

#[test]
fn mutation_work_stops_late() {
    assert_caught(Mutation::WorkStopsLate, &["I11"], &[FaultKind::Cut], |options| {
        options.work_grace = options.lease / 8;
    });
}

/// The crash release ends a term whose lease is still valid.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_premature_crash_release() {
    assert_caught(Mutation::PrematureCrashRelease, &["I5"], &[FaultKind::Crash], |options| {
        options.supervised_permille = 1_000;
    });
    assert_caught(Mutation::PrematureCrashRelease, &["I3"], &[FaultKind::Crash], |options| {
        options.supervised_permille = 1_000;
        options.ignored_rules = vec!["I5"];
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_lost_or_false_operator_replies() {
    assert_caught(Mutation::LosesReplies, &["replies"], &[FaultKind::Operator], |_| {});
    assert_caught(Mutation::FalseSuccess, &["replies"], &[FaultKind::Operator], |_| {});
}
