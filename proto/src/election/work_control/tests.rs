//! Tests of the `work` commands, under virtual time.

use ringrift_wire::Message;

use super::super::test_network::{INTERVAL, LEASE, TestNetwork, id};
use super::super::{Command, Fact, Input, PeerHealth};
use super::*;

const GRACE: Duration = Duration::from_secs(15);

/// Returns a cluster in which `a` leads and runs its work.
fn working() -> TestNetwork {
    TestNetwork::with_leader(&["a", "b", "c"], |params| {
        params.work_grace = Duration::from_millis(500);
        params.planned_grace = GRACE;
    })
}

fn command(net: &mut TestNetwork, name: &str, command_id: u64, command: Command) {
    net.with(id(name), |node, now| node.command(now, command_id, command));
    net.run(INTERVAL);
}

fn restart(net: &mut TestNetwork, command_id: u64) {
    command(net, "a", command_id, Command::Work(WorkOperation::Restart));
}

/// Reports that the work has ended, in response to the latest request.
fn end_work(net: &mut TestNetwork) {
    let &(_, name, term, _) = net.end_work_requests.last().unwrap();
    net.with(name, |node, now| node.report(now, Fact::WorkEnded { term }));
    net.run(INTERVAL);
}

fn runs(net: &TestNetwork) -> Vec<(&str, u64)> {
    net.work_starts.iter().map(|(_, node, term)| (node.as_str(), *term)).collect()
}

fn done(term: u64) -> Reply {
    Reply::Done { leader: Some(id("a")), term, note: None }
}

#[test]
fn restart_starts_a_run_in_a_new_term_once_the_old_one_has_ended() {
    let mut net = working();
    let term = net.term();
    restart(&mut net, 1);
    assert_eq!(*net.reply(1), done(term + 1));

    let &(at, _, _, by) = net.end_work_requests.last().unwrap();
    assert_eq!(by.since(at), GRACE);
    net.run(LEASE * 2);
    assert_eq!(runs(&net), [("a", term)]);

    end_work(&mut net);
    assert_eq!(runs(&net), [("a", term), ("a", term + 1)]);
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term + 1));
}

#[test]
fn second_restart_replaces_a_run_that_has_not_begun() {
    let mut net = working();
    let term = net.term();
    restart(&mut net, 1);
    restart(&mut net, 2);
    assert_eq!(*net.reply(2), done(term + 2));

    end_work(&mut net);
    assert_eq!(runs(&net), [("a", term), ("a", term + 2)]);
    assert_eq!(net.end_work_requests.len(), 1);
}

#[test]
fn next_run_waits_for_the_outcome_of_a_second_restart() {
    for vote_delay in [INTERVAL, STEP_TIMEOUT] {
        let mut net = working();
        let term = net.term();
        restart(&mut net, 1);
        net.drop_if = |_, _, message| matches!(message, Message::VoteRequest(_));
        restart(&mut net, 2);
        end_work(&mut net);
        assert_eq!(runs(&net), [("a", term)]);

        net.run(vote_delay);
        net.drop_if = |_, _, _| false;
        net.run(LEASE);
        let (reply, run_term) = if vote_delay < STEP_TIMEOUT {
            (done(net.term()), net.term())
        } else {
            (Reply::Refused(Refused::NotReelected), term + 1)
        };
        assert_eq!(*net.reply(2), reply);
        assert_eq!(runs(&net), [("a", term), ("a", run_term)]);
    }
}

#[test]
fn other_reelections_leave_the_work_alone() {
    let mut net = working();
    let term = net.term();
    net.with(id("a"), |node, now| node.raise_term(now));
    net.run(LEASE);
    assert_eq!(net.term(), term + 1);
    assert_eq!((runs(&net), net.end_work_requests.len()), (vec![("a", term)], 0));
}

#[test]
fn step_down_during_a_restart_waits_for_the_old_run() {
    let mut net = working();
    let term = net.term();
    restart(&mut net, 1);
    command(&mut net, "a", 2, Command::StepDown);
    net.run(LEASE);
    assert_eq!((net.leader(), runs(&net)), (Some(id("a")), vec![("a", term)]));

    restart(&mut net, 3);
    assert_eq!(*net.reply(3), Reply::Refused(Refused::Resigning));
    end_work(&mut net);
    assert_eq!(runs(&net), [("a", term), ("b", term + 2)]);
}

#[test]
fn restart_without_votes_changes_nothing_even_later() {
    let mut net = working();
    let term = net.term();
    net.drop_if = |_, _, message| matches!(message, Message::VoteRequest(_));
    restart(&mut net, 1);
    stop(&mut net, "a", 2);
    assert_eq!(*net.reply(2), Reply::Refused(Refused::WorkCommandInProgress));
    net.run(STEP_TIMEOUT);
    assert_eq!(*net.reply(1), Reply::Refused(Refused::NotReelected));

    net.drop_if = |_, _, _| false;
    net.run(LEASE);
    assert_eq!((runs(&net), net.end_work_requests.len()), (vec![("a", term)], 0));
}

