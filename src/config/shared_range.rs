//! Tells a LAN in 100.64.0.0/10 from a tailnet.
//!
//! That range is shared address space (RFC 6598), which carriers and clouds use too. An address in
//! it is on a LAN if its route has the source address of an Ethernet interface in the range.
//!
//! Routes mislead while Tailscale has no interface, because the tailnet then falls under the default
//! route, which may lead to a carrier's NAT. Only an interface's own subnet is a LAN at such times.

use core::net::IpAddr;
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::ARPHRD_ETHER;
use std::env;

use super::local_addrs::{self, source_address};
use super::{Bind, DEFAULT_PORT, Host, in_tailscale_range};

/// The prefix length of the whole range.
const PREFIX_LEN: u8 = 10;

/// How this machine uses Tailscale's ranges at one moment.
#[derive(Clone, Debug, Default)]
pub struct SharedRange {
    /// The addresses of Ethernet interfaces in the range, with their prefix lengths.
    ethernet: Vec<IpNet>,
    /// Whether Tailscale is installed, but is down or in userspace mode.
    lacks_tailnet_routes: bool,
}

impl SharedRange {
    #[must_use]
    pub fn inspect() -> Self {
        let lacks_tailnet_routes = is_tailscale_installed() && tun_addresses().is_empty();
        Self { ethernet: ethernet_addresses(), lacks_tailnet_routes }
    }

    /// Returns whether `ip` is in the range, and is on a LAN.
    #[must_use]
    pub fn is_on_lan(&self, ip: IpAddr) -> bool {
        in_tailscale_range(ip)
            && !self.ethernet.is_empty()
            && self.is_lan_route(ip, source_address((ip, DEFAULT_PORT).into()).ok())
    }

    /// Returns whether `ip`, which this machine has or once had, is certain to be a LAN address.
    fn is_own_lan_address(&self, ip: IpAddr) -> bool {
        self.is_on_ethernet(ip)
            || (!self.lacks_tailnet_routes && self.is_in_subnet(ip) && self.is_on_lan(ip))
    }

    /// Returns whether `ip` is in the range, and one of this machine's Ethernet interfaces has it.
    #[must_use]
    pub fn is_on_ethernet(&self, ip: IpAddr) -> bool {
        self.ethernet.iter().any(|own| own.addr() == ip)
    }

    /// Classifies `ip` by the `source` address of its route. A link that is down has no routes.
    fn is_lan_route(&self, ip: IpAddr, source: Option<IpAddr>) -> bool {
        match source {
            Some(source) if !self.is_on_ethernet(source) => false,
            Some(source) if source == ip || !self.lacks_tailnet_routes => true,
            _ => self.is_in_subnet(ip),
        }
    }

    /// Ignores a subnet that spans the whole range, since it also contains every tailnet.
    fn is_in_subnet(&self, ip: IpAddr) -> bool {
        self.ethernet.iter().any(|own| own.prefix_len() > PREFIX_LEN && own.contains(&ip))
    }
}

/// Returns whether this machine takes `ip` for a Tailscale address.
#[must_use]
pub fn is_tailscale(ip: IpAddr) -> bool {
    in_tailscale_range(ip) && !SharedRange::inspect().is_on_lan(ip)
}

/// Returns whether `ip`, which this machine has or once had, may be its Tailscale address.
#[must_use]
pub fn may_be_own_tailscale_address(ip: IpAddr) -> bool {
    in_tailscale_range(ip) && !SharedRange::inspect().is_own_lan_address(ip)
}

/// Returns whether the `tailscale` command is in the search path.
#[must_use]
pub fn is_tailscale_installed() -> bool {
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    env::split_paths(&path).any(|dir| dir.join("tailscale").exists())
}

/// Returns the addresses that `tailscaled` has assigned to its tun device.
#[must_use]
pub fn tun_addresses() -> Vec<IpAddr> {
    local_addrs::all()
        .into_iter()
        .filter(|local| local.interface.starts_with("tailscale") && in_tailscale_range(local.ip))
        .map(|local| local.ip)
        .collect()
}

