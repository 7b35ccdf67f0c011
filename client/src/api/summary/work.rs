//! The leader's work in the summary: whether it is served, and which voters have it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The leader's account of its work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WorkSummary {
    /// Whether the work is served.
    pub state: WorkState,
    /// The program of `exec`, without its arguments.
    pub program: Option<String>,
    /// The age of the current run, or without a program, the time since `on_gain` succeeded.
    pub running_seconds: Option<f64>,
    /// How often the leader's node has restarted the program.
    pub restarts: u64,
    /// Why the work is not served, as a clause.
    pub reason: Option<String>,
    /// How long the work has not been served, under this leader and earlier ones.
    pub unserved_seconds: Option<f64>,
    /// How long the work may go unserved before it counts as down.
    pub allowance_seconds: f64,
    /// How often this leader has seen the work come up. Until it has, another node may know of a longer
    /// outage. It also gives successive outages different versions.
    pub times_served: u64,
    /// The last report of each voter, including those that are unreachable.
    pub voters: BTreeMap<String, WorkSetup>,
    /// The failures from which the work has yet to recover.
    pub failures: RecentFailures,
    /// The term of the latest `work restart` during this leadership. A voter that sees it forgets its
    /// own failures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted_in_term: Option<u64>,
}

/// The first part of the work that does not function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum WorkState {
    /// The leader has no work, and is not expected to.
    Idle,
    /// The leader lacks work that at least half of the possible leaders have.
    Missing,
    /// The virtual IP or `on_gain` is not ready.
    Preparing,
    /// The command has exited, and waits for its restart.
    Restarting,
    /// The command runs, but has yet to recover from a crash loop.
    Crashing,
    /// The health check fails, or has not passed since the election.
    Unhealthy,
    /// Every part functions.
    Serving,
    /// The work has been told to stop.
    Stopping,
    /// An operator has stopped the work.
    Stopped,
    /// A state that only a later release knows.
    #[default]
    #[serde(other)]
    Other,
}

/// The work that a voter would run as the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WorkSetup {
    /// Whether it has an `exec` command.
    pub has_exec: bool,
    /// Whether it has an `on_gain` hook.
    pub has_on_gain: bool,
    /// Whether it is configured never to lead. Gossip does not show this while the voter is drained.
    pub never_leads: bool,
}

/// The failures that one leader passes on to the next.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct RecentFailures {
    /// The program's failed runs.
    pub streak: Option<FailureStreak>,
    /// The voters that have given up leadership as unhealthy, earliest first.
    pub tried: Vec<String>,
}

/// The consecutive failed runs from which the program has yet to recover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct FailureStreak {
    /// Where the latest run has failed.
    pub node: String,
    /// The time since the first failure.
    pub seconds: f64,
    /// How long a run must last to recover from the latest failure.
    pub recovery_seconds: f64,
    /// Whether more than one run has failed.
    pub is_repeated: bool,
    /// Whether the program has kept failing on one leader.
    pub is_crash_loop: bool,
    /// Whether it has then failed on another one too.
    pub has_spread: bool,
}
