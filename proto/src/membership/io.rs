//! The parameters, events and outputs of the membership state machine.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Boot, Message, NodeId};
use std::collections::VecDeque;

use super::unroutable::Unroutable;

/// Maximum number of queued outputs.
const MAX_OUTPUTS: usize = 4_096;

/// Membership timing and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Params {
    /// The time between probe rounds (SWIM's protocol period). At least 10 ms.
    pub probe_interval: Duration,
    /// A fixed timeout for direct acks. With `None`, the timeout follows the measured round-trip
    /// time, between 1/20 and 1/2 of the probe interval.
    pub probe_timeout: Option<Duration>,
    /// A suspect that is silent for this long is declared dead, even if its suspicion would last
    /// longer.
    pub peer_timeout: Duration,
    /// Whether unconfigured nodes may join as observers.
    pub open: bool,
    /// The maximum size of the member table.
    pub max_members: usize,
}

/// The identity of the local node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNode {
    pub id: NodeId,
    pub boot: Boot,
    /// The advertised address.
    pub address: SocketAddr,
    /// The initial incarnation.
    pub incarnation: u32,
    /// Whether this node is a voter.
    pub voter: bool,
}

/// A member that is listed in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed {
    pub id: NodeId,
    /// `None` until the host name is resolved.
    pub address: Option<SocketAddr>,
    /// Whether the member is configured as a voter.
    pub voter: bool,
}

/// How an accusation was refuted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Refutation {
    /// The member responded to this node, which was its only accuser.
    Answered,
    /// The member raised its incarnation.
    Incarnation,
    /// The member had been declared dead, and raised its incarnation.
    Returned,
}

/// A change in a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The member was seen for the first time.
    MemberJoined { member: NodeId, address: SocketAddr },
    MemberSuspected {
        member: NodeId,
        /// The accuser.
        by: NodeId,
    },
    /// Another node also accuses the suspect.
    SuspicionConfirmed {
        member: NodeId,
        /// The additional accuser.
        by: NodeId,
    },
    /// The member responds again but is flapping, so it is suppressed: it stays dead until it has
    /// been stable for `length`.
    MemberSuppressed {
        member: NodeId,
        /// How long the member must respond without interruption.
        length: Duration,
    },
    /// The member refuted an accusation, or returned after being declared dead.
    MemberRefuted { member: NodeId, how: Refutation },
    /// The member was declared dead.
    MemberDied {
        member: NodeId,
        /// The node that declared the member dead.
        by: NodeId,
    },
    /// The member left gracefully.
    MemberLeft { member: NodeId },
    /// A new process has taken over the member's name.
    MemberRestarted { member: NodeId },
    /// The member responds at a new address, and its previous one is silent or no longer
    /// configured.
    MemberMoved { member: NodeId, address: SocketAddr },
    /// The member's host name resolves to an unroutable address, or the member advertises one.
    AddressRefused { member: NodeId, address: SocketAddr, why: Unroutable },
    /// A second live process uses the member's name and was rejected.
    NameInConflict {
        member: NodeId,
        /// The address of the first process.
        address: SocketAddr,
        /// The address of the rejected process.
        second: SocketAddr,
    },
    /// Another process already uses this node's name. The cluster ignores this process, which must
    /// exit.
    NameTaken {
        /// The address of the first process.
        address: SocketAddr,
    },
}

impl Event {
    /// Returns the member that the event is about, or `None` if it is about this node.
    #[must_use]
    pub const fn member(&self) -> Option<NodeId> {
        match *self {
            Self::MemberJoined { member, .. }
            | Self::MemberSuspected { member, .. }
            | Self::SuspicionConfirmed { member, .. }
            | Self::MemberSuppressed { member, .. }
            | Self::MemberRefuted { member, .. }
            | Self::MemberDied { member, .. }
            | Self::MemberLeft { member }
            | Self::MemberRestarted { member }
            | Self::MemberMoved { member, .. }
            | Self::AddressRefused { member, .. }
            | Self::NameInConflict { member, .. } => Some(member),
            Self::NameTaken { .. } => None,
        }
    }
}

/// An output of the state machine. Outputs must be handled in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Send {
        to: SocketAddr,
        /// The intended recipient.
        member: NodeId,
        message: Message,
    },
    Event(Event),
    /// A suspect now counts as [lost](super::Member::lost_since).
    Lost {
        member: NodeId,
    },
    /// A member acknowledged a ping from this node.
    RoundTrip {
        member: NodeId,
        /// The time from ping to ack.
        took: Duration,
    },
}

/// Counters since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipCounters {
    /// Accusations made by this node.
    pub suspicions_raised: u64,
    /// Suspicions that the suspect refuted.
    pub suspicions_refuted: u64,
    /// Suspicions that ended in a death.
    pub suspicions_confirmed: u64,
    /// Returns of dead members that flap damping suppressed.
    pub returns_suppressed: u64,
    /// Updates that changed the member table.
    pub updates_applied: u64,
    /// Duplicate live processes found under a member's name.
    pub name_conflicts: u64,
    /// Addresses rejected as unroutable.
    pub addresses_refused: u64,
    /// Times that this process was paused for more than a probe interval.
    pub late_loops: u64,
    /// Items dropped because a queue or table was full, or a budget was spent.
    pub overflows: u64,
}

/// Queued outputs and counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    pub(super) queue: VecDeque<Output>,
    pub(super) counters: MembershipCounters,
}

impl Outbox {
    pub(super) fn push(&mut self, output: Output) {
        if self.queue.len() >= MAX_OUTPUTS {
            self.counters.overflows += 1;
        } else {
            self.queue.push_back(output);
        }
    }

    pub(super) fn notify(&mut self, event: Event) {
        self.push(Output::Event(event));
    }
}
