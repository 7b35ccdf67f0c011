//! Gossip encryption: key rotation on a running cluster, and rejection of nodes without the key.

use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use super::{ALL, ALL_FIVE};
use support::cluster::{Cluster, Timing, on_loopback};
use support::daemon::lock_command::Machine;
use support::harness::{needs, needs_root};
use support::journal::{Journal, TICKER};
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// Returns a key that repeats one hexadecimal digit.
fn key(digit: char) -> String {
    digit.to_string().repeat(64)
}

/// Creates three voters whose configuration names a key file that does not exist yet.
fn encrypted_cluster(plaintext: &str) -> Cluster {
    let cluster = on_loopback(3, Timing::STEADY);
    enable_encryption(&cluster, plaintext);
    cluster
}

fn enable_encryption(cluster: &Cluster, plaintext: &str) {
    let key_file = key_file_path(cluster);
    cluster
        .config
        .append(&format!("gossip: {{key_file: {}, plaintext: {plaintext}}}\n", key_file.display()));
}

fn key_file_path(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("keys")
}

fn write_keys(cluster: &Cluster, keys: &[char]) {
    let lines: String = keys.iter().map(|&digit| key(digit) + "\n").collect();
    let path = key_file_path(cluster);
    fs::write(&path, lines).expect("write the key file");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("set permissions");
}

/// Returns a node's number of keys and its plaintext policy.
fn key_count_and_policy(cluster: &Cluster, node: usize) -> (usize, String) {
    let gossip = cluster.status(node).0["gossip"].clone();
    let keys = gossip["keys"].as_array().map_or(0, Vec::len);
    (keys, gossip["plaintext"].as_str().unwrap_or("nothing").to_owned())
}

#[test]
fn key_rotation_keeps_leader() {
    let mut cluster = encrypted_cluster("deny");
    write_keys(&cluster, &['1']);
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    for keys in [&['1', '2'][..], &['2', '1'], &['2']] {
        write_keys(&cluster, keys);
        let previous_keys = cluster.status(0).0["gossip"]["keys"].clone();
        for node in ALL {
            if node % 2 == 0 {
                cluster.signal(node, Signal::HUP);
            } else {
                let response =
                    cluster.request(node, "POST", "/keys/reload").expect("the node should respond");
                assert_eq!(response.status, 200, "{}", response.body);
            }
        }
        for node in ALL {
            wait_for("the new keys", || {
                let keys_now = cluster.status(node).0["gossip"]["keys"].clone();
                (keys_now != previous_keys && key_count_and_policy(&cluster, node).0 == keys.len())
                    .then_some(())
            });
        }
        assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    }
    for node in ALL {
        let rejected = cluster.metric(node, "ringrift_p2p_datagrams_rejected_total");
        assert!(rejected.abs() < 0.5, "{} lost {rejected} datagrams", NAMES[node]);
    }
    watch.check(/* no_early_release */ true);
}

#[test]
fn enabling_encryption_keeps_leader() {
    let mut cluster = encrypted_cluster("send");
    write_keys(&cluster, &['1']);
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    for (old, new) in [("send", "accept"), ("accept", "deny")] {
        cluster.config.replace(&format!("plaintext: {old}"), &format!("plaintext: {new}"));
        for node in ALL {
            cluster.signal(node, Signal::HUP);
            wait_for("the new plaintext policy", || {
                (key_count_and_policy(&cluster, node).1 == new).then_some(())
            });
        }
        for node in ALL {
            // A node also reports the other voters, as the leader's summary describes them.
            wait_for("the report of plaintext", || {
                let problems = cluster.status(node).0["problems"].to_string();
                (problems.contains("can forge messages") == (new != "deny")).then_some(())
            });
        }
        assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    }
    watch.check(/* no_early_release */ true);
    // The lease might outlast a loss of all gossip, but a transfer cannot do without it.
    cluster.transfer_to((initial_leadership.0 + 1) % ALL.len());
}

