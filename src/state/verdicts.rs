//! The conclusions that `status` and the web page both show. The node draws them, so that the two
//! cannot disagree.

use ringrift_client::api::{StatusResponse, Verdicts, VoterInfo};
use std::collections::BTreeMap;

use super::Snapshot;
use super::leader_work::state_word;
use super::work_run::stop_report;

/// Draws the conclusions from the other fields of `status`.
pub(crate) fn verdicts(context: &Snapshot<'_>, status: &StatusResponse) -> Verdicts {
    let mut votes = BTreeMap::new();
    for (id, voter) in status.voters.iter() {
        if let Some(vote) = current_vote(status, voter) {
            votes.insert(id.clone(), vote.to_owned());
        }
    }

    let work = status.summary.as_ref().and_then(|summary| summary.work.as_ref());
    Verdicts {
        no_failover: no_failover_reason(context).map(str::to_owned),
        votes,
        work: work.and_then(|work| state_word(work.state)).map(str::to_owned),
        work_stop: stop_report(context),
    }
}

fn no_failover_reason(context: &Snapshot<'_>) -> Option<&'static str> {
    context.successors(context.view.leader?).err()
}

/// Returns a voter's last known vote, unless it is from an earlier term or lost the election.
/// Followers hear from each other only during elections, so most of what they know is history.
pub(crate) fn current_vote<'a>(status: &StatusResponse, voter: &'a VoterInfo) -> Option<&'a str> {
    let vote = voter.voted_for.as_deref()?;
    let has_lost = status.leader_id.as_deref().is_some_and(|leader| leader != vote);
    if voter.term != Some(status.term) || has_lost {
        return None;
    }
    Some(vote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::telemetry::fixtures;
    use ringrift_proto::node::Status;
    use ringrift_proto::node::status::{VoteProblem, VoterStatus};
    use ringrift_wire::Eligibility;

    fn reason_after(edit: impl Fn(&mut VoterStatus)) -> Option<&'static str> {
        let mut status: Status = fixtures::connected(fixtures::leader());
        status.voters.iter_mut().filter(|voter| !voter.is_self).for_each(edit);
        no_failover_reason(&context(&status, &info()))
    }

    #[test]
    fn failover_is_promised_only_if_another_voter_could_be_elected() {
        let no_candidate = Some("no other reachable voter may lead");
        for (eligibility, expected) in [
            (Eligibility::Eligible, None),
            (Eligibility::Unhealthy, None),
            (Eligibility::Drained, no_candidate),
            (Eligibility::NeverLeads, no_candidate),
            (Eligibility::WorkFailed, no_candidate),
        ] {
            assert_eq!(reason_after(|voter| voter.priority.eligibility = eligibility), expected);
        }

        let reason = reason_after(|voter| voter.problem = Some(VoteProblem::Moved));
        assert_eq!(reason, Some("there is no quorum without the leader"));
    }

    #[test]
    fn failover_needs_links_between_the_followers() {
        let mut status = fixtures::connected(fixtures::leader());
        let leader = status.node;
        for row in status.reachability.iter_mut().filter(|row| row.reporter != leader) {
            for (_, link) in row.links.iter_mut().filter(|(to, _)| *to != leader) {
                *link = None;
            }
        }

        let info = info();
        let context = context(&status, &info);
        assert_eq!(context.electorate().indispensable(), [leader]);
        assert!(no_failover_reason(&context).is_some());
    }

    #[test]
    fn only_votes_of_this_term_are_current() {
        for (leader, vote, term, is_current) in [
            (Some("a"), "a", 7, true),
            (Some("a"), "a", 6, false),
            (Some("a"), "b", 7, false),
            (None, "b", 7, true),
            (None, "b", 6, false),
        ] {
            let leader_id = leader.map(str::to_owned);
            let status = StatusResponse { leader_id, term: 7, ..StatusResponse::default() };
            let voted_for = Some(vote.to_owned());
            let voter = VoterInfo { voted_for, term: Some(term), ..VoterInfo::default() };
            assert_eq!(
                current_vote(&status, &voter).is_some(),
                is_current,
                "{leader:?}, {voter:?}"
            );
        }
    }
}
