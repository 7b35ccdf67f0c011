//! The leader's work as the whole cluster sees it: whether it is served, and which voters have it.
//!
//! These types are part of the [summary](super::summary), so every field has a default.

use core::time::Duration;
use ringrift_proto::election::Succession;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::summary::MIN_START_TIMEOUT;
use crate::config::Config;
use crate::telemetry::work::{Phase, WorkStatus};

/// The leader's account of its work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkSummary {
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
    pub allowance_seconds: f64,
    /// How often this leader has seen the work come up. Until it has, another node may know of a longer
    /// outage. It also gives successive outages different versions.
    pub times_served: u64,
    /// The last report of each voter, including those that are unreachable.
    pub voters: BTreeMap<String, WorkSetup>,
    /// Not from 0.8.0 or earlier.
    pub failures: RecentFailures,
    /// The term of the latest `work restart` during this leadership. A voter that sees it forgets its
    /// own failures. Not from 1.0.0 or earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted_in_term: Option<u64>,
}

/// The failures that one leader passes on to the next.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentFailures {
    pub streak: Option<FailureStreak>,
    /// The voters that have given up leadership as unhealthy, earliest first.
    pub tried: Vec<String>,
}

/// The consecutive failed runs from which the program has yet to recover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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

/// What the other voters' work means for this voter's leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkPlacement {
    /// The restrictions that apply while the work is failing.
    pub succession: Succession,
    /// Whether the program has yet to recover from a crash loop, on this leader or an earlier one.
    pub is_recovering: bool,
    /// The voters that lack work which at least half of the possible leaders have.
    pub incomplete: BTreeSet<NodeId>,
    /// The voters that are unhealthy only because their leader-only check once failed.
    pub last_resorts: BTreeSet<NodeId>,
    /// Whether this leader has taken over from an unhealthy one.
    pub has_relieved: bool,
    /// The highest [`WorkSummary::restarted_in_term`] that this node has seen.
    pub restarted_in_term: u64,
    /// Whether too few of the reachable voters can write their vote stores to re-elect this leader.
    /// An attempt would cost it the lease, because they stop acknowledging once a write has failed.
    pub cannot_raise_term: bool,
}

/// The first part of the work that does not function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
    Serving,
    Stopping,
    /// An operator has stopped the work. Not from 1.0.0 or earlier.
    Stopped,
    /// A state that only a later release knows.
    #[default]
    #[serde(other)]
    Other,
}

impl WorkState {
    /// Evaluates the leader's own work.
    pub(crate) fn of(work: &WorkStatus, now: Instant) -> Self {
        if !work.configured {
            return Self::Idle;
        }
        match work.phase(now) {
            Phase::Idle | Phase::Preparing => Self::Preparing,
            Phase::Restarting => Self::Restarting,
            Phase::Recovering => Self::Crashing,
            Phase::Unhealthy => Self::Unhealthy,
            Phase::Serving => Self::Serving,
            Phase::Stopping => Self::Stopping,
        }
    }

    /// Returns the word that operators are shown, or `None` if there is no work.
    pub(crate) const fn word(self) -> Option<&'static str> {
        Some(match self {
            Self::Idle => return None,
            Self::Missing => "missing",
            Self::Preparing => "starting",
            Self::Restarting => "restarting",
            Self::Crashing | Self::Unhealthy | Self::Serving => "running",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Other => "unknown",
        })
    }
}

/// The work that a voter would run as the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkSetup {
    pub has_exec: bool,
    pub has_on_gain: bool,
    /// Gossip does not show this while the voter is drained.
    pub never_leads: bool,
}

impl WorkSetup {
    /// Returns the part that a successor must have, however few voters do.
    pub(crate) fn main_part(self) -> Option<WorkPart> {
        WorkPart::ALL.into_iter().find(|&part| self.runs(part))
    }

    /// Returns whether this voter may lead, and would then run `part`.
    pub(crate) const fn runs(self, part: WorkPart) -> bool {
        let has_part = match part {
            WorkPart::Exec => self.has_exec,
            WorkPart::OnGain => self.has_on_gain,
        };
        has_part && !self.never_leads
    }
}

/// A part of the work that voters are compared by. Neither makes up for the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkPart {
    Exec,
    OnGain,
}

impl WorkPart {
    pub(crate) const ALL: [Self; 2] = [Self::Exec, Self::OnGain];

    pub(crate) const fn noun(self) -> &'static str {
        match self {
            Self::Exec => "`exec` command",
            Self::OnGain => "`on_gain` hook",
        }
    }
}

/// Leader work that has not been served for its allowance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkOutage {
    pub length: Duration,
    /// The current obstacle, as a clause.
    pub reason: String,
}

/// Returns how long healthy work may take to move to another voter.
pub(crate) fn allowance(config: &Config, lease: Duration) -> Duration {
    let mut allowance = lease + config.planned_grace().max(config.hooks.grace);
    if config.hooks.on_gain.is_some() {
        allowance += config.hooks.deadline;
    }
    match &config.health {
        Some(check) => {
            allowance + check.start_period.max(MIN_START_TIMEOUT) + check.interval * check.rise
        }
        None => allowance + MIN_START_TIMEOUT,
    }
}
