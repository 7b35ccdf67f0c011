//! The nodes in `GET /status`: `self`, `peers`, `all_peers`, `voters` and `voter_health`.

use ringrift_client::api::{
    ByName, KnownPeer, NodeSummary, PeerInfo, VoterHealth, VoterInfo, VoterReach,
};
use ringrift_proto::node::status::{MemberStatus, VoterStatus};
use ringrift_proto::tailscale::SharedLan;
use ringrift_wire::NodeId;

use crate::config::names_a_gpu;
use crate::diagnosis::peers::{address_refused, conflict};
use crate::http::context::{RequestContext, millis, name, names};
use crate::http::routes::orchestrator;

/// Builds the `self` object.
pub(super) fn self_summary(context: &RequestContext<'_>) -> NodeSummary {
    let view = &context.view;
    NodeSummary {
        last_heartbeat: context.unix_seconds(view.now),
        leader_id: name(view.leader),
        leader_term: Some(view.leader_term.unwrap_or(view.status.term)),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        ..summary(context, view.status.node)
    }
}

/// Builds the fields common to this node and its peers. [`self_summary`] and [`peer`] fill in the
/// rest.
fn summary(context: &RequestContext<'_>, id: NodeId) -> NodeSummary {
    let view = &context.view;
    let configured = context.info.config.hosts.get(&id);
    let gpu_label = view.status.labels_of(id).get("gpu").filter(|name| names_a_gpu(name));
    let gpu = configured.and_then(|host| host.gpu.as_ref()).or(gpu_label).cloned();
    let is_alive = view.is_reachable(id)
        || view
            .status
            .member(id)
            .is_some_and(|member| is_alive_on_tailscale(member, &view.status.shared_lan));

    NodeSummary {
        node_id: id.to_string(),
        host: context.host_of(id),
        port: context.http_port_of(id),
        scheme: "http".to_owned(),
        role: view.role_of(id).into_str().to_owned(),
        has_gpu: gpu.is_some(),
        gpu_name: gpu.unwrap_or_default(),
        tailscale_ip: configured.and_then(|host| host.tailscale_ip.clone()),
        is_voter: view.voter(id).is_some(),
        status: alive_or_dead(is_alive),
        old: orchestrator::node_fields(context, id),
        ..NodeSummary::default()
    }
}

/// Returns whether a member counts as alive even if it is unresponsive, as it is in a path change.
fn is_alive_on_tailscale(member: &MemberStatus, lan: &SharedLan) -> bool {
    member.health.is_reachable()
        && member.address.is_some_and(|address| lan.is_tailscale(address.ip()))
}

fn alive_or_dead(reachable: bool) -> String {
    if reachable { "alive" } else { "dead" }.to_owned()
}

/// Builds the `peers` object, optionally restricted to reachable peers.
pub(super) fn peers(context: &RequestContext<'_>, alive_only: bool) -> ByName<PeerInfo> {
    let mut peers = ByName::new();
    for member in &context.view.status.members {
        if !alive_only || member.health.is_reachable() {
            peers.insert(member.id.to_string(), peer(context, member));
        }
    }
    peers
}

fn peer(context: &RequestContext<'_>, member: &MemberStatus) -> PeerInfo {
    let view = &context.view;
    let reachable = member.health.is_reachable();
    let voter = view.voter(member.id);

    PeerInfo {
        node: NodeSummary {
            last_heartbeat: last_heartbeat(context, member),
            leader_id: name(voter.and_then(|voter| view.leader_reported_by(voter))),
            leader_term: voter.and_then(|voter| voter.term),
            ..summary(context, member.id)
        },
        is_alive: reachable,
        alive: reachable,
        state: context.view.health_of(member.id).into_str().to_owned(),
        leader_eligible: view.may_lead(member.id),
        seconds_since_heartbeat: member.last_heard.map(|heard_at| context.seconds_since(heard_at)),
        rtt_ms: member.round_trip.map(millis),
        incarnation: member.incarnation,
        conflict: conflict(member),
    }
}

