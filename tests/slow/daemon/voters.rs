//! Recovery from the loss of voters, of their disks and of the quorum.

use core::time::Duration;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use support::cluster::{Timing, on_loopback};
use support::daemon::voters::{CHANGE_TIMEOUT, DynamicCluster, HOSTS, address, name};
use support::node::Node;
use support::process::Process;
use support::{NAMES, poll_until, wait_for};

/// Machines are lost permanently and new ones start under other names, with no operator commands.
/// Set `VOTERS_DEATHS=50` for a longer run.
#[test]
fn standbys_replace_lost_voters() {
    let deaths =
        std::env::var("VOTERS_DEATHS").map_or(5, |text| text.parse().expect("parse the number"));
    let keys = tempfile::tempdir().expect("create the directory");
    let key = keys.path().join("key");
    let extra = "standbys: all\nvoters_replace_after: 2s\n";
    let mut cluster = DynamicCluster::new(
        3,
        &format!("gossip: {{key_file: {}, plaintext: deny}}\n{extra}", key.display()),
    );
    std::fs::write(&key, "1".repeat(64) + "\n").expect("write the key file");
    std::fs::set_permissions(&key, Permissions::from_mode(0o600)).expect("set permissions");
    let new_hosts = HOSTS.len()..HOSTS.len() + deaths;
    let watch = cluster.watch((0..3).chain(new_hosts.clone()));
    (0..3).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    cluster.config.remove_key("voters");
    let text = cluster.config.read();
    let (timings, _) = text.split_once("hosts:").expect("find the hosts section");
    for machine in new_hosts {
        let leader = wait_for("a leader", || cluster.leader());
        // A new machine needs a current file to find a live node.
        let exported = cluster.command_ok(leader, &["export"]);
        cluster.config.write(&format!("{timings}{exported}"));
        cluster.start(machine);
        let voters =
            wait_for("three voters", || cluster.voters().filter(|voters| voters.len() == 3));
        // Every other round kills the leader.
        let follower = (0..machine).find(|&node| node != leader && voters.contains(&name(node)));
        let dead = if machine % 2 == 0 { leader } else { follower.expect("expected a follower") };
        cluster.kill(dead);
        let is_replaced = || {
            cluster.voters().filter(|voters| voters.len() == 3 && voters.contains(&name(machine)))
        };
        let replaced = poll_until(CHANGE_TIMEOUT, is_replaced);
        let log = || cluster.nodes[machine].as_ref().map(Process::log).unwrap_or_default();
        assert!(
            replaced.is_some(),
            "{} was not replaced; log of {}:\n{}",
            name(dead),
            name(machine),
            log()
        );
    }
    watch.check(/* no_early_release */ true);
}

/// A new container with an empty volume has a voter's name but none of its votes.
#[test]
fn voter_rejoins_automatically_after_disk_loss() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    for node in [1, 2, 0, 1] {
        let before = wait_for("a version", || cluster.version());
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("remove the data directory");
        cluster.start(node);
        // The voter is removed and added again.
        wait_for("a newer version", || cluster.version().filter(|&version| version >= before + 2));
        cluster.wait_voters(&HOSTS[..3]);
    }
    watch.check(/* no_early_release */ true);
}

/// The leader is partitioned with most of its lease remaining. One follower has lost its disk,
/// including its promise, and the other is configured with a short lease.
#[test]
fn disk_loss_and_mixed_leases_elect_no_second_leader() {
    let mut cluster = DynamicCluster::new(3, "");
    cluster.config.replace("lease: 2500ms", "lease: 8s");
    let watch = cluster.watch(0..3);
    (0..3).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    let leader = wait_for("a leader", || cluster.leader());
    let [wiped, short_lease_voter] = [1, 2].map(|next| (leader + next) % 3);
    cluster.kill(short_lease_voter);
    cluster.config.replace("lease: 8s", "lease: 400ms");
    cluster.start(short_lease_voter);
    cluster.wait_voters(&HOSTS[..3]);
    let ip = address(leader).ip();
    cluster.net.nft(&format!(
        "add table inet cut\n\
         add chain inet cut input {{ type filter hook input priority 0; }}\n\
         add rule inet cut input ip saddr {ip} ip daddr 127.0.1.0/24 drop\n\
         add rule inet cut input ip daddr {ip} ip saddr 127.0.1.0/24 drop\n"
    ));
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.data_dir(wiped)).expect("remove the data directory");
    cluster.config.replace("lease: 400ms", "lease: 8s");
    cluster.start(wiped);
    wait_for("the lease to expire", || cluster.leader().is_none().then_some(()));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.leader(), None, "one intact store of three is not a quorum");
    cluster.net.nft("delete table inet cut\n");
    cluster.wait_voters(&HOSTS[..3]);
    watch.check(/* no_early_release */ true);
}

