//! Checks that work makes progress while faults persist, like TigerBeetle's liveness mode.
//!
//! Every host runs a service, contends for a plain lock and invokes a job. After a spell of random
//! faults, a majority of the voters and one more host are healed. Every other host keeps a fault:
//! it is dead, its links work in one direction or only to some hosts, or its disk fails.
//!
//! `SIM_RUNS` sets the number of seeds. `LOCKS_SEED=0x2a` runs one seed and prints its timeline.
//! The seeded tests need `--profile sweep`.

use ringrift_proto::locks::{FAILBACK_DELAY, StoredTable};
use ringrift_wire::{Candidate, Health, Invocation, Outcome};

use super::client::{Client, Phase};
use super::cluster::{Cluster, DEFAULT_TTL, FOREVER, invocation, status};
use super::failover::{address_holder, options};
use crate::env_u64;
use crate::host::{CrashKind, duration};
use crate::inject::UNIX;
use crate::mutator::Mutation;
use crate::operator::Operation;
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND, between, chance};
use crate::world::World;

const DEFAULT_RUNS: u64 = 16;

const SERVICE: &str = "web";
const PLAIN_LOCK: &str = "db";

/// How long after its start a client counts as healthy enough to be preferred. It is shorter than
/// in production, to keep the runs short.
const SETTLES_AFTER: Nanos = 5 * SECOND;

/// How long progress may take to resume: a rebooted voter abstains, a grant expires, and so does
/// one provisional grant for each waiter that was cut off.
const RECOVERY: Nanos = 90 * SECOND;

/// How long the work must then go on, without a pause of more than [`MAX_PAUSE`].
const OBSERVATION: Nanos = 20 * SECOND;
const MAX_PAUSE: Nanos = 2 * SECOND;

const JOB_PERIOD: Nanos = 10 * SECOND;

#[derive(Clone, Copy, Debug)]
enum LastingFault {
    Dead,
    Deaf,
    Mute,
    /// Each of its links fails in each direction at random.
    SomeLinks,
    FailingDisk,
    /// Only the lock table cannot be written.
    FullDisk,
}

/// A `lock` command that is restarted whenever it exits, as under systemd.
struct Unit {
    host: usize,
    lock: &'static str,
    preference: u8,
    /// The current client, and when it started.
    client: Option<(usize, Nanos)>,
}

struct Trial {
    cluster: Cluster,
    units: Vec<Unit>,
    next_job_at: Nanos,
    /// When each lock last had a holder that knew it.
    last_held_at: [Nanos; 2],
    /// The due time of the latest job.
    last_due_ms: u64,
    /// The host that was last asked to hand over the service, until another has started it.
    yielded: Option<(usize, Nanos)>,
}

impl Trial {
    fn start(seed: u64, keep_timeline: bool) -> Self {
        let voters = if seed.is_multiple_of(3) { 5 } else { 3 };
        let options =
            Options { voters, observers: 1, ineligible: 0, drift_ppm: 10_000, ..options(seed) };
        let mut cluster = Cluster::start(World::new(options, Mutation::None, keep_timeline));
        let mut hosts: Vec<usize> = (0..cluster.world.hosts.len()).collect();
        cluster.world.rng.shuffle(&mut hosts);
        let units = hosts.into_iter().zip(0..).flat_map(|(host, preference)| {
            [SERVICE, PLAIN_LOCK].map(|lock| Unit { host, lock, preference, client: None })
        });
        Self {
            cluster,
            units: units.collect(),
            next_job_at: 0,
            last_held_at: [0; 2],
            last_due_ms: 0,
            yielded: None,
        }
    }

