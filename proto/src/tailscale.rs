//! Recognizes Tailscale addresses.

use core::net::IpAddr;

/// Returns whether an address is in Tailscale's ranges, 100.64.0.0/10 and fd7a:115c:a1e0::/48.
#[must_use]
pub const fn in_tailscale_range(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => matches!(ip.segments(), [0xfd7a, 0x115c, 0xa1e0, ..]),
    }
}
