//! The problems that a node reports to operators, and commands that must work from any node.

use serde_json::Value;
use std::process::Command;

use super::{ALL, ALL_FIVE, three_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::config::write_key_file;
use support::network::Network;
use support::process::program;
use support::{NAMES, wait_for};

/// Runs a command. Returns its exit status, and its output followed by every node's view.
fn run(cluster: &Cluster, mut command: Command) -> (Option<i32>, String) {
    let output = command.output().expect("run the binary");
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&printed).into_owned() + &cluster.views())
}

/// Returns the code and text of each problem that `node` reports.
fn problems(cluster: &Cluster, node: usize) -> Vec<(String, String)> {
    let status = cluster.status(node);
    let text = |problem: &Value, key: &str| problem[key].as_str().unwrap_or_default().to_owned();
    let list = status.0["problems"].as_array().cloned().unwrap_or_default();
    list.iter().map(|problem| (text(problem, "code"), text(problem, "text"))).collect()
}

#[track_caller]
fn wait_problem(cluster: &Cluster, node: usize, code: &str) -> String {
    wait_for(code, || {
        problems(cluster, node).into_iter().find(|(actual_code, _)| actual_code == code)
    })
    .1
}

#[test]
fn shared_secret_enables_command_forwarding() {
    for has_key in [true, false] {
        let mut cluster = three_voters();
        if has_key {
            cluster.encrypt();
        }
        for node in ALL {
            let mut command = cluster.command(node);
            if !has_key {
                command.env("RINGRIFT_CLUSTER_AUTH_TOKEN", "secret");
            }
            cluster.start_with(node, command);
        }
        cluster.wait_settled();
        let (leader, _) = cluster.wait_agreed(&ALL);
        let follower = (leader + 1) % ALL.len();
        let run_on_follower = |args: &[&str]| {
            let mut command = cluster.cli(follower, args);
            command.env("RINGRIFT_CLUSTER_AUTH_TOKEN", if has_key { "" } else { "secret" });
            if has_key {
                command.env_remove("RINGRIFT_CLUSTER_AUTH_TOKEN");
            }
            run(&cluster, command)
        };
        // The step-down is refused until a successor is ready.
        wait_for("a step-down", || (run_on_follower(&["step-down"]).0 == Some(0)).then_some(()));
        let (next, _) = cluster.wait_agreed(&ALL);
        assert_ne!(next, leader);
        // An unauthenticated forwarded command is refused.
        let forged = cluster.request(next, "POST", "/command");
        assert_eq!(forged.expect("the node should respond").status, 401);
    }
}

#[test]
fn drain_is_reported_and_resumed_cluster_wide() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let response = cluster.request(1, "POST", &format!("/election/drain?node={}", NAMES[2]));
    let response = response.expect("the node should respond");
    assert_eq!(response.status, 200, "{}", response.body);
    for node in ALL {
        let problem = wait_problem(&cluster, node, "drained");
        assert!(problem.starts_with(&format!("{} is drained", NAMES[2])), "{problem}");
    }
    let response = cluster.request(0, "POST", &format!("/election/resume?node={}", NAMES[2]));
    assert_eq!(response.map(|response| response.status), Some(200));
    for node in ALL {
        wait_for("no drained voter", || {
            problems(&cluster, node).iter().all(|(code, _)| code != "drained").then_some(())
        });
    }
}

/// The manual's reboot procedure reads the first line of `voters`.
#[test]
fn drains_without_a_successor_protect_only_the_leader() {
    let mut cluster = three_voters();
    cluster.start_all();
    cluster.wait_settled();
    cluster.transfer_to(0);
    let wait_summary = |expected: &str| {
        for node in ALL {
            wait_for(expected, || {
                let (_, printed) = run(&cluster, cluster.cli(node, &["voters"]));
                printed.lines().next()?.ends_with(expected).then_some(())
            });
        }
    };

    cluster.request(1, "POST", "/election/drain");
    wait_problem(&cluster, 0, "drained");
    wait_summary("survives 1 more failure");

    cluster.request(2, "POST", "/election/drain");
    wait_summary(&format!("cannot survive the loss of {}", NAMES[0]));
    for node in ALL {
        wait_problem(&cluster, node, "no_successor");
    }
    let (_, printed) = run(&cluster, cluster.cli(1, &["status"]));
    assert!(!printed.contains("is replaced"), "{printed}");
    let (code, printed) = run(&cluster, cluster.cli(0, &["voters", "remove", NAMES[2]]));
    assert_eq!(code, Some(75), "{printed}");

    cluster.request(2, "POST", "/election/resume");
    wait_summary("survives 1 more failure");
    wait_no_problem(&cluster, 0, "no_successor");
}

