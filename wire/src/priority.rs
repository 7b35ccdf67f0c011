//! The status that a voter advertises: its priority, its eligibility and, on the leader, the
//! planned successor.

use bincode::{Decode, Encode};

use crate::NodeId;

/// The criteria by which voters are ranked. The election decides their precedence; the order of the
/// fields has no meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Priority {
    pub eligibility: Eligibility,
    /// The voter temporarily ranks last, because its campaign failed or it stepped down on request.
    pub ranks_last: bool,
    /// Instability bucket, 0 is best.
    pub instability: u8,
    /// Centrality bucket, 0 is best.
    pub centrality: u8,
    /// 1 without a GPU and 0 with one, so that lower is better here too.
    pub lacks_gpu: u8,
    /// Configured order, 1 is best.
    pub order: u16,
}

/// Whether a voter may lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Eligibility {
    Eligible,
    /// An operator has drained the voter. It may not lead until it is resumed.
    Drained,
    /// The voter is configured never to lead.
    NeverLeads,
    /// Leader work failed on this voter. It may not lead until the next retry.
    WorkFailed,
    /// The voter's health check fails, or leader work has failed on it repeatedly. It leads only if
    /// no healthier voter can.
    Unhealthy,
}

impl Eligibility {
    /// Returns whether the voter is barred from leading.
    #[must_use]
    pub const fn is_excluded(self) -> bool {
        matches!(self, Self::Drained | Self::NeverLeads | Self::WorkFailed)
    }

    /// Returns the name used in JSON, or `None` for a fully eligible voter.
    #[must_use]
    pub const fn reason(self) -> Option<&'static str> {
        match self {
            Self::Eligible => None,
            Self::Drained => Some("drained"),
            Self::NeverLeads => Some("never_leads"),
            Self::WorkFailed => Some("work_failed"),
            Self::Unhealthy => Some("unhealthy"),
        }
    }
}

/// The status that a voter attaches to its acks, so that every node learns how the voters rank and
/// which of them may lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct VoterNotice {
    pub priority: Priority,
    /// Seconds until the voter's rank improves automatically, because it has been up or has ranked
    /// last for long enough. 0 if no improvement is pending.
    pub stable_in_s: u16,
    /// Set only by the leader.
    pub leadership: Option<LeaderNotice>,
}

/// The part of a [`VoterNotice`] that only the leader sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LeaderNotice {
    /// Milliseconds since the leader was elected.
    pub tenure_ms: u64,
    /// The planned successor and, if known, the number of seconds until it takes over.
    pub successor: Option<(NodeId, Option<u32>)>,
}
