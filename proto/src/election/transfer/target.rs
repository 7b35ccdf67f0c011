//! Leadership transfer: the target's side.
//!
//! The target reports that it is ready when it is eligible and a quorum would vote for it once the
//! leader has released its term. It campaigns immediately on `TimeoutNow`. That election is an
//! ordinary one, so nothing here affects safety.
//!
//! # Invariants
//!
//! 1. A transfer request binds no voter and changes no term.
//! 2. The pre-vote is skipped only if this voter reported ready to the same leader process in the
//!    same term. That report does not expire, because leader work may take a long time to stop.

use ringrift_wire::{
    Message, NodeId, PreVoteReply, PreVoteResult, Refusal, TransferRejection, TransferReply,
    TransferRequest,
};
use std::collections::BTreeSet;

use super::Timeouts;
use crate::election::context::Context;
use crate::election::pre_vote::PreVotePoll;
use crate::election::ranking::Ineligible;
use crate::time::Instant;

/// A transfer request being evaluated by its target, with the pre-vote results so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::election) struct ReadinessCheck {
    from: NodeId,
    nonce: u64,
    request: TransferRequest,
    until: Instant,
    poll: PreVotePoll,
    /// The voters that would vote for this one once the leader has released its term.
    willing: BTreeSet<NodeId>,
    /// The highest term that any voter reported.
    highest_term: u64,
    is_ready: bool,
}

impl ReadinessCheck {
    /// Handles a transfer request, given the `previous` check. Returns the check to continue with,
    /// or `None` if this voter declines.
    pub(in crate::election) fn on_request(
        previous: Option<Self>,
        now: Instant,
        cx: &mut Context,
        from: NodeId,
        nonce: u64,
        request: &TransferRequest,
    ) -> Option<Self> {
        if let Some(rejection) = rejection_reason(cx, now, from) {
            reply(cx, from, request, Some(rejection));
            return None;
        }

        match previous {
            Some(check) if (check.from, check.nonce, check.request) == (from, nonce, *request) => {
                if check.is_ready {
                    // The leader is retrying, so the reply was lost.
                    reply(cx, from, request, None);
                }
                Some(check)
            }
            _ => Some(Self {
                from,
                nonce,
                request: *request,
                until: now + Timeouts::of(cx).quorum(),
                poll: PreVotePoll::default(),
                // The leader is polled like any other voter, because its store may have failed.
                willing: BTreeSet::from([cx.setup.id]),
                highest_term: request.term,
                is_ready: false,
            }),
        }
    }

    /// Returns the willing voters and their highest term, if this voter reported ready to the given
    /// leader process in `term`. Only then may the pre-vote be skipped.
    pub(in crate::election) fn into_ready(
        self,
        from: NodeId,
        nonce: u64,
        term: u64,
    ) -> Option<(BTreeSet<NodeId>, u64)> {
        let is_same_leader = (self.from, self.nonce, self.request.term) == (from, nonce, term);
        (is_same_leader && self.is_ready).then_some((self.willing, self.highest_term))
    }

    /// Polls the other voters, and replies to the leader once a reachable quorum is willing or the
    /// poll times out. Returns `true` on timeout, after which the check is discarded.
    pub(in crate::election) fn tick(&mut self, now: Instant, cx: &mut Context) -> bool {
        if self.is_ready {
            return false;
        }

        let reaches_quorum = cx.reaches_quorum(now);
        if reaches_quorum && self.willing.len() >= cx.voters().quorum() {
            self.is_ready = true;
            reply(cx, self.from, &self.request, None);
            return false;
        }

        if now >= self.until {
            reply(cx, self.from, &self.request, Some(TransferRejection::NoQuorum));
            return true;
        }

        let mut voters = cx.peers.ids();
        voters.retain(|id| !reaches_quorum || !self.willing.contains(id));
        let priority = cx.own_priority(now);
        let next_at = self.poll.send_due(now, cx, &voters, priority);
        cx.out.wake_at(next_at.min(self.until), "transfer request");
        false
    }

    /// Records a pre-vote reply. Returns whether it belongs to this check.
    pub(in crate::election) fn on_pre_vote_reply(
        &mut self,
        now: Instant,
        cx: &mut Context,
        from: NodeId,
        reply: &PreVoteReply,
    ) -> bool {
        let Some(sent_at) = self.poll.match_reply(from, reply.request_id) else { return false };
        self.highest_term = self.highest_term.max(reply.term);

        // A voter that is still in contact with the leader will be freed by the release, and a
        // voter that outranks the target will vote for it anyway.
        let willing = matches!(
            reply.result,
            PreVoteResult::WouldGrant { .. }
                | PreVoteResult::Outranked(_)
                | PreVoteResult::Rejected(Refusal::LeaderAlive { .. })
        );
        if willing {
            self.willing.insert(from);
        }

        cx.report_round_trip(now, from, now.since(sent_at));
        true
    }
}

fn reply(
    cx: &mut Context,
    to: NodeId,
    request: &TransferRequest,
    rejection: Option<TransferRejection>,
) {
    let TransferRequest { request_id, term, .. } = *request;
    let set = cx.voters().id;
    cx.out.send(to, Message::TransferReply(TransferReply { set, request_id, term, rejection }));
}

/// Returns why this voter cannot succeed `from`. Quorum reachability is left to the pre-vote,
/// because earlier round trips may be stale if the voter has just reconnected.
fn rejection_reason(cx: &Context, now: Instant, from: NodeId) -> Option<TransferRejection> {
    match cx.ineligible(now) {
        Some(Ineligible::Observer) => Some(TransferRejection::VoterSet),
        Some(Ineligible::Stopping) => Some(TransferRejection::Stopping),
        Some(Ineligible::Drained | Ineligible::NeverLeads | Ineligible::WorkFailed { .. }) => {
            Some(TransferRejection::Drained)
        }
        Some(Ineligible::StoreFailed) => Some(TransferRejection::Store),
        Some(Ineligible::Abstaining { .. }) => Some(TransferRejection::Abstaining),
        Some(Ineligible::NoQuorum) | None => {
            let follows_other = cx.leader.leader(now).is_some_and(|known| known.id != from);
            follows_other.then_some(TransferRejection::NotFollowing)
        }
    }
}