#[test]
fn isolated_voter_reports_no_quorum() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let survivor = (leader + 1) % ALL.len();
    for node in ALL.into_iter().filter(|&node| node != survivor) {
        cluster.kill(node);
    }
    let problem = wait_problem(&cluster, survivor, "no_quorum");
    assert!(problem.contains("have not responded for"), "{problem}");
    // Unresponsive voters stop counting long before they are declared dead.
    let status = cluster.status(survivor);
    assert!(
        status.number("voters_alive") < 2 && status.0["voter_quorum_ok"] == false,
        "{status:?}"
    );
    wait_for("a reason that names the unresponsive voters", || {
        let reason = cluster.status(survivor).text("no_leader_reason")?.to_owned();
        reason.contains("have not responded for").then_some(())
    });
    let mut status = cluster.cli(survivor, &["status", "--check"]);
    assert_eq!(status.output().expect("run the command").status.code(), Some(1));
    let mut leader = cluster.cli(survivor, &["leader"]);
    assert_eq!(leader.output().expect("run the command").status.code(), Some(1));
}

#[test]
fn crash_loop_is_reported() {
    let mut cluster = three_voters();
    for node in ALL {
        let mut command = program(cluster.net(node));
        command.args(["exec", "--node", NAMES[node], "--", "sh", "-c", "exit 3"]);
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    // Each voter tries the command in turn, and the last one remains leader.
    for node in ALL {
        let problem = wait_problem(&cluster, node, "leader_unhealthy");
        assert!(problem.contains("no healthy voter"), "{problem}");
    }
    // The problem also appears briefly before each handover.
    wait_for("every voter to have tried the command", || {
        let has_tried = |node| cluster.status(node).0["work"]["last_exit"]["code"] == 3;
        ALL.into_iter().all(has_tried).then_some(())
    });
    let (leader, _) = cluster.wait_agreed(&ALL);
    let problem = wait_problem(&cluster, leader, "leader_unhealthy");
    assert!(problem.contains("`sh` keeps failing with exit status 3"), "{problem}");
    let series = "ringrift_p2p_problem{problem=\"leader_unhealthy\"}";
    assert!((cluster.metric(leader, series) - 1.0).abs() < 0.1);
    assert!(cluster.metric(leader, "ringrift_p2p_work_restarts_total") >= 3.0);
    assert_eq!(cluster.status(leader).0["work"]["last_exit"]["code"], 3);
}

#[test]
fn missing_command_fails_startup() {
    let cluster = three_voters();
    let mut command = program(cluster.net(0));
    command.args(["exec", "--node", NAMES[0], "--", "./nope"]).current_dir(cluster.dir.path());
    let (code, printed) = run(&cluster, command);
    assert_eq!(code, Some(64), "{printed}");
    assert!(printed.contains("./nope: No such file"), "{printed}");
}

#[test]
fn key_mismatch_is_reported_on_both_sides() {
    let mut cluster = on_loopback(5, Timing::STEADY);
    cluster.encrypt();
    let other_dir = cluster.dir.path().join("other");
    std::fs::create_dir(&other_dir).expect("create the directory");
    let config = cluster.config.copy_to(other_dir.join("config.yaml"));
    config.remove_key("gossip");
    config.append(&write_key_file(&other_dir, 0x22));
    for node in ALL_FIVE {
        let mut command = cluster.command(node);
        if node == 4 {
            command.arg("--config").arg(config.path());
        }
        cluster.start_with(node, command);
    }
    // Until it has heard from a quorum, every node doubts its own key.
    wait_for("the majority to blame the other key", || {
        let problem = wait_problem(&cluster, 0, "other_key");
        problem.starts_with(&format!("Gossip from {}", NAMES[4])).then_some(())
    });
    // A node that disagrees with several others reports that its own key is wrong.
    wait_for("the node to blame its own key", || {
        let problem = wait_problem(&cluster, 4, "other_key");
        problem.starts_with("This node's gossip key differs from").then_some(())
    });
}

#[test]
fn cluster_name_mismatch_is_reported() {
    let mut cluster = on_loopback(5, Timing::STEADY);
    let config = cluster.config.copy_to(cluster.dir.path().join("other.yaml"));
    config.replace("cluster: test", "cluster: prod");
    for node in ALL_FIVE {
        let mut command = cluster.command(node);
        if node == 4 {
            command.arg("--config").arg(config.path());
        }
        cluster.start_with(node, command);
    }
    let problem = wait_problem(&cluster, 0, "other_cluster");
    let expected =
        format!("Gossip from {} belongs to a different cluster; this node is in `test`", NAMES[4]);
    assert!(problem.starts_with(&expected) && !problem.contains("one more voter"), "{problem}");
    wait_for("a no_leader problem without a suggested fix", || {
        let status = cluster.status(0);
        let problems =
            status.0["problems"].as_array().expect("the value should be a JSON array").clone();
        let no_leader = problems.into_iter().find(|problem| problem["code"] == "no_leader")?;
        no_leader["fix"].is_null().then_some(())
    });
}

#[track_caller]
fn wait_no_problem(cluster: &Cluster, node: usize, code: &str) {
    wait_for(code, || {
        problems(cluster, node).iter().all(|(actual_code, _)| actual_code != code).then_some(())
    });
}

#[test]
fn failing_hooks_are_problems_until_they_succeed() {
    let mut cluster = three_voters();
    let fixed_marker = cluster.dir.path().join("fixed");
    let hook = format!("[test, -e, {}]", fixed_marker.display());
    cluster.config.append(&format!("hooks: {{on_leader_change: {hook}, on_lose: [/bin/false]}}\n"));
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    for node in ALL {
        assert!(wait_problem(&cluster, node, "hook_failed").contains("on_leader_change"));
    }
    std::fs::write(&fixed_marker, "").expect("write the marker file");
    cluster.step_down(leader);
    wait_no_problem(&cluster, (leader + 1) % ALL.len(), "hook_failed");
    wait_for("on_lose", || {
        wait_problem(&cluster, leader, "hook_failed").contains("on_lose").then_some(())
    });
    cluster.request(leader, "POST", "/election/resume");
    wait_no_problem(&cluster, leader, "hook_failed");
}

#[test]
fn unusable_key_file_is_reported() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start(0);
    wait_no_problem(&cluster, 0, "key_file_unusable");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(cluster.dir.path().join("keys"), mode).expect("set permissions");
    wait_problem(&cluster, 0, "key_file_unusable");
}

