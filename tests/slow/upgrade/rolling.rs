//! Rolling upgrades and rollbacks of five voters under load, with the released binaries.
//!
//! Clients poll every node throughout, and a checker fails the test if two nodes lead at once.

mod connections;
mod locks;
mod long_grace;
mod moved_worker;
mod services;
mod table;
mod versions;
mod witness;
mod work_stop;
mod workers;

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
use support::releases::{PREVIOUS_RELEASE, current_binary, next_version_binary, released_binary};
use support::watch::Tenure;
use support::{NAMES, wait_for};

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

/// Returns how many datagrams of an unknown kind a node has received.
fn unknown_kinds(cluster: &Cluster, node: usize) -> u64 {
    cluster.metric(node, "ringrift_p2p_datagrams_rejected_total{reason=\"unknown_kind\"}") as u64
}

/// Stops a supervised node. Unlike [`Cluster::kill`], which kills only the supervisor, this waits until
/// the node has released its ports and its data directory.
#[track_caller]
fn stop(cluster: &mut Cluster, node: usize) {
    cluster.signal(node, Signal::TERM);
    assert_eq!(cluster.wait_exit(node), Some(0));
}

/// Restarts `node` with the given binary and waits until it is ready. No node may receive a
/// datagram that it cannot decode, except that a node rolled back to 0.2.0 or earlier can receive messages meant for
/// its previous process.
#[track_caller]
fn replace(cluster: &mut Cluster, node: usize, program: &Path) {
    stop(cluster, node);
    cluster.start_binary(node, program);
    wait_for("the node to be ready", || {
        cluster.request(node, "GET", "/ready").filter(|response| response.status == 200).map(drop)
    });
    cluster.wait_settled();
    let is_rollback = ["8902267", "0.2.0"].iter().any(|release| program.ends_with(release));
    assert_all_decoded(cluster, /* allows_unknown_kinds */ is_rollback);
}

