//! The leader's side of replication: recovers the table after an election, keeps the other replicas
//! up to date, and tracks what is committed.
//!
//! Rule numbers refer to the list in [`crate::locks`].

use core::time::Duration;
use ringrift_wire::{
    Change, NodeId, ReplicaHealth, ReplicaStatus, TableFlags, TableSync, TableVersion, Transfer,
    Voter, VoterSet, VoterSetId,
};
use std::collections::BTreeMap;

use super::fetch::{Fetch, INITIAL_RETRY_DELAY, Retry};
use super::quarantine::{LateRecovery, MissedChanges, QuarantineCause};
use super::replica::Replica;
use crate::time::Instant;

/// After this many unacknowledged windows of changes, a voter is sent only status queries until it
/// responds.
const MAX_UNANSWERED: u32 = 3;

/// How long recovery waits for more voters, whose replicas might make the settling period
/// unnecessary. This is short because renewals are blocked meanwhile, and the shortest TTL is only
/// two seconds.
const WAIT_TO_AVOID_SETTLING: Duration = Duration::from_millis(100);
/// How long recovery waits for more voters if their replicas might make the quarantine unnecessary.
const WAIT_TO_AVOID_QUARANTINE: Duration = Duration::from_secs(3);

/// The current voters, and the leader among them.
#[derive(Clone, Copy, Debug)]
pub struct Quorum<'a> {
    pub me: NodeId,
    pub voters: &'a VoterSet,
}

/// What the leader knows about the replica of another voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Progress {
    /// The voter's latest status, and the nonce of the process that sent it.
    status: Option<(ReplicaStatus, u64)>,
    /// The highest index of this leadership that the voter has stored.
    match_index: u64,
    retry: Retry,
}

impl Progress {
    /// Returns whether the voter has an intact table of version `head` on disk.
    fn has_stored(&self, head: TableVersion) -> bool {
        self.status.is_some_and(|(status, _)| !is_behind(&status, head) && status.durable >= head)
    }

    /// Returns the changes or the query that are due to be sent to the voter.
    fn poll(&mut self, now: Instant, term: u64, replica: &mut Replica) -> Vec<TableSync> {
        let head = replica.version();
        let Some((status, nonce)) = self.status else { return self.poll_query(now, term) };
        if !is_behind(&status, head) {
            // The replica reports when the changes are on disk. Query it if that report is late.
            if self.retry == Retry::default() {
                self.retry.due_at = now + INITIAL_RETRY_DELAY;
            }
            return self.poll_query(now, term);
        }
        if self.retry.unanswered >= MAX_UNANSWERED {
            return self.poll_query(now, term);
        }

        // A timer that was only waiting for the replica's disk must not delay new changes.
        if self.retry.unanswered == 0 {
            self.retry = Retry::default();
        }
        if !self.retry.fire(now) {
            return Vec::new();
        }

        let window = replica.window(term, status.position, Some((nonce, head)));
        window.into_iter().map(TableSync::Transfer).collect()
    }

    fn poll_query(&mut self, now: Instant, term: u64) -> Vec<TableSync> {
        if self.retry.fire(now) { vec![TableSync::Query { term }] } else { Vec::new() }
    }
}

fn is_behind(status: &ReplicaStatus, head: TableVersion) -> bool {
    status.position.version < head || status.health != ReplicaHealth::Intact
}

/// The progress of fetching the newest table after an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Recovery {
    /// When a majority of the voters had reported their status.
    majority_at: Option<Instant>,
    fetch: Fetch,
}

/// A quarantine that is in force.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Quarantine {
    Rescue,
    Inherited,
    /// This leader began it, and the voters that were absent may still make up for the lost tables.
    LostTables(Box<LateRecovery>),
}

/// The replication state of one leadership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replication {
    first_term: u64,
    /// Keyed by node ID and store ID, because a voter that is replaced under the same name has
    /// acknowledged nothing.
    voters: BTreeMap<(NodeId, u64), Progress>,
    /// `None` once the table has been recovered.
    recovery: Option<Recovery>,
    quarantine: Option<Quarantine>,
    /// The current voter set, and the last index at the time it took effect.
    barrier: Option<(VoterSetId, u64)>,
    deadline: Option<Instant>,
}

