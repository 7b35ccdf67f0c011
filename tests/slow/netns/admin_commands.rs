//! The exit statuses of admin commands that a fault interrupts. Only a command that has changed
//! nothing may exit with 75.

use core::time::Duration;
use serde_json::json;
use std::time::Instant;

use super::Scene;
use support::cluster::{Cluster, Timing};
use support::daemon::lock_api::{get, tcp_client};
use support::network::{Links, address};
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// Long enough that a command which starts after a partition still finds the leader.
const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 5_000 };

fn start(cluster: &Cluster, node: usize, command: &str) -> Process {
    let args: Vec<&str> = command.split(' ').collect();
    Process::start(cluster.cli(node, &args), cluster.dir.path(), &args.join("-"))
}

#[track_caller]
fn assert_exit(mut command: Process, status: i32, message: &str) {
    let exit = command.wait_timeout(Duration::from_secs(90)).expect("the command should exit");
    let log = command.log().split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(exit.code(), Some(status), "{log}");
    assert!(log.contains(message), "{log}");
}

/// Drops everything that is sent to the leader. Its own messages still arrive.
fn deafen_leader(scene: &Scene) {
    let links = Links::full_mesh(scene.cluster.len());
    scene.network.set(&links.except(|receiver, _| receiver == scene.leader));
}

#[test]
fn unanswered_lock_commands_may_have_taken_effect() {
    let scene = Scene::settled(3, Timing::LONG);
    let Scene { cluster, leader, .. } = &scene;
    let [follower, _] = scene.others();
    tcp_client(cluster, *leader).run_job("report", 0);
    deafen_leader(&scene);

    let forget = start(cluster, *leader, "jobs forget report");
    let end_quarantine = start(cluster, follower, "locks end-quarantine");
    let move_lock = start(cluster, follower, &format!("locks move db {}", NAMES[follower]));
    assert_exit(forget, 69, "check `ringrift-p2p jobs`");
    assert_exit(end_quarantine, 69, "check `ringrift-p2p locks`");
    assert_exit(move_lock, 69, "check `ringrift-p2p locks`");
}

#[test]
fn commands_without_a_leader_keep_their_statuses() {
    let scene = Scene::new(3);
    let cluster = &scene.cluster;
    scene.network.set(&Links::groups(&[&[0], &[1], &[2]]));
    cluster.wait_leaderless(&scene.all());

    let remove = start(cluster, 0, &format!("voters remove {} --yes", NAMES[1]));
    assert_exit(start(cluster, 0, &format!("locks move db {}", NAMES[1])), 75, "NO_LEADER");
    let mut by_name = program(cluster.net(0));
    by_name.args(["locks", "end-quarantine", "--node", NAMES[1]]);
    let by_name = Process::start(by_name, cluster.dir.path(), "by-name");
    assert_exit(start(cluster, 0, "locks break db"), 69, "NO_LEADER");
    assert_exit(start(cluster, 0, "jobs forget report"), 69, "NO_LEADER");

    let started_at = Instant::now();
    assert_exit(start(cluster, 0, "locks end-quarantine"), 75, "NO_LEADER");
    assert!(started_at.elapsed() >= Duration::from_secs(5), "it should wait for an election");
    assert_exit(by_name, 75, "NO_LEADER");
    assert_exit(remove, 75, "NOT_LEADER");
}

#[test]
fn break_succeeds_after_a_lost_reply() {
    let mut scene = Scene::settled(5, TIMING);
    let [holder, admin, ..] = scene.others::<4>();
    tcp_client(&scene.cluster, holder).acquire("db", json!({ "ttl_seconds": 3_600 }));
    // The node must already know the leader's release, or it would not send the command.
    tcp_client(&scene.cluster, admin).run_job("report", 0);
    scene.cluster.kill(holder);
    let Scene { cluster, leader, .. } = &scene;
    wait_for("the holder to be gone", || {
        let held = &get(cluster, *leader, "/locks")["locks"][0];
        (held["holder_state"] == "dead" && held["renewed_seconds"].as_f64()? > 16.0).then_some(())
    });

    drop_replies(&scene, admin);
    let command = format!("locks break db --yes-these-are-off {}", NAMES[holder]);
    let command = start(cluster, admin, &command);
    wait_for("the break", || (get(cluster, *leader, "/locks")["locks"] == json!([])).then_some(()));
    // Changes are committed in order, so the leader has replied to the break after this one.
    tcp_client(cluster, *leader).acquire("other", json!({}));
    scene.network.heal();
    assert_exit(command, 0, "");
}

