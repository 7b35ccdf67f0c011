//! Gives a fleet a random history, and checks that its members find each other afterwards.
//!
//! `SIM_RUNS` scales the number of seeds. `FLEET_SEED=0x2a` runs one seed and prints its history.

use core::time::Duration;
use ringrift_proto::election::VoterChange;
use ringrift_proto::membership::Health;
use ringrift_proto::node::Command;
use ringrift_proto::rng::Rng;

use super::machines::{Fleet, Layout};
use crate::configured::net::SECOND;
use crate::env_u64;

/// A seed simulates up to 60 nodes for minutes, so `SIM_RUNS` is divided by this.
const SWEEP_RUNS_PER_SEED: u64 = 10;

/// The time from the end of the faults until all members list each other as alive, as stated in
/// docs/reference/timing.md.
const HEALING_BOUND: Duration = Duration::from_secs(30);

/// How often a history injects a few faults, and then lets the fleet heal.
const EPISODES: usize = 6;

/// A fleet, and the source of its faults.
struct History {
    fleet: Fleet,
    layout: Layout,
    rng: Rng,
    log: Vec<String>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let workers = rng.below(56) as usize;
        let listed = match rng.below(4) {
            0 | 1 => 0,
            2 => workers,
            _ => rng.below(workers as u64 + 1) as usize,
        };
        let voters = [1, 3, 3, 5, 5][rng.below(5) as usize];
        let layout =
            Layout { voters, listed, unlisted: workers - listed, has_key: rng.below(2) == 0 };

