//! Per-voter state: round-trip time, priority and latest reports.

use core::time::Duration;
use ringrift_wire::{NodeId, Priority, Release, VoterSet, VoterSetId};
use std::collections::BTreeMap;

use super::LastResponse;
use crate::time::Instant;

pub(super) const MIN_RTT_BUDGET: Duration = Duration::from_millis(5);
const MAX_RTT_BUDGET: Duration = Duration::from_secs(1);
/// The longest round trip that timeouts allow for.
pub(super) const MAX_RTT: Duration = Duration::from_secs(1);
const INITIAL_RTT_BUDGET: Duration = Duration::from_millis(50);
/// Caps a round-trip sample at this multiple of the smoothed value. A paused process replies late
/// to everything that it received meanwhile, which says nothing about the network and must not slow
/// down later elections. A network that really slows down is recognized after several samples.
const MAX_SAMPLE_RATIO: u32 = 4;

/// A voter's state according to membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerHealth {
    /// Not seen yet; it may still be starting.
    #[default]
    Unknown,
    Alive,
    /// Suspected since the given time.
    Suspected(Instant),
    /// Dead, departed or never seen, since the given time.
    Gone(Instant),
}

/// The voter expected to preempt the current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    pub id: NodeId,
    /// The expected time, if known.
    pub at: Option<Instant>,
}

/// This node's information about another voter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerState {
    pub health: PeerHealth,
    /// When the last round trip of any kind completed.
    pub round_trip_at: Option<Instant>,
    /// The smoothed round-trip time (RFC 6298, alpha = 1/8).
    pub smoothed_rtt: Option<Duration>,
    /// The voter's last reported priority.
    pub priority: Option<Priority>,
    /// The nonce of the process that sent the voter's last election message; kept only where voters
    /// run health checks.
    pub(super) nonce: Option<u64>,
    /// When the temporary penalties on the voter's priority expire, according to its last report.
    pub settles_at: Instant,
    /// If this voter leads, the voter that it last announced as about to preempt it.
    pub successor: Option<Successor>,
    /// The voter's last reported term.
    pub term: Option<u64>,
    /// The candidate that it voted for in that term, as far as this node observed.
    pub voted_for: Option<NodeId>,
    /// The ID of its last reported voter set.
    pub set: Option<VoterSetId>,
    /// The voter's last reported store ID.
    pub store: Option<u64>,
    /// The leader that it last reported.
    pub reports_leader: Option<NodeId>,
    /// The voter's latest election message, and when that arrived.
    pub last_response: Option<(Instant, LastResponse)>,
    /// The release sent when this process started, to be resent on first contact.
    pub(super) missed_release: Option<Release>,
}

impl PeerState {
    /// Records the term that the voter has reported. A vote belongs to the term in which it was cast.
    pub(super) fn record_term(&mut self, term: u64) {
        if self.term.replace(term) != Some(term) {
            self.voted_for = None;
        }
    }
}

/// The other voters, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers {
    by_id: BTreeMap<NodeId, PeerState>,
    max_budget: Duration,
}

impl Peers {
    pub(super) fn new(max_budget: Duration) -> Self {
        let max_budget = max_budget.clamp(MIN_RTT_BUDGET, MAX_RTT_BUDGET);
        Self { by_id: BTreeMap::new(), max_budget }
    }

