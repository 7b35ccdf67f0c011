//! Finds the installed services that are stopped on every machine.
//!
//! The lock table knows a lock only through its clients, so such a service would just disappear.

use core::time::Duration;
use ringrift_client::api::summary::{Affected, StoppedService};
use ringrift_proto::node::status::{LockTableStatus, Status};
use ringrift_proto::time::Instant;
use ringrift_wire::{LockName, NodeId};
use std::collections::BTreeMap;

use super::compile::{Condition, STALL_AFTER};
use super::services::add;

/// Long enough for a restart of the unit, and for its clients to find a new leader.
pub(super) const STOPPED_AFTER: Duration = Duration::from_secs(30);

/// Records since when each enabled lock has had no client.
#[derive(Debug, Default)]
pub(super) struct StoppedTracker(BTreeMap<LockName, Condition>);

impl StoppedTracker {
    /// `enabled` yields each voter with the locks of its enabled units.
    pub(super) fn summarize<'a>(
        &mut self,
        now: Instant,
        status: &Status,
        table: &LockTableStatus,
        enabled: impl Iterator<Item = (NodeId, &'a [String])>,
    ) -> Affected<StoppedService> {
        let mut unused: BTreeMap<LockName, Vec<NodeId>> = BTreeMap::new();
        for (voter, locks) in enabled {
            for lock in locks.iter().filter_map(|lock| lock.parse().ok()) {
                unused.entry(lock).or_default().push(voter);
            }
        }
        let held = status.locks.iter().map(|held| held.lock);
        for lock in held.chain(table.services.iter().map(|service| service.lock)) {
            unused.remove(&lock);
        }

        // The status omits the waiters of a plain lock that has no holder. They have to wait only
        // while no lock is granted, which is reported as a problem of its own.
        let is_blocked = table.quarantined_until.is_some_and(|until| now < until)
            || status
                .commit_stall
                .as_ref()
                .is_some_and(|stall| now.since(stall.since) >= STALL_AFTER);
        if is_blocked {
            unused.clear();
        }

        self.0.retain(|lock, _| unused.contains_key(lock));
        let mut stopped = Affected::default();
        for (lock, mut voters) in unused {
            if self.0.entry(lock).or_default().update(now, true, STOPPED_AFTER).is_some() {
                voters.sort_unstable();
                let enabled_on = voters.iter().map(ToString::to_string).collect();
                add(&mut stopped, || StoppedService { lock: lock.to_string(), enabled_on });
            }
        }
        stopped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, NOW};

    #[test]
    fn enabled_lock_without_clients_is_stopped_after_30_seconds() {
        let (status, mut tracker) = (fixtures::leader(), StoppedTracker::default());
        let mut table = LockTableStatus::default();
        let mut count = |seconds, table: &LockTableStatus, locks: &[&str]| {
            let locks: Vec<String> = locks.iter().map(|&lock| lock.to_owned()).collect();
            let enabled = [(status.node, &locks[..])].into_iter();
            tracker.summarize(NOW + Duration::from_secs(seconds), &status, table, enabled).count
        };
        assert_eq!([0, 29, 30].map(|at| count(at, &table, &["web"])), [0, 0, 1]);
        assert_eq!(count(31, &table, &[]), 0, "its unit has been disabled");
        table.quarantined_until = Some(NOW + Duration::from_secs(100));
        assert_eq!([32, 99, 100, 130].map(|at| count(at, &table, &["web"])), [0, 0, 0, 1]);
    }
}
