//! Hooks run in order, finish in time, and never overlap between two leaders.

use rustix::process::Signal;

use super::ALL;
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs_root;
use support::journal::Journal;
use support::process::program;
use support::{NAMES, poll_until, wait_for};

/// Creates three voters with hooks, without starting them.
fn with_hooks(hooks: &[(&str, &str)], extra: &str) -> (Cluster, Journal) {
    with_hooks_at(Timing::STEADY, hooks, extra)
}

/// Like [`with_hooks`], with custom timing.
fn with_hooks_at(timing: Timing, hooks: &[(&str, &str)], extra: &str) -> (Cluster, Journal) {
    let cluster = on_loopback(3, timing);
    let journal = Journal::of(&cluster);
    journal.hook(&cluster, hooks, extra);
    (cluster, journal)
}

#[test]
fn gain_and_lose_alternate_with_rising_terms() {
    let (mut cluster, journal) = with_hooks(&[("on_gain", ":"), ("on_lose", ":")], "");
    let watch = cluster.watch();
    journal.start_all(&mut cluster);
    for round in 0..6 {
        let (leader, _) = cluster.wait_agreed(&ALL);
        // Use the hook's term, since the leader may have raised its own since then.
        let term = wait_for("on_gain", || {
            let last = journal.lines().into_iter().rfind(|line| line.kind != "change")?;
            let is_gain_finished = (last.phase.as_str(), last.kind.as_str()) == ("end", "gain");
            (is_gain_finished && last.node == NAMES[leader]).then_some(last.term)
        });
        if round % 2 == 0 {
            cluster.signal_node(leader, Signal::KILL);
            assert_eq!(cluster.wait_exit(leader), Some(137));
        } else {
            cluster.signal(leader, Signal::TERM);
            assert_eq!(cluster.wait_exit(leader), Some(0));
        }
        let lose_lines =
            journal.lines().iter().filter(|line| line.kind == "lose" && line.term == term).count();
        assert_eq!(lose_lines, 2, "on_lose must begin and end in term {term}");
        let restart_command = journal.command(&cluster, leader);
        cluster.wait_agreed(&cluster.running());
        cluster.start_with(leader, restart_command);
    }
    let gains = journal.check();
    assert!(gains.len() >= 6, "{gains:?}");
    for line in journal.lines() {
        let names_leader =
            NAMES.iter().any(|name| line.rest.starts_with(&format!("leader={name} ")));
        assert_eq!(names_leader, line.kind == "gain", "{line:?}");
    }
    watch.check(/* no_early_release */ false);
}