impl Replication {
    /// Starts the recovery for a leader that was elected in `first_term`.
    #[must_use]
    pub fn new(first_term: u64) -> Self {
        Self {
            first_term,
            voters: BTreeMap::new(),
            recovery: Some(Recovery::default()),
            quarantine: None,
            barrier: None,
            deadline: None,
        }
    }

    /// Returns whether the leader's replica has everything that earlier leaders committed.
    #[must_use]
    pub const fn is_recovered(&self) -> bool {
        self.recovery.is_none()
    }

    /// Returns when [`Replication::poll`] has something to retransmit.
    #[must_use]
    pub const fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns why locks are quarantined, if they are.
    #[must_use]
    pub fn quarantine_cause(&self) -> Option<QuarantineCause> {
        Some(match self.quarantine.as_ref()? {
            Quarantine::Rescue => QuarantineCause::Rescue,
            Quarantine::Inherited => QuarantineCause::Inherited,
            Quarantine::LostTables(late) => late.cause(),
        })
    }

    /// Returns whether the recovery has yet to read a voter's table.
    fn is_unread(&self, voter: (NodeId, u64)) -> bool {
        match &self.quarantine {
            Some(Quarantine::LostTables(late)) => late.is_unread(voter),
            _ => !self.is_recovered(),
        }
    }

    /// Returns the latest status of each voter that has reported one.
    fn statuses(&self) -> Vec<(NodeId, ReplicaStatus)> {
        self.voters
            .iter()
            .filter_map(|(&(id, _), progress)| Some((id, progress.status?.0)))
            .collect()
    }

    /// Handles the status of a voter, sent by its process `nonce`.
    pub fn on_status(&mut self, from: NodeId, nonce: u64, status: ReplicaStatus) {
        // A status sent to an earlier leader may predate changes that were committed since.
        if status.term < self.first_term {
            return;
        }
        // The recovery must read only tables that predate this leadership.
        if self.is_unread((from, status.store)) && status.position.version.term >= self.first_term {
            return;
        }

        let Some(progress) = self.voters.get_mut(&(from, status.store)) else { return };
        if status.durable.term >= self.first_term {
            progress.match_index = progress.match_index.max(status.durable.index);
        }

        // Send the next window immediately only if the replica has advanced, so that a duplicate
        // status does not trigger a retransmission.
        let has_advanced =
            progress.status.is_none_or(|(previous, _)| status.position > previous.position);
        if has_advanced || progress.retry.unanswered > MAX_UNANSWERED {
            progress.retry = Retry::default();
        }
        progress.status = Some((status, nonce));
    }

    /// Handles a part of the table that was requested for recovery.
    pub fn on_transfer(&mut self, now: Instant, transfer: &Transfer, replica: &mut Replica) {
        if transfer.term < self.first_term {
            return;
        }
        // A recovered table must predate this leadership, so accept only earlier terms.
        let max_term = self.first_term.saturating_sub(1);
        if let Some(recovery) = &mut self.recovery {
            recovery.fetch.on_transfer(now, max_term, transfer, replica);
        } else if let Some(Quarantine::LostTables(late)) = &mut self.quarantine {
            late.on_transfer(now, max_term, transfer);
        }
    }

    /// Returns what the tables of late voters add to the recovered one. The caller must pass it to
    /// [`LockManager::merge`](super::LockManager::merge) before the next [`Replication::poll`],
    /// which overwrites those tables.
    pub fn take_missed(&mut self) -> Option<MissedChanges> {
        self.quarantine.as_ref()?;
        let statuses = self.statuses();
        let Some(Quarantine::LostTables(late)) = &mut self.quarantine else { return None };
        late.take_missed(&statuses)
    }

    /// Forgets the status of a voter that has restarted, because its replica may have changed.
    pub fn on_restart(&mut self, voter: NodeId) {
        for (_, progress) in self.voters.iter_mut().filter(|((id, _), _)| *id == voter) {
            *progress = Progress { match_index: progress.match_index, ..Progress::default() };
        }
    }

