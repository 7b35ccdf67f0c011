//! `GET /election/status?timeline=SCOPE`: adds the history of leaders, from this node or all voters.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::ElectionStatusResponse;
use ringrift_client::api::timeline::Timeline;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::election;
use super::query;
use crate::http::context::RequestContext;
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::peer::Reader;
use crate::state::history::{LocalHistory, MAX_BYTES, align, merge, unix_ms};

const PATH: &str = "/election/status";

/// People ask for the history during an incident, when some voters are likely to be down.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the scope of the timeline, if the request asks for one.
pub(in crate::http) fn requested_scope(uri: &Uri) -> Option<Cow<'_, str>> {
    if uri.path() != PATH {
        return None;
    }
    query::first(uri.query(), "timeline")
}

impl Server {
    pub(in crate::http) async fn election_status_with_timeline(&self, scope: &str) -> HttpResponse {
        let timeline = match scope {
            "local" => self.with_context(local_timeline),
            "cluster" => self.cluster_timeline().await,
            _ => return HttpResponse::bad_request("`timeline` must be `cluster` or `local`"),
        };

        let mut body = self.with_context(election::response);
        body.timeline = Some(timeline);
        HttpResponse::json(StatusCode::OK, &body)
    }

    async fn cluster_timeline(&self) -> Timeline {
        let status = self.shared.status.load_full();
        let mut fetches = JoinSet::new();
        for voter in status.voters.iter().filter(|voter| !voter.is_self) {
            let name = voter.id.to_string();
            let reader = Reader::new(Arc::clone(&self.shared.peers), voter.id);
            fetches.spawn(async move { (name, fetch(reader).await) });
        }

        let mut records = BTreeMap::new();
        let mut missing_voters = BTreeMap::new();
        while let Some(Ok((voter, fetched))) = fetches.join_next().await {
            match fetched {
                Ok(mut timeline) => {
                    align(&mut timeline, unix_ms((self.shared.wall_clock)()));
                    records.insert(voter, timeline.periods);
                }
                Err(reason) => {
                    missing_voters.insert(voter, reason);
                }
            }
        }

        let Timeline { now_unix_ms, periods, .. } = self.with_context(local_timeline);
        records.insert(status.node.to_string(), periods);
        Timeline { now_unix_ms, periods: merge(&records, now_unix_ms), missing_voters }
    }
}

fn local_timeline(context: &RequestContext<'_>) -> Timeline {
    let status = context.view.status;
    let mut history = LocalHistory::clone(&context.info.history.load());
    history.update(status);
    history.timeline(status.started_at, context.view.now, context.wall)
}

/// Fetches a voter's own record. The error is a clause.
async fn fetch(mut reader: Reader) -> Result<Timeline, String> {
    let path = format!("{PATH}?timeline=local");
    let Ok(response) = timeout(FETCH_TIMEOUT, reader.get(&path, MAX_BYTES)).await else {
        return Err("it did not respond".to_owned());
    };
    let (status, body) = response?;
    if status != StatusCode::OK {
        return Err(format!("it responded with {status}"));
    }

    match serde_json::from_slice(&body) {
        Ok(ElectionStatusResponse { timeline: Some(timeline), .. }) => Ok(timeline),
        Ok(_) => Err("it sent no timeline".to_owned()),
        Err(error) => Err(format!("it sent an invalid response: {error}")),
    }
}
