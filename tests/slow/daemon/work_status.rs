//! Problems with the work of the cluster that take long to appear or to clear.
//!
//! Each test has three voters and an observer.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use support::daemon::work_status::{ALL, Fixture, OBSERVER};
use support::harness::needs;
use support::network::Links;
use support::node::Node;
use support::process::Process;
use support::{NAMES, poll_until, wait_for};

#[test]
fn silent_holder_is_critical_until_it_renews_or_its_lock_is_broken() {
    let mut fixture = Fixture::new();
    fixture.cluster.encrypt();
    let [leader, follower, holder] = fixture.start();
    let mut client = fixture.spawn(holder, "lock --ttl 10m myapp -- sleep 600");
    for node in ALL {
        fixture.wait_status(node, &format!("locks myapp on {}", NAMES[holder]));
    }
    let others = [leader, follower, OBSERVER];
    fixture.network.set(&Links::groups(&[&others, &[holder]]));
    let problem = fixture.expect(&others, "holder_silent", &["myapp", NAMES[holder], "9 min"]);
    assert_eq!(problem["severity"], "critical");
    fixture.expect(&[holder], "no_quorum", &[]);
    assert_eq!(fixture.run(OBSERVER, "status --check").0, Some(1));
    // A problem of the work takes no node out of rotation, and does not hold up a rolling restart.
    assert_eq!(fixture.run(follower, "leader").0, Some(0));
    for (node, path) in [(leader, "/leader"), (follower, "/ready"), (OBSERVER, "/health")] {
        assert_eq!(fixture.cluster.request(node, "GET", path).map(|reply| reply.status), Some(200));
    }
    fixture.network.heal();
    fixture.wait_healthy();

    fixture.cluster.kill(holder);
    let problem = fixture.expect(&others, "holder_silent", &["myapp", "unreachable"]);
    client.kill();
    let confirmation = format!(" --yes-these-are-off {}", NAMES[holder]);
    fixture.apply_fix(OBSERVER, &problem, "locks break", &confirmation);
    fixture.cluster.start(holder);
    fixture.wait_healthy();
}

#[test]
fn unwritable_tables_stall_commits() {
    let mut fixture = Fixture::new();
    // A directory in place of the table's temporary file makes every write fail.
    let obstacles = [1, 2].map(|node| fixture.cluster.store(node).join("locks.new"));
    obstacles.iter().for_each(|path| fs::create_dir_all(path).expect("create the directory"));
    fixture.cluster.start_all();
    fixture.roles();
    let _client = fixture.spawn(0, "lock myapp -- sleep 600");
    let problem = fixture.expect(&ALL, "commits_stalled", &[NAMES[1], NAMES[2], "Is a directory"]);
    assert_eq!(problem["severity"], "critical");

    // Repair the leader, if it is affected, so that a follower remains.
    let [repaired, broken] = if fixture.roles()[0] == 2 { [2, 1] } else { [1, 2] };
    fs::remove_dir(&obstacles[repaired - 1]).expect("remove the directory");
    let others = [0, repaired, OBSERVER];
    fixture.expect(&others, "cannot_take_over", &[NAMES[broken], "Is a directory"]);
    fixture.expect(&[broken], "lock_table_failed", &["Is a directory"]);
    fs::remove_dir(&obstacles[broken - 1]).expect("remove the directory");
    fixture.wait_healthy();
}

fn install_script(path: &Path, mode: u32) {
    fs::write(path, "#!/bin/sh\n[ $# = 0 ] || exec sleep 600\n").expect("write the script");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set permissions");
}

#[test]
fn voter_without_its_programs_could_not_take_over() {
    let mut fixture = Fixture::new();
    fixture.cluster.config.append("hooks: {on_gain: [promote]}\n");
    let dirs: [PathBuf; 4] = ALL.map(|node| fixture.cluster.dir.path().join(format!("bin-{node}")));
    for (node, dir) in dirs.iter().enumerate() {
        fs::create_dir(dir).expect("create the directory");
        ["promote", "worker"].iter().for_each(|name| install_script(&dir.join(name), 0o755));
        let mut options = Node::named(NAMES[node]);
        if node != OBSERVER {
            options = options.exec(&["worker", "forever"]);
        }
        let mut command = fixture.cluster.command_of(node, options);
        command.env("PATH", format!("{}:/usr/bin:/bin", dir.display()));
        fixture.cluster.start_with(node, command);
    }
    fixture.wait_healthy();
    let [leader, first, second] = fixture.roles();
    install_script(&dirs[first].join("promote"), 0o644);
    fs::remove_file(dirs[second].join("worker")).expect("remove the script");
    // An observer runs neither.
    fs::remove_dir_all(&dirs[OBSERVER]).expect("remove the directory");
    fixture.expect(&ALL, "cannot_take_over", &[NAMES[first], "hooks.on_gain", "not executable"]);
    fixture.expect(&ALL, "cannot_take_over", &[NAMES[second], "`worker` not found"]);
    fixture.wait_status(leader, "no failover");
    install_script(&dirs[first].join("promote"), 0o755);
    install_script(&dirs[second].join("worker"), 0o755);
    fixture.wait_healthy();
}

