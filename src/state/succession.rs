//! Decides which voters could replace the leader. Every view that promises a failover starts here.

use ringrift_proto::node::Electorate;
use ringrift_wire::NodeId;

use super::Snapshot;
use crate::config::HostPriority;

impl Snapshot<'_> {
    /// Returns the electorate, which predicts the failures that the cluster survives.
    pub(crate) fn electorate(&self) -> Electorate<'_> {
        Electorate::new(self.view.status, &self.candidates())
    }

    /// Returns the voters that could replace the current leader, highest priority first.
    pub(crate) fn successors(&self) -> Vec<NodeId> {
        let mut successors = self.candidates();
        successors.retain(|&id| self.view.leader != Some(id));
        successors.sort_by_key(|&id| self.view.voter(id).map(|voter| voter.rank));
        successors
    }

    /// Returns the reachable voters that may lead, and can run the leader's programs.
    fn candidates(&self) -> Vec<NodeId> {
        let mut candidates = self.view.status.eligible_voters();
        candidates.retain(|&id| self.broken_programs(id).is_empty());
        candidates
    }

    /// Describes each program that a voter would fail to run as the leader.
    pub(crate) fn broken_programs(&self, id: NodeId) -> Vec<String> {
        if id == self.view.status.node {
            return Vec::clone(&self.info.broken_programs.load());
        }

        let latest = self.info.summary.load();
        if let Some((summary, _)) = latest.get(self.view.leader, self.view.now)
            && let Some(voter) = summary.voters.get(id.as_str())
        {
            return voter.faults.broken_programs.clone();
        }
        Vec::new()
    }

    /// Returns whether a voter is configured never to lead, which gossip hides while it is drained.
    pub(crate) fn never_leads(&self, id: NodeId) -> bool {
        let latest = self.info.summary.load();
        if let Some((summary, _)) = latest.get(self.view.leader, self.view.now)
            && let Some(work) = &summary.work
            && let Some(setup) = work.voters.get(id.as_str())
        {
            return setup.never_leads;
        }
        self.info.config.hosts.get(&id).is_some_and(|host| host.priority == HostPriority::Never)
    }
}
