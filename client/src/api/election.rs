//! `GET /election/status`: the current election state, the voter ranking and the election history.

use serde::{Deserialize, Serialize};

use super::timeline::Timeline;
use super::{ByName, Ineligibility, Vote};

/// The response to `GET /election/status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ElectionStatusResponse {
    /// The responding node.
    pub node_id: String,
    /// The node's role.
    pub role: String,
    /// The leader, as in `/status`.
    pub leader_id: Option<String>,
    /// Why there is no leader.
    pub no_leader_reason: Option<String>,
    /// The highest term that the node has seen.
    pub term: u64,
    /// The candidate that the node voted for in its latest term.
    pub voted_for: Option<String>,
    /// All voters, in configuration order.
    pub voters: Vec<String>,
    /// The nodes that are currently campaigning.
    pub candidates: Vec<String>,
    /// The number of voters that form a quorum.
    pub quorum_size: usize,
    /// The number of reachable voters, including this node.
    pub voters_alive: usize,
    /// Whether a quorum is reachable.
    pub quorum_ok: bool,
    /// Whether this node is a candidate.
    pub election_in_progress: bool,
    /// The leader's lease.
    pub lease: LeaseInfo,
    /// This voter's current promise.
    pub promise: PromiseInfo,
    /// The voters, highest priority first.
    pub priority: Vec<RankedVoter>,
    /// The higher-priority voter that would take over. Only the leader reports this.
    pub preemption: Option<PreemptionInfo>,
    /// Explanations of the current state.
    pub why: Reasons,
    /// The time until `POST /election/trigger` is accepted again.
    pub cooldown_seconds: f64,
    /// Whether this voter is drained, and so does not lead until it is resumed.
    pub drained: bool,
    /// Recent elections, newest first.
    pub last_elections: Vec<ElectionRecord>,
    /// Only with `?timeline=SCOPE`: the past leaders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
}

impl ElectionStatusResponse {
    /// Returns the election that the current leader won, if it is still in the history.
    #[must_use]
    pub fn current(&self) -> Option<&ElectionRecord> {
        // The terms may differ, because a leader can raise its term without a follower seeing an
        // election.
        let latest = self.last_elections.iter().find(|election| election.winner.is_some());
        latest.filter(|election| election.winner == self.leader_id && election.ended.is_none())
    }
}

/// The leader's lease.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LeaseInfo {
    /// The leader.
    pub holder: Option<String>,
    /// The time remaining on the lease, or 0 if this node is not the leader.
    pub ttl_seconds: f64,
    /// The time since the lease was renewed or, on other nodes, since the last contact with the
    /// leader.
    pub renewed_seconds_ago: Option<f64>,
}

/// A voter's side of the lease: its promise not to vote for another node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PromiseInfo {
    /// The node that the promise was made to.
    pub to: Option<String>,
    /// The time until the promise expires.
    pub expires_in_seconds: f64,
}

/// A voter's rank and the criteria that determine it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct RankedVoter {
    /// The node's name.
    pub node_id: String,
    /// The voter's rank, where 1 is best.
    pub rank: usize,
    /// The stability class of the voter's process, where 0 is best.
    pub stability: u8,
    /// The class of the voter's connectivity to the other voters, where 0 is best.
    pub centrality: u8,
    /// Whether the voter has a GPU.
    pub gpu: bool,
    /// The voter's position in the configured order, where 1 is best.
    pub configured: u16,
    /// Why the voter may not lead: `drained`, `never_leads` or `work_failed`. `unhealthy` means
    /// that it leads only if no healthy voter can. `None` if it is eligible.
    pub ineligible: Option<String>,
    /// Whether the voter temporarily ranks last, because it stepped down on request.
    pub last: bool,
    /// The voter's most recent response to an election message.
    pub said: Option<VoterWord>,
}

impl RankedVoter {
    /// Returns why the voter may not lead. `None` also stands for a reason that this release does
    /// not know, so test the field to learn whether the voter is eligible.
    #[must_use]
    pub fn ineligibility(&self) -> Option<Ineligibility> {
        Ineligibility::from_name(self.ineligible.as_deref()?)
    }
}

/// A voter's most recent response to an election message.
///
/// Also available as [`VoterResponseInfo`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterWord {
    /// A machine-readable code, such as `acknowledged` or `refused_vote`.
    pub what: String,
    /// The reason, if the voter gave one.
    pub why: Option<String>,
    /// A human-readable form of `what` and `why`.
    #[serde(default)]
    pub text: String,
    /// The time since the response.
    pub seconds_ago: f64,
}

/// A more descriptive name for [`VoterWord`].
pub type VoterResponseInfo = VoterWord;

/// A pending preemption.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PreemptionInfo {
    /// The higher-priority voter.
    pub candidate: String,
    /// A machine-readable code for the condition that delays the preemption.
    pub blocked_by: String,
    /// The time until the preemption, if known.
    pub in_seconds: Option<f64>,
}

/// Human-readable explanations of the election state. Each is `None` if it does not apply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Reasons {
    /// Why there is no leader.
    pub no_leader: Option<String>,
    /// Why this node is not the leader.
    pub not_leading: Option<String>,
    /// Why no higher-priority voter takes over.
    pub no_preemption: Option<String>,
}

/// An election, as observed by this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ElectionRecord {
    /// The term of the election.
    pub term: u64,
    /// A machine-readable code for the cause of the election.
    pub cause: String,
    /// The cause as a human-readable clause that can follow "because".
    #[serde(default)]
    pub why: String,
    /// The node that was elected, if any.
    pub winner: Option<String>,
    /// When the election started.
    pub started_at: String,
    /// How long the election took.
    pub duration_seconds: f64,
    /// How the winner's leadership ended, if it has.
    pub ended: Option<ElectionEnd>,
    /// `granted`, `refused` or `silent` for each voter that was asked. Empty if another node was
    /// the candidate.
    pub votes: ByName<String>,
}

impl ElectionRecord {
    /// Returns the number of voters that granted their vote.
    #[must_use]
    pub fn votes_granted(&self) -> usize {
        self.votes.values().filter(|vote| Vote::from_name(vote) == Some(Vote::Granted)).count()
    }
}

/// The end of a leadership.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ElectionEnd {
    /// A machine-readable code for the cause.
    pub cause: String,
    /// The cause in human-readable form.
    #[serde(default)]
    pub why: String,
    /// When the leadership ended.
    pub at: String,
    /// How long the leadership lasted.
    pub lasted_seconds: f64,
}
