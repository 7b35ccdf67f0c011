//! Resource limits and timeouts of the HTTP server.

use core::time::Duration;
use ringrift_proto::election::MAX_TRANSFER_DURATION;

/// The maximum size of a request body, in bytes.
pub const MAX_BODY: usize = 64 * 1024;

/// The default limit on concurrent TCP connections.
pub const MAX_CONNECTIONS: usize = 2_048;

/// The default limit on Unix socket connections. One user may take three quarters of them, which is
/// enough for the maximum number of lock holders and waiters.
pub const MAX_UNIX_CONNECTIONS: usize = 12_288;

/// Resource limits and timeouts for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of TCP connections, `MAX_CONNECTIONS` by default. A further connection
    /// evicts an idle one, or gets 503 if all are busy.
    pub connections: usize,
    /// The same limit for the Unix socket, `MAX_UNIX_CONNECTIONS` by default.
    pub unix_connections: usize,
    /// The timeout for a complete request head, counted from the accept or the previous response.
    /// Default: 10 s.
    pub head: Duration,
    /// The timeout for a complete request body. Default: 10 s.
    pub body: Duration,
    /// The timeout for the node's reply to a command, which may wait for a leadership transfer.
    /// Default: 20 s.
    pub command: Duration,
    /// The maximum time between two complete request heads, including delivery of the response. For
    /// a subscriber of `/events`, the maximum time between two chunks that it accepts. Default: 30
    /// s.
    pub exchange: Duration,
    /// The maximum number of subscribers of `/events`, of which one client gets about half. Further
    /// ones get 503. Default: 128.
    pub readers: usize,
    /// The interval between keep-alive comments on `/events`, which must be well below `exchange`.
    /// A disconnected subscriber keeps its slot for up to two intervals. Default: 5 s.
    pub keep_alive: Duration,
}

impl Limits {
    /// Extends the timeouts by `grace`, for a node whose commands may have to wait for leader work
    /// to stop.
    #[must_use]
    pub const fn with_work(self, grace: Duration) -> Self {
        let command = self.command.saturating_add(grace);
        Self { command, exchange: self.exchange.saturating_add(grace), ..self }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: MAX_CONNECTIONS,
            unix_connections: MAX_UNIX_CONNECTIONS,
            head: Duration::from_secs(10),
            body: Duration::from_secs(10),
            command: MAX_TRANSFER_DURATION + Duration::from_secs(5),
            exchange: Duration::from_secs(30),
            readers: 128,
            keep_alive: Duration::from_secs(5),
        }
    }
}
