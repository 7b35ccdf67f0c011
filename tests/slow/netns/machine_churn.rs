//! Machines are lost, replaced, moved, cloned and partitioned, while most keep their original
//! configuration file.
//!
//! After each fault there must be a leader wherever a majority of the voters is up and connected,
//! and the cluster must regain its tolerance for the loss of any machine. There must never be two
//! leaders. If a majority has moved at once, the test runs the command that `status` suggests.
//!
//! `SOAK_SECONDS=3600 SOAK_SEED=7 cargo test --release --test slow machine_churn --
//! --nocapture`

use core::time::Duration;
use ringrift_proto::rng::Rng;
use std::thread;
use std::time::Instant;

use super::soak::{seconds, seed};
use support::fleet::Fleet;
use support::wait_for;
use support::watch::{tenures, violations};

/// The time within which a connected majority must elect a leader. Only soak runs, which have the
/// machine to themselves, assert it.
const FAILOVER_BOUND: Duration = Duration::from_secs(15);

/// Three voters, followed by two spare machines.
const MACHINES: usize = 5;

/// The interval between two moves. A cluster learns of a move within seconds. If all machines move
/// sooner than that, none can find another without an operator.
const MOVE_INTERVAL: Duration = Duration::from_secs(8);

/// The duration of a partition, which is longer than any lease.
const PARTITION_DURATION: Duration = Duration::from_secs(5);

struct Churn {
    fleet: Fleet,
    rng: Rng,
    names_assigned: u32,
    slowest_failover: Duration,
}

impl Churn {
    fn pick(&mut self, machines: &[usize]) -> usize {
        machines[self.rng.below(machines.len() as u64) as usize]
    }

    /// Loses a random machine, waits until the others have a leader, and restarts the machine.
    fn fail_random_machine(&mut self, context: &str) {
        self.fleet.wait_redundant();
        let running = self.fleet.running();
        let lost = self.pick(&running);
        self.fleet.lose(lost);
        let survivors: Vec<usize> =
            running.into_iter().filter(|&machine| machine != lost).collect();
        let (_, took) = self.fleet.wait_for_leader(&survivors, context);
        self.slowest_failover = self.slowest_failover.max(took);
        self.fleet.start(lost);
        self.fleet.wait_redundant();
    }

    fn pick_spare(&mut self) -> usize {
        let running = self.fleet.running();
        let free: Vec<usize> = (0..MACHINES).filter(|machine| !running.contains(machine)).collect();
        self.pick(&free)
    }

    /// Changes the addresses of one or two running machines.
    fn move_while_running(&mut self) {
        let running = self.fleet.running();
        for _ in 0..=self.rng.below(2) {
            let machine = self.pick(&running);
            self.fleet.readdress(machine);
        }
        thread::sleep(MOVE_INTERVAL);
        self.fleet.wait_for_leader(&running, "other addresses");
    }

    /// Restarts one or two machines at new addresses.
    fn restart_at_new_addresses(&mut self) {
        let leader = self.fleet.wait_redundant();
        let mut others = self.fleet.running();
        others.retain(|&machine| machine != leader);
        if self.rng.below(2) == 0 {
            let unmoved = self.pick(&others);
            others.retain(|&machine| machine != unmoved);
        }
        for &machine in &others {
            self.fleet.lose(machine);
            self.fleet.readdress(machine);
            self.fleet.start(machine);
        }
        let all = self.fleet.running();
        let deadline = Instant::now() + support::WAIT_TIMEOUT;
        // An operator supplies the new addresses on the machine that did not move.
        while Instant::now() < deadline {
            thread::sleep(Duration::from_secs(2));
            let voters = self.fleet.get(leader, "/voters").unwrap_or_default();
            if self.fleet.leader_of(&all).is_some() && voters["survives"].as_u64() > Some(0) {
                thread::sleep(MOVE_INTERVAL);
                return;
            }
            self.fleet.follow_advice(leader);
        }
        self.fleet.wait_redundant();
    }

