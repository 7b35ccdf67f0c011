//! Follows the failures of leader work from one leader to the next.
//!
//! Each leader counts only its own runs, and hands over after the third failure. A program that fails
//! everywhere would therefore look served until every voter had been tried.

use core::time::Duration;
use ringrift_client::api::summary::{RecentFailures, WorkState};
use ringrift_proto::locks::{CRASH_WINDOW, recovery_time};
use ringrift_proto::time::Instant;
use ringrift_wire::{Eligibility, NodeId};

use crate::driver::summary::compile::seconds;
use crate::state::summary::duration;
use crate::telemetry::View;
use crate::telemetry::work::{CRASH_LOOP_THRESHOLD, CommandExits, STABLE_AFTER, WorkStatus};

/// How long after an election the previous leader's health explains why it has left.
const PREDECESSOR_WINDOW: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct FailureTracker {
    recent: RecentFailures,
    /// The latest leader other than this node, and when it was last seen to lead.
    predecessor: Option<(NodeId, Instant)>,
    /// Whether this leader has taken over from an unhealthy one.
    has_relieved: bool,
    /// The latest exit that has been counted.
    exited_at: Option<Instant>,
    /// How long this leader has served without interruption.
    served_for: Duration,
}

impl FailureTracker {
    /// Notes who leads while this node does not.
    pub(super) fn follow(&mut self, view: View<'_>) {
        self.served_for = Duration::ZERO;
        if let Some(leader) = view.leader
            && leader != view.status.node
        {
            self.predecessor = Some((leader, view.now));
            self.has_relieved = false;
        }
    }

    /// Copies the leader's account, which has this `age`.
    pub(super) fn adopt(&mut self, recent: &RecentFailures, age: Duration) {
        self.recent.clone_from(recent);
        self.advance(age);
    }

    /// Adds what this leader has observed.
    pub(super) fn lead(
        &mut self,
        view: View<'_>,
        work: &WorkStatus,
        state: WorkState,
        elapsed: Duration,
    ) {
        self.advance(elapsed);
        self.judge_predecessor(view);

        if work.command.is_none() && state != WorkState::Missing {
            self.recent.streak = None;
        } else if work.is_ready {
            self.count_exit(view.status.node, &work.exits);
            self.end_streak_after(work.exits.run_time(view.now));
        }

        let is_served = matches!(state, WorkState::Idle | WorkState::Serving);
        if self.recent.streak.is_some() || state == WorkState::Unhealthy {
            self.served_for = Duration::ZERO;
        } else if is_served {
            self.served_for += elapsed;
        }
        if self.served_for >= CRASH_WINDOW {
            self.recent.tried.clear();
        }
    }

    pub(super) fn summarize(&self) -> RecentFailures {
        let mut recent = self.recent.clone();
        if let Some(streak) = &mut recent.streak {
            streak.seconds = seconds(duration(streak.seconds));
        }
        recent
    }

    /// Returns the time since the first failure, if a failover has not cured the program.
    pub(super) fn outage(&self) -> Option<Duration> {
        let streak = self.recent.streak.as_ref()?;
        streak.has_spread.then(|| duration(streak.seconds))
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.recent.streak.as_ref().is_some_and(|streak| streak.is_crash_loop)
    }

    pub(super) const fn has_relieved(&self) -> bool {
        self.has_relieved
    }

    pub(super) fn tried(&self) -> Vec<NodeId> {
        self.recent.tried.iter().filter_map(|name| name.parse().ok()).collect()
    }

    fn advance(&mut self, elapsed: Duration) {
        if let Some(streak) = &mut self.recent.streak {
            streak.seconds += elapsed.as_secs_f64();
        }
    }

    /// Records the failure of the previous leader, if it is now unhealthy. Its summary cannot tell,
    /// because it hands over within milliseconds of the failure.
    fn judge_predecessor(&mut self, view: View<'_>) {
        self.predecessor.take_if(|(_, led_at)| view.now.since(*led_at) > PREDECESSOR_WINDOW);
        let Some((id, _)) = self.predecessor else { return };
        if view.voter(id).is_none_or(|voter| voter.priority.eligibility != Eligibility::Unhealthy) {
            return;
        }

        self.predecessor = None;
        self.has_relieved = true;
        self.recent.tried.retain(|name| name != id.as_str());
        self.recent.tried.push(id.to_string());

        // After one failure long ago, it has left for another reason, such as a lost carrier.
        if let Some(streak) = &mut self.recent.streak
            && streak.node == id.as_str()
            && (streak.is_repeated || duration(streak.seconds) < STABLE_AFTER)
        {
            streak.is_crash_loop = true;
        }
    }

    fn count_exit(&mut self, node: NodeId, exits: &CommandExits) {
        let Some(exit) = exits.last else { return };
        if exits.crashes() == 0 {
            // The run was no failure, or an operator has run `resume`.
            self.recent.streak = None;
            return;
        }
        if self.exited_at.replace(exit.at) == Some(exit.at) {
            return;
        }

        self.end_streak_after(exit.run_time);
        // Only a crash loop carries over to another leader.
        self.recent.streak.take_if(|streak| !streak.is_crash_loop && streak.node != node.as_str());

        let streak = self.recent.streak.get_or_insert_default();
        streak.has_spread |= streak.is_crash_loop && streak.node != node.as_str();
        streak.is_repeated |= exits.crashes() > 1;
        streak.is_crash_loop |= exits.crashes() >= CRASH_LOOP_THRESHOLD;
        streak.node = node.to_string();
        streak.recovery_seconds = seconds(recovery_time(exit.run_time, STABLE_AFTER));
    }

    /// Ends the streak if a run of this length is a recovery, by the rules of [`CommandExits`].
    fn end_streak_after(&mut self, run_time: Duration) {
        let Some(streak) = &self.recent.streak else { return };
        let needed =
            if streak.is_crash_loop { duration(streak.recovery_seconds) } else { CRASH_WINDOW };
        if run_time >= needed {
            self.recent.streak = None;
        }
    }
}
