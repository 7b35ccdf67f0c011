//! Tests of leadership transfer and the replies to operators, under virtual time.

use super::super::auto_lease::LeaseRange;
use super::super::test_network::{FSYNC, INTERVAL, LATENCY, LEASE, STORE, TestNetwork, id};
use super::super::{Command, Election, Fact, Input, PeerHealth, Succession};
use super::*;
use ringrift_wire::{
    Heartbeat, HeartbeatReply, Message, Refusal, TransferReply, Verdict, VoteRequest,
};

const FIVE_VOTERS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The leaderless interval of a transfer: `TimeoutNow`, the successor's write, `VoteRequest`, the
/// voters' writes and `VoteReply`.
const LEADERLESS_INTERVAL: Duration = Duration::from_millis(7);

fn step_down(net: &mut TestNetwork, name: &str, command_id: u64) {
    net.with(id(name), |node, now| node.command(now, command_id, Command::StepDown));
}

fn outcomes(net: &TestNetwork) -> Vec<(LossCause, Option<NodeId>, TransferOutcome)> {
    let ended = |(_, _, event): &(Instant, NodeId, Event)| match *event {
        Event::TransferEnded { cause, to, outcome, .. } => Some((cause, to, outcome)),
        _ => None,
    };
    net.events.iter().filter_map(ended).collect()
}

#[test]
fn step_down_transfers_to_best_ready_voter() {
    assert_eq!(LEADERLESS_INTERVAL, LATENCY * 3 + FSYNC * 2);
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    step_down(&mut net, "a", 1);
    let leaderless = net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
    assert_eq!(net.term(), term + 1);
    net.run(INTERVAL);
    let done = Reply::Done { leader: Some(id("b")), term: term + 1, note: None };
    assert_eq!(*net.reply(1), done);
    let handed = (LossCause::SteppedDown, Some(id("b")), TransferOutcome::HandedOver);
    assert_eq!(outcomes(&net), [handed]);
    net.run(Duration::from_secs(60));
    assert_eq!((net.leader(), net.term()), (Some(id("b")), term + 1), "no other voter campaigns");
}

#[test]
fn transfer_to_named_voter_skips_better_ones() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("e") }));
    let leaderless = net.wait_for_new_leader("a");
    assert_eq!((net.leader(), net.term()), (Some(id("e")), term + 1));
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
}

/// A prompt must not outlive the election, or the voter would appear as a candidate although every
/// node follows a leader.
#[test]
fn prompt_is_discarded_once_leader_is_known() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    step_down(&mut net, "a", 1);
    net.wait_for("the leader to resign", |net| net.leader().is_none());
    net.with(id("c"), |node, now| node.cx.gate.prompt(now + LEASE));
    net.wait_for("b to lead", |net| net.leader() == Some(id("b")));
    net.sent.clear();
    net.run(LEASE);
    assert!(!net.has_sent(|message| matches!(message, Message::PreVote(_))));
    assert!(!net.nodes[&id("c")].is_candidate());
}

/// If the lease expires during a transfer, the reply must not claim that this node remains leader.
/// Found by simulator seed 0x4e1b5.
#[test]
fn rejection_at_lease_expiry_reports_not_leader() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let a = id("a");
    net.drop_if = |from, _, _| from != id("a");
    let lease_end = net.nodes[&a].cx.safety.lease().unwrap().ends_at;
    net.run(lease_end.since(net.now) - LATENCY);
    net.with(a, |node, now| node.command(now, 1, Command::Transfer { to: id("e") }));
    let request = net.sent.iter().rev().find_map(|(_, _, _, message)| match *message {
        Message::TransferRequest(request) => Some(request),
        _ => None,
    });
    let TransferRequest { set, request_id, term } = request.unwrap();
    let rejection_reply =
        TransferReply { set, request_id, term, rejection: Some(TransferRejection::NoQuorum) };
    // A stalled event loop delivers queued messages before it fires timers.
    net.now = lease_end;
    net.with(a, |node, now| {
        node.receive(now, id("e"), 5, &Message::TransferReply(rejection_reply));
    });
    assert_eq!(*net.reply(1), Reply::NotLeader { leader: None });
    let lost = (LossCause::Transferred, None, TransferOutcome::LeaseExpired);
    assert_eq!(outcomes(&net), [lost]);
}

#[test]
fn reply_notes_when_named_voter_loses() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    // The target reports ready, but its vote requests are lost.
    net.drop_if = |from, _, message| from == id("e") && matches!(message, Message::VoteRequest(_));
    net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("e") }));
    net.wait_for_new_leader("a");
    net.run(INTERVAL * 2);
    let Reply::Done { leader, note: Some(note), .. } = net.reply(1) else {
        panic!("{:?}", net.reply(1))
    };
    assert!(*leader != Some(id("e")) && note.starts_with("e was ready"), "{leader:?}: {note}");
}

#[test]
fn nothing_changes_until_successor_is_ready() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    net.drop_if = |_, _, message| matches!(message, Message::TransferReply(_));
    net.sent.clear();
    step_down(&mut net, "a", 1);
    while net.replies.is_empty() {
        assert_eq!(net.leader(), Some(id("a")), "the leader stays in place during the search");
        net.run(Duration::from_millis(10));
    }
    assert!(matches!(net.reply(1), Reply::Refused(Refused::NoTargetReady { .. })));
    assert!(
        !net.has_sent(|message| matches!(message, Message::Release(_) | Message::TimeoutNow(_)))
    );
    net.run(LEASE * 2);
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term), "no term was raised");
    assert!(!net.nodes.values().any(|node| node.cx.own_priority(net.now).ranks_last));
}