/// Returns when the member's last datagram arrived, in Unix seconds, or 0 if none has.
fn last_heartbeat(context: &RequestContext<'_>, member: &MemberStatus) -> f64 {
    member.last_heard.map_or(0.0, |heard_at| context.unix_seconds(heard_at))
}

/// Builds the `all_peers` object.
pub(super) fn all_peers(context: &RequestContext<'_>) -> ByName<KnownPeer> {
    let members = &context.view.status.members;
    members.iter().map(|member| (member.id.to_string(), known_peer(context, member))).collect()
}

fn known_peer(context: &RequestContext<'_>, member: &MemberStatus) -> KnownPeer {
    KnownPeer {
        node_id: member.id.to_string(),
        host: context.host_of(member.id),
        port: context.http_port_of(member.id),
        role: context.view.role_of(member.id).into_str().to_owned(),
        status: alive_or_dead(member.health.is_reachable()),
        state: context.view.health_of(member.id).into_str().to_owned(),
        is_alive: member.health.is_reachable(),
        last_heartbeat: last_heartbeat(context, member),
        last_seen_seconds: member.last_heard.map(|heard_at| context.seconds_since(heard_at)),
        capabilities: Vec::new(),
        load_score: 0,
    }
}

/// Builds the `voters` object.
pub(super) fn voters(context: &RequestContext<'_>) -> ByName<VoterInfo> {
    context.voters().map(|voter| (voter.id.to_string(), voter_info(context, voter))).collect()
}

fn voter_info(context: &RequestContext<'_>, voter: &VoterStatus) -> VoterInfo {
    let view = &context.view;
    let member = view.status.member(voter.id);
    let last_heard = member.and_then(|member| member.last_heard);
    let last_seen = last_heard.map(|heard_at| context.seconds_since(heard_at));
    let address = context.gossip_address(voter.id).map(|address| address.to_string());

    VoterInfo {
        alive: view.is_reachable(voter.id),
        is_self: voter.is_self,
        address: address.unwrap_or_else(|| context.host_of(voter.id)),
        state: view.health_of(voter.id).into_str().to_owned(),
        priority: voter.rank,
        last_seen_seconds: if voter.is_self { Some(0.0) } else { last_seen },
        rtt_ms: member.and_then(|member| member.round_trip).map(millis),
        voted_for: name(voter.voted_for),
        term: voter.term,
        ineligible: voter.priority.eligibility.reason().map(ToOwned::to_owned),
        detail: reachability(context, voter).to_owned(),
        conflict: member.and_then(conflict),
        address_refused: member.and_then(address_refused),
    }
}

/// Returns how this node reaches a voter: `indirect` means that only other nodes have heard from it
/// recently.
fn reachability(context: &RequestContext<'_>, voter: &VoterStatus) -> &'static str {
    if voter.is_self {
        return "self";
    }
    let Some(member) = context.view.status.member(voter.id) else { return "unreachable" };
    if !member.health.is_reachable() && !context.view.is_reachable(voter.id) {
        return "unreachable";
    }

    let timeout = context.info.config.election.peer_timeout;
    let was_heard_recently =
        member.last_heard.is_some_and(|heard_at| context.view.now.since(heard_at) <= timeout);
    if was_heard_recently { "direct" } else { "indirect" }
}

/// Builds the `voter_health` object.
pub(super) fn voter_health(context: &RequestContext<'_>) -> VoterHealth {
    let view = &context.view;
    let offline = context.voters().map(|voter| voter.id).filter(|&id| !view.is_reachable(id));
    let voter_status = context.voters().map(|voter| {
        let detail = reachability(context, voter).to_owned();
        (voter.id.to_string(), VoterReach { alive: view.is_reachable(voter.id), detail })
    });

    VoterHealth {
        voters_total: view.status.voters.len(),
        voters_alive: view.voters_alive,
        voters_offline: names(offline),
        quorum_size: view.status.quorum,
        quorum_ok: view.quorum_ok,
        quorum_threatened: view.voters_alive <= view.status.quorum,
        voter_status: voter_status.collect(),
    }
}
