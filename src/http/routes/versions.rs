//! `GET /members?versions=true`: adds the release that each member runs.
//!
//! Gossip does not carry a node's version, but every release reports it in `/status`.

use hyper::{StatusCode, Uri};
use ringrift_client::api::MemberInfo;
use ringrift_wire::NodeId;
use serde::Deserialize;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::members;
use super::query;
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::peer::Reader;
use crate::state::member_filter::MemberFilter;
use crate::state::member_version::{FETCH_TIMEOUT, QUEUE_TIMEOUT};

/// The maximum number of members that a node asks at once, over all requests.
const MAX_CONCURRENT_FETCHES: usize = 64;

/// A member's status lists its peers, so it grows with the cluster.
const MAX_STATUS_BYTES: usize = 8 << 20;

/// Limits the number of members that are being asked for their version.
#[derive(Clone, Debug)]
pub(in crate::http) struct FetchLimiter(Arc<Semaphore>);

impl Default for FetchLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CONCURRENT_FETCHES)))
    }
}

impl FetchLimiter {
    /// Runs `fetch` once there is room for it. The error is a clause.
    async fn run(
        self,
        fetch: impl Future<Output = Result<String, String>>,
    ) -> Result<String, String> {
        let Ok(Ok(_permit)) = timeout(QUEUE_TIMEOUT, self.0.acquire()).await else {
            return Err("there was no time to ask it, because other members were slow".to_owned());
        };
        match timeout(FETCH_TIMEOUT, fetch).await {
            Ok(result) => result,
            Err(_) => Err(format!("it did not respond over TCP within {FETCH_TIMEOUT:?}")),
        }
    }
}

/// Returns the value of `versions`, if this is a request for the member list that has one.
pub(in crate::http) fn parameter(uri: &Uri) -> Option<Cow<'_, str>> {
    if uri.path() != "/members" {
        return None;
    }
    query::first(uri.query(), "versions")
}

impl Server {
    pub(in crate::http) async fn members_with_versions(
        &self,
        uri: &Uri,
        parameter: &str,
    ) -> Result<HttpResponse, HttpResponse> {
        let filter = MemberFilter::from_query(uri.query().unwrap_or_default())
            .map_err(HttpResponse::bad_request)?;
        let mut list = self.with_context(|context| members::response(context, &filter));
        match parameter {
            "true" | "1" => self.add_versions(&mut list.members).await,
            "false" | "0" => {}
            _ => return Err(HttpResponse::bad_request("`versions` must be true or false")),
        }
        Ok(HttpResponse::json(StatusCode::OK, &list))
    }

    async fn add_versions(&self, members: &mut [MemberInfo]) {
        let status = self.shared.status.load_full();
        let mut fetches = JoinSet::new();
        for (index, member) in members.iter_mut().enumerate() {
            let peer = member.node_id.parse().ok().and_then(|id| status.member(id));
            if member.is_self {
                set_version(member, Ok(env!("CARGO_PKG_VERSION").to_owned()));
            } else if let Some(peer) = peer
                && peer.health.is_reachable()
            {
                let reader = Reader::new(Arc::clone(&self.shared.peers), peer.id);
                let fetch = self.version_fetches.clone().run(fetch_version(reader, peer.id));
                fetches.spawn(async move { (index, fetch.await) });
            } else {
                set_version(member, Err("it is not alive".to_owned()));
            }
        }

        for (index, fetched) in fetches.join_all().await {
            set_version(&mut members[index], fetched);
        }
    }
}

fn set_version(member: &mut MemberInfo, fetched: Result<String, String>) {
    member.version_error = fetched.as_ref().err().cloned();
    member.version = Some(fetched.ok());
}

/// The fields of `/status` that identify a node and its release.
#[derive(Deserialize)]
struct Identity {
    node_id: String,
    version: String,
}

/// Asks a member for its version. The error is a clause.
async fn fetch_version(mut reader: Reader, member: NodeId) -> Result<String, String> {
    let response = reader.get("/status", MAX_STATUS_BYTES).await;
    let (status, body) = response.map_err(|error| format!("cannot reach it over TCP: {error}"))?;
    if status != StatusCode::OK {
        return Err(format!("it responded with {status}"));
    }

    let identity: Identity = serde_json::from_slice(&body)
        .map_err(|error| format!("it sent an invalid response: {error}"))?;
    // Without a gossip key, the connection does not authenticate the member.
    if identity.node_id != member.as_str() {
        return Err("another node answers at its address".to_owned());
    }
    Ok(identity.version)
}

#[cfg(test)]
mod tests {
    use core::future::pending;
    use core::time::Duration;
    use tokio::time::Instant;

    use super::*;

    /// Asks `count` members that never respond, and returns the errors and the time taken.
    async fn ask_silent_members(count: usize) -> (Vec<String>, Duration) {
        let limiter = FetchLimiter::default();
        let start = Instant::now();
        let fetches: JoinSet<_> = (0..count).map(|_| limiter.clone().run(pending())).collect();
        let errors = fetches.join_all().await.into_iter().map(Result::unwrap_err).collect();
        (errors, start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_members_are_awaited_together_up_to_the_limit() {
        assert_eq!(ask_silent_members(MAX_CONCURRENT_FETCHES).await.1, FETCH_TIMEOUT);
        assert_eq!(ask_silent_members(MAX_CONCURRENT_FETCHES + 1).await.1, FETCH_TIMEOUT * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_were_not_asked_are_not_blamed() {
        let (errors, elapsed) = ask_silent_members(5_000).await;
        assert!(elapsed <= QUEUE_TIMEOUT + FETCH_TIMEOUT, "{elapsed:?}");
        assert!(errors.first().unwrap().contains("did not respond"));
        assert!(errors.iter().filter(|error| error.contains("no time to ask")).count() > 4_000);
    }
}
