//! A stop of the leader's work, with earlier releases as voters and as workers.

use rustix::process::Signal;

use support::NAMES;
use support::daemon::coordinator::Coordinator;
use support::daemon::work_status::{ALL, OBSERVER, VOTERS};
use support::releases::{PREVIOUS_RELEASE, current_binary, released_binary};

fn stop_node(site: &mut Coordinator, node: usize) {
    site.fixture.cluster.signal(node, Signal::TERM);
    site.fixture.cluster.wait_exit(node);
}

#[track_caller]
fn assert_stop_is_refused(site: &Coordinator, named: &[usize]) {
    let (code, printed) = site.fixture.run(0, "work stop");
    assert_eq!(code, Some(75), "{printed}");
    for node in ALL {
        assert_eq!(printed.contains(NAMES[node]), named.contains(&node), "{printed}");
    }
}

#[test]
fn stored_stop_survives_an_upgrade_and_a_rollback() {
    let previous = released_binary(PREVIOUS_RELEASE);
    let mut site = Coordinator::prepare("");
    for node in VOTERS {
        site.start_voter_with(node, &previous);
    }
    site.fixture.cluster.start(OBSERVER);
    site.wait_serving();
    site.succeed(0, "work stop");
    let starts = site.count("start");

    // All nodes are off at once, so only their disks have the stop.
    stop_node(&mut site, OBSERVER);
    for binary in [current_binary(), previous] {
        for node in VOTERS {
            stop_node(&mut site, node);
        }
        for node in VOTERS {
            site.start_voter_with(node, &binary);
        }
        let (leader, _) = site.fixture.cluster.wait_agreed(&VOTERS);
        let (code, printed) = site.fixture.run(leader, "work restart");
        assert!(code == Some(75) && printed.contains("work start"), "{printed}");
        assert_eq!(site.count("start"), starts);
    }

    site.succeed(0, "work start");
    assert!(site.count("start") > starts);
}

#[test(part = "old-releases")]
fn stop_is_refused_while_a_node_runs_1_0_0() {
    let old = released_binary("1.0.0");
    let mut site = Coordinator::prepare("");
    site.start_voter(0);
    site.start_voter(1);
    site.start_voter_with(2, &old);
    site.fixture.cluster.start_binary(OBSERVER, &old);
    site.fixture.cluster.transfer_to(0);
    site.wait_serving();
    assert_stop_is_refused(&site, &[2, OBSERVER]);

    // A restart needs only the leader to be upgraded.
    let printed = site.succeed(1, "work restart");
    assert!(printed.contains(&format!("{} keeps its failures", NAMES[2])), "{printed}");
    site.fixture.cluster.transfer_to(2);
    let (code, printed) = site.fixture.run(1, "work restart");
    assert!(code == Some(75) && printed.contains("upgrade it"), "{printed}");
    site.fixture.cluster.transfer_to(0);

    // An absent voter still counts, but an absent worker does not.
    stop_node(&mut site, 2);
    stop_node(&mut site, OBSERVER);
    assert_stop_is_refused(&site, &[2]);

    site.start_voter(2);
    site.fixture.cluster.wait_agreed(&VOTERS);
    site.succeed(0, "work stop");
}

#[test(part = "old-releases")]
fn release_1_0_0_never_runs_stopped_work_and_can_be_restored_afterwards() {
    let old = released_binary("1.0.0");
    let mut site = Coordinator::start("");
    site.fixture.cluster.transfer_to(1);
    stop_node(&mut site, 0);
    stop_node(&mut site, OBSERVER);
    site.succeed(1, "work stop");
    let starts = site.count("start");

    // The voter with the highest priority returns, rolled back.
    site.start_voter_with(0, &old);
    site.fixture.cluster.start_binary(OBSERVER, &old);
    let problem = site.fixture.expect(&[1, 2], "vote_not_counted", &[NAMES[0]]);
    assert!(problem["fix"].as_str().unwrap().starts_with("Upgrade"), "{problem}");
    assert_eq!(site.succeed(OBSERVER, "leader"), NAMES[1]);
    site.succeed(1, "work stop --for 2h");

    // It could only win with a voter that has the stop, and on which 1.0.0 does not start.
    stop_node(&mut site, 1);
    site.start_voter_with(1, &old);
    assert_eq!(site.fixture.cluster.wait_exit(1), Some(74));
    site.fixture.run(0, "trigger");
    site.start_voter(1);
    site.fixture.cluster.wait_agreed(&[1, 2]);
    assert_eq!(site.count("start"), starts);

    site.succeed(2, "work start");
    site.fixture.cluster.wait_agreed(&ALL);
    for node in [1, 2] {
        stop_node(&mut site, node);
        site.start_voter_with(node, &old);
        site.fixture.cluster.wait_agreed(&VOTERS);
    }
    site.wait_serving();
}