        let log = vec![format!("{layout:?}")];
        Self { fleet: Fleet::new(layout, seed), layout, rng, log }
    }

    fn note(&mut self, action: &str, machines: &[usize]) {
        let names: Vec<&str> =
            machines.iter().map(|&machine| self.fleet.machines[machine].name.as_str()).collect();
        self.log.push(format!("{}: {action} {}", self.fleet.net.now, names.join(" ")));
    }

    /// Returns the voters according to the newest voter set of any running node.
    fn voters(&self) -> Vec<usize> {
        let statuses = self.fleet.running().into_iter().map(|machine| self.fleet.status(machine));
        let newest = statuses.map(|status| status.voter_set).max_by_key(|voters| voters.id);
        let Some(voters) = newest.filter(|voters| !voters.is_empty()) else {
            return (0..self.layout.voters).collect();
        };
        let mut machines = self.fleet.all();
        machines.retain(|&machine| voters.contains(self.fleet.machines[machine].name));
        machines
    }

    fn workers(&self) -> Vec<usize> {
        let voters = self.voters();
        let mut machines = self.fleet.all();
        machines.retain(|machine| !voters.contains(machine));
        machines
    }

    /// Returns a random share of the machines, from none to all of them.
    fn some_of(&mut self, mut machines: Vec<usize>) -> Vec<usize> {
        self.rng.shuffle(&mut machines);
        machines.truncate(self.rng.below(machines.len() as u64 + 1) as usize);
        machines.sort_unstable();
        machines
    }

    /// Returns a random subset of the fleet. Faults that affect exactly the voters are common.
    fn subset(&mut self) -> Vec<usize> {
        match self.rng.below(4) {
            0 => self.voters(),
            1 => self.some_of(self.voters()),
            2 => [self.voters(), self.some_of(self.workers())].concat(),
            _ => self.some_of(self.fleet.all()),
        }
    }

    /// Lets no time pass, or less than it takes to notice a fault, or more.
    fn pause(&mut self) {
        let limit =
            [Duration::ZERO, SECOND * 3, SECOND * 20, SECOND * 60][self.rng.below(4) as usize];
        let length = self.rng.duration_below(limit);
        self.fleet.net.run(length);
    }

    fn start(&mut self, machines: &[usize]) {
        self.note("start", machines);
        self.fleet.start(machines);
    }

    /// Stops the machines' nodes, cleanly or not.
    fn take_down(&mut self, machines: &[usize]) {
        if self.rng.below(2) == 0 {
            self.note("stop", machines);
            self.fleet.stop(machines);
        } else {
            self.note("kill", machines);
            self.fleet.kill(machines);
        }
    }

    fn inject_fault(&mut self) {
        match self.rng.below(10) {
            0 | 8 => {
                let machines = self.some_of(self.fleet.all());
                self.start(&machines);
            }
            1 | 2 => {
                let workers = self.some_of(self.workers());
                self.take_down(&workers);
            }
            3..=5 => {
                let mut machines = self.subset();
                machines.retain(|&machine| self.fleet.process(machine).is_some());
                self.take_down(&machines);
                self.pause();
                self.start(&machines);
            }
            6 | 7 => {
                let side = self.subset();
                self.note("partition", &side);
                self.fleet.partition(&side);
            }
            _ => (0..=self.rng.below(3)).for_each(|_| self.change_voters()),
        }
    }

    /// Asks the leader to add, remove or replace a voter. A former voter may then be discarded.
    fn change_voters(&mut self) {
        let voters = self.voters();
        let mut workers = self.workers();
        workers.retain(|&machine| self.fleet.process(machine).is_some());
        let Some(&leader) = self.fleet.net.leaders().first() else { return };
        let Some(&worker) = workers.get(self.rng.below(workers.len() as u64) as usize) else {
            return;
        };
        let voter = voters[self.rng.below(voters.len() as u64) as usize];

        let old = self.fleet.machines[voter].name;
        let new = self.fleet.machines[worker].name;
        let change = match self.rng.below(4) {
            0 => VoterChange::Add(new),
            1 => VoterChange::Remove(old),
            _ => VoterChange::Replace { old, new },
        };
        self.note(&format!("{change:?}"), &[]);
        let command = Command::ChangeVoters { change, address: None, if_version: None };
        self.fleet.net.command(leader, command);
        self.fleet.net.run(SECOND * 5);

        if !self.voters().contains(&voter) && self.rng.below(2) == 0 {
            self.take_down(&[voter]);
        }
    }

    /// Returns the running machines, grouped by whether they can find each other: directly or
    /// through others, one must know the other's address, and not take it for gone for good.
    fn groups(&self) -> Vec<Vec<usize>> {
        let running = self.fleet.running();
        let mut groups: Vec<Vec<usize>> = running.iter().map(|&machine| vec![machine]).collect();
        for &viewer in &running {
            let status = self.fleet.status(viewer);
            let looks_for = |&machine: &usize| {
                let name = self.fleet.machines[machine].name;
                let is_listed = machine < self.layout.voters + self.layout.listed;
                let is_expected = is_listed || status.voter_set.contains(name);
                let has_left =
                    status.member(name).is_none_or(|member| member.health == Health::Left);
                machine == viewer || is_expected || !has_left
            };
            let (joined, others): (Vec<_>, Vec<_>) =
                groups.into_iter().partition(|group| group.iter().any(looks_for));
            groups = others;
            groups.push(joined.concat());
        }
        groups
    }

    /// Ends all partitions, and returns how long the fleet then takes to heal.
    fn time_to_heal(&mut self) -> Result<Duration, String> {
        if !self.fleet.net.cut.is_empty() {
            self.pause();
            self.note("heal all links", &[]);
            self.fleet.net.cut.clear();
        }

        let groups = self.groups();
        let first_unlisted =
            |fleet: &Fleet| groups.iter().find_map(|group| fleet.first_unlisted(group));
        self.fleet.time_until_none(HEALING_BOUND, first_unlisted)
    }

    /// Alternates between faults and healing, and returns the longest time that healing has taken.
    fn run(&mut self) -> Result<Duration, String> {
        let mut first = self.fleet.all();
        if self.rng.below(4) == 0 {
            first = [self.voters(), self.some_of(self.workers())].concat();
        }
        self.start(&first);
        self.fleet.net.run(SECOND * 15);

        let mut longest = Duration::ZERO;
        for _ in 0..EPISODES {
            for _ in 0..=self.rng.below(3) {
                self.pause();
                self.inject_fault();
            }
            longest = longest.max(self.time_to_heal()?);
        }
        Ok(longest)
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn fleet_sweep() {
    let single_seed = env_u64("FLEET_SEED");
    let runs = env_u64("SIM_RUNS").map_or(10, |runs| runs.div_ceil(SWEEP_RUNS_PER_SEED));
    let first = env_u64("SIM_FIRST").unwrap_or(1);

    let mut failures = 0;
    let mut slowest = (Duration::ZERO, first);
    for seed in single_seed.map_or(first..first + runs, |seed| seed..seed + 1) {
        let mut history = History::new(seed);
        let result = history.run();
        if single_seed.is_some() {
            history.log.iter().for_each(|line| println!("{line}"));
        }
        match result {
            Ok(took) => slowest = slowest.max((took, seed)),
            Err(violation) => {
                println!("FLEET_SEED={seed:#x}: {violation}");
                failures += 1;
            }
        }
    }

    println!("the slowest fleet healed in {:?}, with FLEET_SEED={:#x}", slowest.0, slowest.1);
    assert_eq!(failures, 0, "the output lists the seeds that have failed");
}
