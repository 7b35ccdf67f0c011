//! The `summary` of `GET /status` and `GET /summary`: the leader's account of the work in the whole
//! cluster.
//!
//! Nodes of different releases exchange these types, so every field has a default.

mod locks;
mod services;
mod work;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use locks::{
    CommitStall, FailedJob, HeldLock, HistoryUsage, OverdueJob, Quarantine, TableSummary,
};
pub use services::{
    Affected, FailingClaim, LapsingService, MissingClaim, Outage, ServicesSummary, SharedAddress,
    StoppedService, StuckHolder, Survivors, TiedPreference, UnreachableAddress, Unserved,
};
pub use work::{FailureStreak, RecentFailures, WorkSetup, WorkState, WorkSummary};

/// The state of the work in the whole cluster. Durations are as of `age_seconds` ago.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Summary {
    /// The leader that compiled the summary.
    pub leader_id: String,
    /// The leader's term.
    pub term: u64,
    /// The time since the leader last confirmed the summary.
    pub age_seconds: f64,
    /// The leader's virtual IP, if one is configured.
    pub virtual_ip: Option<VirtualIp>,
    /// The leader's work.
    pub work: Option<WorkSummary>,
    /// The reachable voters, including the leader.
    pub voters: BTreeMap<String, VoterSummary>,
    /// The hosts that have told the leader that they are cut off from the tailnet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stranded: Vec<String>,
    /// Set while changes to the lock table cannot be committed.
    pub commit_stall: Option<CommitStall>,
    /// `None` until the leader has recovered the lock table.
    pub table: Option<TableSummary>,
}

/// The address that follows the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VirtualIp {
    /// The address.
    pub address: String,
    /// The leader, if the address is assigned to its machine.
    pub holder: Option<String>,
    /// Whether the address is unassigned only because the leader is new.
    pub is_pending: bool,
}

/// A voter as the leader sees it. Transient conditions are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct VoterSummary {
    /// The faults that the voter has reported.
    #[serde(flatten)]
    pub faults: LocalFaults,
    /// Why the leader cannot fetch `faults`.
    pub fetch_error: Option<String>,
    /// For how long the voter has not acknowledged the leader's heartbeats.
    pub unacknowledged_seconds: Option<f64>,
    /// For how long its copy of the lock table has been behind the leader's.
    pub lagging_seconds: Option<f64>,
}

/// The faults that only the affected node can see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LocalFaults {
    /// Why programs that a leader needs cannot be executed, one clause each.
    pub broken_programs: Vec<String>,
    /// Why the node is unhealthy.
    pub unhealthy: Option<String>,
    /// Whether it is unhealthy only because its leader-only check failed while it led, so that it may
    /// relieve a leader whose program keeps exiting.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_last_resort: bool,
    /// Why the lock table cannot be written.
    pub lock_table_error: Option<String>,
    /// Why the vote store cannot be written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_error: Option<String>,
    /// Whether the node has a gossip key, but also accepts plaintext.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub accepts_plaintext: bool,
    /// The other voters that refuse this voter's admin token.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub token_refused_by: Vec<String>,
    /// The recent stalls that have cost the node its leadership or a virtual IP.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<StallReport>,
}

/// A stall that has interrupted work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StallReport {
    /// The service whose address was interrupted, or `None` if the leader was deposed.
    pub lock: Option<String>,
    /// How long the stall lasted.
    pub length_ms: u32,
}
