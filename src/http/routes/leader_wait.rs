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

use super::events::SubscriberPermit;
use super::query;
use crate::config::scalar::parse_duration;
use crate::http::response::HttpResponse;
use crate::http::server::client::Client;
use crate::http::server::state::Server;

const MAX_WAIT: Duration = Duration::from_secs(60);

/// The delay before responding when too many clients are waiting.
const OVERFLOW_DELAY: Duration = Duration::from_secs(1);

/// The parameters of a long poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) struct LongPoll {
    pub(in crate::http) duration: Duration,
    pub(in crate::http) after: Option<u64>,
}

impl LongPoll {
    /// Like [`Self::parse`], but only for the routes that end in `/leader`.
    pub(in crate::http) fn read(uri: &Uri) -> Result<Option<Self>, HttpResponse> {
        if !uri.path().ends_with("/leader") {
            return Ok(None);
        }
        Self::parse(uri.query())
    }

    /// Parses the query. Returns `None` if the request is not a long poll.
    ///
    /// # Errors
    /// Returns a 400 response if `wait` or `after` is malformed.
    pub(in crate::http) fn parse(query: Option<&str>) -> Result<Option<Self>, HttpResponse> {
        let Ok(after) = query::first(query, "after").map(|after| after.parse()).transpose() else {
            return Err(HttpResponse::bad_request("`after` must be a number, such as after=7"));
        };

        let Some(wait) = query::first(query, "wait") else { return Ok(None) };
        let Some(duration) = parse_wait(&wait) else {
            return Err(HttpResponse::bad_request("`wait` must be a duration, such as wait=30s"));
        };
        Ok(Some(Self { duration: duration.min(MAX_WAIT), after }))
    }
}

fn parse_wait(text: &str) -> Option<Duration> {
    // Clients also send their remaining timeout as a raw float, such as 2.9999999999 or 5e-05.
    if let Ok(seconds) = text.parse()
        && let Ok(duration) = Duration::try_from_secs_f64(seconds)
    {
        return Some(duration);
    }
    parse_duration(text).ok()
}

/// The state that a long poll watches.
struct Leadership {
    /// The leader's term, or 0 if there is no leader.
    term: u64,
    is_leader: bool,
    lease_left: Duration,
}

impl Server {
    /// Waits until the leader changes or is lost, or the wait times out.
    pub(in crate::http) async fn wait_for_leader(
        self: &Arc<Self>,
        wait: LongPoll,
        client: &Client,
    ) {
        let Some(_permit) = SubscriberPermit::take(self, client.id()) else {
            // The delay keeps a client that retries immediately from costing more than one that
            // waits.
            return sleep(wait.duration.min(OVERFLOW_DELAY)).await;
        };

        let deadline = Instant::now() + wait.duration;
        let mut new_events = self.hub.newest();
        let initial = self.leadership();
        let known_term = wait.after.unwrap_or(initial.term);

        loop {
            new_events.borrow_and_update();
            let Leadership { term, is_leader, lease_left } = self.leadership();
            let time_left = deadline.saturating_duration_since(Instant::now());
            if term != known_term || is_leader != initial.is_leader || time_left.is_zero() {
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

    fn leadership(&self) -> Leadership {
        self.with_context(|context| Leadership {
            term: context.view.leader_term.unwrap_or(0),
            is_leader: context.view.is_leader,
            lease_left: context.view.lease_left,
        })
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
