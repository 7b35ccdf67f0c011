//! Disks that are full, read-only from the start, or become read-only under a running node.

use super::mounts::Mounts;
use super::{ALL, five, log_of, wait_failed, wait_moved};
use crate::support::NAMES;
use crate::support::cluster::Cluster;
use crate::support::harness::{needs, needs_root};

/// Runs `node` in the namespace until it ends by itself: exit code 74, and its log.
#[track_caller]
fn refused(cluster: &mut Cluster, mounts: &Mounts, node: usize) -> String {
    let command = mounts.node(cluster, node);
    cluster.start_as(node, command);
    let code = cluster.ended(node);
    let log = log_of(cluster, node);
    assert_eq!(code, Some(74), "{log}");
    log
}

#[test]
fn a_full_disk_costs_no_vote_and_no_restart_and_only_a_new_store_needs_room() {
    let mut cluster = five();
    let data = cluster.dir.path().join("data");
    let place = data.display();
    let mounts =
        Mounts::after(&format!("mkdir {place}; mount -t tmpfs -o size=8m,mode=700 none {place}"));
    for node in ALL {
        let command = mounts.node(&cluster, node);
        cluster.start_as(node, command);
    }
    cluster.wait_agreed(&ALL);
    cluster.kill(4);
    mounts.run(&format!("rm -r {place}/{}", NAMES[4]));
    let (mut leader, mut term) = cluster.wait_agreed(&[0, 1, 2, 3]);
    // Not even one byte more can be written.
    mounts.run(&format!(
        "! cat /dev/zero 2>/dev/null > {place}/filler; ! echo more 2>/dev/null >> {place}/filler"
    ));
    for _ in 0..3 {
        cluster.kill(leader);
        let (next, later) = cluster.wait_agreed(&cluster.running());
        assert!(next != leader && later > term);
        // Not even the room of its lock file is left to it.
        mounts.run(&format!(
            ": > {place}/{}/lock; ! cat /dev/zero 2>/dev/null >> {place}/filler",
            NAMES[leader]
        ));
        let command = mounts.node(&cluster, leader);
        cluster.start_as(leader, command);
        assert_eq!(cluster.wait_agreed(&[0, 1, 2, 3]), (next, later));
        (leader, term) = (next, later);
    }
    for (node, name) in NAMES.iter().enumerate().take(4) {
        assert_eq!(super::store_of(&cluster, node)["works"], true, "{name}");
    }
    // The lock table has its space already, too.
    crate::support::wait_for("a grant", || {
        cluster.ask(leader, "POST", "/locks/x").filter(|answer| answer.status == 200)
    });
    let log = refused(&mut cluster, &mounts, 4);
    assert!(log.contains("No space left on device") && log.contains("make room there"), "{log}");
}

#[test]
fn a_read_only_disk_ends_a_start_and_says_what_to_do() {
    let mut cluster = five();
    let data = cluster.dir.path().join("data");
    let place = data.display();
    let mounts = Mounts::after(&format!(
        "mkdir {place}; mount -t tmpfs -o mode=700 none {place}; mount -o remount,bind,ro {place}"
    ));
    let log = refused(&mut cluster, &mounts, 0);
    assert!(log.contains("Read-only file system") && log.contains("mount it writable"), "{log}");
    // And so does one that has become so, with a store on it.
    mounts.run(&format!("mount -o remount,bind,rw {place}"));
    let command = mounts.node(&cluster, 0);
    cluster.start_as(0, command);
    cluster.status(0);
    cluster.kill(0);
    mounts.run(&format!("mount -o remount,bind,ro {place}"));
    let log = refused(&mut cluster, &mounts, 0);
    assert!(log.contains("cannot open") && log.contains("mount it writable"), "{log}");
}

/// What the kernel does with a disk that has errors.
#[test]
fn a_leader_whose_disk_becomes_read_only_hands_over_and_goes_on_as_a_follower() {
    needs_root();
    needs(&["mkfs.ext4"]);
    let mut cluster = five();
    let (image, data) = (cluster.dir.path().join("image"), cluster.dir.path().join("data"));
    let (image, data) = (image.display(), data.display());
    let name = NAMES[0];
    let mounts = Mounts::after(&format!(
        "mkdir -p {data}/{name}; truncate -s 4M {image}; mkfs.ext4 -q {image}; \
         mount -o loop,errors=remount-ro {image} {data}/{name}; chmod 700 {data}/{name}"
    ));
    let watch = cluster.watch();
    for node in ALL {
        let command = mounts.node(&cluster, node);
        cluster.start_as(node, command);
    }
    cluster.wait_agreed(&ALL);
    // Another may have won on a busy machine.
    cluster.make_lead(0);
    mounts.run(&format!(
        "device=$(findmnt -no SOURCE {data}/{name}); echo test > /sys/fs/ext4/${{device##*/}}/trigger_fs_error"
    ));
    let why = wait_failed(&cluster, 0);
    assert!(why.contains("Read-only file system"), "{why}");
    let next = wait_moved(&cluster, 0);
    assert!(log_of(&cluster, 0).contains("store_failed"), "{}", log_of(&cluster, 0));
    // It does not vote any more, and does not disturb the others.
    cluster.wait_settled();
    let before = cluster.wait_agreed(&ALL);
    assert_eq!(cluster.wait_agreed(&ALL), before);
    assert_eq!(before.0, next);
    watch.judge(false);
}

/// Btrfs writes changed data to a free place, unless it was told otherwise of the file.
#[test]
fn a_full_btrfs_costs_no_vote_and_a_snapshot_of_it_is_noticed() {
    needs_root();
    needs(&["mkfs.btrfs"]);
    let mut cluster = five();
    let (image, data) = (cluster.dir.path().join("image"), cluster.dir.path().join("data"));
    let (image, data) = (image.display(), data.display());
    let mounts = Mounts::after(&format!(
        "mkdir {data}; truncate -s 120M {image}; mkfs.btrfs -q {image} >/dev/null; mount -o loop {image} {data}; chmod 700 {data}"
    ));
    let watch = cluster.watch();
    for node in ALL {
        let command = mounts.node(&cluster, node);
        cluster.start_as(node, command);
    }
    let (leader, term) = cluster.wait_agreed(&ALL);
    // Block by block: a larger write may be refused whole, and leave room for many votes.
    for _ in 0..3 {
        mounts
            .run(&format!("! dd if=/dev/zero bs=4k 2>/dev/null >> {data}/filler; sync -f {data}"));
    }
    cluster.kill(leader);
    let (next, later) = cluster.wait_agreed(&cluster.running());
    assert!(next != leader && later > term);
    for node in cluster.running() {
        assert_eq!(super::store_of(&cluster, node)["works"], true, "{}", NAMES[node]);
    }
    // A snapshot keeps the old data, so the next vote needs room. There must be none from the start:
    // the first write after the snapshot takes what it needs for later ones.
    mounts.run(&format!("btrfs -q subvolume snapshot {data} {data}/snapshot"));
    let why = wait_failed(&cluster, next);
    assert!(why.contains("needs free space for each vote, so make room"), "{why}");
    watch.judge(true);
}
