//! The candidate role: a single attempt to become leader.
//!
//! A campaign has three phases. It first waits so that higher-priority voters can go ahead. It then
//! runs a pre-vote, which asks each voter whether it would grant its vote and when its current
//! promise expires. As in Raft, a pre-vote binds no voter and raises no term, so a voter that
//! cannot win never disrupts a leader. Only when a quorum is willing and free does the candidate
//! start a new term and request votes.

use core::time::Duration;
use ringrift_wire::{NodeId, PreVoteReply, PreVoteResult, Priority, Refusal, VoteRequest};
use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::history::PastElection;
use super::peers::MIN_RTT_BUDGET;
use super::pre_vote::PreVotePoll;
use super::ranking::rank;
use super::retry::{Backoff, RetryPolicy};
use super::{ElectionCause, ElectionLoss, Event, VoteOutcome};
use crate::time::Instant;

/// The state of one attempt to become leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Campaign {
    /// Why a new leader is needed.
    pub(super) cause: ElectionCause,
    /// When the need was detected.
    pub(super) began_at: Instant,
    /// This voter's priority, frozen for the campaign. Otherwise two candidates could each conclude
    /// that they outrank the other.
    pub(super) priority: Priority,
    phase: Phase,
    /// Until when this voter holds back for a higher-priority candidate that requested its
    /// pre-vote. Set at most once per campaign, because that candidate may not win.
    yield_until: Option<Instant>,
    poll: PreVotePoll,
    replies: BTreeMap<NodeId, LastReply>,
    /// The highest term reported in any reply.
    highest_term: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Waiting for higher-priority voters to go first. Outwardly this voter is still a follower.
    Waiting {
        until: Instant,
    },
    PreVote,
    Vote(Round),
}

/// The voting phase in one term.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Round {
    term: u64,
    /// When the round times out.
    deadline: Instant,
    /// Set once the candidate's own vote is durable.
    retry: Option<Backoff>,
    /// The voters that granted a pre-vote.
    expected: BTreeSet<NodeId>,
    votes: BTreeMap<NodeId, VoteOutcome>,
}

/// A voter's latest pre-vote reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastReply {
    result: PreVoteResult,
    received_at: Instant,
    /// When the voter's promise expires, measured from when the request was sent. A vote request
    /// sent at this time cannot arrive too early.
    free_at: Instant,
    /// The retry schedule for a voter that has not yet received the leader's release.
    release_retry: Backoff,
}

impl Campaign {
    /// Creates a campaign whose pre-vote starts after `wait`.
    pub(super) fn new(
        now: Instant,
        cause: ElectionCause,
        wait: Duration,
        priority: Priority,
    ) -> Self {
        Self {
            cause,
            began_at: now,
            priority,
            phase: Phase::Waiting { until: now + wait },
            yield_until: None,
            poll: PreVotePoll::default(),
            replies: BTreeMap::new(),
            highest_term: 0,
        }
    }

    /// Creates a campaign that skips the initial wait.
    pub(super) fn without_delay(now: Instant, cause: ElectionCause, priority: Priority) -> Self {
        Self { phase: Phase::PreVote, ..Self::new(now, cause, Duration::ZERO, priority) }
    }

    /// Returns whether the initial wait is over.
    pub(super) const fn is_past_initial_wait(&self) -> bool {
        !matches!(self.phase, Phase::Waiting { .. })
    }

    /// Returns whether the campaign has reached the voting phase.
    pub(super) const fn is_voting(&self) -> bool {
        matches!(self.phase, Phase::Vote(_))
    }

    /// Shortens the initial wait, for example because a higher-priority voter has failed.
    pub(super) fn limit_wait(&mut self, wait: Duration) {
        if let Phase::Waiting { until } = &mut self.phase {
            *until = (*until).min(self.began_at + wait);
        }
    }

    /// Holds back until `until`, because this voter has just granted another candidate's pre-vote.
    pub(super) fn yield_until(&mut self, until: Instant) {
        self.yield_until.get_or_insert(until);
    }

    /// Returns whether this candidate should yield to `from`, a higher-priority candidate in a
    /// higher term.
    pub(super) fn should_yield(&self, me: NodeId, from: NodeId, request: &VoteRequest) -> bool {
        let Phase::Vote(round) = &self.phase else { return false };
        request.term > round.term && rank(request.priority, from) < rank(self.priority, me)
    }

