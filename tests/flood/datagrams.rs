//! Datagram floods against the leader and against a follower.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::{ALL, KEY, TIMING, acknowledged_heartbeats, encrypted_cluster, exclusive};
use support::cluster::{Cluster, PORT};
use support::flood::{self, Flood};
use support::net::Net;
use support::{NAMES, poll_until, wait_for};

/// The minimum size of a flood.
const MIN_DATAGRAMS: u64 = 200_000;

/// The acknowledgements required during a flood: more than one lease's worth from each of four
/// followers.
const MIN_ACKNOWLEDGEMENTS: f64 = 4.0 * 8.0;

/// The number of datagrams captured for replay.
const CAPTURE_COUNT: usize = 30;

/// The number of threads that it takes to send faster than a node reads. On two cores, four are too few.
const SENDER_THREADS: usize = 16;

/// The allowed memory growth in kilobytes. The allocator retains what a burst needed.
const MAX_GROWTH_KB: u64 = 4_096;

/// Returns the resident memory of a node in kilobytes.
fn resident_kb(cluster: &Cluster, node: usize) -> u64 {
    let pid = cluster.status(node).number("pid");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).expect("parse the number")
}

/// Floods the leader and then a follower with the result of `prepare`. Heartbeats must keep
/// flowing, and each target must count rejections for all of `reasons`.
fn assert_withstands_flood<T>(
    prepare: impl Fn(&Cluster, SocketAddrV4) -> T,
    start: impl Fn(Arc<Net>, SocketAddrV4, T) -> Flood,
    reasons: &[&str],
) {
    let mut cluster = encrypted_cluster();
    cluster.start_all();
    cluster.wait_settled();
    let before = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    for node in [before.0, (before.0 + 1) % ALL.len()] {
        let to = SocketAddrV4::new(cluster.address(node), PORT);
        let prepared = prepare(&cluster, to);
        let _exclusive = exclusive();
        let resident_before = resident_kb(&cluster, node);
        let baseline = acknowledged_heartbeats(&cluster, before.0);
        let members = |node| cluster.status(node).number("total_peers");
        let members_before = members(node);
        let counts = || reasons.iter().map(|reason| rejected(&cluster, node, reason));
        let counts_before: Vec<f64> = counts().collect();
        let flood = start(Arc::clone(cluster.net(0)), to, prepared);
        wait_for("heartbeats to be acknowledged under the flood", || {
            let progress = acknowledged_heartbeats(&cluster, before.0) - baseline;
            (progress >= MIN_ACKNOWLEDGEMENTS && flood.sent() >= MIN_DATAGRAMS).then_some(())
        });
        for ((reason, now), before) in reasons.iter().zip(counts()).zip(counts_before) {
            assert!(now > before, "{} rejected nothing with reason {reason}", NAMES[node]);
        }
        assert_eq!(cluster.agreed(&[before.0]), Some(before), "{}", cluster.views());
        drop(flood);
        assert_eq!(cluster.wait_agreed(&ALL), before);
        assert_eq!(members(node), members_before);
        let growth_kb = resident_kb(&cluster, node).saturating_sub(resident_before);
        assert!(growth_kb < MAX_GROWTH_KB, "{} grew by {growth_kb} kB", NAMES[node]);
    }
    watch.check(/* no_early_release */ true);
}

/// Captures the cluster's datagrams to one node.
fn capture(cluster: &Cluster, to: SocketAddrV4) -> Vec<(SocketAddrV4, Vec<u8>)> {
    flood::capture(cluster.net(0), to, CAPTURE_COUNT)
}

fn rejected(cluster: &Cluster, node: usize, reason: &str) -> f64 {
    let name = format!("ringrift_p2p_datagrams_rejected_total{{reason=\"{reason}\"}}");
    cluster.metric(node, &name)
}

/// Interleaves equal numbers of each kind of datagram.
fn interleave(kinds: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
    let longest = kinds.iter().map(Vec::len).max().unwrap_or(0);
    (0..longest)
        .flat_map(|index| kinds.iter().map(move |kind| kind[index % kind.len()].clone()))
        .collect()
}

/// The flood mixes garbage, another cluster's datagrams, datagrams under another key, and replays.
#[test]
fn flood_does_not_starve_heartbeats() {
    let prepare = |cluster: &Cluster, to| {
        let captured = capture(cluster, to).into_iter().map(|(_, datagram)| datagram).collect();
        let others = [("another", KEY), ("test", !KEY)];
        let [other_cluster, key] = others.map(|(name, key)| flood::sealed_heartbeats(name, key));
        interleave(&[flood::garbage(), other_cluster, key, captured])
    };
    assert_withstands_flood(
        prepare,
        Flood::from_outsider,
        &["magic", "cluster", "seal", "replayed"],
    );
}

