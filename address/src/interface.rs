//! Finds the interface for a virtual IP.

use core::net::IpAddr;
use nix::ifaddrs::getifaddrs;
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;
use std::{fs, io};

use crate::frame::Mac;

/// An Ethernet interface that has a carrier.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) mac: Mac,
    /// The socket address for sending frames through this interface.
    pub(crate) link: LinkAddr,
}

impl Interface {
    /// Returns the interface on whose subnet `ip` lies.
    ///
    /// # Errors
    /// Fails if there is no such interface, if it is not Ethernet, or if it has no carrier.
    pub(crate) fn for_address(ip: IpAddr) -> io::Result<Self> {
        let table = if ip.is_ipv4() { "/proc/net/route" } else { "/proc/net/ipv6_route" };
        let name = longest_match(&fs::read_to_string(table)?, ip).ok_or_else(|| {
            io::Error::other(format!("no interface that is up is on the subnet of {ip}"))
        })?;
        let ethernet = getifaddrs()?.find_map(|entry| {
            let link = *entry.address?.as_link_addr()?;
            let is_match = entry.interface_name == name && link.hatype() == ARPHRD_ETHER;
            is_match.then_some((link, link.addr()?, entry.flags))
        });
        let (link, mac, flags) = ethernet.ok_or_else(|| {
            io::Error::other(format!(
                "{name} is not an Ethernet interface, so it cannot hold a virtual IP"
            ))
        })?;
        // The kernel keeps the routes of such a link. `IFF_RUNNING` also covers a port that awaits
        // authentication, but can lag behind `IFF_LOWER_UP`.
        if !flags.contains(InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_LOWER_UP) {
            return Err(io::Error::other(format!("{name} has no carrier")));
        }
        Ok(Self { name, index: link.ifindex() as u32, mac: Mac(mac), link })
    }
}

/// Returns the MAC addresses of all of this machine's interfaces.
pub(crate) fn local_macs() -> io::Result<Vec<Mac>> {
    Ok(getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr()?.addr()).map(Mac).collect())
}

/// Returns the interface of the longest directly connected prefix that matches `ip`, given the text
/// of the kernel's routing table.
fn longest_match(table: &str, ip: IpAddr) -> Option<String> {
    let hex = |word: &str| u128::from_str_radix(word, 16).ok();
    let networks = table.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, network, mask, gateway, ip_bits) = match (ip, words.as_slice()) {
            // The kernel prints the four bytes as a native-endian integer.
            (IpAddr::V4(ip), [name, network, gateway, _, _, _, _, mask, ..]) => {
                let ip_bits = u32::from_ne_bytes(ip.octets());
                (name, hex(network)?, hex(mask)?, hex(gateway)?, ip_bits.into())
            }
            (IpAddr::V6(ip), [network, length, _, _, gateway, .., name]) => {
                let mask = u128::MAX.checked_shl(128 - u32::try_from(hex(length)?).ok()?);
                (name, hex(network)?, mask.unwrap_or(0), hex(gateway)?, ip.to_bits())
            }
            _ => return None,
        };
        let is_direct = gateway == 0 && mask != 0 && *name != "lo";
        (is_direct && ip_bits & mask == network).then(|| (mask.count_ones(), (*name).to_owned()))
    });
    // On a tie, take the first route, as the kernel does.
    let networks: Vec<_> = networks.collect();
    networks.into_iter().rev().max_by_key(|(length, _)| *length).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_direct_prefix_wins() {
        // As /proc/net/route and /proc/net/ipv6_route show them.
        let v4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                  eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                  eth0\t0000000A\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0\n\
                  eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let lookup = |table, ip: &str| longest_match(table, ip.parse().unwrap());
        assert_eq!(lookup(v4, "10.0.0.100").as_deref(), Some("eth1"));
        assert_eq!(lookup(v4, "10.9.0.100").as_deref(), Some("eth0"));
        assert_eq!(lookup(v4, "192.0.2.1"), None);
        let zero = "0".repeat(32);
        let line = |network: &str, length: &str, name: &str| {
            format!(
                "{network:0<32} {length} {zero} 00 {zero} 00000100 00000001 00000000 00000001 {name}\n"
            )
        };
        let v6 = line("fd", "40", "eth0") + &line("", "00", "eth1") + &line("fd", "80", "lo");
        assert_eq!(lookup(&v6, "fd00::100").as_deref(), Some("eth0"));
        assert_eq!(lookup(&v6, "fe80::1"), None);
    }
}
