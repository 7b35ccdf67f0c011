//! The voter set, as nodes store and exchange it.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::net::SocketAddr;

use crate::NodeId;
use crate::encoding::BAD_VOTERS;

/// The maximum number of voters in a cluster. This many fit in one datagram even with the longest
/// names.
pub const MAX_VOTERS: usize = 9;

/// Set in the encoded number of voters if a [`WorkStop`] follows them.
const HAS_WORK_STOP: u8 = 0x80;

/// Identifies a voter set. A newer set has a greater ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct VoterSetId {
    /// The term of the leader that published or confirmed it.
    pub term: u64,
    pub version: u32,
}

/// One voter.
///
/// A voter is a name *and* a vote store. A machine that has lost its disk has forgotten its votes,
/// so it must not count as the voter that it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Voter {
    pub id: NodeId,
    /// The random ID that the voter's vote store had when it joined.
    pub store: u64,
    /// The voter's gossip address, as known to the leader that added it.
    pub address: SocketAddr,
}

/// An operator's order that no leader run its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct WorkStop {
    /// When the work was stopped, in Unix seconds.
    pub since_unix: u64,
    /// When the stop is reported as overdue, in Unix seconds. It does not end then.
    pub overdue_unix: u64,
}

/// A set of voters. The default is the empty set, which a node has until it learns of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VoterSet {
    pub id: VoterSetId,
    /// Identifies the cluster: a hash of the names of its initial voters.
    pub cluster: u64,
    /// The intended number of voters. The set is smaller while a voter is being replaced.
    pub target_size: u8,
    /// The pending second step of a replacement: this node is removed if it is a voter, and added
    /// otherwise.
    pub next: Option<NodeId>,
    /// Set while the leader's work is stopped. It is part of the set because a candidate needs an
    /// up-to-date set, so every later leader knows of it from the moment of its election.
    pub work_stop: Option<WorkStop>,
    voters: Vec<Voter>,
}

impl VoterSet {
    /// Creates a set from voters in any order. If a name occurs twice, the first entry wins.
    #[must_use]
    pub fn new(id: VoterSetId, voters: impl IntoIterator<Item = Voter>) -> Self {
        let mut voters: Vec<Voter> = voters.into_iter().collect();
        voters.sort_by_key(|voter| voter.id);
        voters.dedup_by_key(|voter| voter.id);
        let target_size = u8::try_from(voters.len()).unwrap_or(u8::MAX);
        Self { id, cluster: 0, target_size, next: None, work_stop: None, voters }
    }

    /// Returns whether `other` belongs to the same cluster. An empty `other` matches any cluster.
    #[must_use]
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        self.cluster == other.cluster || other.is_empty()
    }

    /// Returns whether both sets have the same cluster ID and share a voter, by name and store ID.
    /// Store IDs are random, so such sets have a common history. An empty `other` matches any set.
    #[must_use]
    pub fn is_related(&self, other: &Self) -> bool {
        let shares_voter =
            self.voters.iter().any(|voter| other.contains_store(voter.id, voter.store));
        other.is_empty() || (self.cluster == other.cluster && shares_voter)
    }

    /// Returns whether this set supersedes `other`.
    ///
    /// A set from another cluster never supersedes it. Otherwise a machine that was used in another
    /// cluster would replace this cluster's voters with its own.
    ///
    /// Two operators can bootstrap or rescue a cluster on different nodes within the same second.
    /// The two sets then have the same ID, so their voters break the tie.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        self.is_same_cluster(other) && (self.id, &self.voters) > (other.id, &other.voters)
    }

    /// Returns the voters, sorted by name.
    #[must_use]
    pub fn voters(&self) -> &[Voter] {
        &self.voters
    }

    pub fn ids(&self) -> impl ExactSizeIterator<Item = NodeId> + Clone + '_ {
        self.voters.iter().map(|voter| voter.id)
    }

    /// Returns the voter with this name.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Voter> {
        let index = self.voters.binary_search_by_key(&id, |voter| voter.id).ok()?;
        self.voters.get(index)
    }

    /// Returns whether the set has a voter with this name.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.get(id).is_some()
    }

    /// Returns whether the set has a voter with this name and store ID.
    #[must_use]
    pub fn contains_store(&self, id: NodeId, store: u64) -> bool {
        self.get(id).is_some_and(|voter| voter.store == store)
    }

    /// Updates the address of a voter.
    pub fn set_address(&mut self, id: NodeId, address: SocketAddr) {
        for voter in self.voters.iter_mut().filter(|voter| voter.id == id) {
            voter.address = address;
        }
    }

    /// Updates the store ID of a voter.
    pub fn set_store(&mut self, id: NodeId, store: u64) {
        for voter in self.voters.iter_mut().filter(|voter| voter.id == id) {
            voter.store = store;
        }
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.voters.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// Returns the quorum size: a strict majority of all voters, whether or not they are alive.
    #[must_use]
    pub const fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

impl Encode for VoterSet {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.voters.len() > MAX_VOTERS {
            return Err(EncodeError::Other("the voter set has too many voters"));
        }
        self.id.encode(encoder)?;
        self.cluster.encode(encoder)?;
        self.target_size.encode(encoder)?;
        self.next.encode(encoder)?;
        let flag = if self.work_stop.is_some() { HAS_WORK_STOP } else { 0 };
        (self.voters.len() as u8 | flag).encode(encoder)?;
        self.voters.iter().try_for_each(|voter| voter.encode(encoder))?;
        self.work_stop.map_or(Ok(()), |stop| stop.encode(encoder))
    }
}