#[test]
fn transfer_to_dead_or_unknown_voter_is_refused() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.kill("e");
    for (command_id, to) in [(1, "e"), (2, "x")] {
        net.with(id("a"), |node, now| {
            node.command(now, command_id, Command::Transfer { to: id(to) });
        });
        let Reply::Refused(why) = net.reply(command_id) else {
            panic!("{:?}", net.reply(command_id))
        };
        assert!(why.code() == "NO_TARGET" && why.to_string().contains(to), "{why}");
    }
    net.run(LEASE);
    assert_eq!(net.leader(), Some(id("a")));
}

#[test]
fn unresponsive_target_is_skipped() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    // `b` receives nothing, and membership has not noticed yet.
    net.drop_if = |_, to, _| to == id("b");
    step_down(&mut net, "a", 1);
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("c")));
}

#[test]
fn target_with_failed_store_is_skipped() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.fail_store("b");
    net.run(INTERVAL * 2);
    step_down(&mut net, "a", 1);
    net.run(Duration::from_millis(100));
    assert_eq!(net.leader(), Some(id("c")));
    let rejection = |message: &Message| {
        matches!(
            message,
            Message::TransferReply(TransferReply { rejection: Some(TransferRejection::Store), .. })
        )
    };
    assert!(net.has_sent(rejection));
}

/// A voter that has just reconnected has no recent round trips, and must not decline for that
/// reason alone. Found by simulator seed 0x3ffc.
#[test]
fn target_polls_quorum_despite_stale_round_trips() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.with(id("b"), Election::on_loop_stall);
    assert!(net.nodes[&id("b")].status(net.now).ineligible.is_some());
    step_down(&mut net, "a", 1);
    let leaderless = net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
}

#[test]
fn target_without_quorum_declines_before_timeout() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.drop_if =
        |from, to, _| from == id("b") && to != id("a") || to == id("b") && from != id("a");
    net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("b") }));
    net.run(INTERVAL);
    let Reply::Refused(Refused::TargetNotReady { why }) = net.reply(1) else {
        panic!("{:?}", net.reply(1))
    };
    assert!(why.ends_with("b (no_quorum)"), "{why}");
    assert_eq!(net.leader(), Some(id("a")));
}

fn set_lagging(net: &mut TestNetwork, names: &[&str]) {
    let voters = names.iter().map(|name| id(name)).collect();
    net.with(id("a"), |node, now| node.set_lagging(now, voters));
}

#[test]
fn lagging_voter_is_passed_over() {
    let fail_work =
        |node: &mut Election, now| node.report(now, Fact::GiveUp { cause: LossCause::WorkFailed });
    let commands: [fn(&mut Election, Instant); 4] = [
        |node, now| node.command(now, 1, Command::StepDown),
        |node, now| node.command(now, 1, Command::Drain),
        |node, now| node.command(now, 1, Command::Stop),
        fail_work,
    ];
    for command in commands {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
        set_lagging(&mut net, &["b"]);
        net.with(id("a"), command);
        net.wait_for_new_leader("a");
        assert_eq!(net.leader(), Some(id("c")));
    }
}

#[test]
fn transfer_waits_for_target_to_catch_up() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    set_lagging(&mut net, &["b"]);
    net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("b") }));
    net.run(INTERVAL * 3);
    assert_eq!(net.leader(), Some(id("a")));
    set_lagging(&mut net, &[]);
    net.run(INTERVAL);
    assert!(matches!(net.reply(1), Reply::Done { leader, .. } if *leader == Some(id("b"))));
}

#[test]
fn transfer_is_refused_while_target_or_majority_lags() {
    for (lagging, reason) in [(&["b"][..], "has not caught up"), (&["c", "d", "e"], "a majority")] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
        net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("b") }));
        // The request is already on its way.
        set_lagging(&mut net, lagging);
        net.run(INTERVAL * 4);
        let Reply::Refused(Refused::TargetNotReady { why }) = net.reply(1) else {
            panic!("{:?}", net.reply(1))
        };
        assert!(why.contains(reason), "{why}");
        assert_eq!(net.leader(), Some(id("a")));
    }
}

#[test]
fn drained_leader_stays_until_a_voter_catches_up() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    set_lagging(&mut net, &["b", "c"]);
    net.with(id("a"), |node, now| node.command(now, 1, Command::Drain));
    net.run(LEASE * 4);
    assert_eq!(net.leader(), Some(id("a")));
    set_lagging(&mut net, &["b"]);
    net.run(INTERVAL * 2);
    assert_eq!(net.leader(), Some(id("c")));
}

#[test]
fn unhealthy_leader_hands_over_although_all_voters_lag() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    set_lagging(&mut net, &["b", "c"]);
    set_health(&mut net, "a", false);
    net.run(INTERVAL);
    assert_eq!(net.leader(), Some(id("b")));
}

#[test]
fn follower_redirects_transfer_to_leader() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    step_down(&mut net, "c", 1);
    net.with(id("d"), |node, now| node.command(now, 2, Command::Transfer { to: id("c") }));
    let not_leader = Reply::NotLeader { leader: Some(id("a")) };
    assert_eq!((net.reply(1), net.reply(2)), (&not_leader, &not_leader));
}

