//! Reports a missing, lost or disputed leader, and the stalls that keep deposing it.

use core::time::Duration;
use ringrift_client::api::summary::StallReport;
use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_proto::locks::ADDRESS_MARGIN;
use ringrift_proto::membership::Health;
use ringrift_proto::node::status::VoteProblem;
use ringrift_proto::node::{RescueStatus, format_list};
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, LockName, NodeId};
use std::collections::BTreeMap;

use super::advice::{rescue_remedy, sentence, unreachable_remedy};
use super::{Kind, PERSISTENCE_THRESHOLD, Problems};
use crate::state::summary::stall_report;

/// Fewer stalls than this may well have been one-off events.
const MIN_STALLS: usize = 3;

/// The number of services that are named.
const MAX_SERVICES: usize = 3;

/// A shorter outage is most likely a reboot, for which a rescue is the wrong remedy.
const RESCUE_ADVICE_DELAY: Duration = Duration::from_secs(30);

impl Problems<'_> {
    pub(super) fn check_leadership(&mut self) {
        let view = self.view;
        let status = view.status;
        if let Some(bootstrap) = &status.bootstrap {
            let unresponsive = self.without_unreadable(bootstrap.unresponsive.clone());
            let fix = if unresponsive.is_empty() {
                None
            } else if view.voter(status.node).is_some() {
                // The first voters of a new cluster have to wait for the others.
                Some(unreachable_remedy(self.context, &unresponsive))
            } else {
                Some(
                    self.key_hint(&unresponsive) + &unreachable_remedy(self.context, &unresponsive),
                )
            };
            self.add(Kind::NoLeader, sentence(self.context, &status.no_leader_reason), fix);
        } else if !view.quorum_ok {
            self.report_no_quorum();
        } else if view.leader.is_none() && self.context.info.shadow.is_none() {
            // Shadows never lead, so a cluster of them has no leader.
            self.add(
                Kind::NoLeader,
                format!("There is no leader: {}", status.no_leader_reason),
                None,
            );
        }

        // Without a quorum, `report_no_quorum` already covers the missing leader.
        if view.quorum_ok {
            self.check_lost_leader();
        }
        self.check_reported_leaders();
        self.check_orchestrator_leaders();
    }

    fn report_no_quorum(&mut self) {
        let view = self.view;
        let missing = self.unreachable_voters();
        let needed = view.status.quorum.saturating_sub(view.voters_alive);
        let restore_hint = match needed {
            _ if needed >= missing.len() => String::new(),
            1 => ". Restoring one of them is enough".to_owned(),
            _ => format!(". Restoring {needed} of them is enough"),
        };

        let is_isolated = view.peers.total() > 0 && view.peers.reachable() == 0;
        let is_offline = is_isolated && self.context.info.tailscale.load().outage.is_some();
        let is_rescuing = matches!(view.status.rescue, Some(RescueStatus::InProgress(_)));
        let fix =
            if is_offline || is_rescuing || self.without_unreadable(missing.clone()).is_empty() {
                None
            } else if is_isolated {
                Some(
                    "This node cannot reach any other, so check this machine's network: `ip \
                     -brief address`, `ringrift-p2p check --net`"
                        .to_owned(),
                )
            } else {
                Some(unreachable_remedy(self.context, &missing) + &restore_hint)
            };
        let fix = fix.map(|fix| self.key_hint(&missing) + &fix + &self.rescue_hint());
        self.add(Kind::NoQuorum, sentence(self.context, &view.status.no_leader_reason), fix);
    }

    /// Returns the rescue as a last resort to append, unless the report of lost vote stores has it.
    fn rescue_hint(&self) -> String {
        let view = self.view;
        let leaderless_since = view.status.election.leaderless_since;
        let is_lasting =
            leaderless_since.is_some_and(|since| view.now.since(since) >= RESCUE_ADVICE_DELAY);
        let lost_stores = self.voters_where(|voter| voter.problem == Some(VoteProblem::LostStore));
        if is_lasting
            && lost_stores.is_empty()
            && !self.context.info.installation.is_demo
            && let Some(remedy) = rescue_remedy(self.context)
        {
            return format!(". {remedy}");
        }
        String::new()
    }

    /// Returns a sentence to put first if the `missing` voters may merely be unable to decrypt this
    /// node's gossip. There is no `other_key` then if they send nothing to it, as to an unknown
    /// worker, or if it has their key but does not encrypt with it.
    fn key_hint(&self, missing: &[NodeId]) -> String {
        let status = self.view.status;
        let has_key = !self.context.info.keys.load().public.keys.is_empty();
        // A voter that has really failed was heard once, and has been silent since.
        let may_be_running = |id: &NodeId| {
            let Some(member) = status.member(*id) else { return true };
            member.last_heard.is_none_or(|at| member.health == Health::Dead && at > member.since)
        };
        if !has_key || !missing.iter().any(may_be_running) {
            return String::new();
        }

        format!(
            "If those voters are running, this node's gossip key may have been revoked. To compare \
             the keys: `ringrift-p2p check --net --node {}`. ",
            status.node
        )
    }

    fn check_lost_leader(&mut self) {
        let view = self.view;
        let Some(lost_leader) = view.lost_leader() else { return };
        let id = lost_leader.id;

        // An observer is not told of a resignation, but does learn that the leader's work failed.
        let has_resigned = view
            .voter(id)
            .is_some_and(|voter| voter.priority.eligibility == Eligibility::WorkFailed);
        if has_resigned {
            let text = format!(
                "The leader, {id}, has resigned because its work failed, and this node has not heard of a successor yet"
            );
            self.add(Kind::LeaderLost, text, None);
            return;
        }

        let silence = format_duration(view.now.since(lost_leader.heard_at));
        let lease_left = format_duration(view.now.until(lost_leader.valid_until()));
        let outlook = match self.context.successors(id) {
            Ok(successors) => format!("{} will take over within {lease_left}", successors[0]),
            Err(obstacle) => obstacle.to_owned(),
        };
        let text = format!("The leader, {id}, has not responded for {silence}; {outlook}");
        self.add(Kind::LeaderLost, text, unreachable_remedy(self.context, &[id]));
    }

    fn check_reported_leaders(&mut self) {
        let view = self.view;
        // A leader change takes a moment to reach every voter.
        if let Some(election) = view.status.election.history.first()
            && view.now.since(election.started_at + election.took) < PERSISTENCE_THRESHOLD
        {
            return;
        }

        let reported_leaders = view.leaders_reported();
        if reported_leaders.len() > 1 {
            let leaders: Vec<&str> = reported_leaders.iter().map(NodeId::as_str).collect();
            let text = format!("Voters report different leaders: {}", leaders.join(", "));
            self.add(Kind::LeadersDiffer, text, None);
        }
    }

    /// Reports a split brain in the Python cluster that this node shadows.
    fn check_orchestrator_leaders(&mut self) {
        let Some(shadow) = &self.context.info.shadow else { return };
        let shadow = shadow.load_full();
        if shadow.leaders.len() <= 1 {
            return;
        }

        let text = format!(
            "The Python cluster that this node shadows has {} leaders: {}",
            shadow.leaders.len(),
            format_list(&shadow.leaders)
        );
        let fix =
            "Each of them is assigning work. Restart p2p_orchestrator.py on all but one of them";
        self.add(Kind::OldLeaders, text, fix.to_owned());
    }

    pub(super) fn check_stalls(&mut self) {
        let lengths = self.stall_lengths();
        let info = self.context.info;
        let has_work = info.work.load().configured;
        let (memory, _) = info.config.lease_memory(has_work);
        let can_remember = memory == LeaseMemory::Short && !info.config.election.lease.is_fixed();

        let frequent = lengths.into_iter().filter(|(_, lengths)| lengths.len() >= MIN_STALLS);
        for (lock, lengths) in frequent.take(1 + MAX_SERVICES) {
            let longest = lengths.iter().copied().max().unwrap_or_default();
            let (effect, fix) = match lock {
                Some(lock) => {
                    (format!("interrupted the address of {lock}"), ttl_advice(lock, longest))
                }
                None => {
                    ("deposed the leader".to_owned(), lease_advice(longest, can_remember, has_work))
                }
            };

            let count = lengths.len();
            let longest = format_duration(longest);
            let text = format!(
                "Stalls or outages of up to {longest} have {effect} {count} times in the last three days"
            );
            self.add(Kind::Stalls, text, fix);
        }
    }

    /// Groups the stalls of this node and the other voters by the service that they interrupted.
    /// Those that deposed the leader are under `None`.
    fn stall_lengths(&self) -> BTreeMap<Option<LockName>, Vec<Duration>> {
        let status = self.view.status;
        let own: Vec<StallReport> = status.stalls.iter().map(stall_report).collect();
        let mut stalls: Vec<&StallReport> = own.iter().collect();
        if let Some((summary, _)) = self.summary {
            for (id, voter) in &summary.voters {
                if id != status.node.as_str() {
                    stalls.extend(&voter.faults.stalls);
                }
            }
        }

        let mut lengths: BTreeMap<Option<LockName>, Vec<Duration>> = BTreeMap::new();
        for stall in stalls {
            if let Ok(lock) = stall.lock.as_deref().map(str::parse).transpose() {
                lengths
                    .entry(lock)
                    .or_default()
                    .push(Duration::from_millis(stall.length_ms.into()));
            }
        }
        lengths
    }
}

