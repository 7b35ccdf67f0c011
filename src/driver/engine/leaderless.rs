//! Logs why there is no leader, once that state has persisted.
//!
//! A normal failover is too short to be logged here. A node that is waiting for another machine or
//! for an operator would otherwise never say so.

use core::mem::{Discriminant, discriminant};
use core::time::Duration;
use ringrift_proto::election::{BootstrapStatus, Ineligible};
use ringrift_proto::node::status::VoteProblem;
use ringrift_proto::node::{RescueStatus, Status};
use ringrift_proto::time::Instant;
use ringrift_wire::{Eligibility, NodeId};
use tracing::{info, warn};

/// How long the cluster must be leaderless before the reason is logged, and the minimum interval
/// between reasons.
const LOG_DELAY: Duration = Duration::from_secs(10);

/// The initial delay while bootstrapping, when an operator is probably watching the log.
const BOOTSTRAP_LOG_DELAY: Duration = Duration::from_secs(1);

/// Rate-limits and deduplicates the log lines.
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    next_check_at: Option<Instant>,
    /// The last reason that was logged, and the facts behind it.
    logged: Option<(String, Situation)>,
}

/// The facts that a reason is derived from. The reason's text also has durations, which change
/// without being news.
#[derive(Debug, PartialEq, Eq)]
struct Situation {
    bootstrap: Option<BootstrapStatus>,
    rescue: Option<RescueStatus>,
    /// Each voter, whether it can vote, and whether it may lead.
    voters: Vec<(NodeId, bool, Option<VoteProblem>, Eligibility)>,
    ineligible: Option<Discriminant<Ineligible>>,
    store_problem: Option<String>,
    promised_to: Option<NodeId>,
    is_campaigning: bool,
}

impl Situation {
    fn of(status: &Status) -> Self {
        let voters = status.voters.iter().map(|voter| {
            (voter.id, status.can_vote(voter), voter.problem, voter.priority.eligibility)
        });
        Self {
            bootstrap: status.bootstrap.clone(),
            rescue: status.rescue.clone(),
            voters: voters.collect(),
            ineligible: status.election.ineligible.as_ref().map(discriminant),
            store_problem: status.election.store_problem.clone(),
            promised_to: status.promise.map(|promise| promise.to),
            is_campaigning: status.election.in_progress,
        }
    }
}

impl Leaderless {
    /// Returns the reason for the lack of a leader if it should be logged now.
    fn reason_to_log(&mut self, now: Instant, status: &Status) -> Option<String> {
        if status.leader_at(now).is_some() {
            *self = Self::default();
            return None;
        }

        let delay = if status.bootstrap.is_some() { BOOTSTRAP_LOG_DELAY } else { LOG_DELAY };
        if now < *self.next_check_at.get_or_insert(now + delay) {
            return None;
        }
        self.next_check_at = Some(now + LOG_DELAY);

        let reason = &status.no_leader_reason;
        let situation = Situation::of(status);
        if let Some((logged_reason, logged_situation)) = &self.logged
            && (logged_reason == reason || *logged_situation == situation)
        {
            return None;
        }

        self.logged = Some((reason.clone(), situation));
        Some(reason.clone())
    }

    /// Logs the reason if that is due.
    pub(super) fn log(&mut self, now: Instant, status: &Status) {
        if let Some(reason) = self.reason_to_log(now, status) {
            if status.bootstrap.is_some() {
                info!(reason, "cluster has not bootstrapped yet");
            } else {
                warn!(reason, "no leader");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures;

    #[test]
    fn each_persistent_reason_is_logged_once() {
        let mut status = fixtures::no_leader();
        let mut leaderless = Leaderless::default();
        let start = fixtures::NOW + Duration::from_secs(3_600);
        let mut logged = |seconds, reason: &str, lost: usize| {
            status.no_leader_reason = reason.to_owned();
            for (index, voter) in status.voters.iter_mut().enumerate() {
                voter.problem = (index == lost).then_some(VoteProblem::LostStore);
            }
            leaderless.reason_to_log(start + Duration::from_secs(seconds), &status).is_some()
        };
        assert!(!logged(0, "web1 has been lost for 49 s", 1));
        assert!(logged(10, "web1 has been lost for 59 s", 1));
        assert!(!logged(30, "web1 has been lost for 1 min", 1));
        assert!(logged(50, "web2 has been lost for 1 min", 2));
    }
}
