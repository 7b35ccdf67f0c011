//! `GET /members`: the membership table and the reachability between voters.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{ByName, MemberState, present};

/// The response to `GET /members`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MembersResponse {
    /// The responding node.
    pub node_id: String,
    /// Lifeguard's local health score, where 0 is healthy.
    pub local_health: u32,
    /// The members that match the request's filter, starting with this node if it does.
    pub members: Vec<MemberInfo>,
    /// The reachability of the other voters, from each voter that has reported it.
    pub voter_reachability: ByName<VoterReachability>,
}

/// A cluster member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MemberInfo {
    /// The node's name.
    pub node_id: String,
    /// Whether this is the responding node.
    pub is_self: bool,
    /// `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub state: String,
    /// How long the member has been in this state.
    pub since_seconds: f64,
    /// The boot sequence of the member's process, which increases with each restart.
    pub boot_sequence: Option<u64>,
    /// The member's SWIM incarnation.
    pub incarnation: u32,
    /// The member's gossip address, or `None` until its host name is resolved.
    pub address: Option<String>,
    /// `udp`, or `tcp` if UDP is blocked. `None` for the responding node.
    pub via: Option<String>,
    /// The smoothed round-trip time.
    pub rtt_ms: Option<f64>,
    /// The fraction of recent probes that failed, from 0 to 1.
    pub packet_loss_rate: f64,
    /// The time since a datagram was last received from the node.
    pub last_seen_seconds: Option<f64>,
    /// The nodes that suspect the member.
    pub suspected_by: Vec<String>,
    /// Details of the current suspicion, if any.
    pub suspicion: Option<SuspicionInfo>,
    /// The node that declared the member dead.
    pub declared_dead_by: Option<String>,
    /// How the last suspicion was refuted.
    pub last_refutation: Option<RefutationInfo>,
    /// Whether the member is suppressed by flap damping: it responds, but still counts as dead
    /// because it has been flapping.
    pub held_off: bool,
    /// The time until the suppression ends.
    pub held_off_seconds_left: Option<f64>,
    /// Statistics of the probes sent to the member. `None` for the responding node.
    pub probes: Option<ProbeCounts>,
    /// A description of a second live process with the same name, if there is one.
    pub conflict: Option<String>,
    /// A description of an address of this node that was rejected, and why.
    pub address_refused: Option<String>,
    /// The labels that the member has given itself. They are untrusted text.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Only with `?versions=true`: the release that the member runs, or null if it is unknown.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub version: Option<Option<String>>,
    /// Why the version is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_error: Option<String>,
}

impl MemberInfo {
    /// Returns the state, or `None` if this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<MemberState> {
        MemberState::from_name(&self.state)
    }
}

/// A suspicion that a member has failed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SuspicionInfo {
    /// The node that raised the suspicion.
    pub by: String,
    /// The time since the suspicion was raised.
    pub since_seconds: f64,
    /// The nodes that confirmed the suspicion.
    pub confirmed_by: Vec<Accusation>,
}

/// One node's confirmation of a suspicion.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Accusation {
    /// The confirming node.
    pub by: String,
    /// The time since the confirmation.
    pub since_seconds: f64,
}

/// The refutation of a suspicion.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct RefutationInfo {
    /// How the suspicion was refuted: `answered`, `incarnation` or `returned`.
    pub how: String,
    /// The time since the refutation.
    pub seconds_ago: f64,
    /// The nodes that had suspected the member.
    pub accused_by: Vec<String>,
}

/// The outcomes of this node's probes of a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ProbeCounts {
    /// Probes acknowledged in time.
    pub answered: u64,
    /// Probes that were not acknowledged.
    pub failed: u64,
    /// Probes acknowledged after their timeout.
    pub late: u64,
}

/// One voter's view of its links to the other voters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterReachability {
    /// The time since the voter sent this report.
    pub told_seconds_ago: f64,
    /// The link to each other voter, or `None` if that voter is unreachable.
    pub hears: ByName<Option<LinkInfo>>,
}

/// The quality of the link between two voters, as coarse upper bounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LinkInfo {
    /// An exclusive upper bound on the round-trip time.
    pub rtt_ms_below: f64,
    /// An inclusive upper bound on the packet loss rate, from 0 to 1.
    pub packet_loss_rate_up_to: f64,
}
