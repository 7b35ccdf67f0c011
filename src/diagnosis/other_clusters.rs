//! Reports members that exchange gossip with this node, but have the voter set of another cluster.

use ringrift_proto::election::RivalState;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;

use super::{Kind, Problems};

impl Problems<'_> {
    pub(super) fn check_foreign_members(&mut self) {
        let election = &self.view.status.election;
        // A report outlasts the return of the real voter by a few seconds.
        let mut foreign = election.foreign.clone();
        foreign.retain(|&id| !self.follows_leader(id));
        if foreign.is_empty() {
            return;
        }

        let names = format_list(&foreign);
        let belong = if foreign.len() == 1 { "belongs" } else { "belong" };
        let mut text = format!("{names} {belong} to another cluster");
        let mut kind = Kind::OtherCluster;
        let mut place = "Decide which cluster to keep. On each machine of the other one".to_owned();
        match (self.view.leader, election.rival) {
            (Some(_), RivalState::HasLeader) => {
                kind = Kind::TwoClusters;
                text +=
                    ", and both clusters have a leader. If they run the same work, it runs twice";
            }
            (None, RivalState::HasLeader) => {
                text +=
                    ", which has a leader. This node may have kept the data of an earlier cluster";
            }
            (Some(_), RivalState::NoMajority) => {
                place = format!("If this node's cluster is the one to keep, then on {names}");
            }
            _ => {}
        }

        let fix = format!("{place}: stop the node, delete its data directory, and start it again");
        self.add(kind, text, fix);
    }

    fn follows_leader(&self, id: NodeId) -> bool {
        self.view.leader != Some(id)
            && self.voter_summary(id).is_some_and(|seen| seen.unacknowledged_seconds.is_none())
    }
}
