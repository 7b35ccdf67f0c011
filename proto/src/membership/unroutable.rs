//! Detects addresses that cannot belong to a peer.
//!
//! A DNS lookup may return such an address, or a peer may advertise one. They are never used.

use core::fmt;
use core::net::{IpAddr, SocketAddr};

/// The reason why an address cannot belong to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(const_into_str)]
pub enum Unroutable {
    /// Only usable if the whole cluster runs on loopback.
    #[strum(serialize = "a loopback address")]
    Loopback,
    #[strum(serialize = "the wildcard address")]
    Wildcard,
    #[strum(serialize = "a multicast address")]
    Multicast,
    #[strum(serialize = "the broadcast address")]
    Broadcast,
    /// A link-local or scoped IPv6 address.
    #[strum(serialize = "an address of one link only")]
    LinkLocal,
    #[strum(serialize = "port 0")]
    NoPort,
    #[strum(serialize = "this node's own address")]
    Own,
}

impl fmt::Display for Unroutable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.into_str())
    }
}

/// Returns why a node at `own` cannot use `address` for a peer, or `None` if it can.
#[must_use]
pub fn unroutable(address: SocketAddr, own: SocketAddr) -> Option<Unroutable> {
    let ip = address.ip().to_canonical();
    let own_ip = own.ip().to_canonical();
    let link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local())
        || matches!(address, SocketAddr::V6(v6) if v6.scope_id() != 0);

    if address.port() == 0 {
        Some(Unroutable::NoPort)
    } else if ip.is_unspecified() {
        Some(Unroutable::Wildcard)
    } else if ip.is_multicast() {
        Some(Unroutable::Multicast)
    } else if matches!(ip, IpAddr::V4(v4) if v4.is_broadcast()) {
        Some(Unroutable::Broadcast)
    } else if link_local {
        Some(Unroutable::LinkLocal)
    } else if (ip, address.port()) == (own_ip, own.port()) {
        Some(Unroutable::Own)
    } else if ip.is_loopback() && !own_ip.is_loopback() {
        Some(Unroutable::Loopback)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(address: &str, own: &str) -> Option<Unroutable> {
        unroutable(address.parse().expect("valid address"), own.parse().expect("valid address"))
    }

    #[test]
    fn unroutable_addresses_are_rejected() {
        let own = "10.0.0.1:8770";
        for (address, reason) in [
            ("127.0.0.1:8770", Unroutable::Loopback),
            ("127.0.1.1:8770", Unroutable::Loopback),
            ("[::1]:8770", Unroutable::Loopback),
            ("[::ffff:127.0.0.1]:8770", Unroutable::Loopback),
            ("0.0.0.0:8770", Unroutable::Wildcard),
            ("[::]:8770", Unroutable::Wildcard),
            ("224.0.0.1:8770", Unroutable::Multicast),
            ("[ff02::1]:8770", Unroutable::Multicast),
            ("255.255.255.255:8770", Unroutable::Broadcast),
            ("[fe80::1]:8770", Unroutable::LinkLocal),
            ("[2001:db8::1%7]:8770", Unroutable::LinkLocal),
            ("10.0.0.2:0", Unroutable::NoPort),
            ("10.0.0.1:8770", Unroutable::Own),
        ] {
            assert_eq!(check(address, own), Some(reason), "{address}");
        }
        for address in ["10.0.0.1:8771", "10.0.0.2:8770", "[fd7a::1]:8770", "169.254.1.1:1"] {
            assert_eq!(check(address, own), None, "{address}");
        }
    }

    #[test]
    fn loopback_cluster_allows_loopback() {
        assert_eq!(check("127.0.0.2:8770", "127.0.0.1:8770"), None);
        assert_eq!(check("[::1]:8771", "[::1]:8770"), None);
        assert_eq!(check("127.0.0.1:8770", "127.0.0.1:8770"), Some(Unroutable::Own));
        assert_eq!(check("127.0.0.2:8770", "0.0.0.0:8770"), Some(Unroutable::Loopback));
    }
}
