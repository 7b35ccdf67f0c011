//! `GET /sd`: Prometheus HTTP service discovery (`http_sd_configs`).

use ringrift_client::api::TargetGroup;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::context::RequestContext;
use crate::state::member_filter::MemberFilter;

/// Prometheus drops labels that start with `__` after relabeling, so a member cannot add labels to
/// its series unless the operator maps them.
const LABEL_PREFIX: &str = "__meta_ringrift_label_";

/// Lists the scrape targets that match `filter`.
pub(super) fn response(context: &RequestContext<'_>, filter: &MemberFilter) -> Vec<TargetGroup> {
    let view = &context.view;
    scraped_nodes(context)
        .into_iter()
        .filter(|&id| filter.matches(view.health_of(id).into_str(), view.status.labels_of(id)))
        .map(|id| target_group(context, id))
        .collect()
}

/// Returns this node and the members to scrape. Unreachable ones are included, so that alerts can
/// fire for them.
fn scraped_nodes(context: &RequestContext<'_>) -> Vec<NodeId> {
    let status = context.view.status;
    let others = status.members.iter().filter(|member| member.address.is_some());
    core::iter::once(status.node).chain(others.map(|member| member.id)).collect()
}

fn target_group(context: &RequestContext<'_>, id: NodeId) -> TargetGroup {
    let mut labels = BTreeMap::from([("node".to_owned(), id.to_string())]);
    for (key, value) in context.view.status.labels_of(id) {
        labels.insert(format!("{LABEL_PREFIX}{key}"), value.clone());
    }
    TargetGroup { targets: vec![context.http_address(id)], labels }
}
