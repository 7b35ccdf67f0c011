//! Carries datagrams over one open stream.

use core::time::Duration;
use ringrift_wire::Kind;
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::frames::Window;
use crate::peer::Channel;

/// How long the peer may refuse to read before the stream is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// An empty frame is sent after this much idle time, to keep NAT mappings alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// A stream that carries no datagram for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Carries datagrams in both directions until the stream is closed or no longer needed.
pub(super) async fn carry(
    mut channel: Channel,
    inbox: &mpsc::Sender<Vec<u8>>,
    mut outbox: mpsc::Receiver<(Kind, Vec<u8>)>,
    activity: &Notify,
) -> io::Result<()> {
    channel.socket().set_nodelay(true)?;
    // Without this timeout, Linux retransmits to a dead peer for about 15 minutes.
    socket2::SockRef::from(channel.socket()).set_tcp_user_timeout(Some(WRITE_TIMEOUT))?;

    let mut input = Vec::new();
    let mut window = Window::default();
    let mut output = Vec::new();
    let mut buffer = [0; 4_096];
    let mut last_used = Instant::now();
    loop {
        while let Some(datagram) = window
            .receive(&mut input, &mut output)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a frame is too long"))?
        {
            if datagram.is_empty() {
                continue;
            }
            last_used = Instant::now();
            // Applies backpressure to the sender while the event loop's queue is full.
            if inbox.send(datagram).await.is_err() {
                return Ok(());
            }
            activity.notify_one();
        }

        if !output.is_empty() {
            timeout(WRITE_TIMEOUT, channel.write_all(&output)).await??;
            timeout(WRITE_TIMEOUT, channel.flush()).await??;
            output.clear();
        }

        let keep_alive = sleep_until(Instant::now() + KEEP_ALIVE_INTERVAL);
        tokio::select! {
            length = channel.read(&mut buffer) => match length? {
                0 => return Ok(()),
                length => input.extend_from_slice(&buffer[..length]),
            },
            sent = outbox.recv() => {
                let Some((kind, datagram)) = sent else { return Ok(()) };
                last_used = Instant::now();
                window.send(kind, &datagram, &mut output);
                while let Ok((kind, datagram)) = outbox.try_recv() {
                    window.send(kind, &datagram, &mut output);
                }
            }
            () = keep_alive => {
                if last_used.elapsed() >= IDLE_TIMEOUT {
                    return Ok(());
                }
                window.keep_alive(&mut output);
            }
        }
    }
}
