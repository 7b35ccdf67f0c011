//! Compares the configured address lists with the running cluster. Lists are written by hand, so
//! any of them may be missing, misspelt or outdated.

use core::net::{IpAddr, SocketAddr};
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};

use crate::tailscale::SharedLan;

/// A node's view of the running cluster.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The address that this node advertises.
    pub own_address: SocketAddr,
    /// The voters, each with the address that it is moving to, or else the one in the voter set.
    pub voters: BTreeMap<NodeId, Option<SocketAddr>>,
    pub lan: SharedLan,
    pub has_key: bool,
}

impl ClusterView {
    fn is_tailscale(&self, address: SocketAddr) -> bool {
        self.lan.is_tailscale(address.ip())
    }
}

/// The address lists in the configuration of the node `me`.
#[derive(Clone, Debug)]
pub(super) struct Lists {
    pub(super) me: NodeId,
    pub(super) configured: BTreeMap<NodeId, Vec<SocketAddr>>,
}

impl Lists {
    /// Returns the real Tailscale address of each host whose list starts with another.
    pub(super) fn outdated(&self, cluster: &ClusterView) -> BTreeMap<NodeId, IpAddr> {
        let mut outdated = BTreeMap::new();
        for (&id, list) in &self.configured {
            if let Some(actual) = self.tailscale_address(id, cluster)
                && let Some(&first) = list.first()
                && cluster.is_tailscale(first)
                // Tailscale gives a machine one address of each family.
                && first.is_ipv4() == actual.is_ipv4()
                && list.iter().all(|listed| listed.ip() != actual.ip())
            {
                outdated.insert(id, actual.ip());
            }
        }
        outdated
    }

    /// Returns the hosts that the monitor recognizes, with their addresses (rules 7 and 8 of
    /// [`super`]: outdated and missing lists).
    pub(super) fn in_effect(&self, cluster: &ClusterView) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        let outdated = self.outdated(cluster);
        let mut lists = self.configured.clone();
        lists.retain(|id, _| !(outdated.contains_key(id) && cluster.voters.contains_key(id)));
        if !lists.contains_key(&self.me) {
            return BTreeMap::new();
        }

        for &id in cluster.voters.keys() {
            // A voter whose name is misspelt is already probed under that name.
            if let Some(address) = self.tailscale_address(id, cluster)
                && !lists.values().any(|list| list.contains(&address))
            {
                lists.entry(id).or_insert_with(|| vec![address]);
            }
        }
        lists
    }

    /// Returns the addresses that may be used only while they are confirmed (rule 6 of [`super`]:
    /// bypassing Tailscale).
    pub(super) fn restricted(&self, cluster: &ClusterView) -> BTreeSet<SocketAddr> {
        let mut restricted = BTreeSet::new();
        // A voter outside the tailnet can reach the others only at their later addresses.
        let is_tailnet_voter =
            cluster.voters.contains_key(&self.me) && cluster.is_tailscale(cluster.own_address);
        if !cluster.has_key || !is_tailnet_voter {
            return restricted;
        }

        for (id, list) in &self.configured {
            let Some((&first, later)) = list.split_first() else { continue };
            // A voter that has moved to a later address may have left the tailnet.
            if let Some(Some(current)) = cluster.voters.get(id)
                && later.contains(current)
            {
                continue;
            }

            // The address identifies a voter whose name is misspelt.
            let is_voter = cluster.voters.contains_key(id)
                || cluster.voters.values().any(|&address| address == Some(first));
            if is_voter && cluster.is_tailscale(first) {
                restricted.extend(later.iter().filter(|&&address| !cluster.is_tailscale(address)));
            }
        }
        restricted
    }

    /// Returns the current address of this node or of a voter, if it is Tailscale's.
    fn tailscale_address(&self, id: NodeId, cluster: &ClusterView) -> Option<SocketAddr> {
        let address =
            if id == self.me { cluster.own_address } else { (*cluster.voters.get(&id)?)? };
        cluster.is_tailscale(address).then_some(address)
    }
}