#[test]
fn wrong_or_missing_key_is_rejected_and_counted() {
    let mut cluster = on_loopback(5, Timing::STEADY);
    enable_encryption(&cluster, "deny");
    write_keys(&cluster, &['1']);
    cluster.start_all();
    cluster.wait_agreed(&ALL_FIVE);
    cluster.kill(3);
    cluster.kill(4);
    let initial_leadership = cluster.wait_agreed(&[0, 1, 2]);
    write_keys(&cluster, &['2']);
    cluster.start(3);
    assert_eq!(key_count_and_policy(&cluster, 3).0, 1);
    cluster.config.remove_key("gossip");
    cluster.start(4);
    for (reason, node) in [("seal", 0), ("plaintext", 0), ("seal", 3), ("sealed", 4)] {
        let series = format!("ringrift_p2p_datagrams_rejected_total{{reason=\"{reason}\"}}");
        wait_for(&format!("{reason} at {node}"), || {
            (cluster.metric(node, &series) > 3.0).then_some(())
        });
    }
    cluster.wait_leaderless(&[3]);
    cluster.wait_leaderless(&[4]);
    assert_eq!(cluster.wait_agreed(&[0, 1, 2]), initial_leadership);
    for node in [0, 1, 2] {
        wait_for("the other nodes to be declared dead", || {
            (cluster.status(node).number("alive_peers") == 2).then_some(())
        });
    }
}

#[test]
fn worker_with_a_revoked_key_is_told_to_fetch_the_new_one() {
    let mut cluster = encrypted_cluster("deny");
    write_keys(&cluster, &['2']);
    cluster.start_all();
    cluster.wait_agreed(&ALL);

    // The voters keep the key that they have read.
    write_keys(&cluster, &['1']);
    let store = cluster.dir.path().join("worker");
    let _worker = cluster.start_extra("worker", "127.0.0.9", &store);
    let run = |args: &[&str]| {
        let output = program(cluster.net(0)).args(args).output().expect("run the binary");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    wait_for("a hint at the key", || {
        let (_, status) = run(&["status", "--json", "--url", "127.0.0.9"]);
        status.contains("gossip key may have been revoked").then_some(())
    });

    let config = cluster.config.path().to_str().expect("the path should be UTF-8");
    let (code, report) = run(&["check", "--net", "--json", "--node", "worker", "--config", config]);
    assert_eq!(code, Some(69), "{report}");
    assert!(report.contains("from a node that knows the leader to this one"), "{report}");
    assert!(!report.contains("datagrams are lost"), "{report}");
}

#[test]
fn invalid_key_file_fails_start_but_not_reload() {
    let mut cluster = encrypted_cluster("deny");
    let output = cluster.supervised_command(0).output().expect("run the binary");
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot read the key file"));
    write_keys(&cluster, &['1']);
    fs::set_permissions(key_file_path(&cluster), Permissions::from_mode(0o644))
        .expect("set permissions");
    let output = cluster.supervised_command(0).output().expect("run the binary");
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("chmod 600"));

    write_keys(&cluster, &['1']);
    cluster.start_all();
    let initial_leadership = cluster.wait_agreed(&ALL);
    fs::write(key_file_path(&cluster), key('2') + "\nnonsense-secret\n")
        .expect("write the key file");
    let response = cluster.request(1, "POST", "/keys/reload").expect("the node should respond");
    assert_eq!(response.status, 409);
    assert!(response.body.contains("line 2"), "{}", response.body);
    assert!(!response.body.contains("secret"), "{}", response.body);
    assert_eq!(key_count_and_policy(&cluster, 1), (1, "deny".to_owned()));
    assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    let log = fs::read_to_string(cluster.dir.path().join(format!("{}.log", NAMES[1])));
    let log = log.expect("read the log");
    assert!(log.contains("cannot reload the keys"));
    assert!(!log.contains("secret") && !log.contains(&key('2')) && !log.contains(&key('1')));
}

/// Returns the log of `node` and its supervisor.
fn log_of(cluster: &Cluster, node: usize) -> String {
    fs::read_to_string(cluster.dir.path().join(format!("{}.log", NAMES[node])))
        .expect("read the log")
}

/// Kills the leader's node process, and asserts that its supervisor's crash release reached the
/// next leader.
fn assert_crash_release(cluster: &mut Cluster) {
    let (leader, term) = cluster.wait_agreed(&ALL_FIVE);
    cluster.signal_node(leader, Signal::KILL);
    assert_eq!(cluster.wait_exit(leader), Some(137));
    // The lease outlasts every timeout, so only the release can lead to a new leader.
    let (next, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next != leader && next_term > term);
    let log = log_of(cluster, next);
    let release_lines = log.lines().filter(|line| line.contains("promise released"));
    let is_for_term =
        |line: &&str| line.contains(NAMES[leader]) && line.contains(&term.to_string());
    assert_eq!(release_lines.filter(is_for_term).count(), 1, "{log}");
    assert!(log_of(cluster, leader).contains("voters released"));
    let command = cluster.supervised_command(leader);
    cluster.start_with(leader, command);
    assert_eq!(cluster.wait_agreed(&ALL_FIVE).0, next);
}

