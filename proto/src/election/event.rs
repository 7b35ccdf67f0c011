//! Election events and their causes.

use core::fmt;
use core::time::Duration;
use ringrift_wire::{NodeId, Refusal};

/// A reason, in machine-readable and human-readable form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The stable identifier used in logs, metric labels and JSON.
    pub code: &'static str,
    pub text: &'static str,
}

/// Defines an enum whose variants each have a [`Reason`].
macro_rules! reasons {
    (
        $(#[$doc:meta])*
        pub enum $name:ident {
            $($(#[$variant_doc:meta])* $variant:ident = $code:literal: $text:literal,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            /// All variants, for initializing metric labels.
            pub const ALL: [Self; [$($code),*].len()] = [$(Self::$variant),*];

            /// Returns the code used in logs, labels and JSON.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                self.reason().code
            }

            #[must_use]
            pub const fn reason(self) -> Reason {
                match self { $(Self::$variant => Reason { code: $code, text: $text },)* }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.reason().text)
            }
        }
    };
}

/// A notable change in the election state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// This node started a pre-vote.
    CampaignStarted {
        cause: ElectionCause,
    },
    /// This node started an election in a new term.
    ElectionStarted {
        term: u64,
        cause: ElectionCause,
    },
    /// The round ended without a quorum.
    ElectionLost {
        term: u64,
        why: ElectionLoss,
    },
    LeadershipGained {
        term: u64,
        /// The time from detecting the need for a leader to the deciding vote.
        took: Duration,
    },
    /// This node was re-elected in a higher term without interrupting its leadership.
    TermRaised {
        term: u64,
    },
    /// This leader has taken `term` to restart, stop or start its work.
    WorkControlled {
        term: u64,
        cause: WorkCause,
    },
    /// This node has learned that an operator has stopped the leader's work.
    WorkStopped {
        /// The term of the leader that has announced it.
        term: u64,
    },
    /// This node has learned that the stop has ended.
    WorkStarted {
        term: u64,
    },
    /// This node stopped leading.
    LeadershipLost {
        term: u64,
        cause: LossCause,
    },
    /// The known leader changed. `leader` is `None` if there is none.
    LeaderChanged {
        leader: Option<NodeId>,
        term: u64,
    },
    VoteGranted {
        candidate: NodeId,
        term: u64,
    },
    /// This voter refused a vote request or a heartbeat.
    VoteRefused {
        candidate: NodeId,
        term: u64,
        why: Refusal,
    },
    /// A promise was released before it expired.
    PromiseReleased {
        holder: NodeId,
        term: u64,
    },
    /// This node bootstrapped a new cluster.
    ClusterBootstrapped {
        voters: usize,
    },
    /// This node's voter set changed.
    VotersChanged {
        /// The version of the voter set.
        version: u32,
        voters: usize,
        /// The voter that was added; `None` when this node learns its first voter set.
        joined: Option<NodeId>,
        /// The voter that was removed. A voter that has lost its disk is removed and then added
        /// again.
        left: Option<NodeId>,
    },
    /// A leadership transfer started by this node has finished.
    TransferEnded {
        /// The term that ended, or was to end.
        term: u64,
        cause: LossCause,
        /// The successor that was told to campaign.
        to: Option<NodeId>,
        outcome: TransferOutcome,
    },
    /// This leader changed the lease duration that it requests.
    LeaseChanged {
        length: Duration,
        /// The longest recent gap in contact, which determined the new duration.
        worst_gap: Duration,
    },
    /// The vote store failed or recovered.
    StoreHealth {
        works: bool,
    },
}

impl Event {
    /// Returns whether the event changes the leader, the term or the voter set. Such events must be
    /// published before any of their consequences.
    #[must_use]
    pub const fn changes_leadership(&self) -> bool {
        match self {
            Self::LeadershipGained { .. }
            | Self::LeadershipLost { .. }
            | Self::LeaderChanged { .. }
            | Self::TermRaised { .. }
            | Self::WorkControlled { .. }
            | Self::WorkStopped { .. }
            | Self::WorkStarted { .. }
            | Self::VotersChanged { .. } => true,
            // An unauthenticated peer can trigger most of these with a single datagram, and
            // publishing is expensive.
            Self::CampaignStarted { .. }
            | Self::ElectionStarted { .. }
            | Self::ElectionLost { .. }
            | Self::VoteGranted { .. }
            | Self::VoteRefused { .. }
            | Self::PromiseReleased { .. }
            | Self::ClusterBootstrapped { .. }
            | Self::TransferEnded { .. }
            | Self::LeaseChanged { .. }
            | Self::StoreHealth { .. } => false,
        }
    }
}

