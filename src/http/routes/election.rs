//! `GET /election/status`: the current election state, the ranking of the voters, and past
//! elections.

use ringrift_client::api::{
    ElectionEnd, ElectionRecord, ElectionStatusResponse, LeaseInfo, PreemptionInfo, PromiseInfo,
    RankedVoter, Vote, VoterWord,
};
use ringrift_proto::node::status::{PastElection, VoteOutcome, VoterStatus};

use crate::diagnosis::advice;
use crate::http::context::{RequestContext, name, names, seconds};
use crate::state::history::OBSERVED;

pub(crate) fn response(context: &RequestContext<'_>) -> ElectionStatusResponse {
    let view = &context.view;
    let status = view.status;
    let cooldown =
        status.election.trigger_blocked_until.map_or(0.0, |until| context.seconds_until(until));

    let mut why = view.why();
    why.not_leading = why.not_leading.map(|text| advice::address_own_resume(context, text));

    ElectionStatusResponse {
        node_id: context.node_id(),
        role: view.role.into_str().to_owned(),
        leader_id: name(view.leader),
        no_leader_reason: context.no_leader_reason(),
        term: view.term(),
        voted_for: name(status.voted_for),
        voters: names(context.voters().map(|voter| voter.id)),
        candidates: names(status.candidates.iter().copied()),
        quorum_size: status.quorum,
        voters_alive: view.voters_alive,
        quorum_ok: view.quorum_ok,
        election_in_progress: status.election.in_progress,
        lease: lease(context),
        promise: promise(context),
        priority: priority(context),
        preemption: preemption(context),
        why,
        cooldown_seconds: cooldown,
        drained: status.drained,
        last_elections: status
            .election
            .history
            .iter()
            .map(|election| election_record(context, election))
            .collect(),
        timeline: None,
    }
}

fn lease(context: &RequestContext<'_>) -> LeaseInfo {
    let view = &context.view;
    let renewed_at = if view.is_leader {
        view.status.lease.map(|lease| lease.renewed_at)
    } else if view.leader.is_some() {
        view.status.follows.map(|leader| leader.heard_at)
    } else {
        None
    };

    LeaseInfo {
        holder: name(view.leader),
        ttl_seconds: seconds(view.lease_left),
        renewed_seconds_ago: renewed_at.map(|instant| context.seconds_since(instant)),
    }
}

fn promise(context: &RequestContext<'_>) -> PromiseInfo {
    match context.view.status.promise {
        Some(promise) if context.view.now < promise.until => PromiseInfo {
            to: Some(promise.to.to_string()),
            expires_in_seconds: context.seconds_until(promise.until),
        },
        _ => PromiseInfo { to: None, expires_in_seconds: 0.0 },
    }
}

fn priority(context: &RequestContext<'_>) -> Vec<RankedVoter> {
    let mut voters: Vec<&VoterStatus> = context.view.status.voters.iter().collect();
    voters.sort_by_key(|voter| (voter.rank, voter.id));
    voters.into_iter().map(|voter| ranked_voter(context, voter)).collect()
}

fn ranked_voter(context: &RequestContext<'_>, voter: &VoterStatus) -> RankedVoter {
    RankedVoter {
        node_id: voter.id.to_string(),
        rank: voter.rank,
        stability: voter.priority.instability,
        centrality: voter.priority.centrality,
        gpu: voter.priority.lacks_gpu == 0,
        configured: voter.priority.order,
        ineligible: voter.priority.eligibility.reason().map(ToOwned::to_owned),
        last: voter.priority.ranks_last,
        said: voter.last_response.map(|(at, response)| VoterWord {
            what: response.summary().code.to_owned(),
            why: response.reason().map(|why| why.code.to_owned()),
            text: response.to_string(),
            seconds_ago: context.seconds_since(at),
        }),
    }
}

fn preemption(context: &RequestContext<'_>) -> Option<PreemptionInfo> {
    if !context.view.is_leader {
        return None;
    }
    let preemption = context.view.status.election.preemption?;
    Some(PreemptionInfo {
        candidate: preemption.candidate.to_string(),
        blocked_by: preemption.blocked_by.as_str().to_owned(),
        in_seconds: preemption.until.map(|until| context.seconds_until(until)),
    })
}

fn election_record(context: &RequestContext<'_>, election: &PastElection) -> ElectionRecord {
    let votes = election.votes.iter().map(|(voter, outcome)| {
        let vote = match outcome {
            VoteOutcome::Granted => Vote::Granted,
            VoteOutcome::Refused => Vote::Refused,
            VoteOutcome::NoResponse => Vote::Silent,
        };
        (voter.to_string(), vote.as_str().to_owned())
    });

    ElectionRecord {
        term: election.term,
        cause: election.cause.code.to_owned(),
        why: match election.winner {
            Some(winner) if election.cause.code == OBSERVED => {
                format!("{}: see `ringrift-p2p history {winner}`", election.cause.text)
            }
            _ => election.cause.text.to_owned(),
        },
        winner: name(election.winner),
        started_at: context.timestamp_of(election.started_at),
        duration_seconds: seconds(election.took),
        ended: election.ended.map(|(at, cause)| ElectionEnd {
            cause: cause.code.to_owned(),
            why: cause.text.to_owned(),
            at: context.timestamp_of(at),
            lasted_seconds: seconds(at.since(election.started_at + election.took)),
        }),
        votes: votes.collect(),
    }
}
