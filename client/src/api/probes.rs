//! The load balancer probes `GET /health`, `/ready` and `/leader`, the initial state of `/events`,
//! and service discovery.
//!
//! These are the responses to a reader. Any other caller gets the same status code, but instead of
//! the details, a field `withheld` that says how to become a reader.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{ByName, OldHealthFields};

/// The response to `GET /health`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct HealthResponse {
    /// Always `healthy`.
    pub status: String,
    /// Always true.
    pub healthy: bool,
    /// The responding node.
    pub node_id: String,
    /// The node's role.
    pub role: String,
    /// The leader, as in `/status`.
    pub leader_id: Option<String>,
    /// The time since the last contact with the leader, or 0 on the leader itself.
    pub leader_last_seen_seconds: Option<f64>,
    /// The number of reachable peers, excluding this node.
    pub active_peers: usize,
    /// The number of peers that have not left, excluding this node.
    pub total_peers: usize,
    /// The time since the node started.
    pub uptime_seconds: f64,
    /// When the response was generated.
    pub timestamp: String,
    /// The utilization of the disk that holds the data directory.
    pub disk_percent: Option<f64>,
    /// The memory utilization.
    pub memory_percent: Option<f64>,
    /// The CPU utilization.
    pub cpu_percent: Option<f64>,
    /// Fields for clients of the Python orchestrator.
    #[serde(flatten)]
    pub old: OldHealthFields,
}

/// The response to `GET /ready`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ReadyResponse {
    /// Whether a leader is known.
    pub ready: bool,
    /// The responding node.
    pub node_id: String,
    /// The leader.
    pub leader_id: Option<String>,
    /// Why there is no leader; omitted with status 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// `NO_LEADER`; omitted with status 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
}

/// The response to `GET /leader`: status 200 from the leader, 503 from every other node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LeaderResponse {
    /// The leader.
    pub leader_id: Option<String>,
    /// The leader's HTTP address, as `host:port`.
    pub address: Option<String>,
    /// The leader's term, or the highest known term if there is no leader.
    pub term: u64,
    /// The seconds remaining on this node's lease, or 0 if it is not the leader.
    pub lease_ttl: f64,
    /// Why this node is not the leader; omitted with status 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// `NOT_LEADER` or `NO_LEADER`; omitted with status 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
}

/// The payload of the `state` and `reset` events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StateEvent {
    /// When this state was captured.
    pub at: String,
    /// The responding node.
    pub node_id: String,
    /// The version of the node's binary.
    pub version: String,
    /// The node's role.
    pub role: String,
    /// Whether the node is the leader.
    pub is_leader: bool,
    /// The leader, as in `/status`.
    pub leader_id: Option<String>,
    /// Like `leader_id`, but `None` while the leader is suspected.
    pub effective_leader_id: Option<String>,
    /// The leader's HTTP address, as `host:port`.
    pub address: Option<String>,
    /// The leader's term, or the highest known term if there is no leader.
    pub term: u64,
    /// The seconds remaining on this node's lease, or 0 if it is not the leader.
    pub lease_ttl: f64,
    /// Why no leader is known.
    pub no_leader_reason: Option<String>,
    /// Whether a quorum is reachable.
    pub quorum_ok: bool,
    /// The state of each voter: `alive`, `suspect`, `dead`, `left` or `unknown`.
    pub voters: ByName<String>,
    /// The number of reachable peers, excluding this node.
    pub alive_peers: usize,
    /// The number of peers that have not left, excluding this node.
    pub total_peers: usize,
}

/// A group of Prometheus targets, in the format of `http_sd_configs`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TargetGroup {
    /// The metrics endpoints, as `host:port`.
    pub targets: Vec<String>,
    /// The labels that apply to every target in the group.
    pub labels: BTreeMap<String, String>,
}
