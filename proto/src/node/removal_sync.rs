//! Decides which [removals](super::removals) a node accepts from the other members, and applies
//! them.
//!
//! A machine that comes from another cluster brings that cluster's removals, and a bulletin does not
//! say to which cluster it belongs. A member's removals are therefore accepted only once its process
//! has reported a related voter set.

use core::time::Duration;
use ringrift_wire::{NodeId, Removal, RemovalState, VoterSet};
use std::collections::{BTreeMap, BTreeSet};

use super::removals::Removals;
use super::{Node, Output};
use crate::election;
use crate::membership::Sender;
use crate::time::Instant;

/// How long a new node asks the leader for its removals. A leader that has none does not reply.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(15);

/// How long after its reply a non-voter's removals are still ignored. It may have only just joined,
/// and its reply may have overtaken a bulletin with the removals of its previous cluster.
const REORDERING_TIME: Duration = Duration::from_millis(500);

/// What is known about the cluster of a member that has sent removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Requested,
    /// The process has reported a related set, and its removals count from `accept_at` on.
    Reported {
        nonce: u64,
        accept_at: Instant,
    },
    /// The process with this nonce belongs to this cluster.
    Confirmed(u64),
}

/// Whether a node that has started with empty data has read the removals from before its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstSync {
    WaitingForLeader,
    Asking { until: Instant },
    Done,
}

#[derive(Clone, Debug)]
pub(super) struct RemovalSync {
    origins: BTreeMap<NodeId, Origin>,
    first_sync: FirstSync,
}

impl RemovalSync {
    pub(super) const fn new(has_data: bool) -> Self {
        let first_sync = if has_data { FirstSync::Done } else { FirstSync::WaitingForLeader };
        Self { origins: BTreeMap::new(), first_sync }
    }
}

impl Node {
    /// Restores the last [`Output::StoreRemovals`]. Call this at startup.
    pub fn restore_removals(&mut self, removals: &[Removal]) {
        self.standbys.removals.merge(removals);
    }

    /// Handles the removals in a member's bulletin.
    pub(super) fn on_removals(&mut self, sender: Sender, removals: &[Removal]) {
        let mut merged = self.standbys.removals.clone();
        if !merged.merge(removals) {
            return self.on_removals_synced(sender.id);
        }
        if !self.is_trusted(sender.id) {
            return;
        }

        let origins = &mut self.removal_sync.origins;
        if matches!(origins.get(&sender.id), Some(Origin::Reported { .. })) {
            return;
        }
        if origins.get(&sender.id) != Some(&Origin::Confirmed(sender.boot.nonce)) {
            origins.insert(sender.id, Origin::Requested);
            // A node without a set would adopt this member's. It asks the configured hosts instead.
            if !self.voters.is_empty() {
                self.election
                    .handle(self.now, election::Input::RequestVoterSet { from: sender.id });
            }
            return;
        }

        self.standbys.removals = merged;
        self.on_removals_changed();
        if self.removal_sync.first_sync != FirstSync::Done && self.election.is_non_voting() {
            // The mark was meant for an earlier machine with this name.
            self.set_removal(self.id, RemovalState::Readmitted);
        }
        self.on_removals_synced(sender.id);
    }

    /// Records that this node has all the removals of `member`.
    pub(super) fn on_removals_synced(&mut self, member: NodeId) {
        if self.voters.contains(member) {
            self.removal_sync.first_sync = FirstSync::Done;
        }
    }

    /// Records that a member's voter set shows its removals to be this cluster's, if it does.
    pub(super) fn record_origin_of_removals(
        &mut self,
        sender: Sender,
        store: u64,
        its_voters: &VoterSet,
    ) {
        if its_voters.is_related(&self.voters)
            && let Some(origin @ Origin::Requested) = self.removal_sync.origins.get_mut(&sender.id)
        {
            let is_voter = its_voters.contains_store(sender.id, store);
            let accept_at = if is_voter { self.now } else { self.now + REORDERING_TIME };
            *origin = Origin::Reported { nonce: sender.boot.nonce, accept_at };
            self.request_confirmed_removals(self.now);
        }
    }

    /// Requests the removals that were ignored while their origin was unknown.
    pub(super) fn request_confirmed_removals(&mut self, now: Instant) {
        let mut confirmed = Vec::new();
        for (&id, origin) in &mut self.removal_sync.origins {
            if let Origin::Reported { nonce, accept_at } = *origin
                && now >= accept_at
            {
                *origin = Origin::Confirmed(nonce);
                confirmed.push(id);
            }
        }
        for id in confirmed {
            self.send_bulletin(id, true);
        }
    }

    /// Forgets the removals of the cluster that this node has left.
    pub(super) fn discard_removals(&mut self) {
        self.removal_sync.origins.clear();
        if !self.standbys.removals.entries().is_empty() {
            self.standbys.removals = Removals::default();
            self.on_removals_changed();
        }
    }

    pub(super) fn on_removals_changed(&mut self) {
        self.push(Output::StoreRemovals(self.standbys.removals.entries().to_vec()));
        self.stop_probing_removed_members();
    }

    /// Runs with each periodic announcement.
    pub(super) fn tick_removal_sync(&mut self, now: Instant) {
        self.removal_sync.origins.retain(|id, _| self.membership.member(*id).is_some());
        self.stop_probing_removed_members();

        let Some((leader, _)) = self.election.leader_and_term(now) else { return };
        let until = match self.removal_sync.first_sync {
            FirstSync::WaitingForLeader => now + FIRST_SYNC_TIMEOUT,
            FirstSync::Asking { until } => until,
            FirstSync::Done => return,
        };
        if now < until && self.election.is_non_voting() {
            self.removal_sync.first_sync = FirstSync::Asking { until };
            self.send_announcement(leader);
        } else {
            self.removal_sync.first_sync = FirstSync::Done;
        }
    }

    fn stop_probing_removed_members(&mut self) {
        // Without a leader, the removals may be another cluster's, and name this one's voters.
        if self.election.leader_and_term(self.now).is_none() {
            self.membership.cx.removed.clear();
            return;
        }

        let removals = &self.standbys.removals;
        let seed = &self.setup().initial_voters;
        let is_seed_removed = seed.iter().all(|&id| removals.excludes(id));
        let bootstraps_unasked = !self.setup().may_have_outgrown_seed();

        let mut removed = BTreeSet::new();
        for id in self.membership.members().map(|member| member.id) {
            // If every voter in the file has been removed, they cannot find this cluster with empty
            // disks. Only these probes keep them from bootstrapping a second one.
            let must_be_found = is_seed_removed
                && seed.contains(&id)
                && (bootstraps_unasked || !removals.is_decommissioned(id));
            if removals.excludes(id) && !must_be_found && !removals.is_lost(id) {
                removed.insert(id);
            }
        }
        self.membership.cx.removed = removed;
    }
}
