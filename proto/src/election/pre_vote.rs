//! Sends pre-vote requests and matches their replies, for both campaigns and leadership transfers.

use ringrift_wire::{Message, NodeId, PreVote, Priority};
use std::collections::{BTreeMap, VecDeque};

use super::context::Context;
use super::peers::MIN_RTT_BUDGET;
use super::retry::{Backoff, RetryPolicy};
use crate::latest::push_bounded;
use crate::time::Instant;

/// How many outstanding requests are tracked per voter. A round trip can take longer than the retry
/// delay.
const MAX_OUTSTANDING: usize = 16;

/// The outstanding pre-vote requests to each other voter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PreVotePoll(BTreeMap<NodeId, Requests>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Requests {
    /// The ID and send time of each request not yet superseded by a reply to a later one, oldest
    /// first.
    outstanding: VecDeque<(u64, Instant)>,
    retry: Backoff,
}

impl PreVotePoll {
    /// Sends a pre-vote request to each of `voters` that is due. Returns when the next one is due.
    pub(super) fn send_due(
        &mut self,
        now: Instant,
        cx: &mut Context,
        voters: &[NodeId],
        priority: Priority,
    ) -> Instant {
        let (set, term, policy) = (cx.voters().id, cx.term(), cx.retry_policy());
        // In a new cluster, the first request often reaches a voter before the voter set does, and
        // is dropped. Retry it before the voter with the next highest priority starts to campaign.
        let policy = if cx.gate.is_bootstrapping {
            RetryPolicy { first_delay: MIN_RTT_BUDGET, ..policy }
        } else {
            policy
        };

        let mut next_at = Instant::NEVER;
        for &to in voters {
            let new_requests =
                || Requests { outstanding: VecDeque::new(), retry: policy.starting_at(now) };
            let requests = self.0.entry(to).or_insert_with(new_requests);
            if requests.retry.take_if_due(now) {
                let request_id = cx.out.next_request_id();
                push_bounded(&mut requests.outstanding, MAX_OUTSTANDING, (request_id, now));
                cx.out.send(to, Message::PreVote(PreVote { set, request_id, term, priority }));
            }

            next_at = next_at.min(requests.retry.next_at());
        }
        next_at
    }

    /// Matches a reply to its request. Returns the send time, or `None` if the request is unknown
    /// or a later one has already been answered.
    pub(super) fn match_reply(&mut self, voter: NodeId, request_id: u64) -> Option<Instant> {
        let outstanding = &mut self.0.get_mut(&voter)?.outstanding;
        let index = outstanding.iter().position(|&(sent_id, _)| sent_id == request_id)?;
        outstanding.drain(..=index).next_back().map(|(_, sent_at)| sent_at)
    }

    /// Schedules the next request to `voter` for `at`, and restarts the backoff from there.
    pub(super) fn reschedule(&mut self, voter: NodeId, at: Instant, policy: RetryPolicy) {
        if let Some(requests) = self.0.get_mut(&voter) {
            requests.retry =
                Backoff::new(at, (policy.first_delay * 2).min(policy.max_delay), policy.max_delay);
        }
    }
}
