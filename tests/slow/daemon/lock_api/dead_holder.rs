//! A lock whose holder has stopped renewing: how it is reported, and `locks break`.

use serde_json::{Value, json};
use std::io::Write as _;
use std::process::Stdio;

use support::cluster::Cluster;
use support::daemon::lock_api::{
    cli, get, refusal, start_cluster_of, tcp_client, wait_for_waiters,
};
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// Undoes the line wrapping of a message.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn post_break(cluster: &Cluster, node: usize, lock: &str, token: u64) -> (u16, Value) {
    let mut client = tcp_client(cluster, node);
    client.send("POST", "/locks", "", &json!({ "break": lock, "token": token }).to_string());
    client.receive()
}

#[track_caller]
fn wait_for_holder(cluster: &Cluster, node: usize, state: &str, silent_seconds: f64) {
    wait_for("the holder's state", || {
        let held = &get(cluster, node, "/locks")["locks"][0];
        (held["holder_state"] == state && held["renewed_seconds"].as_f64()? >= silent_seconds)
            .then_some(())
    });
}

#[test]
fn dead_holder_is_reported_and_its_lock_can_be_broken() {
    let (mut cluster, [_, holder, other]) = start_cluster_of(5);
    let (holder_name, other_name) = (NAMES[holder], NAMES[other]);
    let body = json!({ "once_within_seconds": 1, "ttl_seconds": 3_600 });
    let token = tcp_client(&cluster, holder).acquire("db", body)["token"].as_u64();
    let token = token.expect("the grant has a token");
    assert!(!cli(&cluster, other, &["locks"]).contains("renewal"));
    cluster.kill(holder);
    assert_eq!(post_break(&cluster, other, "db", token).1["error_code"], "HOLDER_ALIVE");

    let mut waiter = program(cluster.net(other));
    waiter.args(["lock", "db", "--url", &cluster.http(other).to_string(), "--", "sleep", "600"]);
    let _waiter = Process::start(waiter, cluster.dir.path(), "waiter");
    wait_for_waiters(&cluster, other, 1);
    let command = cluster.cli(other, &["locks", "move", "db", other_name]);
    let mut mover = Process::start(command, cluster.dir.path(), "move");

    wait_for_holder(&cluster, other, "dead", 15.0);
    let report = format!("db is held by {holder_name}, which is dead");
    wait_for("the notice", || unwrapped(&mover.log()).contains(&report).then_some(()));
    for command in [&["locks"][..], &["locks", "end-quarantine"]] {
        let text = unwrapped(&cli(&cluster, other, command));
        for part in [&report, "expires in 59 min", "ringrift-p2p locks break db`"] {
            assert!(text.contains(part), "{text}");
        }
    }

    assert_eq!(post_break(&cluster, other, "db", token - 1).1["error_code"], "NOT_HELD");
    for confirmation in [&[][..], &["--yes-these-are-off", other_name]] {
        let message = refusal(&cluster, other, &[&["locks", "break", "db"], confirmation].concat());
        assert!(message.contains("do not match") && message.contains(&token.to_string()));
    }
    assert_eq!(get(&cluster, other, "/locks")["locks"][0]["token"], token);

    let mut command = cluster.cli(other, &["locks", "break", "db"]);
    let mut child = command.stdin(Stdio::piped()).spawn().expect("spawn the command");
    writeln!(child.stdin.take().expect("stdin is piped"), "{holder_name}").expect("type the name");
    assert!(child.wait().expect("wait for the command").success());
    assert!(mover.wait().success(), "{}", mover.log());
    assert_eq!(get(&cluster, other, "/locks")["locks"][0]["holder"], other_name);
    assert_eq!(get(&cluster, other, "/jobs")["jobs"][0]["runs"][0]["outcome"], "lost");
}

#[test]
fn silent_holder_keeps_its_lock_until_its_machine_is_removed() {
    let (cluster, [_, holder, other]) = start_cluster_of(5);
    tcp_client(&cluster, holder).acquire("db", json!({ "ttl_seconds": 3_600 }));
    wait_for_holder(&cluster, other, "alive", 15.0);
    let text = unwrapped(&cli(&cluster, other, &["locks"]));
    assert!(text.contains("which is alive") && !text.contains("locks break"), "{text}");
    let break_lock = ["locks", "break", "db", "--yes-these-are-off", NAMES[holder]];
    assert!(refusal(&cluster, other, &break_lock).contains("HOLDER_ALIVE"));

    cli(&cluster, other, &["voters", "remove", NAMES[holder], "--yes"]);
    wait_for_holder(&cluster, other, "alive", 15.0);
    let text = unwrapped(&cli(&cluster, other, &["locks"]));
    assert!(text.contains("was removed") && text.contains("locks break db"), "{text}");
    cli(&cluster, other, &break_lock);
    tcp_client(&cluster, other).acquire("db", json!({}));
}

#[test]
fn ending_a_quarantine_lists_the_locks_of_lost_machines() {
    let (mut cluster, _) = start_cluster_of(5);
    for (node, lock) in [(0, "lost"), (4, "kept")] {
        tcp_client(&cluster, node).acquire(lock, json!({ "ttl_seconds": 3_600 }));
    }
    // Make the survivor lead, so that its copy of the table is certain to be complete.
    cluster.transfer_to(4);
    get(&cluster, 4, "/locks");
    (0..4).for_each(|node| cluster.kill(node));
    let lost = NAMES[..4].join(",");
    let rescue = ["voters", "rescue", "--lost", &lost, "--yes-these-are-off", &lost];
    wait_for("the rescue", || {
        cluster.cli(4, &rescue).output().ok()?.status.success().then_some(())
    });
    cluster.wait_agreed(&[4]);
    let text = cli(&cluster, 4, &["locks", "end-quarantine"]);
    assert!(text.contains("ringrift-p2p locks break lost`") && !text.contains("kept"), "{text}");
    let break_lock = ["locks", "break", "lost", "--yes-these-are-off", NAMES[0]];
    wait_for("the break", || {
        cluster.cli(4, &break_lock).output().ok()?.status.success().then_some(())
    });
    tcp_client(&cluster, 4).acquire("lost", json!({}));
}
