//! Lock holders and jobs running against complete nodes. Every test checks that holders never
//! overlap, that a new leader waits for every holder's deadline, that fencing tokens increase, and that a job is not granted again once its completion
//! is confirmed.

pub(crate) mod client;
pub(crate) mod cluster;
mod congestion;
mod draining;
pub(crate) mod failover;
mod lasting_faults;
mod liveness;
mod random;
mod recovery;
mod scenarios;

use ringrift_wire::{LockName, Outcome};
use std::collections::BTreeMap;

use crate::checkers::Violation;
use crate::options::{MS, Nanos};
use crate::world::World;
use client::{Client, Phase};

/// How often clients poll for replies and check their deadlines.
const STEP: Nanos = 10 * MS;

/// One scheduled run of a job: its name and due time.
type JobRun = (LockName, u64);

/// The clients of a simulation and their history.
#[derive(Default)]
struct Workload {
    clients: Vec<Client>,
    /// The token of each lock's latest holder.
    tokens: BTreeMap<LockName, u64>,
    /// For each run whose completion was confirmed, the highest token recorded at that point.
    confirmed: BTreeMap<JobRun, u64>,
    /// How often each run has been started.
    starts: BTreeMap<JobRun, u32>,
    acquisitions: u64,
    /// The last leader whose inherited grants were checked, and its term.
    checked_leader: Option<(usize, Option<u64>)>,
}

impl Workload {
    /// Adds a client, and returns its index.
    fn add(&mut self, client: Client) -> usize {
        self.clients.push(client);
        self.clients.len() - 1
    }

    fn step(&mut self, world: &mut World) {
        world.run_for(STEP);
        self.clients.iter_mut().for_each(|client| client.advance(world));
        let (at, result) = (world.now, self.check_new_leader(world));
        world.check(result.map_err(|detail| Violation { at, rule: "locks", detail }));
        for index in 0..self.clients.len() {
            let before = self.clients[index].phase;
            self.clients[index].poll(world);
            let result = match (before, self.clients[index].phase) {
                (Phase::Waiting, Phase::Working { token, .. }) => self.on_start(index, token),
                (Phase::Releasing(_), Phase::Released(Outcome::Finished)) => {
                    self.on_confirmed(world, index);
                    Ok(())
                }
                _ => Ok(()),
            };
            let at = world.now;
            world.check(result.map_err(|detail| Violation { at, rule: "locks", detail }));
        }
    }

    /// Checks that a new leader is not due to expire a grant too soon. That would show as an overlap
    /// only if the holder also stayed out of touch until then.
    fn check_new_leader(&mut self, world: &World) -> Result<(), String> {
        let Some(host) = world.leader() else { return Ok(()) };
        let Some(process) = &world.hosts[host].process else { return Ok(()) };
        let leader = Some((host, process.node.core().leading_term()));
        if leader == self.checked_leader {
            return Ok(());
        }
        let status = cluster::status(world, host);
        if status.lock_table.is_some() {
            self.checked_leader = leader;
        }
        for held in &status.locks {
            let holder =
                self.clients.iter().find(|client| client.token() == Some(held.grant.token));
            let expires = world.hosts[host].clock.real(held.expires);
            // The table may be outdated while it is flagged, but then nothing is granted.
            let is_flagged = status
                .lock_table
                .as_ref()
                .is_some_and(|table| table.quarantined_until.or(table.settling_until).is_some());
            if !is_flagged && holder.and_then(|holder| holder.deadline(world)) > Some(expires) {
                return Err(format!(
                    "host {host} expires {held:?} before the deadline of {holder:?}"
                ));
            }
        }
        Ok(())
    }

    fn on_start(&mut self, index: usize, token: u64) -> Result<(), String> {
        let client = &self.clients[index];
        self.acquisitions += 1;
        let mut holders = self
            .clients
            .iter()
            .filter(|other| other.lock == client.lock && other.token().is_some());
        if let Some(other) = holders.find(|other| !core::ptr::eq(*other, client)) {
            return Err(format!("{client:?} overlaps {other:?}"));
        }
        if let Some(earlier) =
            self.tokens.insert(client.lock, token).filter(|&earlier| earlier >= token)
        {
            return Err(format!("{client:?} was granted after token {earlier}"));
        }
        let Some(job) = client.job else { return Ok(()) };
        let job_run = (client.lock, job.due_ms);
        let starts = self.starts.entry(job_run).or_default();
        *starts += 1;
        if self.confirmed.get(&job_run).is_some_and(|&recorded| token > recorded) {
            return Err(format!("{client:?} repeats a job that has finished"));
        }
        if !job.retry && *starts > 1 {
            return Err(format!("{client:?} repeats a job that must not be retried"));
        }
        Ok(())
    }

    /// Records that a job's completion was confirmed. A report that arrives after the lock has
    /// expired cannot undo a grant made in the meantime, so only grants with a higher token than
    /// any recorded now count as repeats.
    fn on_confirmed(&mut self, world: &World, index: usize) {
        let Client { lock, job: Some(job), .. } = self.clients[index] else { return };
        let grants = world.hosts.iter().filter_map(|host| host.disk.table.stored.table.grant(lock));
        let recorded = grants.map(|grant| grant.token).max().unwrap_or(0);
        self.confirmed.entry((lock, job.due_ms)).or_insert(recorded);
    }

    fn run_for(&mut self, world: &mut World, length: Nanos) {
        self.run_until(world, length, |_, _| false);
    }

    /// Runs until `condition` holds, and returns how long that took; `None` if `limit` passes
    /// first.
    fn run_until(
        &mut self,
        world: &mut World,
        limit: Nanos,
        condition: impl Fn(&Self, &World) -> bool,
    ) -> Option<Nanos> {
        let started_at = world.now;
        while !condition(self, world) {
            if world.now >= started_at + limit || world.violation.is_some() {
                return None;
            }
            self.step(world);
        }
        Some(world.now - started_at)
    }
}
