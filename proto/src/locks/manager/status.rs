//! Reports the state of locks, to requesters and to operators.

use ringrift_wire::{LockName, LockResult};
use std::collections::BTreeSet;

use super::LockManager;
use super::lease::Lease;
use crate::locks::io::{CandidateStatus, LeaderContext, LockStatus, ServiceStatus};
use crate::locks::placement::Standing;
use crate::locks::table::Table;
use crate::locks::ttl::recorded_ttl;
use crate::locks::waiters::Request;
use crate::locks::{millis, millis_u64, placement};
use crate::time::Instant;

impl LockManager {
    /// Returns when the settling period ends, if it is in force.
    #[must_use]
    pub fn settling_until(&self, table: &Table) -> Option<Instant> {
        table.flags().settling.then_some(self.settling_until)
    }

    /// Returns when the quarantine ends, if it is in force.
    #[must_use]
    pub fn quarantined_until(&self, table: &Table) -> Option<Instant> {
        table.flags().quarantined.then_some(self.quarantined_until)
    }

    /// Returns the locks that are held, sorted by name. The caller fills in `holder_removed`.
    pub fn held<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = LockStatus> + 'a {
        table.grants().filter_map(|(lock, &grant)| {
            let Lease { since, renewed_at, expires, ttl, is_done: job_finished, .. } =
                *self.leases.get(&lock)?;
            let waiting = self.waiters.acquirers(lock).map(|waiter| waiter.from.node).collect();
            Some(LockStatus {
                lock,
                grant,
                ttl: ttl.unwrap_or_else(|| recorded_ttl(&grant)),
                since,
                renewed_at,
                expires,
                job_finished,
                holder_removed: false,
                waiting,
            })
        })
    }

    /// Returns the locks that a candidate holds or waits for, sorted by name.
    #[must_use]
    pub fn services(&self, now: Instant, table: &Table) -> Vec<ServiceStatus> {
        let mut locks: BTreeSet<LockName> = self.service_holders.keys().copied().collect();
        for lock in self.waiters.locks() {
            if self.waiters.acquirers(lock).any(|waiter| waiter.from.candidate.is_some()) {
                locks.insert(lock);
            }
        }
        locks.into_iter().map(|lock| self.service(now, table, lock)).collect()
    }

    /// Returns the locks whose program keeps failing on every machine that runs it, sorted by name.
    #[must_use]
    pub fn crash_loops(&self, now: Instant, table: &Table) -> Vec<LockName> {
        let mut failing =
            self.tenures.failing_nodes(now, |lock| Some(self.leases.get(&lock)?.since));
        failing.retain(|&lock, nodes| {
            if table.grant(lock).is_some_and(|grant| !nodes.contains(&grant.node)) {
                return false;
            }
            self.waiters.acquirers(lock).all(|waiter| {
                nodes.contains(&waiter.from.node)
                    || !self.tenures.gets_a_turn(lock, Standing::of(waiter))
            })
        });
        failing.into_keys().collect()
    }

    fn service(&self, now: Instant, table: &Table, lock: LockName) -> ServiceStatus {
        let holder = table.grant(lock).map(|grant| grant.node);
        let mut service = ServiceStatus {
            lock,
            holder,
            candidates: Vec::new(),
            ttl: None,
            ttl_cause: None,
            completed_at: self.tenures.completed_at(lock),
        };

        if let Some((request, duration)) = self.service_holders.get(&lock) {
            service
                .candidates
                .push(CandidateStatus { is_holder: true, ..candidate_status(now, request) });
            service.ttl = Some(duration.length);
            service.ttl_cause = duration.cause;
        }

        for waiter in self.waiters.acquirers(lock) {
            service.candidates.push(candidate_status(now, waiter));
        }
        service
    }

    /// Returns the state of a lock: held, free, or blocked because its holder may be unknown.
    pub(super) fn lock_state(
        &self,
        cx: LeaderContext,
        table: &Table,
        lock: LockName,
    ) -> LockResult {
        if let Some((grant, lease)) = table.grant(lock).zip(self.leases.get(&lock)) {
            let since_ms = millis_u64(cx.now.since(lease.since));
            LockResult::Held {
                by: grant.node,
                token: grant.token,
                since_ms,
                left_ms: millis(cx.now.until(lease.expires)),
            }
        } else {
            self.grant_obstacle(cx, table).unwrap_or(LockResult::Free)
        }
    }

    /// Returns the quarantine or the settling period, if one is in force.
    pub(super) fn grant_obstacle(&self, cx: LeaderContext, table: &Table) -> Option<LockResult> {
        if let Some(until) = self.quarantined_until(table) {
            return Some(LockResult::Quarantined { for_ms: millis(cx.now.until(until)) });
        }
        let until = self.settling_until(table)?;
        Some(LockResult::Unsettled { for_ms: millis(cx.now.until(until)) })
    }

    /// Returns the response to a requester whose token does not hold the lock.
    pub(super) fn held_or_free(
        &self,
        cx: LeaderContext,
        table: &Table,
        lock: LockName,
    ) -> LockResult {
        let state = self.lock_state(cx, table, lock);
        if matches!(state, LockResult::Held { .. }) { state } else { LockResult::Free }
    }
}

fn candidate_status(now: Instant, request: &Request) -> CandidateStatus {
    let standing = Standing::of(request);
    CandidateStatus {
        node: request.from.node,
        is_holder: false,
        is_drained: standing.fitness.is_drained,
        is_settled: placement::is_settled(now, request),
        rank: standing.rank,
        candidate: request.from.candidate.unwrap_or_default(),
    }
}
