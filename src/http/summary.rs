//! `GET /summary`: what this node tells the others about the work.

use super::context::{RequestContext, seconds};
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
