//! Outages of the leader's program on five voters, which no operator attends to.

use ringrift_proto::rng::Rng;

use super::coordinator::{Coordinator, Spec};
use super::service::{Kind, START_PERIOD, Server, Service};
use super::site::{Site, Workload};
use crate::host::CrashKind;
use crate::operator::Operation;
use crate::options::SECOND;

const VOTERS: [usize; 5] = [0, 1, 2, 3, 4];
const FAILS_AT_ONCE: Server = Server::CrashesAfter(0);
const PLAIN: Spec = Spec {
    hook_time: None,
    has_check: false,
    start_time: 0,
    start_period: START_PERIOD,
    stays_hung: false,
    restart_after: None,
};
const CHECKED: Spec = Spec { has_check: true, ..PLAIN };
const SLOW: Spec = Spec { start_time: 50 * SECOND, ..CHECKED };

struct Fleet {
    site: Site,
    /// The successive leaders, sampled once a second.
    leaders: Vec<usize>,
}

impl Fleet {
    /// Starts five voters with failback, which prefers the first.
    fn start(spec: Spec, lacking: &[usize]) -> Self {
        let site = Site::with_options(1, Workload::LeaderWork, false, |options| {
            options.voters = VOTERS.len();
            options.ineligible = 0;
            options.preemption = Some((20 * SECOND, 60 * SECOND));
        });
        let mut fleet = Self { site, leaders: Vec::new() };
        fleet.site.world.hangs = Some(false);
        fleet.work().spec = spec;
        for (host, machine) in fleet.work().machines.iter_mut().enumerate() {
            machine.environment.lacks_work = lacking.contains(&host);
        }

        fleet.run(40);
        fleet.leaders = vec![fleet.site.world.leader().expect("there should be a leader")];
        fleet
    }

    fn work(&mut self) -> &mut Coordinator {
        self.site.coordinator.as_mut().expect("the site should have leader work")
    }

    fn set(&mut self, hosts: &[usize], server: Server) {
        for &host in hosts {
            self.work().machines[host].environment.server = server;
        }
    }

    fn drain(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.site.world.operate(host, Operation::Drain);
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.site.run_for_a_second().unwrap();
            self.leaders.extend(self.site.world.leader());
            self.leaders.dedup();
        }
    }

    #[track_caller]
    fn wait(&mut self, limit: u64, what: &str, condition: impl Fn(&Self) -> bool) {
        for seconds in 1..=limit {
            self.run(1);
            if condition(self) {
                println!("{what} after {seconds} s");
                return;
            }
        }
        panic!("no {what} within {limit} s, under the leaders {:?}", self.leaders);
    }

    #[track_caller]
    fn hold(&mut self, length: u64, condition: impl Fn(&Self) -> bool) {
        for seconds in 1..=length {
            self.run(1);
            assert!(condition(self), "after {seconds} s, under the leaders {:?}", self.leaders);
        }
    }

    /// Returns whether the program has answered every request of the last second.
    fn is_served(&self) -> bool {
        let now = self.site.world.now;
        self.site.coordinator.as_ref().is_some_and(|work| work.failed_at + SECOND <= now)
    }

    /// Counts the nodes that report an outage of the work.
    fn reports(&self) -> usize {
        let diagnoses = self.site.monitor.diagnoses.iter();
        diagnoses.filter(|node| node.with_code("leader_unhealthy").next().is_some()).count()
    }

    fn is_reported(&self) -> bool {
        self.reports() == self.site.world.hosts.len()
    }

    fn elections(&self) -> u64 {
        self.site.world.losses.iter().sum()
    }

    /// Sets the state of every voter but `broken`, on which the program exits at once.
    fn set_all_but(&mut self, broken: usize, server: Server) {
        self.set(&VOTERS, server);
        self.set(&[broken], FAILS_AT_ONCE);
    }

    /// Ends the current run on the first voter, as `kill` does.
    fn kill_program(&mut self) {
        let now = self.site.world.now;
        self.set(&[0], Server::CrashesAfter(2 * SECOND));
        self.run(1);
        self.set(&[0], Server::Works);
        assert!(self.work().failed_at > now);
    }
}

#[test]
fn short_outage_ends_on_a_voter_that_can_run_the_program() {
    let none: &[usize] = &[];
    for (lacking, broken) in [(&[4][..], none), (&[1, 2, 3, 4], none), (none, &[4]), (none, none)] {
        let mut fleet = Fleet::start(PLAIN, lacking);
        fleet.set(&VOTERS, FAILS_AT_ONCE);
        fleet.run(12);
        assert!(broken.is_empty() || fleet.leaders.ends_with(broken), "{:?}", fleet.leaders);
        fleet.set(&VOTERS, Server::Works);
        fleet.set(broken, FAILS_AT_ONCE);

        fleet.wait(90, "recovery", Fleet::is_served);
        // The hold-downs of the other voters end during this time.
        fleet.hold(60, Fleet::is_served);
        assert!(fleet.leaders.iter().all(|leader| !lacking.contains(leader)));
        assert_eq!(fleet.reports(), 0);
    }
}

