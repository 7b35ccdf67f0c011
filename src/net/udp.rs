//! The non-blocking gossip socket.
//!
//! The kernel reports errors from earlier datagrams on later calls, and any peer can provoke most
//! of them. This module classifies each error as the loss of one datagram or of the whole socket.
//!
//! 1. No peer can make the socket fail. A full queue, a firewall, an ICMP message or an unroutable
//!    address costs one datagram. Only an unusable file descriptor is fatal.
//! 2. An IPv4 peer is reported with an IPv4 address, even on a dual-stack socket.
//! 3. A datagram longer than [`MAX_DATAGRAM`] is detected rather than truncated to fit.

use arc_swap::ArcSwapOption;
use core::net::{IpAddr, SocketAddr};
use core::task::{Context, Poll};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ringrift_wire::MAX_DATAGRAM;
use rustix::io::Errno;
use socket2::SockRef;
use std::io;
use std::net;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use super::source_pin::SourcePin;

/// The significance of a socket error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// There is nothing to receive or no buffer space to send. Try again later.
    WouldBlock,
    /// One datagram was lost, for this reason. The socket is still usable.
    Transient(&'static str),
    /// The socket is unusable.
    Fatal,
}

/// Classifies a socket error.
#[must_use]
pub fn classify(error: &io::Error) -> ErrorClass {
    // The runtime reports "not ready" by kind alone, without an errno.
    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) {
        return ErrorClass::WouldBlock;
    }

    let Some(errno) = Errno::from_io_error(error) else { return ErrorClass::Transient("other") };
    match errno {
        // The peer's port is closed. This suggests, but does not prove, that its process has
        // exited.
        Errno::CONNREFUSED => ErrorClass::Transient("refused"),
        Errno::NOBUFS | Errno::NOMEM => ErrorClass::Transient("no_buffer"),
        // A local firewall rule.
        Errno::PERM | Errno::ACCESS => ErrorClass::Transient("forbidden"),
        Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::NETDOWN | Errno::HOSTDOWN => {
            ErrorClass::Transient("unreachable")
        }
        Errno::MSGSIZE => ErrorClass::Transient("too_long"),
        // An unroutable address, which any peer can supply.
        Errno::INVAL | Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::DESTADDRREQ => {
            ErrorClass::Transient("bad_address")
        }
        Errno::BADF | Errno::NOTSOCK | Errno::FAULT | Errno::OPNOTSUPP => ErrorClass::Fatal,
        _ => ErrorClass::Transient("other"),
    }
}

/// A receive buffer. The extra byte reveals an oversized datagram.
pub type Buffer = [u8; MAX_DATAGRAM + 1];

/// The node's main UDP socket, from which all datagrams are sent.
#[derive(Debug)]
pub struct Socket {
    incoming: tokio::net::UdpSocket,
    /// A clone of the same socket, for sending without waiting for the reactor.
    outgoing: net::UdpSocket,
    families: Families,
    source_pin: ArcSwapOption<SourcePin>,
}

/// The address families that a socket can send to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Families {
    /// Only IPv4.
    V4,
    /// Only IPv6, as when bound to a specific IPv6 address.
    V6,
    /// A dual-stack IPv6 socket, which expects IPv4 addresses in IPv4-mapped form.
    Both,
}

impl Families {
    /// Queries the address families of a bound socket.
    ///
    /// # Errors
    /// Fails if the socket cannot be queried.
    pub fn of(socket: &net::UdpSocket) -> io::Result<Self> {
        if socket.local_addr()?.is_ipv4() {
            Ok(Self::V4)
        } else if SockRef::from(socket).only_v6()? {
            Ok(Self::V6)
        } else {
            Ok(Self::Both)
        }
    }

    /// Returns whether `ip` belongs to one of these families.
    #[must_use]
    pub const fn contains(self, ip: IpAddr) -> bool {
        match self {
            Self::V4 => ip.is_ipv4(),
            Self::V6 => ip.is_ipv6(),
            Self::Both => true,
        }
    }

