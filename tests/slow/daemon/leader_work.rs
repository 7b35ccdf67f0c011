//! Leader work that is not served, which every node must report once its allowance has passed.

use core::time::Duration;
use std::fs;
use std::time::Instant;

use support::daemon::work_status::{ALL, Fixture, OBSERVER, VOTERS};
use support::node::Node;
use support::{NAMES, poll_until};

/// No allowance is shorter.
const MIN_ALLOWANCE: Duration = Duration::from_secs(60);

/// Waits until every node reports an outage that began after `since`.
#[track_caller]
fn expect_outage(fixture: &Fixture, since: Instant, reason: &str) {
    let reported = poll_until(MIN_ALLOWANCE * 3, || {
        // The wait is long, and other tests need the CPU.
        std::thread::sleep(Duration::from_secs(1));
        fixture.problems(OBSERVER).into_iter().find(|problem| problem["code"] == "leader_unhealthy")
    });
    assert!(reported.is_some() && since.elapsed() >= MIN_ALLOWANCE, "{}", fixture.dump(&ALL));

    fixture.expect(&ALL, "leader_unhealthy", &["has been down for", reason]);
    assert_eq!(fixture.run(OBSERVER, "status --check").0, Some(1));
}

#[test]
fn voter_without_the_command_leads_only_if_no_other_can() {
    let mut fixture = Fixture::new();
    let [first, second, lacking] = VOTERS;
    for node in [first, second] {
        let options = Node::named(NAMES[node]).exec(&["env", "KEY=hunter2", "sleep", "600"]);
        fixture.cluster.start_with(node, fixture.cluster.command_of(node, options));
    }
    fixture.cluster.start(lacking);
    fixture.cluster.start(OBSERVER);
    fixture.cluster.transfer_to(first);

    let warning = fixture.expect(&ALL, "cannot_take_over", &[NAMES[lacking], "`exec`"]);
    assert!(warning["fix"].as_str().unwrap().contains("priority: never"), "{warning}");
    fixture.wait_status(OBSERVER, &format!("work `env`: running on {} for", NAMES[first]));
    let (code, json) = fixture.run(OBSERVER, "status --check --json");
    assert!(code == Some(0) && !json.contains("hunter2"), "{json}");

    // The voter's rank arrives by gossip, and the reason for it with the leader's summary, in either order.
    support::wait_for("a voter that ranks as unhealthy, but is not reported as such", || {
        let status = fixture.cluster.status(OBSERVER).0;
        let ranks_as_unhealthy = status["voters"][NAMES[lacking]]["ineligible"] == "unhealthy";
        let problems = status["problems"].as_array()?;
        let is_reported = problems.iter().any(|problem| problem["code"] == "unhealthy");
        (ranks_as_unhealthy && !is_reported).then_some(())
    });

    let since = Instant::now();
    for node in [second, first] {
        assert_eq!(fixture.run(node, "drain").0, Some(0));
    }
    expect_outage(&fixture, since, "lacks the `exec` command");
    assert_eq!(fixture.roles()[0], lacking);

    assert_eq!(fixture.run(second, "resume").0, Some(0));
    fixture.wait_status(OBSERVER, &format!("running on {}", NAMES[second]));
    support::wait_for("a passing check", || {
        (fixture.run(OBSERVER, "status --check").0 == Some(0)).then_some(())
    });
}

