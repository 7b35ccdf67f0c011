//! The member table: all other nodes, keyed by node ID.
//!
//! Every change that affects the indices or the digest goes through [`Table::edit`], which updates
//! them incrementally. No probe round has to scan thousands of members.
//!
//! # Invariants
//!
//! 1. `dead_or_unknown` contains exactly the dead and unknown members, `left_but_configured` the
//!    configured members that have left, and `relocated` the reachable members that are not at
//!    their preferred address. `disposable` contains the unconfigured members that are dead or have
//!    left.
//! 2. The digest depends only on the IDs, boot sequences and incarnations of this node and the
//!    reachable members, so nodes with the same view have the same digest. It excludes suspicion,
//!    which is transient, and dead and departed members, which nodes forget at different times.

use core::ops::Bound;
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};

use super::member::{Health, Member};
use super::probe_stats::ProbeStats;
use crate::hash::fnv1a;
use crate::time::Instant;

/// All other nodes, keyed by node ID.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    /// Boxed, because B-tree nodes are often half empty.
    members: BTreeMap<NodeId, Box<Member>>,
    indices: Indices,
    has_key: bool,
}

/// The fields of a member that the indices and the digest depend on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct IndexedFields {
    id: NodeId,
    health: Health,
    is_away: bool,
    is_relocated: bool,
    disposable_since: Option<Instant>,
    sequence: u64,
    incarnation: u32,
}

impl From<&Member> for IndexedFields {
    fn from(member: &Member) -> Self {
        let is_gone = matches!(member.health, Health::Dead | Health::Left);
        Self {
            id: member.id,
            health: member.health,
            is_away: member.is_away(),
            is_relocated: member.health.is_reachable() && member.addrs.is_relocated(),
            disposable_since: (is_gone && !member.is_configured()).then_some(member.since),
            sequence: member.sequence.unwrap_or(0),
            incarnation: member.incarnation,
        }
    }
}

impl IndexedFields {
    fn member_hash(self) -> u32 {
        member_hash(self.id, self.sequence, self.incarnation)
    }
}

/// State derived from the members.
#[derive(Clone, Debug, Default)]
struct Indices {
    dead_or_unknown: BTreeSet<NodeId>,
    left_but_configured: BTreeSet<NodeId>,
    relocated: BTreeSet<NodeId>,
    disposable: BTreeSet<(Instant, NodeId)>,
    reachable: usize,
    /// Wrapping sum of [`member_hash`] over the reachable members.
    hash_sum: u32,
}

impl Table {
    pub(super) fn get(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id).map(|member| &**member)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values().map(|member| &**member)
    }

    /// Returns the members whose IDs sort after `after`, in order.
    pub(super) fn after(&self, after: Option<NodeId>) -> impl Iterator<Item = &Member> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.members.range((start, Bound::Unbounded)).map(|(_, member)| &**member)
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the number of alive and suspect members.
    pub(super) const fn reachable(&self) -> usize {
        self.indices.reachable
    }

    /// Returns the number of reachable nodes, including this one.
    pub(super) const fn live_cluster_size(&self) -> usize {
        self.indices.reachable + 1
    }

    /// Returns the dead and unknown members.
    pub(super) const fn dead_or_unknown(&self) -> &BTreeSet<NodeId> {
        &self.indices.dead_or_unknown
    }

    /// Returns the configured members that have left and are expected to return.
    pub(super) const fn left_but_configured(&self) -> &BTreeSet<NodeId> {
        &self.indices.left_but_configured
    }

    /// Returns the reachable members that are not at their preferred address.
    pub(super) const fn relocated(&self) -> &BTreeSet<NodeId> {
        &self.indices.relocated
    }

    /// Returns the unconfigured members that are dead or have left, longest gone first.
    pub(super) fn disposable(&self) -> impl Iterator<Item = &Member> {
        self.indices.disposable.iter().filter_map(|&(_, id)| self.get(id))
    }

    /// Returns the member to forget if a newcomer finds the table full.
    pub(super) fn next_to_evict(&self) -> Option<NodeId> {
        self.disposable().find(|member| !member.voter).map(|member| member.id)
    }

    /// Records that the cluster has a gossip key.
    pub(super) fn set_has_key(&mut self) {
        self.has_key = true;
        self.members.values_mut().for_each(|member| member.addrs.has_key = true);
    }

    /// Adds a member, replacing any with the same ID.
    pub(super) fn insert(&mut self, mut member: Member) {
        self.remove(member.id);
        member.addrs.has_key = self.has_key;
        self.indices.add((&member).into());
        self.members.insert(member.id, Box::new(member));
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        if let Some(member) = self.members.remove(&id) {
            self.indices.subtract((&*member).into());
        }
    }

    /// Modifies a member and updates the indices. Returns `None` if there is no such member.
    pub(super) fn edit<R>(&mut self, id: NodeId, edit: impl FnOnce(&mut Member) -> R) -> Option<R> {
        let member = self.members.get_mut(&id)?;
        let before = IndexedFields::from(&**member);
        let result = edit(member);
        let after = IndexedFields::from(&**member);
        // Most datagrams change no indexed field.
        if after != before {
            self.indices.subtract(before);
            self.indices.add(after);
        }
        Some(result)
    }

    /// Returns a member's probe statistics, which no index depends on.
    pub(super) fn probes_mut(&mut self, id: NodeId) -> Option<&mut ProbeStats> {
        self.members.get_mut(&id).map(|member| &mut member.probes)
    }

    /// Returns the digest of the reachable members and this node, whose hash is `own_hash`. The
    /// result is never 0, which means "no digest" on the wire.
    pub(super) fn digest(&self, own_hash: u32) -> u32 {
        self.indices.hash_sum.wrapping_add(own_hash).max(1)
    }
}