/// The crash release is encrypted long before it is sent. It must still be accepted if the peers'
/// replay windows have since moved past it, or if the key has been rotated.
#[test]
fn crash_release_survives_replay_window_and_key_rotation() {
    // Many datagrams per second, and a lease that outlasts the test.
    let timing = Timing { heartbeat_ms: 25, lease_ms: 3_600_000 };
    let mut cluster = on_loopback(5, timing);
    enable_encryption(&cluster, "deny");
    write_keys(&cluster, &['1']);
    for node in ALL_FIVE {
        let command = cluster.supervised_command(node);
        cluster.start_with(node, command);
    }
    let watch = cluster.watch();
    let (leader, term) = cluster.wait_agreed(&ALL_FIVE);
    let sent = |cluster: &Cluster| cluster.metric(leader, "ringrift_p2p_datagrams_sent_total");
    let sent_before = sent(&cluster);
    // Overflow the replay window within the term for which the release was prepared.
    wait_for("two thousand datagrams", || (sent(&cluster) > sent_before + 2_000.0).then_some(()));
    assert_eq!(cluster.wait_agreed(&ALL_FIVE), (leader, term));
    assert_crash_release(&mut cluster);

    for keys in [&['1', '2'][..], &['2', '1'], &['2']] {
        write_keys(&cluster, keys);
        for node in ALL_FIVE {
            let response =
                cluster.request(node, "POST", "/keys/reload").expect("the node should respond");
            assert_eq!(response.status, 200, "{}", response.body);
        }
    }
    for node in ALL_FIVE {
        assert_eq!(key_count_and_policy(&cluster, node).0, 1);
    }
    assert_crash_release(&mut cluster);
    watch.check(/* no_early_release */ false);
}

#[test]
fn exec_fails_over_in_encrypted_cluster() {
    let timing = Timing { heartbeat_ms: 1_000, lease_ms: 3_600_000 };
    let mut cluster = on_loopback(3, timing);
    let journal = Journal::of(&cluster);
    enable_encryption(&cluster, "deny");
    write_keys(&cluster, &['1']);
    for node in ALL {
        let mut command = program(cluster.net(node));
        command.args(["exec", "--node", NAMES[node], "--", "/bin/sh", "-c", TICKER]);
        command.current_dir(cluster.dir.path()).env("JOURNAL", journal.path());
        cluster.start_with(node, command);
    }
    let (leader, _) = cluster.wait_agreed(&ALL);
    let has_ticked = |node: usize| journal.lines().iter().any(|line| line.node == NAMES[node]);
    wait_for("the command", || has_ticked(leader).then_some(()));
    cluster.signal_node(leader, Signal::KILL);
    assert_eq!(cluster.wait_exit(leader), Some(137));
    let (next, _) = cluster.wait_agreed(&cluster.running());
    wait_for("the command elsewhere", || has_ticked(next).then_some(()));
    journal.check();
}

#[test]
fn cluster_command_uses_configured_keys() {
    // `cluster` assigns the first five loopback addresses, which only all five voters have here.
    let cluster = on_loopback(5, Timing::LONG);
    enable_encryption(&cluster, "deny");
    write_keys(&cluster, &['1']);
    let mut command = program(cluster.net(0));
    command.arg("cluster").arg("--config").arg(cluster.config.path());
    command.arg("--data-dir").arg(cluster.dir.path().join("all"));
    let mut cluster_process = Process::start(command, cluster.dir.path(), "cluster");
    cluster.wait_agreed(&ALL_FIVE);
    for node in ALL_FIVE {
        assert_eq!(key_count_and_policy(&cluster, node), (1, "deny".to_owned()));
    }
    cluster_process.signal(Signal::TERM);
    assert_eq!(cluster_process.wait().code(), Some(0), "{}", cluster_process.log());
}

#[test]
fn advised_chown_makes_the_key_of_root_usable() {
    needs_root();
    needs(&["setpriv"]);
    let machine = Machine::without_node();
    let script = r#"
        mount -t tmpfs none /run && cd /run && touch p && mount --bind $P p || exit
        (umask 077; ./p keygen >keys)
        printf 'voters: [a]\nhosts: {a: {address: 127.0.0.1}}\ngossip.key_file: /run/keys\n' >hosts.yaml
        check() { HOME=/ setpriv --reuid 65534 --regid 65534 --clear-groups ./p check --config hosts.yaml 2>&1; }
        advice=$(check | tr -s ' \n' ' ' | sed -n 's/.*`sudo \(chown [^`]*\)`.*/\1/p')
        echo "$advice"; $advice; check | grep -c 'key file'"#;
    assert_eq!(machine.run(script).1, "chown nobody /run/keys\n0\n");
}
