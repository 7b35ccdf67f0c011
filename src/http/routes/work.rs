//! `POST /work/...` and `GET /work`: control the leader's work, and report on the run that results.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_proto::election::WorkOperation;
use ringrift_proto::node::{Command, Reply};
use ringrift_wire::{Eligibility, NodeId};
use serde_json::{Map, Value};
use std::sync::Arc;
use tokio::time::timeout;

use super::operator::parse;
use crate::http::context::{RequestContext, seconds};
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::peer::Reader;
use crate::state::leader_work::allowance;
use crate::state::work_run::{PATH, WorkResponse};

/// How long another node may take to send its report.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

const MAX_REPORT_BYTES: usize = 64 << 10;

pub(super) fn restart(body: &[u8]) -> Result<Command, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| Command::Work(WorkOperation::Restart))
}

impl Server {
    /// Executes a `work` command, and adds to its reply what the operator should know.
    pub(in crate::http) async fn control_work(
        &self,
        operation: WorkOperation,
    ) -> Result<Reply, HttpResponse> {
        let mut reply = self.command(Command::Work(operation)).await?;
        if let Reply::Done { note, .. } = &mut reply {
            *note = self.with_context(describe_absent_voters);
        }
        Ok(reply)
    }

    /// Serves `GET /work`, for this node or for the one that `?node=` names.
    pub(in crate::http) async fn work(&self, uri: &Uri) -> Result<HttpResponse, HttpResponse> {
        let report = match super::target_node(uri)? {
            Some(node) if node != self.shared.info.node => {
                self.fetch_work(node).await.map_err(|problem| {
                    let status = StatusCode::SERVICE_UNAVAILABLE;
                    HttpResponse::error(status, "NO_ANSWER", format!("{node} {problem}"))
                })?
            }
            _ => self.with_context(report),
        };
        Ok(HttpResponse::json(StatusCode::OK, &report))
    }

    /// Fetches the report of another node. The error is a predicate.
    async fn fetch_work(&self, node: NodeId) -> Result<WorkResponse, String> {
        let mut reader = Reader::new(Arc::clone(&self.shared.peers), node);
        match timeout(FETCH_TIMEOUT, reader.get(PATH, MAX_REPORT_BYTES)).await {
            Ok(Ok((StatusCode::OK, body))) => serde_json::from_slice(&body)
                .map_err(|error| format!("sent an invalid response: {error}")),
            Ok(Ok((StatusCode::NOT_FOUND, _))) => Err("runs an earlier release".to_owned()),
            Ok(Ok((status, _))) => Err(format!("responded with {status}")),
            Ok(Err(error)) => Err(format!("is unreachable: {error}")),
            Err(_) => Err("did not respond".to_owned()),
        }
    }
}

/// Warns of the voters that may lead later, but may have missed a deployment.
fn describe_absent_voters(context: &RequestContext<'_>) -> Option<String> {
    let mut absent = Vec::new();
    for voter in context.voters() {
        let may_lead = voter.priority.eligibility != Eligibility::NeverLeads;
        if may_lead && !context.view.is_reachable(voter.id) {
            absent.push(voter.id.as_str());
        }
    }

    if absent.is_empty() {
        return None;
    }
    Some(format!(
        "{} cannot be reached. If you have deployed a new version, install it there before the node \
         starts",
        absent.join(", ")
    ))
}

pub(in crate::http) fn report(context: &RequestContext<'_>) -> WorkResponse {
    let lease = context.view.status.election.lease_length;
    WorkResponse {
        node_id: context.node_id(),
        run: context.info.summary.work_run.load().as_deref().cloned(),
        allowance_seconds: seconds(allowance(&context.info.config, lease)),
    }
}
