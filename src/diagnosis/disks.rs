//! Reports other voters whose disk has failed.

use ringrift_proto::node::status::VoterStatus;

use super::{Kind, PERSISTENCE_THRESHOLD, Problems};

impl Problems<'_> {
    /// Describes why another voter cannot write its vote store, if that is the case.
    pub(super) fn store_failure(&self, voter: &VoterStatus) -> Option<String> {
        let id = voter.id;
        let view = self.context.view;
        if voter.is_self || !view.is_reachable(id) {
            return None;
        }

        let mut text = format!("{id} cannot write its vote store, so it cannot vote");
        if view.leader == Some(id) {
            text += ", and leads only until a successor can be elected";
        }
        if let Some(seen) = self.voter_summary(id) {
            return seen.faults.store_error.as_ref().map(|error| format!("{text}: {error}"));
        }

        // There is no summary without a leader, but a candidate learns why votes are refused.
        let (received_at, response) = voter.last_response?;
        let is_recent = view.now.since(received_at) < PERSISTENCE_THRESHOLD;
        if is_recent && response.is_store_failure() { Some(text) } else { None }
    }

    pub(super) fn report_store_failure(&mut self, voter: &VoterStatus, text: String) {
        let fix = format!("Repair the disk that holds the data directory of {}", voter.id);
        self.add(Kind::VoteNotCounted, text, fix);
    }
}

#[cfg(test)]
mod tests {
    use crate::diagnosis::problems;
    use crate::http::fixtures::{context, info_of};
    use crate::state::summary::{LatestSummary, Summary, VoterSummary};
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_proto::node::status::{LastResponse, Status};
    use ringrift_wire::Refusal;

    /// Returns the code of each problem that mentions a vote store.
    fn codes(status: &Status, summary: Option<Summary>) -> Vec<String> {
        let info = info_of(status);
        let summary = summary.map(|summary| (summary, NOW));
        info.summary.store(LatestSummary { summary, ..LatestSummary::default() });
        let mut problems = problems(&context(status, &info));
        problems.retain(|problem| problem.text.contains("vote store"));
        problems.into_iter().map(|problem| problem.code).collect()
    }

    #[test]
    fn failed_disk_of_another_voter_is_a_warning() {
        let mut status = fixtures::follower();
        let leader = status.leader_at(NOW).unwrap();
        assert!(codes(&status, None).is_empty());

        let mut voter = VoterSummary::default();
        voter.faults.store_error = Some("I/O error".to_owned());
        let (leader_id, voters) = (leader.to_string(), [(leader.to_string(), voter)].into());
        let summary = Summary { leader_id, voters, ..Summary::default() };
        assert_eq!(codes(&status, Some(summary)), ["vote_not_counted"]);

        let voter = status.voters.iter_mut().find(|voter| voter.id == leader).unwrap();
        voter.last_response = Some((NOW, LastResponse::PreVoteRejected(Refusal::Store)));
        assert_eq!(codes(&status, None), ["vote_not_counted"]);
    }
}
