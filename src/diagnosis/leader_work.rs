//! Reports leader work that is not served, and voters that lack it.

use core::time::Duration;
use ringrift_proto::node::status::VoterStatus;
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, NodeId};

use super::advice::admin_command;
use super::work::join;
use super::{Kind, Problems};
use crate::state::leader_work::{WorkPart, WorkState, WorkSummary};
use crate::telemetry::work::WorkCheck;

impl<'a> Problems<'a> {
    fn work_summary(&self) -> Option<&'a WorkSummary> {
        self.summary?.0.work.as_ref()
    }

    /// Says for how long the work has been down, if that exceeds its allowance.
    pub(super) fn describe_work_outage(&self) -> Option<String> {
        let outage = self.context.info.summary.work_outage.load_full()?;
        let length = format_duration(Duration::from_secs(outage.length.as_secs()));
        Some(format!("The leader's work has been down for {length}: {}", outage.reason))
    }

    /// Returns the leader if it is unhealthy, and is not already handing over.
    pub(super) fn unhealthy_leader(&self) -> Option<NodeId> {
        let view = self.context.view;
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
    pub(super) fn reason_to_stay(&self) -> &'static str {
        match self.work_summary().map(|work| work.state) {
            Some(WorkState::Crashing) => "while its program runs or no healthy voter can take over",
            Some(WorkState::Preparing | WorkState::Unhealthy) if self.has_healthy_follower() => {
                "while its work starts or no healthy voter can take over"
            }
            _ => "because no healthy voter can take over",
        }
    }

    fn has_healthy_follower(&self) -> bool {
        let view = self.context.view;
        view.status.voters.iter().any(|voter| {
            voter.priority.eligibility == Eligibility::Eligible
                && view.leader != Some(voter.id)
                && view.is_reachable(voter.id)
        })
    }

    /// Returns whether this node's `exec` command runs but fails its check. Nothing restarts it in place.
    pub(super) fn runs_command_that_fails_check(&self) -> bool {
        let work = self.context.info.work.load();
        work.command.is_some()
            && matches!(work.check, WorkCheck::Failing(_))
            && WorkState::of(&work, self.context.view.now) == WorkState::Unhealthy
    }

    /// Says how to get a new run of this leader's command.
    pub(super) fn restart_advice(&self) -> String {
        if !self.voters_where(|voter| self.could_take_over_command(voter)).is_empty() {
            format!("start it on another voter: {}", admin_command(self.context, "step-down"))
        } else if self.context.info.installation.is_service {
            "restart this node: `sudo systemctl restart ringrift-p2p`".to_owned()
        } else {
            "restart this node".to_owned()
        }
    }

    fn could_take_over_command(&self, voter: &VoterStatus) -> bool {
        if voter.is_self || voter.problem.is_some() || !self.context.view.may_lead(voter.id) {
            return false;
        }

        let setup = self.work_summary().and_then(|work| work.voters.get(voter.id.as_str()));
        setup.is_none_or(|setup| setup.runs(WorkPart::Exec))
            && self
                .voter_summary(voter.id)
                .is_none_or(|seen| seen.faults.broken_programs.is_empty())
    }

    /// Returns whether a voter lacks the work and has reported no other fault. It then ranks as unhealthy,
    /// but [`Self::check_missing_work`] has the better description.
    pub(super) fn only_lacks_work(&self, id: NodeId) -> bool {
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

        let Some(leader) = self.context.view.leader else { return fix };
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

    /// Reports a voter that may lead, but lacks a part of the work that another one has.
    pub(super) fn check_missing_work(&mut self, id: NodeId) {
        let Some(work) = self.work_summary() else { return };
        let Some(own) = work.voters.get(id.as_str()) else { return };
        let is_leader = self.context.view.leader == Some(id);
        let is_outage = work.state == WorkState::Missing && self.describe_work_outage().is_some();
        if own.never_leads || (is_leader && is_outage) {
            return;
        }

        let mut missing = Vec::new();
        for part in WorkPart::ALL {
            let others: Vec<&String> = work
                .voters
                .iter()
                .filter(|(_, setup)| setup.runs(part))
                .map(|(name, _)| name)
                .collect();
            if !own.runs(part) && !others.is_empty() {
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
}

fn missing_work_remedy(id: NodeId) -> String {
    format!(
        "Add the work on {id}, or give {id} `priority: never` if it is not meant to lead. Then restart its node"
    )
}