#[test]
fn nearly_full_history_is_a_warning() {
    needs(&["curl"]);
    let mut fixture = Fixture::new();
    let [leader, ..] = fixture.start();
    // One name more than 90% of a user's limit.
    let names = "http://localhost:8770/locks/job-[1-692]";
    for body in [
        r#"{"attempt":1,"once_within_seconds":600,"ttl_seconds":600}"#,
        r#"{"attempt":1,"ended":true,"outcome":"finished","exit_status":0}"#,
    ] {
        let mut curl = fixture.cluster.net(leader).command("curl");
        let output = curl.args(["-sS", "--noproxy", "*", "-d", body, names]).output();
        assert!(output.expect("run curl").status.success());
        if body.contains("ttl_seconds") {
            fixture.wait_status(OBSERVER, "and 672 more");
            assert!(fixture.run(OBSERVER, "status").1.len() < 3_000);
        }
    }
    fixture.expect(&ALL, "job_history_full", &["692 of at most 768"]);
    assert_eq!(fixture.run(OBSERVER, "jobs forget job-1").0, Some(0));
    fixture.wait_healthy();
}

#[test]
fn node_of_another_cluster_does_not_count_as_a_voter() {
    let mut fixture = Fixture::new();
    let [leader, follower, stopped] = fixture.start();
    let others = [leader, follower, OBSERVER];
    wait_for("full tolerance", || (fixture.survives(leader) == Some(1)).then_some(()));
    // The other cluster has the same name and no key. It forms out of this one's sight, on the
    // machines of the stopped voter and the observer, and then loses the latter.
    let config = fixture.cluster.config.copy_to(fixture.cluster.dir.path().join("other.yaml"));
    let entry = |node: usize| format!("  - {}\n", NAMES[node]);
    config.replace(&entry(leader), "");
    config.replace(&entry(follower), &entry(OBSERVER));
    config.replace("/data\n", "/other-data\n");
    let borrowed = [stopped, OBSERVER];
    fixture.network.set(&Links::groups(&[&[leader, follower], &borrowed]));
    for node in borrowed {
        fixture.cluster.kill(node);
    }
    for node in borrowed {
        let mut command = fixture.cluster.command(node);
        command.arg("--config").arg(config.path());
        fixture.cluster.start_with(node, command);
    }
    fixture.cluster.wait_agreed(&borrowed);
    fixture.cluster.kill(OBSERVER);
    fixture.cluster.wait_leaderless(&[stopped]);
    fixture.network.heal();
    fixture.cluster.start(OBSERVER);

    fixture.expect(&others, "vote_not_counted", &[NAMES[stopped], "has not acknowledged"]);
    for node in others {
        assert_eq!(fixture.survives(node), Some(0), "{}", NAMES[node]);
        assert_eq!(fixture.cluster.status(node).number("voters_alive"), 2, "{}", NAMES[node]);
    }
    fixture.cluster.kill(stopped);
    fixture.cluster.start(stopped);
    let is_reported = |problem: &Value| {
        matches!(problem["code"].as_str(), Some("vote_not_counted" | "other_cluster"))
    };
    for node in others {
        wait_for("full tolerance", || (fixture.survives(node) == Some(1)).then_some(()));
        wait_for("no problem", || (!fixture.problems(node).iter().any(is_reported)).then_some(()));
    }
}

#[test]
fn outdated_summary_is_not_mistaken_for_health() {
    let mut fixture = Fixture::new();
    let [leader, first, second] = fixture.start();
    // The leader still sends heartbeats, but accepts no connections.
    fixture.cluster.net(leader).nft(
        "add table inet tcp_cut\n\
         add chain inet tcp_cut input { type filter hook input priority 0; }\n\
         add rule inet tcp_cut input iif eth0 tcp dport 8770 drop\n",
    );
    fixture.expect(&[first, second, OBSERVER], "summary_missing", &[NAMES[leader]]);
    assert!(fixture.cluster.status(OBSERVER).0["summary"].is_null());
    fixture.cluster.net(leader).nft("delete table inet tcp_cut\n");
    fixture.wait_healthy();
}

