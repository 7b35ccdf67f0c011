//! Changes to the voter set: by command, automatically by the leader, and after disk loss.

use core::time::Duration;
use std::net::SocketAddr;
use std::path::Path;

use support::daemon::lock_command::Machine;
use support::daemon::voters::{CHANGE_TIMEOUT, DynamicCluster, HOSTS, address, name};
use support::flood;
use support::process::Process;
use support::{poll_until, wait_for};

/// Each replacement is one command to any node, without restarts or configuration changes.
#[test]
fn replace_all_five_voters() {
    let (cluster, watch) = DynamicCluster::running(5, 10, "");
    for (index, (old, new)) in HOSTS[..5].iter().zip(&HOSTS[5..]).enumerate() {
        // The node forwards the command to the leader.
        let is_leader = cluster.leader() == Some(index);
        cluster.command_ok(9 - index, &["replace", old, new]);
        if is_leader {
            let (_, current) = cluster.get(9 - index, "/voters").expect("the node should respond");
            let mut voters = current["voters"].as_array().expect("a list of voters").iter();
            assert!(voters.all(|voter| voter["node_id"] != *old), "returned early: {current}");
        }
        let expected: Vec<&str> = HOSTS[index + 1..=index + 5].to_vec();
        cluster.wait_voters(&expected);
    }
    let leader = cluster.leader().expect("expected a leader");
    assert!(leader >= 5, "{} leads", HOSTS[leader]);
    watch.check(/* no_early_release */ false);
}

/// A script needs no pause between adding or resuming a successor and removing the leader.
#[test]
fn leader_is_removed_as_soon_as_it_has_a_successor() {
    let (cluster, watch) = DynamicCluster::running(2, 3, "");
    cluster.command_ok(0, &["remove", HOSTS[1], "--yes"]);
    cluster.command_ok(0, &["add", HOSTS[1]]);
    cluster.command_ok(0, &["remove", HOSTS[0], "--yes"]);
    cluster.command_ok(1, &["add", HOSTS[2]]);
    for command in ["drain", "resume"] {
        assert_eq!(cluster.run(2, &[command]).0, Some(0), "{command}");
    }
    cluster.command_ok(1, &["remove", HOSTS[1], "--yes"]);
    cluster.wait_voters(&HOSTS[2..3]);
    watch.check(/* no_early_release */ false);
}

#[test]
fn status_advises_a_replacement_that_respects_the_zones() {
    let zones =
        "hosts.a.zone: x\nhosts.b.zone: y\nhosts.c.zone: z\nhosts.d.zone: x\nhosts.e.zone: z\n";
    let (mut cluster, _watch) = DynamicCluster::running(3, 4, &format!("standbys: all\n{zones}"));
    cluster.kill(2);
    let advice = wait_for_advice(&cluster, "voters replace c d");
    assert!(advice.contains("zone x"), "{advice}");

    cluster.start(4);
    let advice = wait_for_advice(&cluster, "voters replace c e");
    assert!(!advice.contains("zone"), "{advice}");
}

/// Waits until the first node recommends `command`, and returns the whole remedy.
fn wait_for_advice(cluster: &DynamicCluster, command: &str) -> String {
    wait_for(command, || {
        let (_, status) = cluster.get(0, "/status")?;
        let mut fixes =
            status["problems"].as_array()?.iter().filter_map(|problem| problem["fix"].as_str());
        fixes.find(|fix| fix.contains(command)).map(str::to_owned)
    })
}

#[test]
fn drained_standby_stays_drained_and_is_not_promoted() {
    let (mut cluster, watch) =
        DynamicCluster::running(3, 5, "standbys: all\nvoters_replace_after: 1s\n");
    let (code, printed) = cluster.run(3, &["drain"]);
    assert!(code == Some(0) && printed.starts_with("d is drained; "), "{printed}");
    cluster.kill(3);
    cluster.start(3);
    let status = wait_for("d to restart", || cluster.get(3, "/election/status")).1;
    assert_eq!(status["drained"], true);
    cluster.kill(2);
    cluster.wait_voters(&["a", "b", "e"]);

    let (code, printed) = cluster.run(3, &["resume"]);
    assert!(code == Some(0) && !printed.contains("may lead"), "{printed}");
    cluster.kill(1);
    cluster.wait_voters(&["a", "d", "e"]);
    watch.check(/* no_early_release */ false);
}

