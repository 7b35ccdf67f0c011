//! Reports leader work that fails or is not served, and voters that could not take it over.

use core::time::Duration;
use ringrift_client::api::summary::{WorkState, WorkSummary};
use ringrift_proto::node::format_list;
use ringrift_proto::node::status::Ineligible;
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, NodeId};

use super::advice::{admin_command, command, join, keepalived_hint};
use super::network::stranded_remedy;
use super::{Kind, Problems};
use crate::state::leader_work::{WorkPart, work_state};
use crate::state::work_run::stop_report;
use crate::telemetry::work::{Unhealthy, WorkCheck};

impl<'a> Problems<'a> {
    fn work_summary(&self) -> Option<&'a WorkSummary> {
        self.summary?.0.work.as_ref()
    }

    /// Reports a stop of the work. Every node knows of it from its own voter set, even without a leader.
    pub(super) fn check_work_stop(&mut self) {
        let Some(stop) = stop_report(self.context) else { return };
        let age = format_duration(Duration::from_secs(stop.seconds.max(1)));
        let planned = format_duration(Duration::from_secs(stop.planned_seconds));
        let text = format!(
            "An operator stopped the leader's work {age} ago. The stop is overdue after {planned}"
        );
        let fix = format!("To end the stop: {}", admin_command(self.context, "work start"));

        if stop.is_overdue() {
            let extend = admin_command(self.context, "work stop --for 1h");
            self.add(Kind::WorkStopOverdue, text, format!("{fix}. To extend it: {extend}"));
        } else {
            self.add(Kind::WorkStopped, text, fix);
        }
    }

    /// Reports the failures of this node's leader work and hooks.
    pub(super) fn check_local_work(&mut self) {
        let context = self.context;
        let work = context.info.work.load();
        let log_location = if context.info.installation.is_service {
            "`sudo journalctl -u ringrift-p2p`"
        } else {
            "The node's log"
        };

        if let Some(Ineligible::WorkFailed { until }) = self.view.status.election.ineligible {
            let reason = work.failure.as_deref().unwrap_or("see the log");
            let remaining = format_duration(self.view.now.until(until));
            let text = format!(
                "Leader work failed on this node: {reason}. It may lead again in {remaining}"
            );
            let fix = format!(
                "{log_location} has its output. Once it is fixed, skip the wait with {}",
                command(context, self.view.status.node, "resume")
            );
            self.add(Kind::WorkFailed, text, fix);
        }

        for reason in &work.hook_failures {
            let fix = format!(
                "{log_location} has its output. This clears when the hook next succeeds, or with {}",
                command(context, self.view.status.node, "resume --keep-drain")
            );
            self.add(Kind::HookFailed, format!("On this node, {reason}"), fix);
        }
    }

    /// Reports other voters whose leader work has failed. This node's own failure is reported with
    /// its cause.
    pub(super) fn check_remote_work_failures(&mut self) {
        let me = self.view.status.node;
        let failed = self.voters_where(|voter| {
            voter.id != me && voter.priority.eligibility == Eligibility::WorkFailed
        });
        if let Some(first) = failed.first() {
            let they = if failed.len() == 1 { "it" } else { "they" };
            let text = format!(
                "Leader work failed on {}, so {they} cannot lead for the time being",
                format_list(&failed)
            );
            self.add(Kind::WorkFailed, text, format!("For details: `ringrift-p2p status {first}`"));
        }
    }

    /// Reports voters whose health check or leader work is failing.
    pub(super) fn check_health(&mut self) {
        if let Some(leader) = self.unhealthy_leader() {
            let text =
                format!("{leader} is unhealthy, but remains the leader {}", self.reason_to_stay());
            self.report_unhealthy(Kind::LeaderUnhealthy, &[leader], text);
        }

        let view = self.view;
        let others = self.voters_where(|voter| {
            voter.priority.eligibility == Eligibility::Unhealthy
                && view.leader != Some(voter.id)
                && !self.only_lacks_work(voter.id)
        });
        if !others.is_empty() {
            let (are, they) =
                if others.len() == 1 { ("is", "it leads") } else { ("are", "they lead") };
            let text = format!(
                "{} {are} unhealthy, so {they} only if no healthy voter can",
                format_list(&others)
            );
            self.report_unhealthy(Kind::Unhealthy, &others, text);
        }
    }

    /// Completes `text` with the reason why this node, or else the first of `ids`, is unhealthy.
    fn report_unhealthy(&mut self, kind: Kind, ids: &[NodeId], mut text: String) {
        let Some(&first) = ids.first() else { return };
        let fix = if ids.contains(&self.view.status.node)
            && let Some(reason) = self.context.info.unhealthy.load_full()
        {
            text += &format!(". On this node, {reason}");
            self.unhealthy_remedy(&reason)
        } else {
            if let Some(seen) = self.voter_summary(first)
                && let Some(reason) = &seen.faults.unhealthy
            {
                text += &format!(". On {first}, {reason}");
            }
            format!("For details: `ringrift-p2p status {first}`")
        };

        if kind == Kind::LeaderUnhealthy
            && let Some(outage) = self.describe_work_outage()
        {
            text += &format!(". {outage}");
        }
        self.add(kind, text, fix);
    }

    fn unhealthy_remedy(&self, reason: &Unhealthy) -> String {
        match reason {
            Unhealthy::CheckPending => "Wait for the next run of the check".to_owned(),
            Unhealthy::Stranded => stranded_remedy(&[self.view.status.node]),
            Unhealthy::Address(reason) => {
                let hint = keepalived_hint([reason.as_str()].into_iter());
                format!("Fix the cause; the node then recovers by itself{hint}")
            }
            Unhealthy::CheckFailing(_) | Unhealthy::HeldDown | Unhealthy::CrashLoop(_) => {
                let log_hint = if self.context.info.installation.is_service {
                    ": `sudo journalctl -u ringrift-p2p`"
                } else {
                    ""
                };
                if self.runs_command_that_fails_check() {
                    return format!(
                        "Check the log for details{log_hint}. If the program does not recover \
                         once the cause is fixed: {}",
                        admin_command(self.context, "work restart")
                    );
                }
                // A restart clears the failures of all voters, but would interrupt work that serves.
                let remedy = if self.is_work_failing() {
                    admin_command(self.context, "work restart")
                } else {
                    command(self.context, self.view.status.node, "resume")
                };
                format!("Check the log for details{log_hint}. Once it is fixed: {remedy}")
            }
        }
    }

    /// Returns whether there is leader work, and it fails on the current leader.
    fn is_work_failing(&self) -> bool {
        let state = self.work_summary().map(|work| work.state);
        let has_work = self.context.info.work.load().configured;
        matches!(state, Some(WorkState::Restarting | WorkState::Crashing))
            || (has_work && self.unhealthy_leader().is_some())
    }

    /// Says for how long the work has been down, if that exceeds its allowance.
    fn describe_work_outage(&self) -> Option<String> {
        let outage = self.context.info.summary.work_outage.load_full()?;
        let length = format_duration(Duration::from_secs(outage.length.as_secs()));
        Some(format!("The leader's work has been down for {length}: {}", outage.reason))
    }

    /// Returns the leader if it is unhealthy, and is not already handing over.
    fn unhealthy_leader(&self) -> Option<NodeId> {
        let view = self.view;
        let leader = view.leader?;
        // The summary is preferred because gossip can take more than half a minute to bring a change in
        // the leader's eligibility.
        let is_unhealthy = match self.work_summary() {
            Some(work) if work.state == WorkState::Stopping => false,
            Some(_) => self.voter_summary(leader)?.faults.unhealthy.is_some(),
            None if self.only_lacks_work(leader) => false,
            None => view.voter(leader)?.priority.eligibility == Eligibility::Unhealthy,
        };
        is_unhealthy.then_some(leader)
    }

    /// Says why an unhealthy leader has not handed over.
    fn reason_to_stay(&self) -> &'static str {
        match self.work_summary().map(|work| work.state) {
            Some(WorkState::Crashing) => "while its program runs or no healthy voter can take over",
            Some(WorkState::Preparing | WorkState::Unhealthy) if self.has_healthy_follower() => {
                "while its work starts or no healthy voter can take over"
            }
            _ => "because no healthy voter can take over",
        }
    }

    fn has_healthy_follower(&self) -> bool {
        let view = self.view;
        view.status.voters.iter().any(|voter| {
            voter.priority.eligibility == Eligibility::Eligible
                && view.leader != Some(voter.id)
                && view.is_reachable(voter.id)
        })
    }

    /// Returns whether this node's `exec` command runs but fails its check.
    fn runs_command_that_fails_check(&self) -> bool {
        let work = self.context.info.work.load();
        work.command.is_some()
            && matches!(work.check, WorkCheck::Starting(_) | WorkCheck::Failing(_))
            && work_state(&work, self.view.now) == WorkState::Unhealthy
    }

    /// Returns whether a voter lacks the work and has reported no other fault. It then ranks as unhealthy,
    /// but [`Self::check_missing_work`] has the better description.
    fn only_lacks_work(&self, id: NodeId) -> bool {
        self.context.info.summary.work_placement.load().incomplete.contains(&id)
            && self.voter_summary(id).is_none_or(|seen| seen.faults.unhealthy.is_none())
    }

    pub(super) fn check_work_outage(&mut self) {
        // `check_health` includes the outage in its entry for an unhealthy leader.
        if self.unhealthy_leader().is_none()
            && let Some(text) = self.describe_work_outage()
        {
            self.add(Kind::LeaderUnhealthy, text, self.outage_remedy());
        }
    }

    fn outage_remedy(&self) -> String {
        let mut fix =
            "`ringrift-p2p history` lists the recent leaders. Check their logs".to_owned();
        if self.context.info.installation.is_service {
            fix += ": `sudo journalctl -u ringrift-p2p`";
        }

        let Some(leader) = self.view.leader else { return fix };
        let Some(work) = self.work_summary() else { return fix };
        match work.state {
            WorkState::Missing => format!(
                "{}. Until then, start or resume a voter that has all of the work",
                missing_work_remedy(leader)
            ),
            WorkState::Preparing => fix + ". If the hook needs longer, raise `hooks.deadline`",
            WorkState::Unhealthy => {
                fix + ". If the work needs longer to start, raise `health.start_period`"
            }
            WorkState::Crashing => fix + ". Once the cause is fixed, the work recovers by itself",
            _ => fix,
        }
    }

    /// Reports voters that are meant to lead if the leader fails, but could not.
    pub(super) fn check_successors(&mut self) {
        let view = self.view;
        for voter in &view.status.voters {
            let is_excused = matches!(
                voter.priority.eligibility,
                Eligibility::NeverLeads | Eligibility::Drained
            );
            if is_excused || !view.status.can_vote(voter) {
                continue;
            }

            self.check_missing_work(voter.id);
            self.check_programs(voter.id);
            self.check_table_replica(voter);
        }
    }

    /// Reports a voter that may lead, but lacks a part of the work that another one has.
    fn check_missing_work(&mut self, id: NodeId) {
        let Some(work) = self.work_summary() else { return };
        let Some(own) = work.voters.get(id.as_str()) else { return };
        let is_leader = self.view.leader == Some(id);
        let is_outage = work.state == WorkState::Missing && self.describe_work_outage().is_some();
        if own.never_leads || (is_leader && is_outage) {
            return;
        }

        let mut missing = Vec::new();
        for part in WorkPart::ALL {
            let others: Vec<&String> = work
                .voters
                .iter()
                .filter(|(_, setup)| part.runs_on(**setup))
                .map(|(name, _)| name)
                .collect();
            if !part.runs_on(*own) && !others.is_empty() {
                let have = if others.len() == 1 { "has" } else { "have" };
                missing.push(format!(
                    "the {} that {} {have}",
                    part.noun(),
                    join(&others, others.len())
                ));
            }
        }
        if missing.is_empty() {
            return;
        }

        let consequence =
            if is_leader { "leads, but" } else { "could not take over the work, because it" };
        let text = format!("{id} {consequence} lacks {}", missing.join(", and "));
        self.add(Kind::CannotTakeOver, text, missing_work_remedy(id));
    }

    /// Reports a voter that cannot run the programs of the leader work.
    fn check_programs(&mut self, id: NodeId) {
        let broken_programs = self.context.broken_programs(id);
        if broken_programs.is_empty() {
            return;
        }

        let consequence = if self.view.leader == Some(id) {
            "could not lead again"
        } else {
            "could not take over"
        };
        let text = format!("{id} {consequence}: {}", broken_programs.join("; "));
        let fix = format!(
            "Install the program on {id}, and make it executable by the node's user. No restart is needed"
        );
        self.add(Kind::CannotTakeOver, text, fix);
    }
}

fn missing_work_remedy(id: NodeId) -> String {
    format!(
        "Add the work on {id}, or give {id} `priority: never` if it is not meant to lead. Then restart its node"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::tests::{other_live_voter, texts};
    use crate::telemetry::fixtures;

    #[test]
    fn failed_work_on_another_voter_is_reported() {
        let mut status = fixtures::leader();
        let id = other_live_voter(&status);
        assert!(texts(&status, "work_failed", id).is_empty());
        let voter = status.voters.iter_mut().find(|voter| voter.id == id).unwrap();
        voter.priority.eligibility = Eligibility::WorkFailed;
        assert_eq!(texts(&status, "work_failed", id).len(), 1);
    }
}
