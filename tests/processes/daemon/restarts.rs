//! Restarts with and without the stored state.

use rustix::process::Signal;
use std::time::{SystemTime, UNIX_EPOCH};

use super::ALL;
use support::cluster::{Timing, on_loopback};
use support::wait_for;

#[test]
fn terms_rise_across_full_restarts() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let watch = cluster.watch();
    let mut highest_term = 0;
    for _ in 0..3 {
        cluster.start_all();
        let (_, term) = cluster.wait_agreed(&ALL);
        assert!(term > highest_term, "term {term} after {highest_term}");
        highest_term =
            ALL.map(|node| cluster.status(node).number("term")).into_iter().max().unwrap_or(0);
        for node in ALL {
            cluster.kill(node);
        }
    }
    // A restarted leader releases its previous process's lease early.
    watch.check(/* no_early_release */ false);
}

#[test]
fn terms_rise_after_losing_every_disk() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let watch = cluster.watch();
    cluster.start_all();
    let (_, term) = cluster.wait_agreed(&ALL);
    // Without any store, only the clock orders terms: a bootstrap term is at least the current Unix
    // time.
    let clock = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    wait_for("the clock to pass the term", || (clock() > term).then_some(()));
    for node in ALL {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.store(node)).expect("remove the store");
    }
    cluster.start_all();
    let (_, later_term) = cluster.wait_agreed(&ALL);
    assert!(later_term > term, "{later_term} after {term}");
    watch.check(/* no_early_release */ false);
}

#[test]
fn voter_rejoins_after_disk_loss() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let wiped = (leader + 1) % ALL.len();
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.store(wiped)).expect("remove the store");
    cluster.start(wiped);
    let is_voter = || (cluster.status(wiped).text("role") == Some("follower")).then_some(());
    wait_for("the node to become a voter again", is_voter);
    let (current_leader, current_term) = cluster.wait_agreed(&ALL);
    assert!(
        current_leader == leader && current_term >= term,
        "the voter's return moved leadership"
    );
    // With the leader gone, the quorum depends on the rejoined voter.
    cluster.wait_settled();
    cluster.kill(leader);
    let (_, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(later_term > current_term);
    watch.check(/* no_early_release */ true);
}

#[test]
fn terms_rise_after_graceful_shutdown() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let watch = cluster.watch();
    cluster.start_all();
    let (_, term) = cluster.wait_agreed(&ALL);
    for node in ALL {
        cluster.signal(node, Signal::TERM);
    }
    for node in ALL {
        assert_eq!(cluster.wait_exit(node), Some(0));
    }
    cluster.start_all();
    let (_, later_term) = cluster.wait_agreed(&ALL);
    assert!(later_term > term, "{later_term} after {term}");
    watch.check(/* no_early_release */ false);
}