    /// Tracks exactly the other voters in `set`, keeping the state of those that remain.
    pub(super) fn set_voters(&mut self, previous: &VoterSet, set: &VoterSet, me: NodeId) {
        self.by_id.retain(|&id, _| set.contains(id));
        for voter in set.voters().iter().filter(|voter| voter.id != me) {
            let peer = self.by_id.entry(voter.id).or_default();
            // A readmitted voter has a new store ID, and this node may have missed its removal.
            if !previous.contains_store(voter.id, voter.store) {
                peer.store = peer.store.filter(|&reported| reported == voter.store);
            }
        }
    }

    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&PeerState> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: NodeId) -> Option<&mut PeerState> {
        self.by_id.get_mut(&id)
    }

    /// Iterates over the peers in name order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &PeerState)> {
        self.by_id.iter().map(|(id, peer)| (*id, peer))
    }

    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        self.by_id.keys().copied().collect()
    }

    /// Discards the store IDs that the voters have reported.
    pub(super) fn forget_stores(&mut self) {
        for peer in self.by_id.values_mut() {
            peer.store = None;
        }
    }

    /// Discards reports that name a leader other than the new `leader`.
    pub(super) fn forget_reports_of_others(&mut self, leader: NodeId) {
        for peer in self.by_id.values_mut() {
            peer.reports_leader = peer.reports_leader.filter(|reported| *reported == leader);
        }
    }

    /// Discards the voter sets that the other followers of `leader` have reported. Followers exchange
    /// no election messages, so those reports would outlast the next change of the voters.
    pub(super) fn forget_sets_of_followers(&mut self, leader: NodeId) {
        for (_, peer) in self.by_id.iter_mut().filter(|(id, _)| **id != leader) {
            peer.set = None;
        }
    }

    /// Forgets the priority of a voter that has restarted: the health of its last process says
    /// nothing about this one.
    pub(super) fn record_process(&mut self, id: NodeId, nonce: u64) {
        if let Some(peer) = self.by_id.get_mut(&id)
            && peer.nonce.replace(nonce).is_some_and(|before| before != nonce)
        {
            peer.priority = None;
        }
    }

    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.by_id.get(&id).is_some_and(|peer| matches!(peer.health, PeerHealth::Gone(_)))
    }

    /// Records a round-trip sample.
    pub(super) fn record_round_trip(&mut self, now: Instant, id: NodeId, rtt: Duration) {
        let Some(peer) = self.by_id.get_mut(&id) else { return };
        peer.round_trip_at = Some(now);
        peer.smoothed_rtt = Some(peer.smoothed_rtt.map_or(rtt, |old| {
            let sample = rtt.min(old.saturating_mul(MAX_SAMPLE_RATIO) + MIN_RTT_BUDGET);
            (old * 7 + sample) / 8
        }));
    }

    /// Stops treating earlier round trips as proof of reachability.
    pub(super) fn forget_round_trips(&mut self) {
        for peer in self.by_id.values_mut() {
            peer.round_trip_at = None;
        }
    }

    /// Counts the voters, including this node, that responded within `window`. A node that has lost
    /// its vote store cannot vote and is excluded.
    pub(super) fn reachable_count(
        &self,
        now: Instant,
        window: Duration,
        voters: &VoterSet,
    ) -> usize {
        let can_vote = |(id, peer): &(&NodeId, &PeerState)| {
            peer.round_trip_at.is_some_and(|at| now.since(at) <= window)
                && peer.store.is_none_or(|store| voters.contains_store(**id, store))
        };
        1 + self.by_id.iter().filter(can_vote).count()
    }

    /// Returns the slowest smoothed round trip, up to [`MAX_RTT`], or zero before any is known.
    ///
    /// Timeouts are derived from this, and retry delays from [`Peers::rtt_budget`]. The budget is
    /// capped so that retries fit into the lease, and may be less than one round trip.
    pub(super) fn slowest_rtt(&self) -> Duration {
        let slowest = self.by_id.values().filter_map(|peer| peer.smoothed_rtt).max();
        slowest.unwrap_or_default().min(MAX_RTT)
    }

    /// Returns the time allowed for a request and its reply: twice the slowest smoothed round trip,
    /// or 50 ms before any is known. The result is at least 5 ms, and at most 1 s or the limit
    /// derived from the heartbeat interval.
    #[must_use]
    pub fn rtt_budget(&self) -> Duration {
        let slowest = self.by_id.values().filter_map(|peer| peer.smoothed_rtt).max();
        slowest.map_or(INITIAL_RTT_BUDGET, |rtt| rtt * 2).clamp(MIN_RTT_BUDGET, self.max_budget)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::test_network::voter_set;
    use ringrift_wire::Voter;

    fn budget_after(heartbeat_ms: u64, samples_ms: impl IntoIterator<Item = u64>) -> Duration {
        let [me, other] = ["a", "b"].map(|name| name.parse().unwrap());
        let mut peers = Peers::new(Duration::from_millis(heartbeat_ms) / 2);
        peers.set_voters(&VoterSet::default(), &voter_set(&[me, other]), me);
        for rtt in samples_ms {
            peers.record_round_trip(Instant::ZERO, other, Duration::from_millis(rtt));
        }
        peers.rtt_budget()
    }

    #[test]
    fn readmission_discards_a_stale_store_id() {
        let [me, other] = ["a", "b"].map(|name| name.parse().unwrap());
        let with_store = |store| {
            let set = voter_set(&[me, other]);
            VoterSet::new(set.id, set.voters().iter().map(|voter| Voter { store, ..*voter }))
        };
        for (reported, listed, expected) in [(1, 2, None), (2, 2, Some(2)), (2, 1, Some(2))] {
            let mut peers = Peers::new(Duration::ZERO);
            peers.set_voters(&VoterSet::default(), &with_store(1), me);
            peers.get_mut(other).unwrap().store = Some(reported);
            peers.set_voters(&with_store(1), &with_store(listed), me);
            assert_eq!(peers.get(other).unwrap().store, expected);
        }
    }

    #[test]
    fn vote_is_not_attributed_to_a_later_term() {
        let voted_for = "a".parse().ok();
        let mut peer = PeerState { term: Some(7), voted_for, ..PeerState::default() };
        peer.record_term(7);
        assert_eq!(peer.voted_for, voted_for);
        peer.record_term(8);
        assert_eq!((peer.term, peer.voted_for), (Some(8), None));
    }

    #[test]
    fn paused_peer_barely_affects_budget() {
        let samples_ms = [1, 1, 4_000, 3_750, 3_500, 3_250, 3_000, 2_750];
        let budget = budget_after(15_000, samples_ms);
        assert!(budget < Duration::from_millis(50), "{budget:?}");
    }

    #[test]
    fn budget_leaves_time_for_heartbeats() {
        assert_eq!(budget_after(60, []), Duration::from_millis(30));
        assert_eq!(budget_after(60, [9_000]), Duration::from_millis(30));
        assert_eq!(budget_after(15_000, [9_000]), Duration::from_secs(1));
    }

    #[test]
    fn first_sample_sets_budget() {
        assert_eq!(budget_after(15_000, [300]), Duration::from_millis(600));
    }

    #[test]
    fn budget_adapts_to_slower_network() {
        let slow = core::iter::repeat_n(400, 30);
        assert!(budget_after(15_000, [1].into_iter().chain(slow)) > Duration::from_millis(600));
    }
}
