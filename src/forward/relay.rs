//! Copies bytes between a client and a service until both have closed, or the service moves.

use core::future::poll_fn;
use core::pin::Pin;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Poll;
use core::time::Duration;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::peer::Channel;
use crate::peer::secure_stream::MAX_WRITE;

/// The idle time before the first keep-alive probe, and the interval between probes.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// How long to keep relaying the final response of a side that has stopped reading.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The initial size of a copy buffer, which grows only for connections that carry bulk data.
const MIN_BUFFER: usize = 4_096;

/// Copies in both directions while `may_relay` returns true and until `cancel` completes or either
/// connection is revoked. Anything but an orderly close from both sides resets both connections.
/// The service can still read whatever its machine has already received.
pub(super) async fn relay(
    mut client: Channel,
    mut service: Channel,
    may_relay: impl Fn() -> bool,
    cancel: impl Future<Output = ()>,
) {
    for channel in [&client, &service] {
        configure(channel.socket());
    }

    let client_key = client.revocation();
    let service_key = service.revocation();
    let closed_cleanly = {
        let (mut from_client, mut to_client) = split(&mut client);
        let (mut from_service, mut to_service) = split(&mut service);
        let is_broken = AtomicBool::new(false);
        let copy_both_ways = async {
            tokio::try_join!(
                copy(&mut from_client, &mut to_service, &may_relay, &is_broken),
                copy(&mut from_service, &mut to_client, &may_relay, &is_broken),
            )
        };
        tokio::select! {
            biased;
            () = cancel => false,
            () = client_key.revoked() => false,
            () = service_key.revoked() => false,
            copied = copy_both_ways => copied.is_ok(),
        }
    };

    if closed_cleanly {
        for channel in [&client, &service] {
            let _ = SockRef::from(channel.socket()).set_linger(None);
        }
    }
}

/// Sets socket options. They are not essential, so errors are ignored.
///
/// There is deliberately no `TCP_USER_TIMEOUT`: it would also reset a live peer that has stopped
/// reading.
fn configure(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    reset_on_drop(stream);
    // Detects a peer that rebooted too quickly for membership to notice.
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keep_alive.with_retries(3));
}

/// Makes the connection reset, rather than close, when it is dropped or this process is killed.
pub(super) fn reset_on_drop(stream: &TcpStream) {
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Copies until the sender closes, and then closes the same direction towards the receiver. Both
/// directions share `is_broken`, which is set once a write has failed.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    may_relay: impl Fn() -> bool,
    is_broken: &AtomicBool,
) -> io::Result<()> {
    // The buffer stays initialized, or an encrypted stream would have to zero it for every read.
    let mut buffer = vec![0; MIN_BUFFER];
    while let length @ 1.. = from.read(&mut buffer).await? {
        if let Err(error) = write(to, &buffer[..length], &may_relay).await {
            // The receiver may have sent an error message before it closed. The other direction
            // relays that, and then stops.
            is_broken.store(true, Ordering::Relaxed);
            if may_relay() {
                sleep(DRAIN_TIMEOUT).await;
            }
            return Err(error);
        }
        if length > buffer.len() / 2 {
            buffer.resize(MAX_WRITE.min(4 * buffer.len()), 0);
        }
    }

    // Do not mistake a reset for an orderly close. A socket reports a reset only once, in this case
    // to the failed write, and then reads as if it had been closed.
    if is_broken.load(Ordering::Relaxed) {
        return Err(io::ErrorKind::ConnectionReset.into());
    }
    to.shutdown().await
}

async fn write(
    to: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
    may_relay: impl Fn() -> bool,
) -> io::Result<()> {
    while !bytes.is_empty() {
        // The write may block for a long time, so the check is repeated on every poll.
        let written = poll_fn(|cx| {
            if !may_relay() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            Pin::new(&mut *to).poll_write(cx, bytes)
        });
        bytes = &bytes[written.await?..];
    }
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `TCP_USER_TIMEOUT` must stay unset. With it, the kernel resets a peer whose receive window
    /// stays closed, however promptly it answers probes.
    #[tokio::test]
    async fn paused_reader_has_no_deadline() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        configure(&stream);
        let socket = SockRef::from(&stream);
        assert_eq!((socket.keepalive().unwrap(), socket.tcp_user_timeout().unwrap()), (true, None));
    }
}