fn ttl_advice(lock: LockName, longest: Duration) -> String {
    let ttl = (longest * 5 / 4 + ADDRESS_MARGIN).as_secs() + 1;
    format!(
        "To ride them out, add `--ttl {ttl}s` to the lock command of {lock} on every machine. A lost machine \
         then keeps the address for {ttl} s, and longer if it was the leader"
    )
}

/// `can_remember` is whether a long memory would lengthen the lease.
fn lease_advice(longest: Duration, can_remember: bool, has_work: bool) -> String {
    let (setting, cost) = if can_remember && longest <= Duration::from_secs(9) {
        let cost = "After a stall, replacing a lost leader then takes up to 10 s, and a virtual \
            IP up to 24 s, for 10 to 20 days";
        ("`election.lease_memory: long` on every voter".to_owned(), cost.to_owned())
    } else {
        // A fixed lease spans five heartbeats, of which one may just have been due.
        let lease = (longest * 3 / 2).as_secs() + 1;
        let mut cost = format!(
            "Replacing a lost leader then takes {lease} s, and default TTLs grow to outlast that"
        );
        if has_work {
            cost += ". With a fixed lease, a step-down gives the leader's work only `hooks.grace` \
                to stop, by default a quarter of the lease";
        }
        (format!("`election.lease: {lease}s` on every voter, without a `heartbeat_interval`"), cost)
    };
    format!("To ride them out, set {setting}, and restart the voters one at a time. {cost}")
}

