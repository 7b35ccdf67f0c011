//! Shows that every safety rule is necessary: with the rule disabled, the model finds two leaders.

use crate::explorer::Explorer;
use crate::setup::{Mutation, Restart, Setup};

/// Finds and prints the shortest counterexample, and returns the violated invariant.
fn counterexample(setup: Setup) -> &'static str {
    let started_at = std::time::Instant::now();
    let mutation = setup.mutation.expect("the setup should have a mutation");
    let result = Explorer::new(setup).explore(usize::MAX);
    let Some((invariant, steps)) = result.violation else {
        panic!("{mutation:?} survives all {} states", result.states);
    };
    let (depth, took) = (result.depth, started_at.elapsed());
    println!(
        "{mutation:?} violates {invariant} in {depth} steps, {} states, {took:?}:",
        result.states
    );
    for step in &steps {
        println!("  {step:?}");
    }
    invariant
}

/// Three voters, two terms and two-tick leases.
fn two_terms() -> Setup {
    Setup::new(3, 2, 2)
}

fn three_terms() -> Setup {
    Setup::new(3, 3, 2)
}

fn same_boot() -> Setup {
    Setup { restarts: vec![Restart::Proven], ..two_terms().crashing(1) }
}

fn reboot() -> Setup {
    Setup { restarts: vec![Restart::Unproven], ..two_terms().crashing(1) }
}

/// Makes one voter request a longer lease than the others.
fn longer_lease(setup: Setup) -> Setup {
    Setup { lease: vec![3, 1, 1], ..setup }
}

fn slow_replies(setup: Setup) -> Setup {
    Setup { slow_replies: true, ..setup }
}

/// Five voters, two of which campaign. With symmetry reduction, the voters' names may change from
/// one step of the counterexample to the next.
fn five_voters(setup: Setup) -> Setup {
    let base = Setup::new(5, 2, 2).with_candidates(&[0, 1]);
    Setup { late_requests: false, crashes: 1, restarts: setup.restarts, ..base }
}

#[test]
fn mutation_no_abstention_after_restart() {
    counterexample(reboot().with_mutation(Mutation::NoAbstention));
}

#[test]
fn mutation_abstention_covers_only_own_lease() {
    counterexample(longer_lease(reboot()).with_mutation(Mutation::OwnLeaseAbstained));
}

#[test]
fn mutation_longest_lease_falls_during_a_longer_promise() {
    let mutation = Mutation::LongestLeaseIgnoresEarlierPromise;
    counterexample(Setup::reconfigured_follower().with_mutation(mutation));
}

#[test]
fn mutation_longest_lease_falls_before_the_promise_file_is_written() {
    let mutation = Mutation::LongestLeaseIgnoresPromiseFile;
    counterexample(Setup::reconfigured_follower().with_mutation(mutation));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_abstaining_voter_acknowledges_lower_terms() {
    let mutated = five_voters(reboot()).with_mutation(Mutation::AbstainerAcknowledgesLower);
    // A non-candidate crashes, and a candidate's lease rests on its forgotten vote.
    let invariant = counterexample(Setup {
        symmetric: true,
        may_crash: vec![2],
        campaigns_in_turn: true,
        ..mutated
    });
    assert_eq!(invariant, "I2");
}

#[test]
fn mutation_lease_from_reply_arrival() {
    counterexample(slow_replies(two_terms()).with_mutation(Mutation::LeaseFromArrival));
}

#[test]
fn mutation_lease_from_latest_send() {
    counterexample(slow_replies(two_terms()).with_mutation(Mutation::LeaseFromLastSend));
}

#[test]
fn mutation_leader_resumes_after_release() {
    counterexample(two_terms().with_mutation(Mutation::ResumeAfterRelease));
}

#[test]
fn mutation_late_votes_count_after_giving_up() {
    counterexample(slow_replies(two_terms()).with_mutation(Mutation::LateVotes));
}

#[test]
fn mutation_release_without_a_term() {
    counterexample(three_terms().with_mutation(Mutation::ReleaseWithoutTerm));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_release_after_a_failed_reelection() {
    counterexample(three_terms().with_mutation(Mutation::ReleaseAfterFailedReelection));
}

#[test]
fn mutation_release_from_a_copied_store() {
    counterexample(two_terms().with_mutation(Mutation::ReleaseFromCopiedStore));
}

#[test]
fn mutation_votes_that_ignore_promises() {
    counterexample(two_terms().with_mutation(Mutation::VoteIgnoresPromise));
}

#[test]
fn mutation_vote_without_a_promise() {
    counterexample(two_terms().with_mutation(Mutation::VoteWithoutPromise));
}

#[test]
fn mutation_voter_promises_its_own_lease() {
    counterexample(longer_lease(two_terms()).with_mutation(Mutation::OwnLeasePromised));
}

#[test]
fn mutation_promise_shortened() {
    counterexample(
        Setup { short_heartbeats: true, ..Setup::new(3, 2, 3) }
            .with_mutation(Mutation::ShortenedPromise),
    );
}

#[test]
fn mutation_acknowledgement_before_the_promise_file() {
    counterexample(same_boot().with_mutation(Mutation::ReplyBeforePromiseFile));
}

#[test]
fn mutation_vote_before_the_record() {
    counterexample(same_boot().with_mutation(Mutation::VoteBeforeRecord));
}

#[test]
fn mutation_no_drift_margin() {
    counterexample(two_terms().uneven().with_mutation(Mutation::NoDriftMargin));
}

#[test]
fn mutation_quorum_below_the_majority() {
    counterexample(two_terms().with_mutation(Mutation::SmallQuorum));
}

#[test]
fn mutation_heartbeat_overrides_promise() {
    counterexample(three_terms().with_mutation(Mutation::HeartbeatOverPromise));
}

#[test]
fn mutation_duplicate_name() {
    let setup = Setup { names: vec![0, 1, 2, 0], lease: vec![2; 4], ..two_terms() };
    counterexample(setup.with_mutation(Mutation::DuplicateName));
}
