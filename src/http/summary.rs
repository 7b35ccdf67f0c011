//! `GET /summary`: what this node tells the others about the work.

use ringrift_client::api::ServiceInfo;

use super::context::{RequestContext, seconds};
use crate::state::services::describe_all;
use crate::state::summary::{Summary, SummaryResponse};

pub(super) fn response(context: &RequestContext<'_>) -> SummaryResponse {
    SummaryResponse { faults: context.info.local_faults(), summary: current(context) }
}

/// Returns the leader's summary with its current age, if this node has a recent one.
pub(super) fn current(context: &RequestContext<'_>) -> Option<Summary> {
    let latest = context.info.summary.load();
    let (summary, age) = latest.get(context.view.leader, context.view.now)?;
    Some(Summary { age_seconds: seconds(age), ..summary.clone() })
}

/// Returns the services that this node knows: all of them on the leader, and elsewhere those that
/// the summary lists.
pub(super) fn services(context: &RequestContext<'_>) -> Vec<ServiceInfo> {
    let listed = || Some(current(context)?.table?.services.listed);
    describe_all(&context.view).or_else(listed).unwrap_or_default()
}
