//! What the `work` commands have done: the run that an operator is waiting for, and the stop.
//!
//! These types are the bodies of `/work`, and are exchanged between releases.

use ringrift_client::api::StopReport;
use serde::{Deserialize, Serialize};
use std::time::UNIX_EPOCH;

use super::Snapshot;

/// The route at which a node serves its [`WorkResponse`].
pub const PATH: &str = "/work";

/// The body of `POST /work/stop`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StopRequest {
    /// After how long the stop is overdue.
    pub for_seconds: Option<f64>,
}

/// The body of `POST /work/restart` and `POST /work/start`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunRequest {
    /// For how long the client has been repeating the command. A stop during that time overrules it.
    pub waited_seconds: f64,
}

/// The body of `GET /work`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkResponse {
    pub node_id: String,
    pub stop: Option<StopReport>,
    /// The run that the latest command on that node has started.
    pub run: Option<WorkRun>,
    /// How long the run may take to serve, if it is healthy.
    pub allowance_seconds: f64,
    /// Why the latest `on_lose` on that node failed, until an operator clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_lose_failure: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkRun {
    /// The term, which identifies the run.
    pub term: u64,
    pub state: RunState,
    /// What the run is waiting for, or the evidence for its outcome, as a clause.
    pub detail: String,
    /// The term of the latest `work stop` on that node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_in_term: Option<u64>,
}

impl WorkRun {
    /// Returns the progress of the `restart` or `start` that was accepted in `term`, given the `latest`
    /// run of its leader. A later run counts too, because it has also begun after the command.
    #[must_use]
    pub fn outcome_of(term: u64, latest: Option<Self>) -> Self {
        match latest {
            Some(run) if run.stopped_in_term > Some(term) => {
                Self { state: RunState::Stopped, ..run }
            }
            Some(run) if run.term >= term => run,
            _ => {
                let detail = "the node has restarted".to_owned();
                Self { term, state: RunState::Failed, detail, stopped_in_term: None }
            }
        }
    }
}

/// The progress of a [`WorkRun`]. Every state but `Pending` is final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Serving,
    Failed,
    /// The command was `work stop`, and the previous run has ended.
    Stopped,
    /// This also represents a state that only a later release knows.
    #[default]
    #[serde(other)]
    Pending,
}

/// Returns the stop in this node's voter set, if there is one.
pub(crate) fn stop_report(context: &Snapshot<'_>) -> Option<StopReport> {
    let stop = context.view.status.voter_set.work_stop?;
    let now_unix = context.wall.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Some(StopReport {
        seconds: now_unix.saturating_sub(stop.since_unix),
        planned_seconds: stop.overdue_unix.saturating_sub(stop.since_unix),
    })
}