    /// Advances the campaign. Returns the reason if the election is lost.
    pub(super) fn tick(&mut self, now: Instant, cx: &mut Context) -> Option<ElectionLoss> {
        if let Phase::Waiting { until } = self.phase {
            if now < until {
                cx.out.wake_at(until, "pre-vote");
                return None;
            }
            self.phase = Phase::PreVote;
            cx.out.notify(Event::CampaignStarted { cause: self.cause });
        }
        if !self.is_voting() {
            self.tick_pre_vote(now, cx);
        }
        self.tick_vote(now, cx)
    }

    // ---- Pre-vote -------------------------------------------------------------------------------

    /// Polls the other voters, and starts the vote once a quorum is willing and free of promises.
    fn tick_pre_vote(&mut self, now: Instant, cx: &mut Context) {
        let voters = cx.peers.ids();
        // Discard replies from nodes that are no longer voters.
        self.replies.retain(|id, _| voters.contains(id));
        let next_at = self.poll.send_due(now, cx, &voters, self.priority);

        let policy = cx.retry_policy();
        let is_outranked = |reply: &&LastReply| matches!(reply.result, PreVoteResult::Outranked(_));
        let outranked_at =
            self.replies.values().filter(is_outranked).map(|reply| reply.received_at).max();
        let outranked_until =
            outranked_at.map_or(now, |at| at + policy.outranked_lifetime()).max(now);
        let free_at = self.quorum_free_at(now, cx).max(self.yield_until.unwrap_or(now));

        if outranked_until <= now && free_at <= now && cx.ineligible(now).is_none() {
            let expected = self.willing_voters(now, policy).map(|(id, _)| id).collect();
            self.start_vote(now, cx, self.highest_term, expected);
        }

        if !self.is_voting() {
            cx.out.wake_at(next_at, "pre-vote");
            if outranked_until > now {
                cx.out.wake_at(outranked_until, "pre-vote");
            } else if free_at > now {
                cx.out.wake_at(free_at, "promise end");
            }
        }
    }

    /// Returns the earliest time at which a willing quorum, including this voter, is free of
    /// promises.
    fn quorum_free_at(&self, now: Instant, cx: &Context) -> Instant {
        let own_free_at = cx.safety.free_at(now, cx.setup.id, cx.setup.boot.nonce);
        let mut free_times: Vec<Instant> =
            self.willing_voters(now, cx.retry_policy()).map(|(_, free_at)| free_at).collect();
        free_times.push(own_free_at);
        free_times.sort_unstable();
        free_times.get(cx.voters().quorum() - 1).copied().unwrap_or(Instant::NEVER)
    }

    /// Returns the voters that granted a pre-vote and when each becomes free. Replies older than
    /// about two retry delays are ignored.
    fn willing_voters(
        &self,
        now: Instant,
        policy: RetryPolicy,
    ) -> impl Iterator<Item = (NodeId, Instant)> {
        let max_age = policy.grant_lifetime();
        self.replies.iter().filter_map(move |(&id, reply)| {
            let would_grant = matches!(reply.result, PreVoteResult::WouldGrant { .. });
            (would_grant && now.since(reply.received_at) <= max_age).then_some((id, reply.free_at))
        })
    }

    /// Records a pre-vote reply. Returns the round-trip time, or `None` if the reply is stale.
    pub(super) fn on_pre_vote_reply(
        &mut self,
        now: Instant,
        from: NodeId,
        reply: &PreVoteReply,
        policy: RetryPolicy,
    ) -> Option<Duration> {
        let sent_at = self.poll.match_reply(from, reply.request_id)?;

        let result = reply.result;
        let free_at = sent_at
            + match result {
                PreVoteResult::WouldGrant { remaining_micros } => {
                    Duration::from_micros(remaining_micros)
                }
                PreVoteResult::Rejected(refusal) => {
                    refusal_duration(refusal).unwrap_or(policy.max_delay)
                }
                PreVoteResult::Outranked(_) => policy.outranked_delay(),
            };

        // Poll again shortly before a promise expires, or when the reason for a rejection should
        // have cleared.
        let earliest_retry = now + policy.first_delay;
        let mut retry_at = match result {
            PreVoteResult::WouldGrant { remaining_micros: 0 } => Instant::NEVER,
            PreVoteResult::WouldGrant { .. } => (free_at - policy.first_delay).max(earliest_retry),
            PreVoteResult::Rejected(_) | PreVoteResult::Outranked(_) => free_at.max(earliest_retry),
        };

        // If the leader has released its term, voters that are still bound will receive that
        // release shortly, so poll them again sooner.
        let is_bound = match result {
            PreVoteResult::WouldGrant { remaining_micros } => remaining_micros > 0,
            PreVoteResult::Rejected(refusal) => {
                matches!(refusal, Refusal::LeaderAlive { .. } | Refusal::Promised { .. })
            }
            PreVoteResult::Outranked(_) => false,
        };
        let release_retry = Backoff::new(now, policy.release_delay(), policy.max_delay);
        let mut release_retry =
            self.replies.get(&from).map_or(release_retry, |last| last.release_retry);
        if is_bound && self.cause == ElectionCause::LeaderReleased {
            release_retry.record_attempt(now);
            retry_at = retry_at.min(release_retry.next_at());
        }

        self.poll.reschedule(from, retry_at.min(now + policy.max_delay), policy);
        self.replies.insert(from, LastReply { result, received_at: now, free_at, release_retry });

        // Voting starts as soon as a quorum is willing, but later pre-votes still count.
        if let Phase::Vote(round) = &mut self.phase
            && matches!(result, PreVoteResult::WouldGrant { .. })
        {
            round.expected.insert(from);
        }

        self.highest_term = self.highest_term.max(reply.term);
        Some(now.since(sent_at))
    }

