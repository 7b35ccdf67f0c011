//! Abnormal vote stores: from a later version, from another node, restored from a backup, or with a
//! torn slot.

use std::fs;
use std::path::Path;

use super::{ALL, five_voters, log_of};
use support::NAMES;
use support::cluster::Cluster;

/// The size of a slot and the distance between the two slots, which are the same in every version.
const SLOT_LEN: usize = 1_536;
const SLOT_STRIDE: usize = 4_096;

/// Runs `node`, asserts that it exits with status 74, and returns its log.
#[track_caller]
fn assert_startup_fails(cluster: &mut Cluster, node: usize) -> String {
    cluster.start(node);
    let code = cluster.wait_exit(node);
    let log = log_of(cluster, node);
    assert_eq!(code, Some(74), "{log}");
    log
}

/// Runs `node` just long enough to write its store.
fn write_store(cluster: &mut Cluster, node: usize) {
    cluster.start(node);
    cluster.wait_until_up(node);
    cluster.kill(node);
}

/// Modifies both slots and recomputes their checksums.
fn edit_slots(votes: &Path, change: impl Fn(&mut [u8])) {
    let mut content = fs::read(votes).unwrap();
    for offset in [0, SLOT_STRIDE] {
        let slot = &mut content[offset..offset + SLOT_LEN];
        change(slot);
        let checksum = crc32fast::hash(&slot[..SLOT_LEN - 4]);
        slot[SLOT_LEN - 4..].copy_from_slice(&checksum.to_le_bytes());
    }
    fs::write(votes, content).expect("write failed");
}

#[test]
fn newer_store_is_refused_and_left_unchanged() {
    let mut cluster = five_voters();
    write_store(&mut cluster, 0);
    let votes = cluster.store(0).join("votes");
    edit_slots(&votes, |slot| slot[8] = 3);
    let before = fs::read(&votes).unwrap();
    let log = assert_startup_fails(&mut cluster, 0);
    assert!(log.contains("a later release (format 3). Upgrade this node"), "{log}");
    assert!(!log.contains("discard"), "{log}");
    assert_eq!(fs::read(&votes).unwrap(), before);
}

#[test]
fn store_of_another_node_is_refused() {
    let mut cluster = five_voters();
    write_store(&mut cluster, 1);
    fs::rename(cluster.store(1), cluster.store(0)).expect("rename failed");
    let log = assert_startup_fails(&mut cluster, 0);
    assert!(log.contains("belongs to a node other than nebius-backbone-1"), "{log}");
    assert!(log.contains("--data-dir"), "{log}");
    // The store still works for its owner.
    fs::rename(cluster.store(0), cluster.store(1)).expect("rename failed");
    cluster.start(1);
    cluster.wait_until_up(1);
}

/// The node's promise file, which lasts until the machine reboots, reveals that a newer store
/// existed. Without this check, the voter would forget its latest votes and promises.
#[test]
fn restored_store_is_refused() {
    let mut cluster = five_voters();
    write_store(&mut cluster, 0);
    let votes = cluster.store(0).join("votes");
    let backup = fs::read(&votes).unwrap();
    write_store(&mut cluster, 0);
    fs::write(&votes, &backup).expect("write failed");
    let log = assert_startup_fails(&mut cluster, 0);
    assert!(log.contains("older than the one that this node last wrote"), "{log}");
    assert_eq!(fs::read(&votes).unwrap(), backup);
    // Apply the remedy that the error suggests.
    fs::rename(&votes, votes.with_extension("older")).expect("rename failed");
    cluster.start(0);
    cluster.wait_until_up(0);
}

/// No vote is sent before its write completes, so the other slot is authoritative after a torn
/// write.
#[test]
fn torn_slot_falls_back_without_double_vote() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let torn_voters: Vec<usize> = ALL.into_iter().filter(|&node| node != leader).take(2).collect();
    for &node in &torn_voters {
        cluster.kill(node);
        let votes = cluster.store(node).join("votes");
        let mut content = fs::read(&votes).unwrap();
        let sequence = |offset: usize| {
            u64::from_le_bytes(content[offset + 12..offset + 20].try_into().unwrap())
        };
        // Simulate a write to the older slot that stopped halfway.
        let older_slot = if sequence(0) < sequence(SLOT_STRIDE) { 0 } else { SLOT_STRIDE };
        content[older_slot..older_slot + SLOT_LEN / 2].fill(0xa5);
        fs::write(&votes, content).expect("write failed");
        cluster.start(node);
    }
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term), "the restarts caused an election");
    cluster.wait_settled();
    cluster.kill(leader);
    let (_, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(later_term > term);
    for node in torn_voters {
        assert!(!log_of(&cluster, node).contains("is damaged"), "{}", NAMES[node]);
    }
    watch.check(true);
}
