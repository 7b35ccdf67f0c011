//! Connects to the abstract Unix socket of a local node, over which each side can verify the
//! other's user ID.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::UnixStream;

use crate::listener::{may_run_node, tcp_owner};
use crate::user_namespace::identifies_user;

/// Connects to the socket of the node at `host:port`. Returns `None` if the caller should use TCP
/// instead.
pub async fn connect(authority: &str) -> Option<UnixStream> {
    if cfg!(not(target_os = "linux")) {
        return None;
    }

    let address = parse_address(authority)?;
    let stream = UnixStream::connect(name(address)?).await.ok()?;
    is_trusted(stream.peer_cred().ok()?.uid(), address).then_some(stream)
}

/// Checks the owner of the socket, since any user can bind an abstract name. The owner of the TCP
/// listener is accepted because it would receive the request otherwise. Whether it may also receive
/// a token is for [`crate::listener`] to decide.
fn is_trusted(owner: u32, address: SocketAddr) -> bool {
    identifies_user(owner) && (may_run_node(owner) || Some(owner) == tcp_owner(address))
}

fn parse_address(authority: &str) -> Option<SocketAddr> {
    match authority.strip_prefix("localhost:") {
        Some(port) => Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.parse().ok()?)),
        None => authority.parse().ok(),
    }
}

pub(crate) fn name(address: SocketAddr) -> Option<String> {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST) => {
            Some(format!("\0ringrift-p2p/{}", address.port()))
        }
        ip if ip.is_loopback() => Some(format!("\0ringrift-p2p/{address}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_has_a_socket() {
        let name = |authority| name(parse_address(authority)?);
        for local in ["127.0.0.1:8770", "[::1]:8770", "localhost:8770"] {
            assert_eq!(name(local).as_deref(), Some("\0ringrift-p2p/8770"));
        }
        assert_eq!(name("127.0.0.2:9").as_deref(), Some("\0ringrift-p2p/127.0.0.2:9"));
        assert_eq!([name("192.0.2.1:8770"), name("node.example:8770")], [None, None]);
    }
}
