//! When a quorum last heard from a leader, as the leader and as each voter know it.
//!
//! A leader's *anchor* is the time at which it sent the latest request that a quorum acknowledged.
//! Every voter of that quorum made a promise at or after the anchor, and any later leader's quorum
//! includes one of them. A later leader can therefore bound the anchor from above by asking the
//! voters when they last made a promise. The lock service counts short TTLs from there; see
//! [`crate::locks::anchor`].
//!
//! The anchor survives voter changes. A set is changed again only once a majority has acknowledged
//! it, so a set that is not a neighbour of the anchor's set overlaps a majority with later promises.
//!
//! The election itself depends on neither the anchor nor the [`PastPromises`].

use ringrift_wire::{NodeId, VoterSet};
use std::collections::BTreeMap;

use super::{Core, Role};
use crate::past_promises::PastPromises;
use crate::time::Instant;

/// Tracks a leader's anchor.
///
/// The lease's own `sent_at` is no substitute. After the lease duration has shrunk, the grant that
/// determines the lease can be newer than the longer grants that complete its quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Anchor {
    /// When the latest request that each voter has acknowledged was sent.
    acknowledged: BTreeMap<NodeId, Instant>,
    at: Instant,
}

impl Anchor {
    /// Records that each of these voters has acknowledged a request that was sent at that time.
    pub(super) fn advance(
        &mut self,
        voters: &VoterSet,
        acknowledged: impl IntoIterator<Item = (NodeId, Instant)>,
    ) {
        for (voter, sent_at) in acknowledged {
            let latest = self.acknowledged.entry(voter).or_insert(sent_at);
            *latest = sent_at.max(*latest);
        }
        self.acknowledged.retain(|&voter, _| voters.contains(voter));

        let mut times: Vec<Instant> = self.acknowledged.values().copied().collect();
        times.sort_unstable();
        if let Some(at) = times.into_iter().nth_back(voters.quorum() - 1) {
            self.at = self.at.max(at);
        }
    }
}

impl Core {
    /// Returns the anchor, or `None` if this node is not the leader.
    #[must_use]
    pub const fn anchor(&self) -> Option<Instant> {
        match &self.role {
            Role::Leader(leading) => Some(leading.anchor.at),
            Role::Follower | Role::Candidate(_) => None,
        }
    }

    #[must_use]
    pub const fn past_promises(&self) -> &PastPromises {
        &self.past_promises
    }
}
