//! Predicts which voter failures the cluster survives.
//!
//! It survives a failure if a remaining voter may lead, and is connected to a quorum.

use ringrift_wire::NodeId;

use super::Status;

/// A subset of [`Electorate::voters`], with one bit for each index.
type Subset = u32;

/// Why there could be no leader after a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoFailover {
    /// Too few voters would remain.
    NoQuorum,
    /// None of the remaining voters may lead.
    NoCandidate,
    /// None of those that may lead is connected to a quorum.
    Disconnected,
}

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
        self.voters.iter().copied().filter(|&id| self.without(Some(id)).is_err()).collect()
    }

    /// Returns the voters that could lead after the loss of a node, which need not be a voter.
    ///
    /// # Errors
    ///
    /// Returns the obstacle if there is no such voter.
    pub fn without(&self, lost: Option<NodeId>) -> Result<Vec<NodeId>, NoFailover> {
        let mut remaining = self.all();
        if let Some(index) = self.voters.iter().position(|&id| Some(id) == lost) {
            remaining &= !(1 << index);
        }
        self.leaders_among(remaining)
    }

    /// Returns whether any voter but this one may lead, even if it could not be elected now.
    #[must_use]
    pub fn has_candidate_besides(&self, voter: NodeId) -> bool {
        self.leaders.iter().any(|&id| id != voter)
    }

    /// Returns the voters whose connections are not known yet. The predictions assume that they have
    /// none.
    #[must_use]
    pub fn awaited_reports(&self) -> Vec<NodeId> {
        let has_row = |id| self.status.reachability.iter().any(|row| row.reporter == id);
        self.voters.iter().copied().filter(|&id| self.receives_rows() && !has_row(id)).collect()
    }

    fn receives_rows(&self) -> bool {
        self.status.voters.iter().any(|voter| voter.is_self)
    }

    fn all(&self) -> Subset {
        (1 << self.voters.len()) - 1
    }

    fn survives_any(&self, failures: usize) -> bool {
        (0..=self.all())
            .filter(|remaining| remaining.count_ones() as usize + failures == self.voters.len())
            .all(|remaining| self.leaders_among(remaining).is_ok())
    }

    fn leaders_among(&self, remaining: Subset) -> Result<Vec<NodeId>, NoFailover> {
        let mut leaders: Vec<NodeId> = self.members(remaining).collect();
        if leaders.len() < self.status.quorum {
            return Err(NoFailover::NoQuorum);
        }

        leaders.retain(|id| self.leaders.contains(id));
        if leaders.is_empty() {
            return Err(NoFailover::NoCandidate);
        }

        leaders.retain(|&id| self.has_quorum(id, remaining));
        if leaders.is_empty() {
            return Err(NoFailover::Disconnected);
        }
        Ok(leaders)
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
            None => !self.receives_rows(),
        }
    }
}
