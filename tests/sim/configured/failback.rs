//! Failback during rolling restarts, in which the voters warm up one after another.

use core::time::Duration;
use ringrift_proto::election::{self, LossCause};
use ringrift_proto::node::{Command, Event};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;

use super::net::{Net, SECOND, default_voters, id};

/// The timings of the runbook's file. Rare probes make simulated hours cheap.
const RUNBOOK: &str = "election: {heartbeat_interval: 15, peer_timeout: 60, election_timeout: 30}
membership.probe_interval: 10s";

/// Outlasts a warm-up, and any preemption that follows it.
const SETTLING_TIME: Duration = Duration::from_mins(20);

/// Orders of restarts, by the index of the voter. `v1`, at index 0, ranks first, and `v5` last.
const ORDERS: [[usize; 5]; 4] =
    [[4, 3, 2, 1, 0], [1, 2, 3, 4, 0], [0, 1, 2, 3, 4], [4, 1, 0, 3, 2]];

/// Restarts each voter of a settled cluster in `order`, `pace` apart. As in the manual's upgrade, a
/// leader steps down first.
fn rolling_restart(order: [usize; 5], pace: Duration) -> Net {
    let mut net = Net::with_voters(default_voters(RUNBOOK), 1);
    net.run(SETTLING_TIME);

    for voter in order {
        if net.leaders() == [voter] {
            net.command(voter, Command::StepDown);
            net.run(SECOND);
        }
        net.command(voter, Command::Stop);
        net.run(SECOND);
        net.kill(voter);
        net.start_again(voter, false);
        net.run(pace);
    }

    net.run(SETTLING_TIME);
    net
}

/// Returns each leader that has lost its leadership, with the cause, oldest first.
fn former_leaders(net: &Net) -> Vec<(Instant, NodeId, LossCause)> {
    let mut losses = Vec::new();
    for process in &net.processes {
        for (at, event) in &process.events {
            if let Event::Election(election::Event::LeadershipLost { cause, .. }) = event {
                losses.push((*at, process.name, *cause));
            }
        }
    }
    losses.sort_by_key(|(at, ..)| *at);
    losses
}

fn assert_failback_lasts(order: [usize; 5], pace: Duration) {
    let net = rolling_restart(order, pace);
    let losses = former_leaders(&net);
    let history = format!("order {order:?}, pace {pace:?}: {losses:?}");

    for [(_, _, first), (_, _, second)] in losses.array_windows() {
        assert_ne!([*first, *second], [LossCause::Preempted; 2], "{history}");
    }
    let leaders: Vec<_> = net.leaders().iter().map(|&index| net.processes[index].name).collect();
    assert_eq!(leaders, [id("v1")], "{history}");
}

/// `v5` is the first to have warmed up, while `v1` leads again.
#[test]
fn longer_uptime_does_not_depose_a_better_leader() {
    assert_failback_lasts([4, 3, 2, 1, 0], SECOND * 60);
}

/// `v5` succeeds `v1`, and the others then warm up from the worst to the best.
#[test]
fn longer_uptime_does_not_overtake_a_better_challenger() {
    assert_failback_lasts([4, 3, 2, 1, 0], SECOND * 180);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn failback_lasts_at_every_pace() {
    for order in ORDERS {
        for seconds in [2, 10, 30, 60, 100, 140, 180, 240, 300, 450, 590, 630, 700, 1_200, 3_600] {
            assert_failback_lasts(order, SECOND * seconds);
        }
    }
}