#[cfg(test)]
mod tests {
    use ringrift_client::api::GossipKeys;
    use std::sync::Arc;

    use super::*;
    use crate::diagnosis::problems;
    use crate::diagnosis::tests::texts;
    use crate::http::fixtures::{context, info};
    use crate::state::ActiveKeys;
    use crate::telemetry::fixtures::{self, NOW};

    #[test]
    fn key_is_suspected_unless_the_voters_have_fallen_silent() {
        let info = info();
        let public = GossipKeys { keys: vec!["0badcafe".to_owned()], ..GossipKeys::default() };
        info.keys.store(Arc::new(ActiveKeys { public, ..ActiveKeys::default() }));

        let died_at = NOW - Duration::from_secs(20);
        let before = died_at - Duration::from_secs(5);
        for (last_heard, is_suspected) in [(None, true), (Some(NOW), true), (Some(before), false)] {
            let mut status = fixtures::follower();
            status.follows = None;
            for member in &mut status.members {
                member.health = Health::Dead;
                member.since = died_at;
                member.last_heard = last_heard;
            }

            let problems = problems(&context(&status, &info));
            let fix = problems[0].fix.as_ref().unwrap();
            assert_eq!(fix.contains("gossip key"), is_suspected, "{fix}");
        }
    }

    #[test]
    fn takeover_is_promised_only_if_a_voter_may_lead() {
        let mut status = fixtures::connected(fixtures::follower());
        let leader = status.leader_at(NOW).unwrap();
        status.leader_suspected = true;
        assert!(texts(&status, "leader_lost", leader)[0].contains("will take over"));

        for voter in &mut status.voters {
            voter.priority.eligibility = Eligibility::Drained;
        }
        assert!(!texts(&status, "leader_lost", leader)[0].contains("will take over"));
    }

    #[test]
    fn advice_outlasts_the_longest_stall() {
        let seconds = Duration::from_secs;
        assert!(ttl_advice(LockName::ANY, seconds(6)).contains("`--ttl 9s`"));
        assert!(lease_advice(seconds(6), true, false).contains("`election.lease_memory: long`"));
        assert!(lease_advice(seconds(6), false, false).contains("`election.lease: 10s`"));
        assert!(lease_advice(seconds(10), true, false).contains("`election.lease: 16s`"));
    }

    #[test]
    fn fixed_lease_has_another_cost_for_leader_work() {
        for has_work in [false, true] {
            let advice = lease_advice(Duration::from_secs(10), false, has_work);
            assert_eq!(advice.contains("`hooks.grace`"), has_work);
        }
    }
}
