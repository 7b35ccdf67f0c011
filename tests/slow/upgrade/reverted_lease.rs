//! Reverts a long lease during an upgrade, and then rolls back to the previous release.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::path::Path;

use support::cluster::{Cluster, Timing, on_loopback};
use support::releases::{current_binary, previous_binary};
use support::{WAIT_TIMEOUT, wait_for};

const VOTERS: [usize; 3] = [0, 1, 2];

/// A voter that abstains for this long makes the test time out.
const LONG_LEASE: Duration = Duration::from_secs(90);

const _: () = assert!(LONG_LEASE.as_secs() > WAIT_TIMEOUT.as_secs());

/// Reads the longest lease from the newer slot of a vote store. `src/store/slot.rs` has the layout.
fn stored_lease(cluster: &Cluster, node: usize) -> Duration {
    let votes = fs::read(cluster.store(node).join("votes")).unwrap();
    let field = |offset: usize| u64::from_le_bytes(votes[offset..offset + 8].try_into().unwrap());
    let slot = if field(12) > field(4_096 + 12) { 0 } else { 4_096 };
    Duration::from_nanos(field(slot + 117))
}

fn restart(cluster: &mut Cluster, node: usize, binary: &Path) {
    cluster.signal(node, Signal::TERM);
    cluster.wait_exit(node);
    cluster.start_binary(node, binary);
    cluster.wait_agreed(&VOTERS);
}

#[test]
fn previous_release_uses_the_lowered_longest_lease() {
    let previous = previous_binary();
    let mut cluster = on_loopback(3, Timing::STEADY);
    let usual_config = cluster.config.read();
    let watch = cluster.watch();

    let usual_setting = format!("lease: {}ms", Timing::STEADY.lease_ms);
    cluster.config.replace(&usual_setting, &format!("lease: {}s", LONG_LEASE.as_secs()));
    for node in VOTERS {
        cluster.start_binary(node, &previous);
    }

    // The first leader has written no promise since its start, so it would abstain after a restart.
    let (first_leader, _) = cluster.wait_agreed(&VOTERS);
    cluster.step_down(first_leader);
    let (leader, _) = cluster.wait_agreed(&VOTERS);

    // The leader still requests the long lease, so the followers must keep it.
    cluster.config.write(&usual_config);
    for follower in VOTERS.into_iter().filter(|&node| node != leader) {
        restart(&mut cluster, follower, &current_binary());
        assert_eq!(stored_lease(&cluster, follower), LONG_LEASE);
    }

    restart(&mut cluster, leader, &current_binary());
    for node in VOTERS {
        wait_for("the stored longest lease to fall", || {
            (stored_lease(&cluster, node) == Timing::STEADY.lease()).then_some(())
        });
    }
    let (_, last_term) = cluster.wait_agreed(&VOTERS);

    // All machines reboot into the previous release.
    for node in VOTERS {
        cluster.signal(node, Signal::TERM);
    }
    for node in VOTERS {
        cluster.wait_exit(node);
        cluster.forget_promises(node);
    }
    for node in VOTERS {
        cluster.start_binary(node, &previous);
    }
    let (_, term) = cluster.wait_agreed(&VOTERS);
    assert!(term > last_term, "{term} after {last_term}");
    watch.check(false);
}
