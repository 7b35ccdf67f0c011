//! `/events`: what happens, as it happens, for many readers of any speed.
//!
//! All readers share one log of the last events. A reader has a position in it and no queue of its own, so a slow one costs
//! nothing: when its connection has room again, the next piece is looked up from there.
//!
//! Invariants:
//! 1. A reader starts with the present state, or with what it has missed since the event that it names.
//! 2. A reader that the log has left behind gets `reset`, with the present state.
//! 3. A state is sent only when every event that it does not include is still to come.
//! 4. There are at most `Limits::readers` at once, shared out by `reader_quota`; each costs one piece, and what hyper and
//!    the kernel buffer.

use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use http_body_util::Either;
use hyper::Response;
use hyper::StatusCode;
use hyper::body::{Body, Bytes, Frame};
use hyper::header::{self, HeaderValue};
use ringrift_client::api::StateEvent;
use serde_json::{Map, Value};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::connections::ClientId;
use super::context::{RequestContext, name, seconds};
use super::event_log::{self, EventLog, EventsForgotten};
use super::feed::{EventReceiver, FeedProgress, NumberedEvent};
use super::reader_quota::ReaderQuota;
use super::response::HttpResponse;
use super::server::{Client, Payload, Server};
use super::{Limits, Shared};
use crate::telemetry::events;

/// How long a browser waits before it connects again, in milliseconds.
const RETRY: &str = "retry: 1000\n\n";

/// A comment, so that both ends see whether the other is there.
const KEEP_ALIVE: &[u8] = b": keep-alive\n\n";

/// Until the status is looked at again that did not yet include an event missing from the log.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// For a reader that is refused because there are too many, in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("10");

/// What the readers share.
#[derive(Debug)]
pub(super) struct Hub {
    log: Mutex<EventLog>,
    /// The number of the last event: wakes the readers.
    newest: watch::Sender<u64>,
    progress: Arc<FeedProgress>,
    /// Tells the ids of this process from those of the one before.
    process: u64,
    quota: ReaderQuota,
}

/// The right of one reader to be there, until it is dropped.
#[derive(Debug)]
pub(super) struct ReaderPermit {
    server: Arc<Server>,
    client: ClientId,
}

impl ReaderPermit {
    /// `None` if there are too many.
    pub(super) fn take(server: &Arc<Server>, client: ClientId) -> Option<Self> {
        let readers = server.hub.quota.take(client)?;
        server.shared.metrics.totals.event_readers.set(readers as u64);
        Some(Self { server: Arc::clone(server), client })
    }
}

impl Drop for ReaderPermit {
    fn drop(&mut self) {
        let readers = self.server.hub.quota.free(self.client);
        self.server.shared.metrics.totals.event_readers.set(readers as u64);
    }
}

impl Hub {
    pub(super) fn new(shared: &Shared, events: &EventReceiver, limits: Limits) -> Self {
        Self {
            log: Mutex::new(EventLog::new()),
            newest: watch::Sender::new(0),
            progress: Arc::clone(&events.progress),
            process: shared.status.load().boot.nonce,
            quota: ReaderQuota::new(limits.readers),
        }
    }