/// Drops the datagrams from the leader to `node`, until the network heals.
fn drop_replies(scene: &Scene, node: usize) {
    scene.network.heal();
    let from_leader = format!("ip saddr {} meta l4proto udp", address(scene.leader));
    scene.cluster.net(node).nft(&format!("add rule inet cut input {from_leader} drop"));
}

/// Like [`drop_replies`], but also drops TCP, to which the node would fall back within a second.
fn drop_all_from_leader(scene: &Scene, node: usize) {
    let links = Links::full_mesh(scene.cluster.len());
    scene.network.set(&links.except(|receiver, sender| receiver == node && sender == scene.leader));
}

#[test]
fn refusal_after_a_lost_reply_does_not_deny_the_change() {
    let scene = Scene::settled(3, Timing::LONG);
    let Scene { cluster, leader, .. } = &scene;
    let [admin, _] = scene.others();
    tcp_client(cluster, admin).run_job("report", 0);
    drop_all_from_leader(&scene, admin);

    let mut client = tcp_client(cluster, admin);
    client.send("POST", "/jobs", "", r#"{"forget": "report"}"#);
    wait_for("the change", || (get(cluster, *leader, "/jobs")["jobs"] == json!([])).then_some(()));
    tcp_client(cluster, *leader).acquire("report", json!({ "once_within_seconds": 600 }));
    scene.network.heal();

    let (status, refusal) = client.receive();
    assert_eq!((status, &refusal["started"]), (409, &json!(true)), "{refusal}");
    assert!(!refusal.to_string().contains("nothing has changed"), "{refusal}");

    drop_all_from_leader(&scene, admin);
    client.send("POST", "/locks/db", "", r#"{"move_to": "x", "timeout_seconds": 30}"#);
    // The first reply is certainly lost once a later request has timed out.
    assert_eq!(cluster.request(admin, "POST", "/locks/other").map(|reply| reply.status), Some(503));
    scene.network.heal();
    assert_eq!(client.receive().1["started"], true);
}

#[test]
fn interrupted_voter_change_may_have_taken_effect() {
    let scene = Scene::settled(3, TIMING);
    let [removed, _] = scene.others();
    deafen_leader(&scene);
    let command = format!("voters remove {} --yes", NAMES[removed]);
    assert_exit(start(&scene.cluster, scene.leader, &command), 69, "check `ringrift-p2p voters`");
}

#[test]
fn abandoned_removal_of_the_leader_fails() {
    let mut scene = Scene::settled(3, TIMING);
    let [successor, lost] = scene.others();
    scene.cluster.kill(lost);
    let command = format!("voters remove {} --yes", NAMES[scene.leader]);
    assert_exit(start(&scene.cluster, scene.leader, &command), 69, "is still a voter");
    assert_eq!(get(&scene.cluster, successor, "/voters")["wanted"], 3);
}

#[test]
fn removal_of_the_leader_fails_if_its_outcome_cannot_be_read() {
    let mut scene = Scene::settled(3, TIMING);
    let [successor, lost] = scene.others();
    scene.cluster.kill(lost);
    let command = format!("voters remove {} --yes", NAMES[scene.leader]);
    let command = start(&scene.cluster, scene.leader, &command);
    wait_for("the handover", || {
        scene.cluster.agreed(&[scene.leader, successor]).filter(|&(leader, _)| leader == successor)
    });

    scene.cluster.kill(scene.leader);
    assert_exit(command, 69, "may still have taken effect");
}
