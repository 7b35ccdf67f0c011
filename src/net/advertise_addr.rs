//! Determines the address that this node advertises at startup.
//!
//! Peers use the address only after the node has responded from it, so a wrong guess is harmless.
//!
//! 1. An explicit address takes precedence: `--address`, then an IP address in the configuration.
//! 2. A host name in the configuration is resolved once at startup, with a timeout of three
//!    seconds. A missing or broken resolver does not prevent startup.
//! 3. Otherwise the source address of the route to the other hosts is used. Without a route, the
//!    node advertises the wildcard address, and peers use the source address of its datagrams.
//!
//! [`address_tracker`](super::address_tracker) keeps the address up to date afterwards.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_wire::NodeId;
use std::sync::mpsc;
use std::thread;
use tracing::info;

use super::resolver::BlockingResolver;
use crate::config::local_addrs::{machine_has, source_address};
use crate::config::{Address, Config, DEFAULT_PORT, is_tailscale};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of other hosts for which a route is looked up.
const MAX_HOSTS: usize = 16;

/// The value of `--address`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdvertiseAddr {
    pub ip: IpAddr,
    /// `None` uses the configured port.
    pub port: Option<u16>,
}

impl core::str::FromStr for AdvertiseAddr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = if let Ok(address) = text.parse::<SocketAddr>() {
            Self { ip: address.ip(), port: Some(address.port()) }
        } else if let Ok(ip) = text.parse() {
            Self { ip, port: None }
        } else {
            return Err("expected IP, IPv4:PORT or [IPv6]:PORT".to_owned());
        };

        if parsed.ip.is_multicast() || parsed.port == Some(0) {
            return Err("a node cannot use a multicast address or port 0".to_owned());
        }
        Ok(parsed)
    }
}

/// The address with which a node starts.
#[derive(Debug)]
pub struct InitialAddress {
    pub address: SocketAddr,
    /// Whether only the routes suggest the address.
    pub is_guess: bool,
    /// Set if the node's own host name does not resolve.
    pub warning: Option<String>,
}

impl InitialAddress {
    const fn explicit(ip: IpAddr, port: u16) -> Self {
        Self { address: SocketAddr::new(ip, port), is_guess: false, warning: None }
    }
}

/// Returns the address to advertise.
///
/// `flag` is the value of `--address`, and `bound` is the configured bind address.
pub fn find(
    config: &Config,
    me: NodeId,
    flag: Option<AdvertiseAddr>,
    bound: Option<IpAddr>,
) -> InitialAddress {
    let host = config.hosts.get(&me);
    let port = host.map_or(DEFAULT_PORT, |host| host.port);
    if let Some(AdvertiseAddr { ip, port: flag_port }) = flag {
        return InitialAddress::explicit(ip, flag_port.unwrap_or(port));
    }
    let name = match host.map(|host| &host.address) {
        Some(Address::Ip(ip)) => return InitialAddress::explicit(*ip, port),
        Some(Address::Name(name)) => Some(name.clone()),
        None => None,
    };

    let others = other_hosts(config, me);
    let own_name = name.clone();
    let bound = bound.filter(|ip| !ip.is_unspecified());
    let is_local = move |ip| bound.is_none_or(|bound| ip == bound) && machine_has(ip);

    // Resolve on a separate thread, which is abandoned if the resolver hangs.
    let (sender, result) = mpsc::channel();
    let thread = thread::Builder::new().name("own-address".to_owned()).spawn(move || {
        let resolver = BlockingResolver::default();
        let resolved =
            own_name.map(|name| resolve_own_name(&resolver, &name, port)).unwrap_or_default();
        let (ip, is_resolved) =
            choose(&resolved, is_local, || source_addr_towards(&others, &resolver));
        // The receiver is gone if the lookup timed out.
        let _ = sender.send((ip, is_resolved, resolved.iter().any(IpAddr::is_loopback)));
    });
    let chosen = thread.ok().and_then(|_| result.recv_timeout(RESOLVE_TIMEOUT).ok());
    let (ip, is_resolved, is_loopback_name) =
        chosen.unwrap_or((Ipv4Addr::UNSPECIFIED.into(), false, false));

    // Debian maps the machine's own name to 127.0.1.1, which says nothing about how the other nodes
    // resolve it.
    if is_loopback_name && !is_resolved {
        info!(name, advertised = %ip, "this node's host name resolves to a loopback address");
    }
    let warning = match name {
        Some(name) if !is_resolved && !is_loopback_name => Some(format!(
            "this node's host name {name} does not resolve to an address that other nodes can reach; \
             advertising {ip} instead"
        )),
        _ => None,
    };

    InitialAddress { address: SocketAddr::new(ip, port), is_guess: !is_resolved, warning }
}

/// Resolves this node's host name. On a rebuilt machine, its MagicDNS name may still lead to its
/// predecessor, in which case this returns its own Tailscale addresses.
fn resolve_own_name(resolver: &BlockingResolver, name: &str, port: u16) -> Vec<IpAddr> {
    let resolved = resolver.look_up(name, port);
    if let Some(&ip) = resolved.first()
        && is_tailscale(ip)
        && !machine_has(ip)
        && let Some(tailscale) = resolver.tailscale()
        && tailscale.look_up(name).contains(&ip)
        && !tailscale.addresses.contains(&ip)
    {
        return tailscale.addresses.clone();
    }
    resolved
}

