//! Fields that only clients of the Python `p2p_orchestrator` read.
//!
//! Those clients crash on missing or null fields, so unknown numbers are reported as 0.

use serde::{Deserialize, Serialize};

/// The orchestrator's fields of `self` and of each entry of `peers` in `GET /status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldNodeFields {
    /// The CPU utilization of the responding node; 0 for peers.
    pub cpu_percent: f64,
    /// The memory utilization of the responding node; 0 for peers.
    pub memory_percent: f64,
    /// The utilization of the disk that holds the responding node's vote store; 0 for peers.
    pub disk_percent: f64,
    /// Always 0.
    pub gpu_percent: f64,
    /// Always 0.
    pub gpu_memory_percent: f64,
    /// Always 0.
    pub selfplay_jobs: u64,
    /// Always 0.
    pub training_jobs: u64,
    /// Always empty.
    pub capabilities: Vec<String>,
    /// Always false.
    pub nat_blocked: bool,
    /// Always false, because retired hosts are omitted.
    pub retired: bool,
    /// Every configured address.
    pub addresses: Vec<String>,
    /// Every configured address except the first.
    pub alternate_ips: Vec<String>,
}

/// The orchestrator's fields of `GET /status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldStatusFields {
    /// Always 0.
    pub local_selfplay_jobs: u64,
    /// Always empty.
    pub swim_raft: serde_json::Map<String, serde_json::Value>,
    /// Always zero. See `/metrics` for the real values.
    pub gossip_metrics: OldGossipMetrics,
}

/// The orchestrator's gossip counters, which are always 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "placeholders without a meaning")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldGossipMetrics {
    pub message_sent: u64,
    pub message_received: u64,
    pub state_updates: u64,
    pub anti_entropy_repairs: u64,
    pub stale_states_detected: u64,
    pub avg_latency_ms: f64,
    pub compression_ratio: f64,
    pub bytes_saved_kb: f64,
    pub messages_compressed: u64,
}

/// The orchestrator's fields of `GET /health`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldHealthFields {
    /// Always 0.
    pub gpu_percent: f64,
    /// Always 0.
    pub selfplay_jobs: u64,
    /// Always 0.
    pub training_jobs: u64,
}

/// The response to `GET /api/cluster/status`: a subset of `GET /status` under the orchestrator's field names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "documented in `StatusResponse`")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldClusterStatus {
    pub success: bool,
    pub node_id: String,
    pub role: String,
    pub leader_id: Option<String>,
    pub effective_leader_id: Option<String>,
    pub last_known_leader_id: Option<String>,
    pub is_leader: bool,
    pub voter_node_ids: Vec<String>,
    pub voter_quorum_size: usize,
    pub voters_alive: usize,
    pub voter_quorum_ok: bool,
    pub voter_config_source: String,
    #[serde(rename = "self")]
    pub this: super::NodeSummary,
    pub uptime_seconds: f64,
    pub peers: Vec<OldPeer>,
    pub peer_count: usize,
}

/// A peer in [`OldClusterStatus`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "documented in `StatusResponse`")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OldPeer {
    pub node_id: String,
    pub host: String,
    pub port: u16,
    /// `online` or `offline`.
    pub status: String,
    /// In seconds since the Unix epoch, or 0 if never.
    pub last_seen: f64,
}
