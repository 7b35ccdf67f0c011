//! Connects to the abstract Unix socket of a local node, over which each side can verify the
//! other's user ID.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use tokio::net::UnixStream;

use crate::user_namespace::identifies_user;

/// The account that runs the packaged service.
const SERVICE_ACCOUNT: &str = "ringrift-p2p";

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Connects to the socket of the node at `host:port`. Returns `None` if the caller should use TCP
/// instead.
pub async fn connect(authority: &str) -> Option<UnixStream> {
    let address = parse_address(authority).filter(|_| cfg!(target_os = "linux"))?;
    let stream = UnixStream::connect(name(address)?).await.ok()?;
    is_trusted(stream.peer_cred().ok()?.uid(), address).then_some(stream)
}

/// Checks the owner of the socket: any user can bind an abstract name, and would then receive the
/// admin token.
///
/// The owner of the TCP listener is trusted because it would receive the request otherwise. That
/// covers a node in a container, whose user has no account on the host.
fn is_trusted(owner: u32, address: SocketAddr) -> bool {
    identifies_user(owner)
        && (owner == 0
            || owner == rustix::process::geteuid().as_raw()
            || Some(owner) == service_uid(&fs::read_to_string("/etc/passwd").unwrap_or_default())
            || Some(owner) == listener_owner(tcp_listeners(), address))
}

fn parse_address(authority: &str) -> Option<SocketAddr> {
    match authority.strip_prefix("localhost:") {
        Some(port) => Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.parse().ok()?)),
        None => authority.parse().ok(),
    }
}

fn name(address: SocketAddr) -> Option<String> {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST) => {
            Some(format!("\0ringrift-p2p/{}", address.port()))
        }
        ip => ip.is_loopback().then(|| format!("\0ringrift-p2p/{address}")),
    }
}

/// Returns the user who owns every listener that might accept a connection to `target`.
fn listener_owner(
    listeners: impl Iterator<Item = (SocketAddr, u32)>,
    target: SocketAddr,
) -> Option<u32> {
    let might_accept = |address: SocketAddr| match address.ip().is_unspecified() {
        true => address.port() == target.port(),
        // `localhost` may resolve to either loopback address.
        false => name(address) == name(target),
    };
    let mut owners = listeners.filter(|&(address, _)| might_accept(address)).map(|(_, uid)| uid);
    owners.next().filter(|&first| owners.all(|owner| owner == first))
}

/// Returns the TCP listeners of this network namespace, with their owners.
fn tcp_listeners() -> impl Iterator<Item = (SocketAddr, u32)> {
    let tables = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
    tables.into_iter().flat_map(File::open).flat_map(|table| {
        // The kernel lists the listeners first, so the connections need not be read.
        BufReader::new(table).lines().skip(1).map_while(|line| parse_listener(&line.ok()?))
    })
}

/// Parses a row of `/proc/net/tcp`. Returns `None` unless it describes a listener.
fn parse_listener(row: &str) -> Option<(SocketAddr, u32)> {
    let fields: Vec<&str> = row.split_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, uid, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    // The address is printed as 32-bit words in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), uid.parse().ok()?))
}

fn service_uid(passwd: &str) -> Option<u32> {
    passwd.lines().find_map(|line| {
        let fields = line.strip_prefix(SERVICE_ACCOUNT)?.strip_prefix(':')?;
        fields.split(':').nth(1)?.parse().ok()
    })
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

    #[test]
    fn listener_must_have_a_single_owner() {
        let owner = |listeners: &[(&str, u32)]| {
            let listeners = listeners.iter().map(|&(address, uid)| (address.parse().unwrap(), uid));
            listener_owner(listeners, crate::LOCAL)
        };
        assert_eq!(owner(&[("[::]:8770", 7), ("127.0.0.2:8770", 9), ("0.0.0.0:80", 9)]), Some(7));
        assert_eq!(owner(&[("[::1]:8770", 9), ("0.0.0.0:8770", 7)]), None);
        assert_eq!(owner(&[("192.0.2.1:8770", 7)]), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn finds_the_owner_of_a_real_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let owner = listener_owner(tcp_listeners(), listener.local_addr().unwrap());
        assert_eq!(owner, Some(rustix::process::geteuid().as_raw()));
    }

    #[test]
    fn finds_the_service_account() {
        let passwd =
            "ringrift-p2p-x:x:7:7::/:/bin/sh\nringrift-p2p:x:998:997::/:/usr/sbin/nologin\n";
        assert_eq!(service_uid(passwd), Some(998));
        assert_eq!(service_uid("root:x:0:0::/root:/bin/sh\n"), None);
    }
}
