//! Rolling upgrades and rollbacks of five voters under load, with the binary of the previous release.
//!
//! Clients poll every node throughout, and a checker fails the test if two nodes lead at once.

mod connections;
mod mixed;
mod services;
mod table;
mod versions;
mod work_stop;

use core::time::Duration;
use rustix::process::Signal;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use super::{ALL, LONG_LEASE};
use support::cluster::{Cluster, on_loopback};
use support::http::Client;
use support::releases::{current_binary, next_version_binary, previous_binary};
use support::wait_for;
use support::watch::Tenure;

/// Polls several routes of a node until `stop` is set, and counts the responses.
fn generate_load(http: SocketAddr, stop: &AtomicBool, responses: &AtomicU64) {
    let stopped = || stop.load(Ordering::Relaxed);
    while !stopped() {
        for path in ["/status", "/members", "/metrics", "/election/status"] {
            let response =
                Client::connect(http).and_then(|mut client| client.request("GET", path, stopped));
            responses.fetch_add(u64::from(response.is_ok()), Ordering::Relaxed);
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Stops the load on drop, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` while every node is being polled.
fn under_load<T>(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster) -> T) -> T {
    let (stop, responses) = (AtomicBool::new(false), AtomicU64::new(0));
    let hosts: Vec<_> =
        ALL.iter().map(|&node| (cluster.net(node).clone(), cluster.http(node))).collect();
    let result = thread::scope(|scope| {
        let _stopped = StopOnDrop(&stop);
        for (net, http) in &hosts {
            scope.spawn(|| net.within(|| generate_load(*http, &stop, &responses)));
        }
        work(cluster)
    });
    assert!(responses.load(Ordering::Relaxed) > 100);
    result
}

/// Stops a supervised node. Unlike [`Cluster::kill`], which kills only the supervisor, this waits until
/// the node has released its ports and its data directory.
#[track_caller]
fn stop(cluster: &mut Cluster, node: usize) {
    cluster.signal(node, Signal::TERM);
    assert_eq!(cluster.wait_exit(node), Some(0));
}

/// Restarts `node` with the given binary and waits until it is ready. No node may receive a
/// datagram that it cannot decode.
#[track_caller]
fn replace(cluster: &mut Cluster, node: usize, program: &Path) {
    stop(cluster, node);
    cluster.start_binary(node, program);
    wait_for("the node to be ready", || {
        cluster.request(node, "GET", "/ready").filter(|response| response.status == 200).map(drop)
    });
    cluster.wait_settled();
    assert_all_decoded(cluster);
}

/// Asserts that no node has rejected a datagram since it started.
#[track_caller]
fn assert_all_decoded(cluster: &Cluster) {
    for other in cluster.running() {
        let rejected = |labels: &str| {
            cluster.metric(other, &format!("ringrift_p2p_datagrams_rejected_total{labels}"))
        };
        // Datagrams may be duplicated.
        let undecodable = rejected("") - rejected("{reason=\"replayed\"}");
        assert!(undecodable < 0.5, "{other} could not read {undecodable} datagrams");
    }
}

/// Replaces every voter's binary in the documented order, with one planned leader change.
#[track_caller]
fn replace_all(cluster: &mut Cluster, program: &Path) {
    let (leader, term) = cluster.wait_agreed(&ALL);
    for node in ALL.into_iter().filter(|&node| node != leader) {
        replace(cluster, node, program);
        let leadership = cluster.wait_agreed(&ALL);
        assert_eq!(leadership, (leader, term), "a follower's restart moved leadership");
    }
    // The leader goes last: it steps down while all voters are up, and is replaced as a follower.
    cluster.step_down(leader);
    let new_leadership = cluster.wait_agreed(&ALL);
    let is_first_try = new_leadership.1 == term + 1;
    assert!(
        new_leadership.0 != leader && is_first_try,
        "{new_leadership:?} after {:?}",
        (leader, term)
    );
    replace(cluster, leader, program);
    assert_eq!(
        new_leadership,
        cluster.wait_agreed(&ALL),
        "the return of the old leader moved leadership"
    );
}

/// Prints the leaderless gaps between consecutive leaders.
fn print_gaps(label: &str, tenures: &[Tenure]) {
    let gaps = tenures
        .windows(2)
        .map(|pair| pair[1].began_by.saturating_duration_since(pair[0].lasted_to));
    println!("{label}: leaderless for {:?}", gaps.collect::<Vec<_>>());
}

#[test]
fn encrypted_cluster_upgrades_from_the_previous_release_and_rolls_back() {
    let old_binary = previous_binary();
    let mut cluster = on_loopback(5, LONG_LEASE);
    cluster.encrypt();
    let watch = cluster.watch();
    ALL.into_iter().for_each(|node| cluster.start_binary(node, &old_binary));
    cluster.wait_settled();
    let (_, term) = cluster.wait_agreed(&ALL);
    under_load(&mut cluster, |cluster| {
        replace_all(cluster, &current_binary());
        replace_all(cluster, &old_binary);
    });
    // The first election may be repeated in a higher term, which is unrelated to the upgrade.
    let mut tenures = watch.check(false);
    tenures.retain(|tenure| tenure.term >= term);
    assert_eq!(tenures.len(), 3, "one planned change each way: {tenures:?}");
    print_gaps("from the previous release and back", &tenures);
}

/// Captures at least ten datagrams from each voter and returns their versions.
fn capture_versions(cluster: &Cluster) -> BTreeSet<u8> {
    let listen = || {
        let mut socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).unwrap();
        let mut versions = BTreeSet::new();
        let mut counts: BTreeMap<[u8; 4], usize> = BTreeMap::new();
        let mut packet = [0; 2_048];
        while counts.values().filter(|count| **count >= 10).count() < ALL.len() {
            let length = socket.read(&mut packet).unwrap();
            // Skip the IPv4 and UDP headers.
            if let Some([b'R', b'R', version, ..]) = packet[..length].get(28..) {
                versions.insert(*version);
                let sender = packet[12..16].try_into().unwrap();
                *counts.entry(sender).or_default() += 1;
            }
        }
        versions
    };
    cluster.net(0).within(listen)
}

/// Returns the version of the newest slot in a node's vote store.
fn stored_version(cluster: &Cluster, node: usize) -> u8 {
    let votes = fs::read(cluster.store(node).join("votes")).unwrap();
    let slots = [&votes[..4_096], &votes[4_096..]];
    let newest =
        slots.into_iter().max_by_key(|slot| slot[12..20].iter().rev().copied().collect::<Vec<_>>());
    newest.unwrap()[8]
}

/// The next version adds a field to datagrams and to the vote store. Neither is written until every
/// voter can read it, so any voter can roll back until then.
#[test(part = "next-version")]
fn format_upgrade_causes_no_unplanned_election() {
    let next = next_version_binary();
    let mut cluster = on_loopback(5, LONG_LEASE);
    let watch = cluster.watch();
    ALL.into_iter().for_each(|node| cluster.start_binary(node, &current_binary()));
    cluster.wait_settled();
    let (_, term) = cluster.wait_agreed(&ALL);
    under_load(&mut cluster, |cluster| {
        let (leader, _) = cluster.wait_agreed(&ALL);
        let follower = ALL.into_iter().find(|&node| node != leader).unwrap();
        replace(cluster, follower, &next);
        assert_eq!(capture_versions(cluster), BTreeSet::from([1]));
        replace(cluster, follower, &current_binary());
        replace_all(cluster, &next);
        wait_for("the next version in datagrams", || {
            capture_versions(cluster).contains(&2).then_some(())
        });
        // Force a write to the vote stores.
        let (leader, _) = cluster.wait_agreed(&ALL);
        cluster.step_down(leader);
        cluster.wait_agreed(&ALL);
        let is_written =
            || ALL.iter().all(|&node| stored_version(cluster, node) == 3).then_some(());
        wait_for("the next version in the vote stores", is_written);
    });
    let mut tenures = watch.check(false);
    tenures.retain(|tenure| tenure.term >= term);
    assert_eq!(tenures.len(), 3, "two planned changes: {tenures:?}");
    print_gaps("to the next version", &tenures);
}
