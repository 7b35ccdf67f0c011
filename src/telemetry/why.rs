//! Explains the election state to an operator: why there is no leader, why this node is not the
//! leader, and why no higher-priority voter takes over.
//!
//! The explanations are a pure function of the status and the current time, and influence no
//! decision.

use ringrift_client::api::Reasons;
use ringrift_proto::election::{LossCause, outranks_only_by_uptime};
use ringrift_proto::node::status::{Preemption, PreemptionBlock, VoterStatus};
use ringrift_proto::node::why_ineligible;
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, NodeId};

use super::view::View;

impl View<'_> {
    /// Returns the three explanations, with `None` for those that do not apply. Only the leader can
    /// explain preemption, because only it decides on it.
    #[must_use]
    pub fn why(&self) -> Reasons {
        Reasons {
            no_leader: self.leader.is_none().then(|| self.status.no_leader_reason.clone()),
            not_leading: (!self.is_leader).then(|| self.why_not_leading()),
            no_preemption: self.is_leader.then(|| self.why_no_preemption()),
        }
    }

    fn why_not_leading(&self) -> String {
        let Self { status, now, .. } = *self;
        if status.removed {
            return format!(
                "an operator removed {0} from the voters; `ringrift-p2p voters add {0}` adds it back",
                status.node
            );
        }
        if status.non_voting {
            return "this node is non-voting (`--non-voting`), and only voters can lead".to_owned();
        }
        let Some(local_voter) = status.voters.iter().find(|voter| voter.is_self) else {
            return "this node is not a voter, and only voters can lead; `ringrift-p2p voters` \
                    lists the voters and their standbys"
                .to_owned();
        };

        let id = local_voter.id;
        let store_problem = status.election.store_problem.as_deref();
        if let Some(why) = status.election.ineligible
            && let Some(reason) = why_ineligible(why, id.as_str(), now, store_problem)
        {
            return reason;
        }

        let Some(leader) = self.leader else {
            // `status --why` omits this answer, because it quotes the previous one.
            return format!("there is no leader: {}", status.no_leader_reason);
        };
        self.why_following(leader, local_voter)
    }

    /// Explains why an eligible voter does not take over from `leader`.
    fn why_following(&self, leader: NodeId, local_voter: &VoterStatus) -> String {
        let Self { status, now, .. } = *self;
        let id = local_voter.id;
        let leader_clause = format!("{leader} is the leader in term {}", self.term());
        if self.lost_leader().is_some() {
            return format!(
                "{leader_clause}, but is not responding; no other voter can take over until its lease has expired"
            );
        }

        if let Some(next) = status.election.next_leader
            && next.id == id
        {
            let when = match next.at {
                Some(at) if now < at => format!("takes over in {}", format_duration(now.until(at))),
                _ => "is about to take over".to_owned(),
            };
            if self.voter(leader).is_some_and(|voter| voter.rank < local_voter.rank) {
                return format!("{leader_clause}; {id} ranks lower for now, but {when}");
            }
            return format!("{leader_clause}; {id} has a higher priority and {when}");
        }
        if let Some(until) = status.election.blocked_until
            && now < until
        {
            let left = format_duration(now.until(until));
            let cause = self.cooldown_cause().map(|cause| format!(" because {cause}"));
            return format!(
                "{leader_clause}; {id} ranks last for another {left}. It stepped down{}",
                cause.unwrap_or_default()
            );
        }

        let leader_voter = self.voter(leader);
        // Such a leader hands over regardless of `election.failback`.
        let handover_cause = match leader_voter.map(|voter| voter.priority.eligibility) {
            Some(Eligibility::Drained) => Some("drained"),
            Some(Eligibility::Unhealthy) if is_healthy(local_voter) => Some("unhealthy"),
            _ => None,
        };
        if let Some(cause) = handover_cause {
            return format!(
                "{leader_clause}; it is {cause}, and transfers leadership as soon as another voter is ready"
            );
        }

        match leader_voter.filter(|voter| voter.rank < local_voter.rank) {
            Some(leader_voter) => format!(
                "{leader_clause} and has a higher priority: rank {} of {}, while {id} has rank {} ({})",
                leader_voter.rank,
                status.voters.len(),
                local_voter.rank,
                explain_rank(leader_voter, local_voter)
            ),
            None if !is_healthy(local_voter) => format!(
                "{leader_clause}; {id} is unhealthy, and takes over only if the leader fails and no healthy voter can lead"
            ),
            None if !status.election.failback => format!(
                "{leader_clause}; {id} has a higher priority, but `election.failback` is off. To move \
                 leadership: `ringrift-p2p transfer --to {id}`"
            ),
            None if self.is_ahead_only_by_uptime(local_voter, leader) => format!(
                "{leader_clause}; {id} ranks higher only because {leader} started less than ten minutes \
                 ago, and does not take over for that"
            ),
            None => format!(
                "{leader_clause}; {id} has a higher priority, and {leader} decides when it takes over. \
                 `ringrift-p2p transfer --to {id}` transfers leadership now"
            ),
        }
    }

    fn is_ahead_only_by_uptime(&self, voter: &VoterStatus, leader: NodeId) -> bool {
        self.voter(leader).is_some_and(|leader| {
            outranks_only_by_uptime((voter.id, voter.priority), (leader.id, leader.priority))
        })
    }

    /// Returns the cause of the step-down for which this voter ranks last.
    fn cooldown_cause(&self) -> Option<&'static str> {
        for past in &self.status.election.history {
            if past.winner != Some(self.status.node) {
                continue;
            }
            let Some((_, reason)) = past.ended else { continue };
            for cause in LossCause::ALL {
                if cause.as_str() == reason.code && cause.consequences().ranks_last {
                    return Some(reason.text);
                }
            }
        }
        None
    }

    fn why_no_preemption(&self) -> String {
        let Self { status, now, .. } = *self;
        if status.drained {
            return format!(
                "{} is drained, but remains the leader until another voter is ready",
                status.node
            );
        }
        if !status.election.store_works {
            return format!(
                "the vote store of {} is failing, but it remains the leader until another voter is ready",
                status.node
            );
        }

        if self.voter(status.node).is_some_and(|voter| !is_healthy(voter)) {
            let has_successor =
                status.voters.iter().any(|voter| self.may_lead(voter.id) && is_healthy(voter));
            let outlook = if has_successor {
                "and transfers leadership as soon as a healthy voter is ready"
            } else {
                "but remains the leader because no reachable voter is both healthy and eligible to lead"
            };
            return format!("{} is unhealthy, {outlook}", status.node);
        }

        if !status.election.failback {
            return "`election.failback` is off, so a healthy leader is never preempted".to_owned();
        }
        let Some(Preemption { candidate, blocked_by, until }) = status.election.preemption else {
            let leader = status.node;
            if status.voters.iter().any(|voter| self.is_ahead_only_by_uptime(voter, leader)) {
                return format!(
                    "{leader} started less than ten minutes ago, but no voter takes over merely \
                     because it has been up longer"
                );
            }
            return format!("no reachable voter has a higher priority than {leader}");
        };

        let obstacle = self.describe_obstacle(candidate, blocked_by);
        let outlook = match until {
            Some(until) if now < until => {
                format!("; it takes over in {}", format_duration(now.until(until)))
            }
            _ => String::new(),
        };
        format!("{candidate} has a higher priority, {obstacle}{outlook}")
    }

    /// Describes what keeps `candidate` from preempting this leader, as a clause.
    fn describe_obstacle(&self, candidate: NodeId, blocked_by: PreemptionBlock) -> String {
        match blocked_by {
            PreemptionBlock::Unreachable => "but is not responding".to_owned(),
            PreemptionBlock::Heartbeats(missing) => {
                format!("but must first acknowledge {missing} more consecutive heartbeats")
            }
            PreemptionBlock::DelayNotElapsed => {
                "but has not had it for long enough (election.preempt_delay)".to_owned()
            }
            PreemptionBlock::LeaderTooNew => format!(
                "but {} has not been the leader for long enough (election.preempt_delay)",
                self.status.node
            ),
            PreemptionBlock::RateLimited => {
                "but the last preemption was too recent (election.preempt_min_interval, extended \
                 when preemptions do not last)"
                    .to_owned()
            }
            PreemptionBlock::NotReady => {
                let last_response = self.voter(candidate).and_then(|voter| voter.last_response);
                let why = last_response
                    .and_then(|(_, response)| response.reason())
                    .map_or("no response", |why| why.code);
                format!("but was not ready when it was offered leadership ({why})")
            }
            PreemptionBlock::Unsettled => {
                "but started or stepped down less than ten minutes ago".to_owned()
            }
            PreemptionBlock::InProgress => "and the leadership transfer is in progress".to_owned(),
        }
    }
}

