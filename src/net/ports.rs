//! Binds a node's sockets, and identifies the process that holds a port that is in use.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process, all_processes};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::AsFd;

/// The requested size of the receive and send buffers, in bytes. The kernel may grant less.
const BUFFER_BYTES: usize = 4 << 20;

/// The listen backlog. The kernel drops further connections, and clients retry after a second.
const BACKLOG: i32 = 1_024;

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
        })
    }
}

/// The error returned when a port cannot be bound.
#[derive(Debug)]
pub struct BindError {
    pub transport: Transport,
    /// The unspecified address means every address of the machine.
    pub address: SocketAddr,
    pub source: io::Error,
    /// The process that holds the port, if known.
    pub holder: Option<Holder>,
}

impl BindError {
    /// Returns whether the port is already in use.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.source.kind() == io::ErrorKind::AddrInUse
    }
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { transport, address, source, holder } = self;
        match (holder, source.kind()) {
            (Some(holder), _) => write!(f, "{transport} {address} is in use by {holder}"),
            (None, io::ErrorKind::AddrInUse) => {
                write!(f, "{transport} {address} is in use by another process")
            }
            _ => write!(f, "cannot bind {transport} {address}: {source}"),
        }
    }
}

impl std::error::Error for BindError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// A process that has bound a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub pid: u32,
    pub name: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.name)
    }
}

/// Returns the address to bind, or `None` for every IPv4 and IPv6 address.
///
/// A configured address takes precedence. Otherwise a node with a loopback address binds only that
/// address, and any other node binds all.
#[must_use]
pub fn address_to_bind(own_ip: IpAddr, configured: Option<IpAddr>) -> Option<IpAddr> {
    match configured {
        Some(bind) if bind.is_unspecified() && bind.is_ipv6() => None,
        Some(bind) => Some(bind),
        None => own_ip.is_loopback().then_some(own_ip),
    }
}

/// Binds a non-blocking UDP socket.
///
/// # Errors
/// Fails if the port is in use or the address is not local.
pub fn bind_udp(ip: Option<IpAddr>, port: u16) -> Result<UdpSocket, BindError> {
    let socket = bind(Transport::Udp, ip, port)?;
    Ok(socket.into())
}

/// Allows or forbids other sockets of the same user to bind this socket's port. All sockets on the
/// port must agree, because the kernel only checks the first that it finds.
pub(super) fn share_port(socket: &impl AsFd, is_shared: bool) {
    // If this fails, `connect_on_same_port` also fails and reports the error.
    let _ = SockRef::from(socket).set_reuse_port(is_shared);
}

/// Binds another non-blocking UDP socket to the port of `main_socket` and connects it to `peer`, so
/// that it receives that peer's datagrams instead of `main_socket`.
///
/// Port sharing must be enabled on all sockets of the port; see [`share_port`].
///
/// # Errors
/// Fails if there is no route to the peer, no file descriptor is available, or the system does not
/// support port sharing.
pub(super) fn connect_on_same_port(
    main_socket: &UdpSocket,
    peer: SocketAddr,
) -> io::Result<UdpSocket> {
    let address = main_socket.local_addr()?;
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(SockRef::from(main_socket).only_v6()?)?;
    }
    let _ = socket.set_recv_buffer_size(BUFFER_BYTES);
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(true)?;

    socket.bind(&SockAddr::from(address))?;
    socket.connect(&SockAddr::from(peer))?;
    Ok(socket.into())
}

/// Binds a non-blocking TCP listener.
///
/// # Errors
/// Fails if the port is in use or the address is not local.
pub fn bind_tcp(ip: Option<IpAddr>, port: u16) -> Result<TcpListener, BindError> {
    let socket = bind(Transport::Tcp, ip, port)?;
    Ok(socket.into())
}

fn bind(transport: Transport, ip: Option<IpAddr>, port: u16) -> Result<Socket, BindError> {
    let single_stack = SocketAddr::new(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port);
    let (address, bound) = match ip {
        Some(_) => (single_stack, try_bind(transport, single_stack, false)),
        None => {
            let v6 = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port);
            match try_bind(transport, v6, true) {
                // The machine has no IPv6.
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    (single_stack, try_bind(transport, single_stack, false))
                }
                bound => (v6, bound),
            }
        }
    };

    bound.map_err(|source| {
        let is_in_use = source.kind() == io::ErrorKind::AddrInUse;
        let holder = if is_in_use { holder(transport, address) } else { None };
        BindError { transport, address, source, holder }
    })
}

