//! `GET /events`: streams server-sent events to many subscribers of varying speed.
//!
//! All subscribers share one log of recent events. Each has a cursor into the log rather than its
//! own queue, so a slow subscriber costs no extra memory: its next chunk is read when its
//! connection becomes writable.
//!
//! Invariants:
//! 1. A subscriber first receives the current state, or the events since its `Last-Event-ID`.
//! 2. A subscriber that falls behind the log receives a `reset` event with the current state.
//! 3. A state is sent only if every event that it does not reflect can still be delivered.
//! 4. There are at most `Limits::readers` subscribers, shared fairly by `reader_quota`. Each costs
//!    one chunk, plus the buffers of hyper and the kernel.

pub(in crate::http) mod event_log;
mod reader_quota;

use core::time::Duration;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use ringrift_client::api::{ErrorCode, StateEvent};
use serde_json::{Map, Value};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::http::context::{RequestContext, name, seconds};
use crate::http::feed::{EventReceiver, FeedProgress, SequencedEvent};
use crate::http::response::{HttpResponse, Stream};
use crate::http::server::client::Client;
use crate::http::server::connections::ClientId;
use crate::http::server::limits::Limits;
use crate::http::server::state::Server;
use crate::http::shared::Shared;
use crate::telemetry::events;
use event_log::{EventLog, Lagged};
use reader_quota::ReaderQuota;

/// Sets the browser's reconnection delay, in milliseconds.
const RETRY_DIRECTIVE: &str = "retry: 1000\n\n";

/// An SSE comment that lets both ends detect a dead connection.
const KEEP_ALIVE: &[u8] = b": keep-alive\n\n";

/// The polling interval while the published status does not yet reflect an event that the log has
/// lost.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The `Retry-After` for a subscriber over the limit, in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("10");

/// The state shared by all subscribers.
#[derive(Debug)]
pub(in crate::http) struct Hub {
    log: Mutex<EventLog>,
    /// The sequence number of the latest event. Changing it wakes the subscribers.
    newest: watch::Sender<u64>,
    progress: Arc<FeedProgress>,
    /// The boot nonce, which distinguishes this process's event IDs from those issued before a
    /// restart.
    boot_nonce: u64,
    quota: ReaderQuota,
}

/// A subscriber's slot in the quota. Dropping it frees the slot.
#[derive(Debug)]
pub(in crate::http) struct SubscriberPermit {
    server: Arc<Server>,
    client: ClientId,
}

impl SubscriberPermit {
    /// Acquires a slot, or returns `None` if the client is over its quota.
    pub(in crate::http) fn take(server: &Arc<Server>, client: ClientId) -> Option<Self> {
        let subscriber_count = server.hub.quota.take(client)?;
        server.shared.metrics.totals.event_readers.set(subscriber_count as u64);
        Some(Self { server: Arc::clone(server), client })
    }
}

impl Drop for SubscriberPermit {
    fn drop(&mut self) {
        let subscriber_count = self.server.hub.quota.free(self.client);
        self.server.shared.metrics.totals.event_readers.set(subscriber_count as u64);
    }
}

impl Hub {
    pub(in crate::http) fn new(shared: &Shared, events: &EventReceiver, limits: Limits) -> Self {
        Self {
            log: Mutex::new(EventLog::new()),
            newest: watch::Sender::new(0),
            progress: Arc::clone(&events.progress),
            boot_nonce: shared.status.load().boot.nonce,
            quota: ReaderQuota::new(limits.readers),
        }
    }

    /// Returns a receiver that is notified of every event.
    pub(super) fn newest(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Locks the log. Only the HTTP threads do so, and never across an await.
    fn log(&self) -> MutexGuard<'_, EventLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The next item to send to a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cursor {
    /// The current state.
    State(StateKind),
    /// The event with this sequence number.
    At(u64),
}

/// Why a subscriber is sent the current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StateKind {
    /// It has just subscribed.
    Initial,
    /// It has missed events.
    Reset,
}

impl StateKind {
    const fn event_name(self) -> &'static str {
        match self {
            Self::Initial => "state",
            Self::Reset => "reset",
        }
    }
}

impl Server {
    /// Moves events from the protocol loop into the log until the loop exits.
    pub(in crate::http) async fn log_events(self: Arc<Self>, mut events: EventReceiver) {
        let hub = &self.hub;
        while let Some(event) = events.queue.recv().await {
            let Some(text) = self.encode_event(&event) else { continue };
            let mut log = hub.log();
            let dropped_count = event.sequence.saturating_sub(log.next());
            log.push(event.sequence, text);
            drop(log);

            if dropped_count > 0 {
                self.shared.metrics.totals.events_dropped.add(dropped_count);
            }
            hub.newest.send_replace(event.sequence);
        }
    }

    /// Encodes an event for the stream, or returns `None` if it is not published.
    fn encode_event(&self, event: &SequencedEvent) -> Option<Bytes> {
        let (name, fields) = events::describe(&event.event)?;
        let data = self.with_context(|context| {
            let mut data = Map::new();
            data.insert("at".to_owned(), context.timestamp_of(event.at).into());
            data.insert("node_id".to_owned(), context.node_id().into());
            data.extend(fields);
            Value::Object(data).to_string()
        });
        Some(self.format_message(event.sequence, name, &data))
    }