#[test]
fn leader_gives_up_if_the_old_run_does_not_end() {
    let mut net = working();
    restart(&mut net, 1);
    net.run(GRACE + STUCK_AFTER + INTERVAL);
    end_work(&mut net);

    assert_eq!(net.leader(), Some(id("b")));
    let has_failed =
        |event: &Event| matches!(event, Event::LeadershipLost { cause: LossCause::WorkFailed, .. });
    assert!(net.events.iter().any(|(_, _, event)| has_failed(event)));
}

#[test]
fn restart_needs_a_leader_with_work() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    let term = net.term();
    restart(&mut net, 1);
    assert_eq!(*net.reply(1), Reply::Refused(Refused::NoWork { leader: id("a") }));
    command(&mut net, "b", 2, Command::Work(WorkOperation::Restart));
    assert_eq!(*net.reply(2), Reply::NotLeader { leader: Some(id("a")) });
    assert_eq!((net.term(), runs(&net)), (term, vec![]));
}

/// The alert for too many elections is based on this count.
#[test]
fn restart_is_recorded_but_not_counted_as_an_election() {
    let mut net = working();
    let counts = |net: &TestNetwork| -> Vec<u64> {
        net.nodes.values().map(|node| node.status(net.now).counters.elections).collect()
    };
    let before = counts(&net);
    restart(&mut net, 1);
    assert_eq!(counts(&net), before);

    let history = net.nodes[&id("a")].status(net.now).history;
    assert!(history.iter().any(|election| election.cause.code == "work_restart"), "{history:?}");

    end_work(&mut net);
    command(&mut net, "a", 2, Command::StepDown);
    end_work(&mut net);
    assert_eq!(counts(&net), before.iter().map(|count| count + 1).collect::<Vec<_>>());
}

const STOP: WorkStop = WorkStop { since_unix: 100, overdue_unix: 200 };

fn stop(net: &mut TestNetwork, name: &str, command_id: u64) {
    command(net, name, command_id, Command::Work(WorkOperation::Stop(STOP)));
}

fn is_answered(net: &TestNetwork, command_id: u64) -> bool {
    net.replies.iter().any(|&(_, _, id, _)| id == command_id)
}

#[test]
fn stop_outlasts_failovers_and_a_voter_that_has_missed_it() {
    let mut net = working();
    let term = net.term();
    net.kill("b");
    stop(&mut net, "a", 1);
    assert!(!is_answered(&net, 1), "the run has not ended");
    end_work(&mut net);
    assert_eq!(*net.reply(1), done(term + 1));

    restart(&mut net, 2);
    assert_eq!(*net.reply(2), Reply::Refused(Refused::WorkStopped));
    net.kill("a");
    net.start("b");
    net.run(LEASE * 8);
    let leader = net.leader().expect("b and c are a majority");
    assert_eq!(runs(&net), [("a", term)]);

    command(&mut net, leader.as_str(), 3, Command::Work(WorkOperation::Start));
    assert_eq!(runs(&net), [("a", term), (leader.as_str(), net.term())]);
    assert_eq!(*net.reply(3), Reply::Done { leader: Some(leader), term: net.term(), note: None });
}

#[test]
fn stop_that_no_majority_stores_is_not_reported_as_done() {
    let mut net = working();
    net.drop_if = |_, _, message| matches!(message, Message::Heartbeat(heartbeat) if heartbeat.voters.is_some());
    stop(&mut net, "a", 1);
    end_work(&mut net);
    net.run(STEP_TIMEOUT);
    assert_eq!(*net.reply(1), Reply::Refused(Refused::WorkUnconfirmed));
}

#[test]
fn refused_stop_is_not_published_by_a_later_reelection() {
    let mut net = working();
    let term = net.term();
    net.drop_if = |_, _, message| matches!(message, Message::VoteRequest(_));
    stop(&mut net, "a", 1);
    net.run(STEP_TIMEOUT);
    assert_eq!(*net.reply(1), Reply::Refused(Refused::NotReelected));

    net.drop_if = |_, _, _| false;
    net.run(LEASE);
    assert!(net.term() > term);
    assert!(!net.events.iter().any(|(_, _, event)| matches!(event, Event::WorkStopped { .. })));
}

#[test]
fn repeated_stop_keeps_its_beginning() {
    let mut net = working();
    stop(&mut net, "a", 1);
    end_work(&mut net);
    let later = WorkStop { since_unix: 150, overdue_unix: 900 };
    command(&mut net, "a", 2, Command::Work(WorkOperation::Stop(later)));

    assert_eq!(*net.reply(2), done(net.term()));
    assert_eq!(net.end_work_requests.len(), 1);
    for node in net.nodes.values() {
        assert_eq!(node.safety().voters().work_stop, Some(WorkStop { since_unix: 100, ..later }));
    }
}