#[test]
fn preferred_voter_without_the_work_leads_only_while_the_others_are_drained() {
    let mut fleet = Fleet::start(PLAIN, &[0]);
    fleet.hold(60, Fleet::is_served);

    fleet.drain(&[4, 3, 2, 1]);
    fleet.wait(10, "handover", |fleet| fleet.site.world.leader() == Some(0));
    fleet.hold(60, |fleet| fleet.reports() == 0);
    fleet.wait(30, "report", Fleet::is_reported);

    fleet.site.world.operate(3, Operation::Resume);
    fleet.wait(10, "recovery", Fleet::is_served);
}

#[test]
fn leader_without_the_work_hands_over_to_a_barred_voter() {
    let mut fleet = Fleet::start(PLAIN, &[4]);
    fleet.set(&VOTERS, FAILS_AT_ONCE);
    fleet.run(10);
    fleet.site.world.operate(3, Operation::Transfer(4));
    fleet.wait(5, "transfer", |fleet| fleet.leaders.contains(&4));
    fleet.set(&VOTERS, Server::Works);

    fleet.wait(10, "recovery", Fleet::is_served);
    fleet.hold(60, Fleet::is_served);
}

#[test]
fn drain_prefers_a_barred_voter_to_one_without_the_work() {
    let mut fleet = Fleet::start(PLAIN, &[4]);
    fleet.set(&VOTERS, FAILS_AT_ONCE);
    fleet.run(10);
    fleet.set(&VOTERS[..3], Server::Works);
    fleet.site.world.operate(3, Operation::Drain);

    fleet.wait(10, "recovery", Fleet::is_served);
    assert!(!fleet.leaders.contains(&4), "{:?}", fleet.leaders);
}

#[test]
fn only_working_voter_returns_after_three_restarts_by_hand() {
    let mut fleet = Fleet::start(PLAIN, &[]);
    fleet.set(&VOTERS[1..], FAILS_AT_ONCE);
    for pause in [32, 8, 3] {
        fleet.kill_program();
        fleet.run(pause);
    }
    fleet.wait(40, "recovery", Fleet::is_served);
    fleet.hold(90, Fleet::is_served);
}

#[test]
fn restarted_program_has_time_to_start() {
    let mut fleet = Fleet::start(Spec { start_time: 25 * SECOND, ..CHECKED }, &[]);
    fleet.kill_program();
    fleet.hold(40, |fleet| fleet.reports() == 0);
    assert!(fleet.is_served());
    assert_eq!(fleet.leaders, [0]);
}

#[test]
fn slow_failures_are_reported_until_the_repair() {
    let mut fleet = Fleet::start(PLAIN, &[]);
    fleet.set(&VOTERS, Server::CrashesAfter(30 * SECOND));
    // The first leader is unhealthy for the moment of its handover.
    fleet.run(70);
    fleet.wait(110, "report", Fleet::is_reported);
    fleet.hold(400, Fleet::is_reported);

    fleet.set(&VOTERS, Server::Works);
    fleet.wait(65, "end of the report", |fleet| fleet.reports() == 0);
}

#[test]
fn failover_that_cures_the_failures_is_no_outage() {
    let mut fleet = Fleet::start(PLAIN, &[]);
    fleet.set(&[0], Server::CrashesAfter(50 * SECOND));
    fleet.wait(120, "failover", |fleet| fleet.leaders.len() == 2);
    fleet.run(2);
    fleet.hold(120, |fleet| fleet.reports() == 0);
    assert_eq!(fleet.leaders, [0, 1]);
}

/// Fails the check for `seconds`, and expects the program to serve within a minute and its start.
fn expect_recovery_from_failed_checks(spec: Spec, broken: usize, seconds: u64) {
    let mut fleet = Fleet::start(spec, &[]);
    fleet.run(spec.start_time / SECOND);
    fleet.set_all_but(broken, Server::Hangs);
    fleet.run(seconds);

    fleet.set_all_but(broken, Server::Works);
    fleet.wait(60 + spec.start_time / SECOND, "recovery", Fleet::is_served);
}

