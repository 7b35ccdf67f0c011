//! The lock table in the summary.

use serde::{Deserialize, Serialize};

use super::ServicesSummary;

/// The lock table. Each list is truncated, and its count covers the whole table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TableSummary {
    /// Set while no locks are granted, after a rescue or a loss of tables.
    pub quarantine: Option<Quarantine>,
    /// The number of held locks.
    pub lock_count: usize,
    /// The number of locks whose holder has stopped renewing.
    pub silent_lock_count: usize,
    /// Whether there are silent locks, and each has a dead non-voting holder and a reachable waiter.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub takeover_pending: bool,
    /// The held locks, those with a silent holder first.
    pub locks: Vec<HeldLock>,
    /// The number of jobs whose latest run failed.
    pub failed_job_count: usize,
    /// The jobs whose latest run failed, most recent first.
    pub failed_jobs: Vec<FailedJob>,
    /// The number of jobs that hang, or that are no longer started.
    pub overdue_job_count: usize,
    /// Those jobs, by name.
    pub overdue_jobs: Vec<OverdueJob>,
    /// Set if the job history is close to one of its limits.
    pub full_history: Option<HistoryUsage>,
    /// The locks that guard services.
    pub services: ServicesSummary,
}

/// A change to the lock table that a majority of the voters has not stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CommitStall {
    /// The age of the change.
    pub seconds: f64,
    /// The voters that have not stored it.
    pub voters: Vec<String>,
}

/// A period in which no locks are granted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Quarantine {
    /// The time until it ends.
    pub seconds_left: f64,
    /// The cause, as a clause.
    pub cause: String,
}

/// A lock that is held.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct HeldLock {
    /// The name of the lock.
    pub lock: String,
    /// The holder's node.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// How long the holder has been working.
    pub since_seconds: f64,
    /// The time until the lock expires, unless it is renewed.
    pub seconds_left: f64,
    /// The time since the last renewal, if that is long enough for the holder to count as silent.
    pub silent_seconds: Option<f64>,
    /// The length of the queue.
    pub waiter_count: usize,
    /// The first nodes in the queue.
    pub waiting: Vec<String>,
}

/// The latest run of a job, which has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct FailedJob {
    /// The name of the job.
    pub job: String,
    /// The user who ran it.
    pub user: String,
    /// The node that ran it.
    pub node: String,
    /// As in [`JobRun::outcome`](crate::api::JobRun#structfield.outcome).
    pub outcome: String,
    /// The command's exit status, or 128 plus the signal that killed it.
    pub exit_status: Option<u8>,
}

/// A job that hangs, or that is no longer started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OverdueJob {
    /// The name of the job.
    pub job: String,
    /// The user who ran it.
    pub user: String,
    /// The node of its latest run, if that has not ended.
    pub running_on: Option<String>,
    /// When its latest run started, in seconds since the Unix epoch.
    pub started_unix: u64,
    /// With `running_on`, the longest that a successful run has taken, if there was one. Otherwise,
    /// the longest gap between two runs.
    pub usual_seconds: Option<u64>,
}

/// How close the job history is to a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct HistoryUsage {
    /// The user whose limit this is; `None` for the limit of the whole cluster.
    pub user: Option<String>,
    /// The number of recorded jobs.
    pub jobs: usize,
    /// The maximum number of jobs.
    pub limit: usize,
}
