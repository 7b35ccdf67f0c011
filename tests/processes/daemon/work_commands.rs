//! `work restart`, `work stop` and `work start`, sent to a node that does not lead.

use std::fs;

use support::daemon::coordinator::Coordinator;
use support::daemon::work_status::{ALL, Fixture, OBSERVER, VOTERS};
use support::{NAMES, wait_for};

#[test]
fn restart_reports_the_outcome_of_its_own_run() {
    let mut site = Coordinator::start("");
    let [leader, successor, off] = site.fixture.roles();
    site.fixture.cluster.kill(off);
    let elections =
        |site: &Coordinator| site.fixture.cluster.metric(leader, "ringrift_p2p_election_count");
    let elections_before = elections(&site);

    site.deploy("serve");
    let printed = site.succeed(OBSERVER, "work restart");
    assert!(printed.contains("passed its health check"), "{printed}");
    let log = site.log();
    assert_eq!(site.actions(), ["gain", "start", "lose work_restart", "gain", "start"]);
    assert!(log.iter().all(|entry| entry.node == NAMES[leader]), "{log:?}");
    assert!(log[3].term > log[2].term && log[2].term == log[0].term, "{log:?}");
    assert!((elections(&site) - elections_before).abs() < 0.5);
    let history = site.succeed(OBSERVER, "history");
    assert!(history.contains("an operator restarted its work"), "{history}");

    for (version, reason) in [("exit 3", "exit status 3"), ("sleep 600", "check does not pass")] {
        site.deploy(version);
        let (code, printed) = site.fixture.run(OBSERVER, "work restart");
        assert!(code == Some(1) && printed.contains(reason), "{code:?}: {printed}");
    }

    // The version that hangs is tried by both voters, which are then unhealthy.
    site.fixture.expect(
        &[OBSERVER],
        "leader_unhealthy",
        &[&format!("{} is unhealthy", NAMES[successor]), "no healthy voter"],
    );
    site.fixture.expect(&[OBSERVER], "unhealthy", &[]);
    let history = site.succeed(OBSERVER, "history");
    assert!(history.contains("its health check failed"), "{history}");
    site.deploy("serve");
    site.succeed(OBSERVER, "work restart");
    site.succeed(OBSERVER, "status --check");
    wait_for("the follower to forget its failure", || {
        let problems = site.fixture.problems(OBSERVER);
        problems.iter().all(|problem| problem["code"] != "unhealthy").then_some(())
    });
}

#[test]
fn restart_fails_if_leadership_moves_first() {
    let site = Coordinator::start("health.start_period: 1m\n");
    let [leader, ..] = site.fixture.roles();
    site.deploy(&format!("test $RINGRIFT_NODE_ID = {} && sleep 600; serve", NAMES[leader]));

    let (code, printed) = site.fixture.run(OBSERVER, "work restart --timeout 1s");
    assert_eq!(code, Some(69), "{printed}");

    let mut client = site.fixture.spawn(OBSERVER, "work restart");
    wait_for("the third run", || (site.count("start") == 3).then_some(()));
    site.succeed(leader, "step-down");
    assert_eq!(client.wait().code(), Some(1));
}

