//! Keeps gossip coming from this node's own IPv6 address.
//!
//! Among the addresses of one prefix, the kernel may send from the newest, which can belong to a
//! service. Peers would conclude that the node has moved there, and lose it when the service moves
//! on. Every other choice of a source address is left to the kernel.

use core::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use nix::libc::{in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn6, sendmsg};
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use crate::config::local_addrs::{self, LocalAddr, have_same_prefix, source_address};

/// A source address, and the peers for which it overrides the kernel's choice.
#[derive(Debug)]
pub struct SourcePin {
    source: Ipv6Addr,
    peers: BTreeSet<IpAddr>,
}

impl SourcePin {
    /// Finds the `peers` that the kernel would reach from another address in the prefix of `own`.
    /// Returns `None` if the machine has no such address.
    pub fn find(own: IpAddr, peers: impl Iterator<Item = SocketAddr>) -> Option<Self> {
        let IpAddr::V6(source) = own else { return None };
        let siblings = siblings(source, &local_addrs::all());
        if siblings.is_empty() {
            return None;
        }

        let mut pin = Self { source, peers: BTreeSet::new() };
        for peer in peers {
            if source_address(peer).is_ok_and(|routed| siblings.contains(&routed)) {
                pin.peers.insert(peer.ip());
            }
        }
        Some(pin)
    }

    pub(super) fn applies_to(&self, peer: IpAddr) -> bool {
        self.peers.contains(&peer)
    }

    /// Sends a datagram from the pinned address. Fails if the machine no longer has it.
    pub(super) fn send(
        &self,
        socket: &UdpSocket,
        datagram: &[u8],
        to: SocketAddrV6,
    ) -> io::Result<()> {
        let info =
            in6_pktinfo { ipi6_addr: in6_addr { s6_addr: self.source.octets() }, ipi6_ifindex: 0 };
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(datagram)],
            &[ControlMessage::Ipv6PacketInfo(&info)],
            MsgFlags::empty(),
            Some(&SockaddrIn6::from(to)),
        )?;
        Ok(())
    }
}

/// Returns the other addresses that share the prefix and the interface of `own`. If a route leaves
/// through another interface, the link of `own` may be down.
fn siblings(own: Ipv6Addr, addresses: &[LocalAddr]) -> Vec<IpAddr> {
    let Some(assigned) = addresses.iter().find(|local| local.ip == own) else { return Vec::new() };

    let mut siblings = Vec::new();
    for local in addresses {
        if let IpAddr::V6(ip) = local.ip
            && ip != own
            && have_same_prefix(ip, own)
            && local.interface == assigned.interface
        {
            siblings.push(local.ip);
        }
    }
    siblings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_share_the_prefix_and_the_interface() {
        let addresses =
            [("eth0", "fd00::1"), ("eth0", "fd00::2"), ("eth0", "fd01::1"), ("eth1", "fd00::3")]
                .map(|(interface, ip)| LocalAddr {
                    interface: interface.to_owned(),
                    ip: ip.parse().unwrap(),
                });

        assert_eq!(siblings("fd00::1".parse().unwrap(), &addresses), [addresses[1].ip]);
        assert!(siblings("fd00::9".parse().unwrap(), &addresses).is_empty());
    }
}
