//! Predicts which voter failures the cluster survives.
//!
//! It survives a failure if a remaining voter may lead, and is connected to a quorum.

use ringrift_wire::NodeId;

use super::Status;

/// A subset of [`Electorate::voters`], with one bit for each index.
type Subset = u32;

/// The voters whose votes count, and which of them may lead.
#[derive(Clone, Debug)]
pub struct Electorate<'a> {
    status: &'a Status,
    voters: Vec<NodeId>,
    leaders: Vec<NodeId>,
}

impl<'a> Electorate<'a> {
    /// Creates an electorate in which only the `candidates` can be elected.
    #[must_use]
    pub fn new(status: &'a Status, candidates: &[NodeId]) -> Self {
        let voters = status
            .voters
            .iter()
            .filter(|voter| voter.is_address_published && status.can_vote(voter))
            .map(|voter| voter.id)
            .collect();

        // The current leader needs no election, and stays without a successor even if it is drained.
        let mut leaders = candidates.to_vec();
        leaders.extend(status.leader_at(status.taken_at));
        Self { status, voters, leaders }
    }

    /// Returns how many more voters can fail, in the worst case.
    #[must_use]
    pub fn survives(&self) -> usize {
        let mut survived = 0;
        while survived < self.voters.len() && self.survives_any(survived + 1) {
            survived += 1;
        }
        survived
    }

    /// Returns the voters without any one of which there can be no leader.
    #[must_use]
    pub fn indispensable(&self) -> Vec<NodeId> {
        let mut indispensable = Vec::new();
        for (index, &id) in self.voters.iter().enumerate() {
            if !self.has_leader(self.all() & !(1 << index)) {
                indispensable.push(id);
            }
        }
        indispensable
    }

    fn all(&self) -> Subset {
        (1 << self.voters.len()) - 1
    }

    fn survives_any(&self, failures: usize) -> bool {
        (0..=self.all())
            .filter(|remaining| remaining.count_ones() as usize + failures == self.voters.len())
            .all(|remaining| self.has_leader(remaining))
    }

    fn has_leader(&self, remaining: Subset) -> bool {
        self.members(remaining)
            .any(|id| self.leaders.contains(&id) && self.has_quorum(id, remaining))
    }

    fn has_quorum(&self, leader: NodeId, remaining: Subset) -> bool {
        let connected = self
            .members(remaining)
            .filter(|&voter| self.reaches(leader, voter) && self.reaches(voter, leader));
        connected.count() >= self.status.quorum
    }

    fn members(&self, subset: Subset) -> impl Iterator<Item = NodeId> {
        let voters = self.voters.iter().enumerate();
        voters.filter(move |(index, _)| subset >> index & 1 == 1).map(|(_, &id)| id)
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        match self.status.reachability.iter().find(|row| row.reporter == from) {
            Some(row) => !row.links.contains(&(to, None)),
            // Only voters receive rows. On a voter, a missing row counts as reaching nobody.
            None => !self.status.voters.iter().any(|voter| voter.is_self),
        }
    }
}