/// Returns the addresses of up to [`MAX_HOSTS`] other hosts.
fn other_hosts(config: &Config, me: NodeId) -> Vec<(Address, u16)> {
    config
        .hosts
        .iter()
        .filter(|(id, _)| **id != me)
        .map(|(_, host)| (host.address.clone(), host.port))
        .take(MAX_HOSTS)
        .collect()
}

/// Returns the address at which `hosts` see this machine. If they are on the tailnet, this is the
/// machine's Tailscale address, even if the kernel's route has another source address.
fn source_addr_towards(hosts: &[(Address, u16)], resolver: &BlockingResolver) -> Option<IpAddr> {
    let routed = local_addr_towards(hosts, resolver);
    if let Some(peer) = hosts.iter().find_map(|(address, _)| address.ip())
        && is_tailscale(peer)
        && !routed.is_some_and(is_tailscale)
        && let Some(tailscale) = resolver.tailscale()
        && let Some(own) = tailscale.addresses.iter().find(|own| own.is_ipv4() == peer.is_ipv4())
    {
        return Some(*own);
    }
    routed
}

/// Chooses the address to advertise. Also returns whether the node's own host name resolved to it.
fn choose(
    resolved: &[IpAddr],
    is_local: impl Fn(IpAddr) -> bool,
    local_addr: impl FnOnce() -> Option<IpAddr>,
) -> (IpAddr, bool) {
    let mut usable = resolved.to_vec();
    usable.retain(|ip| !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast());
    // Prefer a local address. Any other may be translated by a NAT router.
    if let Some(ip) = usable.iter().find(|ip| is_local(**ip)).or(usable.first()) {
        return (*ip, true);
    }

    let local = local_addr();
    // A loopback address is only usable if the other hosts are also reached over loopback.
    let loopback = resolved.iter().find(|ip| ip.is_loopback());
    match (loopback, local) {
        (Some(ip), Some(local)) if local.is_loopback() => (*ip, true),
        (_, Some(local)) => (local, false),
        (_, None) => (Ipv4Addr::UNSPECIFIED.into(), false),
    }
}

/// Returns the source address of the route to the first of `hosts` that has one.
fn local_addr_towards(hosts: &[(Address, u16)], resolver: &BlockingResolver) -> Option<IpAddr> {
    hosts.iter().find_map(|(address, port)| {
        let ips = match address {
            Address::Ip(ip) => vec![*ip],
            Address::Name(name) => resolver.look_up(name, *port),
        };
        ips.into_iter().find_map(|ip| source_address((ip, *port).into()).ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn prefers_local_address_of_host_name() {
        let resolved = [ip("127.0.1.1"), ip("203.0.113.5"), ip("10.0.0.5")];
        let is_local = |own: IpAddr| own == ip("10.0.0.5");
        assert_eq!(choose(&resolved, is_local, || None), (ip("10.0.0.5"), true));
        assert_eq!(choose(&resolved, |_| false, || None), (ip("203.0.113.5"), true));
    }

    #[test]
    fn loopback_name_requires_loopback_peers() {
        let resolved = [ip("127.0.1.1")];
        let choose = |route: Option<&str>| choose(&resolved, |_| true, || route.map(ip));
        assert_eq!(choose(Some("10.0.0.7")), (ip("10.0.0.7"), false));
        assert_eq!(choose(Some("127.0.0.1")), (ip("127.0.1.1"), true));
        assert_eq!(choose(None), (ip("0.0.0.0"), false));
    }

    #[test]
    fn unlisted_node_uses_route_source_address() {
        let file = include_str!("../../config/loopback.yaml");
        let config = config::parse(file).unwrap().config;
        let unlisted = "unlisted".parse().unwrap();
        let InitialAddress { address: own, warning, .. } = find(&config, unlisted, None, None);
        assert!(own.ip().is_loopback() && own.port() == DEFAULT_PORT && warning.is_none());
        let flag = "10.9.9.9:7".parse().ok();
        assert_eq!(find(&config, unlisted, flag, None).address, "10.9.9.9:7".parse().unwrap());
    }

    #[test]
    fn unresolvable_name_only_warns() {
        let text = "voters: [a]\nhosts:\n  a: {address: nowhere.invalid}\n";
        let config = config::parse(text).unwrap().config;
        let InitialAddress { address: own, warning, .. } =
            find(&config, "a".parse().unwrap(), None, None);
        assert!(own.ip().is_unspecified());
        assert!(warning.is_some_and(|text| text.contains("nowhere.invalid")));
    }

    #[test]
    fn own_name_on_loopback_draws_no_warning() {
        let config =
            config::parse("voters: [a]\nhosts:\n  a: {address: localhost}\n").unwrap().config;
        let InitialAddress { address: own, warning, .. } =
            find(&config, "a".parse().unwrap(), None, None);
        assert!(!own.ip().is_loopback());
        assert_eq!(warning, None);
    }

    #[test]
    fn parses_address_with_optional_port() {
        let parse = |text: &str| text.parse::<AdvertiseAddr>();
        assert_eq!(parse("10.0.0.1"), Ok(AdvertiseAddr { ip: ip("10.0.0.1"), port: None }));
        assert_eq!(parse("fd7a::1"), Ok(AdvertiseAddr { ip: ip("fd7a::1"), port: None }));
        assert_eq!(parse("[fd7a::1]:9"), Ok(AdvertiseAddr { ip: ip("fd7a::1"), port: Some(9) }));
        for invalid in ["", "host", "10.0.0.1:0", "224.0.0.1", "10.0.0.1:99999"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
