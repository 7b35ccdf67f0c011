//! Long polling for `GET /leader`: `?wait=30s&after=7` responds as soon as the leader's term is no
//! longer 7.
//!
//! This lets a client in any language follow the leader without an SSE library: it sends a request,
//! acts on the response, and repeats with the term that it received. While there is no leader, the
//! term to pass is 0. A request without `after` waits for the next change.
//!
//! A waiting request occupies a slot in the quota of `/events`. If none is free, it is answered
//! after one second.

use core::time::Duration;
use hyper::Uri;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::events::SubscriberPermit;
use super::response::HttpResponse;
use super::state::Server;
use crate::config::scalar::parse_duration;

const MAX_WAIT: Duration = Duration::from_secs(60);

/// The delay before responding when too many clients are waiting.
const OVERFLOW_DELAY: Duration = Duration::from_secs(1);

/// The parameters of a long poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LongPoll {
    pub(super) duration: Duration,
    pub(super) after: Option<u64>,
}

impl LongPoll {
    /// Like [`Self::parse`], but only for the routes that end in `/leader`.
    pub(super) fn read(uri: &Uri) -> Result<Option<Self>, HttpResponse> {
        Self::parse(uri.query().filter(|_| uri.path().ends_with("/leader")))
    }

    /// Parses the query. Returns `None` if the request is not a long poll.
    ///
    /// # Errors
    /// Returns a 400 response if `wait` or `after` is malformed.
    pub(super) fn parse(query: Option<&str>) -> Result<Option<Self>, HttpResponse> {
        let value = |name: &str| {
            let mut pairs = query.into_iter().flat_map(|query| query.split('&'));
            pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
        };
        let invalid = |message: &str| HttpResponse::bad_request(message);
        let after = value("after").map(str::parse).transpose();
        let after = after.map_err(|_| invalid("`after` must be a number, such as after=7"))?;
        let Some(text) = value("wait") else { return Ok(None) };
        // Clients also send their remaining timeout as a raw float, such as 2.9999999999 or 5e-05.
        let seconds =
            text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let duration = seconds.or_else(|| parse_duration(text).ok());
        let duration =
            duration.ok_or_else(|| invalid("`wait` must be a duration, such as wait=30s"))?;
        Ok(Some(Self { duration: duration.min(MAX_WAIT), after }))
    }
}

impl Server {
    /// Waits until the leader changes or is lost, or the wait times out.
    pub(super) async fn wait_for_leader(self: &Arc<Self>, wait: LongPoll, client: &Client) {
        let Some(_permit) = SubscriberPermit::take(self, client.id()) else {
            // The delay keeps a client that retries immediately from costing more than one that
            // waits.
            return sleep(wait.duration.min(OVERFLOW_DELAY)).await;
        };
        let deadline = Instant::now() + wait.duration;
        let mut new_events = self.hub.newest();
        let leader = || {
            self.with_context(|context| {
                (
                    context.view.leader_term.unwrap_or(0),
                    context.view.is_leader,
                    context.view.lease_left,
                )
            })
        };
        let (term, was_leader, _) = leader();
        let known_term = wait.after.unwrap_or(term);
        loop {
            new_events.borrow_and_update();
            let (term, is_leader, lease_left) = leader();
            let time_left = deadline.saturating_duration_since(Instant::now());
            if term != known_term || is_leader != was_leader || time_left.is_zero() {
                return;
            }
            client.made_progress();
            // A lease can expire without an event.
            let lease_left = if is_leader { lease_left } else { Duration::MAX };
            let delay = time_left.min(self.limits.keep_alive).min(lease_left);
            tokio::select! {
                _ = new_events.changed() => {}
                () = sleep(delay) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_wait_and_after() {
        let read = |query: &str| LongPoll::read(&format!("/leader?{query}").parse().unwrap()).ok();
        let wait =
            |millis, after| Some(Some(LongPoll { duration: Duration::from_millis(millis), after }));
        assert_eq!(read("wait=30s&after=7"), wait(30_000, Some(7)));
        assert_eq!(read("wait=1.5"), wait(1_500, None));
        assert_eq!(read("wait=2h"), wait(60_000, None));
        assert_eq!(read("wait=2.99999999999"), wait(3_000, None));
        assert_eq!(read("wait=5e-1"), wait(500, None));
        assert_eq!(read("after=7"), Some(None));
        assert_eq!(LongPoll::read(&Uri::from_static("/status?wait=soon")).ok(), Some(None));
        for invalid in ["wait=soon", "wait=-1", "wait=1s&after=x"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
