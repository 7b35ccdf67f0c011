//! Checks that locks make progress, which the checks for overlap cannot see: a cluster that grants
//! nothing passes those.
//!
//! Each seed draws the cluster's size, its round-trip time, the lock's TTL and grace period, the
//! size of the lock table, and one fault. `SIM_RUNS` scales the number of seeds for each check.
//! `LOCKS_SEED=0x2a` runs one seed and prints its timeline.
//! The seeded tests need `--profile sweep`.

use core::time::Duration;
use ringrift_client::session::KILL_MARGIN;
use ringrift_proto::election::{Reply, VoterChange};
use ringrift_proto::locks::{ADDRESS_MARGIN, MAX_JOBS, MAX_RUNS, StoredTable};
use ringrift_proto::node::status::Health;
use ringrift_proto::rng::Rng;
use ringrift_wire::{
    Addresses, Candidate, Change, Grant, LockOp, NodeId, Outcome, Run, TableVersion, Ttl,
};
use std::collections::BTreeMap;

use super::Workload;
use super::cluster::{self, Cluster, fixed_ttl, invocation, lock_name, status};
use crate::env_u64;
use crate::faults::{Fault, Target};
use crate::host::{CrashKind, duration};
use crate::mutator::Mutation;
use crate::operator::Operation;
use crate::options::{LinkQuality, MS, Nanos, Options, SECOND, between, chance};
use crate::world::{Action, World};

const DEFAULT_RUNS: u64 = 10;

/// Each of the checks takes much longer than a sweep seed, so `SIM_RUNS` is divided by this.
const SWEEP_RUNS_PER_SEED: u64 = 10;

/// How many seeds a check may need to catch a mutation.
const MUTATION_RUNS: u64 = 40;

const LOCK: &str = "lock";

/// The longest that a grant to a dead waiter blocks a lock, measured on the slowest clock.
const DEAD_WAITER_DELAY: Nanos = 15 * SECOND * 101 / 100;

/// A cluster that has settled, and the parameters that were drawn for it.
struct Trial {
    cluster: Cluster,
    rng: Rng,
    rtt: Nanos,
    grace: Nanos,
    job_count: u64,
}

type Check = fn(&mut Trial) -> Result<(), String>;