    /// Replaces a machine with a new one that has another name and the original configuration.
    fn replace(&mut self) {
        let leader = self.fleet.wait_redundant();
        let (mut others, new) = (self.fleet.running(), self.pick_spare());
        others.retain(|&at| at != leader);
        let old = self.pick(&others);
        if self.rng.below(2) == 0 {
            self.fleet.lose(old);
        }
        self.names_assigned += 1;
        self.fleet.readdress(new);
        self.fleet.reprovision(new, format!("n{}", self.names_assigned));
        self.fleet.introduce(new, leader);
        self.fleet.start(new);
        let (old_name, new_machine) =
            (self.fleet.machine(old).name.clone(), self.fleet.machine(new));
        let new_entry = format!("{}={}", new_machine.name, new_machine.at);
        wait_for("the new machine to be a voter", || {
            let leader = self.fleet.leader_of(&[leader])?;
            self.fleet.command(leader, &["voters", "replace", &old_name, &new_entry]).then_some(())
        });
        if self.fleet.running().contains(&old) {
            self.fleet.lose(old);
        }
        self.fleet.wait_redundant();
    }

    /// Clones a follower's disk onto another machine, with a partition between the two.
    fn clone_follower(&mut self) {
        let leader = self.fleet.wait_redundant();
        let (mut others, copy) = (self.fleet.running(), self.pick_spare());
        others.retain(|&at| at != leader);
        let original = self.pick(&others);
        others.retain(|&at| at != original);
        self.fleet.readdress(copy);
        self.fleet.copy(original, copy);
        let sides = if self.rng.below(2) == 0 {
            [[leader, original], [others[0], copy]]
        } else {
            [[leader, copy], [others[0], original]]
        };
        self.fleet.cut(&[&sides[0], &sides[1]]);
        self.fleet.start(copy);
        thread::sleep(PARTITION_DURATION);
        self.fleet.lose(copy);
        self.fleet.cut(&[]);
        self.fleet.wait_redundant();
    }
}

#[test]
fn one_leader_under_churn() {
    run_churn(false, &[0, 2]);
}

#[test]
fn one_leader_under_churn_with_key() {
    run_churn(true, &[1, 3]);
}

/// Injects each of `kinds` once. A soak run continues with random faults of all kinds.
fn run_churn(has_key: bool, kinds: &[u64]) {
    let (duration, seed) = (seconds(), seed());
    let fleet = Fleet::new(MACHINES, 3, has_key);
    let watch = fleet.watch();
    let mut churn =
        Churn { fleet, rng: Rng::new(seed), names_assigned: 0, slowest_failover: Duration::ZERO };
    churn.fleet.wait_redundant();
    let (started_at, mut rounds) = (Instant::now(), 0);
    while duration.map_or(rounds < kinds.len(), |duration| started_at.elapsed() < duration) {
        let kind = kinds.get(rounds).copied().unwrap_or_else(|| churn.rng.below(4));
        rounds += 1;
        let (context, inject): (&str, fn(&mut Churn)) = match kind {
            0 => ("a machine is cloned", Churn::clone_follower),
            1 => ("machines move while running", Churn::move_while_running),
            2 => ("machines return elsewhere", Churn::restart_at_new_addresses),
            _ => ("a machine is replaced", Churn::replace),
        };
        println!("{:5.0} s: {context}", started_at.elapsed().as_secs_f64());
        inject(&mut churn);
        churn.fail_random_machine(context);
        let violations = violations(&tenures(&watch.claims()), false);
        assert!(violations.is_empty(), "seed {seed}, {context}: {}", violations.join("\n"));
    }
    println!("{rounds} rounds, slowest failover {:?}", churn.slowest_failover);
    assert!(
        duration.is_none() || churn.slowest_failover <= FAILOVER_BOUND,
        "{:?}",
        churn.slowest_failover
    );
}

/// Follows the recovery in docs/operations.md.
#[test]
fn cluster_recovers_after_all_voters_have_moved() {
    for has_key in [false, true] {
        let mut fleet = Fleet::new(3, 3, has_key);
        fleet.wait_redundant();
        let all = fleet.running();
        for &machine in &all {
            fleet.lose(machine);
            fleet.readdress(machine);
        }
        for &machine in &all {
            fleet.start(machine);
            wait_for("the node", || fleet.get(machine, "/status"));
        }

        for &machine in &all {
            for &other in all.iter().filter(|&&other| other != machine) {
                let other = fleet.machine(other);
                // Once there is a leader, it may refuse a command that has become unnecessary.
                fleet.command(machine, &["voters", "add", &format!("{}={}", other.name, other.at)]);
            }
        }

        let (leader, _) = fleet.wait_for_leader(&all, "the commands");
        wait_for("every vote to count", || {
            (fleet.get(leader, "/voters")?["survives"] == 1).then_some(())
        });
        fleet.lose(leader);
        let survivors = fleet.running();
        wait_for("a successor", || fleet.leader_of(&survivors));
    }
}
