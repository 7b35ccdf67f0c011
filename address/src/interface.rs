//! Finds the interface for a virtual IP, and checks its carrier.

use core::cmp::Reverse;
use core::net::IpAddr;
use nix::libc::{IFF_LOOPBACK, IFF_LOWER_UP, IFF_RUNNING, IFF_UP};
use std::io;

use crate::frame::Mac;
use crate::netlink;
use crate::protocol::Refusal;
use crate::rtnetlink::{Assigned, Link};

/// The kernel nests links at most this deeply.
const MAX_NESTING: usize = 8;

/// An Ethernet interface that has a carrier.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) mac: Mac,
}

impl Interface {
    /// Returns the interface on whose link `ip` lies, given this machine's `addresses`.
    ///
    /// # Errors
    /// Fails if there is no such interface, if it is not Ethernet, if it has no carrier, or if `ip`
    /// is its broadcast address.
    pub(crate) fn for_address(ip: IpAddr, addresses: &[Assigned]) -> io::Result<Self> {
        let links = netlink::links()?;
        let link = select(ip, &links, addresses).ok_or_else(|| no_interface(ip))?;
        let Link { name, index, .. } = link;
        let mac = link.mac.ok_or_else(|| {
            io::Error::other(format!(
                "{name} is not an Ethernet interface, so it cannot hold a virtual IP"
            ))
        })?;
        if addresses.iter().any(|own| own.interface == *index && own.has_broadcast(ip)) {
            return Err(Refusal::Broadcast(ip).into());
        }
        check_carrier(link, &links)?;
        Ok(Self { name: name.clone(), index: *index, mac })
    }
}

pub(crate) fn no_interface(ip: IpAddr) -> io::Error {
    io::Error::other(format!("no interface that is up is on the subnet of {ip}"))
}

/// Returns the link that already has `ip`, or else the one with the most specific direct route to
/// it, or else one with an address in its subnet.
fn select<'a>(ip: IpAddr, links: &'a [Link], addresses: &[Assigned]) -> Option<&'a Link> {
    let links = links.iter().filter(|link| link.has_flags(IFF_UP) && !link.has_flags(IFF_LOOPBACK));
    let link = |index| links.clone().find(|link| link.index == index);

    let usual = netlink::direct_route(ip, None).filter(|route| route.is_main);
    if let Some(link) = usual.and_then(|route| link(route.interface)) {
        return Some(link);
    }

    // A gateway or another table has taken precedence, so ask for the route through each link. A
    // VPN such as Tailscale has its own table, which may include the machine's own subnet.
    let routes = links.clone().filter_map(|link| {
        let route = netlink::direct_route(ip, Some(link.index))?;
        (route.is_main || link.mac.is_some()).then_some(route)
    });
    // A lookup returns only the winning route, which may hide a direct one through the same link.
    let routes = routes.chain(netlink::main_routes(ip));
    let routes = routes.filter(|route| link(route.interface).is_some());
    let best = routes.min_by_key(|route| (!route.is_main, Reverse(route.prefix_len), route.metric));

    // No lookup finds a table that is selected by the source address or by a mark.
    best.and_then(|route| link(route.interface)).or_else(|| {
        let neighbors = addresses.iter().filter(|own| own.is_neighbor(ip));
        let subnets = neighbors.filter_map(|own| Some((own.prefix_len, link(own.interface)?)));
        subnets.min_by_key(|(prefix_len, _)| Reverse(*prefix_len)).map(|(_, link)| link)
    })
}

/// Checks the carrier of `link`, and the uplinks of any bridge that it is, or is stacked on.
fn check_carrier(link: &Link, links: &[Link]) -> io::Result<()> {
    // `IFF_RUNNING` also covers a port that awaits authentication, but can lag behind
    // `IFF_LOWER_UP`.
    let has_carrier = |link: &Link| link.has_flags(IFF_RUNNING | IFF_LOWER_UP);
    if !has_carrier(link) {
        return Err(io::Error::other(format!("{} has no carrier", link.name)));
    }

    let parent = |child: &&Link| links.iter().find(|link| Some(link.index) == child.parent);
    let stack = core::iter::successors(Some(link), parent).take(MAX_NESTING);
    for bridge in stack.filter(|link| link.kind == "bridge") {
        // The port of a guest keeps the bridge's own carrier up.
        let ports = links.iter().filter(|port| port.master == Some(bridge.index));
        let mut uplinks = ports.filter(|port| !matches!(&*port.kind, "tun" | "veth"));
        if let Some(first) = uplinks.clone().next()
            && !uplinks.any(has_carrier)
        {
            let (uplink, bridge) = (&first.name, &bridge.name);
            return Err(io::Error::other(format!(
                "{uplink}, the uplink of {bridge}, has no carrier"
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a VLAN on a bridge with these ports, each of which has a kind and a carrier or none.
    fn has_carrier(ports: &[(&str, bool)]) -> bool {
        let link = |index, kind: &str, has_carrier| {
            let flags = if has_carrier { IFF_RUNNING | IFF_LOWER_UP } else { 0 };
            Link { index, kind: kind.to_owned(), flags, ..Link::default() }
        };
        let mut links = vec![Link { parent: Some(2), ..link(1, "vlan", true) }];
        links.push(link(2, "bridge", true));
        for (index, &(kind, has_carrier)) in (3..).zip(ports) {
            links.push(Link { master: Some(2), ..link(index, kind, has_carrier) });
        }
        check_carrier(&links[0], &links).is_ok()
    }

    #[test]
    fn bridge_needs_a_carrier_on_one_uplink_if_it_has_any() {
        assert!(has_carrier(&[("tun", true), ("veth", false)]));
        assert!(has_carrier(&[("tun", true), ("", false), ("bond", true)]));
        for uplink in ["", "bond", "vlan"] {
            assert!(!has_carrier(&[("tun", true), ("veth", true), (uplink, false)]), "{uplink}");
        }
    }
}
