//! A client for the `GET /events` stream.

use core::time::Duration;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Incoming;
use std::collections::VecDeque;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::{Connection, Error};
use super::sse::{Event, Reader};
use super::token::Token;

/// A node sends a keep-alive comment at least every five seconds, so a stream that is idle for this
/// long is dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A stream of a node's events.
///
/// The first event is `state`, whose data is a [`StateEvent`](crate::api::StateEvent).
///
/// # Examples
///
/// ```no_run
/// # async fn print() -> Result<(), ringrift_client::Error> {
/// let mut events = ringrift_client::EventStream::open("127.0.0.1:8770", None).await?;
/// while let Some(event) = events.next().await {
///     println!("{}: {}", event.name, event.data);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct EventStream {
    body: Incoming,
    reader: Reader,
    /// Events that arrived together with one that was already returned.
    ready: VecDeque<Event>,
}

impl EventStream {
    /// Subscribes to the events of the node at `host:port`.
    ///
    /// If `last` is the ID of an event, the stream resumes after it. Otherwise it starts with
    /// the current state.
    ///
    /// # Errors
    /// Fails if the node is unreachable, does not speak HTTP, or responds with a status other
    /// than 200. Status 503 means that it has too many subscribers.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime with I/O and time enabled.
    pub async fn open(node: &str, last: Option<&str>) -> Result<Self, Error> {
        Self::open_with_token(node, last, None).await
    }

    #[doc(hidden)]
    pub async fn open_with_token(
        node: &str,
        last_id: Option<&str>,
        token: Option<&Token>,
    ) -> Result<Self, Error> {
        Self::subscribe(Connection::open_identified(node, token).await?, node, last_id).await
    }

    /// Subscribes over an established connection to `node`.
    #[doc(hidden)]
    pub async fn open_on(
        stream: TcpStream,
        node: &str,
        last_id: Option<&str>,
    ) -> Result<Self, Error> {
        Self::subscribe(Connection::handshake(stream, Ok(None)).await?, node, last_id).await
    }

    async fn subscribe(
        mut connection: Connection,
        node: &str,
        last_id: Option<&str>,
    ) -> Result<Self, Error> {
        let response = connection.get(node, "/events", last_id).await?;
        if response.status() != StatusCode::OK {
            return Err(Error::Status(response.status().as_u16()));
        }
        let body = response.into_body();
        Ok(Self { body, reader: Reader::new(), ready: VecDeque::new() })
    }

    /// Returns the next event, or `None` if the stream has ended or has been idle for 30 seconds.
    ///
    /// To resume without a gap, [`open`](Self::open) a new stream with the ID of the last event.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no event is lost.
    pub async fn next(&mut self) -> Option<Event> {
        while self.ready.is_empty() {
            let frame = timeout(IDLE_TIMEOUT, self.body.frame()).await.ok()??.ok()?;
            if let Ok(bytes) = frame.into_data() {
                self.ready.extend(self.reader.read(&bytes).ok()?);
            }
        }
        self.ready.pop_front()
    }
}