fn try_bind(transport: Transport, address: SocketAddr, dual_stack: bool) -> io::Result<Socket> {
    let (kind, protocol) = match transport {
        Transport::Udp => (Type::DGRAM, Protocol::UDP),
        Transport::Tcp => (Type::STREAM, Protocol::TCP),
    };
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;

    if address.is_ipv6() {
        socket.set_only_v6(!dual_stack)?;
    }
    match transport {
        // Best effort: the kernel applies its own limits.
        Transport::Udp => {
            let _ = socket.set_recv_buffer_size(BUFFER_BYTES);
            let _ = socket.set_send_buffer_size(BUFFER_BYTES);
        }
        // Lets a restarted node bind while the previous process's connections linger. On a UDP
        // socket, the same option would let two processes share the port.
        Transport::Tcp => socket.set_reuse_address(true)?,
    }
    socket.set_nonblocking(true)?;

    socket.bind(&SockAddr::from(address))?;
    if transport == Transport::Tcp {
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}

/// Finds the process that has bound this port, if `/proc` reveals it to the current user.
#[must_use]
pub fn holder(transport: Transport, address: SocketAddr) -> Option<Holder> {
    let (_, inode) =
        bound_sockets(transport).into_iter().find(|(bound, _)| overlaps(*bound, address))?;
    let process = all_processes().ok()?.flatten().find(|process| has_socket(process, inode))?;
    let name = process.stat().map(|stat| stat.comm).unwrap_or_default();
    Some(Holder { pid: process.pid.cast_unsigned(), name })
}

/// Returns the address and the inode of each socket that occupies a port.
fn bound_sockets(transport: Transport) -> Vec<(SocketAddr, u64)> {
    match transport {
        Transport::Udp => {
            let sockets = [net::udp(), net::udp6()].into_iter().flatten().flatten();
            sockets.map(|socket| (socket.local_address, socket.inode)).collect()
        }
        Transport::Tcp => {
            let sockets = [net::tcp(), net::tcp6()].into_iter().flatten().flatten();
            let listeners = sockets.filter(|socket| socket.state == TcpState::Listen);
            listeners.map(|socket| (socket.local_address, socket.inode)).collect()
        }
    }
}

/// Returns whether a socket at `bound` prevents binding `wanted`.
fn overlaps(bound: SocketAddr, wanted: SocketAddr) -> bool {
    let ip = bound.ip().to_canonical();
    bound.port() == wanted.port()
        && (ip.is_unspecified() || wanted.ip().is_unspecified() || ip == wanted.ip())
}

/// Returns whether a process has the socket with this inode open.
fn has_socket(process: &Process, inode: u64) -> bool {
    let Ok(files) = process.fd() else { return false };
    files.flatten().any(|file| matches!(file.target, FDTarget::Socket(socket) if socket == inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn loopback_node_binds_only_loopback() {
        assert_eq!(address_to_bind(ip("127.0.0.3"), None), Some(ip("127.0.0.3")));
        assert_eq!(address_to_bind(ip("::1"), None), Some(ip("::1")));
        assert_eq!(address_to_bind(ip("100.64.0.1"), None), None);
        assert_eq!(address_to_bind(ip("100.64.0.1"), Some(ip("10.0.0.1"))), Some(ip("10.0.0.1")));
        assert_eq!(address_to_bind(ip("127.0.0.3"), Some(ip("0.0.0.0"))), Some(ip("0.0.0.0")));
        assert_eq!(address_to_bind(ip("127.0.0.3"), Some(ip("::"))), None);
    }

    #[test]
    fn port_in_use_reports_holder() {
        let loopback = Some(ip("127.0.0.1"));
        let udp = bind_udp(loopback, 0).unwrap();
        let tcp = bind_tcp(loopback, 0).unwrap();
        let (udp_port, tcp_port) =
            (udp.local_addr().unwrap().port(), tcp.local_addr().unwrap().port());
        for error in [
            bind_udp(loopback, udp_port).unwrap_err(),
            bind_udp(None, udp_port).unwrap_err(),
            bind_tcp(loopback, tcp_port).unwrap_err(),
            bind_tcp(None, tcp_port).unwrap_err(),
        ] {
            assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
            let pid = error.holder.as_ref().map(|holder| holder.pid);
            assert_eq!(pid, Some(std::process::id()), "{error}");
            assert!(error.to_string().contains("is in use by"), "{error}");
        }
    }

    #[test]
    fn non_local_address_fails_to_bind() {
        // TEST-NET-1 belongs to no machine.
        let error = bind_udp(Some(ip("192.0.2.1")), 0).unwrap_err();
        assert_eq!(error.holder, None);
        assert!(error.to_string().starts_with("cannot bind UDP 192.0.2.1:0: "), "{error}");
    }

    #[test]
    fn wildcard_is_dual_stack() {
        let udp = bind_udp(None, 0).unwrap();
        let port = udp.local_addr().unwrap().port();
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.send_to(b"x", ("127.0.0.1", port)).unwrap();
        udp.set_nonblocking(false).unwrap();
        let (len, from) = udp.recv_from(&mut [0; 2]).unwrap();
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        assert_eq!((len, from), (1, client.local_addr().unwrap()));
    }

    #[test]
    fn sockets_overlap_on_the_same_port_and_address() {
        for (bound, wanted, expected) in [
            ("127.0.0.2:8770", "127.0.0.2:8770", true),
            ("127.0.0.2:8770", "[::]:8770", true),
            ("0.0.0.0:8770", "127.0.0.2:8770", true),
            ("[::ffff:127.0.0.2]:8770", "127.0.0.2:8770", true),
            ("127.0.0.2:8770", "127.0.0.3:8770", false),
            ("127.0.0.2:8770", "127.0.0.2:8771", false),
        ] {
            let is_overlap = overlaps(bound.parse().unwrap(), wanted.parse().unwrap());
            assert_eq!(is_overlap, expected, "{bound}, {wanted}");
        }
    }

    #[test]
    fn only_a_listening_tcp_socket_holds_its_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(holder(Transport::Tcp, listener.local_addr().unwrap()).is_some());
        assert_eq!(holder(Transport::Tcp, client.local_addr().unwrap()), None);
    }
}