#[test]
fn stepped_down_voter_ranks_last_during_cooldown() {
    let cooldown = Duration::from_secs(600);
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    step_down(&mut net, "a", 1);
    net.wait_for_new_leader("a");
    let ranks_last = |net: &TestNetwork| net.nodes[&id("a")].cx.own_priority(net.now).ranks_last;
    net.run(cooldown - INTERVAL * 10);
    assert!(ranks_last(&net) && net.leader() == Some(id("b")));
    net.kill("b");
    net.run(LEASE * 2);
    assert_eq!(net.leader(), Some(id("c")), "the other voter is preferred");
    net.run(INTERVAL * 10);
    assert!(!ranks_last(&net));
}

#[test]
fn stepped_down_voter_leads_if_others_are_drained() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.with(id("c"), |node, now| node.command(now, 1, Command::Drain));
    step_down(&mut net, "a", 2);
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
    net.run(INTERVAL);
    net.with(id("b"), |node, now| node.command(now, 3, Command::Drain));
    net.wait_for_new_leader("b");
    assert_eq!(net.leader(), Some(id("a")), "ranking last still beats being drained");
}

#[test]
fn drain_transfers_and_persists_until_resume() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.with(id("a"), |node, now| node.command(now, 1, Command::Drain));
    assert!(net.replies.is_empty(), "no reply before the drain is durable");
    net.wait_for_new_leader("a");
    net.run(INTERVAL);
    assert!(matches!(net.reply(1), Reply::Done { leader: Some(leader), .. } if *leader == id("b")));
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    net.run(INTERVAL);
    net.kill("b");
    net.run(LEASE * 3);
    assert_eq!(net.leader(), Some(id("c")), "a is still drained");
    net.with(id("a"), |node, now| node.command(now, 2, Command::Resume));
    net.run(INTERVAL);
    assert!(matches!(net.reply(2), Reply::Done { .. }));
    assert!(!net.nodes[&id("a")].cx.own_priority(net.now).eligibility.is_excluded());
}

#[test]
fn drained_leader_stays_until_successor_is_ready() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    for (command_id, name) in [(1, "b"), (2, "c"), (3, "a")] {
        net.run(INTERVAL);
        net.with(id(name), |node, now| node.command(now, command_id, Command::Drain));
    }
    net.run(INTERVAL);
    let Reply::Done { leader, note: Some(note), .. } = net.reply(3) else {
        panic!("{:?}", net.reply(3))
    };
    assert_eq!(*leader, Some(id("a")));
    assert!(note.contains("still leading"), "{note}");
    net.run(LEASE * 3);
    assert_eq!(net.leader(), Some(id("a")), "a drained leader is better than none");
    net.with(id("c"), |node, now| node.command(now, 4, Command::Resume));
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("c")));
}

#[test]
fn resume_cancels_pending_drain() {
    let mut net =
        TestNetwork::with_leader(&["a", "b", "c"], |params| params.work_grace = LEASE / 4);
    net.with(id("a"), |node, now| node.command(now, 1, Command::Drain));
    net.run(Duration::from_millis(20));
    net.with(id("a"), |node, now| node.command(now, 2, Command::Resume));
    net.run(INTERVAL);
    assert!(matches!(net.reply(1), Reply::Refused(Refused::Resumed)), "{:?}", net.reply(1));
    assert!(matches!(net.reply(2), Reply::Done { .. }), "{:?}", net.reply(2));
}

#[test]
fn drain_fails_if_write_fails() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.fail_store("d");
    net.with(id("d"), |node, now| node.command(now, 1, Command::Drain));
    net.run(INTERVAL);
    assert!(matches!(net.reply(1), Reply::Refused(Refused::DrainNotWritten)), "{:?}", net.reply(1));
}

#[test]
fn work_stops_before_term_is_released() {
    let grace = Duration::from_millis(200);
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| params.work_grace = grace);
    let term = net.term();
    net.sent.clear();
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    let (requested_at, name, event_term, deadline) = net.end_work_requests[0];
    assert_eq!((name, event_term), (id("a"), term));
    assert_eq!(deadline, requested_at + grace);
    net.run(grace / 2);
    assert_eq!(net.leader(), Some(id("a")), "it leads until its work has stopped");
    assert!(
        !net.has_sent(|message| matches!(message, Message::Release(_) | Message::TimeoutNow(_)))
    );
    net.with(id("a"), |node, now| node.report(now, Fact::WorkEnded { term }));
    assert_eq!(net.leader(), None);
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
}

/// The successor's readiness must not expire while the work stops. Otherwise it would run a
/// pre-vote, and once every voter has stepped down, the previous leader could outrank it.
#[test]
fn slow_work_does_not_reelect_previous_leader() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |params| {
        (params.work_grace, params.planned_grace) = (INTERVAL, LEASE * 3);
    });
    for command_id in 1..6 {
        let previous_leader = net.leader().expect("the cluster should have a leader");
        let term = net.term();
        step_down(&mut net, previous_leader.as_str(), command_id);
        net.run(LEASE);
        net.with(previous_leader, |node, now| node.report(now, Fact::WorkEnded { term }));
        net.wait_for("a new leader", |net| net.leader().is_some());
        assert_ne!(net.leader(), Some(previous_leader), "round {command_id}");
    }
}

