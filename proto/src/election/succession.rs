//! What the state of the leader work means for the choice of a successor.
//!
//! A voter's priority does not say which work it has, or when that work last failed there. The driver
//! knows both. This affects neither votes nor a transfer to a voter that the operator has named.

use ringrift_wire::NodeId;
use std::collections::BTreeSet;

/// Restricts where and when a leader hands over of its own accord. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Succession {
    /// If this voter lacks the work, the voters that have all of it. Only they relieve it, and they do
    /// so even if they are unhealthy.
    pub equipped: BTreeSet<NodeId>,
    /// The voters that lack the required work, or the work that is failing here.
    pub lacking: BTreeSet<NodeId>,
    /// The voters on which the work has already failed, earliest first.
    pub tried: Vec<NodeId>,
    /// The unhealthy voters that relieve this one if no healthy voter does.
    pub last_resorts: BTreeSet<NodeId>,
    /// The current run has yet to be judged: it may be the recovery from a failure here, or an operator
    /// is waiting for it.
    pub is_deferred: bool,
}

impl Succession {
    /// Returns whether this voter lacks work that others have.
    #[must_use]
    pub fn leader_lacks_work(&self) -> bool {
        !self.equipped.is_empty()
    }

    /// Returns whether `voter` has the work that it would need to relieve this one.
    pub(super) fn allows(&self, voter: NodeId) -> bool {
        if self.leader_lacks_work() {
            self.equipped.contains(&voter)
        } else {
            !self.lacking.contains(&voter)
        }
    }

    pub(super) fn allows_preemption_by(&self, voter: NodeId) -> bool {
        !self.is_deferred && self.allows(voter) && !self.tried.contains(&voter)
    }

    /// Returns a sort key that puts untried voters first, and the latest failure last.
    pub(super) fn turn_of(&self, voter: NodeId) -> Option<usize> {
        self.tried.iter().position(|&id| id == voter)
    }
}
