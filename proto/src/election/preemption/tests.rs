//! Tests of preemption, under virtual time.

use super::super::preemption_limiter::PreemptionLimiter;
use super::super::test_network::{INTERVAL, LEASE, TestNetwork, id};
use super::super::{Command, Event, Fact, Input, LossCause, PeerHealth, TransferOutcome};
use super::*;
use core::time::Duration;

const THREE_VOTERS: [&str; 3] = ["a", "b", "c"];
const DELAY: Duration = Duration::from_secs(60);
const MIN_INTERVAL: Duration = Duration::from_secs(300);

/// Returns each election winner after `since`, with the time elapsed until it won.
fn leader_changes(net: &TestNetwork, since: Instant) -> Vec<(NodeId, Duration)> {
    let as_win = |(at, node_id, event): &(Instant, NodeId, Event)| {
        let gained = matches!(event, Event::LeadershipGained { .. }) && *at >= since;
        gained.then(|| (*node_id, at.since(since)))
    };
    net.events.iter().filter_map(as_win).collect()
}

/// Returns a cluster in which `a` is dead and `b` leads. All voters have warmed up, so only the
/// configured order matters.
fn cluster_led_by_b(configure: impl FnOnce(&mut super::super::Params)) -> TestNetwork {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, configure);
    net.run(Duration::from_secs(700));
    net.kill("a");
    net.run(LEASE * 2);
    assert_eq!(net.leader(), Some(id("b")));
    net
}

fn preemption_block(net: &TestNetwork) -> PreemptionBlock {
    net.nodes[&net.leader().unwrap()]
        .status(net.now)
        .preemption
        .expect("a preemption should be pending")
        .blocked_by
}

#[test]
fn returning_highest_priority_voter_preempts_after_delay() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    net.kill("a");
    net.run(LEASE * 2);
    let returned_at = net.now;
    net.start("a");
    net.run(Duration::from_secs(1_000));
    let changes = leader_changes(&net, returned_at);
    let [(leader, took)] = changes[..] else { panic!("{changes:?}") };
    assert_eq!(leader, id("a"));
    assert!(took >= DELAY && took < DELAY + INTERVAL * 3, "{took:?}");
}

#[test]
fn leader_restart_changes_leader_once_before_preemption() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    net.run(Duration::from_secs(120));
    let started_at = net.now;
    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    net.wait_for_new_leader("a");
    net.kill("a");
    net.run(INTERVAL);
    net.start("a");
    net.run(DELAY);
    assert_eq!(leader_changes(&net, started_at).len(), 1, "{:?}", leader_changes(&net, started_at));
    assert_eq!(net.leader(), Some(id("b")), "`a` must not preempt before the delay");
}

#[test]
fn recently_started_voter_does_not_preempt() {
    let mut net = cluster_led_by_b(|_| {});
    net.start("a");
    net.run(INTERVAL * 2);
    assert_eq!(net.nodes[&id("b")].status(net.now).preemption, None);
    let returned_at = net.now;
    net.run(Duration::from_secs(599) + DELAY);
    assert_eq!(
        leader_changes(&net, returned_at),
        [],
        "the warm-up and the preemption delay have not both passed"
    );
    net.run(DELAY);
    assert_eq!(net.leader(), Some(id("a")));
}

#[test]
fn preemption_needs_ten_consecutive_acknowledgements() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |params| {
        params.hysteresis.preempt_delay = INTERVAL;
    });
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    let returned_at = net.now;
    net.run(INTERVAL * 8);
    assert!(
        matches!(preemption_block(&net), PreemptionBlock::Heartbeats(1..=3)),
        "{:?}",
        preemption_block(&net)
    );
    // A missed heartbeat resets the count.
    net.drop_if = |from, to, message| {
        let heartbeat = matches!(message, ringrift_wire::Message::Heartbeat(_));
        from == id("b") && to == id("a") && heartbeat
    };
    net.run(INTERVAL * 2);
    net.drop_if = |_, _, _| false;
    net.wait_for("the preemption", |net| net.leader() == Some(id("a")));
    let took = net.now.since(returned_at);
    assert!(took > INTERVAL * 18 && took < INTERVAL * 24, "{took:?}");
}

#[test]
fn flapping_voter_never_preempts() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    // Drop heartbeats to `a` periodically, so that it is never reachable for the whole delay.
    net.drop_if = |from, to, message| match message {
        ringrift_wire::Message::Heartbeat(heartbeat) => {
            from == id("b") && to == id("a") && heartbeat.request_id % 60 < 30
        }
        _ => false,
    };
    let returned_at = net.now;
    net.run(DELAY * 20);
    assert_eq!(leader_changes(&net, returned_at), []);
}