#[test]
fn failed_checks_do_not_leave_the_work_on_a_broken_voter() {
    // With this start period, a minute is enough to bar every sound voter.
    expect_recovery_from_failed_checks(Spec { start_period: 5 * SECOND, ..CHECKED }, 4, 60);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn work_recovers_from_failed_checks_whichever_voter_is_broken() {
    for broken in VOTERS {
        for (spec, seconds) in [(CHECKED, 60), (SLOW, 60), (CHECKED, 1_800), (SLOW, 1_800)] {
            expect_recovery_from_failed_checks(spec, broken, seconds);
        }
    }
}

/// Here the sound voters are the ones whose program exits, and the last resort is the broken one.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn crash_loops_do_not_move_the_work_to_a_lone_voter_that_hangs() {
    for seconds in [80, 350, 650] {
        let mut fleet = Fleet::start(CHECKED, &[]);
        fleet.set(&VOTERS, FAILS_AT_ONCE);
        fleet.set(&[2], Server::Hangs);
        fleet.run(seconds);

        fleet.set(&VOTERS, Server::Works);
        fleet.set(&[2], Server::Hangs);
        fleet.wait(35, "recovery", Fleet::is_served);
    }
}

/// The hold-down of the broken voter ends after 30 s.
#[test]
fn last_resort_keeps_its_start_period_but_no_more() {
    for server in [Server::Works, Server::Hangs] {
        let mut fleet = Fleet::start(SLOW, &[]);
        fleet.drain(&VOTERS[2..]);
        fleet.set_all_but(1, Server::Hangs);
        fleet.wait(60, "return", |fleet| fleet.leaders == [0, 1, 0]);

        fleet.set_all_but(1, server);
        fleet.hold(58, |fleet| fleet.leaders.len() == 3);
        fleet.run(10);
        assert_eq!(fleet.is_served(), server == Server::Works);
        assert_eq!(fleet.leaders.len() == 3, server == Server::Works, "{:?}", fleet.leaders);
    }
}

#[test]
fn barred_voter_that_stands_in_for_a_healthy_one_hands_back_at_once() {
    let mut fleet = Fleet::start(CHECKED, &[]);
    fleet.drain(&VOTERS[2..]);
    fleet.set(&[0], Server::Hangs);
    fleet.wait(30, "failover", |fleet| fleet.leaders == [0, 1]);
    fleet.run(15);

    fleet.site.world.crash(1, CrashKind::Killed);
    fleet.wait(15, "election", |fleet| fleet.leaders == [0, 1, 0]);
    fleet.site.world.start(1);
    fleet.wait(15, "recovery", Fleet::is_served);
}

/// A round takes longer than a voter remembers its own failure.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn each_voter_is_tried_once_before_any_is_tried_again() {
    let mut fleet = Fleet::start(PLAIN, &[]);
    fleet.set(&VOTERS, Server::CrashesAfter(120 * SECOND));
    fleet.wait(3_600, "second round", |fleet| fleet.leaders.len() == 10);
    assert_eq!(fleet.leaders, VOTERS.repeat(2));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn hour_of_failures_slows_the_elections_and_costs_no_lock() {
    let mut fleet = Fleet::start(PLAIN, &[]);
    let service = Service::draw("mailer", Kind::Plain, &fleet.site.world, &mut Rng::new(1));
    fleet.site.services.push(service);
    fleet.run(60);
    let since = fleet.site.world.now;

    fleet.set(&VOTERS, FAILS_AT_ONCE);
    let mut elections = Vec::new();
    for period in 0..6 {
        let before = fleet.elections();
        for _ in 0..600 {
            let had_leader = fleet.site.world.leader().is_some();
            fleet.run(1);
            assert!(had_leader || fleet.site.world.leader().is_some());
            assert!(period == 0 || fleet.is_reported());
        }
        elections.push(fleet.elections() - before);
    }

    println!("elections per ten minutes: {elections:?}");
    // The hold-downs of 30 to 480 s fill most of the first two periods.
    assert!(elections[2..].iter().all(|&count| count <= 5), "{elections:?}");
    assert!(fleet.site.services[0].failed_at < since);
}

/// The first hangs are cured by a failover. After that, no healthy voter is left to take over.
#[test]
fn program_that_hangs_on_every_voter_in_turn_is_restarted_in_place() {
    let hangs = Spec { stays_hung: true, start_time: 2 * SECOND, ..CHECKED };
    for restart_after in [Some(30 * SECOND), None] {
        let mut fleet = Fleet::start(Spec { restart_after, ..hangs }, &[]);
        fleet.drain(&VOTERS[4..]);

        let mut longest_outage = 0;
        for _ in 0..6 {
            let leader = fleet.site.world.leader().unwrap();
            fleet.set(&[leader], Server::Hangs);
            fleet.run(2);
            fleet.set(&[leader], Server::Works);

            let hung_at = fleet.site.world.now;
            fleet.wait(700, "recovery", Fleet::is_served);
            longest_outage = longest_outage.max(fleet.site.world.now - hung_at);
            fleet.run(15);
            if longest_outage > 120 * SECOND {
                break;
            }
        }
        assert_eq!(longest_outage <= 120 * SECOND, restart_after.is_some(), "{longest_outage}");
    }
}
