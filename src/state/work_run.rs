//! The run of the leader's work that an operator is waiting for.
//!
//! These types are the body of `GET /work`, and are exchanged between releases.

use serde::{Deserialize, Serialize};

/// The route at which a node serves its [`WorkResponse`].
pub const PATH: &str = "/work";

/// The body of `GET /work`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkResponse {
    pub node_id: String,
    /// The run that the latest command on that node has started.
    pub run: Option<WorkRun>,
    /// How long the run may take to serve, if it is healthy.
    pub allowance_seconds: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkRun {
    /// The term, which identifies the run.
    pub term: u64,
    pub state: RunState,
    /// What the run is waiting for, or the evidence for its outcome, as a clause.
    pub detail: String,
}

/// The progress of a [`WorkRun`]. `Serving` and `Failed` are final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Serving,
    Failed,
    /// This also stands for a state that only a later release knows.
    #[default]
    #[serde(other)]
    Starting,
}