/// The leader keeps renewing its lease while its work stops. If renewal fails, it still stops
/// leading in time.
#[test]
fn planned_transfer_lets_work_outlast_lease() {
    for is_partitioned in [false, true] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| {
            (params.work_grace, params.planned_grace) = (LEASE / 8, LEASE * 3);
        });
        step_down(&mut net, "a", 1);
        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        let (requested_at, .., deadline) = net.end_work_requests[0];
        assert_eq!(deadline, requested_at + LEASE * 3);
        if is_partitioned {
            net.drop_if = |from, to, _| (from == id("a")) != (to == id("a"));
        }
        net.run(LEASE * 2);
        assert_eq!(net.leader() == Some(id("a")), !is_partitioned);
    }
}

#[test]
fn stranded_leader_gives_its_work_only_the_short_grace() {
    for (is_stranded, grace) in [(false, LEASE * 3), (true, LEASE / 8)] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| {
            params.work_grace = LEASE / 8;
            params.planned_grace = LEASE * 3;
        });
        net.with(id("a"), |election, now| {
            election.set_stranded(is_stranded);
            election.report(now, Fact::SetHealth { is_healthy: false });
        });

        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        let (requested_at, .., deadline) = net.end_work_requests[0];
        assert_eq!(deadline, requested_at + grace);
    }
}

#[test]
fn overdue_work_stops_lease_renewal() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| params.work_grace = LEASE * 10);
    let end = net.nodes[&id("a")].cx.safety.lease().unwrap().ends_at;
    net.sent.clear();
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    assert!(net.end_work_requests[0].3 <= end.max(net.end_work_requests[0].0 + LEASE));
    let deadline = net.end_work_requests[0].3;
    net.wait_for("the work deadline", |net| net.now >= deadline);
    net.run(INTERVAL * 2);
    assert!(
        !net.has_sent(|message| matches!(message, Message::Release(_) | Message::TimeoutNow(_)))
    );
    net.wait_for("the lease to expire", |net| net.leader().is_none());
    assert!(net.now <= deadline + LEASE, "the lease was renewed after the work deadline");
    net.wait_for_new_leader("a");
}

/// The term must be held until the work has stopped, or a killed command that has not exited yet
/// would run alongside the next leader's.
#[test]
fn term_is_released_when_overdue_work_stops() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| params.work_grace = INTERVAL);
    net.sent.clear();
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    let (_, _, term, deadline) = net.end_work_requests[0];
    net.wait_for("the work deadline", |net| net.now >= deadline);
    net.run(INTERVAL / 2);
    assert!(
        !net.has_sent(|message| matches!(message, Message::Release(_) | Message::TimeoutNow(_)))
    );
    assert_eq!(net.leader(), Some(id("a")));
    net.with(id("a"), |node, now| node.report(now, Fact::WorkEnded { term }));
    assert_eq!(net.leader(), None);
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
}

#[test]
fn failed_work_resigns_with_or_without_successor() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.with(id("a"), |node, now| {
        node.report(now, Fact::GiveUp { cause: LossCause::WorkFailed });
    });
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
    assert!(net.nodes[&id("a")].cx.own_priority(net.now).ranks_last);

    let mut net = TestNetwork::with_leader(&["a"], |_| {});
    net.with(id("a"), |node, now| {
        node.report(now, Fact::GiveUp { cause: LossCause::WorkFailed });
    });
    assert_eq!(net.leader(), None, "it resigns even without a successor");
    net.run(LEASE);
    assert_eq!(net.leader(), Some(id("a")), "it retries after the backoff");
}

/// Without a backoff, leadership would cycle many times per second.
#[test]
fn work_failing_everywhere_backs_off() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let started_at = net.now;
    let (first_term, mut gains) = (net.term(), 0);
    while net.now.since(started_at) < Duration::from_secs(600) {
        if let Some(leader) = net.leader() {
            gains += 1;
            net.with(leader, |node, now| {
                node.report(now, Fact::GiveUp { cause: LossCause::WorkFailed });
            });
        }
        net.run(Duration::from_millis(10));
    }
    // Five voters, each eventually leading once per half minute.
    assert!((20..=200).contains(&gains), "{gains}");
    assert!(net.term() <= first_term + 2 * gains, "{first_term} {} {gains}", net.term());
    // Resuming a voter clears its backoff.
    net.wait_for("the leader to resign", |net| net.leader().is_none());
    net.with(id("c"), |node, now| node.command(now, 7, Command::Resume));
    net.wait_for("the resumed voter to lead", |net| net.leader() == Some(id("c")));
    step_down(&mut net, "c", 8);
}

#[test]
fn stopping_leader_transfers_leadership() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    let leaderless = net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
    let handed = (LossCause::Stopped, Some(id("b")), TransferOutcome::HandedOver);
    assert_eq!(outcomes(&net), [handed]);
}

#[test]
fn stopping_leader_resigns_quickly_without_successor() {
    let mut net =
        TestNetwork::with_leader(&FIVE_VOTERS, |params| params.work_grace = Duration::from_secs(5));
    net.drop_if = |_, _, message| matches!(message, Message::TransferReply(_));
    let stopped_at = net.now;
    let round_trip = net.nodes[&id("a")].cx.peers.slowest_rtt();
    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    let (_, _, term, deadline) = net.end_work_requests[0];
    assert!(
        deadline.since(stopped_at) <= SHUTDOWN_SEARCH_TIMEOUT + round_trip + SHUTDOWN_WORK_TIMEOUT,
        "{:?}",
        deadline.since(stopped_at)
    );
    net.with(id("a"), |node, now| node.report(now, Fact::WorkEnded { term }));
    assert_eq!(net.leader(), None);
    net.wait_for_new_leader("a");
}