#[test]
fn crash_loop_avoids_the_voter_without_the_command_and_returns_to_a_repaired_one() {
    let mut fixture = Fixture::new();
    let [first, second, lacking] = VOTERS;
    let markers = VOTERS.map(|node| fixture.cluster.dir.path().join(format!("broken-{node}")));
    for node in [first, second] {
        let script =
            format!("until test -e {}; do sleep 0.1; done; exit 1", markers[node].display());
        let options = Node::named(NAMES[node]).exec(&["sh", "-c", &script]);
        fixture.cluster.start_with(node, fixture.cluster.command_of(node, options));
    }
    fixture.cluster.start(lacking);
    fixture.cluster.start(OBSERVER);
    fixture.cluster.transfer_to(first);
    fixture.expect(&ALL, "cannot_take_over", &[NAMES[lacking]]);

    let since = Instant::now();
    for node in [second, first] {
        fs::write(&markers[node], "").expect("create the file");
    }
    let problem = fixture.expect(&[second], "leader_unhealthy", &["On this node", "keeps failing"]);
    assert!(fixture.cluster.metric(first, "ringrift_p2p_work_failures_total") >= 1.0);

    fs::remove_file(&markers[first]).expect("remove the file");
    let next = poll_until(Duration::from_secs(90), || {
        std::thread::sleep(Duration::from_millis(500));
        let [leader, ..] = fixture.roles();
        (leader != second).then_some(leader)
    });
    assert_eq!(next, Some(first), "{}", fixture.dump(&ALL));
    assert!(since.elapsed() >= Duration::from_secs(30));

    fixture.apply_fix(first, &problem, "work restart", "");
    fixture.wait_status(OBSERVER, &format!("running on {}", NAMES[first]));
}

/// Starts two voters with this command and a check for the file `up-NAME`, and a third without a command.
fn start_checked(script: &str) -> Fixture {
    let mut fixture = Fixture::new();
    let dir = fixture.cluster.dir.path().display().to_string();
    let check = format!("[sh, -c, 'rm {dir}/up-$RINGRIFT_NODE_ID']");
    fixture
        .cluster
        .config
        .append(&format!("health: {{command: {check}, interval: 500ms, start_period: 3s}}\n"));

    let script = format!(
        "cd {dir}; serve() {{ while sleep 0.1; do : > up-$RINGRIFT_NODE_ID; done; }}; {script}"
    );
    let [first, second, lacking] = VOTERS;
    for node in [first, second] {
        let options = Node::named(NAMES[node]).exec(&["sh", "-c", &script]);
        fixture.cluster.start_with(node, fixture.cluster.command_of(node, options));
    }
    fixture.cluster.start(lacking);
    fixture
}

#[test]
fn remedy_replaces_a_program_that_runs_but_fails_its_check() {
    let fixture =
        start_checked("test -e repaired && serve; touch ran-$RINGRIFT_NODE_ID; sleep 600");
    let dir = fixture.cluster.dir.path();
    support::wait_for("a run on both voters", || {
        NAMES[..2].iter().all(|name| dir.join(format!("ran-{name}")).exists()).then_some(())
    });
    let [leader, ..] = fixture.roles();
    let problem = fixture.expect(&[leader], "leader_unhealthy", &["check is failing"]);

    fs::write(dir.join("repaired"), "").expect("create the file");
    fixture.apply_fix(leader, &problem, "work restart", "");
    assert_eq!(fixture.run(leader, "status --check").0, Some(0));
}

#[test]
fn crash_loop_hands_over_to_a_voter_whose_check_once_failed() {
    // The first run hangs, and the program exits at once on the other voter.
    let fixture = start_checked(
        "mkdir first && touch first/$RINGRIFT_NODE_ID && sleep 600; test -e first/$RINGRIFT_NODE_ID && touch back && serve",
    );
    let marker = fixture.cluster.dir.path().join("back");
    support::wait_for("a second run on the first leader", || marker.exists().then_some(()));
}

#[test]
fn hook_that_hangs_on_every_voter_is_reported_despite_the_elections() {
    let mut fixture = Fixture::new();
    let repaired = fixture.cluster.dir.path().join("repaired");
    let hook = format!("[sh, -c, 'test -e {} || sleep 600']", repaired.display());
    fixture.cluster.config.append(&format!("hooks: {{on_gain: {hook}, deadline: 8s}}\n"));
    let since = Instant::now();
    fixture.cluster.start_all();
    for node in ALL {
        fixture.cluster.wait_until_up(node);
    }

    expect_outage(&fixture, since, "`on_gain` hook has not succeeded");
    assert!(fixture.cluster.status(OBSERVER).number("leader_changes") > 2);

    fs::write(repaired, "").expect("create the file");
    for node in VOTERS {
        fixture.run(node, "resume");
    }
    fixture.wait_healthy();
}
