//! `GET /locks` and `GET /jobs`: views of the leader's table, which any node serves.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::{JobInfo, JobRun, JobsResponse, LockInfo, LocksResponse, MemberState};
use ringrift_proto::locks::{Job, LockCommand};
use ringrift_proto::node::status::{Health, LockStatus, LockTableStatus};
use ringrift_wire::{JobKey, LockName, LockOp, NodeId, Outcome, Run};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::request::parse_name;
use super::response::{job_run, seconds};
use crate::http::context::{RequestContext, names};
use crate::http::known_locks::Unavailable;
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::http::shared::{LockCall, Shared};
use crate::peer::Reader;
use crate::state::services;

/// How long a new leader may take to recover the table.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a status that includes the latest changes.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the leader may take to send a view to another node.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The largest view, in bytes. A full job history with the longest names takes under 4 MB.
const MAX_VIEW_BYTES: usize = 8 << 20;

/// The query that marks a request from another node, which is not forwarded again.
const FORWARDED_QUERY: &str = "here";

impl Server {
    /// Serves `GET /locks`.
    pub(in crate::http) async fn locks(&self, uri: &Uri) -> HttpResponse {
        respond(self.shared.lock_table(uri.query() == Some(FORWARDED_QUERY)).await)
    }

    /// Serves `GET /jobs` and `GET /jobs/NAME`.
    pub(in crate::http) async fn jobs(&self, uri: &Uri) -> Result<HttpResponse, HttpResponse> {
        let name = match uri.path().strip_prefix("/jobs/") {
            Some(name) => Some(parse_name(Some(name))?),
            None => None,
        };
        let is_forwarded = uri.query() == Some(FORWARDED_QUERY);
        let view =
            self.shared.leader_view(uri.path(), is_forwarded, |context| jobs_view(context, name));
        Ok(respond(view.await))
    }
}

fn respond(view: Result<impl Serialize, Unavailable>) -> HttpResponse {
    match view {
        Ok(view) => HttpResponse::json(StatusCode::OK, &view),
        Err(error) => {
            HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, error.code(), error.to_string())
        }
    }
}

impl Shared {
    pub(super) async fn lock_table(
        &self,
        is_forwarded: bool,
    ) -> Result<LocksResponse, Unavailable> {
        self.leader_view("/locks", is_forwarded, locks_view).await
    }

