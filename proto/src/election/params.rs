//! Election parameters.

use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::auto_lease::{LeaseMemory, LeaseRange};

/// The configured part of a voter's priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StaticRank {
    /// Configured order, 1 is best.
    pub order: u16,
    pub gpu: bool,
    /// Whether the voter only votes and never leads.
    pub never_leads: bool,
}

/// Settings that keep leadership from moving too often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hysteresis {
    /// Whether a higher-priority voter preempts a healthy leader at all.
    pub failback: bool,
    /// How long a voter must outrank the leader, and the leader must have led, before a preemption.
    /// Default: 60 s.
    pub preempt_delay: Duration,
    /// The minimum interval between preemptions, doubled while leadership keeps changing soon after
    /// them. Default: 5 min.
    pub preempt_min_interval: Duration,
    /// How long a voter ranks last after stepping down. Default: 10 min.
    pub step_down_cooldown: Duration,
}

/// Election timings and voter priorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Params {
    /// The interval between heartbeats. A short automatic lease reduces it.
    pub heartbeat_interval: Duration,
    /// The range from which a leader chooses its lease duration; at least two heartbeat intervals.
    pub lease: LeaseRange,
    /// With a short memory, default TTLs do not follow the stalls that the lease adapts to.
    pub lease_memory: LeaseMemory,
    /// Whether even a leader without work requests the longest lease if it reaches other voters over
    /// Tailscale.
    pub long_lease_on_tailscale: bool,
    /// The longest lease that any leader may request. A forgotten promise is assumed to be at least
    /// this long.
    pub max_lease: Duration,
    /// The timeout for one election round.
    pub election_timeout: Duration,
    /// The maximum clock drift (rho), in parts per million. Must be below 1,000,000.
    pub clock_drift_ppm: u32,
    /// How long leader work may take to stop when the leader resigns; zero if there is no leader
    /// work.
    pub work_grace: Duration,
    /// Replaces `work_grace` in a planned transfer, during which the lease keeps being renewed.
    /// Ignored if shorter.
    pub planned_grace: Duration,
    /// Whether a shutdown gives leader work as long as a planned transfer does. Otherwise the process
    /// exits within a second.
    pub planned_shutdown: bool,
    pub hysteresis: Hysteresis,
    /// Whether every voter runs a health check, which a new process must pass before it counts as
    /// healthy.
    pub checks_health: bool,
    /// The configured priority of each voter.
    pub static_ranks: BTreeMap<NodeId, StaticRank>,
}

impl Params {
    /// Returns the election timeout, capped at the maximum lease.
    pub(super) fn round_timeout(&self) -> Duration {
        self.election_timeout.min(self.max_lease)
    }

    /// Returns the upper bound on the round-trip budget, which must leave a leader time for its
    /// heartbeats.
    pub(super) fn max_rtt_budget(&self) -> Duration {
        if self.lease.is_fixed() {
            self.heartbeat_interval / 2
        } else {
            self.lease.conservative(self.heartbeat_interval).min / 4
        }
    }
}
