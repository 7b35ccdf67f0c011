//! A summary of each voter's latest election message. Used only for diagnostics.

use core::fmt;
use ringrift_wire::{Message, PreVoteResult, Refusal, TransferRejection, Verdict};

use super::Reason;

/// The latest election message from a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastResponse {
    Leads,
    /// The voter released its term.
    Released,
    /// The voter's supervisor, or its next process, released the term of a process that has exited.
    Exited,
    Campaigning,
    /// The voter granted this node's pre-vote.
    PreVoteGranted,
    PreVoteRejected(Refusal),
    /// The voter rejected this node's pre-vote because it has a higher priority.
    Outranks,
    Voted,
    /// The voter refused its vote.
    Refused(Refusal),
    /// The voter acknowledged this node's heartbeat.
    Acknowledged,
    Unacknowledged(Refusal),
    /// The voter is ready to succeed this leader.
    Ready,
    Unready(TransferRejection),
}

impl LastResponse {
    /// Summarizes `message`, or returns `None` if it reveals no election state.
    #[must_use]
    pub const fn of(message: &Message) -> Option<Self> {
        Some(match message {
            Message::Heartbeat(_) => Self::Leads,
            Message::Release(release) if release.dead => Self::Exited,
            Message::Release(_) | Message::TimeoutNow(_) => Self::Released,
            Message::VoteRequest(_) => Self::Campaigning,
            Message::PreVoteReply(reply) => match reply.result {
                PreVoteResult::WouldGrant { .. } => Self::PreVoteGranted,
                PreVoteResult::Rejected(reason) => Self::PreVoteRejected(reason),
                PreVoteResult::Outranked(_) => Self::Outranks,
            },
            Message::VoteReply(reply) => match reply.verdict {
                Verdict::Granted => Self::Voted,
                Verdict::Refused(reason) => Self::Refused(reason),
            },
            Message::HeartbeatReply(reply) => match reply.verdict {
                Verdict::Granted => Self::Acknowledged,
                Verdict::Refused(reason) => Self::Unacknowledged(reason),
            },
            Message::TransferReply(reply) => match reply.rejection {
                None => Self::Ready,
                Some(reason) => Self::Unready(reason),
            },
            _ => return None,
        })
    }

    /// Returns whether the voter refused because it cannot write its vote store.
    #[must_use]
    pub const fn is_store_failure(self) -> bool {
        matches!(
            self,
            Self::PreVoteRejected(Refusal::Store)
                | Self::Refused(Refusal::Store)
                | Self::Unacknowledged(Refusal::Store)
                | Self::Unready(TransferRejection::Store)
        )
    }

    /// Returns what the voter did.
    #[must_use]
    pub const fn summary(self) -> Reason {
        let (code, text) = match self {
            Self::Leads => ("leads", "leads"),
            Self::Released => ("released", "stepped down"),
            Self::Exited => ("released", "its process ended"),
            Self::Campaigning => ("stands", "is a candidate"),
            Self::PreVoteGranted => ("would_vote", "would vote for this node"),
            Self::PreVoteRejected(_) => ("would_not_vote", "would not vote for this node"),
            Self::Outranks => ("is_better", "has a higher priority"),
            Self::Voted => ("voted", "voted for this node"),
            Self::Refused(_) => ("refused_vote", "refused its vote"),
            Self::Acknowledged => ("acknowledged", "acknowledged the lease"),
            Self::Unacknowledged(_) => ("refused_heartbeat", "refused to acknowledge the lease"),
            Self::Ready => ("ready", "is ready to take over"),
            Self::Unready(_) => ("not_ready", "is not ready to lead"),
        };
        Reason { code, text }
    }

    /// Returns the reason for a refusal.
    #[must_use]
    pub const fn reason(self) -> Option<Reason> {
        match self {
            Self::PreVoteRejected(reason)
            | Self::Refused(reason)
            | Self::Unacknowledged(reason) => Some(refusal_reason(reason)),
            Self::Unready(reason) => {
                Some(Reason { code: reason.as_str(), text: rejection_text(reason) })
            }
            Self::Leads
            | Self::Released
            | Self::Exited
            | Self::Campaigning
            | Self::PreVoteGranted
            | Self::Outranks
            | Self::Voted
            | Self::Acknowledged
            | Self::Ready => None,
        }
    }
}

impl fmt::Display for LastResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.summary().text)?;
        self.reason().map_or(Ok(()), |reason| write!(f, ": {}", reason.text))
    }
}

/// Describes why a voter refused a vote or a heartbeat.
#[must_use]
pub const fn refusal_reason(reason: Refusal) -> Reason {
    let (code, text) = match reason {
        Refusal::VoterSet => ("voter_set", NEWER_VOTER_SET),
        Refusal::Term => ("term", "it is in a higher term"),
        Refusal::Voted => ("voted", "it has voted for another candidate"),
        Refusal::Promised { .. } => ("promised", "another leader's lease has not expired"),
        Refusal::Abstaining { .. } => ("abstaining", ABSTAINS),
        Refusal::Store => ("store", STORE_FAILED),
        Refusal::LeaderAlive { .. } => ("leader_alive", "it is in contact with a leader"),
        Refusal::Lease => ("lease", "the lease is too long"),
    };
    Reason { code, text }
}

const fn rejection_text(reason: TransferRejection) -> &'static str {
    match reason {
        TransferRejection::Drained => "it is drained or configured never to lead",
        TransferRejection::Store => STORE_FAILED,
        TransferRejection::Abstaining => ABSTAINS,
        TransferRejection::NoQuorum => "it cannot reach a quorum",
        TransferRejection::VoterSet => NEWER_VOTER_SET,
        TransferRejection::Stopping => "it is shutting down",
        TransferRejection::NotFollowing => "it follows another leader",
    }
}

const NEWER_VOTER_SET: &str = "it has a newer or more recently confirmed voter set";
const ABSTAINS: &str = "it restarted and is abstaining until any earlier promise expires";
const STORE_FAILED: &str = "it cannot write its vote store";

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::{Release, VoterSetId};

    #[test]
    fn crash_release_is_no_step_down() {
        for (dead, expected) in [(false, LastResponse::Released), (true, LastResponse::Exited)] {
            let release = Release { set: VoterSetId::default(), nonce: 1, term: 1, dead };
            assert_eq!(LastResponse::of(&Message::Release(release)), Some(expected));
            assert_eq!(expected.summary().code, "released");
        }
    }
}