    // ---- Vote -----------------------------------------------------------------------------------

    /// Starts an election in a term above `above_term`, unless this voter is not free to vote for
    /// itself.
    pub(super) fn start_vote(
        &mut self,
        now: Instant,
        cx: &mut Context,
        above_term: u64,
        expected: BTreeSet<NodeId>,
    ) {
        cx.choose_lease_for_votes();
        let Some(term) = cx.safety.campaign(now, above_term) else { return };

        // The real timeout starts once the candidate's own vote is durable. This deadline covers a
        // hung disk.
        let deadline = now + cx.params.election_timeout * 2;
        let votes = BTreeMap::new();
        self.phase = Phase::Vote(Round { term, deadline, retry: None, expected, votes });
        cx.out.notify(Event::ElectionStarted { term, cause: self.cause });
    }

    /// Sends and retries vote requests. Returns the reason if the round can no longer be won.
    fn tick_vote(&mut self, now: Instant, cx: &mut Context) -> Option<ElectionLoss> {
        let Phase::Vote(round) = &mut self.phase else { return None };
        let half_lease = cx.choose_lease_for_votes() / 2;
        let Some(tally) = cx.safety.tally() else { return Some(ElectionLoss::Yielded) };
        let (grants, refusals) = (tally.grants(), tally.refusals());

        // The previous leader has released its voters, but a busy voter may process this request
        // before the release.
        let is_released =
            matches!(self.cause, ElectionCause::HandedOver | ElectionCause::LeaderReleased);
        let precedes_release =
            |refusal: &Refusal| is_released && matches!(refusal, Refusal::Promised { .. });
        let has_replied = |id: &NodeId| {
            grants.contains_key(id)
                || refusals.get(id).is_some_and(|refusal| !precedes_release(refusal))
        };

        let own_pending_vote = usize::from(!grants.contains_key(&cx.setup.id));
        let outstanding = round.expected.iter().filter(|id| !has_replied(id)).count();
        if own_pending_vote + grants.len() + outstanding < cx.voters().quorum() {
            return Some(ElectionLoss::Refused);
        }
        if now >= round.deadline {
            return Some(ElectionLoss::Timeout);
        }

        if cx.safety.can_request_votes() {
            if round.retry.is_none() {
                round.deadline = now + cx.params.election_timeout;
            }
            // Elections are rare, so retry after one round trip rather than two, which makes a lost
            // datagram cheaper on slow links. On fast links, votes wait for the disk anyway.
            let delay = (cx.peers.rtt_budget() / 2).max(MIN_RTT_BUDGET);
            let new_backoff = || Backoff::new(now, delay, Duration::MAX);
            let retry = round.retry.get_or_insert_with(new_backoff);

            if retry.take_if_due(now) {
                // Request a vote again if half of the promise that came with it has already
                // elapsed.
                let is_stale = |id: &NodeId| {
                    grants.get(id).is_some_and(|grant| grant.sent_at + half_lease < now)
                };
                let mut targets = cx.peers.ids();
                targets.retain(|id| is_stale(id) || !has_replied(id));
                cx.safety.request_votes(now, &targets, self.priority);
            }
            cx.out.wake_at(retry.next_at(), "election");
        }

        cx.out.wake_at(round.deadline, "election");
        None
    }

    /// Records a voter's reply for the election history.
    pub(super) fn record_vote(&mut self, voter: NodeId, vote: VoteOutcome) {
        if let Phase::Vote(round) = &mut self.phase {
            round.votes.insert(voter, vote);
        }
    }