reasons! {
    /// Why an election is needed.
    pub enum ElectionCause {
        NoLeader = "no_leader": "there was no leader",
        LeaderSuspected = "leader_suspected": "the leader stopped responding",
        LeaderReleased = "leader_released": "the leader resigned, lost its lease or exited",
        LeaderSilent = "leader_silent": "the leader was unresponsive for a full lease",
        LeaseExpired = "lease_expired": "this node's lease expired",
        /// This voter rejected the pre-vote of a lower-priority candidate, and campaigns in its
        /// place.
        Prompted = "prompted": "a lower-priority voter prompted this node to campaign",
        Triggered = "triggered": "an operator triggered an election",
        HigherTerm = "higher_term": "a voter was already in a higher term",
        HandedOver = "handed_over": "the leader transferred leadership",
    }
}

impl ElectionCause {
    /// Rephrases this cause as the reason why the previous leader stopped leading.
    #[must_use]
    pub const fn as_end_reason(self) -> Reason {
        let text = match self {
            Self::NoLeader | Self::LeaderSilent => "contact with it was lost",
            Self::LeaderSuspected => "it stopped responding",
            Self::LeaderReleased => "it resigned or lost its lease, without naming a successor",
            Self::LeaseExpired => "its lease expired",
            Self::Prompted => "another voter became a candidate",
            // The successor may never have been elected.
            Self::HandedOver => "it resigned and named a successor",
            Self::Triggered | Self::HigherTerm => self.reason().text,
        };
        Reason { text, ..self.reason() }
    }
}

reasons! {
    /// Why a candidate was not elected.
    pub enum ElectionLoss {
        Refused = "refused": "too many voters refused",
        Timeout = "timeout": "too few voters responded",
        Yielded = "yielded": "it yielded to another candidate",
        LeaderAppeared = "leader_appeared": "a leader appeared",
    }
}

reasons! {
    /// Why leadership ended, or is about to end.
    pub enum LossCause {
        LeaseExpired = "lease_expired": "its lease expired",
        Stopped = "stopped": "it was stopped",
        Triggered = "triggered": "an operator triggered an election",
        SteppedDown = "step_down": "an operator requested a step-down",
        Transferred = "transfer": "leadership was transferred on request",
        Drained = "drain": "it was drained",
        Preempted = "preemption": "a higher-priority voter took over",
        /// A gain hook or the `exec` command failed.
        WorkFailed = "work_failed": "its leader work failed",
        Unhealthy = "unhealthy": "its health check, leader work or address failed, or it lacked that work",
        /// Leader work had to be stopped before the lease expired.
        LeaseExpiring = "lease_thin": "its lease was about to expire",
        StoreFailed = "store_failed": "its vote store failed",
        CommitsStalled = "commits_stalled": "it could not reach a majority that stores the lock table",
        Superseded = "superseded": "another leader changed the voter set",
    }
}

reasons! {
    /// Why a leader stops or starts its work, and remains the leader.
    pub enum WorkCause {
        Restart = "work_restart": "an operator restarted its work",
        Stop = "work_stop": "an operator stopped its work",
        Start = "work_start": "an operator started its work",
        FailingCheck = "restart_after": "it restarted its work, which kept failing the health check",
    }
}

/// Why leader work has to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// Leadership is ending.
    Loss(LossCause),
    /// This node remains the leader.
    InPlace(WorkCause),
}

impl StopCause {
    /// Returns the code that `on_lose` receives.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Loss(cause) => cause.as_str(),
            Self::InPlace(cause) => cause.as_str(),
        }
    }
}

impl From<LossCause> for StopCause {
    fn from(cause: LossCause) -> Self {
        Self::Loss(cause)
    }
}

