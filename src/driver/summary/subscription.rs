//! Follows another node's summary or faults with long polls on one connection.

use core::time::Duration;
use hyper::StatusCode;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

use super::{Fetched, MIN_INTERVAL};
use crate::peer::{Peers, Reader};
use crate::state::summary::{PATH, PollResponse, SummaryResponse, Topic, advance, duration};
use crate::system::clock::{Clock as _, SystemClock};

/// Allows for connecting, the handshake and the request at a round-trip time of a second.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_RESPONSE_BYTES: usize = 128 << 10;

pub(super) struct Subscription {
    pub(super) node: NodeId,
    reader: Reader,
    topic: Topic,
    /// The age at which the copy should be confirmed.
    confirm_after: Duration,
    requested_at: Option<Instant>,
    /// Dropped after a failure, so that the next request is answered without waiting.
    copy: Option<LocalCopy>,
}

/// The last full response.
struct LocalCopy {
    response: SummaryResponse,
    /// The time to which its durations refer.
    compiled_at: Instant,
    /// When it was last known to be current.
    confirmed_at: Instant,
}

impl Subscription {
    pub(super) const fn new(
        peers: Arc<Peers>,
        node: NodeId,
        topic: Topic,
        confirm_after: Duration,
    ) -> Self {
        let reader = Reader::new(peers, node);
        Self { node, reader, topic, confirm_after, requested_at: None, copy: None }
    }

    /// Waits for a change or a confirmation, and returns the response as if it had just been sent in
    /// full. Requests are `interval` apart, unless the copy has to be confirmed sooner.
    pub(super) async fn next(&mut self, interval: Duration) -> Fetched {
        let now = SystemClock.now();
        let confirm_at = self.copy.as_ref().map(|copy| copy.confirmed_at + self.confirm_after);
        if let Some(previous) = self.requested_at {
            let delay = match confirm_at {
                Some(at) => previous.until(at).max(MIN_INTERVAL).min(interval),
                None => interval,
            };
            sleep(now.until(previous + delay)).await;
        }

        let previous = self.copy.take();
        let now = SystemClock.now();
        self.requested_at = Some(now);
        let version = previous.as_ref().and_then(|copy| copy.response.version);
        let poll = match (version, confirm_at) {
            (Some(version), Some(at)) => Some((version, now.until(at))),
            _ => None,
        };
        let response = self.fetch(poll).await?;

        let now = SystemClock.now();
        let copy = match (response, previous) {
            (PollResponse::Changed(response), _) => {
                let age = response.summary.as_ref().map_or(0.0, |summary| summary.age_seconds);
                let compiled_at = now - duration(age);
                LocalCopy { response: *response, compiled_at, confirmed_at: compiled_at }
            }
            (PollResponse::Unchanged { age_seconds }, Some(copy)) => {
                let confirmed_at = copy.confirmed_at.max(now - duration(age_seconds));
                LocalCopy { confirmed_at, ..copy }
            }
            (PollResponse::Unchanged { .. }, None) => {
                return Err("it sent an incomplete response".to_owned());
            }
        };
        Ok(self.copy.insert(copy).current(now))
    }

    /// Sends one request. With `poll`, the node waits that long for a version other than that one.
    async fn fetch(&mut self, poll: Option<(u64, Duration)>) -> Result<PollResponse, String> {
        let mut query = Vec::new();
        if self.topic == Topic::Faults {
            query.push(format!("only={}", Topic::FAULTS));
        }
        if let Some((version, wait)) = poll {
            query.push(format!("wait={}ms&after={version}", wait.as_millis()));
        }
        let path = format!("{PATH}?{}", query.join("&"));

        let limit = FETCH_TIMEOUT + poll.map_or(Duration::ZERO, |(_, wait)| wait);
        let problem = match timeout(limit, self.reader.get(&path, MAX_RESPONSE_BYTES)).await {
            Ok(Ok((StatusCode::OK, body))) => match serde_json::from_slice(&body) {
                Ok(response) => return Ok(response),
                Err(error) => format!("it sent an invalid response: {error}"),
            },
            Ok(Ok((status, _))) => format!("it responded with {status}"),
            Ok(Err(error)) => error,
            Err(_) => "it did not respond".to_owned(),
        };
        Err(problem)
    }
}

impl LocalCopy {
    fn current(&self, now: Instant) -> SummaryResponse {
        let mut response = self.response.clone();
        if let Some(summary) = &mut response.summary {
            advance(summary, self.confirmed_at.since(self.compiled_at));
            summary.age_seconds = now.since(self.confirmed_at).as_secs_f64();
        }
        response
    }
}