impl<Context> Decode<Context> for VoterSet {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let id = Decode::decode(decoder)?;
        let cluster = u64::decode(decoder)?;
        let target_size = u8::decode(decoder)?;
        let next = Decode::decode(decoder)?;
        let count_and_flag = u8::decode(decoder)?;
        let count = usize::from(count_and_flag & !HAS_WORK_STOP);
        if count > MAX_VOTERS {
            return Err(DecodeError::Other(BAD_VOTERS));
        }
        let voters = (0..count).map(|_| Voter::decode(decoder)).collect::<Result<Vec<_>, _>>()?;
        if !voters.is_sorted_by(|a, b| a.id < b.id) {
            return Err(DecodeError::Other(BAD_VOTERS));
        }
        let has_work_stop = count_and_flag & HAS_WORK_STOP != 0;
        let work_stop = if has_work_stop { Some(WorkStop::decode(decoder)?) } else { None };
        Ok(Self { id, cluster, target_size, next, work_stop, voters })
    }
}

bincode::impl_borrow_decode!(VoterSet);

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(name: &str, store: u64) -> Voter {
        let address = SocketAddr::from(([10, 0, 0, 1], 8_770));
        Voter { id: name.parse().unwrap(), store, address }
    }

    #[test]
    fn quorum_is_strict_majority() {
        for count in 1..=MAX_VOTERS {
            let voters = (0..count).map(|n| voter(&format!("v{n}"), 1));
            let quorum = VoterSet::new(VoterSetId::default(), voters).quorum();
            assert!(2 * quorum > count && 2 * (quorum - 1) <= count, "{quorum} of {count}");
        }
    }

    #[test]
    fn voter_is_identified_by_name_and_store() {
        let set = VoterSet::new(VoterSetId::default(), [voter("b", 2), voter("a", 1)]);
        let [a, b, c] = ["a", "b", "c"].map(|name| name.parse().unwrap());
        assert!(set.contains_store(a, 1) && set.contains_store(b, 2) && set.contains(b));
        assert!(!set.contains_store(b, 1) && !set.contains(c));
        assert!(set.ids().eq([a, b]));
        assert_eq!((set.len(), set.is_empty()), (2, false));
        assert!(VoterSet::default().is_empty());
    }

    #[test]
    fn equal_ids_are_tie_broken() {
        let set = |term, store| VoterSet::new(VoterSetId { term, version: 1 }, [voter("a", store)]);
        for (old, new) in [(set(1, 9), set(2, 1)), (set(1, 1), set(1, 2))] {
            assert!(new.replaces(&old) && !old.replaces(&new) && !new.replaces(&new));
        }
    }

    #[test]
    fn foreign_set_replaces_only_empty_set() {
        let set = |cluster, term| {
            let set = VoterSet::new(VoterSetId { term, version: 1 }, [voter("a", 1)]);
            VoterSet { cluster, ..set }
        };
        assert!(set(1, 2).replaces(&set(1, 1)) && !set(2, 2).replaces(&set(1, 1)));
        assert!(set(2, 2).replaces(&VoterSet::default()));
    }

    #[test]
    fn term_outranks_version() {
        let id = |term, version| VoterSetId { term, version };
        assert!(id(2, 1) > id(1, 9) && id(1, 9) > id(1, 8));
    }
}
