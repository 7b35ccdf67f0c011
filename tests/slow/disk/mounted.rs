//! Disks that are full, read-only from the start, or become read-only under a running node.

use super::mounts::Mounts;
use super::{ALL, five_voters, log_of, wait_leader_moved, wait_store_failed};
use support::NAMES;
use support::cluster::Cluster;
use support::harness::{needs, needs_root};

/// Runs `node` in the namespace, asserts that it exits with status 74, and returns its log.
#[track_caller]
fn assert_startup_fails(cluster: &mut Cluster, mounts: &Mounts, node: usize) -> String {
    let command = mounts.node_command(cluster, node);
    cluster.start_with(node, command);
    let code = cluster.wait_exit(node);
    let log = log_of(cluster, node);
    assert_eq!(code, Some(74), "{log}");
    log
}

#[test]
fn full_disk_only_prevents_creating_a_store() {
    let mut cluster = five_voters();
    let data = cluster.dir.path().join("data");
    let path = data.display();
    let mounts = Mounts::with_script(&format!(
        "mkdir {path}; mount -t tmpfs -o size=8m,mode=700 none {path}"
    ));
    for node in ALL {
        let command = mounts.node_command(&cluster, node);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    cluster.kill(4);
    mounts.run(&format!("rm -r {path}/{}", NAMES[4]));
    let (mut leader, mut term) = cluster.wait_agreed(&[0, 1, 2, 3]);
    // Fill the disk to the last byte.
    mounts.run(&format!(
        "! cat /dev/zero 2>/dev/null > {path}/filler; ! echo more 2>/dev/null >> {path}/filler"
    ));
    for _ in 0..3 {
        cluster.kill(leader);
        let (successor, later_term) = cluster.wait_agreed(&cluster.running());
        assert!(successor != leader && later_term > term);
        // Also fill the space that the killed leader's lock file used.
        mounts.run(&format!(
            ": > {path}/{}/lock; ! cat /dev/zero 2>/dev/null >> {path}/filler",
            NAMES[leader]
        ));
        let command = mounts.node_command(&cluster, leader);
        cluster.start_with(leader, command);
        assert_eq!(cluster.wait_agreed(&[0, 1, 2, 3]), (successor, later_term));
        (leader, term) = (successor, later_term);
    }
    for (node, name) in NAMES.iter().enumerate().take(4) {
        assert_eq!(super::store_status(&cluster, node)["works"], true, "{name}");
    }
    // The lock table is preallocated too.
    support::wait_for("a grant", || {
        cluster.request(leader, "POST", "/locks/x").filter(|response| response.status == 200)
    });
    let log = assert_startup_fails(&mut cluster, &mounts, 4);
    assert!(log.contains("No space left on device") && log.contains("free some space"), "{log}");
}

#[test]
fn read_only_disk_prevents_startup() {
    let mut cluster = five_voters();
    let data = cluster.dir.path().join("data");
    let path = data.display();
    let mounts = Mounts::with_script(&format!(
        "mkdir {path}; mount -t tmpfs -o mode=700 none {path}; mount -o remount,bind,ro {path}"
    ));
    let log = assert_startup_fails(&mut cluster, &mounts, 0);
    assert!(
        log.contains("Read-only file system") && log.contains("remount it read-write"),
        "{log}"
    );
    // The same applies if a store already exists.
    mounts.run(&format!("mount -o remount,bind,rw {path}"));
    let command = mounts.node_command(&cluster, 0);
    cluster.start_with(0, command);
    cluster.wait_until_up(0);
    cluster.kill(0);
    mounts.run(&format!("mount -o remount,bind,ro {path}"));
    let log = assert_startup_fails(&mut cluster, &mounts, 0);
    assert!(log.contains("cannot open") && log.contains("remount it read-write"), "{log}");
}

/// The kernel remounts a file system read-only after an error.
#[test]
fn leader_steps_down_when_disk_becomes_read_only() {
    needs_root();
    needs(&["mkfs.ext4"]);
    let mut cluster = five_voters();
    let (image, data) = (cluster.dir.path().join("image"), cluster.dir.path().join("data"));
    let (image, data) = (image.display(), data.display());
    let name = NAMES[0];
    let mounts = Mounts::with_script(&format!(
        "mkdir -p {data}/{name}; truncate -s 4M {image}; mkfs.ext4 -q {image}; \
         mount -o loop,errors=remount-ro {image} {data}/{name}; chmod 700 {data}/{name}"
    ));
    let watch = cluster.watch();
    for node in ALL {
        let command = mounts.node_command(&cluster, node);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    // Only node 0 is on the failing disk, and another node may have won the election on a busy
    // machine.
    cluster.transfer_to(0);
    mounts.run(&format!(
        "device=$(findmnt -no SOURCE {data}/{name}); echo test > /sys/fs/ext4/${{device##*/}}/trigger_fs_error"
    ));
    let reason = wait_store_failed(&cluster, 0);
    assert!(reason.contains("Read-only file system"), "{reason}");
    let successor = wait_leader_moved(&cluster, 0);
    assert!(log_of(&cluster, 0).contains("store_failed"), "{}", log_of(&cluster, 0));
    // The node no longer votes, and does not disturb the others.
    cluster.wait_settled();
    let leadership = cluster.wait_agreed(&ALL);
    assert_eq!(cluster.wait_agreed(&ALL), leadership);
    assert_eq!(leadership.0, successor);
    watch.check(false);
}

/// Btrfs is copy-on-write, so even an overwrite needs free space. The node disables that for its
/// store, but a snapshot forces a copy again.
#[test]
fn full_btrfs_works_until_snapshot() {
    needs_root();
    needs(&["mkfs.btrfs"]);
    let mut cluster = five_voters();
    let (image, data) = (cluster.dir.path().join("image"), cluster.dir.path().join("data"));
    let (image, data) = (image.display(), data.display());
    let mounts = Mounts::with_script(&format!(
        "mkdir {data}; truncate -s 120M {image}; mkfs.btrfs -q {image} >/dev/null; mount -o loop {image} {data}; chmod 700 {data}"
    ));
    let watch = cluster.watch();
    for node in ALL {
        let command = mounts.node_command(&cluster, node);
        cluster.start_with(node, command);
    }
    let (leader, term) = cluster.wait_agreed(&ALL);
    // Write single blocks: a larger write may fail entirely and leave space for many votes.
    for _ in 0..3 {
        mounts
            .run(&format!("! dd if=/dev/zero bs=4k 2>/dev/null >> {data}/filler; sync -f {data}"));
    }
    cluster.kill(leader);
    let (successor, later_term) = cluster.wait_agreed(&cluster.running());
    assert!(successor != leader && later_term > term);
    for node in cluster.running() {
        assert_eq!(super::store_status(&cluster, node)["works"], true, "{}", NAMES[node]);
    }
    // A snapshot pins the old data, so the next vote needs free space. The disk must already be
    // full, because the first write after the snapshot allocates the space for later ones.
    mounts.run(&format!("btrfs -q subvolume snapshot {data} {data}/snapshot"));
    let reason = wait_store_failed(&cluster, successor);
    assert!(
        reason.contains("needs free space to record each vote, so free some space"),
        "{reason}"
    );
    watch.check(true);
}

#[test]
fn purging_the_package_deletes_a_btrfs_subvolume() {
    const POSTRM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/config/debian/postrm");

    needs_root();
    needs(&["mkfs.btrfs", "dpkg-deb"]);
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().display();
    let state = format!("{dir}/root/var/lib/ringrift-p2p");
    let mounts = Mounts::with_script(&format!(
        "cd {dir}; mkdir root; truncate -s 120M image; mkfs.btrfs -q image >/dev/null
         mount -o loop image root; mkdir -p {state}
         btrfs -q subvolume create {state}/a; touch {state}/a/lock"
    ));

    mounts.run(&format!("DPKG_ROOT={dir}/root sh '{POSTRM}' purge && test ! -e {state}"));
}
