//! The `timeline` of `GET /election/status?timeline=SCOPE`: who has led when.
//!
//! A node also stores these types in `history.json`, so every field has a default.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The past leaderships, and the times between them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Timeline {
    /// The responding node's clock.
    pub now_unix_ms: u64,
    /// Newest first.
    pub periods: Vec<Period>,
    /// The voters whose records are missing, each with the reason.
    pub missing_voters: BTreeMap<String, String>,
}

/// One leadership, or the time between two.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Period {
    /// Whether there was a leader.
    pub state: PeriodState,
    /// The leader, if there was one.
    pub leader_id: Option<String>,
    /// The leader's term.
    pub term: Option<u64>,
    /// The start.
    pub since_unix_ms: u64,
    /// The end, or the last time at which the period is known to have continued.
    pub until_unix_ms: u64,
    /// Whether the period continues.
    pub is_current: bool,
    /// Only the winner knows the details of its election.
    pub election: Option<Election>,
    /// Why the leadership ended, if a node has seen it end.
    pub ended: Option<Ending>,
}

impl Period {
    /// Returns how long the period has lasted.
    #[must_use]
    pub const fn length_ms(&self) -> u64 {
        self.until_unix_ms.saturating_sub(self.since_unix_ms)
    }
}

/// What is known of the leadership during a [`Period`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum PeriodState {
    /// There was a leader.
    Led,
    /// A node was running, and none knew of a leader.
    Leaderless,
    /// No node has a record of this time.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The election with which a leadership began.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Election {
    /// A machine-readable code for the cause.
    pub cause: String,
    /// The cause as a clause that can follow "because".
    pub why: String,
    /// The number of votes granted.
    pub votes: usize,
    /// The number of voters that were asked.
    pub voters: usize,
    /// How long the election took.
    pub duration_seconds: f64,
}

/// The end of a leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Ending {
    /// A machine-readable code for the cause.
    pub cause: String,
    /// The cause in human-readable form.
    pub why: String,
}