    /// Converts a destination address to the form that the socket expects.
    #[must_use]
    pub fn map_destination(self, to: SocketAddr) -> SocketAddr {
        match to.ip() {
            IpAddr::V4(ip) if self == Self::Both => {
                SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
            }
            _ => to,
        }
    }
}

impl Socket {
    /// Wraps a bound, non-blocking socket.
    ///
    /// # Errors
    /// Fails if no file descriptor is available.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn new(socket: net::UdpSocket) -> io::Result<Self> {
        let families = Families::of(&socket)?;
        let outgoing = socket.try_clone()?;
        let incoming = tokio::net::UdpSocket::from_std(socket)?;
        Ok(Self { incoming, outgoing, families, source_pin: ArcSwapOption::empty() })
    }

    /// Sets the source address for some peers, unless the socket is bound to an address.
    pub(crate) fn pin_source(&self, pin: Option<SourcePin>) {
        if self.outgoing.local_addr().is_ok_and(|bound| bound.ip().is_unspecified()) {
            self.source_pin.store(pin.map(Arc::new));
        }
    }

    /// Returns whether this socket can send to the family of `address`.
    #[must_use]
    pub const fn can_reach(&self, address: SocketAddr) -> bool {
        self.families.contains(address.ip())
    }

    /// Waits until there may be a datagram.
    ///
    /// # Errors
    /// Fails if the reactor has shut down.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[cfg(test)]
    pub async fn readable(&self) -> io::Result<()> {
        self.incoming.readable().await
    }

    /// Receives the next datagram into `buffer`, and returns its length and source address.
    ///
    /// # Errors
    /// See [`classify`].
    pub fn receive(&self, buffer: &mut Buffer) -> io::Result<(usize, SocketAddr)> {
        receive(&self.incoming, buffer)
    }

    /// Polls [`Socket::readable`].
    pub(crate) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.incoming.poll_recv_ready(context)
    }

    /// Returns the underlying socket, for setting options.
    pub(crate) const fn outgoing(&self) -> &net::UdpSocket {
        &self.outgoing
    }

    /// Converts a destination address to the form that this socket expects.
    pub(crate) fn map_destination(&self, to: SocketAddr) -> SocketAddr {
        self.families.map_destination(to)
    }

    /// Returns whether the send buffer is at least half full, which is when Linux stops reporting a
    /// UDP socket as writable.
    ///
    /// A datagram for a lost machine on the local network occupies the buffer for up to 3 s, until
    /// address resolution fails. A few hundred of them can block all sending.
    pub(crate) fn is_congested(&self) -> bool {
        let mut sockets = [PollFd::new(self.outgoing.as_fd(), PollFlags::POLLOUT)];
        poll(&mut sockets, PollTimeout::ZERO) == Ok(0)
    }

    /// Sends one datagram without blocking.
    ///
    /// # Errors
    /// See [`classify`].
    pub fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if let SocketAddr::V6(peer) = to
            && let Some(pin) = self.source_pin.load().as_deref()
            && pin.applies_to(to.ip())
            && pin.send(&self.outgoing, datagram, peer).is_ok()
        {
            return Ok(());
        }
        self.outgoing.send_to(datagram, self.map_destination(to)).map(|_| ())
    }
}

