//! Detects this machine's name and address, and reserves the node's ports.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use ringrift_wire::NodeId;
use std::net::{TcpListener, ToSocketAddrs as _, UdpSocket};

use crate::config::local_addrs::{self, LocalAddr};
use crate::config::{DEFAULT_PORT, in_tailscale_range};
use crate::exit::Failure;
use crate::net::{ports, tailscale};

/// Addresses that only a default route matches. Nothing is sent to them.
const INTERNET: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 88, 99, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1)),
];

/// Prefixes of the interfaces that connect containers and virtual machines to this host.
const GUEST_INTERFACES: [&str; 9] =
    ["docker", "br-", "podman", "cni", "flannel", "virbr", "lxcbr", "lxdbr", "incusbr"];

/// Returns the host name in lowercase, up to the first dot.
pub(super) fn hostname() -> String {
    let host = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    host.split('.').next().unwrap_or_default().to_owned()
}

/// Returns the name of this node: `--node` if given, or else the host name.
///
/// # Errors
/// Exit status 64 if the name is invalid, or if the host name is `localhost`.
pub(super) fn name(name_flag: Option<&str>) -> Result<NodeId, Failure> {
    if let Some(name_flag) = name_flag {
        // The node's data directory has the same name.
        if name_flag.bytes().all(|byte| byte == b'.') {
            return Err(Failure::usage(format!(
                "--node: `{name_flag}`: a name needs a letter or a digit"
            )));
        }
        return name_flag
            .parse()
            .map_err(|error| Failure::usage(format!("--node: `{name_flag}`: {error}")));
    }

    let host = hostname();
    match host.parse() {
        Ok(name) if host != "localhost" => Ok(name),
        _ => Err(Failure::usage(format!(
            "the host name `{host}` cannot be used as a node name: choose one with `--node NAME`"
        ))),
    }
}

/// Returns the address at which other machines reach this one: `--address` if given, or else the
/// source address of the route to `peer`.
///
/// # Errors
/// Exit status 64 if no address is found, or if other machines cannot use the given one.
pub(super) fn address(flag: Option<IpAddr>, peer: Option<&str>) -> Result<IpAddr, Failure> {
    if let Some(ip) = flag.map(|ip| ip.to_canonical()) {
        if is_routable(ip) || (ip.is_loopback() && peer.is_some()) {
            return Ok(ip);
        }
        return Err(Failure::usage(format!(
            "--address: other machines cannot reach this one at {ip}"
        )));
    }

    let detected = match peer {
        Some(peer) => source_towards(peer),
        // Prefer Tailscale, because machines on a tailnet can reach each other from anywhere.
        None => tailscale_address().or_else(default_address),
    };
    detected.ok_or_else(|| {
        let reason = match peer {
            Some(peer) => format!("this machine has no route to {peer}"),
            None => "cannot detect the address at which other machines reach this one".to_owned(),
        };
        Failure::usage(format!("{reason}: specify its address with `--address IP`"))
    })
}

fn is_routable(ip: IpAddr) -> bool {
    let is_special = match ip {
        // 192.0.0.0/24 holds the stand-in IPv4 address of an IPv6-only host (RFC 7335).
        IpAddr::V4(ip) => {
            ip.is_link_local() || ip.is_broadcast() || ip.octets()[..3] == [192, 0, 0]
        }
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_special || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
}

fn tailscale_address() -> Option<IpAddr> {
    let status = tailscale::query_blocking(false)?;
    if !status.is_running() || status.is_userspace() {
        return None;
    }
    status.addresses.first().copied()
}

fn source_towards(host: &str) -> Option<IpAddr> {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let mut resolved = (host, DEFAULT_PORT).to_socket_addrs().ok()?;
    resolved.find_map(|peer| local_addrs::stable_source(peer.ip()))
}

fn default_address() -> Option<IpAddr> {
    let mut sources = INTERNET.into_iter().filter_map(local_addrs::stable_source);
    if let Some(ip) = sources.find(|ip| is_routable(*ip)) {
        return Some(ip);
    }

    let mut addresses = local_addrs::all();
    addresses.retain(|local| !local_addrs::is_short_lived(local.ip));
    only_address(&addresses)
}

/// Returns the first address, preferably IPv4, if the machine has exactly one external interface.
fn only_address(addresses: &[LocalAddr]) -> Option<IpAddr> {
    let usable: Vec<_> =
        addresses.iter().filter(|local| is_routable(local.ip) && !is_for_guests(local)).collect();
    let first = usable.iter().min_by_key(|local| local.ip.is_ipv6())?;
    let mut same_family = usable.iter().filter(|local| local.ip.is_ipv6() == first.ip.is_ipv6());
    same_family.all(|local| local.interface == first.interface).then_some(first.ip)
}

fn is_for_guests(local: &LocalAddr) -> bool {
    GUEST_INTERFACES.iter().any(|name| local.interface.starts_with(name))
}

/// Binds the node's ports the way the node will: on all addresses, unless its own is a loopback
/// address.
///
/// # Errors
/// Exit status 69 if either port is in use.
pub(super) fn reserve_ports(address: IpAddr) -> Result<(UdpSocket, TcpListener), Failure> {
    let ip = ports::address_to_bind(address, None);
    let tailscale_ip = in_tailscale_range(address).then_some(address);
    tailscale::userspace::bind_gossip(ip, (address, DEFAULT_PORT).into(), tailscale_ip)
        .and_then(|udp| Ok((udp, ports::bind_tcp(ip, DEFAULT_PORT)?)))
        .map_err(|error| Failure::unavailable(error.to_string()).nothing_changed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_address_must_be_unambiguous() {
        let chosen = |list: &[(&str, &str)]| {
            let local = |(interface, ip): &(&str, &str)| LocalAddr {
                interface: (*interface).to_owned(),
                ip: ip.parse().unwrap(),
            };
            only_address(&list.iter().map(local).collect::<Vec<_>>()).map(|ip| ip.to_string())
        };
        let noise = [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), ("eth0", "fe80::1")];
        let with = |more: &[(&str, &str)]| chosen(&[&noise, more].concat());
        assert_eq!(with(&[]), None);
        assert_eq!(with(&[("eth0", "2001:db8::5")]).unwrap(), "2001:db8::5");
        let aliases = [("eth0", "2001:db8::5"), ("eth0", "10.0.0.7"), ("eth0", "10.0.0.8")];
        assert_eq!(with(&aliases).unwrap(), "10.0.0.7");
        assert_eq!(with(&[("eth0", "10.0.0.7"), ("eth1", "10.1.0.7")]), None);
    }

    #[test]
    fn unusable_names_and_addresses_are_refused() {
        assert_eq!(name(Some("b")).unwrap().as_str(), "b");
        for bad in ["b c", "..", ""] {
            assert!(name(Some(bad)).unwrap_err().message.contains("--node"), "{bad}");
        }
        for bad in ["0.0.0.0", "127.0.0.1", "224.0.0.1", "fe80::1"] {
            assert!(address(bad.parse().ok(), None).is_err(), "{bad}");
        }
    }
}
