//! Tests of forced elections, on both leaders and followers. The other operator commands are tested
//! in `transfer/tests.rs`.

use super::super::auto_lease::LeaseRange;
use super::super::test_network::{INTERVAL, LEASE, TestNetwork, id};
use super::super::{Command, Fact, Input, PeerHealth};
use super::*;

const FIVE_VOTERS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Forces an election by sending [`Command::Trigger`] to the named voter, and waits for the reply.
fn trigger(net: &mut TestNetwork, name: &str) -> Reply {
    let command_id = 100 + net.replies.len() as u64;
    net.with(id(name), |node, now| node.command(now, command_id, Command::Trigger));
    let has_reply =
        |net: &TestNetwork| net.replies.iter().any(|(_, _, reply_id, _)| *reply_id == command_id);
    net.wait_for("a reply", has_reply);
    net.reply(command_id).clone()
}

fn refusal_code(reply: &Reply) -> &'static str {
    match reply {
        Reply::Refused(why) | Reply::TryLater { why, .. } => why.code(),
        _ => panic!("{reply:?}"),
    }
}

#[test]
fn trigger_on_any_voter_elects_next_best() {
    for recipient in ["a", "e"] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
        let term = net.term() + 1;
        let done = Reply::Done { leader: Some(id("b")), term, note: None };
        assert_eq!(trigger(&mut net, recipient), done);
        net.run(LEASE * 2);
        assert_eq!(
            (net.leader(), net.term()),
            (Some(id("b")), term),
            "leadership moved exactly once"
        );
        assert!(net.nodes[&id("a")].cx.own_priority(net.now).ranks_last);
        assert_eq!(refusal_code(&trigger(&mut net, recipient)), "COOLDOWN");
    }
}

#[test]
fn trigger_without_ready_successor_changes_nothing() {
    for recipient in ["a", "e"] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
        for name in &FIVE_VOTERS[1..] {
            let problem = Some("gone".to_owned());
            net.with(id(name), |node, now| {
                node.report(now, Fact::StoreChecked { problem });
            });
        }
        let term = net.term();
        for _ in 0..2 {
            assert_eq!(refusal_code(&trigger(&mut net, recipient)), "NO_TARGET");
            assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
        }
        net.run(LEASE * 3);
        assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
    }
}

/// Recent heartbeat replies must not count as readiness, or the leader would resign with no
/// possible successor.
#[test]
fn trigger_keeps_leader_just_after_partition() {
    for recipient in ["a", "b"] {
        let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |params| {
            params.lease = LeaseRange::fixed(LEASE * 4);
            params.max_lease = LEASE * 4;
        });
        net.drop_if = |from, to, _| (from <= id("b")) != (to <= id("b"));
        assert_eq!(refusal_code(&trigger(&mut net, recipient)), "NO_TARGET");
        assert_eq!(net.leader(), Some(id("a")));
    }
}

#[test]
fn trigger_reports_time_left_on_dead_leaders_lease() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.kill("a");
    let Reply::TryLater { why: Refused::Promised { to, .. }, after } = trigger(&mut net, "c")
    else {
        panic!("{:?}", net.replies)
    };
    assert!(after > LEASE - INTERVAL * 2 && after <= LEASE && to == id("a"), "{after:?}");
    net.run(after + INTERVAL / 2);
    assert!(net.leader().is_some(), "an election followed automatically");
}

#[test]
fn forwarded_trigger_ends_when_leader_is_suspected() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    // Membership has not noticed yet.
    net.drop_if = |from, to, _| from == id("a") || to == id("a");
    net.with(id("c"), |node, now| node.command(now, 1, Command::Trigger));
    net.run(INTERVAL);
    assert!(net.replies.is_empty());
    net.with(id("c"), |node, now| {
        node.handle(now, Input::PeerHealth { voter: id("a"), health: PeerHealth::Suspected(now) });
    });
    // The leader may have received the request, so the reply must leave the outcome open.
    assert!(
        matches!(net.reply(1), Reply::TryLater { why: Refused::TransferTimedOut { .. }, .. }),
        "{:?}",
        net.replies
    );
}

#[test]
fn leaderless_trigger_requires_eligible_voter() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.with(id("b"), |node, now| node.command(now, 1, Command::Drain));
    net.with(id("c"), |node, now| {
        node.report(now, Fact::StoreChecked { problem: Some("gone".to_owned()) });
    });
    net.run(INTERVAL);
    // Drop all pre-vote replies, so that the cluster stays leaderless.
    net.drop_if = |_, _, message| matches!(message, Message::PreVoteReply(_));
    net.with(id("a"), |node, now| node.handle(now, Input::Halt));
    net.run(LEASE * 2);
    assert_eq!(refusal_code(&trigger(&mut net, "a")), "STOPPING");
    assert_eq!(refusal_code(&trigger(&mut net, "b")), "DRAINED");
    assert_eq!(refusal_code(&trigger(&mut net, "c")), "STORE");
    net.with(id("c"), |node, now| {
        node.report(now, Fact::StoreChecked { problem: None });
    });
    assert_eq!(trigger(&mut net, "c"), Reply::AlreadyInProgress);
}

#[test]
fn forwarded_trigger_times_out() {
    let mut net = TestNetwork::with_leader(&FIVE_VOTERS, |_| {});
    net.drop_if = |_, _, message| matches!(message, Message::ForwardedTrigger(_));
    let sent_at = net.now;
    let timeout = Timeouts::of(&net.nodes[&id("c")].cx).forwarded();
    assert_eq!(refusal_code(&trigger(&mut net, "c")), "TIMEOUT");
    assert_eq!(net.now.since(sent_at), timeout);
    assert_eq!(net.leader(), Some(id("a")));
}

#[test]
fn raised_lease_lapses_when_it_expires() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |params| {
        params.heartbeat_interval = Duration::from_secs(1);
        params.lease = LeaseRange::auto(params.heartbeat_interval);
        params.max_lease = params.lease.max;
    });
    let term = net.term();
    let shortest = net.nodes[&id("a")].cx.lease();

    // A stall that the lease survives raises it.
    net.drop_if = |_, to, _| to == id("a");
    net.run(shortest / 2);
    net.drop_if = |_, _, _| false;
    net.run(shortest);
    assert!(net.nodes[&id("a")].cx.lease() > shortest);

    net.drop_if = |_, _, _| true;
    net.wait_for("the lease to expire", |net| net.leader().is_none());
    let expired_at = net.now;
    net.run(shortest);
    let history = &net.nodes[&id("a")].cx.journal.history;
    let election = history.iter().find(|election| election.term == term).unwrap();
    let early_by = expired_at.since(election.lapsed_at.unwrap());
    assert!(early_by < Duration::from_millis(20), "{early_by:?}");
}