    /// Wakes at each event.
    pub(super) fn newest(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Only tasks of the HTTP threads lock it, and none across a wait.
    fn log(&self) -> MutexGuard<'_, EventLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a reader gets next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cursor {
    /// The state, as an event of this name.
    State(&'static str),
    /// The event of this number.
    At(u64),
}

impl Server {
    /// Takes events from the protocol loop into the log until the loop ends.
    pub(super) async fn log_events(self: Arc<Self>, mut events: EventReceiver) {
        let hub = &self.hub;
        while let Some(event) = events.queue.recv().await {
            let Some(text) = self.text(&event) else { continue };
            let mut log = hub.log();
            let missing = event.number.saturating_sub(log.next());
            log.push(event.number, text);
            drop(log);
            if missing > 0 {
                self.shared.metrics.totals.events_dropped.add(missing);
            }
            hub.newest.send_replace(event.number);
        }
    }

    /// An event as it is sent.
    fn text(&self, event: &NumberedEvent) -> Option<Bytes> {
        let (name, fields) = events::describe(&event.event)?;
        let data = self.with_context(|context| {
            let mut data = Map::new();
            data.insert("at".to_owned(), context.timestamp_of(event.at).into());
            data.insert("node_id".to_owned(), context.node_id().into());
            data.extend(fields);
            Value::Object(data).to_string()
        });
        Some(self.message(event.number, name, &data))
    }

    /// The state as it is sent, with the number of the last event that it includes; `None` while it lacks one that the log
    /// has forgotten.
    fn state(&self, name: &str) -> Option<(Bytes, u64)> {
        let hub = &self.hub;
        // Before the status is loaded: invariant 3.
        let included = hub.progress.included();
        if hub.log().first() > included.saturating_add(1) {
            return None;
        }
        let data = serde_json::to_string(&self.with_context(state)).unwrap_or_default();
        Some((self.message(included, name, &data), included))
    }

    fn message(&self, number: u64, name: &str, data: &str) -> Bytes {
        let id = event_log::id(self.hub.process, number);
        Bytes::from(format!("id: {id}\nevent: {name}\ndata: {data}\n\n"))
    }

    /// Begins to send events to a reader; `last` is the id of the last one that it had.
    ///
    /// # Errors
    /// The response 503: there are too many readers, or too many from there.
    pub(super) fn follow(
        self: Arc<Self>,
        last: Option<&[u8]>,
        client: &Arc<Client>,
    ) -> Result<Stream, HttpResponse> {
        let Some(permit) = ReaderPermit::take(&self, client.net()) else {
            self.shared.metrics.totals.event_readers_refused.add(1);
            let why = "too many clients read the events already";
            let response = HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, "BUSY", why);
            return Err(response.with(header::RETRY_AFTER, RETRY_AFTER));
        };
        let start = match last {
            None => Cursor::State("state"),
            Some(last) => {
                match event_log::resume(last, self.hub.process, self.hub.progress.sent()) {
                    Some(number) => Cursor::At(number),
                    None => Cursor::State("reset"),
                }
            }
        };
        let (pieces, stream) = mpsc::channel(1);
        tokio::spawn(self.send_events(start, pieces, Arc::clone(client), permit));
        Ok(Stream(stream))
    }

    /// Sends a reader one piece after the other until it is gone.
    async fn send_events(
        self: Arc<Self>,
        start: Cursor,
        pieces: mpsc::Sender<Bytes>,
        client: Arc<Client>,
        _permit: ReaderPermit,
    ) {
        let mut newest = self.hub.newest.subscribe();
        let mut cursor = start;
        if pieces.send(Bytes::from_static(RETRY.as_bytes())).await.is_err() {
            return;
        }
        // Waits until the connection has room; ends when it is gone.
        while let Ok(room) = pieces.reserve().await {
            client.made_progress();
            let piece = loop {
                newest.borrow_and_update();
                if let Some(piece) = self.next_piece(&mut cursor) {
                    break piece;
                }
                let pause = match cursor {
                    Cursor::State(_) => LOOK_AGAIN,
                    Cursor::At(_) => self.limits.keep_alive,
                };
                tokio::select! {
                    biased;
                    () = pieces.closed() => return,
                    _ = newest.changed() => {}
                    () = sleep(pause) => if let Cursor::At(_) = cursor {
                        break Bytes::from_static(KEEP_ALIVE);
                    },
                }
            };
            room.send(piece);
        }
    }

    /// What a reader gets next; `None` while there is nothing.
    fn next_piece(&self, cursor: &mut Cursor) -> Option<Bytes> {
        if let Cursor::At(number) = *cursor {
            let read = self.hub.log().from(number);
            match read {
                Ok((events, next)) => {
                    *cursor = Cursor::At(next);
                    return (!events.is_empty()).then(|| Bytes::from(events.concat()));
                }
                Err(EventsForgotten) => *cursor = Cursor::State("reset"),
            }
        }
        let Cursor::State(name) = *cursor else { return None };
        let (state, included) = self.state(name)?;
        if name == "reset" {
            self.shared.metrics.totals.event_resets.add(1);
        }
        *cursor = Cursor::At(included.saturating_add(1));
        Some(state)
    }
}

/// The present state: the leader and the voters; `/members` has the rest.
fn state(context: &RequestContext<'_>) -> StateEvent {
    let view = &context.view;
    let voters = context.voters().map(|voter| {
        let state = view.health_of(voter.id).as_str();
        (voter.id.to_string(), state.to_owned())
    });
    StateEvent {
        at: context.timestamp(),
        node_id: context.node_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: view.role.as_str().to_owned(),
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

/// The pieces for one reader, as the body of its response.
#[derive(Debug)]
pub(super) struct Stream(mpsc::Receiver<Bytes>);

impl Stream {
    /// For a response without a body.
    pub(super) fn empty() -> Self {
        Self(mpsc::channel(1).1)
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
    }
}

impl From<Stream> for Response<Payload> {
    fn from(stream: Stream) -> Self {
        let mut response = Self::new(Either::Right(stream));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // A proxy must not collect events.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    }
}