#[test]
fn output_distinguishes_witnesses_and_standbys() {
    let mut cluster = DynamicCluster::new(3, "standbys: all\n");
    cluster.config.replace("  c: {", "  c: {priority: never, ");
    (0..4).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    let leader = wait_for("a leader", || cluster.leader());
    let printed = cluster.command_ok(leader, &[]);
    let marked: Vec<&str> = printed.lines().filter(|line| line.contains("witness")).collect();
    assert!(matches!(marked[..], [line] if line.starts_with("c ")), "{printed}");
    let (code, printed) = cluster.run(2, &["resume"]);
    assert!(code == Some(0) && !printed.contains("may lead"), "{printed}");
    let printed = cluster.command_ok(leader, &["remove", "d"]);
    assert!(printed.starts_with("removed d, which was a standby"), "{printed}");
    let printed = cluster.command_ok(leader, &["remove", "typo"]);
    assert!(printed.starts_with("typo is not a member"), "{printed}");

    cluster.kill(0);
    cluster.kill(1);
    let advice = wait_for("the rescue command", || {
        cluster.get(2, "/voters")?.1["rescue"].as_str().map(str::to_owned)
    });
    assert!(advice.starts_with("On d: "), "a witness cannot run the rescue: {advice}");
}

/// A machine restarts with the same disk at a new address. An operator gives that address to one
/// voter, and the others learn it from the voter set.
#[test]
fn moved_voter_votes_after_operator_confirms() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    let leader = cluster.leader().expect("expected a leader");
    let [moved, other] = [1, 2].map(|next| (leader + next) % 3);
    let version = cluster.version();
    cluster.kill(moved);
    let new_address = address(HOSTS.len());
    cluster.start_at(moved, new_address);
    let command = format!("voters add {}={new_address}", name(moved));
    wait_for("the suggested command", || {
        cluster.command(other, &[]).1.contains(&command).then_some(())
    });
    assert_eq!(cluster.version(), version, "the moved voter might be a copy of the disk");
    cluster.kill(leader);
    wait_for("the missing vote to be reported", || {
        let status = cluster.get(other, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains(&command).then_some(())
    });
    cluster.command_ok(other, &["add", &format!("{}={new_address}", name(moved))]);
    let wait_for_leader = |cluster: &DynamicCluster, node| {
        wait_for("a leader", || {
            cluster.get(node, "/status")?.1["leader_id"].is_string().then_some(())
        });
    };
    wait_for_leader(&cluster, other);
    // This node was down when the operator ran the command.
    cluster.start(leader);
    let has_newer_version = || {
        cluster.get(leader, "/voters").filter(|(_, voters)| voters["version"].as_u64() > version)
    };
    let log = || cluster.nodes[other].as_ref().map(Process::log).unwrap_or_default();
    assert!(
        poll_until(CHANGE_TIMEOUT, has_newer_version).is_some(),
        "{:?} {}",
        cluster.get(other, "/voters"),
        log()
    );
    cluster.kill(other);
    wait_for_leader(&cluster, leader);
    watch.check(/* no_early_release */ false);
}

/// A machine restored from an old backup has an outdated voter set.
#[test]
fn outdated_backup_does_not_disturb_cluster() {
    let (mut cluster, watch) = DynamicCluster::running(3, 5, "");
    cluster.kill(2);
    let backup = cluster.dir.path().join("backup");
    std::fs::create_dir(&backup).expect("create the directory");
    for file in std::fs::read_dir(cluster.data_dir(2)).expect("the data directory exists").flatten()
    {
        if file.file_type().is_ok_and(|kind| kind.is_file()) {
            std::fs::copy(file.path(), backup.join(file.file_name())).expect("copy the file");
        }
    }
    cluster.start(2);
    cluster.command_ok(0, &["replace", "b", "d"]);
    cluster.command_ok(0, &["replace", "c", "e"]);
    cluster.wait_voters(&["a", "d", "e"]);
    // A removed leader releases its lease early.
    watch.check(/* no_early_release */ false);
    let watch = cluster.watch(0..5);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("remove the data directory");
    std::fs::rename(&backup, cluster.data_dir(2)).expect("restore the backup");
    cluster.start(2);
    wait_for("c to learn that it is an observer", || {
        let status = cluster.get(2, "/status")?.1;
        (status["role"] == "observer" && status["leader_id"].is_string()).then_some(())
    });
    cluster.wait_voters(&["a", "d", "e"]);
    watch.check(/* no_early_release */ true);
}

