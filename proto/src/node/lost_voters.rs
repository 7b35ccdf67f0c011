//! Keeps looking for the voters that a rescue has declared lost.
//!
//! Ordinary voter changes leave the former voters unable to elect a leader. A rescue does not: if a
//! majority of the lost voters returns with its data, it elects a second one. Those machines may know
//! no current member, so it is up to the cluster to find them.
//!
//! # Rules
//!
//! 1. The rescuer marks the lost voters among the [removals](super::removals). It also marks the lost
//!    standbys, which may have been promoted without its knowledge.
//! 2. A marked member is probed even if an operator has removed it.
//! 3. A node that does not list a marked machine probes it at its seed address, if it has one.
//! 4. The leader clears the mark once a node with that name has the current voter set.

use core::net::SocketAddr;
use ringrift_wire::{MAX_VOTERS, NodeId};
use std::collections::{BTreeMap, BTreeSet};

use super::Node;
use crate::time::Instant;

#[derive(Clone, Debug, Default)]
pub(super) struct LostVoters {
    seeds: BTreeMap<NodeId, SocketAddr>,
    /// The seeds that are members only because of rule 3.
    sought: BTreeSet<NodeId>,
}

impl LostVoters {
    pub(super) fn is_sought(&self, id: NodeId) -> bool {
        self.sought.contains(&id)
    }
}

impl Node {
    /// Sets the voters and standbys that this node was told of when it joined. Call this at startup.
    pub fn set_seeds(&mut self, seeds: BTreeMap<NodeId, SocketAddr>) {
        self.lost_voters.seeds = seeds;
    }

    /// Marks the machines in `lost` that may be voters (rule 1). Call this before replacing the voters.
    pub(super) fn mark_lost_voters(&mut self, lost: &[NodeId]) {
        let mut marked: Vec<NodeId> = self.voters.ids().filter(|id| lost.contains(id)).collect();
        // Without a limit, the marks of a large fleet could displace all others.
        let standbys = self.standbys.candidates(&self.voters, &self.membership);
        let lost_standbys = standbys.map(|standby| standby.id).filter(|id| lost.contains(id));
        marked.extend(lost_standbys.take(MAX_VOTERS));

        for id in marked {
            self.standbys.removals.set_lost(id, true);
        }
        self.on_removals_changed();
    }

    /// Records that `id` has the current voter set (rule 4).
    pub(super) fn clear_lost_mark(&mut self, id: NodeId) {
        if self.election.leads(self.now) && self.standbys.removals.set_lost(id, false) {
            self.on_removals_changed();
        }
    }

    /// Runs with each periodic announcement, which also spreads the marks.
    pub(super) fn tick_lost_voters(&mut self, now: Instant) {
        for id in self.voters.clone().ids() {
            self.clear_lost_mark(id);
        }

        let Self { lost_voters, membership, standbys, .. } = self;
        for (&id, &address) in &lost_voters.seeds {
            let is_lost = standbys.removals.is_lost(id);
            let Some(member) = membership.member(id) else {
                if is_lost {
                    membership.declare_address(now, id, address);
                    lost_voters.sought.insert(id);
                }
                continue;
            };

            // With a declared address, an unlisted member would not count as a standby.
            if (!is_lost || member.health.is_reachable()) && lost_voters.sought.remove(&id) {
                membership.withdraw_address(id);
            }
        }
    }
}
