//! A stop of the leader's work across an upgrade and a rollback.

use rustix::process::Signal;

use support::daemon::coordinator::Coordinator;
use support::daemon::work_status::{OBSERVER, VOTERS};
use support::releases::{current_binary, previous_binary};

fn stop_node(site: &mut Coordinator, node: usize) {
    site.fixture.cluster.signal(node, Signal::TERM);
    site.fixture.cluster.wait_exit(node);
}

#[test]
fn stored_stop_survives_an_upgrade_and_a_rollback() {
    let previous = previous_binary();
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
