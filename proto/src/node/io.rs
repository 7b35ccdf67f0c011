//! The parameters, inputs and outputs of a node.
//!
//! The driver feeds the node one [`Input`] at a time and performs every [`Output`] in order.

use core::net::SocketAddr;
use ringrift_wire::{Boot, Envelope, Message, NodeId, Removal};

use super::{Event, Persisted, Setup, StandbyParams};
use crate::election::record::Write;
use crate::election::{self, Command, Fact, Reply, StopCause};
use crate::locks::TableWrite;
use crate::membership;
use crate::path_monitor::PathReport;
use crate::tailscale::SharedLan;
use crate::time::Instant;

/// The parameters of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Params {
    pub setup: Setup,
    /// Election timing and priorities.
    pub election: election::Params,
    /// Membership timing and limits.
    pub membership: membership::Params,
    /// The policy for replacing voters automatically.
    pub standbys: StandbyParams,
}

/// An input from the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A datagram arrived and was decoded.
    Datagram {
        /// The source address of the datagram.
        from: SocketAddr,
        /// The message and its sender.
        envelope: Envelope,
    },
    /// The deadline from [`super::Node::poll_timeout`] has passed. It is safe to send this early,
    /// late or repeatedly.
    Timeout,
    /// An observation by the driver.
    Fact(Fact),
    /// A command from an operator or from the driver.
    Command {
        /// Chosen by the driver, and echoed in the reply.
        command_id: u64,
        command: Command,
    },
    /// The write of [`Output::Persist`] has completed.
    Persisted(Persisted),
    /// The write of [`Output::StoreTable`] has completed.
    TableStored { succeeded: bool },
    /// The set of addresses in Tailscale's range that are on a LAN has changed.
    SharedLan(SharedLan),
    /// The verdicts of the [path monitor](crate::path_monitor) have changed.
    Paths(PathReport),
    /// This node has a new address, while the one in the voter set still works.
    MovePlanned(SocketAddr),
    /// This node's address has changed. Unlike a planned move, this takes effect immediately.
    AddressChanged(SocketAddr),
    /// The host name of a peer was resolved.
    Resolved {
        peer: NodeId,
        /// The addresses in order of preference. At most [`membership::MAX_ADDRESSES`] are used.
        addresses: Vec<SocketAddr>,
    },
}

/// An action for the driver. Outputs must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write this to stable storage, and then send [`Input::Persisted`]. A write that has not
    /// started may be replaced by a later one of the same kind, provided that both are
    /// acknowledged.
    Persist {
        /// Echoed in [`Input::Persisted`].
        write_id: u64,
        write: Write,
    },
    /// Write the lock table, and then send [`Input::TableStored`]. No further table write is
    /// requested until then.
    StoreTable(TableWrite),
    /// Store the removals for [`super::Node::restore_removals`]. No acknowledgement is expected.
    StoreRemovals(Vec<Removal>),
    Send {
        to: SocketAddr,
        message: Message,
    },
    /// Start the leader work: the hooks and the `exec` command that run only on the leader.
    StartWork {
        /// The fencing token of this run.
        term: u64,
    },
    /// Stop the leader work, and then send [`Fact::WorkEnded`]. Until then the node remains leader
    /// and does not release the voters from their promises. If it is giving up leadership, it stops
    /// renewing its lease after the deadline `by`.
    StopWork {
        /// The term that the work belongs to.
        term: u64,
        cause: StopCause,
        /// The deadline. It exceeds the end of the lease only while the lease is being renewed.
        by: Instant,
    },
    Notify(Event),
    /// The reply to a command.
    Reply {
        /// The ID from [`Input::Command`].
        command_id: u64,
        reply: Reply,
    },
}

/// The message that the supervisor sends to the other voters if this process crashes.
///
/// It releases their promises for every term that the process may have led or campaigned in, so
/// that they need not wait for the lease to expire. It must only be sent after the process has
/// exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashRelease {
    /// The process whose leadership is released.
    pub boot: Boot,
    pub message: Message,
    /// The known addresses of the other voters.
    pub to: Vec<SocketAddr>,
}