/// The configured voter list is used only for bootstrap.
#[test]
fn conflicting_voter_lists_are_ignored() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    let text = cluster.config.read();
    for (node, others) in [(1, "[b, d]"), (2, "[c, e]")] {
        cluster.kill(node);
        cluster.config.write(&text);
        cluster.config.replace("[a, b, c]", others);
        cluster.start(node);
        cluster.wait_voters(&HOSTS[..3]);
    }
    watch.check(/* no_early_release */ true);
}

/// An on-path attacker replays the leader's datagrams about earlier voter sets, from the leader's
/// address. The targets have no newer state: one has just restarted, and the other has an empty
/// disk.
#[test]
fn replay_does_not_restore_old_voter_set() {
    const CAPTURED: usize = 300;
    let (mut cluster, watch) = DynamicCluster::running(3, 5, "");
    let listeners = [1, 2].map(|node| match address(node) {
        SocketAddr::V4(target) => (node, target),
        SocketAddr::V6(_) => unreachable!("the hosts have IPv4 addresses"),
    });
    let recorded = std::thread::scope(|scope| {
        let net = &cluster.net;
        let listen = |(_, target)| scope.spawn(move || flood::capture(net, target, CAPTURED));
        let listening = listeners.map(listen);
        while !listening.iter().all(|thread| thread.is_finished()) {
            cluster.command_ok(0, &["add", "d"]);
            cluster.command_ok(0, &["remove", "d"]);
        }
        listening.map(|thread| thread.join().expect("join the capture thread"))
    });
    cluster.command_ok(0, &["add", "e"]);
    cluster.wait_voters(&["a", "b", "c", "e"]);
    // If d led when it was removed, it released its lease early.
    watch.check(/* no_early_release */ false);
    let watch = cluster.watch(0..5);
    let before = cluster.version();
    cluster.kill(1);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("remove the data directory");
    cluster.start(1);
    cluster.start(2);
    for ((_, target), datagrams) in listeners.iter().zip(&recorded) {
        flood::replay(&cluster.net, *target, datagrams, Duration::from_millis(3));
    }
    cluster.wait_voters(&["a", "b", "c", "e"]);
    // c was removed and added again because it lost its disk.
    assert_eq!(cluster.version(), before.map(|version| version + 2));
    // Two of four voters were down briefly, so the leader may have changed.
    wait_for("a leader", || cluster.leader());
    watch.check(/* no_early_release */ true);
}

/// The second change waits for the first.
#[test]
fn concurrent_changes_are_serialized() {
    let (cluster, watch) = DynamicCluster::running(3, 5, "");
    let (add_d, add_e) = std::thread::scope(|scope| {
        let add_d = scope.spawn(|| cluster.command(0, &["add", "d"]));
        let add_e = scope.spawn(|| cluster.command(1, &["add", "e"]));
        (add_d.join().expect("join the thread"), add_e.join().expect("join the thread"))
    });
    assert_eq!((add_d.0, add_e.0), (Some(0), Some(0)), "{add_d:?}, {add_e:?}");
    cluster.wait_voters(&HOSTS[..5]);
    watch.check(/* no_early_release */ true);
}

#[test]
fn bootstrap_without_voter_requires_init() {
    let mut cluster = DynamicCluster::new(3, "");
    cluster.start(0);
    cluster.start(1);
    let wait_reason = || cluster.get(0, "/voters")?.1["waiting"].as_str().map(str::to_owned);
    let command = "ringrift-p2p voters init --missing c";
    wait_for("the reason", || wait_reason().filter(|reason| reason.contains(command)));
    let (code, printed) = cluster.command(0, &["init", "--missing", "b"]);
    assert_eq!(code, Some(75), "b is reachable: {printed}");
    cluster.command_ok(1, &["init", "--missing", "c"]);
    cluster.wait_voters(&["a", "b"]);
    cluster.start(2);
    cluster.wait_voters(&["a", "b", "c"]);
}

