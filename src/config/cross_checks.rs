//! Constraints between hosts.

use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::diagnostics::Diagnostics;
use super::error::Position;
use super::{Address, Host, HostPriority};

/// Checks that no two hosts share an address and port, for gossip or for HTTP. Secondary addresses
/// count too, since a datagram from a shared one would be attributed to the wrong host.
pub(super) fn check_distinct_addresses(
    hosts: &BTreeMap<NodeId, Host>,
    positions: &BTreeMap<NodeId, Position>,
    diagnostics: &Diagnostics,
) {
    let mut owners: BTreeMap<(&'static str, String, u16), NodeId> = BTreeMap::new();
    for (id, host) in hosts {
        let secondary = host.more_addresses.iter().map(ToString::to_string);
        let addresses = core::iter::once(host.address.to_string()).chain(secondary);
        let ports = [("port", host.port), ("http.port", host.http_port)];
        let endpoints = addresses
            .flat_map(|address| ports.map(|(port_key, port)| (port_key, address.clone(), port)));

        for (port_key, address, port) in endpoints {
            if let Some(other) = owners.insert((port_key, address.clone(), port), *id) {
                let problem = format!("{address} with {port_key} {port} is also used by {other}");
                let remedy = "give each host its own address or port";
                diagnostics.error(
                    format!("hosts.{id}"),
                    positions.get(id).copied(),
                    problem,
                    remedy,
                );
                break;
            }
        }
    }
}

/// Warns about voters with a loopback address, unless all voters have one.
pub(super) fn warn_loopback_voters(
    hosts: &BTreeMap<NodeId, Host>,
    positions: &BTreeMap<NodeId, Position>,
    voters: &[(NodeId, Position)],
    diagnostics: &Diagnostics,
) {
    let voters = voters.iter().filter_map(|(id, _)| Some((*id, &hosts.get(id)?.address)));
    let (loopback_voters, remote_voters): (Vec<_>, Vec<_>) =
        voters.partition(|(_, address)| is_loopback(address));
    if remote_voters.is_empty() {
        return;
    }

    for (id, address) in loopback_voters {
        let problem =
            format!("{address} is a loopback address, so other machines cannot reach {id}");
        let remedy = "use the address at which other nodes reach this host";
        diagnostics.warn(format!("hosts.{id}"), positions.get(&id).copied(), problem, remedy);
    }
}

fn is_loopback(address: &Address) -> bool {
    match address {
        Address::Ip(ip) => ip.is_loopback(),
        Address::Name(name) => name == "localhost",
    }
}

/// Checks that no two voters have the same priority, and that some voter may lead. With
/// `promotes_hosts`, the cluster has more voters than `voters` names, and any host may be one.
pub(super) fn check_priorities(
    hosts: &BTreeMap<NodeId, Host>,
    positions: &BTreeMap<NodeId, Position>,
    voters: &[(NodeId, Position)],
    promotes_hosts: bool,
    diagnostics: &Diagnostics,
) {
    let voters: Vec<NodeId> = voters.iter().map(|(id, _)| *id).collect();
    let others = hosts.keys().filter(|id| promotes_hosts && !voters.contains(id));

    let mut owners: BTreeMap<u16, NodeId> = BTreeMap::new();
    for id in voters.iter().chain(others) {
        if let HostPriority::Order(order) = HostPriority::of(hosts.get(id))
            && let Some(other) = owners.insert(order, *id)
        {
            let key = format!("hosts.{id}.priority");
            let at = positions.get(id).copied();
            let problem = format!("{other} also has priority {order}");
            let remedy = "give each voter a distinct priority";
            if voters.contains(id) {
                diagnostics.error(key, at, problem, remedy);
            } else {
                diagnostics.warn(key, at, problem, remedy);
            }
        }
    }

    let any_may_lead =
        voters.iter().any(|id| HostPriority::of(hosts.get(id)) != HostPriority::Never);
    if !promotes_hosts && !voters.is_empty() && !any_may_lead {
        let problem = "every voter has priority `never`, so no node can lead";
        diagnostics.error(
            "hosts",
            None,
            problem,
            "remove `priority: never` from at least one voter",
        );
    }
}
