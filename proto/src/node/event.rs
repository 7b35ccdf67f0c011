//! The events that a node emits for logs, metrics and subscribers.

use core::net::SocketAddr;
use ringrift_wire::NodeId;

use crate::audit::AdminCommand;
use crate::locks::LockEvent;
use crate::{election, membership};

/// An event from any component of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Member(membership::Event),
    Election(election::Event),
    Lock(LockEvent),
    /// An election message with a voter's name arrived from an address that is not that voter's,
    /// and was ignored.
    ForeignAddress {
        voter: NodeId,
    },
    /// A machine presented a join token, and is being sent the configuration and the gossip keys.
    MachineAdmitted {
        name: NodeId,
        address: SocketAddr,
    },
    /// This node has executed an operator's command.
    AdminCommand(AdminCommand),
}
