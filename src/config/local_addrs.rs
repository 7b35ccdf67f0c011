//! This machine's IP addresses, as the kernel lists them.

use arc_swap::ArcSwap;
use core::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::net::UdpSocket;
use std::sync::Arc;
use std::{fs, io};

use super::{DEFAULT_PORT, in_tailscale_range};

/// `IFA_F_TEMPORARY`.
const TEMPORARY: u8 = 0x01;

/// `IFA_F_TEMPORARY` or `IFA_F_DEPRECATED`: the address will disappear within days.
const SHORT_LIVED: u8 = TEMPORARY | 0x20;

/// An address and the interface that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddr {
    pub interface: String,
    pub ip: IpAddr,
}

/// A node's advertised gossip address, whose IP address can change. Clones share one value.
#[derive(Clone, Debug)]
pub struct OwnAddress(Arc<ArcSwap<SocketAddr>>);

impl OwnAddress {
    #[must_use]
    pub fn get(&self) -> SocketAddr {
        **self.0.load()
    }

    #[must_use]
    pub fn ip(&self) -> IpAddr {
        self.get().ip()
    }

    #[must_use]
    pub fn port(&self) -> u16 {
        self.get().port()
    }

    pub fn set_ip(&self, ip: IpAddr) {
        self.0.store(Arc::new(SocketAddr::new(ip, self.port())));
    }
}

impl From<SocketAddr> for OwnAddress {
    fn from(address: SocketAddr) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(address)))
    }
}

/// Lists every address of every interface. The list is empty if the query fails.
#[must_use]
pub fn all() -> Vec<LocalAddr> {
    let Ok(entries) = nix::ifaddrs::getifaddrs() else { return Vec::new() };

    let mut addrs = Vec::new();
    for entry in entries {
        let Some(address) = entry.address else { continue };
        let ip = if let Some(v4) = address.as_sockaddr_in() {
            IpAddr::from(v4.ip())
        } else if let Some(v6) = address.as_sockaddr_in6() {
            IpAddr::from(v6.ip())
        } else {
            continue;
        };
        addrs.push(LocalAddr { interface: entry.interface_name, ip });
    }
    addrs
}

/// Returns the source address of the route to `destination`, or the permanent address of the same
/// prefix if that is a temporary IPv6 address (RFC 8981).
#[must_use]
pub fn stable_source(destination: IpAddr) -> Option<IpAddr> {
    match source_address((destination, DEFAULT_PORT).into()).ok()? {
        IpAddr::V6(source) => Some(permanent_in_prefix(source, &if_inet6()).into()),
        source => Some(source),
    }
}

/// Guesses which address has replaced `old`, which this machine no longer has.
#[must_use]
pub fn likely_successor(old: IpAddr) -> Option<IpAddr> {
    // Only accept an address of the same kind, private or public. While a private interface is
    // still down, the route to its subnet uses the public address as its source.
    stable_source(old).filter(|ip| !ip.is_loopback() && kind(*ip) == kind(old))
}

/// Returns whether `ip` is private, and whether it is in Tailscale's ranges.
const fn kind(ip: IpAddr) -> (bool, bool) {
    let is_private = match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    (is_private, in_tailscale_range(ip))
}

/// Returns whether `ip` is a temporary or deprecated IPv6 address.
#[must_use]
pub fn is_short_lived(ip: IpAddr) -> bool {
    flags(&if_inet6()).any(|(listed, flags)| ip == listed && flags & SHORT_LIVED != 0)
}

/// Returns whether the kernel would send from a temporary address instead of the permanent address
/// `ip`.
#[must_use]
pub fn has_temporary_in_prefix(ip: IpAddr) -> bool {
    let IpAddr::V6(ip) = ip else { return false };
    flags(&if_inet6())
        .any(|(other, flags)| other != ip && flags & TEMPORARY != 0 && have_same_prefix(other, ip))
}

/// Returns whether two addresses are in the same /64 prefix.
pub(crate) fn have_same_prefix(a: Ipv6Addr, b: Ipv6Addr) -> bool {
    a.segments()[..4] == b.segments()[..4]
}

/// Reads the kernel's IPv6 address table, which unlike `getifaddrs` includes the address flags.
fn if_inet6() -> String {
    fs::read_to_string("/proc/net/if_inet6").unwrap_or_default()
}

/// Parses `/proc/net/if_inet6` into addresses and their flags.
fn flags(table: &str) -> impl Iterator<Item = (Ipv6Addr, u8)> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let ip = u128::from_str_radix(fields.next()?, 16).ok()?;
        Some((ip.into(), u8::from_str_radix(fields.nth(3)?, 16).ok()?))
    })
}

/// Returns a permanent address in the same /64 prefix as `source`, preferring `source` itself.
/// Falls back to `source` if there is none.
fn permanent_in_prefix(source: Ipv6Addr, table: &str) -> Ipv6Addr {
    flags(table)
        .filter(|&(ip, flags)| flags & SHORT_LIVED == 0 && have_same_prefix(ip, source))
        .map(|(ip, _)| ip)
        .min_by_key(|ip| *ip != source)
        .unwrap_or(source)
}

/// Returns whether this machine has the address `ip`.
///
/// Being able to bind it is not enough, because `ip_nonlocal_bind` allows any address. The kernel
/// has to list it, or route it locally, as it does for a whole prefix with `ip route add local`.
#[must_use]
pub fn machine_has(ip: IpAddr) -> bool {
    if UdpSocket::bind(SocketAddr::new(ip, 0)).is_err() {
        return false;
    }
    ip.is_loopback()
        || all().iter().any(|local| local.ip == ip)
        || source_address(SocketAddr::new(ip, 1)).is_ok_and(|source| source == ip)
}

/// Returns the source address of the route to `to`, without sending anything.
///
/// # Errors
/// There is no route.
pub fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let unspecified: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() };
    let socket = UdpSocket::bind((unspecified, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_address_replaces_temporary_source() {
        let table = "20010db8000000001111222233334444 02 40 00 01 eth0\n\
                     20010db8000100000000000000000009 02 40 00 80 eth0\n\
                     20010db8000000000000000000000007 02 40 00 80 eth0\n\
                     20010db8000000000000000000000008 02 40 00 80 eth0\n";
        let stable = |source: &str| permanent_in_prefix(source.parse().unwrap(), table).to_string();
        assert_eq!(stable("2001:db8::1111:2222:3333:4444"), "2001:db8::7");
        assert_eq!(stable("2001:db8::8"), "2001:db8::8");
        assert_eq!(stable("2001:db8:2::1"), "2001:db8:2::1");
    }
}