impl Indices {
    fn add(&mut self, member: IndexedFields) {
        match member.health {
            Health::Alive | Health::Suspect => {
                self.reachable += 1;
                self.hash_sum = self.hash_sum.wrapping_add(member.member_hash());
            }
            Health::Unknown | Health::Dead => {
                self.dead_or_unknown.insert(member.id);
            }
            Health::Left if member.is_away => {
                self.left_but_configured.insert(member.id);
            }
            Health::Left => {}
        }

        if let Some(since) = member.disposable_since {
            self.disposable.insert((since, member.id));
        }
        if member.is_relocated {
            self.relocated.insert(member.id);
        }
    }

    fn subtract(&mut self, member: IndexedFields) {
        if member.health.is_reachable() {
            self.reachable -= 1;
            self.hash_sum = self.hash_sum.wrapping_sub(member.member_hash());
        }
        self.dead_or_unknown.remove(&member.id);
        self.left_but_configured.remove(&member.id);
        self.relocated.remove(&member.id);
        if let Some(since) = member.disposable_since {
            self.disposable.remove(&(since, member.id));
        }
    }
}

/// Returns one reachable node's contribution to the digest: FNV-1a with a final mixing step.
pub(super) fn member_hash(id: NodeId, sequence: u64, incarnation: u32) -> u32 {
    let bytes = id.as_bytes().iter().copied();
    let bytes = bytes.chain([0]).chain(sequence.to_le_bytes()).chain(incarnation.to_le_bytes());
    let hash = fnv1a(bytes);
    let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    (mixed >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::addresses::Addresses;
    use crate::time::Instant;

    fn member(name: &str, health: Health, incarnation: u32) -> Member {
        let id = NodeId::from_bytes(name.as_bytes()).expect("valid node ID");
        let mut member = Member::new(id, Addresses::default(), Instant::ZERO);
        member.health = health;
        member.sequence = Some(1);
        member.incarnation = incarnation;
        member
    }

    #[test]
    fn digest_is_independent_of_history() {
        let mut edited = Table::default();
        edited.insert(member("a", Health::Alive, 0));
        edited.insert(member("b", Health::Dead, 3));
        edited.insert(member("c", Health::Suspect, 2));
        let a = edited.iter().next().expect("the table should not be empty").id;
        edited.edit(a, |member| member.incarnation = 9);
        let mut fresh = Table::default();
        fresh.insert(member("c", Health::Alive, 2));
        fresh.insert(member("a", Health::Alive, 9));
        assert_eq!(edited.digest(5), fresh.digest(5));
        fresh.edit(a, |member| member.incarnation = 8);
        assert_ne!(edited.digest(5), fresh.digest(5));
    }

    #[test]
    fn relocated_members_are_indexed() {
        let mut table = Table::default();
        table.insert(member("a", Health::Alive, 0));
        table.insert(member("b", Health::Alive, 0));
        let a = table.iter().next().expect("the table should not be empty").id;
        let declared = "10.0.0.1:8770".parse().expect("valid address");
        let elsewhere = "10.0.0.2:8770".parse().expect("valid address");
        let relocated = |table: &Table| table.relocated().iter().copied().eq([a]);
        table.edit(a, |member| member.addrs = Addresses::configured(Some(declared)));
        assert!(!relocated(&table));
        table.edit(a, |member| member.addrs.relocate(Instant::ZERO, elsewhere));
        assert!(relocated(&table));
        table.edit(a, |member| member.health = Health::Dead);
        assert!(!relocated(&table), "a dead member must leave the relocated index");
    }

    #[test]
    fn indices_follow_every_change() {
        let mut table = Table::default();
        table.insert(member("a", Health::Unknown, 0));
        let a = table.iter().next().expect("the table should not be empty").id;
        let indices = |table: &Table| {
            let dead_or_unknown = table.dead_or_unknown().len();
            let left_but_configured = table.left_but_configured().len();
            (table.reachable(), dead_or_unknown, left_but_configured, table.len())
        };
        assert_eq!(indices(&table), (0, 1, 0, 1));
        for (health, is_configured, expected) in [
            (Health::Alive, false, (1, 0, 0, 1)),
            (Health::Suspect, false, (1, 0, 0, 1)),
            (Health::Dead, false, (0, 1, 0, 1)),
            (Health::Left, false, (0, 0, 0, 1)),
            (Health::Left, true, (0, 0, 1, 1)),
        ] {
            table.edit(a, |member| {
                member.health = health;
                member.addrs =
                    if is_configured { Addresses::configured(None) } else { Addresses::default() };
            });
            assert_eq!(indices(&table), expected);
        }
        table.remove(a);
        assert_eq!(indices(&table), (0, 0, 0, 0));
        assert_eq!(table.digest(7), 7);
    }
}
