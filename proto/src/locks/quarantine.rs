//! The cause of a quarantine, and its early end once the missing tables have been read (rule 4 of
//! [`crate::locks`]).

use core::fmt;
use ringrift_wire::{
    Grant, LockName, NodeId, ReplicaHealth, ReplicaStatus, Run, TableSync, Transfer,
};
use std::collections::BTreeSet;

use super::fetch::Fetch;
use super::replica::{Replica, StoredTable};
use super::table::Table;
use crate::time::Instant;

/// Why locks are quarantined.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QuarantineCause {
    /// A rescue replaced the voters.
    Rescue,
    /// An earlier leader began the quarantine.
    Inherited,
    /// Fewer than a majority of the tables were intact at the election.
    LostTables {
        /// The voters whose table was missing or damaged.
        damaged: Vec<NodeId>,
        /// The voters whose table this leader has not read yet.
        unread: Vec<NodeId>,
    },
}

impl fmt::Display for QuarantineCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[NodeId]| ids.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ");
        match self {
            Self::Rescue => f.write_str("a rescue replaced voters that may have recorded grants"),
            Self::Inherited => f.write_str(
                "an earlier leader began the quarantine, after a rescue or the loss of lock tables",
            ),
            Self::LostTables { damaged, unread } => {
                write!(f, "the lock table was missing or damaged on {}", list(damaged))?;
                if !unread.is_empty() {
                    write!(
                        f,
                        ", and has not been read from {0} yet. Start {0} first: the quarantine ends \
                         by itself if a majority of the tables is intact",
                        list(unread)
                    )?;
                }
                Ok(())
            }
        }
    }
}

/// What the tables of late voters have recorded, and the recovered table had not.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MissedChanges {
    pub(super) grants: Vec<(LockName, Grant)>,
    pub(super) runs: Vec<(LockName, Run)>,
    /// Whether a majority of intact tables has now been read, so that nothing else can be missing.
    pub(super) is_complete: bool,
}

/// Continues a recovery that had to go ahead without a majority of intact tables. It reads the
/// table of each remaining voter before replication overwrites it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LateRecovery {
    /// The table that this leadership began with.
    recovered: Table,
    /// The newest table that has been read. It contains whatever an older one had committed.
    newest: Replica,
    /// The voters of the election whose tables have not been read, by node ID and store ID.
    unread: BTreeSet<(NodeId, u64)>,
    damaged: Vec<NodeId>,
    /// How many more intact tables make a majority of the voters of the election.
    intact_needed: usize,
    fetch: Fetch,
}

impl LateRecovery {
    /// Starts from `replica`, which this leader must not have changed yet.
    pub(super) fn new(
        replica: &Replica,
        unread: BTreeSet<(NodeId, u64)>,
        damaged: Vec<NodeId>,
        intact_needed: usize,
    ) -> Self {
        let table = replica.table().clone();
        Self {
            recovered: table.clone(),
            newest: Replica::new(StoredTable {
                version: replica.version(),
                table,
                ..StoredTable::default()
            }),
            unread,
            damaged,
            intact_needed,
            fetch: Fetch::default(),
        }
    }

    /// Returns whether a voter's table must not be overwritten yet.
    pub(super) fn is_unread(&self, voter: (NodeId, u64)) -> bool {
        self.unread.contains(&voter)
    }

    pub(super) fn cause(&self) -> QuarantineCause {
        if self.newest.table().flags().quarantined {
            return QuarantineCause::Inherited;
        }
        let unread = self.unread.iter().map(|&(id, _)| id).collect();
        QuarantineCause::LostTables { damaged: self.damaged.clone(), unread }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.fetch.next_deadline()
    }

    /// Ends a fetch that has timed out, and returns its source.
    pub(super) fn take_stalled(&mut self, now: Instant) -> Option<NodeId> {
        self.fetch.take_stalled(now)
    }

    pub(super) fn on_transfer(&mut self, now: Instant, max_term: u64, transfer: &Transfer) {
        self.fetch.on_transfer(now, max_term, transfer, &mut self.newest);
    }

    /// Returns a request for an unread table that is newer than all that were read, if one is due.
    pub(super) fn poll_fetch(
        &mut self,
        now: Instant,
        term: u64,
        statuses: &[(NodeId, ReplicaStatus)],
    ) -> Option<(NodeId, TableSync)> {
        let source = statuses.iter().find(|&&(id, status)| {
            self.is_unread((id, status.store)) && status.position.version > self.newest.version()
        });
        let Some(&(source, _)) = source else {
            self.fetch.finish();
            return None;
        };
        Some((source, self.fetch.poll(now, term, source, &self.newest)?))
    }

    /// Counts the tables that need no further fetch as read. If there are any, returns what has to
    /// be merged before they are overwritten.
    pub(super) fn take_missed(
        &mut self,
        statuses: &[(NodeId, ReplicaStatus)],
    ) -> Option<MissedChanges> {
        let unread_before = self.unread.len();
        for &(id, status) in statuses {
            // This table has yet to be fetched.
            if status.position.version > self.newest.version() {
                continue;
            }
            let was_unread = self.unread.remove(&(id, status.store));
            if !was_unread {
                continue;
            }

            match status.health {
                ReplicaHealth::Intact => self.intact_needed = self.intact_needed.saturating_sub(1),
                ReplicaHealth::Lost => self.damaged.push(id),
                ReplicaHealth::Stale | ReplicaHealth::Rescued => {}
            }
        }

        (self.unread.len() < unread_before).then(|| self.missed())
    }

    /// Returns whether this leader began with `grant`, and so has already given it its full TTL.
    fn is_recovered(&self, lock: LockName, grant: &Grant) -> bool {
        let Some(known) = self.recovered.grant(lock) else { return false };
        known.token == grant.token && known.bound_ms >= grant.bound_ms
    }

    fn missed(&self) -> MissedChanges {
        let newest = self.newest.table();
        let grants = newest.grants().filter(|&(lock, grant)| !self.is_recovered(lock, grant));

        let mut runs = Vec::new();
        for (key, job) in newest.jobs().iter() {
            let known = self.recovered.jobs().get(key).map_or(&[][..], |job| &job.runs);
            let missed = job.runs.iter().filter(|run| !known.contains(run));
            runs.extend(missed.map(|&run| (key.lock, run)));
        }

        MissedChanges {
            grants: grants.map(|(lock, &grant)| (lock, grant)).collect(),
            runs,
            // A leader that quarantined its table may have overwritten the only record of a grant,
            // and the replicas that it repaired call themselves intact.
            is_complete: self.intact_needed == 0 && !newest.flags().quarantined,
        }
    }
}
