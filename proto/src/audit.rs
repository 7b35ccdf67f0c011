//! The record of an admin command, which the node passes on as an event.

use core::fmt;
use core::net::IpAddr;
use ringrift_wire::{NodeId, UserName};

/// An admin command that has taken effect, or may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminCommand {
    /// The subcommand as it is typed, such as `voters remove`.
    pub name: &'static str,
    /// The node, lock or job that the command names.
    pub subject: Option<NodeId>,
    pub origin: Origin,
    pub has_succeeded: bool,
}

/// The sender of an admin command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// `None` if the command was sent over TCP, where users cannot be identified.
    pub user: Option<UserName>,
    pub machine: Machine,
}

/// The machine on which an admin command was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    Node(NodeId),
    /// The source address of a TCP connection.
    Address(IpAddr),
}

impl fmt::Display for AdminCommand {
    /// Formats the command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject {
            Some(subject) => write!(f, "{} {subject}", self.name),
            None => f.write_str(self.name),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}
