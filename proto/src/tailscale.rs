//! Recognizes Tailscale addresses.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns whether an address is in Tailscale's ranges, 100.64.0.0/10 and fd7a:115c:a1e0::/48.
#[must_use]
pub const fn in_tailscale_range(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => matches!(ip.segments(), [0xfd7a, 0x115c, 0xa1e0, ..]),
    }
}

/// The members' addresses that are on an ordinary LAN, although they are in 100.64.0.0/10. That
/// range is shared address space (RFC 6598), and only the driver can see how an address is routed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedLan(Arc<BTreeSet<IpAddr>>);

impl SharedLan {
    /// Returns whether a member at `ip` is reached over Tailscale.
    #[must_use]
    pub fn is_tailscale(&self, ip: IpAddr) -> bool {
        in_tailscale_range(ip) && !self.0.contains(&ip)
    }
}

impl FromIterator<IpAddr> for SharedLan {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(addresses: I) -> Self {
        Self(Arc::new(addresses.into_iter().collect()))
    }
}