/// Draws one of `ranges`, and a number within it.
fn draw(rng: &mut Rng, ranges: &[(u64, u64)]) -> u64 {
    let (low, high) = pick(rng, ranges);
    between(rng, low, high)
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Builds a table with `job_count` jobs that each have a full history.
fn job_history(world: &World, job_count: u64) -> StoredTable {
    let (voters, node) = (world.hosts[0].voters(), world.hosts[0].id);
    let version = TableVersion { term: voters.id.term, index: job_count * MAX_RUNS as u64 };
    let mut stored = StoredTable { cluster: voters.cluster, version, ..StoredTable::default() };
    for token in 0..version.index {
        let run = Run {
            token,
            node,
            attempt: token,
            invocation: invocation(token),
            started_ms: token,
            outcome: Outcome::Finished,
            exit_status: Some(0),
            duration_ms: Some(1_000),
        };
        let lock = lock_name(&format!("backup-of-database-{}", token % job_count));
        stored.table.apply(&Change::Run { lock, run });
    }
    stored
}

impl Trial {
    fn start(seed: u64, mutation: Mutation, keep_timeline: bool) -> Self {
        let mut rng = Rng::new(seed ^ 0x11fe);
        let rtt = draw(&mut rng, &[(1, 5), (5, 300), (300, 1_000), (1_000, 1_000)]) * MS;
        let grace = draw(&mut rng, &[(2, 2), (0, 60), (60, 3_000)]) * SECOND;
        let job_count = draw(&mut rng, &[(0, 0), (1, 50), (50, MAX_JOBS as u64)]);
        // These are the daemon's default timings, with an automatic or a fixed lease.
        let (shortest_lease, lease, heartbeat) = if chance(&mut rng, 750) {
            (Some(700 * MS), 10 * SECOND, 400 * MS)
        } else {
            let lease = between(&mut rng, 5, 30) * SECOND;
            (None, lease, lease / 5)
        };
        let options = Options {
            voters: between(&mut rng, 3, 5) as usize,
            observers: 4,
            voter_changes: true,
            quality: LinkQuality { delay_min: rtt * 9 / 20, ..LinkQuality::reliable(rtt / 2) },
            fsync_max: pick(&mut rng, &[MS, 20 * MS]),
            shortest_lease,
            lease,
            heartbeat,
            ..cluster::options(seed)
        };
        let mut world = World::new(options, mutation, keep_timeline);
        if job_count > 0 {
            let stored = job_history(&world, job_count);
            for host in &mut world.hosts[..world.options.voters] {
                host.disk.table.stored = stored.clone();
            }
        }
        let mut cluster = Cluster::start(world);
        cluster.run_for(5 * SECOND + 20 * rtt);
        Self { cluster, rng, rtt, grace, job_count }
    }

    fn describe(&self) -> String {
        let Options { voters, shortest_lease, lease, .. } = self.cluster.world.options;
        let lease =
            shortest_lease.map_or_else(|| format!("{:?}", duration(lease)), |_| "auto".into());
        let (rtt, grace, jobs) = (duration(self.rtt), duration(self.grace), self.job_count);
        format!("{voters} voters, lease {lease}, RTT {rtt:?}, grace {grace:?}, {jobs} jobs")
    }

    const fn observer(&self, index: usize) -> usize {
        self.cluster.world.options.voters + index
    }

    fn followers(&self) -> Vec<usize> {
        let leader = self.cluster.leader();
        (0..self.cluster.world.options.voters).filter(|&host| host != leader).collect()
    }

    /// Draws the holder's host: an observer or a follower.
    fn draw_holder(&mut self) -> usize {
        let hosts = [self.observer(0), self.followers()[0]];
        pick(&mut self.rng, &hosts)
    }

    const fn default_ttl(&self) -> Ttl {
        Ttl::Auto { grace_ms: (self.grace / MS) as u32 }
    }

    fn draw_ttl(&mut self) -> Ttl {
        let fixed = fixed_ttl(draw(&mut self.rng, &[(10, 60), (60, 3_600)]) * SECOND);
        let ttls = [self.default_ttl(), fixed];
        pick(&mut self.rng, &ttls)
    }

    /// The time within which a free lock must reach a waiter: one retransmission interval, and the
    /// round trips to find the leader, recover the table, and commit and confirm the grant.
    const fn few_seconds(&self) -> Nanos {
        3 * SECOND + 8 * self.rtt
    }

    fn run_until(&mut self, limit: Nanos, condition: impl Fn(&Workload, &World) -> bool) -> bool {
        let Cluster { world, workload } = &mut self.cluster;
        workload.run_until(world, limit, condition).is_some()
    }

    /// Acquires the lock as client 0, and runs up to a random point of its renewal interval.
    fn hold(&mut self, host: usize, ttl: Ttl) {
        self.cluster.acquire(host, LOCK, ttl, self.few_seconds());
        let length = 2 * SECOND + between(&mut self.rng, 0, 2 * SECOND);
        self.cluster.run_for(length);
    }

    /// Requests the lock, and runs until the leader has queued the request.
    fn queue(&mut self, host: usize, ttl: Ttl) -> usize {
        let client = self.cluster.request(host, LOCK, ttl);
        self.cluster.run_for(SECOND / 2 + 3 * self.rtt);
        client
    }

    /// Fails if client 0 has been told to stop, which happens when only its grace period is left.
    fn check_holder(&self, context: &str) -> Result<(), String> {
        let (left, needed) =
            (self.cluster.client(0).min_time_left, duration(self.grace) + KILL_MARGIN);
        if left > needed {
            return Ok(());
        }
        let missing: Duration = needed - left;
        Err(format!("the holder was told to stop after {context}: its TTL was {missing:.1?} short"))
    }

    /// Returns the lock's grant in the newest stored table.
    fn recorded_grant(&self) -> Option<Grant> {
        let tables = self.cluster.world.hosts.iter().map(|host| &host.disk.table.stored);
        tables.max_by_key(|stored| stored.version)?.table.grant(lock_name(LOCK))
    }
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    LeaderLosesPower,
    LeaderIsIsolated,
    LeaderCrashes,
    LeaderShutsDown,
    FollowerLosesPower,
    HoldersNodeCrashes,
}

/// After one failure that leaves a working quorum, a holder with the default TTL keeps running.
fn holder_survives_one_failure(trial: &mut Trial) -> Result<(), String> {
    let holder = trial.draw_holder();
    trial.hold(holder, trial.default_ttl());
    let failures = [
        Failure::LeaderLosesPower,
        Failure::LeaderLosesPower,
        Failure::LeaderIsIsolated,
        Failure::LeaderCrashes,
        Failure::LeaderShutsDown,
        Failure::FollowerLosesPower,
        Failure::HoldersNodeCrashes,
    ];
    let failure = pick(&mut trial.rng, &failures);
    let down = between(&mut trial.rng, 0, 5 * SECOND);
    let (leader, follower) = (trial.cluster.leader(), trial.followers()[1]);
    let cluster = &mut trial.cluster;
    match failure {
        Failure::LeaderLosesPower => cluster.power_off([leader]),
        Failure::LeaderIsIsolated => cluster.isolate(leader),
        Failure::LeaderCrashes => cluster.stop_for([leader], CrashKind::Killed, down),
        Failure::LeaderShutsDown => {
            let stop = Fault::Stop { target: Target::Host(leader), down };
            cluster.world.schedule_at(cluster.world.now, Action::Fault(stop));
        }
        Failure::FollowerLosesPower => cluster.power_off([follower]),
        Failure::HoldersNodeCrashes => cluster.stop_for([holder], CrashKind::Killed, down),
    }
    let failed_at = cluster.world.now;
    let is_over = |workload: &Workload, _: &World| {
        let client = &workload.clients[0];
        client.token().is_none() || client.last_renewal.0 > failed_at + 10 * SECOND
    };
    let has_recovered = trial.run_until(120 * SECOND, is_over);
    trial.check_holder(&format!("{failure:?}"))?;
    has_recovered.then_some(()).ok_or_else(|| format!("no renewal after {failure:?}"))
}

/// Losing one other machine, even the leader's, does not interrupt a virtual IP.
fn address_survives_one_failure(trial: &mut Trial) -> Result<(), String> {
    let host = trial.draw_holder();
    let client = trial.cluster.request(host, LOCK, trial.default_ttl());
    let addresses = Addresses::new(&[[10, 0, 0, 100].into()]).expect("one address is allowed");
    trial.cluster.workload.clients[client].candidate =
        Some(Candidate { addresses, ..Candidate::default() });
    let delay = trial.few_seconds() + between(&mut trial.rng, 0, 2 * SECOND);
    trial.cluster.run_for(delay);
    let (leader, follower) = (trial.cluster.leader(), trial.followers()[1]);
    let victim = pick(&mut trial.rng, &[leader, leader, leader, follower]);
    trial.cluster.power_off([victim]);
    let failed_at = trial.cluster.world.now;
    trial.run_until(120 * SECOND, |workload, _| {
        let client = &workload.clients[client];
        client.token().is_none() || client.last_renewal.0 > failed_at + 40 * SECOND
    });
    let client = trial.cluster.client(client);
    if client.token().is_some() && client.min_time_left > ADDRESS_MARGIN {
        return Ok(());
    }
    let role = if victim == leader { "the leader" } else { "a follower" };
    Err(format!("the address expired after losing {role}: {:.1?} left", client.min_time_left))
}

/// A service without an address survives the loss of the leader, and reaches its standby within a
/// short TTL of losing its holder.
fn addressless_service_fails_over(trial: &mut Trial) -> Result<(), String> {
    let mut candidate = Candidate::default();
    candidate.marks.short_ttl = true;
    let [holder, standby] = [0, 1].map(|index| {
        let client = trial.cluster.request(trial.observer(index), LOCK, trial.default_ttl());
        trial.cluster.workload.clients[client].candidate = Some(candidate);
        trial.cluster.run_for(trial.few_seconds());
        client
    });
    trial.cluster.power_off([trial.cluster.leader()]);
    trial.cluster.run_for(60 * SECOND);
    if trial.cluster.client(holder).token().is_none() {
        return Err("the service moved after losing the leader".to_owned());
    }
    let lease = status(&trial.cluster.world, trial.cluster.leader()).election.lease_length;
    // The TTL covers the lease and ten round trips, plus drift and a renewal interval.
    let limit = (lease.as_nanos() as Nanos + 10 * trial.rtt) * 11 / 10 + trial.few_seconds();
    trial.cluster.power_off([trial.observer(0)]);
    if trial.run_until(limit, |workload, _| workload.clients[standby].token().is_some()) {
        return Ok(());
    }
    Err(format!("the standby has no lock after {:.1?}", duration(limit)))
}

/// A free lock reaches a live, connected waiter within a few seconds. Each dead waiter ahead of it
/// adds at most 15 s, counted from its grant or from the latest election.
fn free_lock_reaches_live_waiter(trial: &mut Trial) -> Result<(), String> {
    let ttl = trial.draw_ttl();
    trial.hold(trial.observer(0), ttl);
    let dead: Vec<usize> =
        (0..trial.rng.below(3)).map(|index| trial.observer(2 + index as usize)).collect();
    for &host in &dead {
        trial.queue(host, ttl);
    }
    let waiter = trial.queue(trial.observer(1), ttl);
    // The faults begin just before the release, so the leader still believes its waiters alive.
    let outage = draw(&mut trial.rng, &[(0, 0), (1, 20_000)]) * MS;
    let reconnect_at = trial.cluster.world.now + outage;
    trial.cluster.power_off(dead.iter().copied());
    if outage > 0 {
        trial.cluster.isolate(trial.observer(1));
    }
    trial.cluster.release(0);
    let mut failover_at = chance(&mut trial.rng, 500)
        .then(|| trial.cluster.world.now + between(&mut trial.rng, 0, 10 * SECOND));

    let dead_ids: Vec<NodeId> =
        dead.iter().map(|&host| trial.cluster.world.hosts[host].id).collect();
    // The token of the first grant to each dead waiter, and when it was recorded.
    let mut dead_grants = BTreeMap::new();
    let mut elected_at = 0;
    let mut available_at = trial.cluster.world.now;
    let mut is_connected = outage == 0;
    while trial.cluster.client(waiter).token().is_none() {
        trial.cluster.run_for(10 * MS);
        let now = trial.cluster.world.now;
        if !is_connected && now >= reconnect_at {
            trial.cluster.reconnect();
            is_connected = true;
        }
        if failover_at.take_if(|at| now >= *at).is_some() {
            trial.cluster.power_off([trial.cluster.leader()]);
        }
        if trial.cluster.world.leader().is_none() {
            elected_at = now;
        }
        available_at = available_at.max(if is_connected { elected_at } else { now });
        if let Some(grant) = trial.recorded_grant().filter(|grant| dead_ids.contains(&grant.node)) {
            let (token, granted_at) = *dead_grants.entry(grant.node).or_insert((grant.token, now));
            if token != grant.token {
                return Err(format!(
                    "the dead waiter on {} was granted the lock twice",
                    grant.node
                ));
            }
            available_at =
                available_at.max(now.min(granted_at.max(elected_at) + DEAD_WAITER_DELAY));
        }
        if now > available_at + trial.few_seconds() || now > reconnect_at + 300 * SECOND {
            return Err(format!(
                "a live waiter has no lock {:.1?} after it was due, with {ttl:?}, {} dead waiters, an outage of \
                 {:?} and {} failover",
                duration(now - available_at),
                dead.len(),
                duration(outage),
                if elected_at > 0 { "a" } else { "no" },
            ));
        }
    }
    Ok(())
}

/// Neither a drain nor `locks move` stops a holder for a waiter that the leader suspects or knows
/// to be dead. Both do for a live one.
fn lock_moves_only_to_live_waiter(trial: &mut Trial) -> Result<(), String> {
    let (ttl, holder) = (trial.draw_ttl(), trial.draw_holder());
    let (dead, live) = (trial.observer(1), trial.observer(2));
    trial.hold(holder, ttl);
    trial.queue(dead, ttl);
    trial.cluster.power_off([dead]);
    let (leader, dead_id) = (trial.cluster.leader(), trial.cluster.world.hosts[dead].id);
    let belief = pick(&mut trial.rng, &[Health::Suspect, Health::Dead]);
    let is_noticed = |world: &World| {
        let health = status(world, leader).member(dead_id).map(|member| member.health);
        health == Some(belief) || health == Some(Health::Dead)
    };
    let deadline = trial.cluster.world.now + 90 * SECOND;
    while !is_noticed(&trial.cluster.world) {
        assert!(trial.cluster.world.now < deadline, "the leader should notice a dead node");
        trial.cluster.run_for(SECOND / 4);
    }
    let drains = chance(&mut trial.rng, 500);
    let command = if drains { "a drain" } else { "a move" };
    let is_moved_to = |trial: &mut Trial, host: usize| {
        if drains {
            trial.cluster.operate(holder, Operation::Drain);
        } else {
            let to = trial.cluster.world.hosts[host].id;
            trial.cluster.operate_on_lock(lock_name(LOCK), LockOp::Handover { to });
        }
        trial.run_until(trial.few_seconds(), |workload, _| workload.clients[0].was_asked_to_yield)
    };
    if is_moved_to(trial, dead) {
        return Err(format!("{command} stopped the holder for a waiter that is {belief:?}"));
    }
    trial.queue(live, ttl);
    if !is_moved_to(trial, live) {
        return Err(format!("{command} did not move the lock to a live waiter"));
    }
    Ok(())
}

/// The state of the voter that a transfer would choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Successor {
    CaughtUp,
    /// It has just become a voter, and is still fetching the table.
    JustAdded,
    DiskFull,
}