    /// Advances recovery and replication, and returns the messages to send.
    pub fn poll(
        &mut self,
        now: Instant,
        term: u64,
        quorum: Quorum<'_>,
        replica: &mut Replica,
    ) -> Vec<(NodeId, TableSync)> {
        self.deadline = None;
        self.voters.retain(|&(id, store), _| quorum.voters.contains_store(id, store));
        for voter in quorum.voters.voters().iter().filter(|voter| voter.id != quorum.me) {
            self.voters.entry((voter.id, voter.store)).or_default();
        }

        let mut messages = Vec::new();
        if let Some(recovery) = self.recovery {
            self.recovery = self.recover(now, term, recovery, quorum, replica, &mut messages);
        }

        self.quarantine.take_if(|_| !replica.table().flags().quarantined);
        messages.extend(self.fetch_late_table(now, term));

        if self.is_recovered() && self.barrier.is_none_or(|(set, _)| set != quorum.voters.id) {
            self.barrier = Some((quorum.voters.id, replica.version().index));
        }

        let head = replica.version();
        let unread: Vec<_> =
            self.voters.keys().copied().filter(|&voter| self.is_unread(voter)).collect();
        for (&(id, store), progress) in &mut self.voters {
            // A table that the recovery has yet to read must not be overwritten.
            let awaits_recovery = progress.status.is_some() && unread.contains(&(id, store));
            if awaits_recovery || progress.has_stored(head) {
                progress.retry = Retry::default();
                continue;
            }

            for message in progress.poll(now, term, replica) {
                messages.push((id, message));
            }
            self.deadline = earliest(self.deadline, progress.retry.due_at);
        }

        messages
    }

    /// Returns the next request for the table of a voter that missed the recovery.
    fn fetch_late_table(&mut self, now: Instant, term: u64) -> Option<(NodeId, TableSync)> {
        let Some(Quarantine::LostTables(late)) = &mut self.quarantine else { return None };
        if let Some(source) = late.take_stalled(now) {
            self.on_restart(source);
        }
        let statuses = self.statuses();
        let Some(Quarantine::LostTables(late)) = &mut self.quarantine else { return None };
        let request = late.poll_fetch(now, term, &statuses);
        self.deadline = late.next_deadline();
        request
    }

