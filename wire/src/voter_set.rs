//! The voters of a cluster, as nodes store them and tell each other.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::net::SocketAddr;

use crate::NodeId;

/// The most voters that a cluster can have: so many fit into a datagram, however long their names.
pub const MAX_VOTERS: usize = 9;

/// The text of bincode's error for voters that are too many or not in order.
pub(crate) const BAD_VOTERS: &str = "bad voter set";

/// Identifies a voter set. The newer one of two is the larger one.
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
    /// The random number that its vote store had when it joined.
    pub store: u64,
    /// Where it takes datagrams, as far as the leader knew when it was added.
    pub address: SocketAddr,
}

/// A set of voters. The default has none: that of a node that does not know any yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VoterSet {
    pub id: VoterSetId,
    /// Stands for the cluster: the names of its first voters, hashed.
    pub cluster: u64,
    /// How many voters the cluster should have. There are fewer while one is replaced.
    pub wanted: u8,
    /// The second half of a replacement: this voter leaves if it is one, and else it joins.
    pub next: Option<NodeId>,
    voters: Vec<Voter>,
}

impl VoterSet {
    /// The set of these voters, in any order. Of two with one name the first counts.
    #[must_use]
    pub fn new(id: VoterSetId, voters: impl IntoIterator<Item = Voter>) -> Self {
        let mut voters: Vec<Voter> = voters.into_iter().collect();
        voters.sort_by_key(|voter| voter.id);
        voters.dedup_by_key(|voter| voter.id);
        let wanted = u8::try_from(voters.len()).unwrap_or(u8::MAX);
        Self { id, cluster: 0, wanted, next: None, voters }
    }

    /// Whether both sets are of one cluster. An empty one can become one of any.
    #[must_use]
    pub fn is_of_cluster_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster || other.is_empty()
    }

    /// Whether this set replaces the other one. One of another cluster never does: a machine that was
    /// used elsewhere would bring its voters along.
    ///
    /// Two operators can start a cluster, or rescue it, in the same second and at two places. Then two
    /// sets have one number, and one of them has to win as well.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        self.is_of_cluster_of(other) && (self.id, &self.voters) > (other.id, &other.voters)
    }

    /// The voters, sorted by name.
    #[must_use]
    pub fn voters(&self) -> &[Voter] {
        &self.voters
    }

    pub fn ids(&self) -> impl ExactSizeIterator<Item = NodeId> + Clone + '_ {
        self.voters.iter().map(|voter| voter.id)
    }

    /// The voter of that name.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Voter> {
        let at = self.voters.binary_search_by_key(&id, |voter| voter.id).ok()?;
        self.voters.get(at)
    }

    /// Whether a voter has that name.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.get(id).is_some()
    }

    /// Whether this vote store is a voter's.
    #[must_use]
    pub fn has(&self, id: NodeId, store: u64) -> bool {
        self.get(id).is_some_and(|voter| voter.store == store)
    }

    /// Notes where a voter is now.
    pub fn set_address(&mut self, id: NodeId, address: SocketAddr) {
        for voter in self.voters.iter_mut().filter(|voter| voter.id == id) {
            voter.address = address;
        }
    }

    /// Replaces the store number of a voter.
    pub fn set_store(&mut self, id: NodeId, store: u64) {
        for voter in self.voters.iter_mut().filter(|voter| voter.id == id) {
            voter.store = store;
        }
    }

    /// How many voters there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.voters.len()
    }

    /// Whether there is none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// How many voters decide: a strict majority of all of them, never of those that are alive.
    #[must_use]
    pub const fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

impl Encode for VoterSet {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.voters.len() > MAX_VOTERS {
            return Err(EncodeError::Other(BAD_VOTERS));
        }
        self.id.encode(encoder)?;
        self.cluster.encode(encoder)?;
        self.wanted.encode(encoder)?;
        self.next.encode(encoder)?;
        (self.voters.len() as u8).encode(encoder)?;
        self.voters.iter().try_for_each(|voter| voter.encode(encoder))
    }
}

impl<Context> Decode<Context> for VoterSet {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (id, cluster) = (Decode::decode(decoder)?, u64::decode(decoder)?);
        let wanted = u8::decode(decoder)?;
        let (next, count) = (Decode::decode(decoder)?, usize::from(u8::decode(decoder)?));
        if count > MAX_VOTERS {
            return Err(DecodeError::Other(BAD_VOTERS));
        }
        let voters = (0..count).map(|_| Voter::decode(decoder)).collect::<Result<Vec<_>, _>>()?;
        if !voters.is_sorted_by(|one, other| one.id < other.id) {
            return Err(DecodeError::Other(BAD_VOTERS));
        }
        Ok(Self { id, cluster, wanted, next, voters })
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
    fn quorum_is_a_strict_majority_of_all_voters() {
        for count in 1..=MAX_VOTERS {
            let voters = (0..count).map(|n| voter(&format!("v{n}"), 1));
            let quorum = VoterSet::new(VoterSetId::default(), voters).quorum();
            assert!(2 * quorum > count && 2 * (quorum - 1) <= count, "{quorum} of {count}");
        }
    }

    #[test]
    fn a_voter_is_a_name_and_a_store() {
        let set = VoterSet::new(VoterSetId::default(), [voter("b", 2), voter("a", 1)]);
        let [a, b, c] = ["a", "b", "c"].map(|name| name.parse().unwrap());
        assert!(set.has(a, 1) && set.has(b, 2) && set.contains(b));
        assert!(!set.has(b, 1) && !set.contains(c));
        assert!(set.ids().eq([a, b]));
        assert_eq!((set.len(), set.is_empty()), (2, false));
        assert!(VoterSet::default().is_empty());
    }

    #[test]
    fn of_two_sets_one_replaces_the_other_even_if_their_numbers_are_the_same() {
        let set = |term, store| VoterSet::new(VoterSetId { term, version: 1 }, [voter("a", store)]);
        for (old, new) in [(set(1, 9), set(2, 1)), (set(1, 1), set(1, 2))] {
            assert!(new.replaces(&old) && !old.replaces(&new) && !new.replaces(&new));
        }
    }

    #[test]
    fn a_set_of_another_cluster_replaces_none_but_an_empty_one() {
        let set = |cluster, term| {
            let set = VoterSet::new(VoterSetId { term, version: 1 }, [voter("a", 1)]);
            VoterSet { cluster, ..set }
        };
        assert!(set(1, 2).replaces(&set(1, 1)) && !set(2, 2).replaces(&set(1, 1)));
        assert!(set(2, 2).replaces(&VoterSet::default()));
    }

    #[test]
    fn a_newer_term_counts_more_than_a_higher_version() {
        let id = |term, version| VoterSetId { term, version };
        assert!(id(2, 1) > id(1, 9) && id(1, 9) > id(1, 8));
    }
}
