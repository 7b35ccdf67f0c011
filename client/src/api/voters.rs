//! `GET /voters` and `POST /voters`: the voter set and changes to it.

use serde::{Deserialize, Serialize};

use super::{ByName, MemberState};

/// The response to `GET /voters`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VotersResponse {
    /// The responding node.
    pub node_id: String,
    /// The version of the voter set, which increases with each change. 0 until the cluster is
    /// bootstrapped.
    pub version: u32,
    /// The term of the leader that last confirmed the voter set.
    pub term: u64,
    /// Whether a quorum has stored the voter set. `None` unless this node is the leader.
    pub confirmed: Option<bool>,
    /// The target size of the voter set. There are fewer voters while one is being replaced.
    pub wanted: usize,
    /// The number of voters that form a quorum.
    pub quorum_size: usize,
    /// The failure tolerance: how many more voters can fail while a quorum remains, with a voter
    /// that may lead. If only one voter is configured to lead, this is `quorum_tolerance`.
    pub survives: usize,
    /// The pending second step of a voter replacement, which either adds or removes a node.
    pub next: Option<NextVoter>,
    /// The current leader, or `None` if this node knows of none.
    pub leader_id: Option<String>,
    /// The voters, sorted by name. While `waiting` is set, the configured voters that will
    /// bootstrap the cluster.
    pub voters: Vec<VoterEntry>,
    /// The standbys: observers that can be promoted to voters.
    pub standbys: Vec<StandbyEntry>,
    /// The nodes that must be declared lost to `voters rescue`, the command that recovers from
    /// quorum loss. Empty while a leader can still be elected.
    #[serde(default)]
    pub lost: Vec<String>,
    /// Instructions for running `voters rescue` if the nodes in `lost` are permanently gone.
    #[serde(default)]
    pub rescue: Option<String>,
    /// The status of the replacement of a failed voter. Only the leader reports this.
    #[serde(default)]
    pub replacement: Option<String>,
    /// The voters that are not listed in this node's configuration file.
    pub not_in_file: Vec<String>,
    /// The nodes that the file lists as voters, but that are not in the voter set.
    pub only_in_file: Vec<String>,
    /// The path of the configuration file.
    pub file: Option<String>,
    /// Why the cluster has not been bootstrapped yet, or `None` once it has.
    pub waiting: Option<String>,
    /// The new gossip address of each voter that is waiting for all the others to reach it there.
    /// Only voters report this.
    #[serde(default, skip_serializing_if = "ByName::is_empty")]
    pub pending_moves: ByName<String>,
    /// How many more voters can fail without a loss of quorum, whether or not any of the rest may
    /// lead.
    pub quorum_tolerance: usize,
    /// The voters without any one of which there can be no leader.
    pub indispensable: Vec<String>,
    /// The unresponsive members that were last known as non-voting, which
    /// `voters rescue --lost-workers` declares lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_workers: Vec<String>,
    /// The live voters that have not told this voter whom they reach, as just after a change of the
    /// voters. Until they have, `survives` may be too low, and `indispensable` too long.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited_reports: Vec<String>,
}

/// The node that is added to or removed from the voter set next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NextVoter {
    /// The node's name.
    pub node_id: String,
    /// True if the node is added, false if it is removed.
    pub joins: bool,
}

/// A member of the voter set, as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterEntry {
    /// The node's name.
    pub node_id: String,
    /// The voter's gossip address.
    pub address: String,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// The time since the voter was last heard from.
    pub last_seen_seconds: Option<f64>,
    /// Why the voter's vote does not count although it is reachable:
    ///
    /// - `lost_store`: it has lost its vote store, and the leader has not readmitted it yet.
    /// - `returning`: it has a new address, and is waiting for the leader to readmit it.
    /// - `moved`: it responds from an address other than the one in the voter set.
    /// - `undialled`: it is only reachable over connections that it opens, and there is no gossip
    ///   key.
    pub problem: Option<String>,
    /// The voter's IP addresses, if the responding node's configuration has a list of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub address_list: Vec<String>,
}

impl VoterEntry {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }

    /// Returns whether this voter's vote currently counts.
    #[must_use]
    pub fn can_vote(&self) -> bool {
        self.problem.is_none()
            && matches!(self.state(), Some(MemberState::Alive | MemberState::Suspect))
    }
}

/// A standby: an observer that can be promoted to a voter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StandbyEntry {
    /// The node's name.
    pub node_id: String,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// How long the node has been in this state.
    pub since_seconds: f64,
}

impl StandbyEntry {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }
}

/// The body of `POST /voters`, which specifies one change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VoterChangeRequest {
    /// Adds this node to the voters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub add: Option<String>,
    /// The new voter's gossip address, as `host:port`, if the cluster does not know it yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Removes this node from the voters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remove: Option<String>,
    /// Replaces the first node with the second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace: Option<[String; 2]>,
    /// Bootstraps the cluster without these configured voters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_without: Option<Vec<String>>,
    /// Recovers from permanent quorum loss: the responding node continues as the only voter. The
    /// listed voters must stay shut down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rescue_without: Option<Vec<String>>,
    /// Applies the change only if the voter set still has this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u32>,
}
