//! Polls `GET /leader` over a persistent connection.
//!
//! A request can fail in two ways, and the difference matters. If the node's process is gone, its
//! successor may release the lease that it reported. If the request merely timed out, that lease
//! remains valid.

use core::net::SocketAddr;
use core::time::Duration;
use http_body_util::{BodyExt as _, Limited};
use hyper::{HeaderMap, StatusCode};
use tokio::time::timeout;

use super::api::LeaderResponse;
use super::connection::Connection;

/// The maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// The leader, according to the local node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader's name.
    pub id: String,
    /// The leader's HTTP address, as `host:port`.
    pub address: Option<String>,
    /// The leader's term.
    pub term: u64,
}

/// A parsed response to `GET /leader`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderView {
    /// The term and the remaining lease, if the node itself is the leader.
    pub(super) own_lease: Option<(u64, Duration)>,
    pub(super) leader: Option<Leader>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PollError {
    /// Nothing is listening, or the listener is not a node. The process that responded earlier has
    /// exited.
    Gone,
    /// The request timed out. The process may be hung or paused.
    Timeout,
}

/// A client for one node, which reuses its connection.
#[derive(Debug)]
pub(super) struct NodeClient {
    node: SocketAddr,
    timeout: Duration,
    idle: Option<Connection>,
}

impl NodeClient {
    pub(super) const fn new(node: SocketAddr, timeout: Duration) -> Self {
        Self { node, timeout, idle: None }
    }

    /// Fetches the leader. Also returns the time at which the request was sent, according to the
    /// clock `now`.
    ///
    /// # Cancel safety
    /// Cancelling abandons the request, and the next one opens a new connection.
    pub(super) async fn leader(
        &mut self,
        now: fn() -> Duration,
    ) -> Result<(LeaderView, Duration), PollError> {
        if let Some(idle) = self.idle.take() {
            match self.request_on(idle, now).await {
                // A node closes idle connections, so this alone does not prove that it has exited.
                Err(PollError::Gone) => {}
                result => return result,
            }
        }

        let opened = timeout(self.timeout, Connection::open(self.node)).await;
        let connection = opened.map_err(|_| PollError::Timeout)?.map_err(|_| PollError::Gone)?;
        self.request_on(connection, now).await
    }

    async fn request_on(
        &mut self,
        mut connection: Connection,
        now: fn() -> Duration,
    ) -> Result<(LeaderView, Duration), PollError> {
        let sent_at = now();
        let result = timeout(self.timeout, request(&mut connection, self.node)).await;
        let result = result.map_err(|_| PollError::Timeout)?.ok_or(PollError::Gone)?;
        self.idle = Some(connection);
        Ok((result, sent_at))
    }
}

async fn request(connection: &mut Connection, node: SocketAddr) -> Option<LeaderView> {
    let response = connection.get(&node.to_string(), "/leader", None).await.ok()?;
    let (head, body) = response.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.ok()?.to_bytes();
    parse_response(head.status, &head.headers, &body)
}

/// Parses a response to `GET /leader`. Returns `None` if it cannot have come from a node.
fn parse_response(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Option<LeaderView> {
    let LeaderResponse { leader_id, address, term, .. } = serde_json::from_slice(body).ok()?;
    let own_lease = match status {
        StatusCode::OK => {
            let remaining = Duration::from_millis(header_u64(headers, "x-lease-remaining-ms")?);
            Some((header_u64(headers, "x-leader-term")?, remaining))
        }
        StatusCode::SERVICE_UNAVAILABLE => None,
        _ => return None,
    };
    Some(LeaderView { own_lease, leader: leader_id.map(|id| Leader { id, address, term }) })
}

fn header_u64(headers: &HeaderMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(term: &str, remaining: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("x-leader-term", term.parse().unwrap());
        headers.insert("x-lease-remaining-ms", remaining.parse().unwrap());
        headers
    }

    const BODY: &[u8] = br#"{"leader_id":"a","address":"h:1","term":8,"lease_ttl":1.5}"#;

    #[test]
    fn status_200_yields_lease_from_headers() {
        let view = parse_response(StatusCode::OK, &headers("8", "1500"), BODY).unwrap();
        assert_eq!(view.own_lease, Some((8, Duration::from_millis(1_500))));
        let leader = Leader { id: "a".to_owned(), address: Some("h:1".to_owned()), term: 8 };
        assert_eq!(view.leader, Some(leader));
    }

    #[test]
    fn status_503_yields_leader_without_lease() {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        // A 503 yields no lease, even if it carries the headers of a 200.
        let view = parse_response(status, &headers("8", "1500"), BODY).unwrap();
        assert_eq!((view.own_lease, view.leader.unwrap().id), (None, "a".to_owned()));
        let no_leader_body = br#"{"leader_id":null,"address":null,"term":8,"lease_ttl":0.0,"error":"x","error_code":"NO_LEADER"}"#;
        assert_eq!(parse_response(status, &HeaderMap::new(), no_leader_body).unwrap().leader, None);
    }

    #[test]
    fn rejects_invalid_responses() {
        let ok = StatusCode::OK;
        for (status, headers, body) in [
            (ok, HeaderMap::new(), BODY),
            (ok, headers("8", "-1"), BODY),
            (ok, headers("8", "1e9"), BODY),
            (ok, headers("x", "1"), BODY),
            (ok, headers("8", "1"), b"<html>"),
            (ok, headers("8", "1"), b"{}"),
            (StatusCode::FOUND, headers("8", "1"), BODY),
            (StatusCode::NO_CONTENT, headers("8", "1"), BODY),
        ] {
            assert_eq!(parse_response(status, &headers, body), None);
        }
    }
}
