//! Asks the members for their voter set before a node that has none bootstraps or rescues a cluster
//! on an operator's command.
//!
//! By itself, such a node asks only the configured hosts. An unlisted worker may be all that is left
//! of the cluster, and its set records any stop of the leader's work. The node adopts that set, which
//! refuses a bootstrap and allows a rescue.

use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

use super::{Command, Node, Refused, Reply, format_list};
use crate::election;
use crate::time::Instant;

/// Long enough to repeat a lost request, and for the members to find a node that has just started.
const SURVEY_TIME: Duration = Duration::from_secs(3);

/// The election tracks only a limited number of requests.
const REQUESTS_PER_ROUND: usize = 8;

/// The command that waits for a survey.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    Bootstrap { missing: Vec<NodeId> },
    Rescue { lost: Vec<NodeId> },
}

#[derive(Clone, Debug)]
pub(super) struct Survey {
    command_id: u64,
    purpose: Purpose,
    replied: BTreeSet<NodeId>,
    until: Instant,
}

impl Node {
    pub(super) fn start_survey(&mut self, now: Instant, command_id: u64, purpose: Purpose) {
        if self.survey.is_some() {
            return self.reply(command_id, Reply::Refused(Refused::ChangeInProgress));
        }

        let until = now + SURVEY_TIME;
        self.survey = Some(Survey { command_id, purpose, replied: BTreeSet::new(), until });
        self.tick_survey(now);
    }

    /// Records that a member has no voter set.
    pub(super) fn on_survey_reply(&mut self, now: Instant, member: NodeId) {
        if let Some(survey) = &mut self.survey
            && survey.replied.insert(member)
        {
            self.tick_survey(now);
        }
    }

    /// Sends the outstanding requests, or runs the command once the survey is complete.
    pub(super) fn tick_survey(&mut self, now: Instant) {
        let Some(survey) = self.survey.take() else { return };
        let awaited = self.awaited_members(now, &survey);
        let is_complete = match survey.purpose {
            Purpose::Bootstrap { .. } => awaited.is_empty() && !self.may_be_unnoticed(now),
            // After it has adopted a set, the node has yet to learn which of the voters can vote.
            Purpose::Rescue { .. } => false,
        };
        if !is_complete && now < survey.until {
            for from in awaited.into_iter().take(REQUESTS_PER_ROUND) {
                self.election.handle(now, election::Input::RequestVoterSet { from });
            }
            self.survey = Some(survey);
            return;
        }

        let command_id = survey.command_id;
        match survey.purpose {
            Purpose::Bootstrap { missing } if awaited.is_empty() => {
                let command = Command::StartWithout { missing };
                self.election.handle(now, election::Input::Command { command_id, command });
            }
            Purpose::Bootstrap { .. } => {
                let names = format_list(&awaited);
                self.reply(command_id, Reply::Refused(Refused::SurveyIncomplete { names }));
            }
            Purpose::Rescue { lost } => {
                let reply = self.start_rescue(now, lost);
                self.reply(command_id, reply);
            }
        }
    }

    /// Returns the responsive members that may have a voter set. The bootstrap itself waits for the
    /// configured voters.
    fn awaited_members(&self, now: Instant, survey: &Survey) -> Vec<NodeId> {
        let mut awaited = Vec::new();
        if !self.voters.is_empty() {
            return awaited;
        }

        for member in self.membership.members() {
            let id = member.id;
            let is_covered =
                survey.replied.contains(&id) || self.setup().initial_voters.contains(&id);
            if !is_covered && self.is_responsive(now, id) && self.is_trusted(id) {
                awaited.push(id);
            }
        }
        awaited
    }

    /// Returns whether unlisted voters may be running that have not found this process yet.
    fn may_be_unnoticed(&self, now: Instant) -> bool {
        self.setup().may_have_outgrown_seed() && now.since(self.election.started_at()) < SURVEY_TIME
    }
}
