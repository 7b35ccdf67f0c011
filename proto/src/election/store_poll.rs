//! Finds the voters that have lost their vote stores while there is no leader.
//!
//! A leader learns the store IDs from its heartbeats, and a candidate from its pre-votes. Any other
//! node has to ask, or it would count every reachable voter towards a quorum that does not exist.

use core::time::Duration;
use ringrift_wire::NodeId;

use super::PeerHealth;
use super::context::Context;
use crate::time::Instant;

/// Also the delay before the first poll, so that an ordinary election causes none.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(super) struct StorePoll {
    /// Set from the first poll until there is a leader.
    last_poll_at: Option<Instant>,
}

impl StorePoll {
    /// Returns the voters to ask now. This needs no timer, because membership wakes the node in
    /// every probe interval.
    pub(super) fn due(&mut self, now: Instant, cx: &mut Context) -> Vec<NodeId> {
        let Some(leaderless_since) = cx.journal.leaderless_since else {
            // Nothing would correct the results from now on.
            if self.last_poll_at.take().is_some() && !cx.safety.leads(now) {
                cx.peers.forget_stores();
            }
            return Vec::new();
        };

        let is_due = now.since(self.last_poll_at.unwrap_or(leaderless_since)) >= POLL_INTERVAL;
        if !is_due || cx.ineligible(now).is_none_or(|reason| reason.may_campaign()) {
            return Vec::new();
        }

        let alive = cx.peers.iter().filter(|(_, peer)| peer.health == PeerHealth::Alive);
        let voters: Vec<NodeId> = alive.map(|(id, _)| id).collect();
        if !voters.is_empty() {
            self.last_poll_at = Some(now);
        }
        voters
    }

    /// Records the store ID in a voter's reply.
    pub(super) fn record(&self, cx: &mut Context, voter: NodeId, store: u64) {
        if self.last_poll_at.is_some()
            && let Some(peer) = cx.peers.get_mut(voter)
        {
            peer.store = Some(store);
        }
    }
}