#[test]
fn changed_key_file_is_reported_until_it_is_reloaded() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start(0);
    wait_no_problem(&cluster, 0, "key_file_changed");
    write_key_file(cluster.dir.path(), 0x22);
    wait_problem(&cluster, 0, "key_file_changed");
    let before = cluster.status(0).0["gossip"].clone();
    assert_ne!(before["keys_in_file"], before["keys"]);

    cluster.request(0, "POST", "/keys/reload");
    let after = cluster.status(0).0;
    assert_eq!(after["gossip"]["keys"], before["keys_in_file"]);
    assert!(!after["problems"].to_string().contains("key_file_changed"), "{after}");
}

#[test]
fn two_voters_report_no_redundancy() {
    let network = Network::new(2);
    let mut cluster = network.cluster(Timing::STEADY);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1]);
    assert!(wait_problem(&cluster, 1, "no_redundancy").contains("either of them"));
    let (_, printed) = run(&cluster, cluster.cli(1, &["status"]));
    assert!(printed.contains("no failover") && !printed.contains("is replaced"), "{printed}");
}

/// A rebooted voter makes the leader raise its term. Leadership has not changed, so the leader's
/// reported age must not reset.
#[test]
fn leader_age_survives_follower_reboot() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let age = |cluster: &Cluster, node| cluster.status(node).0["leader_for_seconds"].as_f64();
    wait_for("an old leader", || age(&cluster, leader).filter(|age| *age > 4.0));
    let follower = (leader + 1) % ALL.len();
    cluster.kill(follower);
    cluster.forget_promises(follower);
    cluster.start(follower);
    for node in [follower, leader, (leader + 2) % ALL.len()] {
        let first_age = wait_for("the leader's age", || age(&cluster, node));
        assert!(first_age > 4.0, "{}: {first_age}", NAMES[node]);
        wait_for("a higher term", || {
            cluster.agreed(&ALL).filter(|(_, current_term)| *current_term > term)
        });
        let (_, history) = run(&cluster, cluster.cli(node, &["history"]));
        assert!(history.contains("current"), "{history}");
    }
}

#[test]
fn rescue_is_accepted_once_quorum_loss_is_reported() {
    // The default timeout keeps the lost voters suspect for much longer than the lease.
    let network = Network::new(3);
    let mut cluster = network.cluster(Timing::STEADY);
    cluster.config.replace("peer_timeout: 2500ms", "peer_timeout: 60s");
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2]);
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait_leaderless(&[0]);
    wait_for("two unresponsive voters", || {
        (cluster.status(0).number("voters_alive") == 1).then_some(())
    });
    let lost_voters = NAMES[1..3].join(",");
    let rescue = ["voters", "rescue", "--lost", &lost_voters, "--yes-these-are-off", &lost_voters];
    let (code, printed) = run(&cluster, cluster.cli(0, &rescue));
    assert_eq!(code, Some(0), "{printed}");
    cluster.wait_agreed(&[0]);
}