/// How a [`LossCause`] is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consequences {
    /// Leadership ends even if no successor is ready.
    pub is_unconditional: bool,
    /// Nothing has failed, so the leader keeps renewing its lease while its work stops.
    pub is_planned: bool,
    /// The former leader ranks last during the step-down cooldown.
    pub ranks_last: bool,
    /// The loss deserves an operator's attention.
    pub is_abnormal: bool,
    /// The former leader would fail again immediately, so it lets the other voters campaign first.
    pub backs_off: bool,
    pub targets: Targets,
    /// The cause recorded for the following election.
    pub election_cause: ElectionCause,
}

impl Consequences {
    /// The defaults, from which each cause lists its differences.
    const BASE: Self = Self {
        is_unconditional: false,
        is_planned: false,
        ranks_last: false,
        is_abnormal: false,
        backs_off: false,
        targets: Targets::Any,
        election_cause: ElectionCause::LeaderReleased,
    };
}

/// The voters that a leader considers as successors. If the successor fails while leader work is
/// stopping, any eligible voter can replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Targets {
    /// All eligible voters.
    Any,
    /// Voters that may preempt the leader.
    Better,
    /// Eligible voters that are healthy, subject to the [`Succession`](super::Succession), and then its
    /// last resorts.
    Healthy,
    /// Eligible voters that keep up with the lock table.
    Current,
}

impl LossCause {
    /// Returns how this cause is handled. Behaviour specific to a single cause is implemented where
    /// it applies.
    #[must_use]
    pub const fn consequences(self) -> Consequences {
        match self {
            Self::LeaseExpired => Consequences {
                is_unconditional: true,
                is_abnormal: true,
                election_cause: ElectionCause::LeaseExpired,
                ..Consequences::BASE
            },
            Self::Stopped => Consequences { is_unconditional: true, ..Consequences::BASE },
            Self::Triggered => Consequences {
                is_planned: true,
                ranks_last: true,
                election_cause: ElectionCause::Triggered,
                ..Consequences::BASE
            },
            Self::SteppedDown => Consequences {
                is_planned: true,
                ranks_last: true,
                election_cause: ElectionCause::Triggered,
                ..Consequences::BASE
            },
            Self::Transferred => Consequences {
                is_planned: true,
                ranks_last: true,
                election_cause: ElectionCause::Triggered,
                ..Consequences::BASE
            },
            Self::Drained => Consequences {
                is_planned: true,
                election_cause: ElectionCause::Triggered,
                ..Consequences::BASE
            },
            Self::Preempted => {
                Consequences { is_planned: true, targets: Targets::Better, ..Consequences::BASE }
            }
            Self::WorkFailed => Consequences {
                is_unconditional: true,
                ranks_last: true,
                is_abnormal: true,
                backs_off: true,
                ..Consequences::BASE
            },
            Self::Unhealthy => Consequences {
                is_planned: true,
                ranks_last: true,
                is_abnormal: true,
                targets: Targets::Healthy,
                ..Consequences::BASE
            },
            Self::LeaseExpiring => Consequences {
                is_unconditional: true,
                ranks_last: true,
                is_abnormal: true,
                backs_off: true,
                ..Consequences::BASE
            },
            // Not planned: promises cannot be written, so renewal cannot be relied on.
            Self::StoreFailed => {
                Consequences { ranks_last: true, is_abnormal: true, ..Consequences::BASE }
            }
            Self::CommitsStalled => Consequences {
                is_planned: true,
                ranks_last: true,
                is_abnormal: true,
                targets: Targets::Current,
                ..Consequences::BASE
            },
            Self::Superseded => Consequences {
                is_unconditional: true,
                ranks_last: true,
                is_abnormal: true,
                election_cause: ElectionCause::HigherTerm,
                ..Consequences::BASE
            },
        }
    }
}

reasons! {
    /// How a transfer ended.
    pub enum TransferOutcome {
        /// A ready successor was told to campaign.
        HandedOver = "handed": "this node transferred leadership",
        /// The leader had to resign without a successor.
        Released = "released": "this node gave up leadership without a successor",
        NoTarget = "no_target": "no other voter was ready to take over, so this node remains leader",
        LeaseExpired = "lease_expired": "this node gave up leadership without a successor",
    }
}