/// Asserts that no node has rejected a datagram since it started.
#[track_caller]
fn assert_all_decoded(cluster: &Cluster, allows_unknown_kinds: bool) {
    for other in cluster.running() {
        let rejected = |labels: &str| {
            cluster.metric(other, &format!("ringrift_p2p_datagrams_rejected_total{labels}"))
        };
        // Datagrams may be duplicated.
        let mut undecodable = rejected("") - rejected("{reason=\"replayed\"}");
        if allows_unknown_kinds {
            undecodable -= unknown_kinds(cluster, other) as f64;
        }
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
    // The second 0.1.0 release needs a second election if a busy voter handles the successor's vote
    // request before the message that releases its promise to the old leader.
    let is_first_try = new_leadership.1 == term + 1 || program.ends_with("8902267");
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

fn upgrade_and_roll_back(release: &str, encrypted: bool) {
    let old_binary = released_binary(release);
    let mut cluster = on_loopback(5, LONG_LEASE);
    if encrypted {
        cluster.encrypt();
    }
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
    print_gaps(&format!("from {release} and back"), &tenures);
}

#[test]
fn encrypted_cluster_upgrades_from_the_previous_release_and_rolls_back() {
    upgrade_and_roll_back(PREVIOUS_RELEASE, true);
}

#[test(part = "old-releases")]
fn upgrades_from_8902267_and_rolls_back() {
    upgrade_and_roll_back("8902267", false);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_8902267_and_rolls_back() {
    upgrade_and_roll_back("8902267", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_2_0_and_rolls_back() {
    upgrade_and_roll_back("0.2.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_3_0_and_rolls_back() {
    upgrade_and_roll_back("0.3.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_4_0_and_rolls_back() {
    upgrade_and_roll_back("0.4.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_5_0_and_rolls_back() {
    upgrade_and_roll_back("0.5.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_6_0_and_rolls_back() {
    upgrade_and_roll_back("0.6.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_7_0_and_rolls_back() {
    upgrade_and_roll_back("0.7.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_8_0_and_rolls_back() {
    upgrade_and_roll_back("0.8.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_0_9_0_and_rolls_back() {
    upgrade_and_roll_back("0.9.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_0_0_and_rolls_back() {
    upgrade_and_roll_back("1.0.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_1_0_and_rolls_back() {
    upgrade_and_roll_back("1.1.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_2_0_and_rolls_back() {
    upgrade_and_roll_back("1.2.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_3_0_and_rolls_back() {
    upgrade_and_roll_back("1.3.0", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_3_1_and_rolls_back() {
    upgrade_and_roll_back("1.3.1", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_3_2_and_rolls_back() {
    upgrade_and_roll_back("1.3.2", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_3_3_and_rolls_back() {
    upgrade_and_roll_back("1.3.3", true);
}

#[test(part = "old-releases")]
fn encrypted_cluster_upgrades_from_1_3_4_and_rolls_back() {
    upgrade_and_roll_back("1.3.4", true);
}

/// The documented procedure: install the new binary on each machine in turn, without waiting.
#[test(part = "old-releases")]
fn full_restart_from_31724bf_continues_in_higher_term() {
    let old_binary = released_binary("31724bf");
    let mut cluster = on_loopback(5, LONG_LEASE);
    // That release uses the key's legacy name.
    cluster.config.replace("preempt_delay", "takeover_after");
    let watch = cluster.watch();
    ALL.into_iter().for_each(|node| cluster.start_binary(node, &old_binary));
    let (leader, term) = cluster.wait_agreed(&ALL);
    let drained = ALL.into_iter().find(|&node| node != leader).unwrap();
    let response = cluster.request(drained, "POST", "/election/drain").expect("no response");
    assert_eq!(response.status, 200, "{}", response.body);
    let (new_leader, later_term) = under_load(&mut cluster, |cluster| {
        for node in ALL {
            stop(cluster, node);
            cluster.start_binary(node, &current_binary());
        }
        cluster.wait_agreed(&ALL)
    });
    assert!(later_term > term, "{later_term} after {term}");
    assert_ne!(new_leader, drained, "a drained voter must not be elected");
    let tenures = watch.check(false);
    print_gaps("from 31724bf", &tenures);
}

/// A rolling upgrade from the first 0.1.0 release is unsupported, and both sides must report it.
#[test(part = "old-releases")]
fn mixed_cluster_with_31724bf_reports_incompatibility() {
    let old_binary = released_binary("31724bf");
    let mut cluster = on_loopback(5, LONG_LEASE);
    cluster.config.replace("preempt_delay", "takeover_after");
    ALL.into_iter().for_each(|node| cluster.start_binary(node, &old_binary));
    cluster.wait_agreed(&ALL);
    stop(&mut cluster, 4);
    cluster.start_binary(4, &current_binary());
    wait_for("the upgraded node to report the problem", || {
        let status = cluster.try_status(4)?;
        let problems = status.0["problems"].as_array()?.clone();
        problems.iter().find(|problem| problem["code"] == "other_release").map(drop)
    });
    // The log is written asynchronously.
    let warnings = |cluster: &mut Cluster| {
        cluster.process(4).log().matches("peer runs the first release").count()
    };
    wait_for("a line in the log", || (warnings(&mut cluster) > 0).then_some(()));
    wait_for("a legacy node to log the problem", || {
        let is_logged =
            ALL[..4].iter().any(|&node| cluster.process(node).log().contains("upgrade this node"));
        is_logged.then_some(())
    });
    let rejected = |reason: &str| {
        cluster.metric(4, &format!("ringrift_p2p_datagrams_rejected_total{{reason=\"{reason}\"}}"))
    };
    assert!(rejected("version") > 0.5);
    assert!(
        ["number", "truncated", "name", "too_many_updates"]
            .iter()
            .all(|reason| rejected(reason) < 0.5)
    );
    assert_eq!(warnings(&mut cluster), 1, "the warning must be logged only once");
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

/// The second 0.1.0 release has no locks. While any voter runs it, lock requests are refused with
/// that reason, so that no grant can be lost.
#[test(part = "old-releases")]
fn locks_require_support_on_all_voters() {
    let (old_binary, new_binary) = (released_binary("8902267"), current_binary());
    let mut cluster = on_loopback(5, LONG_LEASE);
    (0..5).for_each(|node| {
        cluster.start_binary(node, if node == 4 { &old_binary } else { &new_binary });
    });
    cluster.wait_agreed(&ALL);
    cluster.transfer_to(0);
    let try_lock = |cluster: &Cluster| {
        let mut command = support::process::program(cluster.net(0));
        let address = cluster.http(0).to_string();
        let output =
            command.args(["lock", "-w", "2s", "x", "--url", &address, "--", "true"]).output();
        let output = output.expect("failed to spawn");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let name = NAMES[4];
    wait_for("an error that names the legacy voter", || {
        let (code, output) = try_lock(&cluster);
        (code == Some(75)
            && output.contains(&format!("{name} runs an earlier release without locks")))
        .then_some(())
    });
    cluster.transfer_to(4);
    let (code, output) = try_lock(&cluster);
    assert!(code == Some(75) && output.contains("earlier release"), "{output}");
    replace(&mut cluster, 4, &new_binary);
    wait_for("a lock", || (try_lock(&cluster).0 == Some(0)).then_some(()));
}
