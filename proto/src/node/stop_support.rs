//! Finds the members whose release cannot read a voter set with a stop of the leader's work.
//!
//! The safety of a stop does not depend on this. But such a voter cannot acknowledge heartbeats during a
//! stop, and such a worker cannot learn the voter set, so `work stop` is refused while one is known.
//!
//! The question and its answer are [announcements](super::bulletin) with reserved digests. An earlier
//! release takes the question for a digest that differs from its own, and responds with its bulletin.

use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::{Node, Refused, Reply, format_list};
use crate::membership::Sender;
use crate::time::Instant;

const QUESTION: u32 = u32::MAX;
const ANSWER: u32 = u32::MAX - 1;

/// How long a stop waits for the members that have not answered. One that this node cannot reach directly
/// never will.
const SURVEY_TIME: Duration = Duration::from_secs(2);

/// The interval at which the caller repeats its command, and thereby the question.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The number of members that are asked at once, and that a refusal names.
const MAX_ASKED: usize = 256;
const MAX_NAMED: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    Asked,
    /// It has sent a bulletin since it was asked, and no answer.
    Lacking,
    Confirmed,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StopSupport {
    /// What is known about the latest process of each member, with its boot sequence.
    members: BTreeMap<NodeId, (u64, Support)>,
    /// When the latest survey for a stop began.
    surveyed_at: Option<Instant>,
}

impl Node {
    /// Handles an announcement if it is a question or an answer. Returns whether it was.
    pub(super) fn on_support_announcement(&mut self, sender: Sender, digest: u32) -> bool {
        if digest != QUESTION && digest != ANSWER {
            return false;
        }
        if self.membership.member(sender.id).is_some() {
            self.stop_support.members.insert(sender.id, (sender.boot.sequence, Support::Confirmed));
        }
        if digest == QUESTION {
            self.send_announcement(sender.id, ANSWER);
        }
        true
    }

    pub(super) fn record_bulletin_from(&mut self, sender: Sender) {
        if let Some((sequence, support @ Support::Asked)) =
            self.stop_support.members.get_mut(&sender.id)
            && *sequence == sender.boot.sequence
        {
            *support = Support::Lacking;
        }
    }

    /// On a voter with work, asks the other voters, so that their releases are known if they go down.
    pub(super) fn survey_voters(&mut self) {
        let Self { stop_support, membership, .. } = self;
        stop_support.members.retain(|id, _| membership.member(*id).is_some());
        if self.voters.contains(self.id) && self.election.has_work() {
            for id in self.unconfirmed_members() {
                if self.voters.contains(id) {
                    self.ask_about_support(id);
                }
            }
        }
    }

    /// Returns the reply to `work stop`, unless every member that matters can read a stop.
    pub(super) fn reply_unless_stop_is_supported(&mut self, now: Instant) -> Option<Reply> {
        // Extending a stop excludes no member that the stop has not excluded already.
        if self.voters.work_stop.is_some() {
            return None;
        }

        let surveyed_at = &mut self.stop_support.surveyed_at;
        surveyed_at.take_if(|at| now.since(*at) > SURVEY_TIME + SURVEY_TIME / 2);
        let is_survey_over = now.since(*surveyed_at.get_or_insert(now)) >= SURVEY_TIME;

        let unconfirmed = self.unconfirmed_members();
        if !unconfirmed.is_empty() && !is_survey_over {
            for &id in unconfirmed.iter().take(MAX_ASKED) {
                self.ask_about_support(id);
            }
            return Some(Reply::TryLater { why: Refused::CheckingReleases, after: RETRY_AFTER });
        }

        self.stop_support.surveyed_at = None;
        let mut lacking = self.members_without_stop_support();
        if lacking.is_empty() {
            return None;
        }
        let count = lacking.len();
        lacking.truncate(MAX_NAMED);
        let mut names = format_list(&lacking);
        if count > MAX_NAMED {
            names += &format!(", among {count} nodes");
        }
        Some(Reply::Refused(Refused::StopUnsupported { names }))
    }

    /// Returns the voters and the reachable members that are known to run an earlier release.
    pub(super) fn members_without_stop_support(&self) -> Vec<NodeId> {
        let mut lacking = Vec::new();
        for &id in self.stop_support.members.keys() {
            let matters = self.voters.contains(id) || self.is_reachable(id);
            if matters && self.stop_support_of(id) == Some(Support::Lacking) {
                lacking.push(id);
            }
        }
        lacking
    }

    fn unconfirmed_members(&self) -> Vec<NodeId> {
        let mut unconfirmed = Vec::new();
        for member in self.membership.members() {
            if member.health.is_reachable()
                && self.stop_support_of(member.id) != Some(Support::Confirmed)
            {
                unconfirmed.push(member.id);
            }
        }
        unconfirmed
    }

    fn stop_support_of(&self, id: NodeId) -> Option<Support> {
        let &(sequence, support) = self.stop_support.members.get(&id)?;
        (self.membership.member(id)?.sequence == Some(sequence)).then_some(support)
    }

    fn ask_about_support(&mut self, id: NodeId) {
        if self.stop_support_of(id).is_none()
            && let Some(sequence) = self.membership.member(id).and_then(|member| member.sequence)
        {
            self.stop_support.members.insert(id, (sequence, Support::Asked));
        }
        self.send_announcement(id, QUESTION);
    }
}