#[test]
fn shutdown_during_step_down_brings_the_work_deadline_forward() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| {
        params.work_grace = LEASE / 8;
        params.planned_grace = SHUTDOWN_WORK_TIMEOUT * 20;
    });
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());

    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    let [_, (.., deadline)] = net.end_work_requests[..] else {
        panic!("{:?}", net.end_work_requests)
    };
    assert_eq!(deadline, net.now + SHUTDOWN_WORK_TIMEOUT);
}

fn with_planned_shutdown(voters: &[&str]) -> TestNetwork {
    TestNetwork::with_leader(voters, |params| {
        params.work_grace = LEASE / 8;
        params.planned_grace = LEASE * 3;
        params.planned_shutdown = true;
    })
}

#[test]
fn planned_shutdown_waits_for_work_with_or_without_successor() {
    for voters in [&["a"][..], &FIVE_VOTERS] {
        let mut net = with_planned_shutdown(voters);
        net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        let (requested_at, _, term, deadline) = net.end_work_requests[0];
        assert_eq!(deadline, requested_at + LEASE * 3);

        net.run(LEASE * 2);
        assert_eq!(net.leader(), Some(id("a")));
        net.with(id("a"), |node, now| node.report(now, Fact::WorkEnded { term }));
        assert_eq!(net.leader(), None);
    }
}

#[test]
fn planned_shutdown_ends_with_the_lease() {
    let mut net = with_planned_shutdown(&FIVE_VOTERS);
    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    net.drop_if = |from, to, _| (from == id("a")) != (to == id("a"));
    net.run(LEASE);
    assert_ne!(net.leader(), Some(id("a")));
}

#[test]
fn planned_shutdown_does_not_shorten_a_transfer() {
    let mut net = with_planned_shutdown(&FIVE_VOTERS);
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    net.with(id("a"), |node, now| node.command(now, 2, Command::Stop));
    net.run(LEASE * 5 / 2);
    assert_eq!(net.leader(), Some(id("a")));
}

#[test]
fn dead_successor_delays_election_only_briefly() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.drop_if = |_, to, message| to == id("b") && matches!(message, Message::TimeoutNow(_));
    step_down(&mut net, "a", 1);
    net.wait_for("the leader to resign", |net| net.leader().is_none());
    net.kill("b");
    let leaderless = net.wait_for("a new leader", |net| net.leader().is_some());
    assert!(leaderless < HEAD_START * 3, "{leaderless:?}");
}

#[test]
fn lost_timeout_now_is_resent() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.drop_if = |_, _, message| matches!(message, Message::TimeoutNow(_) | Message::Release(_));
    step_down(&mut net, "a", 1);
    net.wait_for("the leader to resign", |net| net.leader().is_none());
    net.drop_if = |_, _, message| matches!(message, Message::Release(_));
    net.wait_for_new_leader("a");
    assert_eq!(net.leader(), Some(id("b")));
}

#[test]
fn released_term_is_never_led_again() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    // Drop `TimeoutNow` and `Release`, so that the voters keep their promises.
    net.drop_if = |_, _, message| matches!(message, Message::TimeoutNow(_) | Message::Release(_));
    step_down(&mut net, "a", 1);
    net.wait_for("the leader to resign", |net| net.leader().is_none());
    net.wait_for("a new leader", |net| net.leader().is_some());
    assert!(net.term() > term);
    let is_gain_of_term = |(_, name, event): &(Instant, NodeId, Event)| {
        *name == id("a")
            && matches!(event, Event::LeadershipGained { term: event_term, .. } if *event_term == term)
    };
    assert_eq!(net.events.iter().filter(|event| is_gain_of_term(event)).count(), 1);
}

#[test]
fn stale_timeout_now_is_ignored() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let timeout_now = TimeoutNow {
        set: net.nodes[&id("a")].cx.voters().id,
        term: net.term() - 1,
        successor: id("b"),
        preemption: false,
    };
    let (nonce, term) = (net.nodes[&id("a")].cx.setup.boot.nonce, net.term());
    net.with(id("b"), |node, now| {
        node.receive(now, id("a"), nonce, &Message::TimeoutNow(timeout_now));
    });
    net.run(LEASE * 2);
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
}

/// A leader with overdue work must not win a re-election, or it would lead in a higher term that it
/// never announced.
#[test]
fn overdue_leader_wins_no_reelection() {
    assert_late_vote_is_ignored(|net, deadline| {
        net.wait_for("the work deadline", |net| net.now >= deadline);
        net.run(FSYNC);
    });
}

/// The deadline must be checked before the queued vote is counted. Found by simulator seed 0x6e26.
#[test]
fn overdue_leader_ignores_vote_queued_during_stall() {
    assert_late_vote_is_ignored(|net, deadline| {
        net.run(deadline.since(net.now) - Duration::from_nanos(1));
        net.now = deadline;
    });
}