fn ethernet_addresses() -> Vec<IpNet> {
    let entries: Vec<_> = getifaddrs().into_iter().flatten().collect();
    entries.iter().filter_map(|entry| ethernet_address(entry, &entries)).collect()
}

/// Returns the address of `entry` if it is in the range and on an Ethernet interface.
fn ethernet_address(entry: &InterfaceAddress, entries: &[InterfaceAddress]) -> Option<IpNet> {
    let ip = entry.address?.as_sockaddr_in()?.ip().into();
    // An address may have a label such as `eth0:1`.
    let interface = entry.interface_name.split(':').next()?;
    if !in_tailscale_range(ip) || hardware_type(interface, entries)? != ARPHRD_ETHER {
        return None;
    }
    IpNet::with_netmask(ip, entry.netmask?.as_sockaddr_in()?.ip().into()).ok()
}

fn hardware_type(interface: &str, entries: &[InterfaceAddress]) -> Option<u16> {
    entries
        .iter()
        .filter(|entry| entry.interface_name == interface)
        .find_map(|entry| Some(entry.address?.as_link_addr()?.hatype()))
}

impl Host {
    /// Returns whether this entry declares that `ip`, at which the host is reached, belongs to
    /// Tailscale. That takes precedence over the routes.
    #[must_use]
    pub fn declares_tailscale(&self, ip: IpAddr) -> bool {
        if !in_tailscale_range(ip) {
            return false;
        }
        if self.bind == Some(Bind::Tailscale) {
            return true;
        }

        let Some(declared) = &self.tailscale_ip else { return false };
        match declared.parse::<IpAddr>() {
            Ok(declared) => declared == ip,
            // A host name may resolve to any address except the literal one in `address`.
            Err(_) => self.address.ip() != Some(ip),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lan_needs_a_route_through_ethernet_in_the_range() {
        for (case, prefix_len, lacks_tailnet_routes, ip, source, expected) in [
            ("neighbor", 24, false, "100.70.0.2", "100.70.0.1", true),
            ("other subnet", 24, false, "100.71.0.2", "100.70.0.1", true),
            ("link down", 24, false, "100.70.0.2", "", true),
            ("no route", 24, false, "100.71.0.2", "", false),
            ("other uplink", 24, false, "100.71.0.2", "192.168.0.1", false),
            ("tailnet in the subnet", 24, false, "100.70.0.2", "100.99.0.1", false),
            ("neighbor without tailscaled", 24, true, "100.70.0.2", "100.70.0.1", true),
            ("default route without tailscaled", 24, true, "100.99.0.2", "100.70.0.1", false),
            ("whole range", 10, false, "100.99.0.2", "100.70.0.1", true),
            ("whole range without tailscaled", 10, true, "100.99.0.2", "100.70.0.1", false),
        ] {
            let ethernet = vec![IpNet::new([100, 70, 0, 1].into(), prefix_len).unwrap()];
            let range = SharedRange { ethernet, lacks_tailnet_routes };
            assert_eq!(
                range.is_lan_route(ip.parse().unwrap(), source.parse().ok()),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn entry_declares_only_its_tailscale_address() {
        for (entry, expected) in [
            ("address: 100.70.0.1", false),
            ("address: 100.70.0.1, tailscale_ip: 100.99.0.1", false),
            ("address: 100.70.0.1, bind: tailscale", true),
            ("tailscale_ip: 100.70.0.1", true),
            ("tailscale_ip: a.example.ts.net", true),
        ] {
            let text = format!("voters: [a]\nhosts:\n  a: {{{entry}}}\n");
            let (_, host) = crate::config::parse(&text).unwrap().config.hosts.pop_first().unwrap();
            assert_eq!(host.declares_tailscale([100, 70, 0, 1].into()), expected, "{entry}");
        }
    }
}