/// The highest-priority voter acknowledges heartbeats but never reports ready. It must not block
/// the next voter in priority.
#[test]
fn second_ranked_voter_preempts_if_first_is_not_ready() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "d", "e"], |_| {});
    net.kill("a");
    net.kill("b");
    net.run(LEASE * 2);
    assert_eq!(net.leader(), Some(id("c")));
    net.start("a");
    net.start("b");
    net.drop_if = |from, _, message| {
        from == id("a") && matches!(message, ringrift_wire::Message::TransferReply(_))
    };
    net.run(DELAY + INTERVAL * 5);
    assert_eq!(net.leader(), Some(id("b")));
}

/// The highest-priority voter never acknowledges ten heartbeats in a row, so it must be skipped.
#[test]
fn second_ranked_voter_preempts_if_first_flaps() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "d", "e"], |_| {});
    net.kill("a");
    net.kill("b");
    net.run(LEASE * 2);
    net.start("a");
    net.start("b");
    net.drop_if = |from, to, message| match message {
        ringrift_wire::Message::Heartbeat(heartbeat) => {
            from == id("c") && to == id("a") && heartbeat.request_id % 20 < 10
        }
        _ => false,
    };
    net.run(DELAY * 2);
    assert_eq!(net.leader(), Some(id("b")));
}

#[test]
fn status_reports_preemption_block() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    assert_eq!(
        net.nodes[&id("a")].status(net.now).preemption,
        None,
        "`a` has the highest priority"
    );
    assert_eq!(
        net.nodes[&id("b")].status(net.now).preemption,
        None,
        "only the leader reports preemption"
    );
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    net.run(INTERVAL * 2);
    let preemption = net.nodes[&id("b")].status(net.now).preemption.unwrap();
    assert_eq!(preemption.candidate, id("a"));
    assert_eq!(preemption.blocked_by, PreemptionBlock::DelayNotElapsed);
    let remaining = net.now.until(preemption.until.unwrap());
    assert!(remaining > DELAY - INTERVAL * 4 && remaining <= DELAY, "{remaining:?}");
    let now = net.now;
    net.with(id("b"), |node, _| {
        node.handle(now, Input::PeerHealth { voter: id("a"), health: PeerHealth::Suspected(now) });
    });
    assert_eq!(preemption_block(&net), PreemptionBlock::Unreachable);
    net.with(id("b"), |node, _| {
        node.handle(now, Input::PeerHealth { voter: id("a"), health: PeerHealth::Alive });
    });
    net.run(DELAY + INTERVAL * 3);
    assert_eq!(net.leader(), Some(id("a")));
    // The new leader fails and returns immediately, so the next preemption is rate-limited.
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    net.run(DELAY + INTERVAL * 4);
    assert_eq!(net.leader(), Some(id("b")));
    assert_eq!(preemption_block(&net), PreemptionBlock::RateLimited);
}

#[test]
fn flapping_doubles_preemption_interval() {
    let mut preemptions = PreemptionLimiter::default();
    let at = |seconds: u64| Instant::ZERO + Duration::from_secs(10_000 + seconds);
    assert_eq!(
        preemptions.next_allowed_at(MIN_INTERVAL),
        Instant::ZERO,
        "the first preemption is not limited"
    );
    let (a, b) = (id("a"), id("b"));
    preemptions.record_leader(at(0), b, MIN_INTERVAL);
    let mut now = 0;
    for gap in [300, 600, 1_200, 2_400, 3_600, 3_600] {
        preemptions.record(at(now), MIN_INTERVAL);
        preemptions.record_leader(at(now), a, MIN_INTERVAL);
        assert_eq!(preemptions.interval(MIN_INTERVAL), Duration::from_secs(gap));
        preemptions.record_leader(at(now + 10), b, MIN_INTERVAL);
        let allowed_at = preemptions.next_allowed_at(MIN_INTERVAL);
        assert!(allowed_at >= at(now) + MIN_INTERVAL);
        now += allowed_at.since(at(now)).as_secs();
    }
    now += 100_000;
    preemptions.record(at(now), MIN_INTERVAL);
    assert_eq!(
        preemptions.interval(MIN_INTERVAL),
        MIN_INTERVAL,
        "the interval resets after a quiet period"
    );
}

