//! I14: once a stop of the work has been reported as done, every leader has it, until a leader
//! proposes to start the work.

use ringrift_proto::election::safety::WorkProposal;

use super::{
    ABC, Action, ChangeModel, Mutation, STOP, Step, assert_violation, explore, explore_bounded,
    with_leader,
};

/// `a` leads in term 1, and is re-elected by `b` with a stop that it alone has.
fn stop_is_published(processes: u8, mutation: Option<Mutation>) -> ChangeModel {
    let mut model = ChangeModel { mutation, max_term: 3, ..with_leader(processes, ABC) };
    model = model.after([Action::Propose(0, WorkProposal::Stop(STOP))]).elected(0, &[1]);
    model.script.push(Step::Lose(2));
    model.changing(&[])
}

/// `b` has stored the stop too, and `c` has missed it.
fn stop_is_stored(processes: u8, mutation: Option<Mutation>) -> ChangeModel {
    stop_is_published(processes, mutation).heartbeating(0, &[1])
}

/// Lets the lease and all promises expire.
fn leader_is_lost(model: ChangeModel) -> ChangeModel {
    model.after([Action::Tick, Action::Tick])
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn stop_survives_elections_and_reboots() {
    explore_bounded("a stop that is being stored", stop_is_published(3, None));
    let model = ChangeModel { max_term: 4, ..stop_is_stored(3, None) };
    explore_bounded("a stop, and reboots", leader_is_lost(model).rebooting(&[1]).wiping(&[0]));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn stop_survives_voter_changes() {
    let model = stop_is_stored(4, None).changing(&[1, 3]).with_candidates(&[2]);
    explore_bounded("a stop, and voter changes", model);
}

/// Only `a` has the start, so it may or may not take effect. `b` is then elected, and reports the stop
/// again once a majority has stored it in the new term.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn unstored_start_does_not_outlive_a_later_stop() {
    let model = |mutation| {
        let model = ChangeModel { max_term: 5, ..stop_is_stored(3, mutation) };
        let model = model.after([Action::Propose(0, WorkProposal::Start)]).elected(0, &[1]);
        let mut model = leader_is_lost(model);
        model.script.extend([0, 1, 2].map(Step::Lose));
        ChangeModel { may_stop_work: vec![1], ..model.elected(1, &[2]).with_candidates(&[0]) }
    };
    explore_bounded("a start that is not stored", model(None));

    let mutated = model(Some(Mutation::StopReportedEarly)).after([Action::Stop(1)]);
    assert_violation("a stop that is reported again too early", mutated, 8);
}

#[test]
fn mutation_stop_is_reported_before_it_is_stored() {
    let model = |mutation| leader_is_lost(stop_is_published(3, mutation)).with_candidates(&[1]);
    explore("a stop that only the leader has", model(None), 6);
    assert_violation("a stop that is reported early", model(Some(Mutation::StopReportedEarly)), 6);
}

#[test]
fn mutation_follower_drops_the_stop() {
    let model = |mutation| leader_is_lost(stop_is_stored(3, mutation)).with_candidates(&[1]);
    explore("a follower with the stop", model(None), 6);
    assert_violation("a follower that drops the stop", model(Some(Mutation::StopDropped)), 6);
}

#[test]
fn mutation_candidate_without_the_stop_is_elected() {
    let model = |mutation| {
        let model = leader_is_lost(stop_is_stored(3, mutation)).with_candidates(&[2]);
        model.after([Action::Campaign(2), Action::Campaign(2)])
    };
    explore("a candidate that has missed the stop", model(None), 6);
    assert_violation(
        "a vote for a set without the stop",
        model(Some(Mutation::VotesForOlderSets)),
        6,
    );
}