/// Makes `c` refuse the last heartbeat from `a`, reporting `term` as its own.
fn refuse_heartbeat(net: &mut TestNetwork, term: u64) {
    let heartbeat = net.sent.iter().rev().find_map(|(_, _, to, message)| match message {
        Message::Heartbeat(heartbeat) if *to == id("c") => Some(heartbeat.clone()),
        _ => None,
    });
    let Heartbeat { set, request_id, .. } = heartbeat.expect("a should have sent a heartbeat to c");
    let priority = net.nodes[&id("c")].cx.own_priority(net.now);
    let verdict = Verdict::Refused(Refusal::Term);
    let refusal = Message::HeartbeatReply(HeartbeatReply {
        set,
        term,
        request_id,
        store: STORE,
        priority,
        verdict,
    });
    net.with(id("a"), |node, now| node.receive(now, id("c"), 3, &refusal));
}

fn assert_late_vote_is_ignored(pass_deadline: impl FnOnce(&mut TestNetwork, Instant)) {
    let mut net =
        TestNetwork::with_leader(&["a", "b", "c"], |params| params.work_grace = INTERVAL / 4);
    net.drop_if = |_, to, message| to == id("a") && matches!(message, Message::VoteReply(_));
    let (term, set) = (net.term(), net.nodes[&id("a")].cx.voters().id);
    step_down(&mut net, "a", 1);
    net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
    net.sent.retain(|(.., message)| !matches!(message, Message::VoteRequest(_)));
    refuse_heartbeat(&mut net, term + 5);
    let deadline = net.end_work_requests[0].3;
    pass_deadline(&mut net, deadline);
    let request = net.sent.iter().rev().find_map(|(_, from, to, message)| match message {
        Message::VoteRequest(request) if (*from, *to) == (id("a"), id("b")) => Some(*request),
        _ => None,
    });
    let request = request.expect("the leader seeks re-election");
    let verdict = Verdict::Granted;
    let reply = ringrift_wire::VoteReply {
        set,
        term: request.term,
        request_id: request.request_id,
        store: STORE,
        verdict,
    };
    let term_and_lease = |net: &TestNetwork| {
        let core = &net.nodes[&id("a")].cx.safety;
        (core.leading_term(), core.lease())
    };
    let before = term_and_lease(&net);
    net.with(id("a"), |node, now| {
        node.receive(now, id("b"), 2, &Message::VoteReply(reply));
    });
    assert_eq!(term_and_lease(&net), before);
    assert_eq!(before.0, Some(term));
}

/// The leader must not keep requesting an immediate timeout until its next attempt. Found by
/// simulator seed 0x811.
#[test]
fn refused_reelection_does_not_busy_loop() {
    // Sweep the end of the attempt, which lasts one second.
    for micros in (990_000..1_001_000).step_by(250) {
        let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
        net.drop_if = |_, to, message| to == id("a") && matches!(message, Message::VoteReply(_));
        let term = net.term();
        refuse_heartbeat(&mut net, term + 5);
        net.run(Duration::from_micros(micros));
        let request = net.sent.iter().rev().find_map(|(_, from, to, message)| match message {
            Message::VoteRequest(request) if (*from, *to) == (id("a"), id("c")) => Some(*request),
            _ => None,
        });
        let Some(VoteRequest { set, term, request_id, .. }) = request else { continue };
        let verdict = Verdict::Refused(Refusal::Voted);
        let refusal = ringrift_wire::VoteReply { set, term, request_id, store: STORE, verdict };
        net.with(id("a"), |node, now| {
            node.receive(now, id("c"), 3, &Message::VoteReply(refusal));
        });
        net.run(Duration::from_secs(1));
        assert_eq!(net.leader(), Some(id("a")));
    }
}

#[test]
fn resigning_releases_failed_reelection_term() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    // `c` is in a higher term, so `a` seeks re-election, but the vote replies are lost.
    net.drop_if = |_, to, message| to == id("a") && matches!(message, Message::VoteReply(_));
    let term = net.term();
    refuse_heartbeat(&mut net, term + 5);
    net.run(Duration::from_secs(2));
    assert_eq!(net.leader(), Some(id("a")));
    net.sent.clear();
    net.with(id("a"), |node, now| node.handle(now, Input::Halt));
    let is_reelection_release =
        |message: &Message| matches!(message, Message::Release(release) if release.term > term);
    assert!(net.has_sent(is_reelection_release));
}

#[test]
fn unprepared_successor_runs_pre_vote() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let node = &net.nodes[&id("a")];
    let (nonce, set, term) = (node.cx.setup.boot.nonce, node.cx.voters().id, net.term());
    net.drop_if = |_, _, message| matches!(message, Message::Release(_));
    net.with(id("a"), |node, now| node.handle(now, Input::Halt));
    net.drop_if = |_, _, _| false;
    net.sent.clear();
    let timeout_now =
        Message::TimeoutNow(TimeoutNow { set, term, successor: id("b"), preemption: false });
    net.with(id("b"), |node, now| node.receive(now, id("a"), nonce, &timeout_now));
    net.run(LEASE * 2);
    let is_campaign_message = |(_, from, _, message): &&(Instant, NodeId, NodeId, Message)| {
        *from == id("b") && matches!(message, Message::PreVote(_) | Message::VoteRequest(_))
    };
    let first = net.sent.iter().find(is_campaign_message).expect("b campaigns");
    assert!(matches!(first.3, Message::PreVote(_)), "{:?}", first.3);
}

