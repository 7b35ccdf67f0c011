//! `GET /locks`: the leader's table, served by any node.

use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, Uri};
use ringrift_client::api::{LockInfo, LocksResponse};
use ringrift_proto::node::Refused;
use ringrift_proto::node::status::LockStatus;
use std::net::SocketAddr;
use tokio::time::timeout;

use crate::http::context::{RequestContext, names};
use crate::http::exchange::exchange;
use crate::http::host_metrics::HostUsage;
use crate::http::response::HttpResponse;
use crate::http::server::Server;
use crate::http::{MAX_BODY, Shared};

/// How long another node may take for the table.
const TABLE_PATIENCE: Duration = Duration::from_secs(3);

/// The query with which a node asks the leader for the table: that one does not pass it on.
const ASKED_BY_NODE: &str = "here";

/// What this node has lent, if it leads.
pub(in crate::http) fn held_locks(context: &RequestContext<'_>) -> Option<LocksResponse> {
    let view = &context.view;
    let leader = view.leader.filter(|_| view.is_leader && view.status.lock_table.is_some())?;
    let lent = view.status.locks.iter().filter(|it| view.now < it.expires);
    let info = |it: &LockStatus| LockInfo {
        lock: it.lock.to_string(),
        holder: it.grant.node.to_string(),
        token: it.grant.token,
        since_seconds: context.seconds_since(it.since),
        seconds_left: context.seconds_until(it.expires),
        done: it.is_done,
        waiting: names(it.waiting.iter().copied()),
    };
    let (leader_id, term) = (leader.to_string(), view.leader_term.unwrap_or_default());
    Some(LocksResponse { leader_id, term, locks: lent.map(info).collect() })
}

impl Shared {
    fn with_context<T>(&self, make: impl FnOnce(&RequestContext<'_>) -> T) -> T {
        self.with_usage(HostUsage::default(), make)
    }

    /// What the leader has lent, wherever that is asked for; or a code, and why that is not known.
    pub(super) async fn lent(
        &self,
        is_asked_by_node: bool,
    ) -> Result<LocksResponse, (&'static str, String)> {
        if let Some(table) = self.with_context(held_locks) {
            return Ok(table);
        }
        let leader = self.with_context(|it| {
            let leader = it.view.leader?;
            Some((leader, it.gossip_address(leader)?))
        });
        let Some((leader, at)) = leader.filter(|_| !is_asked_by_node) else {
            let why = self.with_context(|it| it.no_leader_reason());
            return Err((
                "NO_LEADER",
                why.unwrap_or_else(|| "the leader has just changed".to_owned()),
            ));
        };
        let answer = timeout(TABLE_PATIENCE, self.table_of(at)).await;
        let why = match answer {
            Ok(Ok((StatusCode::OK, table))) => match serde_json::from_slice(&table) {
                Ok(table) => return Ok(table),
                Err(error) => format!("answers what cannot be read: {error}"),
            },
            Ok(Ok((StatusCode::NOT_FOUND, _))) => {
                let why = Refused::OldLeader { leader };
                return Err((why.code(), why.to_string()));
            }
            Ok(Ok((status, _))) => format!("answers {status}"),
            Ok(Err(error)) => format!("cannot be asked: {error}"),
            Err(_) => "does not answer".to_owned(),
        };
        Err(("NO_ANSWER", format!("{leader} leads and {why}")))
    }

    async fn table_of(&self, at: SocketAddr) -> Result<(StatusCode, Bytes), String> {
        let stream = (self.dial.0)(at).await.map_err(|error| error.to_string())?;
        let path = format!("/locks?{ASKED_BY_NODE}");
        let request = Request::get(path).header("host", at.to_string());
        exchange(stream, request, String::new(), 128 * MAX_BODY).await
    }
}

impl Server {
    /// `GET /locks`.
    pub(in crate::http) async fn locks(&self, uri: &Uri) -> HttpResponse {
        match self.shared.lent(uri.query() == Some(ASKED_BY_NODE)).await {
            Ok(table) => HttpResponse::json(StatusCode::OK, &table),
            Err((code, why)) => HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, code, why),
        }
    }
}
