//! The Redis recipe when the machines with data differ from the voters: with a witness, and with
//! voters that are added and removed.

use super::redis::SCRIPT;
use super::redis_machines::{Machines, Manager, Shutdown};
use support::process::run_checked;
use support::{NAMES, wait_for};

/// Boots two servers and a witness, and returns them with the primary and its replica. The witness
/// runs Redis too, which must not replicate.
fn boot_with_witness() -> (Machines, usize, usize) {
    boot_two_servers(Machines::new(Manager::Recipe))
}

/// Like [`boot_with_witness`], for machines whose configuration the test has edited.
fn boot_two_servers(mut machines: Machines) -> (Machines, usize, usize) {
    machines.cluster.config.replace("priority: 3", "priority: never");
    (0..3).for_each(|node| machines.boot(node));
    let primary = wait_for("a primary", || machines.primary(&[0, 1]));
    write(&machines, "first");
    wait_value(&machines, &[0, 1], "first");
    (machines, primary, 1 - primary)
}

/// Boots four servers, and removes the last one from the voters once it has a copy.
fn boot_with_former_voter() -> Machines {
    let mut machines = Machines::with_count(Manager::Recipe, 4);
    (0..4).for_each(|node| machines.boot(node));
    write(&machines, "first");
    wait_value(&machines, &[0, 1, 2, 3], "first");
    machines.cluster.transfer_to(0);
    change_voters(&machines, 0, &["remove", NAMES[3]]);
    machines
}

#[track_caller]
fn change_voters(machines: &Machines, node: usize, change: &[&str]) {
    wait_for("a change of voters", || {
        let output = machines.cluster.cli(node, &[&["voters"], change].concat()).output();
        output.expect("failed to run command").status.success().then_some(())
    });
}

#[track_caller]
fn write(machines: &Machines, value: &str) {
    let node = machines.cluster.running()[0];
    wait_for("a write", || {
        (machines.redis_cli(node, &["-p", "16379", "set", "key", value]) == "OK").then_some(())
    });
}

/// Waits until `nodes` consist of a primary and all its replicas, and each of them has `value`.
#[track_caller]
fn wait_value(machines: &Machines, nodes: &[usize], value: &str) {
    wait_for(value, || {
        machines.primary(nodes)?;
        nodes.iter().all(|&node| machines.redis_cli(node, &["get", "key"]) == value).then_some(())
    });
}

#[test]
fn rebooted_replica_waits_for_primary_with_newer_data() {
    let (mut machines, primary, replica) = boot_with_witness();
    machines.shut_down(&[replica], Shutdown::Orderly);
    write(&machines, "alone");
    machines.shut_down(&[primary], Shutdown::Orderly);
    machines.boot(replica);
    machines.wait_read_only(&format!("waiting for the Redis of {}", NAMES[primary]));
    machines.boot(primary);
    wait_value(&machines, &[0, 1], "alone");
}

#[test]
fn former_primary_waits_for_its_successor() {
    let (mut machines, primary, replica) = boot_with_witness();
    wait_for("a replica whose node has not just started", || {
        let uptime = machines.cluster.try_status(replica)?.0["uptime_seconds"].as_f64()?;
        (uptime > 3.0).then_some(())
    });
    machines.shut_down(&[primary], Shutdown::PowerCut);
    wait_value(&machines, &[replica], "first");
    write(&machines, "alone");
    machines.shut_down(&[replica], Shutdown::PowerCut);
    machines.boot(primary);
    machines.wait_read_only(&format!("waiting for the Redis of {}", NAMES[replica]));
    machines.force_promotion(primary);
    wait_value(&machines, &[primary], "first");
}

#[track_caller]
fn control_work(machines: &Machines, node: usize, action: &str) {
    run_checked(&mut machines.cluster.cli(node, &["work", action]));
}

#[test]
fn work_commands_leave_a_writable_primary_while_a_server_is_off() {
    let mut machines = Machines::new(Manager::Recipe);
    (0..3).for_each(|node| machines.boot(node));
    machines.cluster.transfer_to(0);
    write(&machines, "first");
    wait_value(&machines, &[0, 1, 2], "first");
    machines.shut_down(&[2], Shutdown::PowerCut);

    control_work(&machines, 0, "restart");
    write(&machines, "restarted");
    wait_value(&machines, &[0, 1], "restarted");

    control_work(&machines, 0, "stop");
    assert_ne!(machines.redis_cli(0, &["set", "key", "stopped"]), "OK");
    machines.cluster.transfer_to(1);
    control_work(&machines, 1, "start");
    wait_value(&machines, &[0, 1], "restarted");
    write(&machines, "started");
    wait_value(&machines, &[0, 1], "started");
}