/// On a busy machine, the vote request can arrive before the release.
#[test]
fn successor_retries_votes_refused_before_release() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| {
        (params.lease, params.max_lease) = (LeaseRange::fixed(LEASE * 20), LEASE * 20);
        params.election_timeout = LEASE * 10;
    });
    let term = net.term();
    net.sent.clear();
    net.drop_if =
        |_, to, message| matches!(message, Message::Release(_)) && [id("c"), id("d")].contains(&to);
    net.with(id("a"), |node, now| node.handle(now, Input::Halt));
    let nonce = net.nodes[&id("a")].cx.setup.boot.nonce;
    net.wait_for("b to request votes", |net| {
        net.has_sent(|message| matches!(message, Message::VoteRequest(_)))
    });
    net.kill("a");
    net.run(LATENCY * 2);
    let late_releases: Vec<(NodeId, Message)> = net
        .sent
        .iter()
        .filter(|(_, from, _, message)| *from == id("a") && matches!(message, Message::Release(_)))
        .map(|(_, _, to, message)| (*to, message.clone()))
        .collect();
    for (to, message) in late_releases {
        net.with(to, |node, now| node.receive(now, id("a"), nonce, &message));
    }
    let took = net.wait_for("a new leader", |net| net.leader().is_some());
    assert!(took < LEASE / 10, "{took:?}");
    assert_eq!((net.leader(), net.term()), (Some(id("b")), term + 1));
}

/// Flap damping can make membership report a live voter as gone. That voter must still be able to
/// vote.
#[test]
fn suppressed_voter_still_votes() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |params| {
        params.static_ranks.get_mut(&id("c")).unwrap().never_leads = true;
    });
    net.with(id("b"), |node, now| {
        node.handle(now, Input::PeerHealth { voter: id("c"), health: PeerHealth::Gone(now) });
    });
    net.run(LEASE);
    net.kill("a");
    let took = net.wait_for("b to lead", |net| net.leader() == Some(id("b")));
    assert!(took < LEASE * 2, "{took:?}");
}

#[test]
fn successor_gets_head_start() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.sent.clear();
    net.with(id("a"), |node, now| node.command(now, 1, Command::Transfer { to: id("e") }));
    net.wait_for_new_leader("a");
    let is_rival_pre_vote = |(_, from, _, message): &(Instant, NodeId, NodeId, Message)| {
        *from != id("e") && matches!(message, Message::PreVote(_))
    };
    assert!(!net.sent.iter().any(is_rival_pre_vote));
    assert_eq!(net.leader(), Some(id("e")));
}

/// A stable leader never writes, so only a check can detect that its disk has failed.
#[test]
fn failed_store_check_transfers_leadership() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let report_check = |net: &mut TestNetwork, name, problem: Option<&str>| {
        let problem = problem.map(str::to_owned);
        net.with(id(name), |node, now| {
            node.report(now, Fact::StoreChecked { problem });
        });
    };
    report_check(&mut net, "b", Some("gone"));
    report_check(&mut net, "a", Some("gone"));
    let failed_at = net.now;
    let leaderless = net.wait_for_new_leader("a");
    assert!(
        net.now.since(failed_at) < INTERVAL * 4,
        "the transfer follows shortly after the detection delay"
    );
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
    assert_eq!(net.leader(), Some(id("c")), "b cannot write either");
    let handed = (LossCause::StoreFailed, Some(id("c")), TransferOutcome::HandedOver);
    assert_eq!(outcomes(&net), [handed]);
    let health: Vec<bool> = net
        .events
        .iter()
        .filter_map(|(_, name, event)| match event {
            Event::StoreHealth { works } if *name == id("a") => Some(*works),
            _ => None,
        })
        .collect();
    assert_eq!(health, [false]);
    assert!(net.nodes[&id("a")].status(net.now).ineligible.is_some());
    report_check(&mut net, "a", None);
    net.run(INTERVAL * 3);
    assert!(net.nodes[&id("a")].status(net.now).ineligible.is_none());
    assert_eq!(net.leader(), Some(id("c")), "recovery does not move leadership");
}

/// One fault often hangs every disk, and lease renewal does not need one.
#[test]
fn leader_with_failed_store_stays_until_successor_is_ready() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    let report_check = |net: &mut TestNetwork, name: &str, problem: Option<&str>| {
        let problem = problem.map(str::to_owned);
        net.with(id(name), |node, now| {
            node.report(now, Fact::StoreChecked { problem });
        });
    };
    // The voters detect the failure one after another, the leader first.
    for name in FIVE_VOTERS {
        report_check(&mut net, name, Some("the shared disk hangs"));
        net.run(INTERVAL / 2);
        assert_eq!(
            (net.leader(), net.term()),
            (Some(id("a")), term),
            "transferred to a voter with a failed disk"
        );
    }
    for _ in 0..60 {
        net.run(INTERVAL);
        assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
    }
    // These two would need the leader's vote, which it cannot store.
    report_check(&mut net, "d", None);
    report_check(&mut net, "e", None);
    net.run(INTERVAL * 60);
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
    report_check(&mut net, "c", None);
    net.wait_for_new_leader("a");
    assert!(["c", "d", "e"].map(id).contains(&net.leader().unwrap()));
}