/// A planned transfer completes, only to a voter that has caught up and can write, and without
/// stopping a holder.
fn transfer_completes_to_current_voter(trial: &mut Trial) -> Result<(), String> {
    trial.hold(trial.observer(0), trial.default_ttl());
    let leader = trial.cluster.leader();
    let states =
        [Successor::CaughtUp, Successor::CaughtUp, Successor::JustAdded, Successor::DiskFull];
    let state = pick(&mut trial.rng, &states);
    let (follower, standby) = (trial.followers()[0], trial.observer(1));
    let target = if state == Successor::JustAdded { standby } else { follower };
    let [old, new] = [leader, standby].map(|host| trial.cluster.world.hosts[host].id);
    let mut operations = vec![(leader, Operation::Transfer(target))];
    if state == Successor::JustAdded {
        let reply = trial.cluster.operate(leader, Operation::Voters(VoterChange::Add(new)));
        if !matches!(reply, Reply::Done { .. }) {
            return Err(format!("adding a voter failed: {reply:?}"));
        }
    } else {
        operations.extend([
            (leader, Operation::StepDown),
            (leader, Operation::Drain),
            (follower, Operation::Trigger),
            (leader, Operation::Voters(VoterChange::Replace { old, new })),
        ]);
    }
    if state == Successor::DiskFull {
        trial.cluster.world.hosts[target].disk.table.is_full = true;
        trial.cluster.acquire(trial.observer(2), "other", trial.default_ttl(), trial.few_seconds());
        trial.cluster.run_for(trial.few_seconds());
    }
    let (host, operation) = pick(&mut trial.rng, &operations);
    let context = format!("{operation:?} with a successor that is {state:?}");
    let committed = trial.cluster.stored_table(leader).version;
    // A snapshot of a full table takes about a hundred round trips.
    let deadline = trial.cluster.world.now + 10 * SECOND + 150 * trial.rtt;
    let successor = loop {
        trial.cluster.world.last_reply = None;
        trial.cluster.world.operate(host, operation);
        // A replacement is confirmed before the leader hands over.
        let is_change = matches!(operation, Operation::Voters(_));
        trial.run_until(60 * SECOND, |_, world| {
            world.leader().is_some_and(|next| next != leader)
                || (world.last_reply.is_some() && !is_change)
        });
        let reply = &trial.cluster.world.last_reply;
        let is_refused = matches!(reply, Some(Reply::Refused(_)));
        match (trial.cluster.world.leader(), state) {
            (Some(next), _) if next != leader => break next,
            (Some(_), Successor::JustAdded) if is_refused && trial.cluster.world.now < deadline => {
            }
            (Some(_), Successor::DiskFull)
                if is_refused && operation == Operation::Transfer(target) =>
            {
                return trial.check_holder(&context);
            }
            _ => return Err(format!("{context} did not complete: {reply:?}")),
        }
    };
    let disk = &trial.cluster.world.hosts[successor].disk.table;
    if disk.is_full || disk.stored.version < committed {
        return Err(format!("{context} chose a voter that lacks the table or cannot write it"));
    }
    if operation == Operation::Transfer(target) && successor != target {
        return Err(format!("{context} elected host {successor}"));
    }
    trial.cluster.run_for(trial.few_seconds() + 4 * trial.rtt);
    let reply = &trial.cluster.world.last_reply;
    if !matches!(reply, Some(Reply::Done { leader: Some(_), .. })) {
        return Err(format!("{context} succeeded, but the reply was {reply:?}"));
    }
    if matches!(operation, Operation::Voters(_))
        && !trial.run_until(30 * SECOND, |_, world| !world.hosts[successor].voters().contains(old))
    {
        return Err(format!("{context} did not remove the previous leader"));
    }
    trial.check_holder(&context)
}

