//! Restarts that destroy the evidence of a voter's promise: a new container, a different boot
//! clock, or a restored disk.
//!
//! The leader is partitioned and keeps leading until its lease expires. Meanwhile all other voters
//! are killed and restarted. Although they have lost their promises, they must not elect a new
//! leader before that expiry.

use std::fs;
use std::process::Command;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use super::{Links, Scene};
use support::cluster::{Cluster, Timing};
use support::wait_for;

/// A lease long enough for four voters to restart well within it.
const LONG_LEASE: Timing = Timing { heartbeat_ms: 500, lease_ms: 5_000 };

/// Mimics a container started by LXC, LXD, Incus, Proxmox or systemd-nspawn: a private boot ID and
/// runtime directory, but the host's clock.
const CONTAINER_WRAPPER: [&str; 4] = [
    "sh",
    "-ec",
    "cat /proc/sys/kernel/random/uuid >boot.$$\n\
     mount --bind boot.$$ /proc/sys/kernel/random/boot_id\n\
     mkdir -p /run/ringrift-p2p\n\
     mount -t tmpfs tmpfs /run/ringrift-p2p\n\
     exec \"$@\"",
    "container",
];

/// A time namespace whose boot clock is ahead by a day.
const TIME_NAMESPACE_WRAPPER: [&str; 5] =
    ["unshare", "--time", "--boottime=86400", "--fork", "--kill-child=KILL"];

/// Returns the command of `node`, run through `wrapper`.
fn wrapped(cluster: &Cluster, node: usize, wrapper: &[&str]) -> Command {
    let plain = cluster.command(node);
    let args: Vec<_> = plain.get_args().collect();
    let program_index =
        args.iter().position(|arg| *arg == "run").expect("expected a subcommand") - 1;
    let mut command = Command::new(plain.get_program());
    command.args(&args[..program_index]).args(wrapper).args(&args[program_index..]);
    command.current_dir(plain.get_current_dir().expect("the directory should be known"));
    command
}

/// Partitions the leader, restarts the other voters with `restart`, and waits until one of them
/// leads.
#[track_caller]
fn assert_lease_is_honored(restart: impl Fn(&mut Cluster, usize)) {
    let mut scene = Scene::settled(5, LONG_LEASE);
    let others: [usize; 4] = scene.others();
    let partitioned_at = Instant::now();
    scene.network.set(&Links::groups(&[&[scene.leader], &others]));
    for node in others {
        scene.cluster.kill(node);
    }
    for node in others {
        restart(&mut scene.cluster, node);
    }
    others.iter().for_each(|&node| drop(scene.cluster.status(node)));
    assert!(
        partitioned_at.elapsed() < LONG_LEASE.lease(),
        "the voters restarted too slowly for this test"
    );
    let next = scene.replaced_within(3, partitioned_at);
    scene.ends_with(next);
}

#[test]
fn lease_is_honored_in_new_containers() {
    assert_lease_is_honored(|cluster, node| {
        let command = wrapped(cluster, node, &CONTAINER_WRAPPER);
        cluster.start_with(node, command);
    });
}

#[test]
fn lease_is_honored_under_new_boot_clock() {
    assert_lease_is_honored(|cluster, node| {
        let command = wrapped(cluster, node, &TIME_NAMESPACE_WRAPPER);
        cluster.start_with(node, command);
    });
}

/// The leader restarts last, and transfers leadership as it would on any host.
#[test]
fn rolling_container_restart_changes_leader_once() {
    let mut scene = Scene::settled(5, LONG_LEASE);
    let others: [usize; 4] = scene.others();
    for node in others.into_iter().chain([scene.leader]) {
        scene.cluster.signal(node, rustix::process::Signal::TERM);
        assert_eq!(scene.cluster.wait_exit(node), Some(0));
        let command = wrapped(&scene.cluster, node, &CONTAINER_WRAPPER);
        scene.cluster.start_with(node, command);
        let (leader, _) = scene.cluster.wait_agreed(&scene.all());
        assert_eq!(leader == scene.leader, node != scene.leader, "after the restart of {node}");
    }
    scene.watch.check(/* no_early_release */ false);
}

/// The vote store is restored from a backup after a reboot, so the node cannot detect the rollback.
/// It must not vote again in terms that it has forgotten.
#[test]
fn restored_voter_skips_forgotten_terms() {
    let mut scene = Scene::settled(3, LONG_LEASE);
    let [voter, other] = scene.others();
    scene.cluster.kill(voter);
    let votes = scene.cluster.store(voter).join("votes");
    let backup = fs::read(&votes).expect("read the vote store");
    scene.cluster.start(voter);
    scene.cluster.wait_settled();
    // The voter votes in higher terms that the backup does not contain.
    for next in [other, scene.leader] {
        scene.cluster.transfer_to(next);
    }
    let (leader, term) = scene.cluster.wait_agreed(&scene.all());
    assert_eq!(leader, scene.leader, "leadership must return to the first leader");
    scene.cluster.kill(voter);
    let clock = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    wait_for("the clock to pass the term", || (clock() > term).then_some(()));
    fs::write(&votes, backup).expect("restore the backup");
    let command = wrapped(&scene.cluster, voter, &CONTAINER_WRAPPER);
    scene.cluster.start_with(voter, command);
    let (final_leader, final_term) = scene.cluster.wait_agreed(&scene.all());
    assert!(
        final_leader == leader && final_term > term,
        "{final_leader} leads term {final_term} after {leader} in {term}"
    );
    scene.watch.check(/* no_early_release */ false);
}
