//! The summary: the leader's short account of the work in the whole cluster.
//!
//! Only the leader knows the lock table, and which voters acknowledge it. It condenses that into a
//! [`Summary`] of bounded size, which every other node fetches in the background. All nodes thus
//! diagnose the same facts, and no request has to wait for the leader.
//!
//! These types are exchanged between releases, so every field has a default.

use core::time::Duration;
use ringrift_client::api::ServiceInfo;
use ringrift_proto::node::status::{Status, VoteProblem};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The route at which a node serves its [`SummaryResponse`].
pub const PATH: &str = "/summary";

/// The maximum number of locks, and of services, that a summary lists.
pub const MAX_LISTED_LOCKS: usize = 20;

/// The age at which a summary is discarded. Twice the longest interval between fetches.
const MAX_AGE: Duration = Duration::from_secs(20);

/// The body of `GET /summary`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryResponse {
    /// The responding node's own faults, which the leader collects from each voter.
    pub faults: LocalFaults,
    /// The current leader's summary, if the node has a recent one.
    pub summary: Option<Summary>,
}

/// The faults that only the affected node can see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalFaults {
    /// Why programs that a leader needs cannot be executed, one clause each.
    pub broken_programs: Vec<String>,
    /// Why the node is unhealthy.
    pub unhealthy: Option<String>,
    /// Why the lock table cannot be written.
    pub lock_table_error: Option<String>,
}

/// The state of the work in the whole cluster. Durations are as of `age_seconds` ago.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub leader_id: String,
    pub term: u64,
    pub age_seconds: f64,
    pub virtual_ip: Option<VirtualIp>,
    /// The reachable voters, including the leader.
    pub voters: BTreeMap<String, VoterSummary>,
    pub commit_stall: Option<CommitStall>,
    /// `None` until the leader has recovered the lock table.
    pub table: Option<TableSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualIp {
    pub address: String,
    /// The leader, if the address is assigned to its machine.
    pub holder: Option<String>,
    /// Whether the address is unassigned only because the leader is new.
    pub is_pending: bool,
}

/// A voter as the leader sees it. Transient conditions are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VoterSummary {
    #[serde(flatten)]
    pub faults: LocalFaults,
    /// Why the leader cannot fetch `faults`.
    pub fetch_error: Option<String>,
    /// For how long the voter has not acknowledged the leader's heartbeats.
    pub unacknowledged_seconds: Option<f64>,
    /// For how long its copy of the lock table has been behind the leader's.
    pub lagging_seconds: Option<f64>,
}

/// A change to the lock table that a majority of the voters has not stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommitStall {
    pub seconds: f64,
    /// The voters that have not stored it.
    pub voters: Vec<String>,
}

/// The lock table. Each list is truncated, and its count covers the whole table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableSummary {
    pub quarantine: Option<Quarantine>,
    pub lock_count: usize,
    pub silent_lock_count: usize,
    /// The held locks, those with a silent holder first.
    pub locks: Vec<HeldLock>,
    pub failed_job_count: usize,
    /// The jobs whose latest run failed, most recent first.
    pub failed_jobs: Vec<FailedJob>,
    /// Set if the job history is close to one of its limits.
    pub full_history: Option<HistoryUsage>,
    pub services: ServicesSummary,
}

/// The services, and their faults. Transient faults are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicesSummary {
    pub count: usize,
    /// The first services, those with a fault first. They include all that the next three fields
    /// name.
    pub listed: Vec<ServiceInfo>,
    /// The services that have no healthy machine.
    pub down: Affected<String>,
    /// The services that work, but that no other machine could take over.
    pub no_failover: Affected<String>,
    /// The services whose candidates disagree about the addresses.
    pub addresses_differ: Affected<String>,
    pub shared_addresses: Affected<SharedAddress>,
    /// Why an automatic TTL exceeds the minimum and how to shorten it, in full sentences.
    pub ttl_note: Option<String>,
}

/// The number of items that have some fault, and the first few of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Affected<T> {
    pub count: usize,
    pub first: Vec<T>,
}

/// An address that has more than one claimant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedAddress {
    pub address: String,
    pub services: Affected<String>,
    /// Whether it is also the leader's virtual IP.
    pub is_leaders: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quarantine {
    pub seconds_left: f64,
    /// The cause, as a clause.
    pub cause: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldLock {
    pub lock: String,
    pub holder: String,
    pub token: u64,
    pub since_seconds: f64,
    pub seconds_left: f64,
    /// The time since the last renewal, if that is long enough for the holder to count as silent.
    pub silent_seconds: Option<f64>,
    pub waiter_count: usize,
    /// The first nodes in the queue.
    pub waiting: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedJob {
    pub job: String,
    pub user: String,
    pub node: String,
    pub outcome: String,
    pub exit_status: Option<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryUsage {
    /// The user whose limit this is; `None` for the limit of the whole cluster.
    pub user: Option<String>,
    pub jobs: usize,
    pub limit: usize,
}

/// Why a node's summary could not be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// The node runs 0.3.0 or an earlier release.
    Unsupported,
    /// Any other failure, as a clause.
    Failed(String),
}

/// What this node has learned from one leader. The driver starts afresh when the leader changes.
#[derive(Clone, Debug, Default)]
pub struct LatestSummary {
    /// The leader, and when this node learned of it.
    pub leader: Option<(NodeId, Instant)>,
    /// The latest summary, and when the leader compiled it.
    pub summary: Option<(Summary, Instant)>,
    /// Why the latest fetch from the leader failed, unless a summary has arrived since.
    pub error: Option<FetchError>,
}

impl LatestSummary {
    /// Returns the summary and its age, if it is recent and comes from `leader`.
    #[must_use]
    pub fn get(&self, leader: Option<NodeId>, now: Instant) -> Option<(&Summary, Duration)> {
        let (summary, compiled_at) = self.summary.as_ref()?;
        let age = now.since(*compiled_at);
        (summary.leader_id == leader?.as_str() && age < MAX_AGE).then_some((summary, age))
    }

    /// Discounts the voters that do not acknowledge the leader, so that every count derived from
    /// `status` leaves them out.
    pub fn mark_unacknowledged(&self, status: &mut Status) {
        let now = status.taken_at;
        let Some((summary, _)) = self.get(status.leader_at(now), now) else { return };
        for index in 0..status.voters.len() {
            let voter = &status.voters[index];
            let seen = summary.voters.get(voter.id.as_str());
            if seen.is_some_and(|seen| seen.unacknowledged_seconds.is_some())
                && status.can_vote(voter)
            {
                status.voters[index].problem = Some(VoteProblem::Unacknowledged);
            }
        }
    }
}

/// Converts seconds that came from another node, and so may be out of range.
#[must_use]
pub fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.min(f64::from(u32::MAX))).unwrap_or_default()
}