#[test]
fn rescue_recovers_from_quorum_loss() {
    let mut cluster = DynamicCluster::new(3, "");
    (0..4).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    cluster.kill(1);
    let (code, printed) =
        cluster.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "there is a majority: {printed}");
    cluster.kill(2);
    wait_for("the leader to step down", || cluster.leader().is_none().then_some(()));
    let (code, printed) =
        cluster.command(0, &["rescue", "--lost", "b,c", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "the two lists differ: {printed}");
    wait_for("the list of all unresponsive nodes", || {
        let (code, printed) =
            cluster.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
        (code == Some(75) && printed.contains("add c,e,v,w,x,y,z")).then_some(())
    });
    let unresponsive = "b,c,e,v,w,x,y,z";
    let (_, printed) = cluster.command(0, &[]);
    assert!(
        printed.contains(&format!("ringrift-p2p voters rescue --lost {unresponsive}`")),
        "{printed}"
    );
    cluster.command_ok(0, &["rescue", "--lost", unresponsive, "--yes-these-are-off", unresponsive]);
    wait_for("a to lead", || cluster.leader().filter(|&leader| leader == 0));
    // The lost voters return with empty disks and are admitted again.
    for node in [1, 2] {
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("remove the data directory");
        cluster.start(node);
    }
    cluster.wait_voters(&["a", "b", "c"]);
}

#[test]
fn one_word_confirms_the_lost_workers_but_not_a_standby() {
    let mut cluster = DynamicCluster::new(3, "");
    (0..4).for_each(|node| cluster.start(node));
    for worker in 4..HOSTS.len() {
        cluster.start_with_options(worker, address(worker), &["--non-voting"]);
    }
    cluster.wait_voters(&HOSTS[..3]);
    wait_for("the roles of the workers", || {
        (cluster.get(0, "/voters")?.1["standbys"].as_array()?.len() == 1).then_some(())
    });

    (1..HOSTS.len()).for_each(|node| cluster.kill(node));
    wait_for("the rescue command", || {
        let voters = cluster.get(0, "/voters")?.1;
        let is_complete = voters["lost_workers"] == serde_json::json!(HOSTS[4..]);
        let command = "ringrift-p2p voters rescue --lost b,c,d --lost-workers`";
        (is_complete && voters["rescue"].as_str()?.ends_with(command)).then_some(())
    });

    for (lost, confirmed, expected) in
        [("b,c,d", "b,c,d", 75), ("b,c", "b,c,workers", 75), ("b,c,d", "b,c,d,workers", 0)]
    {
        let rescue = ["rescue", "--lost", lost, "--lost-workers", "--yes-these-are-off", confirmed];
        let (code, printed) = cluster.command(0, &rescue);
        assert_eq!(code, Some(expected), "{rescue:?}: {printed}");
    }
    cluster.wait_voters(&["a"]);
}

/// A script goes on to stop the node once the command has succeeded.
#[test]
fn pending_removal_is_no_success() {
    let voters = [0, 1, 2];
    let mut cluster = on_loopback(voters.len(), Timing::AUTO);
    cluster.config.append("hooks.grace: 120s\n");
    let work = ["sh", "-c", "trap '' TERM; touch started; until [ -e saved ]; do sleep 1; done"];
    for node in voters {
        cluster.start_with(node, cluster.command_of(node, Node::named(NAMES[node]).exec(&work)));
    }
    let (leader, _) = cluster.wait_agreed(&voters);
    cluster.wait_settled();
    wait_for("the work", || cluster.dir.path().join("started").exists().then_some(()));

    let output =
        cluster.cli(leader, &["voters", "remove", NAMES[leader], "--yes"]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{error}");
    assert!(error.contains("pending"), "{error}");

    std::fs::write(cluster.dir.path().join("saved"), "").unwrap();
    let other = (leader + 1) % voters.len();
    wait_for("the removal", || {
        cluster.status(other).0["voters"][NAMES[leader]].is_null().then_some(())
    });
}
