//! Voter priority and eligibility.
//!
//! [`rank`] orders voters by priority, and [`Ineligible`] lists the reasons why a voter may not
//! lead. Elections, transfers, `/status` and operator commands all use these definitions. A
//! "better" voter is one with a lower rank.

use core::time::Duration;
use ringrift_wire::{Eligibility, NodeId, Priority};
use std::collections::VecDeque;

use super::retry::Backoff;
use super::{LossCause, Params};
use crate::latest::push_bounded;
use crate::time::Instant;

/// How long a lost lease or an unclean restart counts against a voter.
const LOSS_WINDOW: Duration = Duration::from_secs(3_600);
/// How many such losses are remembered.
const MAX_LOSSES: usize = 16;
/// Upper bound on how long a voter is ineligible after its leader work fails.
const MAX_WORK_BACKOFF: Duration = Duration::from_secs(30);
/// What probation adds to the instability bucket. Losses and warming up add less.
const PROBATION_PENALTY: u8 = 6;

/// Returns a sort key for a voter. Lower is better, and earlier fields take precedence.
#[must_use]
pub fn rank(priority: Priority, id: NodeId) -> impl Ord + Copy {
    let Priority { eligibility, ranks_last, instability, centrality, lacks_gpu, order } = priority;
    (
        eligibility.is_excluded(),
        ranks_last,
        eligibility == Eligibility::Unhealthy,
        instability,
        centrality,
        lacks_gpu,
        order,
        id,
    )
}

/// Returns whether `voter` outranks `other` only because `other` is still warming up.
#[must_use]
pub fn outranks_only_by_uptime(voter: (NodeId, Priority), other: (NodeId, Priority)) -> bool {
    let rank_now = |(id, priority)| rank(priority, id);
    let rank_later = |(id, priority)| rank(warmed_up(priority), id);
    rank_now(voter) < rank_now(other) && rank_later(other) < rank_later(voter)
}

/// Returns `priority` as it will be once the voter has warmed up.
const fn warmed_up(priority: Priority) -> Priority {
    // The lowest bit marks a recently started voter.
    Priority { instability: priority.instability & !1, ..priority }
}

/// Returns `priority` as it will be once the voter has warmed up and no longer ranks last.
pub(super) const fn settled(priority: Priority) -> Priority {
    Priority { ranks_last: false, ..warmed_up(priority) }
}

pub(super) const fn is_on_probation(priority: Priority) -> bool {
    priority.instability >= PROBATION_PENALTY
}

/// Why a voter may not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ineligible {
    Observer,
    /// The process is shutting down.
    Stopping,
    /// An operator has drained the voter.
    Drained,
    /// The voter is configured never to lead.
    NeverLeads,
    /// Leader work recently failed on this voter.
    WorkFailed {
        /// When the voter becomes eligible again.
        until: Instant,
    },
    /// The voter's vote store is failing.
    StoreFailed,
    /// The voter restarted and lost track of its promise.
    Abstaining {
        /// When any forgotten promise will have expired.
        until: Instant,
    },
    /// The voter has not recently reached a quorum.
    NoQuorum,
}

impl Ineligible {
    /// Returns whether the voter may still run a pre-vote. Pre-votes bind nobody, and their results
    /// are then ready when the condition clears.
    pub(super) const fn may_campaign(self) -> bool {
        matches!(self, Self::StoreFailed | Self::Abstaining { .. } | Self::NoQuorum)
    }
}

/// The dynamic inputs to this voter's priority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnRank {
    /// How well the other voters reach this one; 0 is best.
    pub(super) centrality: u8,
    /// The times of lost leases and unclean restarts.
    losses: VecDeque<Instant>,
    /// The voter ranks last until this time because its election round had no winner.
    pub(super) deprioritized_until: Instant,
    /// The voter ranks last until this time because it stepped down.
    step_down_cooldown_until: Instant,
    /// The same if its work or its health was the cause. `work restart` ends only this cooldown.
    failure_cooldown_until: Instant,
    /// Keeps the voter ineligible for a while after its leader work fails.
    work: Backoff,
    /// Set if its health check is failing or has not passed yet, or if leader work could not run
    /// here.
    pub(super) is_unhealthy: bool,
    /// Set if it is healthy again after a recent failure as leader.
    is_on_probation: bool,
}

