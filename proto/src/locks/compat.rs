//! Compatibility with nodes of earlier releases: tracks which release each voter runs.

use ringrift_wire::{NodeId, VoterSet};
use std::collections::BTreeMap;

/// The lock support of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Capability {
    /// Releases before 0.2.0.
    NoLocks,
    /// 0.2.0, whose leader keeps grants in memory.
    InMemory,
    /// Later releases, which replicate the lock table.
    Table,
}

/// The capability of each voter's latest process, where it is known, together with that process's
/// nonce.
///
/// Earlier releases count datagrams of unknown kinds as errors, so new kinds are sent only to nodes
/// that are listed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Releases(BTreeMap<NodeId, (u64, Capability)>);

impl Releases {
    /// Records the capability of the process `nonce` of a voter.
    pub fn set(&mut self, voter: NodeId, nonce: u64, capability: Capability) {
        self.0.insert(voter, (nonce, capability));
    }

    /// Records a message from the process `nonce`, which invalidates what is known about any other
    /// process of that voter.
    pub fn on_message(&mut self, voter: NodeId, nonce: u64) {
        if self.0.get(&voter).is_some_and(|&(known_nonce, _)| known_nonce != nonce) {
            self.0.remove(&voter);
        }
    }

    pub fn retain(&mut self, voters: &VoterSet) {
        self.0.retain(|&id, _| voters.contains(id));
    }

    #[must_use]
    pub fn of_process(&self, voter: NodeId, nonce: u64) -> Option<Capability> {
        self.0
            .get(&voter)
            .filter(|&&(known_nonce, _)| known_nonce == nonce)
            .map(|&(_, capability)| capability)
    }

    #[must_use]
    pub fn latest(&self, voter: NodeId) -> Option<Capability> {
        self.0.get(&voter).map(|&(_, capability)| capability)
    }

    /// Returns the nonce of a voter's latest process, if it is known to keep a lock table.
    #[must_use]
    pub fn process_with_table(&self, voter: NodeId) -> Option<u64> {
        let &(nonce, capability) = self.0.get(&voter)?;
        (capability == Capability::Table).then_some(nonce)
    }
}
