//! Scripted faults in a fleet of 60 workers.

use core::time::Duration;

use super::machines::{Fleet, Layout};
use crate::configured::net::{MILLISECOND, SECOND};

const VOTERS: [usize; 5] = [0, 1, 2, 3, 4];
const LISTED: Layout = Layout { voters: 5, listed: 60, unlisted: 0, has_key: true };
const UNLISTED: Layout = Layout { voters: 5, listed: 0, unlisted: 60, has_key: true };

/// Returns a fleet of 60 live workers, which has lost `lost` others.
fn with_dead_workers(lost: usize, seed: u64) -> Fleet {
    let mut fleet = Fleet::settled(Layout { unlisted: 60 + lost, ..UNLISTED }, seed);
    let dead = fleet.all().split_off(VOTERS.len() + 60);
    fleet.kill(&dead);
    fleet.net.run(SECOND * 30);
    fleet
}

/// Returns the datagrams per second that are sent to the addresses of `machines`.
fn traffic_to(fleet: &mut Fleet, machines: &[usize]) -> f64 {
    fleet.net.datagrams_to.clear();
    fleet.net.run(SECOND * 60);
    let mut datagrams = 0;
    for &machine in machines {
        datagrams += fleet.net.datagrams_to.get(&fleet.machines[machine].address).unwrap_or(&0);
    }
    datagrams as f64 / 60.0
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn restarted_voters_list_every_worker_within_five_seconds() {
    for (seed, lost) in (1..).zip([0, 20]) {
        let mut fleet = with_dead_workers(lost, seed);
        for take_down in [Fleet::stop, Fleet::kill] {
            for pause in [0, 5, 75] {
                take_down(&mut fleet, &VOTERS);
                fleet.net.run(SECOND * pause);
                fleet.start(&VOTERS);

                let running = fleet.running();
                let first_unlisted = |fleet: &Fleet| {
                    VOTERS.iter().find_map(|&voter| fleet.first_unlisted_by(voter, &running))
                };
                let result = fleet.time_until_none(SECOND * 5, first_unlisted);
                assert!(result.is_ok(), "{lost} dead workers, a pause of {pause} s: {result:?}");
                fleet.net.run(SECOND * 30);
            }
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn absent_voters_receive_little_traffic() {
    for (is_clean, limit) in [(true, 7.0), (false, 16.0)] {
        let mut fleet = Fleet::settled(UNLISTED, 1);
        if is_clean {
            fleet.stop(&VOTERS);
        } else {
            fleet.kill(&VOTERS);
        }
        fleet.net.run(SECOND * 30);
        let per_voter = traffic_to(&mut fleet, &VOTERS) / VOTERS.len() as f64;
        assert!(per_voter < limit, "{per_voter:.1} datagrams per second at each voter's address");
    }
}

/// Returns how long it takes until every member lists a machine that starts now.
fn time_to_spread(fleet: &mut Fleet, machine: usize) -> Duration {
    fleet.start(&[machine]);
    let running = fleet.running();
    let first_unaware = |fleet: &Fleet| {
        running.iter().find_map(|&viewer| fleet.first_unlisted_by(viewer, &[machine]))
    };
    fleet.time_until_none(SECOND * 30, first_unaware).unwrap()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn joins_and_restarts_reach_every_member_at_once() {
    for (seed, layout) in (1..).zip([LISTED, UNLISTED]) {
        let mut fleet = Fleet::new(layout, seed);
        // If the chunks of its first sync overtake each other, a node has to wait for the next one.
        fleet.net.is_ordered = true;
        let mut first = fleet.all();
        let late = first.split_off(60);
        fleet.start(&first);
        fleet.net.run(SECOND * 40);

        for machine in late {
            let join = time_to_spread(&mut fleet, machine);
            fleet.net.run(SECOND * 10);
            fleet.stop(&[machine]);
            fleet.net.run(SECOND * 10);
            let restart = time_to_spread(&mut fleet, machine);
            fleet.net.run(SECOND * 10);
            assert!(join.max(restart) <= MILLISECOND * 100, "{layout:?}: {join:?}, {restart:?}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn dead_workers_do_not_delay_the_end_of_a_partition() {
    let mut fleet = Fleet::settled(UNLISTED, 1);
    let worker = VOTERS.len();
    let dead = fleet.all().split_off(worker + 1);
    fleet.kill(&dead);

    for seconds in 60..65 {
        // A member that returns twice within two minutes counts as flapping.
        fleet.net.run(SECOND * 120);
        fleet.partition(&[worker]);
        fleet.net.run(SECOND * seconds);
        fleet.net.cut.clear();

        let no_leader = |fleet: &Fleet| {
            let status = fleet.status(worker);
            status.follows.is_none().then_some(status.no_leader_reason)
        };
        let result = fleet.time_until_none(SECOND, no_leader);
        assert!(result.is_ok(), "after a partition of {seconds} s: {result:?}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn dead_workers_do_not_starve_the_search_for_a_departed_one() {
    let layout = Layout { voters: 3, listed: 1, unlisted: 20, has_key: true };
    let mut fleet = Fleet::settled(layout, 1);
    let listed = layout.voters;
    let dead = fleet.all().split_off(listed + 1);
    fleet.kill(&dead);
    fleet.stop(&[listed]);
    fleet.net.run(SECOND * 30);
    assert!(traffic_to(&mut fleet, &[listed]) > 0.0);
}