/// A failed write must not stop the heartbeats, which would leave the cluster leaderless for a
/// whole lease.
#[test]
fn failed_write_transfers_without_losing_lease() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.fail_store("a");
    // Force a record write, so that the leader notices the failure.
    net.with(id("a"), |node, now| node.command(now, 1, Command::Resume));
    net.with(id("a"), |node, now| node.command(now, 2, Command::Drain));
    let leaderless = net.wait_for_new_leader("a");
    assert!(leaderless <= LEADERLESS_INTERVAL, "{leaderless:?}");
    assert_eq!(net.leader(), Some(id("b")));
}

/// Renewal writes nothing, so a failed write need not end the lease.
#[test]
fn leader_renews_lease_after_failed_write() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    let term = net.term();
    for name in ["b", "c", "d", "e"] {
        let problem = Some("gone".to_owned());
        net.with(id(name), |node, now| {
            node.report(now, Fact::StoreChecked { problem });
        });
    }
    net.fail_store("a");
    net.with(id("a"), |node, now| node.command(now, 1, Command::Drain));
    net.run(LEASE * 3);
    assert!(!net.nodes[&id("a")].cx.store_works());
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
}

fn set_health(net: &mut TestNetwork, name: &str, is_healthy: bool) {
    let fact = Fact::SetHealth { is_healthy };
    net.with(id(name), |node, now| node.report(now, fact));
}

/// An unhealthy successor must be replaced, or it would lead briefly and then transfer back to the
/// voter that has just stepped down.
#[test]
fn successor_turning_unhealthy_is_replaced_unless_named() {
    for named in [false, true] {
        let mut net = TestNetwork::with_leader(&["a", "b", "c"], |params| {
            (params.work_grace, params.planned_grace) = (INTERVAL, LEASE * 3);
        });
        let term = net.term();
        let to = id("b");
        let command = if named { Command::Transfer { to } } else { Command::StepDown };
        net.with(id("a"), |node, now| node.command(now, 1, command));
        net.wait_for("the request to stop work", |net| !net.end_work_requests.is_empty());
        set_health(&mut net, "b", false);
        net.run(INTERVAL * 2);
        net.with(id("a"), |node, now| node.report(now, Fact::WorkEnded { term }));
        let leaderless = net.wait_for_new_leader("a");
        let next = if named { "b" } else { "c" };
        assert_eq!((net.leader(), net.term()), (Some(id(next)), term + 1));
        // Either way, a successor is announced to all voters.
        let [(_, to, outcome)] = outcomes(&net)[..] else { panic!("{:?}", outcomes(&net)) };
        assert_eq!((to, outcome), (Some(id(next)), TransferOutcome::HandedOver));
        assert!(leaderless < HEAD_START, "{leaderless:?}");
    }
}

#[test]
fn unhealthy_leader_transfers_only_to_healthy_voter() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    set_health(&mut net, "b", false);
    net.run(INTERVAL * 2);
    set_health(&mut net, "a", false);
    net.wait_for_new_leader("a");
    net.run(INTERVAL * 2);
    assert_eq!(net.leader(), Some(id("c")), "b has a higher priority but is unhealthy");
    set_health(&mut net, "c", false);
    net.run(LEASE * 3);
    assert_eq!(net.leader(), Some(id("c")), "an unhealthy leader is better than none");
    set_health(&mut net, "b", true);
    net.wait_for_new_leader("c");
    net.run(INTERVAL);
    assert_eq!(net.leader(), Some(id("b")));
    // An unhealthy voter is elected if there is no healthy one.
    net.kill("b");
    net.run(LEASE * 3);
    assert!(net.leader().is_some());
}

#[test]
fn last_resort_takes_over_only_if_no_healthy_voter_is_ready() {
    for (is_b_healthy, is_b_ready, successor) in
        [(true, true, "b"), (true, false, "c"), (false, true, "c")]
    {
        let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
        set_health(&mut net, "b", is_b_healthy);
        set_health(&mut net, "c", false);
        if !is_b_ready {
            net.drop_if =
                |from, _, message| from == id("b") && matches!(message, Message::TransferReply(_));
        }
        net.run(INTERVAL * 2);

        let succession = Succession { last_resorts: [id("c")].into(), ..Succession::default() };
        net.with(id("a"), |node, now| node.report(now, Fact::SetSuccession(succession)));
        set_health(&mut net, "a", false);
        net.wait_for_new_leader("a");
        assert_eq!(net.leader(), Some(id(successor)));
    }
}

#[test]
fn voter_on_probation_ranks_between_healthy_and_unhealthy_voters() {
    for (is_c_healthy, successor) in [(true, "c"), (false, "a")] {
        let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
        set_health(&mut net, "a", false);
        net.wait_for_new_leader("a");
        let probation = Fact::SetProbation { is_on_probation: true };
        net.with(id("a"), |node, now| node.report(now, probation));
        set_health(&mut net, "a", true);
        set_health(&mut net, "c", is_c_healthy);
        net.run(LEASE * 3);
        assert_eq!(net.leader(), Some(id("b")));
        net.kill("b");
        net.wait_for_new_leader("b");
        assert_eq!(net.leader(), Some(id(successor)));
    }
}

#[test]
fn clearing_failures_keeps_the_step_down_cooldown() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    step_down(&mut net, "a", 1);
    net.wait_for_new_leader("a");
    net.with(id("a"), |node, now| node.command(now, 2, Command::ClearFailures));
    net.run(INTERVAL);
    assert!(net.nodes[&id("a")].cx.own_priority(net.now).ranks_last);
}
