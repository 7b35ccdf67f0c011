//! The nodes that operators have removed or replaced.
//!
//! The voter set cannot record this: it does not distinguish an operator's replacement from an
//! automatic one, after which the old voter may return as a standby. So removals form a separate
//! set of last-writer-wins registers, which every node stores and [gossips](super::bulletin). They
//! never affect a current voter, so safety does not depend on them.
//!
//! A [lost voter](super::lost_voters) has a second register, under a key that belongs to no name.

use ringrift_wire::{MAX_REMOVALS, NodeId, Removal, RemovalState};

use crate::hash::fnv1a;

/// The latest removals, newest first, at most one per key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Removals(Vec<Removal>);

impl Removals {
    pub(super) fn entries(&self) -> &[Removal] {
        &self.0
    }

    fn state(&self, key: u64) -> RemovalState {
        let removal = self.0.iter().find(|removal| removal.name_hash == key);
        removal.map_or(RemovalState::Readmitted, |removal| removal.state)
    }

    /// Returns whether only an operator may make this node a voter.
    pub(super) fn excludes(&self, id: NodeId) -> bool {
        self.state(hash(id)) != RemovalState::Readmitted
    }

    pub(super) fn is_decommissioned(&self, id: NodeId) -> bool {
        self.state(hash(id)) == RemovalState::Decommissioned
    }

    /// Returns whether this node may still have the voter set from before a rescue.
    pub(super) fn is_lost(&self, id: NodeId) -> bool {
        self.state(lost_key(id)) != RemovalState::Readmitted
    }

    /// Records an operator's decision. Returns whether anything changed.
    pub(super) fn set(&mut self, id: NodeId, state: RemovalState) -> bool {
        self.write(hash(id), state)
    }

    /// Sets or clears the mark of a lost voter. Returns whether anything changed.
    pub(super) fn set_lost(&mut self, id: NodeId, is_lost: bool) -> bool {
        let state = if is_lost { RemovalState::Decommissioned } else { RemovalState::Readmitted };
        self.write(lost_key(id), state)
    }

    fn write(&mut self, key: u64, state: RemovalState) -> bool {
        if self.state(key) == state {
            return false;
        }
        let revision = self.0.first().map_or(0, |newest| newest.revision).saturating_add(1);
        self.merge(&[Removal { revision, state, name_hash: key }])
    }

    /// Merges another node's entries. Returns whether anything changed.
    pub(super) fn merge(&mut self, other: &[Removal]) -> bool {
        let mut all = [&self.0, other].concat();
        all.sort_unstable_by(|left, right| right.cmp(left));
        let mut merged: Vec<Removal> = Vec::new();
        for removal in all {
            if merged.len() < MAX_REMOVALS
                && merged.iter().all(|kept| kept.name_hash != removal.name_hash)
            {
                merged.push(removal);
            }
        }
        core::mem::replace(&mut self.0, merged) != self.0
    }
}

fn hash(id: NodeId) -> u64 {
    fnv1a(id.as_bytes().iter().copied())
}

fn lost_key(id: NodeId) -> u64 {
    fnv1a(id.as_bytes().iter().chain(b"\0lost").copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    #[test]
    fn stale_copy_does_not_undo_readmission() {
        let mut current = Removals::default();
        assert!(!current.set(id("a"), RemovalState::Readmitted));
        assert!(current.set(id("a"), RemovalState::Decommissioned));
        let mut stale = current.clone();
        assert!(current.set(id("a"), RemovalState::Readmitted));
        assert!(!current.merge(stale.entries()));
        assert!(stale.merge(current.entries()));
        assert!(!stale.excludes(id("a")));
    }

    #[test]
    fn lost_mark_and_removal_are_independent() {
        let mut removals = Removals::default();
        assert!(removals.set_lost(id("a"), true));
        assert!(removals.is_lost(id("a")) && !removals.excludes(id("a")));
        assert!(removals.set(id("a"), RemovalState::Decommissioned));
        assert!(removals.is_lost(id("a")));
        assert!(removals.set_lost(id("a"), false));
        assert!(!removals.is_lost(id("a")) && removals.is_decommissioned(id("a")));
    }

    #[test]
    fn concurrent_changes_converge_within_limit() {
        let mut left = Removals::default();
        let mut right = Removals::default();
        for index in 0..MAX_REMOVALS {
            left.set(id(&format!("a{index}")), RemovalState::Decommissioned);
            right.set(id(&format!("b{index}")), RemovalState::Demoted);
        }
        let left_before = left.clone();
        left.merge(right.entries());
        right.merge(left_before.entries());
        assert_eq!(left, right);
        assert_eq!(left.entries().len(), MAX_REMOVALS);
        assert!(left.is_decommissioned(id("a47")) && left.excludes(id("b47")));
        assert!(!left.excludes(id("a0")));
    }
}