    /// Converts the campaign into a history entry, or returns `None` if it never requested votes.
    pub(super) fn into_election(
        self,
        now: Instant,
        winner: Option<NodeId>,
    ) -> Option<PastElection> {
        let Phase::Vote(Round { term, votes, .. }) = self.phase else { return None };
        let (cause, started_at) = (self.cause.reason(), self.began_at);
        let took = now.since(started_at);
        Some(PastElection {
            term,
            cause,
            winner,
            started_at,
            took,
            ended: None,
            lapsed_at: None,
            votes,
        })
    }
}

/// Returns how long a refusal remains in effect, if it specifies that.
const fn refusal_duration(refusal: Refusal) -> Option<Duration> {
    match refusal {
        Refusal::Promised { remaining_micros }
        | Refusal::Abstaining { remaining_micros }
        | Refusal::LeaderAlive { remaining_micros } => {
            Some(Duration::from_micros(remaining_micros))
        }
        Refusal::VoterSet | Refusal::Term | Refusal::Voted | Refusal::Store | Refusal::Lease => {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::safety::Output::Send;
    use super::super::tests::{NOW, second_priority_voter};
    use super::super::{Election, Output};
    use super::*;
    use ringrift_wire::Message;

    /// Drains the outputs and returns the IDs of the pre-vote requests sent to `c`.
    fn sent_requests(node: &mut Election) -> Vec<u64> {
        let outputs = core::iter::from_fn(|| node.poll_output());
        let request_id = |output| match output {
            Output::Core(Send { to, message: Message::PreVote(request) }) if to.as_str() == "c" => {
                Some(request.request_id)
            }
            _ => None,
        };
        outputs.filter_map(request_id).collect()
    }

    fn reply(request_id: u64, result: PreVoteResult) -> PreVoteReply {
        let set = second_priority_voter().cx.voters().id;
        PreVoteReply { set, request_id, store: 1, term: 0, result }
    }

    /// On loopback, the first voter to receive the leader's release polls the others before they
    /// have received it, so it must poll them again soon.
    #[test]
    fn retries_with_backoff_until_release_arrives() {
        let alive = PreVoteResult::Rejected(Refusal::LeaderAlive { remaining_micros: 900_000 });
        for (cause, delays) in [
            (ElectionCause::LeaderReleased, [12_500, 25_000, 50_000, 100_000, 200_000, 250_000]),
            (ElectionCause::LeaderSuspected, [250_000; 6]),
        ] {
            let mut node = second_priority_voter();
            sent_requests(&mut node);
            let policy = node.cx.retry_policy();
            let priority = node.cx.own_priority(NOW);
            let mut campaign = Campaign::new(NOW, cause, Duration::ZERO, priority);
            let mut now = NOW;
            // The delay stays at its maximum.
            for delay in delays.into_iter().chain([250_000; 100]) {
                campaign.tick(now, &mut node.cx);
                let [request_id] = sent_requests(&mut node)[..] else {
                    panic!("{cause:?}: no request sent")
                };
                campaign.on_pre_vote_reply(
                    now,
                    "c".parse().unwrap(),
                    &reply(request_id, alive),
                    policy,
                );
                now = now + Duration::from_micros(delay);
                campaign.tick(now - Duration::from_nanos(1), &mut node.cx);
                assert_eq!(sent_requests(&mut node), [], "{cause:?}: before {delay}");
            }
        }
    }

    #[test]
    fn ignores_superseded_pre_vote_reply() {
        let mut node = second_priority_voter();
        sent_requests(&mut node);
        let (policy, priority) = (node.cx.retry_policy(), node.cx.own_priority(NOW));
        let mut campaign = Campaign::new(NOW, ElectionCause::NoLeader, Duration::ZERO, priority);
        let at = |ms| NOW + Duration::from_millis(ms);
        let mut request_ids = Vec::new();
        for ms in [0, 50, 150] {
            campaign.tick(at(ms), &mut node.cx);
            request_ids.extend(sent_requests(&mut node));
        }
        let [first, second, third] = request_ids[..] else { panic!("{request_ids:?}") };
        let mut deliver_reply = |now, request_id| {
            let granted = PreVoteResult::WouldGrant { remaining_micros: 500_000 };
            campaign.on_pre_vote_reply(
                at(now),
                "c".parse().unwrap(),
                &reply(request_id, granted),
                policy,
            )
        };
        assert_eq!(deliver_reply(200, second), Some(Duration::from_millis(150)));
        assert_eq!(deliver_reply(201, first), None);
        assert_eq!(deliver_reply(202, second), None);
        assert_eq!(deliver_reply(203, third), Some(Duration::from_millis(53)));
        // The promise expiry is measured from the request, not from the reply.
        assert_eq!(campaign.quorum_free_at(at(204), &node.cx), at(650));
    }
}
