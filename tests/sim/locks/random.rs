//! Locks and jobs under the sweep's random faults, plus voter changes and damaged table files.
//!
//! `SIM_RUNS` scales the number of seeds. `LOCKS_SEED=0x2a` runs one seed and prints its timeline.
//! The seeded tests need `--profile sweep`.

use ringrift_proto::election::Reply;
use ringrift_proto::locks::{LockCommand, StoredTable};
use ringrift_proto::node::Command;
use ringrift_wire::{Invocation, LockName, LockOp, Outcome, Ttl, UserName};

use super::Workload;
use super::client::{Client, Phase};
use crate::env_u64;
use crate::faults::{self, Fault};
use crate::host::{CrashKind, duration};
use crate::inject::UNIX;
use crate::mutator::Mutation;
use crate::operator::Operation;
use crate::options::{FaultKind, MS, Nanos, Options, SECOND, between, chance};
use crate::voters::{draw_change, heal_all};
use crate::world::{Action, World};

const DEFAULT_RUNS: u64 = 12;

/// A seed takes several times as long as a sweep seed, so `SIM_RUNS` is divided by this.
const SWEEP_RUNS_PER_SEED: u64 = 4;

const FAULT_SPAN: Nanos = 20 * SECOND;
const JOB_PERIOD: Nanos = 5 * SECOND;
const TTLS: [Ttl; 3] =
    [Ttl::Fixed { ms: 2_000 }, Ttl::Fixed { ms: 6_000 }, Ttl::Auto { grace_ms: 2_000 }];

/// Time allowed for the clients to finish after healing. It is long because each of a few dozen
/// clients may be granted a lock just as it dies, and that grant must then expire.
const FINISH_TIMEOUT: Nanos = 180 * SECOND;

fn options(seed: u64) -> Options {
    let drawn = Options::draw(seed);
    // The election checkers do not support lease changes combined with voter changes.
    let changes_voters = !drawn.fault_kinds.contains(&FaultKind::OtherLease);
    let mut kinds = drawn.fault_kinds.clone();
    kinds.retain(|kind| ![FaultKind::Twin, FaultKind::WrongVoters].contains(kind));
    Options {
        voters: drawn.voters.min(5),
        observers: 1 + (seed % 2) as usize,
        voter_changes: changes_voters,
        stream_permille: if changes_voters { 0 } else { drawn.stream_permille },
        ineligible: 0,
        open_membership: false,
        twin: None,
        wrong_voters: None,
        // The datagram limit does not account for lock traffic.
        ignored_rules: vec!["bounds"],
        fault_kinds: kinds,
        fault_gap: drawn.fault_gap.max(SECOND / 2),
        fault_span: FAULT_SPAN,
        ..drawn
    }
}

fn schedule_faults(world: &mut World) {
    let options = world.options.clone();
    for host in 0..world.hosts.len() {
        let at = between(&mut world.rng, 0, options.start_spread);
        world.schedule_at(at, Action::Start { host });
    }
    // Allow at most one wipe. If all voters lost their disks, they would bootstrap a new cluster
    // that knows nothing of existing holders.
    let mut wipes_left = u32::from(options.voters >= 3 && !options.first_start);
    for (at, fault) in faults::schedule(&options, &mut world.rng) {
        match fault {
            Fault::CrashAll { crash_kind: CrashKind::Wiped, .. } => continue,
            Fault::Crash { crash_kind: CrashKind::Wiped, .. } if wipes_left == 0 => continue,
            Fault::Crash { crash_kind: CrashKind::Wiped, .. } => wipes_left -= 1,
            _ => {}
        }
        world.schedule_at(at, Action::Fault(fault));
    }
    if chance(&mut world.rng, 500) {
        let crash_kind =
            if chance(&mut world.rng, 300) { CrashKind::Reboot } else { CrashKind::Killed };
        let at = between(&mut world.rng, 0, FAULT_SPAN);
        world.schedule_at(at, Action::Fault(Fault::CrashAll { crash_kind, down: 2 * SECOND }));
    }
}

fn any_host(world: &mut World) -> usize {
    world.rng.below(world.hosts.len() as u64) as usize
}

fn new_client(world: &mut World, host: usize, lock: &str) -> Client {
    let ttl = TTLS[world.rng.below(TTLS.len() as u64) as usize];
    let longest = if chance(&mut world.rng, 200) { 6 * SECOND } else { SECOND / 2 };
    let work = between(&mut world.rng, 0, longest);
    Client::new(world, host, lock, ttl, work)
}

/// Every host invokes two jobs, one of which must never be repeated.
fn invoke_jobs(world: &mut World, workload: &mut Workload) {
    let due_ms = UNIX * 1_000 + world.now / MS;
    for host in 0..world.hosts.len() {
        for (name, retry) in [("job", true), ("payment", false)] {
            let user = UserName::ROOT;
            let mut client = new_client(world, host, name);
            client.job = Some(Invocation { user, due_ms, within_ms: 1_000, force: false, retry });
            workload.add(client);
        }
    }
}

fn damage_table(world: &mut World) {
    let host = any_host(world);
    world.crash(host, CrashKind::Killed);
    world.hosts[host].disk.table.stored = StoredTable::damaged();
    world.schedule_at(world.now + 100 * MS, Action::Start { host });
}