impl OwnRank {
    pub(super) fn new(params: &Params) -> Self {
        let work = work_backoff(params, Instant::ZERO);
        Self { work, is_unhealthy: params.checks_health, ..Self::default() }
    }

    pub(super) const fn set_probation(&mut self, is_on_probation: bool) {
        self.is_on_probation = is_on_probation;
        if is_on_probation {
            // The cooldown that began with the failure would rank it below unhealthy voters.
            self.step_down_cooldown_until = Instant::ZERO;
            self.failure_cooldown_until = Instant::ZERO;
        }
    }

    /// Ranks this voter last after it has given up leadership.
    pub(super) const fn start_cooldown(&mut self, cause: LossCause, until: Instant) {
        match cause {
            LossCause::WorkFailed | LossCause::Unhealthy => self.failure_cooldown_until = until,
            _ => self.step_down_cooldown_until = until,
        }
    }

    pub(super) fn cooldown_until(&self) -> Instant {
        self.step_down_cooldown_until.max(self.failure_cooldown_until)
    }

    /// Returns the instability bucket of a voter that has warmed up, which is always even.
    ///
    /// Probation is advertised as instability, so that the ranking needs no separate field.
    pub(super) fn instability(&self, now: Instant) -> u8 {
        let loss_penalty = match self.recent_losses(now) {
            0 => 0,
            1 | 2 => 2,
            _ => 4,
        };
        if self.is_on_probation { loss_penalty + PROBATION_PENALTY } else { loss_penalty }
    }

    pub(super) fn record_lost_lease(&mut self, now: Instant) {
        push_bounded(&mut self.losses, MAX_LOSSES, now);
    }

    /// Records how leader work ended. Each consecutive failure doubles the time for which this
    /// voter is ineligible, so that leadership does not cycle rapidly when the work fails
    /// everywhere.
    pub(super) fn record_work_result(&mut self, now: Instant, params: &Params, failed: bool) {
        if failed {
            self.work.record_attempt(now);
        } else {
            self.work = work_backoff(params, self.work.next_at());
        }
    }

    pub(super) const fn work_failed_until(&self) -> Instant {
        self.work.next_at()
    }

    /// Clears the step-down cooldown and the work backoff, when an operator resumes the voter.
    pub(super) fn clear_penalties(&mut self, params: &Params) {
        self.step_down_cooldown_until = Instant::ZERO;
        self.clear_work_penalties(params);
    }

    pub(super) fn clear_work_penalties(&mut self, params: &Params) {
        self.failure_cooldown_until = Instant::ZERO;
        self.work = work_backoff(params, Instant::ZERO);
    }

    /// Records unclean restarts, given as Unix times in seconds. Zeros are ignored.
    pub(super) fn record_unclean_starts(&mut self, now: Instant, unix_now: u64, starts: &[u64]) {
        for &start in starts.iter().filter(|&&start| start > 0).take(MAX_LOSSES) {
            let ago = Duration::from_secs(unix_now.saturating_sub(start));
            if ago < LOSS_WINDOW {
                self.losses.push_front(now - ago);
            }
        }
        self.losses.truncate(MAX_LOSSES);
    }

    /// Returns how many lost leases and unclean restarts still count against this voter.
    pub(super) fn recent_losses(&self, now: Instant) -> usize {
        self.losses.iter().filter(|&&at| now.since(at) < LOSS_WINDOW).count()
    }
}

fn work_backoff(params: &Params, next_at: Instant) -> Backoff {
    let first_delay = params.round_timeout();
    Backoff::new(next_at, first_delay, MAX_WORK_BACKOFF.max(first_delay))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A healthy voter that cannot win must rank last, or it would keep the others from
    /// campaigning.
    #[test]
    fn deprioritized_voter_ranks_below_unhealthy_voter() {
        let healthy = Priority {
            eligibility: Eligibility::Eligible,
            ranks_last: false,
            instability: 0,
            centrality: 0,
            lacks_gpu: 0,
            order: 0,
        };
        let unhealthy = Priority { eligibility: Eligibility::Unhealthy, ..healthy };
        let [a, b] = ["a", "b"].map(|name| name.parse::<NodeId>().unwrap());
        assert!(rank(healthy, b) < rank(unhealthy, a));
        assert!(rank(unhealthy, b) < rank(Priority { ranks_last: true, ..healthy }, a));
        let drained = Priority { eligibility: Eligibility::Drained, ..healthy };
        assert!(rank(unhealthy, b) < rank(drained, a));
    }
}
