//! UDP under Tailscale's userspace mode.
//!
//! Without a tun device, `tailscaled` delivers each incoming flow from a separate socket on
//! 127.0.0.1, which it binds to the sender's port if that is free. That has two consequences:
//!
//! 1. The datagrams' origin is unknown, so a vote in them cannot count. The node drops them,
//!    including UDP connectivity probes, so that its peers use TCP streams.
//! 2. If a peer sends while the node is down, `tailscaled` takes the gossip port and keeps it for
//!    as long as datagrams arrive. The node then starts without that port, since it would drop
//!    those datagrams anyway.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::net::UdpSocket;
use tracing::info;

use crate::config::local_addrs::machine_has;
use crate::net::ports::{self, BindError};

/// Binds the gossip socket of a node that advertises `advertised` and has the address `tailscale`.
///
/// # Errors
/// See [`ports::bind_udp`]. A port that `tailscaled` holds is not an error.
pub fn bind_gossip(
    ip: Option<IpAddr>,
    advertised: SocketAddr,
    tailscale: Option<IpAddr>,
) -> Result<UdpSocket, BindError> {
    let error = match ports::bind_udp(ip, advertised.port()) {
        Ok(socket) => return Ok(socket),
        Err(error) => error,
    };

    let has_no_interface = tailscale.is_some_and(|address| !machine_has(address));
    if !(error.is_in_use() && has_no_interface && is_taken_on_localhost_only(advertised.port())) {
        return Err(error);
    }

    info!(
        port = advertised.port(),
        "Tailscale in userspace mode holds the UDP port: using TCP for the tailnet"
    );
    // A host that also has an ordinary address keeps UDP there.
    if machine_has(advertised.ip()) {
        ports::bind_udp(Some(advertised.ip()), advertised.port())
    } else {
        ports::bind_udp(ip, 0)
    }
}

/// Returns warnings about settings that userspace mode requires, if Tailscale runs in that mode.
/// `forwards_by_address` is whether `forward` has to recognize other nodes by their source address.
///
/// # Panics
/// Panics if called from within a tokio runtime.
#[must_use]
pub fn warnings(has_proxy: bool, forwards_by_address: bool) -> Vec<String> {
    let mut missing = Vec::new();
    if !has_proxy {
        missing.push(
            "this node cannot open connections to the tailnet: start tailscaled with \
             --socks5-server=localhost:1055, and the node with --proxy socks5://localhost:1055",
        );
    }
    if forwards_by_address {
        missing.push(
            "`forward` cannot recognise other nodes and rejects their connections: configure a \
             gossip key",
        );
    }
    if missing.is_empty() {
        return Vec::new();
    }

    match super::query_blocking(false) {
        Some(status) if status.is_userspace() => missing
            .iter()
            .map(|problem| format!("Tailscale runs in userspace mode here, so {problem}"))
            .collect(),
        _ => Vec::new(),
    }
}

/// Distinguishes `tailscaled` from another node, which would bind every address. A sandboxed
/// service cannot see which process holds a port.
fn is_taken_on_localhost_only(port: u16) -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_err()
        && UdpSocket::bind((Ipv4Addr::new(127, 0, 0, 2), port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn works_around_port_held_on_localhost_only() {
        let tailscale = IpAddr::from([100, 127, 255, 254]);
        for (holder, own_tailscale, starts) in [
            ("127.0.0.1:0", Some(tailscale), true),
            ("127.0.0.1:0", None, false),
            ("0.0.0.0:0", Some(tailscale), false),
        ] {
            let held = UdpSocket::bind(holder).unwrap();
            let advertised = SocketAddr::new(tailscale, held.local_addr().unwrap().port());
            assert_eq!(bind_gossip(None, advertised, own_tailscale).is_ok(), starts, "{holder}");
        }
    }
}
