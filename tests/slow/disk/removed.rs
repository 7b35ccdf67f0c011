//! The data directory is moved or deleted under a running node.

use std::fs;

use super::{ALL, five_voters, log_of, wait_leader_moved, wait_store_failed, wait_store_recovered};

#[test]
fn leader_steps_down_while_data_directory_is_missing() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let (store, moved_store) = (cluster.store(leader), cluster.dir.path().join("aside"));
    fs::rename(&store, &moved_store).expect("rename failed");
    let reason = wait_store_failed(&cluster, leader);
    assert!(reason.contains("was removed while this node was running"), "{reason}");
    assert!(reason.contains("move the original back") && !reason.contains("restore"), "{reason}");
    let successor = wait_leader_moved(&cluster, leader);
    assert!(log_of(&cluster, leader).contains("vote store probe failed"));
    fs::rename(&moved_store, &store).expect("rename failed");
    wait_store_recovered(&cluster, leader);
    assert_eq!(cluster.wait_agreed(&ALL).0, successor);
    watch.check(false);
}

#[test]
fn voter_without_data_directory_abstains_until_restart() {
    let mut cluster = five_voters();
    let watch = cluster.watch();
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let others: Vec<usize> = ALL.into_iter().filter(|&node| node != leader).collect();
    let (storeless_voter, killed) = (others[0], [others[1], others[2]]);
    fs::remove_dir_all(cluster.store(storeless_voter)).expect("remove failed");
    wait_store_failed(&cluster, storeless_voter);
    // Leave three voters running. One of them cannot write, so no leader may be elected.
    for node in killed {
        cluster.kill(node);
    }
    cluster.kill(leader);
    let running = [storeless_voter, others[3]];
    cluster.start(killed[0]);
    let running = [running[0], running[1], killed[0]];
    cluster.wait_leaderless(&running);
    let status = cluster.status(storeless_voter);
    let reason = status.text("no_leader_reason").unwrap_or_default().to_owned();
    assert!(reason.contains("vote store") && reason.contains("restart this node"), "{reason}");
    // Once restarted, the node is a voter that has lost its store: it queries the others and then
    // votes again.
    cluster.kill(storeless_voter);
    cluster.start(storeless_voter);
    cluster.start(killed[1]);
    let (_, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(later_term > term);
    // A killed leader sends a crash release when it restarts, so a lease may end early.
    watch.check(false);
}
