//! A worker that moves into an upgraded cluster with the data of another one.

use std::fs;
use std::path::Path;

use super::stop;
use support::daemon::coordinator::Coordinator;
use support::daemon::work_status::{ALL, Fixture, OBSERVER, VOTERS};
use support::releases::{current_binary, released_binary};
use support::{NAMES, wait_for};

/// Returns a stopped cluster that has the same voter names as production, and a term above `term`.
fn staging_after(term: u64, binary: &Path) -> Fixture {
    let mut staging = Fixture::new();
    for node in ALL {
        staging.cluster.start_binary(node, binary);
    }
    wait_for("a later term than production's", || {
        let (leader, own_term) = staging.cluster.wait_agreed(&ALL);
        if own_term <= term {
            staging.cluster.step_down(leader);
        }
        let voters = crate::upgrade::get_json(&staging.cluster, OBSERVER, "/voters");
        (voters["term"].as_u64()? > term).then_some(())
    });

    for node in ALL {
        stop(&mut staging.cluster, node);
    }
    staging
}

#[test(part = "old-releases")]
fn worker_of_1_1_0_stays_apart_and_joins_once_it_is_upgraded() {
    let previous = released_binary("1.1.0");
    let mut production = Coordinator::start("");
    let (leader, term) = production.fixture.cluster.wait_agreed(&ALL);
    let staging = staging_after(term, &previous);
    let starts = production.count("start");

    let cluster = &mut production.fixture.cluster;
    stop(cluster, OBSERVER);
    cluster.forget_promises(OBSERVER);
    fs::remove_dir_all(cluster.store(OBSERVER)).unwrap();
    fs::rename(staging.cluster.store(OBSERVER), cluster.store(OBSERVER)).unwrap();
    cluster.start_binary(OBSERVER, &previous);

    production.fixture.expect(&[leader], "other_cluster", &[NAMES[OBSERVER]]);
    let cluster = &mut production.fixture.cluster;
    assert_eq!(cluster.wait_agreed(&VOTERS), (leader, term));

    stop(cluster, OBSERVER);
    cluster.start_binary(OBSERVER, &current_binary());
    wait_for("the worker to join", || {
        let problems = production.fixture.problems(leader);
        problems.iter().all(|problem| problem["code"] != "other_cluster").then_some(())
    });
    assert_eq!(production.fixture.cluster.wait_agreed(&ALL), (leader, term));
    assert_eq!(production.count("start"), starts);
}