    /// Builds a view if this node leads, and otherwise fetches it from `path` at the leader.
    async fn leader_view<T: DeserializeOwned>(
        &self,
        path: &str,
        is_forwarded: bool,
        view: impl Fn(&RequestContext<'_>) -> Option<T>,
    ) -> Result<T, Unavailable> {
        if self.with_context(|context| context.view.is_leader) {
            self.wait_for_table().await;
            let reason =
                "the leader has not recovered the lock table from a majority of the voters yet";
            return self.with_context(view).ok_or_else(|| Unavailable::NoAnswer(reason.to_owned()));
        }

        let leader = self.with_context(|context| match context.view.leader {
            Some(leader) if !is_forwarded => Ok(leader),
            _ => Err(no_leader(context)),
        })?;
        self.fetch_view(leader, path).await
    }

    async fn fetch_view<T: DeserializeOwned>(
        &self,
        leader: NodeId,
        path: &str,
    ) -> Result<T, Unavailable> {
        let path = format!("{path}?{FORWARDED_QUERY}");
        let mut reader = Reader::new(Arc::clone(&self.peers), leader);
        let fetch = reader.get(&path, MAX_VIEW_BYTES);

        let problem = match timeout(FETCH_TIMEOUT, fetch).await {
            Ok(Ok((StatusCode::OK, body))) => match serde_json::from_slice(&body) {
                Ok(view) => return Ok(view),
                Err(error) => format!("sent an invalid response: {error}"),
            },
            Ok(Ok((status, _))) => format!("responded with {status}"),
            Ok(Err(error)) => format!("is unreachable: {error}"),
            Err(_) => "did not respond".to_owned(),
        };
        Err(Unavailable::NoAnswer(format!("the leader, {leader}, {problem}")))
    }

    /// Waits briefly until the published status has the table, including every change already
    /// acknowledged to a client.
    async fn wait_for_table(&self) {
        if self.status.load().lock_table.is_none() {
            // The leader responds to a watch only once it has recovered the table, so use one to
            // wait for that.
            let command = LockCommand {
                lock: LockName::ANY,
                attempt: 0,
                term: None,
                op: LockOp::Watch { token: 0, wait_ms: 0 },
                caller: None,
                candidate: None,
                is_late: false,
                timeout: RECOVERY_TIMEOUT,
            };
            let _ = self.lock_command(command).await;
        }

        let (refresh_done, refreshed) = oneshot::channel();
        let refresh = async {
            let _ = self.lock_calls.send(LockCall::Refresh(refresh_done)).await;
            refreshed.await
        };
        let _ = timeout(REFRESH_TIMEOUT, refresh).await;
    }
}

fn no_leader(context: &RequestContext<'_>) -> Unavailable {
    let reason =
        context.no_leader_reason().unwrap_or_else(|| "the leader has just changed".to_owned());
    Unavailable::NoLeader(reason)
}

/// Returns the locks that are held, if this node leads.
pub(in crate::http) fn held_locks(context: &RequestContext<'_>) -> Vec<LockInfo> {
    let view = context.view;
    let unexpired =
        view.status.locks.iter().filter(|held| view.is_leader && view.now < held.expires);
    unexpired.map(|held| lock_info(context, held)).collect()
}

fn lock_info(context: &RequestContext<'_>, held: &LockStatus) -> LockInfo {
    LockInfo {
        lock: held.lock.to_string(),
        holder: held.grant.node.to_string(),
        token: held.grant.token,
        since_seconds: context.seconds_since(held.since),
        seconds_left: context.seconds_until(held.expires),
        done: held.job_finished,
        waiting: names(held.waiting.iter().copied()),
        ttl_seconds: Some(held.ttl.as_secs_f64()),
        renewed_seconds: Some(context.seconds_since(held.renewed_at)),
        holder_state: Some(node_state(context, held.grant.node).to_owned()),
        holder_removed: held.holder_removed,
    }
}

fn node_state(context: &RequestContext<'_>, node: NodeId) -> &'static str {
    let status = context.view.status;
    if node == status.node {
        return Health::Alive.into_str();
    }
    match status.member(node) {
        // With few survivors, as after a rescue, a node is declared dead only much later.
        Some(member) if member.health.is_reachable() && member.is_unresponsive => {
            MemberState::Unresponsive.as_str()
        }
        Some(member) => member.health.into_str(),
        None => Health::Unknown.into_str(),
    }
}

fn locks_view(context: &RequestContext<'_>) -> Option<LocksResponse> {
    let table = context.view.lock_table()?;
    let LockTableStatus { settling_until, quarantined_until, .. } = *table;

    Some(LocksResponse {
        leader_id: context.node_id(),
        term: context.view.leader_term?,
        locks: held_locks(context),
        settling_seconds: settling_until.map(|until| context.seconds_until(until)),
        quarantine_seconds: quarantined_until.map(|until| context.seconds_until(until)),
        quarantine_cause: table.quarantine_cause.as_ref().map(ToString::to_string),
        services: services::describe_all(context)?,
    })
}

fn jobs_view(context: &RequestContext<'_>, name: Option<LockName>) -> Option<JobsResponse> {
    let table = context.view.lock_table()?;
    let mut jobs = Vec::new();
    for (key, job) in table.jobs.iter() {
        if name.is_none_or(|name| key.lock == name) {
            jobs.push(job_info(context, key, job));
        }
    }
    Some(JobsResponse { leader_id: context.node_id(), term: context.view.leader_term?, jobs })
}

fn job_info(context: &RequestContext<'_>, key: JobKey, job: &Job) -> JobInfo {
    JobInfo {
        job: key.lock.to_string(),
        user: key.user.to_string(),
        last_success_unix: job.last_success_ms.map(seconds),
        overdue: context.info.summary.overdue_jobs.load().contains(&key),
        runs: job.runs.iter().rev().map(|run| run_info(context, key.lock, run)).collect(),
    }
}

fn run_info(context: &RequestContext<'_>, lock: LockName, run: &Run) -> JobRun {
    let held_locks = &context.view.status.locks;
    let mut info = job_run(run);
    if run.outcome == Outcome::Running
        && let Ok(index) = held_locks.binary_search_by_key(&lock, |held| held.lock)
    {
        info.duration_seconds = Some(context.seconds_since(held_locks[index].since));
    }
    info
}