/// The flood can crowd out the voter whose address it spoofs, as SECURITY.md says, so it uses only one.
#[test]
fn spoofed_replay_does_not_change_leader() {
    let prepare = |cluster: &Cluster, to: SocketAddrV4| {
        // The leader's flood spares the follower that is flooded next. Otherwise the two could fall
        // back to TCP, and would no longer count each other's duplicates as replays.
        let (leader, _) = cluster.wait_agreed(&ALL);
        let is_for_leader = *to.ip() == cluster.address(leader);
        let sender = if is_for_leader { (leader + 2) % ALL.len() } else { leader };

        let mut captured = capture(cluster, to);
        captured.retain(|(from, _)| *from.ip() == cluster.address(sender));
        captured
    };
    assert_withstands_flood(
        prepare,
        |net, to, captured| Flood::spoofed(net, to, &captured),
        &["replayed"],
    );
}

/// Captures datagrams to one node until there are some from every other voter.
fn capture_all_voters(cluster: &Cluster, to: SocketAddrV4) -> Vec<(SocketAddrV4, Vec<u8>)> {
    let mut captured = Vec::new();
    wait_for("a datagram from every voter", || {
        captured.extend(capture(cluster, to));
        let senders: BTreeSet<_> = captured.iter().map(|(from, _)| *from.ip()).collect();
        (senders.len() == ALL.len() - 1).then_some(())
    });
    captured
}

/// This flood can crowd out all followers, so the leader may lose its lease, as SECURITY.md says.
#[test]
fn spoofing_all_voters_never_yields_two_leaders_and_one_leads_afterwards() {
    let mut cluster = encrypted_cluster();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();

    let to = SocketAddrV4::new(cluster.address(leader), PORT);
    let captured = capture_all_voters(&cluster, to);
    let _exclusive = exclusive();
    let replays_before = rejected(&cluster, leader, "replayed");

    let start_flood = |_| Flood::spoofed(Arc::clone(cluster.net(0)), to, &captured);
    let floods: Vec<Flood> = (0..SENDER_THREADS).map(start_flood).collect();
    let started_at = Instant::now();
    wait_for("a flood that leaves time for a failover", || {
        let sent: u64 = floods.iter().map(Flood::sent).sum();
        (sent >= MIN_DATAGRAMS && started_at.elapsed() >= 3 * TIMING.lease()).then_some(())
    });
    drop(floods);

    let agreed = poll_until(10 * TIMING.lease(), || cluster.agreed(&ALL));
    assert!(agreed.is_some(), "no leader within ten leases of the flood:\n{}", cluster.views());
    assert!(rejected(&cluster, leader, "replayed") > replays_before, "the flood did not arrive");
    watch.check(/* no_early_release */ false);
}

/// Restarted voters have empty replay windows, but must not follow a dead leader whose datagrams
/// are replayed.
#[test]
fn restarted_voters_ignore_replay_of_dead_leader() {
    const PER_VOTER: usize = 40;
    let mut cluster = encrypted_cluster();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let address_of = |node: usize| SocketAddrV4::new(cluster.address(node), PORT);
    let others: Vec<usize> = ALL.into_iter().filter(|&node| node != leader).collect();
    let net = Arc::clone(cluster.net(leader));
    let recorded: Vec<(SocketAddrV4, Vec<Vec<u8>>)> = thread::scope(|scope| {
        let record = |&node: &usize| {
            let (net, to, from) = (&net, address_of(node), address_of(leader));
            scope.spawn(move || {
                let captured = flood::capture(net, to, PER_VOTER).into_iter();
                (
                    to,
                    captured
                        .filter(|(source, _)| *source == from)
                        .map(|(_, bytes)| bytes)
                        .collect(),
                )
            })
        };
        let all: Vec<_> = others.iter().map(record).collect();
        all.into_iter().map(|thread| thread.join().expect("the capture thread finishes")).collect()
    });
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    let from = address_of(leader);
    ALL.iter().for_each(|&node| cluster.kill(node));
    others.iter().for_each(|&node| cluster.start(node));
    let impostor_socket =
        net.within(|| UdpSocket::bind(from).expect("the dead leader's address is free"));
    assert!(
        recorded.iter().all(|(_, datagrams)| !datagrams.is_empty()),
        "the leader must have sent to every voter"
    );
    let next = (0..200).find_map(|turn| {
        for (to, datagrams) in &recorded {
            impostor_socket
                .send_to(&datagrams[turn % datagrams.len()], to)
                .expect("send a datagram");
        }
        // Roughly the original rate.
        thread::sleep(Duration::from_millis(100));
        for &node in &others {
            let status = cluster.try_status(node);
            let reported_leader = status.as_ref().and_then(|status| status.text("leader_id"));
            assert_ne!(reported_leader, Some(NAMES[leader]), "{}", cluster.views());
        }
        cluster.agreed(&others)
    });
    let (next, next_term) = next.unwrap_or_else(|| panic!("no leader:\n{}", cluster.views()));
    assert!(next != leader && next_term > term);
}
