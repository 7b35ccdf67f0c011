//! Helpers that the tests of several subjects share.

use ringrift_proto::node::Status;
use ringrift_wire::NodeId;

use super::problems;
use crate::http::fixtures::{context_at, info};
use crate::telemetry::fixtures::NOW;

/// Returns the text of each problem with this code that names `node`.
pub(super) fn texts(status: &Status, code: &str, node: NodeId) -> Vec<String> {
    let info = info();
    let problems = problems(&context_at(status, &info, NOW)).into_iter();
    let texts = problems.filter(|problem| problem.code == code).map(|problem| problem.text);
    texts.filter(|text| text.contains(node.as_str())).collect()
}

pub(super) fn other_live_voter(status: &Status) -> NodeId {
    let mut voters = status.voters.iter().map(|voter| voter.id);
    let is_live = |id| status.member(id).is_some_and(|member| member.is_reachable());
    voters.find(|&id| id != status.node && is_live(id)).unwrap()
}