#[test]
fn work_commands_with_one_of_two_servers() {
    // After `work start`, `status` reports a failing check only once the start period has ended.
    // The default period is as long as the test's timeout.
    let machines = Machines::new(Manager::Recipe);
    machines
        .cluster
        .config
        .replace("only_leader: false", "only_leader: false\n  start_period: 30s");
    let (mut machines, primary, replica) = boot_two_servers(machines);
    machines.shut_down(&[replica], Shutdown::Orderly);
    write(&machines, "alone");

    control_work(&machines, primary, "restart");
    write(&machines, "restarted");

    // The script takes a stop for a change of the voters, after which one of two servers is too few.
    control_work(&machines, primary, "stop");
    let response = machines.cluster.request(primary, "POST", "/work/start");
    assert_eq!(response.map(|response| response.status), Some(200));
    machines.wait_read_only(&format!("waiting for the Redis of {}", NAMES[replica]));
    machines.force_promotion(primary);
    write(&machines, "forced");
}

#[test]
fn former_voter_does_not_confirm_writes() {
    let mut machines = boot_with_former_voter();
    wait_value(&machines, &[0, 1, 2], "first");
    machines.shut_down(&[3], Shutdown::PowerCut);
    write(&machines, "second");
    machines.boot(3);
    // A replaced machine may share its name with a current server.
    for name in [NAMES[3], NAMES[1], NAMES[2]] {
        wait_for("a health check that reaches the primary", || {
            // Background jobs inherit descriptor 3, so the output ends only when they have finished.
            let mut check = machines.cluster.net(3).command("sh");
            check.args(["-c", r#""$0" check 3>&2"#, SCRIPT]);
            let output = check.env("RINGRIFT_NODE_ID", name).output();
            String::from_utf8_lossy(&output.expect("failed to run command").stderr)
                .contains("sync")
                .then_some(())
        });
        let replication = machines.redis_cli(3, &["info", "replication"]);
        assert!(replication.contains("master_port:0"), "attached as {name}");
    }
    assert_eq!(machines.redis_cli(3, &["get", "key"]), "first");
    change_voters(&machines, 0, &["add", NAMES[3]]);
    wait_value(&machines, &[0, 1, 2, 3], "second");
}

#[test]
fn stale_majority_of_new_voters_waits_for_a_replaced_one() {
    let mut machines = boot_with_former_voter();
    machines.kill_redis(3);
    wait_value(&machines, &[0, 1, 2], "first");
    machines.kill_redis(1);
    write(&machines, "second");
    wait_value(&machines, &[0, 2], "second");
    // Restarted copies can only be ordered by the recipe's version stamp, so wait until it has
    // advanced past the write.
    let stamp = || machines.redis_cli(2, &["fcall_ro", "ringrift", "0"]);
    let before = stamp();
    wait_for("the next stamp", || (stamp() != before).then_some(()));
    change_voters(&machines, 0, &["replace", NAMES[2], NAMES[3]]);
    wait_for("the new voters", || {
        let knows_new_voters = |node| {
            let voters = &machines.cluster.status(node).0["voters"];
            voters.get(NAMES[2]).is_none() && voters.get(NAMES[3]).is_some()
        };
        (knows_new_voters(1) && knows_new_voters(3)).then_some(())
    });
    machines.shut_down(&[0, 2], Shutdown::PowerCut);
    machines.start_redis(1);
    machines.start_redis(3);
    machines.wait_read_only("waiting for the Redis of");
    machines.boot(2);
    machines.wait_read_only(&format!("{} has newer data, but is not a voter", NAMES[2]));
    change_voters(&machines, 1, &["add", NAMES[2]]);
    // The last primary is still down, so force a promotion. It must pick the newest reachable copy.
    machines.force_promotion(1);
    wait_value(&machines, &[1, 2, 3], "second");
}