#[test]
fn failed_preemption_is_retried_with_delay() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    net.kill("a");
    net.run(LEASE * 2);
    net.start("a");
    net.drop_if = |_, _, message| matches!(message, ringrift_wire::Message::TransferReply(_));
    net.run(DELAY * 2);
    assert_eq!(net.leader(), Some(id("b")), "nothing has changed");
    let is_failed_preemption = |(_, _, event): &(Instant, NodeId, Event)| {
        let (cause, outcome) = (LossCause::Preempted, TransferOutcome::NoTarget);
        matches!(event, Event::TransferEnded { cause: c, outcome: o, .. } if (*c, *o) == (cause, outcome))
    };
    let attempts = net.events.iter().filter(|event| is_failed_preemption(event)).count();
    assert!((1..=60).contains(&attempts), "{attempts}");
    net.drop_if = |_, _, _| false;
    net.run(INTERVAL * 5);
    assert_eq!(net.leader(), Some(id("a")));
}

#[test]
fn witness_never_preempts() {
    let mut net = TestNetwork::with_leader(&["b", "c"], |params| {
        let witness_rank = super::super::StaticRank { order: 0, gpu: true, never_leads: true };
        params.static_ranks.insert(id("a"), witness_rank);
    });
    net.start("a");
    net.run(DELAY * 3);
    assert_eq!(net.leader(), Some(id("b")));
    assert_eq!(net.nodes[&id("b")].status(net.now).preemption, None);
    net.with(id("b"), |node, now| node.command(now, 1, Command::Transfer { to: id("a") }));
    net.run(INTERVAL);
    assert!(matches!(net.reply(1), super::super::Reply::Refused(_)));
}

#[test]
fn without_failback_restart_moves_leadership_once() {
    let mut net =
        TestNetwork::with_leader(&THREE_VOTERS, |params| params.hysteresis.failback = false);
    let started_at = net.now;
    net.with(id("a"), |node, now| node.command(now, 0, Command::Stop));
    net.wait_for_new_leader("a");
    net.kill("a");
    net.start("a");
    net.run(DELAY * 30);
    assert_eq!((leader_changes(&net, started_at).len(), net.leader()), (1, Some(id("b"))));
    assert_eq!(net.nodes[&id("b")].status(net.now).next_leader, None);

    net.with(id("b"), |node, now| node.report(now, Fact::SetHealth { is_healthy: false }));
    net.wait_for_new_leader("b");
    let leader = net.leader().expect("a failed health check still moves leadership");
    net.with(leader, |node, now| node.command(now, 1, Command::Drain));
    net.wait_for_new_leader(leader.as_str());
}

#[test]
fn unresponsive_voter_is_not_announced_as_successor() {
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |_| {});
    for name in THREE_VOTERS {
        net.kill(name);
    }
    net.start("b");
    net.start("c");
    net.wait_for("a leader", |net| net.leader().is_some());
    net.run(INTERVAL * 5);
    assert_eq!(preemption_block(&net), PreemptionBlock::Unreachable);
    let leader = &net.nodes[&net.leader().unwrap()];
    assert_eq!(leader.status(net.now).next_leader, None);
    assert_eq!(leader.notice(net.now).unwrap().leadership.unwrap().successor, None);
}

#[test]
fn restarted_voter_is_not_preferred_until_its_check_passes() {
    let pass_health_check = |net: &mut TestNetwork, name| {
        net.with(id(name), |node, now| {
            node.report(now, Fact::SetHealth { is_healthy: true });
        });
    };
    let mut net = TestNetwork::with_leader(&THREE_VOTERS, |params| params.checks_health = true);
    for name in THREE_VOTERS {
        pass_health_check(&mut net, name);
    }
    net.run(INTERVAL * 5);
    net.kill("a");
    net.run(LEASE * 2);
    assert_eq!(net.leader(), Some(id("b")));
    // The leader hears from the new process, but never receives its priority.
    net.drop_if =
        |from, _, message| from == id("a") && matches!(message, ringrift_wire::Message::PreVote(_));
    net.start("a");
    net.run(INTERVAL * 2);
    net.with(id("b"), |node, now| node.command(now, 1, Command::StepDown));
    net.wait_for_new_leader("b");
    assert_eq!(net.leader(), Some(id("c")));
    net.run(DELAY * 3);
    assert_eq!(net.leader(), Some(id("c")));
    // A successor needs its pre-votes.
    net.drop_if = |_, _, _| false;
    pass_health_check(&mut net, "a");
    net.wait_for("failback", |net| net.leader() == Some(id("a")));
}
