//! Routes and fields that exist only for clients of the Python `p2p_orchestrator`.

use hyper::StatusCode;
use ringrift_client::api::{ErrorCode, OldClusterStatus, OldNodeFields, OldPeer, StatusResponse};
use ringrift_wire::NodeId;

use crate::http::context::RequestContext;
use crate::http::response::HttpResponse;
use crate::state::HostUsage;

/// Removed routes, each with the command that replaces it.
pub(super) const GONE: [(&str, &str); 2] = [
    ("/election/force_leader", "ringrift-p2p transfer --to NAME"),
    ("/election/reset", "ringrift-p2p trigger --reason WHY"),
];

/// Returns a 410 response if `path` is a removed route.
pub(super) fn gone(path: &str) -> Option<HttpResponse> {
    let (_, command) = GONE.iter().find(|(removed_path, _)| *removed_path == path)?;
    let error = format!("this endpoint has been removed; use `{command}`");
    Some(HttpResponse::error(StatusCode::GONE, ErrorCode::Gone, error))
}

/// Returns the orchestrator's extra fields for a node.
pub(super) fn node_fields(context: &RequestContext<'_>, id: NodeId) -> OldNodeFields {
    let is_self = id == context.view.status.node;
    let usage = if is_self { context.usage } else { HostUsage::default() };
    let addresses: Vec<String> = match context.info.config.hosts.get(&id) {
        Some(host) => core::iter::once(host.address.to_string())
            .chain(host.more_addresses.iter().map(ToString::to_string))
            .collect(),
        None => vec![context.host_of(id)],
    };

    OldNodeFields {
        cpu_percent: usage.cpu.unwrap_or(0.0),
        memory_percent: usage.memory.unwrap_or(0.0),
        disk_percent: usage.disk.unwrap_or(0.0),
        alternate_ips: addresses.iter().skip(1).cloned().collect(),
        addresses,
        ..OldNodeFields::default()
    }
}

/// Builds the body of `GET /api/cluster/status`.
pub(super) fn cluster_status(status: StatusResponse) -> OldClusterStatus {
    let peers: Vec<OldPeer> = status
        .all_peers
        .into_values()
        .map(|peer| OldPeer {
            status: if peer.is_alive { "online" } else { "offline" }.to_owned(),
            node_id: peer.node_id,
            host: peer.host,
            port: peer.port,
            last_seen: peer.last_heartbeat,
        })
        .collect();

    OldClusterStatus {
        success: true,
        node_id: status.node_id,
        role: status.role,
        last_known_leader_id: status
            .leader_id
            .clone()
            .or(status.leader_lost.map(|lost| lost.node_id)),
        leader_id: status.leader_id,
        effective_leader_id: status.effective_leader_id,
        is_leader: status.is_leader,
        voter_node_ids: status.voter_node_ids,
        voter_quorum_size: status.voter_quorum_size,
        voters_alive: status.voters_alive,
        voter_quorum_ok: status.voter_quorum_ok,
        voter_config_source: "config".to_owned(),
        this: status.this,
        uptime_seconds: status.uptime_seconds,
        peer_count: peers.len(),
        peers,
    }
}
