//! Sends a dead node's crash release, which frees the voters from their promises to it.

use core::net::SocketAddr;
use core::time::Duration;
use std::io;
use std::net::UdpSocket;
use tracing::warn;

use super::message::ReportedState;
use crate::net::ports;
use crate::net::udp::Families;

/// The delay before each transmission. Retransmitting is cheap, and if every datagram is lost, the
/// voters have to wait for the lease to expire.
const SEND_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(2), Duration::from_millis(20)];

/// The number of attempts to bind the dead node's port, which the kernel may take a moment to free.
const BIND_ATTEMPTS: usize = 50;

const BIND_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Sends the crash release from the node's own address. Returns the number of voters that it was
/// sent to.
pub(super) async fn send_crash_release(state: &ReportedState) -> usize {
    let (Some((ip, port)), Some((datagram, to))) = (state.bound, &state.crash_release) else {
        return 0;
    };

    let mut attempt = 1;
    let socket = loop {
        match ports::bind_udp(ip, port) {
            Ok(socket) => break socket,
            Err(error) if attempt == BIND_ATTEMPTS => {
                warn!(%error, "cannot release the voters; they must wait for the lease to expire");
                return 0;
            }
            Err(_) => attempt += 1,
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    };

    let mut sent = 0;
    for delay in SEND_DELAYS {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let mut reached = 0;
        for &voter in to {
            if send_to(&socket, datagram, voter).is_ok() {
                reached += 1;
            }
        }
        sent = sent.max(reached);
    }
    sent
}

fn send_to(socket: &UdpSocket, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
    socket.send_to(datagram, Families::of(socket)?.map_destination(to)).map(|_| ())
}
