//! `GET /sd`: Prometheus HTTP service discovery (`http_sd_configs`).

use core::cmp::Reverse;
use ringrift_client::api::TargetGroup;
use ringrift_proto::membership::{Health, MemberStatus};
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};

use crate::http::context::RequestContext;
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
    let mut members: Vec<&MemberStatus> = status
        .members
        .iter()
        .filter(|member| member.address.is_some() && !has_left_for_good(context, member))
        .collect();

    // A recycled address belongs to the member that used it last. Scraping it under its former
    // names too would count one leader twice.
    members.sort_by_key(|member| Reverse((member.health.is_reachable(), member.last_heard)));
    let mut addresses = BTreeSet::from([context.http_address(status.node)]);
    members.retain(|member| addresses.insert(context.http_address(member.id)));

    members.sort_by_key(|member| member.id);
    core::iter::once(status.node).chain(members.iter().map(|member| member.id)).collect()
}

fn has_left_for_good(context: &RequestContext<'_>, member: &MemberStatus) -> bool {
    // A seed that has left is unknown again after this node restarts.
    matches!(member.health, Health::Left | Health::Unknown)
        && !context.view.status.voter_set.contains(member.id)
        && !context.info.config.hosts.contains_key(&member.id)
}

fn target_group(context: &RequestContext<'_>, id: NodeId) -> TargetGroup {
    let mut labels = BTreeMap::from([("node".to_owned(), id.to_string())]);
    for (key, value) in context.view.status.labels_of(id) {
        labels.insert(format!("{LABEL_PREFIX}{key}"), value.clone());
    }
    TargetGroup { targets: vec![context.http_address(id)], labels }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::telemetry::fixtures::{self, id};

    /// Returns which of these unconfigured workers are targets, given the last octets of their
    /// addresses. All configured members have left, and must remain targets.
    fn scraped_workers(workers: &[(&str, u8, Health)]) -> Vec<NodeId> {
        let mut status = fixtures::leader();
        status.members.iter_mut().for_each(|member| member.health = Health::Left);
        let configured = status.members.len() + 1;
        for &(name, octet, health) in workers {
            let address = Some(([10, 9, 9, octet], 8_770).into());
            let template = status.members[0].clone();
            status.members.push(MemberStatus { id: id(name), address, health, ..template });
        }
        scraped_nodes(&context(&status, &info())).split_off(configured)
    }

    #[test]
    fn departed_worker_is_omitted_but_a_dead_one_is_not() {
        let workers =
            [("z1", 1, Health::Left), ("z2", 2, Health::Dead), ("z3", 3, Health::Unknown)];
        assert_eq!(scraped_workers(&workers), [id("z2")]);
    }

    #[test]
    fn recycled_address_is_listed_for_its_live_member() {
        let workers = [("z1", 1, Health::Dead), ("z2", 1, Health::Alive), ("z3", 1, Health::Dead)];
        assert_eq!(scraped_workers(&workers), [id("z2")]);
    }
}