    /// Encodes the current state, and returns it with the sequence number of the last event that it
    /// reflects. Returns `None` while the state predates an event that the log has lost.
    fn encode_state(&self, name: &str) -> Option<(Bytes, u64)> {
        let hub = &self.hub;
        // Read the count before loading the status, so that the status reflects at least that many
        // events (invariant 3).
        let included = hub.progress.included();
        if hub.log().first() > included.saturating_add(1) {
            return None;
        }

        let data = serde_json::to_string(&self.with_context(state_event)).unwrap_or_default();
        Some((self.format_message(included, name, &data), included))
    }

    fn format_message(&self, sequence: u64, name: &str, data: &str) -> Bytes {
        let id = event_log::id(self.hub.boot_nonce, sequence);
        Bytes::from(format!("id: {id}\nevent: {name}\ndata: {data}\n\n"))
    }

    /// Starts an event stream. `last_event_id` is the subscriber's `Last-Event-ID`.
    ///
    /// # Errors
    /// Returns a 503 response if there are too many subscribers, in total or from this client.
    pub(in crate::http) fn subscribe(
        self: Arc<Self>,
        last_event_id: Option<&[u8]>,
        client: &Arc<Client>,
    ) -> Result<Stream, HttpResponse> {
        let Some(permit) = SubscriberPermit::take(&self, client.id()) else {
            self.shared.metrics.totals.event_readers_refused.add(1);
            let why = "too many clients are subscribed to events";
            let response =
                HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, why);
            return Err(response.with_header(header::RETRY_AFTER, RETRY_AFTER));
        };

        let start = match last_event_id {
            None => Cursor::State(StateKind::Initial),
            Some(id) => {
                match event_log::resume(id, self.hub.boot_nonce, self.hub.progress.sent()) {
                    Some(sequence) => Cursor::At(sequence),
                    None => Cursor::State(StateKind::Reset),
                }
            }
        };

        let (chunks, stream) = mpsc::channel(1);
        tokio::spawn(self.send_events(start, chunks, Arc::clone(client), permit));
        Ok(Stream(stream))
    }

    /// Sends chunks to a subscriber until it disconnects.
    async fn send_events(
        self: Arc<Self>,
        start: Cursor,
        chunks: mpsc::Sender<Bytes>,
        client: Arc<Client>,
        _permit: SubscriberPermit,
    ) {
        let mut newest = self.hub.newest.subscribe();
        let mut cursor = start;
        if chunks.send(Bytes::from_static(RETRY_DIRECTIVE.as_bytes())).await.is_err() {
            return;
        }

        // Reserving applies backpressure, and fails once the subscriber has disconnected.
        while let Ok(permit) = chunks.reserve().await {
            client.made_progress();
            let chunk = loop {
                newest.borrow_and_update();
                if let Some(chunk) = self.next_chunk(&mut cursor) {
                    break chunk;
                }

                let delay = match cursor {
                    Cursor::State(_) => STATUS_POLL_INTERVAL,
                    Cursor::At(_) => self.limits.keep_alive,
                };
                tokio::select! {
                    biased;
                    () = chunks.closed() => return,
                    _ = newest.changed() => {}
                    () = sleep(delay) => if let Cursor::At(_) = cursor {
                        break Bytes::from_static(KEEP_ALIVE);
                    },
                }
            };
            permit.send(chunk);
        }
    }

    /// Returns the subscriber's next chunk and advances its cursor, or `None` if there is nothing
    /// to send.
    fn next_chunk(&self, cursor: &mut Cursor) -> Option<Bytes> {
        if let Cursor::At(sequence) = *cursor {
            let read = self.hub.log().read_from(sequence);
            match read {
                Ok((events, next)) => {
                    *cursor = Cursor::At(next);
                    if events.is_empty() {
                        return None;
                    }
                    return Some(Bytes::from(events.concat()));
                }
                Err(Lagged) => *cursor = Cursor::State(StateKind::Reset),
            }
        }

        let Cursor::State(kind) = *cursor else { return None };
        let (state, included) = self.encode_state(kind.event_name())?;
        if kind == StateKind::Reset {
            self.shared.metrics.totals.event_resets.add(1);
        }
        *cursor = Cursor::At(included.saturating_add(1));
        Some(state)
    }
}

/// Summarizes the leader and the voters. `/members` has the other nodes.
fn state_event(context: &RequestContext<'_>) -> StateEvent {
    let view = &context.view;
    let voters = context.voters().map(|voter| {
        let state = view.health_of(voter.id).into_str();
        (voter.id.to_string(), state.to_owned())
    });

    StateEvent {
        at: context.timestamp(),
        node_id: context.node_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: view.role.into_str().to_owned(),
        is_leader: view.is_leader,
        leader_id: name(view.leader),
        effective_leader_id: name(view.effective_leader),
        address: context.leader_address(),
        term: view.leader_term.unwrap_or(view.status.term),
        lease_ttl: seconds(view.lease_left),
        no_leader_reason: context.no_leader_reason(),
        quorum_ok: view.quorum_ok,
        voters: voters.collect(),
        alive_peers: view.peers.reachable(),
        total_peers: view.peers.total(),
    }
}