fn run_seed(
    check: Check,
    seed: u64,
    mutation: Mutation,
    prints_timeline: bool,
) -> Result<(), String> {
    let mut trial = Trial::start(seed, mutation, prints_timeline);
    let result = check(&mut trial);
    trial.cluster.world.timeline.lines().iter().for_each(|line| println!("{line}"));
    assert_eq!(trial.cluster.world.violation, None, "LOCKS_SEED={seed:#x}");
    result.map_err(|error| format!("LOCKS_SEED={seed:#x} ({}): {error}", trial.describe()))
}

fn assert_holds(check: Check) {
    let single_seed = env_u64("LOCKS_SEED");
    let first = env_u64("SIM_FIRST").unwrap_or(1);
    let runs = env_u64("SIM_RUNS").map_or(DEFAULT_RUNS, |runs| runs.div_ceil(SWEEP_RUNS_PER_SEED));
    let seeds = single_seed.map_or(first..first + runs, |seed| seed..seed + 1);
    let failures: Vec<String> = seeds
        .filter_map(|seed| {
            std::panic::catch_unwind(|| {
                run_seed(check, seed, Mutation::None, single_seed.is_some())
            })
            .unwrap_or_else(|_| Err(format!("LOCKS_SEED={seed:#x} panicked")))
            .err()
        })
        .collect();
    assert!(failures.is_empty(), "{} seeds failed: {failures:#?}", failures.len());
}