#[test]
fn stop_outlasts_a_restart_of_every_voter() {
    let mut site = Coordinator::start("");
    let [_, _, off] = site.fixture.roles();
    site.fixture.cluster.kill(off);
    let printed = site.succeed(OBSERVER, "work stop --for 10m");
    assert!(printed.contains("`sh` or the `on_gain` hook"), "{printed}");
    assert_eq!(site.actions(), ["gain", "start", "lose work_stop"]);
    assert_eq!(site.fixture.run(OBSERVER, "work restart").0, Some(75));

    for node in VOTERS {
        if node != off {
            site.fixture.cluster.kill(node);
        }
    }
    for node in VOTERS {
        site.start_voter(node);
    }
    site.fixture.roles();
    site.fixture.expect(&ALL, "work_stopped", &["10 min"]);
    site.succeed(off, "lock -w 30s maintenance -- true");
    site.fixture.wait_status(off, "work stopped by an operator");

    site.succeed(off, "work stop --for 1s");
    let problem = site.fixture.expect(&ALL, "work_stop_overdue", &[]);
    assert_eq!(site.fixture.run(OBSERVER, "status --check").0, Some(1));
    assert_eq!(site.actions(), ["gain", "start", "lose work_stop"]);

    site.fixture.apply_fix(OBSERVER, &problem, "work start", "");
    site.succeed(OBSERVER, "work start");
    assert_eq!(site.actions()[3..], ["gain", "start"]);
    site.fixture.wait_healthy();
    let events = site.succeed(OBSERVER, "events --json");
    assert!(events.contains("work_stopped") && events.contains("work_started"), "{events}");
}

#[test]
fn failed_on_lose_hook_is_no_success() {
    let site = Coordinator::start("");
    fs::write(site.dir().join("lose-fails"), "").expect("create the file");
    for command in ["work restart", "work stop"] {
        wait_for("a run", || (site.actions().last()? == "start").then_some(()));
        let (code, printed) = site.fixture.run(OBSERVER, command);
        assert!(code == Some(1) && printed.contains("may not have stopped"), "{printed}");
    }
    site.fixture.expect(&ALL, "work_stopped", &[]);
}

#[test]
fn stop_names_a_former_leader_whose_on_lose_has_failed() {
    let site = Coordinator::start("");
    let [former, ..] = site.fixture.roles();
    fs::write(site.dir().join("lose-fails"), "").expect("create the file");
    site.succeed(former, "drain");
    fs::remove_file(site.dir().join("lose-fails")).expect("remove the file");

    for command in ["work restart", "work start"] {
        site.succeed(OBSERVER, command);
        let (code, printed) = site.fixture.run(OBSERVER, "work stop");
        assert_eq!(code, Some(1), "{printed}");
        assert!(printed.contains("HOOK_FAILED"), "{printed}");
        for voter in VOTERS {
            assert_eq!(printed.contains(NAMES[voter]), voter == former, "{printed}");
        }
    }

    let problem = site.fixture.expect(&[former], "hook_failed", &["on_lose"]);
    site.fixture.apply_fix(former, &problem, "resume", "");
    site.succeed(OBSERVER, "work stop");
    site.fixture.expect(&[former], "drained", &[]);
}

#[test]
fn commands_succeed_on_every_node_at_once() {
    let site = Coordinator::start("");
    for (command, last_action) in
        [("work restart", "start"), ("work stop", "lose work_stop"), ("work start", "start")]
    {
        let logged = site.log().len();
        for mut client in ALL.map(|node| site.fixture.spawn(node, command)) {
            assert_eq!(client.wait().code(), Some(0), "{command}");
        }
        assert_eq!(site.actions()[logged..].last().unwrap(), last_action);
    }
}

#[test]
fn waiting_restart_fails_if_a_stop_intervenes() {
    let site = Coordinator::start("health.start_period: 1m\n");
    site.deploy("sleep 600");
    let mut client = site.fixture.spawn(OBSERVER, "work restart");
    wait_for("the second run", || (site.count("start") == 2).then_some(()));
    site.fixture.wait_status(OBSERVER, "its work is starting");

    site.succeed(OBSERVER, "work stop");
    assert_eq!(client.wait().code(), Some(1));
}

#[test]
fn command_waits_for_the_successor_of_a_dead_leader() {
    let site = Coordinator::start("");
    let [leader, follower, _] = site.fixture.roles();
    site.fixture.network.link(leader, "down");
    let mut clients = [follower, OBSERVER].map(|node| site.fixture.spawn(node, "work restart"));

    let (code, printed) = site.fixture.run(follower, "step-down");
    assert_eq!(code, Some(75), "{printed}");
    assert!(printed.contains("unreachable"), "{printed}");
    assert!(!printed.contains("gossip key"), "{printed}");

    for client in &mut clients {
        assert_eq!(client.wait().code(), Some(0));
    }
}