/// Returns the number of bytes that a node has sent and received over TCP with the other nodes.
fn tcp_bytes(fixture: &Fixture, node: usize) -> u64 {
    let mut list = fixture.cluster.net(node).command("nft");
    let output = list.args(["list", "counter", "inet", "traffic", "total"]).output();
    let text = String::from_utf8(output.expect("run nft").stdout).expect("UTF-8");
    let mut words = text.split_whitespace().skip_while(|word| *word != "bytes");
    words.nth(1).and_then(|bytes| bytes.parse().ok()).expect("a byte count")
}

#[test]
fn unchanged_summary_is_confirmed_instead_of_sent() {
    let mut fixture = Fixture::new();
    fixture.cluster.encrypt();
    let [leader, follower, _] = fixture.start();
    let holder = fixture.spawn(leader, "lock steady -- sleep 600");
    ALL.into_iter().for_each(|node| fixture.wait_status(node, "steady on"));
    for node in [follower, OBSERVER] {
        fixture.cluster.net(node).nft(
            "add table inet traffic\n\
             add counter inet traffic total\n\
             add chain inet traffic input { type filter hook input priority 0; }\n\
             add chain inet traffic output { type filter hook output priority 0; }\n\
             add rule inet traffic input iif eth0 meta l4proto tcp counter name total\n\
             add rule inet traffic output oif eth0 meta l4proto tcp counter name total\n",
        );
    }
    // Returns for how long the lock has been held, and the age of that information.
    let held_for = |node| {
        let summary = fixture.cluster.status(node).0["summary"].clone();
        let age = summary["age_seconds"].as_f64().expect("the summary should stay current");
        let since = summary["table"]["locks"][0]["since_seconds"].as_f64().expect("a lock");
        (since + age, age)
    };
    let started_at = Instant::now();
    wait_for("a confirmation to reach the observer", || {
        let (_, age) = held_for(OBSERVER);
        (started_at.elapsed().as_secs_f64() - age > 5.0).then_some(())
    });
    let [before, observed, after] = [leader, OBSERVER, leader].map(|node| held_for(node).0);
    assert!(before - 1.0 < observed && observed < after + 1.0, "{before} {observed} {after}");
    // Polling took more than 1,500 bytes/s on either node.
    for node in [follower, OBSERVER] {
        let rate = tcp_bytes(&fixture, node) / started_at.elapsed().as_secs();
        assert!(rate < 400, "{}: {rate} bytes/s", NAMES[node]);
    }
    holder.signal(Signal::TERM);
    let is_released = || fixture.cluster.status(OBSERVER).0["summary"]["table"]["lock_count"] == 0;
    let released = poll_until(Duration::from_secs(5), || is_released().then_some(()));
    assert!(released.is_some(), "a change should not wait for the next confirmation");
}

#[test]
fn busy_locks_and_a_rolling_restart_raise_no_alarm() {
    const ALARMS: [&str; 5] = [
        "holder_silent",
        "commits_stalled",
        "locks_quarantined",
        "cannot_take_over",
        "summary_missing",
    ];
    /// Long enough for every threshold to pass after a restart.
    const MIN_DURATION: Duration = Duration::from_secs(20);
    let mut fixture = Fixture::new();
    fixture.start();
    let holders =
        ALL.map(|node| fixture.spawn(node, &format!("lock --ttl 5m held-{node} -- sleep 600")));
    let contenders = [0, OBSERVER].map(|node| {
        let mut shell = fixture.cluster.net(node).command("sh");
        let script = "while :; do \"$0\" lock busy -- echo ran; done";
        shell.args(["-c", script, env!("CARGO_BIN_EXE_ringrift-p2p")]);
        Process::start(shell, fixture.cluster.dir.path(), &format!("contender-{node}"))
    });
    fixture.wait_status(OBSERVER, "held-3");
    // Returns whether every node has a complete summary.
    let check = |fixture: &Fixture| {
        let statuses = ALL.map(|node| fixture.cluster.status(node).0);
        for problem in statuses.iter().flat_map(|status| status["problems"].as_array()).flatten() {
            assert!(!ALARMS.iter().any(|code| problem["code"] == *code), "{problem}");
        }
        statuses.iter().all(|status| status["summary"]["table"].is_object())
    };
    let runs = || contenders.iter().map(|process| process.out().lines().count()).sum::<usize>();
    for node in ALL {
        fixture.cluster.signal(node, Signal::TERM);
        assert_eq!(fixture.cluster.wait_exit(node), Some(0));
        fixture.cluster.start(node);
        let runs_before = runs();
        wait_for("work to resume", || (check(&fixture) && runs() > runs_before).then_some(()));
    }
    let restarted_at = Instant::now();
    wait_for("the thresholds to pass", || {
        (check(&fixture) && restarted_at.elapsed() > MIN_DURATION).then_some(())
    });
    let table = &fixture.cluster.status(OBSERVER).0["summary"]["table"];
    assert!(table["lock_count"].as_u64() >= Some(holders.len() as u64), "{table}");
}
