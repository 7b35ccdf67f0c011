//! Reports leader work that is not served, and voters that lack it.

use core::time::Duration;
use ringrift_proto::time::format_duration;
use ringrift_wire::{Eligibility, NodeId};

use super::work::join;
use super::{Kind, Problems};
use crate::state::leader_work::{WorkPart, WorkState, WorkSummary};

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

    pub(super) fn check_work_outage(&mut self) {
        let view = self.context.view;
        let Some(text) = self.describe_work_outage() else { return };
        let leader = view.leader.and_then(|leader| view.voter(leader));
        if leader.is_some_and(|leader| leader.priority.eligibility == Eligibility::Unhealthy) {
            // `check_health` has included the outage in its entry.
            return;
        }

        let is_missing = self.work_summary().is_some_and(|work| work.state == WorkState::Missing);
        let fix = if is_missing && let Some(leader) = view.leader {
            missing_work_remedy(leader)
        } else {
            let log_hint = if self.context.info.installation.is_service {
                ": `sudo journalctl -u ringrift-p2p`"
            } else {
                ""
            };
            format!(
                "`ringrift-p2p history` lists the recent leaders. Check their logs{log_hint}. If the work needs longer to start, raise `hooks.deadline` or `health.start_period`"
            )
        };
        self.add(Kind::LeaderUnhealthy, text, fix);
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
            let others = work.voters.iter().filter(|(_, setup)| setup.runs(part));
            let others: Vec<&String> = others.map(|(name, _)| name).collect();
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