#[test]
fn restart_waits_for_the_on_gain_hook_of_a_new_leader() {
    let mut site = Coordinator::prepare("");
    let slow_hook = r#"gain" >>log; sleep 2; echo "$RINGRIFT_NODE_ID $RINGRIFT_TERM gained" >>log"#;
    site.fixture.cluster.config.replace(r#"gain" >>log"#, slow_hook);
    for node in VOTERS {
        site.start_voter(node);
    }
    wait_for("the hook", || (site.count("gain") == 1).then_some(()));

    site.succeed(0, "work restart");
    assert_eq!(site.count("gained"), site.count("gain"), "{:?}", site.log());
}

#[test]
fn restart_says_that_a_later_one_has_replaced_its_run() {
    let site = Coordinator::start("health.start_period: 1m\n");
    site.deploy("sleep 600");
    let mut deployment = site.fixture.spawn(OBSERVER, "work restart");
    wait_for("the second run", || (site.count("start") == 2).then_some(()));

    site.deploy("serve");
    let rollback = site.succeed(OBSERVER, "work restart");
    assert!(!rollback.contains("replaced"), "{rollback}");
    assert_eq!(deployment.wait().code(), Some(0));
    assert!(deployment.log().contains("has replaced the run"), "{}", deployment.log());
}

#[test]
fn restart_repeats_the_on_leader_change_hook_that_it_interrupts() {
    let mut site = Coordinator::prepare("");
    let hook =
        "test $RINGRIFT_LEADER = $RINGRIFT_NODE_ID || exit 0; echo - 0 announce >>log; sleep 600";
    let setting = format!("hooks:\n  on_leader_change: [sh, -c, '{hook}']\n");
    site.fixture.cluster.config.replace("hooks:\n", &setting);
    for node in VOTERS {
        site.start_voter(node);
    }
    wait_for("the hook", || (site.count("announce") == 1).then_some(()));

    site.succeed(0, "work restart");
    wait_for("the hook to run again", || (site.count("announce") == 2).then_some(()));
}

#[test]
fn hung_program_is_restarted_if_no_voter_can_take_over() {
    let site = Coordinator::start("health.restart_after: 1s\n");
    let [_, first, second] = site.fixture.roles();
    for follower in [first, second] {
        site.succeed(follower, "drain");
    }

    fs::write(site.dir().join("hang"), "").expect("create the file");
    wait_for("a second run", || (site.count("start") == 2).then_some(()));
    assert_eq!(site.actions()[2], "lose restart_after");
    site.fixture.wait_status(first, ", 1 restart");
    wait_for("the recovery", || (site.fixture.run(first, "status --check").0? == 0).then_some(()));
}

#[test]
fn commands_change_nothing_without_work() {
    let mut fixture = Fixture::new();
    let [leader, follower, _] = fixture.start();
    let (_, term) = fixture.cluster.wait_agreed(&ALL);
    for command in ["work restart", "work stop", "work start"] {
        let (code, printed) = fixture.run(leader, command);
        assert!(code == Some(75) && printed.contains("NO_WORK"), "{printed}");
    }
    assert_eq!(fixture.cluster.wait_agreed(&ALL), (leader, term));

    // Without a gossip key or a token, a command is not forwarded.
    let (code, printed) = fixture.run(follower, "work stop");
    assert!(code == Some(75) && printed.contains("Run this on"), "{printed}");
    let url = fixture.cluster.address(leader);
    let (code, printed) = fixture.run(follower, &format!("work stop --url {url}"));
    assert!(code == Some(75) && printed.contains("only from its own machine"), "{printed}");
}
