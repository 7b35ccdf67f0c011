//! `GET /jobs` and `POST /jobs`: the recorded runs of `once` jobs.

use serde::{Deserialize, Serialize};

use super::JobOutcome;

/// The response to `GET /jobs` and `GET /jobs/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobsResponse {
    /// The responding leader.
    pub leader_id: String,
    /// The leader's term.
    pub term: u64,
    /// The jobs, sorted by name and then by user.
    pub jobs: Vec<JobInfo>,
}

/// The body of `POST /jobs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobsRequest {
    /// The job whose history is to be removed.
    pub forget: Option<String>,
    /// Removes only this user's history, instead of every user's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The history of one job. Each user has a separate history for a name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobInfo {
    /// The name of the job, which is also the name of its lock.
    pub job: String,
    /// The user who ran it. Callers that the node cannot identify count as `root` if they are
    /// admins over TCP, and otherwise as `anonymous`.
    pub user: String,
    /// When the latest run that finished with status 0, or without a status, ended, in seconds since the
    /// Unix epoch.
    pub last_success_unix: Option<f64>,
    /// Whether the job has been running for unusually long, or has stopped running regularly.
    pub overdue: bool,
    /// Up to ten runs, newest first.
    pub runs: Vec<JobRun>,
}

/// One run of a job. Times are by the wall clock of the machine that ran it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobRun {
    /// The node that ran the job.
    pub node: String,
    /// The user who ran the job.
    pub user: String,
    /// The fencing token of the job's lock.
    pub token: u64,
    /// When `once` was invoked, in seconds since the Unix epoch.
    pub due_unix: f64,
    /// When the lock was granted, in seconds since the Unix epoch.
    pub started_unix: f64,
    /// How long the job ran, or has been running. Unknown for a run that was lost.
    pub duration_seconds: Option<f64>,
    /// `running`, `finished`, `interrupted`, `not_started`, or `lost` if its lock expired without a
    /// report.
    pub outcome: String,
    /// The command's exit status, or 128 plus the signal that killed it. `None` if the client has
    /// reported none.
    pub exit_status: Option<u8>,
}

impl JobRun {
    /// Returns the outcome, or `None` if this release does not know it.
    #[must_use]
    pub fn outcome(&self) -> Option<JobOutcome> {
        JobOutcome::from_name(&self.outcome)
    }
}
