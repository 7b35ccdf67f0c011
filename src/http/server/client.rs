//! The per-connection state that request handlers use.

use core::time::Duration;
use tokio::sync::watch;

use super::connections::{ClientId, ConnectionSlot};
use super::socket::Socket;
use crate::http::access::guard::ConnAddrs;
use crate::http::access::peer::Peer;

/// A connection, as seen by its request handlers.
#[derive(Debug)]
pub(in crate::http) struct Client {
    pub(in crate::http) peer: Peer,
    pub(in crate::http) addrs: ConnAddrs,
    pub(in crate::http) socket: Socket,
    pub(in crate::http) slot: ConnectionSlot,
    /// Signals progress, which restarts the connection's timeout. The value is how long the current
    /// request may take beyond `Limits::exchange`.
    pub(in crate::http) progress: watch::Sender<Duration>,
    pub(in crate::http) on_accept_thread: bool,
}

impl Client {
    /// Returns the identity under which this connection counts towards quotas.
    pub(in crate::http) fn id(&self) -> ClientId {
        self.peer.into()
    }

    /// Completes when the client closes the connection.
    pub(in crate::http) async fn closed(&self) {
        self.socket.closed().await;
    }

    /// Allows the connection to be closed if its slot is needed.
    pub(in crate::http) fn set_idle(&self) {
        self.slot.set_idle();
    }

    /// Restarts the exchange timeout.
    pub(in crate::http) fn made_progress(&self) {
        self.extend_timeout(Duration::ZERO);
    }

    /// Restarts the exchange timeout, and extends it by `wait` for a long poll.
    pub(in crate::http) fn extend_timeout(&self, wait: Duration) {
        self.progress.send_replace(wait);
    }
}