/// Like [`Socket::receive`], for any socket.
pub(crate) fn receive(
    socket: &tokio::net::UdpSocket,
    buffer: &mut Buffer,
) -> io::Result<(usize, SocketAddr)> {
    let (len, from) = socket.try_recv_from(buffer)?;
    Ok((len, SocketAddr::new(from.ip().to_canonical(), from.port())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::ports::bind_udp;

    #[test]
    fn peer_induced_errors_are_transient() {
        for (errno, reason) in [
            (Errno::CONNREFUSED, "refused"),
            (Errno::NOBUFS, "no_buffer"),
            (Errno::NOMEM, "no_buffer"),
            (Errno::PERM, "forbidden"),
            (Errno::NETUNREACH, "unreachable"),
            (Errno::HOSTUNREACH, "unreachable"),
            (Errno::MSGSIZE, "too_long"),
            (Errno::INVAL, "bad_address"),
            (Errno::AFNOSUPPORT, "bad_address"),
            (Errno::IO, "other"),
        ] {
            assert_eq!(classify(&errno.into()), ErrorClass::Transient(reason), "{errno}");
        }
        assert_eq!(classify(&Errno::AGAIN.into()), ErrorClass::WouldBlock);
        assert_eq!(classify(&Errno::INTR.into()), ErrorClass::WouldBlock);
        assert_eq!(classify(&io::ErrorKind::WouldBlock.into()), ErrorClass::WouldBlock);
        assert_eq!(classify(&io::Error::other("no errno")), ErrorClass::Transient("other"));
    }

    #[test]
    fn unusable_descriptor_is_fatal() {
        for errno in [Errno::BADF, Errno::NOTSOCK, Errno::FAULT] {
            assert_eq!(classify(&errno.into()), ErrorClass::Fatal, "{errno}");
        }
    }

    async fn next(socket: &Socket, buffer: &mut Buffer) -> (usize, SocketAddr) {
        loop {
            socket.readable().await.unwrap();
            match socket.receive(buffer) {
                Ok(received) => return received,
                Err(error) => assert_eq!(classify(&error), ErrorClass::WouldBlock),
            }
        }
    }

    #[tokio::test]
    async fn dual_stack_socket_reports_ipv4_peers_as_ipv4() {
        let dual_stack = Socket::new(bind_udp(None, 0).unwrap()).unwrap();
        let v4 = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        let port = dual_stack.incoming.local_addr().unwrap().port();
        let mut buffer = [0; MAX_DATAGRAM + 1];
        v4.send(b"ping", SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
        let (len, from) = next(&dual_stack, &mut buffer).await;
        assert_eq!((&buffer[..len], from), (&b"ping"[..], v4.incoming.local_addr().unwrap()));
        // Reply to the IPv4 address that was just reported.
        dual_stack.send(b"ack", from).unwrap();
        assert_eq!(next(&v4, &mut buffer).await.0, 3);
        assert!(dual_stack.can_reach(from) && v4.can_reach(from));
        assert!(!v4.can_reach("[::1]:1".parse().unwrap()));
        let v6 = Socket::new(bind_udp("::1".parse().ok(), 0).unwrap()).unwrap();
        assert!(v6.can_reach("[::1]:1".parse().unwrap()) && !v6.can_reach(from));
    }

    #[tokio::test]
    async fn detects_oversized_datagram() {
        let socket = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        let to = socket.incoming.local_addr().unwrap();
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for (sent, seen) in [(MAX_DATAGRAM, MAX_DATAGRAM), (MAX_DATAGRAM + 9, MAX_DATAGRAM + 1)] {
            socket.send(&vec![0; sent], to).unwrap();
            assert_eq!(next(&socket, &mut buffer).await.0, seen);
        }
        assert!(ringrift_wire::decode(&buffer, 0).is_err());
    }

    #[tokio::test]
    async fn unroutable_address_is_transient() {
        let socket = Socket::new(bind_udp("127.0.0.1".parse().ok(), 0).unwrap()).unwrap();
        for to in ["127.0.0.1:0", "[::1]:9", "255.255.255.255:9"] {
            let error = socket.send(b"x", to.parse().unwrap()).unwrap_err();
            assert!(matches!(classify(&error), ErrorClass::Transient(_)), "{to}: {error}");
        }
        let own_address = socket.incoming.local_addr().unwrap();
        socket.send(b"x", own_address).unwrap();
    }
}