#[test]
fn init_without_missing_requires_the_names_of_the_silent_hosts() {
    let mut cluster = DynamicCluster::new(3, "");
    cluster.start(0);
    cluster.start(1);
    wait_for("the two voters to meet", || {
        cluster.get(0, "/voters")?.1["waiting"].as_str()?.contains("--missing c`").then_some(())
    });

    let (code, printed) = cluster.command(0, &["init"]);
    assert_eq!(code, Some(75), "{printed}");
    let printed = cluster.command_ok(0, &["init", "--yes-these-are-off", &HOSTS[2..].join(",")]);
    assert!(printed.contains("`work stop`"), "{printed}");
    cluster.wait_voters(&["a", "b"]);
}

/// `d` is imaged as a standby, becomes a voter, is partitioned and is removed. A machine that
/// starts from the image is added under the same name. The original then returns on the minority
/// side of a partition.
#[test]
fn image_of_a_standby_does_not_share_its_vote() {
    let (mut cluster, _) = DynamicCluster::running(2, 4, "");
    let (original, image) = (3, cluster.dir.path().join("image"));
    let restore = |from: &Path, to: &Path| {
        std::fs::create_dir_all(to).expect("create the directory");
        std::fs::copy(from.join("votes"), to.join("votes")).expect("copy the file");
    };
    let wait_for_role = |cluster: &DynamicCluster, expected: &str| {
        wait_for(expected, || {
            let status = cluster.get(original, "/status")?.1;
            (status["role"] == expected && status["leader_id"].is_string()).then_some(())
        });
    };
    wait_for_role(&cluster, "observer");
    cluster.kill(original);
    restore(&cluster.data_dir(original), &image);
    cluster.start(original);
    cluster.command_ok(0, &["add", "d"]);
    wait_for_role(&cluster, "follower");

    // The original keeps its disk while it is away. The image runs at the same address.
    cluster.kill(original);
    cluster.command_ok(0, &["remove", "d", "--yes"]);
    let disk = cluster.dir.path().join("original");
    std::fs::rename(cluster.data_dir(original), &disk).expect("the data directory exists");
    restore(&image, &cluster.data_dir(original));
    cluster.start(original);
    wait_for_role(&cluster, "observer");
    cluster.command_ok(0, &["add", "d"]);
    wait_for_role(&cluster, "follower");
    let version = wait_for("a version", || cluster.version());
    wait_for("b to store the voter set", || {
        cluster.get(1, "/voters").filter(|(_, voters)| voters["version"] == version)
    });

    // `a` and the image form a majority on the other side of the partition, so `b` and the original
    // must not form one too.
    cluster.kill(0);
    cluster.kill(original);
    std::fs::remove_dir_all(cluster.data_dir(original)).expect("the data directory exists");
    std::fs::rename(&disk, cluster.data_dir(original)).expect("restore the original disk");
    wait_for("the lease to end", || cluster.leader().is_none().then_some(()));
    cluster.start(original);
    wait_for("b to reject the original's store", || {
        assert_eq!(cluster.leader(), None, "the original votes in place of the image");
        let status = cluster.get(1, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains("vote store lost on d").then_some(())
    });
}

#[test]
fn export_keeps_address_lists() {
    let machine = Machine::without_node();
    let hosts = "hosts:\n  a: {address: [\"127.0.0.1\", \"127.0.1.1\"]}\n";
    machine.cluster.config.write(&format!("voters: [a]\n{hosts}"));
    let _node = machine.start("exec $P run --node a --data-dir data");

    let export = wait_for("the voters", || {
        let (status, out, _) = machine.run("$P voters export");
        (status == 0).then_some(out)
    });
    assert!(export.ends_with(hosts), "{export}");
}

#[test]
fn export_keeps_the_order_of_the_file() {
    let mut cluster = DynamicCluster::new(3, "");
    cluster.config.replace("voters: [a, b, c]", "voters: [e, b, c]");
    [0, 1, 2, 4].into_iter().for_each(|node| cluster.start(node));
    cluster.wait_voters(&["b", "c", "e"]);
    let leader = wait_for("a leader", || cluster.leader());
    wait_for("a to be added", || {
        (cluster.command(leader, &["add", "a"]).0 == Some(0)).then_some(())
    });

    let exported = cluster.command_ok(leader, &["export"]);
    assert!(exported.starts_with("voters:\n  - e\n  - b\n  - c\n  - a\n"), "{exported}");
}