#[test]
fn start_leaves_running_work_alone() {
    let mut net = working();
    let term = net.term();
    command(&mut net, "a", 1, Command::Work(WorkOperation::Start));
    assert_eq!(*net.reply(1), done(term));
    assert_eq!((net.term(), net.end_work_requests.len()), (term, 0));
}

#[test]
fn trigger_on_a_follower_waits_for_work_that_uses_its_grace_period() {
    let mut net = working();
    command(&mut net, "c", 1, Command::Trigger);
    net.run(GRACE - INTERVAL * 2);
    assert!(!is_answered(&net, 1));

    end_work(&mut net);
    assert_eq!(*net.reply(1), Reply::Done { leader: Some(id("b")), term: net.term(), note: None });
}

#[test]
fn trigger_whose_work_outlasts_the_lease_is_not_denied() {
    let mut net = working();
    command(&mut net, "a", 1, Command::Trigger);
    net.run(GRACE + LEASE * 2);
    assert_eq!(*net.reply(1), Reply::Refused(Refused::TransferUnconfirmed));
}

#[test]
fn simultaneous_commands_share_one_term() {
    let mut net = working();
    let first_term = net.term();
    let operations = [WorkOperation::Restart, WorkOperation::Stop(STOP), WorkOperation::Start];
    for (round, operation) in (1..).zip(operations) {
        let command_ids = round * 10..round * 10 + 5;
        net.with(id("a"), |node, now| {
            for command_id in command_ids.clone() {
                node.command(now, command_id, Command::Work(operation));
            }
        });
        net.run(INTERVAL);
        end_work(&mut net);

        for command_id in command_ids {
            assert_eq!(*net.reply(command_id), done(first_term + round), "{operation:?}");
        }
    }
    assert_eq!(runs(&net), [("a", first_term), ("a", first_term + 1), ("a", first_term + 3)]);
}

#[test]
fn pending_stop_admits_only_an_equal_stop() {
    let mut net = working();
    stop(&mut net, "a", 1);
    let longer = WorkOperation::Stop(WorkStop { overdue_unix: 900, ..STOP });
    for (command_id, operation, why) in [
        (2, WorkOperation::Start, Refused::StopIntervened),
        (3, WorkOperation::Restart, Refused::StopIntervened),
        (4, longer, Refused::WorkCommandInProgress),
    ] {
        command(&mut net, "a", command_id, Command::Work(operation));
        assert_eq!(*net.reply(command_id), Reply::Refused(why));
    }

    stop(&mut net, "a", 5);
    assert!(!is_answered(&net, 5), "the run has not ended");
    end_work(&mut net);
    assert_eq!(*net.reply(5), done(net.term()));
}

#[test]
fn interrupted_restart_may_be_repeated_unless_the_lease_was_lost() {
    for (cause, why) in [
        (LossCause::WorkFailed, Refused::Resigning),
        (LossCause::LeaseExpiring, Refused::WorkUnconfirmed),
    ] {
        let mut net = working();
        net.drop_if = |_, _, message| matches!(message, Message::VoteRequest(_));
        restart(&mut net, 1);
        net.with(id("a"), |node, now| node.report(now, Fact::GiveUp { cause }));
        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        end_work(&mut net);
        assert_eq!(*net.reply(1), Reply::Refused(why));
    }
}

#[test]
fn repeated_stop_corrects_a_beginning_in_the_future() {
    let mut net = working();
    stop(&mut net, "a", 1);
    end_work(&mut net);
    let corrected = WorkStop { since_unix: 10, overdue_unix: 13 };
    command(&mut net, "a", 2, Command::Work(WorkOperation::Stop(corrected)));
    assert_eq!(net.nodes[&id("b")].safety().voters().work_stop, Some(corrected));
}

#[test]
fn restart_restores_the_rank_after_a_failure_but_not_after_a_step_down() {
    for (cause, keeps_cooldown) in [
        (LossCause::WorkFailed, false),
        (LossCause::Unhealthy, false),
        (LossCause::SteppedDown, true),
    ] {
        let mut net = working();
        net.with(id("a"), |node, now| node.report(now, Fact::GiveUp { cause }));
        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        end_work(&mut net);
        assert!(net.nodes[&id("a")].status(net.now).blocked_until.is_some());

        net.with(id("a"), |node, now| node.report(now, Fact::ForgetWorkFailures));
        let cooldown = net.nodes[&id("a")].status(net.now).blocked_until;
        assert_eq!(cooldown.is_some(), keeps_cooldown, "{cause:?}");
    }
}

#[test]
fn trigger_outlasts_a_suspicion_of_the_leader_that_hands_over() {
    let mut net = working();
    command(&mut net, "c", 1, Command::Trigger);
    net.run(GRACE / 3);
    net.with(id("c"), |node, now| {
        node.handle(now, Input::PeerHealth { voter: id("a"), health: PeerHealth::Suspected(now) });
    });
    assert!(net.replies.is_empty(), "{:?}", net.replies);

    end_work(&mut net);
    net.run(LEASE * 2);
    assert!(matches!(net.reply(1), Reply::Done { .. }), "{:?}", net.replies);
}