/// If the lock table is quarantined, recovers as an operator would: stops all clients and ends the
/// quarantine.
fn end_quarantine(world: &mut World, workload: &mut Workload) -> bool {
    let Some(leader) = world.leader() else { return false };
    if !world.hosts[leader].disk.table.stored.table.flags().quarantined {
        return false;
    }
    *workload = Workload {
        tokens: workload.tokens.clone(),
        acquisitions: workload.acquisitions,
        ..Workload::default()
    };
    let (op, timeout) = (LockOp::EndQuarantine, duration(5 * SECOND));
    let command = LockCommand {
        lock: LockName::ANY,
        attempt: 0,
        term: None,
        op,
        caller: None,
        candidate: None,
        is_late: false,
        timeout,
    };
    let command_id = world.command(leader, Command::Lock(Box::new(command)));
    workload.run_until(world, 6 * SECOND, |_, world| world.lock_replies.contains_key(&command_id));
    matches!(world.lock_replies.get(&command_id), Some(Reply::Lock { .. }))
}

/// Runs one seed, and returns how often a lock was acquired.
fn run(world: &mut World) -> Result<u64, String> {
    schedule_faults(world);
    let mut workload = Workload::default();
    let (damages_tables, mut next_jobs_at) = (world.options.seed.is_multiple_of(4), SECOND);
    while world.now < FAULT_SPAN && world.violation.is_none() {
        let pause = between(&mut world.rng, 0, SECOND / 2);
        workload.run_for(world, pause);
        for lock in ["a", "b"] {
            let users = workload
                .clients
                .iter()
                .filter(|client| client.is_active() && client.lock.as_str() == lock);
            if users.count() < 3 {
                let host = any_host(world);
                workload.add(new_client(world, host, lock));
            }
        }
        if world.now >= next_jobs_at {
            next_jobs_at = world.now + JOB_PERIOD;
            invoke_jobs(world, &mut workload);
        }
        if let Some(leader) =
            world.leader().filter(|_| world.options.voter_changes && chance(&mut world.rng, 150))
        {
            let change = draw_change(world);
            world.operate(leader, Operation::Voters(change));
        }
        if damages_tables && chance(&mut world.rng, 40) {
            damage_table(world);
        }
    }
    // Wait for the faults that are still in progress to end.
    workload.run_for(world, 3 * SECOND);
    world.options.fsync_max = world.options.fsync_max.min(world.options.election_timeout / 8);
    heal_all(world);
    let is_idle = |workload: &Workload, _: &World| !workload.clients.iter().any(Client::is_active);
    let deadline = world.now + FINISH_TIMEOUT;
    while workload.run_until(world, 2 * SECOND, is_idle).is_none() {
        if let Some(violation) = &world.violation {
            return Err(format!("{violation:?}"));
        }
        if has_lost_quorum(world) {
            return Ok(workload.acquisitions);
        }
        if end_quarantine(world, &mut workload) {
            if !damages_tables {
                return Err("a quarantine although no table was damaged".to_owned());
            }
            workload.add(Client::new(world, 0, "fresh", TTLS[0], 0));
        }
        if world.now > deadline {
            let stuck: Vec<_> =
                workload.clients.iter().filter(|client| client.is_active()).collect();
            return Err(format!("clients stuck after healing: {stuck:?}"));
        }
    }
    if let Some(violation) = &world.violation {
        return Err(format!("{violation:?}"));
    }
    check_skips(&workload).map(|()| workload.acquisitions)
}

/// Returns whether a quorum of the voters has lost its disks, so that only a rescue can help.
fn has_lost_quorum(world: &World) -> bool {
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    let voters = world.newest_voters(&all);
    !voters.is_empty()
        && all.iter().filter(|&&host| world.is_voter_of(&voters, host)).count() < voters.quorum()
}

/// Checks that a retryable job was skipped only if some machine has finished it.
fn check_skips(workload: &Workload) -> Result<(), String> {
    let is_retried = |client: &&Client| client.job.is_some_and(|job| job.retry);
    let skipped =
        workload.clients.iter().filter(is_retried).filter(|client| client.phase == Phase::Skipped);
    for client in skipped {
        let has_finished =
            |other: &Client| other.job == client.job && other.outcome == Some(Outcome::Finished);
        if !workload.clients.iter().any(has_finished) {
            return Err(format!("{client:?} was skipped, but no client has finished its job"));
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn locks_and_jobs_under_random_faults() {
    let single_seed = env_u64("LOCKS_SEED");
    let runs = env_u64("SIM_RUNS").map_or(DEFAULT_RUNS, |runs| runs.div_ceil(SWEEP_RUNS_PER_SEED));
    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let seeds = single_seed.map_or(first..first + runs, |seed| seed..seed + 1);
    let (mut acquisitions, mut failures) = (0, Vec::new());
    for seed in seeds {
        let mut world = World::new(options(seed), Mutation::None, single_seed.is_some());
        match run(&mut world) {
            Ok(count) => acquisitions += count,
            Err(error) => failures.push(format!("LOCKS_SEED={seed:#x}: {error}")),
        }
        if single_seed.is_some() {
            println!("{:?}", world.options);
            world.timeline.lines().iter().for_each(|line| println!("{line}"));
        }
    }
    println!("{runs} runs, {acquisitions} acquisitions");
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(single_seed.is_some() || acquisitions > 20 * runs, "only {acquisitions} acquisitions");
}
