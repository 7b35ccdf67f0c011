//! The leader's work as the whole cluster sees it: whether it is served, and which voters have it.

use core::time::Duration;
use ringrift_client::api::summary::{WorkSetup, WorkState};
use ringrift_proto::election::Succession;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

use super::summary::MIN_START_TIMEOUT;
use crate::config::Config;
use crate::telemetry::work::{Phase, WorkStatus};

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
    /// The highest `WorkSummary::restarted_in_term` that this node has seen.
    pub restarted_in_term: u64,
    /// Whether too few of the reachable voters can write their vote stores to re-elect this leader.
    /// An attempt would cost it the lease, because they stop acknowledging once a write has failed.
    pub cannot_raise_term: bool,
}

/// Evaluates the leader's own work.
pub(crate) fn work_state(work: &WorkStatus, now: Instant) -> WorkState {
    if !work.configured {
        return WorkState::Idle;
    }
    match work.phase(now) {
        Phase::Idle | Phase::Preparing => WorkState::Preparing,
        Phase::Restarting => WorkState::Restarting,
        Phase::Recovering => WorkState::Crashing,
        Phase::Unhealthy => WorkState::Unhealthy,
        Phase::Serving => WorkState::Serving,
        Phase::Stopping => WorkState::Stopping,
    }
}

/// Returns the word that operators are shown, or `None` if there is no work.
pub(crate) const fn state_word(state: WorkState) -> Option<&'static str> {
    Some(match state {
        WorkState::Idle => return None,
        WorkState::Missing => "missing",
        WorkState::Preparing => "starting",
        WorkState::Restarting => "restarting",
        WorkState::Crashing | WorkState::Unhealthy | WorkState::Serving => "running",
        WorkState::Stopping => "stopping",
        WorkState::Stopped => "stopped",
        WorkState::Other => "unknown",
    })
}

/// A part of the work that voters are compared by. Neither makes up for the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkPart {
    Exec,
    OnGain,
}

impl WorkPart {
    pub(crate) const ALL: [Self; 2] = [Self::Exec, Self::OnGain];

    /// Returns the part of `setup` that a successor must have, however few voters do.
    pub(crate) fn main_of(setup: WorkSetup) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.runs_on(setup))
    }

    /// Returns whether a voter may lead, and would then run this part.
    pub(crate) const fn runs_on(self, setup: WorkSetup) -> bool {
        let has_part = match self {
            Self::Exec => setup.has_exec,
            Self::OnGain => setup.has_on_gain,
        };
        has_part && !setup.never_leads
    }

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
    let mut allowance = lease + config.planned_stop_time();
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