/// Shows that `check` can fail: some seed must report `expected`, and pass without the mutation.
fn assert_catches(check: Check, mutation: Mutation, expected: &str) {
    let is_caught = |&seed: &u64| {
        run_seed(check, seed, mutation, false).is_err_and(|error| error.contains(expected))
    };
    let seed = (1..=MUTATION_RUNS).find(is_caught).expect("the check should catch the mutation");
    assert_eq!(run_seed(check, seed, Mutation::None, false), Ok(()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn default_holder_survives_one_failure() {
    assert_holds(holder_survives_one_failure);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn default_address_survives_one_failure() {
    assert_holds(address_survives_one_failure);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn service_without_an_address_fails_over() {
    assert_holds(addressless_service_fails_over);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn free_lock_reaches_a_live_waiter() {
    assert_holds(free_lock_reaches_live_waiter);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn lock_moves_only_to_a_live_waiter() {
    assert_holds(lock_moves_only_to_live_waiter);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn planned_transfer_completes_to_a_current_voter() {
    assert_holds(transfer_completes_to_current_voter);
}

#[test]
fn transfer_regressions() {
    // The release overtakes `TimeoutNow`; a replaced leader hands over before it has replied.
    for seed in [0x108, 0xf0] {
        let result = run_seed(transfer_completes_to_current_voter, seed, Mutation::None, false);
        assert_eq!(result, Ok(()));
    }
}

#[test]
fn mutation_ttl_ignores_drift() {
    assert_catches(holder_survives_one_failure, Mutation::TtlIgnoresDrift, "told to stop");
}

#[test]
fn mutation_queued_request_sent_once() {
    assert_catches(free_lock_reaches_live_waiter, Mutation::QueuedRequestSentOnce, "has no lock");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_yields_to_any_waiter() {
    assert_catches(
        lock_moves_only_to_live_waiter,
        Mutation::YieldsToAnyWaiter,
        "stopped the holder",
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_fixed_ready_timeout() {
    assert_catches(
        transfer_completes_to_current_voter,
        Mutation::FixedReadyTimeout,
        "did not complete",
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn mutation_hides_failed_table_writes() {
    assert_catches(
        transfer_completes_to_current_voter,
        Mutation::HidesFailedTableWrites,
        "cannot write",
    );
}