fn is_healthy(voter: &VoterStatus) -> bool {
    voter.priority.eligibility != Eligibility::Unhealthy
}

/// Explains why `lower` ranks below `higher`, by the first criterion of the ranking that differs.
fn explain_rank(higher: &VoterStatus, lower: &VoterStatus) -> String {
    let higher_priority = higher.priority;
    let lower_priority = lower.priority;

    if higher_priority.eligibility.is_excluded() != lower_priority.eligibility.is_excluded() {
        match lower_priority.eligibility {
            Eligibility::Drained => "it is drained",
            Eligibility::NeverLeads => "it is configured never to lead",
            _ => "its leader work failed recently",
        }
        .to_owned()
    } else if higher_priority.ranks_last != lower_priority.ranks_last {
        "it temporarily ranks last after a failed election or a step-down".to_owned()
    } else if is_healthy(higher) != is_healthy(lower) {
        "it is unhealthy; `ringrift-p2p status` on it shows why".to_owned()
    } else if higher_priority.instability != lower_priority.instability {
        "it recently crashed, lost a lease or failed as leader, or started less than ten minutes ago".to_owned()
    } else if higher_priority.centrality != lower_priority.centrality {
        "its connectivity to the other voters is worse".to_owned()
    } else if higher_priority.lacks_gpu != lower_priority.lacks_gpu {
        "it has no GPU configured".to_owned()
    } else if higher_priority.order != lower_priority.order {
        format!("configured order {} versus {}", higher_priority.order, lower_priority.order)
    } else {
        "they rank equally, so the earlier name wins".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{self, NOW, VOTERS, id};
    use super::*;
    use ringrift_proto::node::Status;
    use ringrift_wire::Priority;

    fn priority<'a>(status: &'a mut Status, name: &str) -> &'a mut Priority {
        &mut status.voters.iter_mut().find(|voter| voter.id == id(name)).unwrap().priority
    }

    fn not_leading(edit: impl FnOnce(&mut Status)) -> String {
        let mut status = fixtures::follower();
        status.election.ineligible = None;
        edit(&mut status);
        View::new(&status, NOW).why().not_leading.unwrap()
    }

    #[test]
    fn follower_names_the_condition_of_the_leader() {
        let suspected = not_leading(|status| status.leader_suspected = true);
        assert!(suspected.contains("is not responding"), "{suspected}");
        for (eligibility, expected) in
            [(Eligibility::Drained, "it is drained"), (Eligibility::Unhealthy, "it is unhealthy")]
        {
            let why = not_leading(|status| priority(status, VOTERS[0]).eligibility = eligibility);
            assert!(why.contains(expected) && why.contains("transfers leadership"), "{why}");
        }
    }

    #[test]
    fn longer_uptime_promises_no_takeover() {
        let warm_up_leader = |status: &mut Status| {
            status.election.failback = true;
            status.election.preemption = None;
            for voter in &mut status.voters {
                let is_leader = voter.id == id(VOTERS[0]);
                voter.priority.instability = u8::from(is_leader);
                voter.priority.lacks_gpu = u8::from(!is_leader);
                voter.rank = if is_leader { 5 } else { 1 };
            }
        };
        let why = not_leading(warm_up_leader);
        assert!(why.contains("does not take over"), "{why}");

        let mut status = fixtures::leader();
        warm_up_leader(&mut status);
        let why = View::new(&status, NOW).why().no_preemption.unwrap();
        assert!(why.contains("up longer"), "{why}");
    }

    #[test]
    fn rank_is_explained_by_the_deciding_criterion() {
        let why = not_leading(|status| {
            let own = priority(status, VOTERS[4]);
            (own.eligibility, own.ranks_last) = (Eligibility::Unhealthy, true);
        });
        assert!(why.contains("temporarily ranks last"), "{why}");
        let why = not_leading(|status| *priority(status, VOTERS[4]) = *priority(status, VOTERS[0]));
        assert!(why.contains("the earlier name wins"), "{why}");
    }
}