    fn step(&mut self) {
        let Cluster { world, workload } = &mut self.cluster;
        for unit in &mut self.units {
            let is_running = |&(index, _): &(usize, Nanos)| {
                matches!(workload.clients[index].phase, Phase::Waiting | Phase::Working { .. })
            };
            if unit.client.filter(is_running).is_none() {
                let work = if unit.lock == SERVICE { FOREVER } else { 2 * SECOND };
                let client = Client::new(world, unit.host, unit.lock, DEFAULT_TTL, work);
                unit.client = Some((workload.add(client), world.now));
            }
            let (index, started_at) = unit.client.expect("the unit has just been started");
            let client = &mut workload.clients[index];
            if client.token().is_some() {
                self.last_held_at[usize::from(unit.lock != SERVICE)] = world.now;
            }
            if unit.lock != SERVICE {
                continue;
            }
            let healthy_for =
                FAILBACK_DELAY - duration(SETTLES_AFTER) + duration(world.now - started_at);
            let (healthy_ms, preference) = (healthy_for.as_millis() as u32, Some(unit.preference));
            client.candidate = Some(Candidate {
                health: Health::Passing,
                healthy_ms,
                preference,
                ..address_holder()
            });
            if client.token().is_some() {
                self.yielded = client.was_asked_to_yield.then_some((unit.host, world.now));
                if client.was_asked_to_yield {
                    client.finish();
                }
            }
        }
        if world.now >= self.next_job_at {
            (self.next_job_at, self.last_due_ms) =
                (world.now + JOB_PERIOD, UNIX * 1_000 + world.now / MS);
            for host in 0..world.hosts.len() {
                let mut client = Client::new(world, host, "job", DEFAULT_TTL, 0);
                client.job = Some(Invocation { within_ms: 1_000, ..invocation(self.last_due_ms) });
                workload.add(client);
            }
        }
        workload.run_for(world, 50 * MS);
    }

    fn run_for(&mut self, length: Nanos) {
        let end = self.cluster.world.now + length;
        while self.cluster.world.now < end && self.cluster.world.violation.is_none() {
            self.step();
        }
    }

    fn inject(&mut self, host: usize, fault: LastingFault) {
        let world = &mut self.cluster.world;
        world.note(host, || format!("{fault:?}"));
        for other in (0..world.hosts.len()).filter(|&other| other != host) {
            let (sends, receives) = match fault {
                LastingFault::Deaf => (true, false),
                LastingFault::Mute => (false, true),
                LastingFault::SomeLinks => {
                    (chance(&mut world.rng, 600), chance(&mut world.rng, 600))
                }
                _ => continue,
            };
            world.network.link(host, other, sends);
            world.network.link(other, host, receives);
        }
        match fault {
            LastingFault::Dead => self.cluster.power_off([host]),
            LastingFault::FailingDisk => world.hosts[host].disk.failing_until = FOREVER,
            LastingFault::FullDisk => world.hosts[host].disk.table.is_full = true,
            _ => {}
        }
    }

    fn inject_any(&mut self, host: usize) {
        use LastingFault::{Dead, Deaf, FailingDisk, FullDisk, Mute, SomeLinks};
        let faults = [Dead, Deaf, Deaf, Mute, SomeLinks, SomeLinks, FailingDisk, FullDisk];
        let fault = faults[self.cluster.world.rng.below(faults.len() as u64) as usize];
        self.inject(host, fault);
    }

    /// Runs random faults, and then heals all but the hosts that keep theirs.
    fn leave_lasting_faults(&mut self) {
        let world = &mut self.cluster.world;
        let (voters, hosts) = (world.options.voters, world.hosts.len());
        let mut healed: Vec<usize> = (0..voters).collect();
        world.rng.shuffle(&mut healed);
        healed.truncate(voters / 2 + 1);
        healed.push(world.rng.below(hosts as u64) as usize);
        for _ in 0..between(&mut world.rng, 0, 4) {
            let host = self.cluster.world.rng.below(hosts as u64) as usize;
            self.inject_any(host);
            let pause = between(&mut self.cluster.world.rng, 0, 4 * SECOND);
            self.run_for(pause);
        }
        for host in (0..hosts).filter(|host| !healed.contains(host)) {
            self.inject_any(host);
        }
        let world = &mut self.cluster.world;
        world.note(healed[0], || format!("healed: {healed:?}"));
        world.network.heal(&healed, LinkQuality::reliable(MS));
        for host in healed {
            let disk = &mut world.hosts[host].disk;
            (disk.failing_until, disk.table.is_full) = (0, false);
            if world.hosts[host].process.is_none() {
                world.start(host);
            }
        }
    }

    /// Returns why the work has paused, if it has.
    fn pause(&self) -> Option<String> {
        let Cluster { world, workload } = &self.cluster;
        let mut locks = [SERVICE, PLAIN_LOCK].into_iter().zip(self.last_held_at);
        if let Some((lock, _)) = locks.find(|(_, at)| world.now > at + MAX_PAUSE) {
            return Some(format!("no machine knows that it holds {lock}"));
        }
        let has_run = |client: &Client| {
            client.job.is_some_and(|job| job.due_ms == self.last_due_ms)
                && client.outcome == Some(Outcome::Finished)
        };
        let is_overdue = world.now + JOB_PERIOD > self.next_job_at + MAX_PAUSE;
        (is_overdue && !workload.clients.iter().rev().any(has_run))
            .then(|| "the job has not run".to_owned())
    }