#[test]
fn hung_lose_hook_is_killed_before_failover() {
    let hooks = [("on_gain", ":"), ("on_lose", "exec sleep 1000")];
    let (mut cluster, journal) = with_hooks(&hooks, "");
    journal.start_all(&mut cluster);
    let (leader, term) = cluster.wait_agreed(&ALL);
    wait_for("on_gain", || (journal.count("end", "gain") == 1).then_some(()));
    cluster.signal(leader, Signal::TERM);
    assert_eq!(cluster.wait_exit(leader), Some(0), "a hung hook must not fail the node");
    let (_, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(next_term > term);
    wait_for("the next on_gain", || (journal.count("end", "gain") == 2).then_some(()));
    assert_eq!(journal.count("begin", "lose"), 1);
    assert_eq!(journal.count("end", "lose"), 0, "the hook must be killed");
    journal.check();
    let log = std::fs::read_to_string(cluster.dir.path().join(format!("{}.log", NAMES[leader])));
    assert!(log.expect("read the log").contains("hook killed at its deadline"));
}

#[test]
fn failed_gain_hook_resigns_and_reports() {
    // The hook fails on the first two nodes.
    let failing_hook = r#"test "$RINGRIFT_NODE_ID" != nebius-backbone-1 -a "$RINGRIFT_NODE_ID" != vultr-a100-20gb"#;
    let (mut cluster, journal) = with_hooks(&[("on_gain", failing_hook), ("on_lose", ":")], "");
    journal.start_all(&mut cluster);
    let is_success = |line: &support::journal::Line| {
        line.kind == "gain" && ![NAMES[0], NAMES[1]].contains(&line.node.as_str())
    };
    wait_for("a node whose hook succeeds", || journal.lines().iter().any(is_success).then_some(()));
    let gains = journal.check();
    let failed =
        journal.lines().iter().find(|line| line.kind == "gain" && !is_success(line)).cloned();
    if let Some(failed) = failed {
        assert!(gains.len() > 1, "{gains:?}");
        let node = NAMES
            .iter()
            .position(|name| *name == failed.node)
            .expect("there should be such a node");
        let last_failure = wait_for("the reason in /status", || {
            let status = cluster.try_status(node)?;
            Some(status.0["work"]["last_failure"].as_str()?.to_owned())
        });
        assert!(last_failure.contains("on_gain hook exited with status 1"), "{last_failure}");
    }
}

#[test]
fn leader_change_hook_runs_on_every_node() {
    let (mut cluster, journal) = with_hooks(&[("on_leader_change", ":")], "");
    journal.start_all(&mut cluster);
    let (leader, _) = cluster.wait_agreed(&ALL);
    cluster.signal(leader, Signal::TERM);
    assert_eq!(cluster.wait_exit(leader), Some(0));
    let (next, _) = cluster.wait_agreed(&cluster.running());
    let is_notified = |node: usize| {
        let expected = format!("leader={} before={}", NAMES[next], NAMES[leader]);
        let is_match = |line: &support::journal::Line| {
            line.node == NAMES[node] && line.phase == "end" && line.rest.starts_with(&expected)
        };
        journal.lines().iter().any(is_match)
    };
    for node in cluster.running() {
        let notified = poll_until(support::WAIT_TIMEOUT, || is_notified(node).then_some(()));
        assert!(notified.is_some(), "node {node} was not notified: {:#?}", journal.lines());
    }
}

#[test]
fn lose_hook_finishes_before_lease_expires() {
    let hooks = [("on_gain", ":"), ("on_lose", ":")];
    // The hook must finish within a fraction of the lease, even on a busy machine.
    let timing = Timing { lease_ms: 6_000, ..Timing::STEADY };
    let (mut cluster, journal) = with_hooks_at(timing, &hooks, "");
    let watch = cluster.watch();
    journal.start_all(&mut cluster);
    let (leader, _) = cluster.wait_agreed(&ALL);
    wait_for("on_gain", || (journal.count("end", "gain") >= 1).then_some(()));
    // The leader gets no more responses, and no other voter can be elected.
    for node in ALL.into_iter().filter(|&node| node != leader) {
        cluster.signal_node(node, Signal::STOP);
    }
    let lose_line = wait_for("on_lose", || {
        journal
            .lines()
            .into_iter()
            .find(|line| (line.phase.as_str(), line.kind.as_str()) == ("end", "lose"))
    });
    assert!(lose_line.rest.ends_with("cause=lease_thin"), "{lose_line:?}");
    for counter in ["ringrift_p2p_work_failures_total", "ringrift_p2p_lease_resignations_total"] {
        assert_eq!(cluster.metric(leader, counter), 1.0, "{counter}");
    }
    for node in ALL.into_iter().filter(|&node| node != leader) {
        let pids = cluster.net(node).pids();
        for pid in pids.into_iter().filter_map(rustix::process::Pid::from_raw) {
            // This is harmless for processes that were not stopped.
            let _may_be_gone = rustix::process::kill_process(pid, Signal::CONT);
        }
    }
    cluster.wait_agreed(&ALL);
    wait_for("the next on_gain", || (journal.count("end", "gain") >= 2).then_some(()));
    journal.check();
    watch.check(/* no_early_release */ false);
}

#[test]
fn step_down_waits_for_lose_hook() {
    let hooks = [("on_gain", ":"), ("on_lose", "sleep 0.2")];
    let (mut cluster, journal) = with_hooks(&hooks, "  grace: 1s\n");
    let watch = cluster.watch();
    journal.start_all(&mut cluster);
    for round in 1..=3 {
        cluster.wait_settled();
        let (leader, _) = cluster.wait_agreed(&ALL);
        wait_for("on_gain", || (journal.count("end", "gain") == round).then_some(()));
        let response = cluster
            .request(leader, "POST", "/election/step_down")
            .expect("the node should respond");
        assert_eq!(response.status, 200, "{}", response.body);
        wait_for("the next on_gain", || (journal.count("end", "gain") == round + 1).then_some(()));
        assert_eq!(journal.count("end", "lose"), round, "the step-down must wait for on_lose");
    }
    journal.check();
    watch.check(/* no_early_release */ false);
}

#[test]
fn hooks_in_untrusted_config_are_refused() {
    needs_root();
    let (mut cluster, _) = with_hooks(&[("on_leader_change", ":")], "");
    let config = cluster.config.path().to_owned();
    let assert_refused = |cluster: &mut Cluster, expected_error: &str| {
        cluster.start(0);
        assert_eq!(cluster.process(0).wait().code(), Some(64));
        let mut check = program(cluster.net(0));
        let check =
            check.arg("check").current_dir(cluster.dir.path()).output().expect("run the command");
        assert_eq!(check.status.code(), Some(64));
        for printed in
            [cluster.process(0).log(), String::from_utf8_lossy(&check.stderr).into_owned()]
        {
            assert!(printed.contains(expected_error), "{printed}");
        }
    };
    let mode = |mode| std::os::unix::fs::PermissionsExt::from_mode(mode);
    std::fs::set_permissions(&config, mode(0o666)).expect("set permissions");
    assert_refused(&mut cluster, "; run `chmod o-w /");
    std::fs::set_permissions(&config, mode(0o644)).expect("set permissions");
    // A file found in the working directory may belong to another user. Passing it with `--config`
    // declares it trusted.
    std::os::unix::fs::chown(&config, Some(65_534), None).expect("change the user as root");
    assert_refused(&mut cluster, "belongs to user 65534");
    let mut command = cluster.command(0);
    command.arg("--config").arg(&config);
    cluster.start_with(0, command);
    cluster.wait_until_up(0);
}
