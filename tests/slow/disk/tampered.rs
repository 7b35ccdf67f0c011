//! Disks on which `fdatasync` fails, takes seconds, or hangs.

use serde_json::Value;

use super::{ALL, STEADY, log_of, wait_leader_moved, wait_store_failed, wait_store_recovered};
use support::cluster::{Cluster, Timing, on_disk};
use support::harness::needs;
use support::tracer::Tracer;
use support::wait_for;

/// The strace action that delays a system call by 1,000 s.
const HANG: &str = "delay_enter=1000000000";

/// Returns five voters, not yet started, whose disk I/O a [`Tracer`] can tamper with.
fn five_voters() -> Cluster {
    five_voters_with(STEADY)
}

fn five_voters_with(timing: Timing) -> Cluster {
    needs(&["strace"]);
    on_disk(5, timing)
}

/// Asserts that a node still serves HTTP and exchanges datagrams.
#[track_caller]
fn assert_responsive(cluster: &Cluster, node: usize) {
    for path in ["/health", "/status", "/metrics", "/election/status"] {
        let response = cluster.request(node, "GET", path).expect("no response");
        assert_eq!(response.status, 200, "{path}");
    }
    let datagram_counts = |cluster: &Cluster| {
        let metric_name = |suffix: &str| format!("ringrift_p2p_datagrams_{suffix}");
        [
            metric_name("received_total{kind=\"heartbeat\"}"),
            metric_name("received_total{kind=\"ping\"}"),
            metric_name("sent_total{kind=\"ack\"}"),
        ]
        .map(|name| cluster.metric(node, &name))
    };
    let before = datagram_counts(cluster);
    wait_for("heartbeats and pings", || {
        let now = datagram_counts(cluster);
        now.iter().zip(before).all(|(now, before)| *now >= before + 3.0).then_some(())
    });
}

#[test]
fn leader_with_hung_disk_steps_down_and_stays_responsive() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let tracer = Tracer::attach(&cluster, leader, HANG);
    let reason = wait_store_failed(&cluster, leader);
    assert!(reason.contains("has not responded for 5 s"), "{reason}");
    let successor = wait_leader_moved(&cluster, leader);
    assert_responsive(&cluster, leader);
    cluster.wait_settled();
    assert!(log_of(&cluster, leader).contains("store_failed"));
    drop(tracer);
    wait_store_recovered(&cluster, leader);
    assert_eq!(cluster.wait_agreed(&ALL).0, successor);
    watch.check(false);
}

#[test]
fn hung_disks_keep_leader_but_delay_failover() {
    // Five tracers can stall the leader for seconds on a busy machine. The lease still has to be
    // renewed on hung disks, because the transfer is attempted at least 8 s after they hang.
    let mut cluster = five_voters_with(Timing { heartbeat_ms: 500, lease_ms: 5_000 });
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_settled();
    // Wait until no writes are pending: followers persist a new leader's first heartbeat, and the
    // first election may be repeated.
    let (leader, term) = wait_for("an election with no pending writes", || {
        let (leader, term) = cluster.wait_agreed(&ALL);
        let voters = cluster.request(leader, "GET", "/voters")?;
        let voters: Value = serde_json::from_str(&voters.body).unwrap();
        (voters["confirmed"] == true).then_some((leader, term))
    });
    // Attach to the leader last, because attaching to all nodes can take a while.
    let mut tracers = [0, 1, 2, 3, 4].map(|_: usize| None);
    for node in (1..=ALL.len()).map(|offset| (leader + offset) % ALL.len()) {
        tracers[node] = Some(Tracer::attach(&cluster, node, HANG));
    }
    for node in ALL {
        wait_store_failed(&cluster, node);
    }
    wait_for("an attempted leadership transfer", || {
        log_of(&cluster, leader).contains("no_target").then_some(())
    });
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    // A traced process does not exit until its tracer detaches.
    tracers[leader] = None;
    cluster.kill(leader);
    let running = cluster.running();
    let reasons = cluster.wait_leaderless(&running);
    assert!(reasons.iter().any(|reason| reason.contains("vote store")), "{reasons:?}");
    drop(tracers);
    let (successor, later_term) = cluster.wait_agreed(&running);
    assert!(successor != leader && later_term > term);
    watch.check(true);
}

#[test]
fn election_succeeds_without_hung_voter() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let hung_voter = (leader + 1) % ALL.len();
    let tracer = Tracer::attach(&cluster, hung_voter, HANG);
    cluster.kill(leader);
    let (successor, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(successor != hung_voter && later_term > term);
    assert_responsive(&cluster, hung_voter);
    wait_store_failed(&cluster, hung_voter);
    drop(tracer);
    wait_store_recovered(&cluster, hung_voter);
    watch.check(true);
}

#[test]
fn write_errors_stop_leading_and_voting() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let follower = (leader + 1) % ALL.len();
    let tracers = [leader, follower].map(|node| Tracer::attach(&cluster, node, "error=EIO"));
    for node in [leader, follower] {
        let reason = wait_store_failed(&cluster, node);
        assert!(reason.contains("Input/output error") || reason.is_empty(), "{reason}");
    }
    let successor = wait_leader_moved(&cluster, leader);
    assert_ne!(successor, follower);
    assert!(log_of(&cluster, leader).contains("store_failed"));
    // The periodic disk probe reports the failure too, but only a failed vote write proves that the
    // follower withheld its vote.
    wait_for("a vote that could not be written", || {
        log_of(&cluster, follower).contains("cannot write the vote store").then_some(())
    });
    // Three voters can write, exactly a quorum. Losing one of them leaves no leader.
    cluster.kill(successor);
    cluster.wait_leaderless(&cluster.running());
    drop(tracers);
    for node in [leader, follower] {
        wait_store_recovered(&cluster, node);
    }
    let (_, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(later_term > term);
    watch.check(false);
}

#[test]
fn slow_disks_delay_elections_but_keep_leases() {
    let timing = Timing { heartbeat_ms: 500, lease_ms: 8_000 };
    let mut cluster = five_voters_with(timing);
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let tracers = ALL.map(|node| Tracer::attach(&cluster, node, "delay_enter=1500000"));
    // The store checks pass, and heartbeats are still acknowledged.
    let acknowledged = |cluster: &Cluster| {
        cluster.metric(leader, "ringrift_p2p_leader_heartbeats_acknowledged_total")
    };
    let before = acknowledged(&cluster);
    wait_for("two leases of heartbeats", || {
        (acknowledged(&cluster) > before + 100.0).then_some(())
    });
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    let output = cluster.cli(leader, &["step-down"]).output().expect("failed to run command");
    drop(output);
    let successor = wait_leader_moved(&cluster, leader);
    assert!(cluster.wait_agreed(&ALL).1 > term);
    for node in ALL {
        assert_eq!(super::store_status(&cluster, node)["works"], true, "{node}");
    }
    assert_responsive(&cluster, leader);
    assert_ne!(successor, leader);
    drop(tracers);
    watch.check(false);
}