    /// Takes the next step of the recovery. Returns `None` when it is complete.
    fn recover(
        &mut self,
        now: Instant,
        term: u64,
        mut recovery: Recovery,
        quorum: Quorum<'_>,
        replica: &mut Replica,
        messages: &mut Vec<(NodeId, TableSync)>,
    ) -> Option<Recovery> {
        if let Some(source) = recovery.fetch.take_stalled(now) {
            self.on_restart(source);
        }

        let statuses = self.statuses();
        let responded_count = 1 + statuses.len();
        if responded_count < quorum.voters.quorum() {
            return Some(Recovery::default());
        }
        let majority_at = *recovery.majority_at.get_or_insert(now);

        let newest = statuses.iter().max_by_key(|(_, status)| status.position.version);
        if let Some(&(source, _)) =
            newest.filter(|(_, status)| status.position.version > replica.version())
        {
            let request = recovery.fetch.poll(now, term, source, replica);
            messages.extend(request.map(|request| (source, request)));
            self.deadline = recovery.fetch.next_deadline();
            return Some(recovery);
        }
        recovery.fetch.finish();

        let healths = statuses.iter().map(|&(id, status)| (id, status.health));
        let healths: BTreeMap<_, _> = healths.chain([(quorum.me, replica.health())]).collect();
        let count = |health| healths.values().filter(|&&other| other == health).count();
        let intact_count = count(ReplicaHealth::Intact);
        let current_flags = replica.table().flags();

        // Require a strict majority. Half of an even-sized set would intersect every majority of
        // that set, but not every majority of the set that preceded the last voter change.
        let majority = quorum.voters.quorum();
        let may_be_unrecorded = intact_count < majority;
        // A stale table has everything that its voter acknowledged, so it causes no quarantine.
        let may_be_lost =
            current_flags.has_granted && intact_count + count(ReplicaHealth::Stale) < majority;

        let wait = if may_be_lost { WAIT_TO_AVOID_QUARANTINE } else { WAIT_TO_AVOID_SETTLING };
        if may_be_unrecorded && responded_count < quorum.voters.len() && now < majority_at + wait {
            self.deadline = Some(majority_at + wait);
            return Some(recovery);
        }

        debug_assert!(
            responded_count >= majority
                && statuses.iter().all(|(_, status)| status.position.version <= replica.version()),
            "rule 2: a leader adopts the newest table of a majority"
        );

        self.quarantine = if count(ReplicaHealth::Rescued) > 0 {
            Some(Quarantine::Rescue)
        } else if current_flags.quarantined {
            Some(Quarantine::Inherited)
        } else if may_be_lost {
            let unread = self.voters.keys().copied().filter(|(id, _)| !healths.contains_key(id));
            let damaged = healths.iter().filter(|(_, health)| **health == ReplicaHealth::Lost);
            let late = LateRecovery::new(
                replica,
                unread.collect(),
                damaged.map(|(&id, _)| id).collect(),
                majority - intact_count,
            );
            Some(Quarantine::LostTables(Box::new(late)))
        } else {
            None
        };

        let flags = TableFlags {
            settling: current_flags.settling || may_be_unrecorded,
            quarantined: self.quarantine.is_some(),
            ..current_flags
        };
        debug_assert!(
            intact_count >= majority || flags.settling,
            "rule 4: a lost replica counts as unknown, never as empty"
        );

        // A cluster that has never used a lock has nothing to write back.
        if replica.version() != TableVersion::default() || flags != current_flags {
            replica.append(term, Change::Flags(flags));
        }
        replica.set_health(ReplicaHealth::Intact);
        None
    }

    /// Returns the highest index that a majority of the voters has stored (rule 1: commits).
    #[must_use]
    pub fn committed(&self, quorum: Quorum<'_>, replica: &Replica) -> u64 {
        let voters = quorum.voters.voters().iter();
        let mut indexes: Vec<u64> =
            voters.map(|voter| self.match_index(voter, quorum, replica)).collect();
        indexes.sort_unstable();
        indexes.into_iter().nth_back(quorum.voters.quorum() - 1).unwrap_or(0)
    }

    /// Returns the index up to which a voter has stored this leadership's changes.
    fn match_index(&self, voter: &Voter, quorum: Quorum<'_>, replica: &Replica) -> u64 {
        if voter.id == quorum.me {
            return self.own_index(replica.durable());
        }
        self.voters.get(&(voter.id, voter.store)).map_or(0, |progress| progress.match_index)
    }

    /// Returns the index that a voter's current process has on disk, or `None` if it has not
    /// reported one. Unlike the index that counts towards a commit, it falls if the table is lost.
    pub(super) fn durable_index(&self, voter: &Voter) -> Option<u64> {
        let (status, _) = self.voters.get(&(voter.id, voter.store))?.status?;
        Some(self.own_index(status.durable))
    }

    /// Returns the index of a version that this leadership wrote, and 0 for any other.
    pub(super) const fn own_index(&self, version: TableVersion) -> u64 {
        if version.term >= self.first_term { version.index } else { 0 }
    }

    /// Returns whether the voters may change, which requires that a majority of the current voters
    /// has everything that was committed before they took effect (rule 3: voter changes).
    #[must_use]
    pub fn allows_voter_change(&self, quorum: Quorum<'_>, replica: &Replica) -> bool {
        self.barrier.is_some_and(|(set, index)| {
            debug_assert!(self.is_recovered(), "rule 3: the barrier covers the recovered table");
            set == quorum.voters.id && self.committed(quorum, replica) >= index
        })
    }
}

fn earliest(deadline: Option<Instant>, other: Instant) -> Option<Instant> {
    Some(deadline.map_or(other, |deadline| deadline.min(other)))
}