    /// Checks that the service is not stopped in vain.
    fn check_handover(&self) -> Result<(), String> {
        match self.yielded {
            Some((host, at)) if self.cluster.world.now > at + MAX_PAUSE => {
                Err(format!("host {host} was asked to yield, but no successor has started"))
            }
            _ => Ok(()),
        }
    }
}

/// The work resumes, and goes on for good.
fn work_progresses(trial: &mut Trial) -> Result<(), String> {
    trial.run_for(3 * SECOND);
    trial.leave_lasting_faults();
    let healed_at = trial.cluster.world.now;
    let mut steady_since = healed_at;
    while trial.cluster.world.now < steady_since + OBSERVATION
        && trial.cluster.world.violation.is_none()
    {
        trial.step();
        let now = trial.cluster.world.now;
        if let Some(pause) = trial.pause() {
            if now > healed_at + RECOVERY {
                return Err(pause);
            }
            steady_since = now;
        }
        // Until then, the leader may not know that a waiter is cut off.
        if trial.yielded.is_some_and(|(_, at)| at > healed_at + 10 * SECOND) {
            trial.check_handover()?;
        }
    }
    Ok(())
}

/// While no successor could be granted the lock, even a drained holder keeps working.
fn holder_stays_while_grants_are_blocked(trial: &mut Trial) -> Result<(), String> {
    trial.run_for(SETTLES_AFTER + 3 * SECOND);
    let cluster = &mut trial.cluster;
    let (leader, voters) = (cluster.leader(), cluster.world.options.voters);
    let majority = (1..=voters / 2 + 1).map(|offset| (leader + offset) % voters);
    if chance(&mut cluster.world.rng, 500) {
        // The plain lock would reveal the failure before the holder is drained.
        trial.units.retain(|unit| unit.lock == SERVICE);
        trial.next_job_at = FOREVER;
        trial.run_for(3 * JOB_PERIOD / 2);
        majority.for_each(|host| trial.inject(host, LastingFault::FullDisk));
    } else {
        for host in 0..voters {
            cluster.stop_for([host], CrashKind::Killed, 100 * MS);
            if host != leader {
                cluster.world.hosts[host].disk.table.stored = StoredTable::damaged();
            }
        }
        trial.run_for(SECOND);
        let world = &trial.cluster.world;
        let table = world.leader().and_then(|leader| status(world, leader).lock_table);
        if table.is_none_or(|table| table.quarantined_until.is_none()) {
            return Err("the locks should be quarantined".to_owned());
        }
    }
    let holds = |client: &&Client| client.lock.as_str() == SERVICE && client.token().is_some();
    let holder =
        trial.cluster.workload.clients.iter().find(holds).ok_or("the service has no holder")?.host;
    trial.cluster.world.operate(holder, Operation::Drain);
    trial.run_for(OBSERVATION);
    trial.check_handover()
}

fn assert_holds(check: fn(&mut Trial) -> Result<(), String>, runs: u64) {
    let single_seed = env_u64("LOCKS_SEED");
    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let mut failures = Vec::new();
    for seed in single_seed.map_or(first..first + runs, |seed| seed..seed + 1) {
        let mut trial = Trial::start(seed, single_seed.is_some());
        let result = check(&mut trial);
        let world = &trial.cluster.world;
        world.timeline.lines().iter().for_each(|line| println!("{line}"));
        let violation = world.violation.as_ref().map(|violation| format!("{violation:?}"));
        failures.extend(
            violation.or(result.err()).map(|error| format!("LOCKS_SEED={seed:#x}: {error}")),
        );
    }
    assert!(failures.is_empty(), "{} of {runs} seeds failed: {failures:#?}", failures.len());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn work_progresses_while_faults_persist() {
    assert_holds(work_progresses, env_u64("SIM_RUNS").unwrap_or(DEFAULT_RUNS));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn healthy_holder_is_not_stopped_in_vain() {
    assert_holds(
        holder_stays_while_grants_are_blocked,
        env_u64("SIM_RUNS").map_or(DEFAULT_RUNS / 2, |runs| runs.div_ceil(25)),
    );
}
