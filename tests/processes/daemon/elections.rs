//! Elections after the leader is killed, stopped or paused, and after quorum loss.

use core::time::Duration;
use rustix::process::Signal;
use std::time::Instant;

use super::{ALL, three_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::watch::{Claim, Watch};
use support::{NAMES, wait_for};

/// Starts and watches a new cluster, and returns it with its first leader and term.
fn bootstrap(mut cluster: Cluster) -> (Cluster, Watch, (usize, u64)) {
    let watch = cluster.watch();
    cluster.start_all();
    let elected = cluster.wait_agreed(&cluster.running());
    (cluster, watch, elected)
}

#[test]
fn bootstrap_elects_one_leader() {
    let (_cluster, watch, _) = bootstrap(three_voters());
    watch.check(/* no_early_release */ false);
}

#[test]
fn cold_start_with_stores_elects_one_leader() {
    let (mut cluster, watch, (_, term)) = bootstrap(on_loopback(3, Timing::SHORT));
    for node in ALL {
        cluster.kill(node);
    }
    // Let every promise expire.
    std::thread::sleep(2 * Timing::SHORT.lease());
    cluster.start_all();
    let (_, next_term) = cluster.wait_agreed(&ALL);
    assert!(next_term > term, "term {next_term} after {term}");
    watch.check(/* no_early_release */ false);
}

#[test]
fn killed_leader_is_replaced_after_lease_expires() {
    let (mut cluster, watch, mut leadership) = bootstrap(on_loopback(3, Timing::SHORT));
    for _ in 0..3 {
        let (leader, term) = leadership;
        cluster.kill(leader);
        leadership = cluster.wait_agreed(&cluster.running());
        assert_ne!(leadership.0, leader);
        assert!(leadership.1 > term, "{leadership:?} after {leader} in {term}");
        cluster.start(leader);
        leadership = cluster.wait_agreed(&ALL);
    }
    watch.check(/* no_early_release */ true);
}

#[test]
fn sigterm_transfers_leadership_promptly() {
    let (mut cluster, watch, (leader, term)) = bootstrap(three_voters());
    let signaled_at = Instant::now();
    cluster.signal(leader, Signal::TERM);
    let next = wait_for("another leader", || {
        watch.claims().into_iter().find(|claim| claim.node != leader)
    });
    assert_eq!(cluster.wait_exit(leader), Some(0));
    assert!(next.term > term);
    let took = next.read - signaled_at;
    assert!(took < Duration::from_secs(20), "took {took:?}, as if waiting for the 60 s lease");
    cluster.wait_agreed(&cluster.running());
    watch.check(/* no_early_release */ false);
}

#[test]
fn paused_leader_never_resumes_its_term() {
    let (mut cluster, watch, (leader, term)) = bootstrap(on_loopback(3, Timing::SHORT));
    let others: Vec<_> = ALL.into_iter().filter(|&node| node != leader).collect();
    cluster.signal(leader, Signal::STOP);
    let stopped_at = Instant::now();
    let (_, next_term) = cluster.wait_agreed(&others);
    assert!(next_term > term);
    wait_for("three leases", || (stopped_at.elapsed() > 3 * Timing::SHORT.lease()).then_some(()));
    let resumed_at = Instant::now();
    cluster.signal(leader, Signal::CONT);
    let responses = watch.responses(leader);
    cluster.wait_agreed(&ALL);
    wait_for("responses after the pause", || {
        (watch.responses(leader) > responses + 5).then_some(())
    });
    let is_stale_claim =
        |claim: &Claim| claim.node == leader && claim.term == term && claim.sent > resumed_at;
    assert!(!watch.claims().iter().any(is_stale_claim), "the old leader resumed term {term}");
    watch.check(/* no_early_release */ true);
}

#[test]
fn minority_reports_missing_voters() {
    let (mut cluster, watch, (_, term)) = bootstrap(on_loopback(5, Timing::SHORT));
    for node in [0, 1, 2] {
        cluster.kill(node);
    }
    let reasons = wait_for("a reason that names the missing voters", || {
        let reasons = cluster.wait_leaderless(&[3, 4]);
        let names_missing_voters =
            |reason: &String| NAMES[..3].iter().all(|name| reason.contains(name));
        reasons.iter().all(names_missing_voters).then_some(reasons)
    });
    assert_eq!(reasons.len(), 2);
    for node in [3, 4] {
        let status = cluster.status(node);
        assert_eq!(status.0["voter_quorum_ok"], false, "{}", status.0);
        assert_eq!(status.number("voters_alive"), 2);
        assert_eq!(
            cluster.request(node, "GET", "/ready").expect("the node should respond").status,
            503
        );
        assert_eq!(
            cluster.request(node, "GET", "/leader").expect("the node should respond").status,
            503
        );
    }
    cluster.start(2);
    let (_, later_term) = cluster.wait_agreed(&[2, 3, 4]);
    assert!(later_term > term);
    watch.check(/* no_early_release */ false);
}
