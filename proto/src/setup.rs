//! The startup settings that all parts of a node share.

use core::net::{IpAddr, SocketAddr};
use ringrift_wire::{Boot, NodeId};
use std::collections::BTreeSet;

/// The identity of this node, and the cluster described by its configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// This node's name.
    pub id: NodeId,
    pub boot: Boot,
    /// The start time of the process, in Unix seconds.
    pub started_unix: u64,
    /// The advertised address.
    pub address: SocketAddr,
    /// The configured voters, which bootstrap a new cluster.
    pub initial_voters: BTreeSet<NodeId>,
    /// The target number of voters; 0 keeps the number that bootstrapped the cluster.
    pub voter_count: u8,
    /// Whether this is the first start of a cluster that should grow beyond its configured voters.
    pub bootstraps_alone: bool,
    /// Whether the configured voters would gossip on public addresses without a key. Only an
    /// operator may then bootstrap the cluster.
    pub is_exposed: bool,
    /// Whether the same holds if a voter turns out to be at a public address, as when a host name
    /// resolves to one.
    pub forbids_public_voters: bool,
    /// Every other configured host.
    pub peers: Vec<Peer>,
    /// Every IP address that the configuration spells out, including the further ones of an address
    /// list and this node's own.
    pub listed_ips: BTreeSet<IpAddr>,
    /// Whether the cluster has a gossip key. If so, any member is trusted to report the voter set;
    /// otherwise only configured hosts are.
    pub has_key: bool,
    /// Seed of the node's random generator.
    pub rng_seed: u64,
}

impl Setup {
    /// Returns whether the cluster is meant to have so many more voters than the configured ones that
    /// it could be running without them.
    pub(crate) fn may_have_outgrown_seed(&self) -> bool {
        2 * self.initial_voters.len() <= usize::from(self.voter_count)
    }
}

/// Another host from the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: NodeId,
    /// `None` until the host name is resolved.
    pub address: Option<SocketAddr>,
}
