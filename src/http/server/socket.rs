//! The sockets that the API is served on: TCP, and an abstract Unix socket for local clients.

use core::mem::MaybeUninit;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::SockRef;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, TcpListener};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

/// The listeners of a server.
#[derive(Debug)]
pub struct Listeners {
    pub(in crate::http) tcp: Vec<TcpListener>,
    pub(in crate::http) unix: Vec<UnixListener>,
}

impl From<Vec<TcpListener>> for Listeners {
    fn from(tcp: Vec<TcpListener>) -> Self {
        Self { tcp, unix: Vec::new() }
    }
}

impl Listeners {
    /// Binds a Unix socket for each TCP listener that accepts loopback connections. Returns a
    /// warning for each failure.
    pub fn bind_unix(&mut self) -> Vec<String> {
        let addresses = self.tcp.iter().filter_map(|listener| listener.local_addr().ok());
        let mut warnings = Vec::new();
        for name in addresses.filter_map(unix_name).collect::<BTreeSet<_>>() {
            match bind_abstract(&name) {
                Ok(listener) => self.unix.push(listener),
                Err(error) => warnings.push(format!(
                    "cannot bind the Unix socket @{name}: {error}. Local clients fall back to \
                     TCP, where the node cannot identify the user of a job; `ss -xlp` shows which \
                     process has the name"
                )),
            }
        }
        warnings
    }
}

/// Returns the abstract name that clients try before they connect to this TCP address.
fn unix_name(address: SocketAddr) -> Option<String> {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_loopback() && ip != Ipv4Addr::LOCALHOST => {
            Some(format!("ringrift-p2p/{address}"))
        }
        ip if ip.is_loopback() || ip.is_unspecified() => {
            Some(format!("ringrift-p2p/{}", address.port()))
        }
        _ => None,
    }
}

fn bind_abstract(name: &str) -> io::Result<UnixListener> {
    use std::os::linux::net::SocketAddrExt as _;
    UnixListener::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)
}

/// An accepted connection. Clones share it, so that a request handler can watch it while hyper
/// reads and writes.
#[derive(Clone, Debug)]
pub(in crate::http) enum Socket {
    Tcp(Arc<TcpStream>),
    Unix(Arc<UnixStream>),
}

/// Evaluates an expression for either kind of stream.
macro_rules! with_stream {
    ($socket:expr, $stream:ident => $body:expr) => {
        match $socket {
            Socket::Tcp($stream) => $body,
            Socket::Unix($stream) => $body,
        }
    };
}

impl Socket {
    pub(super) fn options(&self) -> SockRef<'_> {
        with_stream!(self, stream => SockRef::from(&**stream))
    }

    /// Returns the supplementary groups that a local client had when it connected
    /// (`SO_PEERGROUPS`). The list is empty before Linux 4.13.
    pub(in crate::http) fn peer_groups(&self) -> Vec<u32> {
        let Self::Unix(stream) = self else { return Vec::new() };
        let credentials = zocket::Socket::new(&**stream).peer_credentials();
        let groups = credentials.ok().and_then(|peer| peer.groups);
        groups.into_iter().flatten().map(zocket::Gid::as_raw).collect()
    }

    /// Returns whether the client is known to have closed both directions. Over TCP, that cannot be
    /// told from a half-close, after which the client still reads the response.
    pub(in crate::http) fn is_gone(&self) -> bool {
        let Self::Unix(stream) = self else { return false };
        let mut polled = [PollFd::new(stream.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO).is_ok()
            && polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP))
    }

    /// Completes when the client closes the connection or its sending half. Never completes if it
    /// sends more data first.
    pub(in crate::http) async fn closed(&self) {
        let peek = || self.options().peek(&mut [MaybeUninit::uninit()]);
        let peeked = with_stream!(self, stream => stream.async_io(Interest::READABLE, peek).await);
        if matches!(peeked, Ok(1..)) {
            core::future::pending::<()>().await;
        }
    }
}

/// Runs a non-blocking operation once the socket is ready, and again if the readiness was stale.
fn poll_io<T>(
    mut poll_ready: impl FnMut() -> Poll<io::Result<()>>,
    mut operation: impl FnMut() -> io::Result<T>,
) -> Poll<io::Result<T>> {
    loop {
        ready!(poll_ready())?;
        match operation() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = with_stream!(&*self, stream => {
            poll_io(|| stream.poll_read_ready(cx), || stream.try_read_buf(buf))
        });
        read.map_ok(drop)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_stream!(&*self, stream => {
            poll_io(|| stream.poll_write_ready(cx), || stream.try_write_vectored(bufs))
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.options().shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_follows_the_tcp_address() {
        let name = |address: &str| unix_name(address.parse().unwrap());
        for address in ["0.0.0.0:8770", "[::]:8770", "127.0.0.1:8770", "[::1]:8770"] {
            assert_eq!(name(address).as_deref(), Some("ringrift-p2p/8770"));
        }
        assert_eq!(name("127.0.0.2:9").as_deref(), Some("ringrift-p2p/127.0.0.2:9"));
        assert_eq!(name("192.0.2.1:8770"), None);
    }
}
