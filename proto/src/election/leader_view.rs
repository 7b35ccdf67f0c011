//! Tracks the current leader, from its own heartbeats or from beacons relayed by other nodes.
//!
//! # Invariants
//!
//! 1. Knowledge of a leader expires with its lease, measured from when its heartbeat was received.
//! 2. A beacon never appears fresher than the heartbeat that it is based on.
//! 3. A released term is never accepted again.

use core::time::Duration;
use ringrift_wire::{Beacon, NodeId, VoterSetId};
use std::collections::BTreeMap;

use crate::time::{Instant, millis_u32};

/// The most recent information about a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    pub id: NodeId,
    pub nonce: u64,
    pub term: u64,
    /// The sequence number of the newest heartbeat.
    pub heartbeat_id: u64,
    /// When that heartbeat was received, corrected for the age of the beacon.
    pub heard_at: Instant,
    /// The leader's lease duration.
    pub lease: Duration,
    /// How long this hint stays valid: the lease duration, or longer on an observer.
    pub kept_for: Duration,
    /// When the leader's own heartbeat last arrived here.
    pub direct_at: Option<Instant>,
}

impl LeaderHint {
    /// Returns when this hint expires.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        self.heard_at + self.kept_for
    }

    /// Returns when to start asking other voters for fresher news of the leader.
    pub(super) fn query_at(&self) -> Instant {
        self.heard_at + self.kept_for / 2
    }

    /// Returns when to start suspecting the leader.
    pub(super) fn suspect_at(&self) -> Instant {
        self.heard_at + self.kept_for * 3 / 4
    }
}

/// This node's view of the current leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderView {
    hint: Option<LeaderHint>,
    /// The minimum lifetime of a hint.
    min_lifetime: Duration,
    /// The process nonce and term that each node last released.
    released: BTreeMap<NodeId, (u64, u64)>,
}

impl LeaderView {
    /// Sets the minimum lifetime of future hints.
    pub(super) const fn keep_for(&mut self, min_lifetime: Duration) {
        self.min_lifetime = min_lifetime;
    }

    /// Returns the leader, unless its hint has expired.
    #[must_use]
    pub fn leader(&self, now: Instant) -> Option<&LeaderHint> {
        self.hint.as_ref().filter(|hint| now < hint.valid_until())
    }

    /// Returns the last known leader, even if its hint has expired.
    #[must_use]
    pub const fn last(&self) -> Option<&LeaderHint> {
        self.hint.as_ref()
    }

    /// Records a heartbeat received directly from the leader.
    pub fn heartbeat(&mut self, now: Instant, incoming: &Beacon) {
        self.update(now, now, Some(now), incoming);
    }

    /// Records a relayed beacon. `asked_at` is when it was requested, or `now` if it was
    /// unsolicited.
    pub fn beacon(&mut self, now: Instant, asked_at: Instant, beacon: &Beacon) {
        let age = Duration::from_millis(u64::from(beacon.age_ms));
        // Ignore a beacon that predates this clock's origin.
        if age <= asked_at.since(Instant::ZERO) {
            self.update(now, asked_at - age, None, beacon);
        }
    }

    fn update(
        &mut self,
        now: Instant,
        heard_at: Instant,
        direct_at: Option<Instant>,
        beacon: &Beacon,
    ) {
        let lease = Duration::from_millis(u64::from(beacon.lease_ms));
        let incoming = LeaderHint {
            id: beacon.leader,
            nonce: beacon.nonce,
            term: beacon.term,
            heartbeat_id: beacon.heartbeat_id,
            heard_at,
            lease,
            kept_for: lease.max(self.min_lifetime),
            direct_at,
        };

        let released = self.released.get(&incoming.id);
        if released.is_some_and(|&(nonce, term)| nonce == incoming.nonce && incoming.term <= term)
            || now >= incoming.valid_until()
        {
            return;
        }

        let is_same_process =
            |hint: &&LeaderHint| (hint.id, hint.nonce) == (incoming.id, incoming.nonce);
        if let Some(hint) = self.leader(now) {
            let is_stale = incoming.term == hint.term && incoming.heard_at <= hint.heard_at;
            if incoming.term < hint.term || is_stale {
                return;
            }
        }

        let direct_at = incoming.direct_at.or(self
            .hint
            .as_ref()
            .filter(is_same_process)
            .and_then(|hint| hint.direct_at));
        self.hint = Some(LeaderHint { direct_at, ..incoming });
    }

    /// Records the release of a term. Returns whether that removed the followed leader.
    pub fn release(&mut self, from: NodeId, nonce: u64, term: u64) -> bool {
        let released = self.released.entry(from).or_insert((nonce, term));
        if released.0 != nonce || released.1 < term {
            *released = (nonce, term);
        }
        let is_released =
            |hint: &LeaderHint| hint.id == from && hint.nonce == nonce && hint.term <= term;
        let was_followed = self.hint.as_ref().is_some_and(is_released);
        if was_followed {
            self.hint = None;
        }
        was_followed
    }

    /// Clears the followed leader, when this node becomes leader itself.
    pub fn forget(&mut self) {
        self.hint = None;
    }

    /// Returns a beacon that relays the current hint.
    #[must_use]
    pub fn to_beacon(&self, now: Instant, set: VoterSetId) -> Option<Beacon> {
        self.leader(now).map(|hint| Beacon {
            leader: hint.id,
            nonce: hint.nonce,
            term: hint.term,
            heartbeat_id: hint.heartbeat_id,
            age_ms: millis_u32(now.since(hint.heard_at)).saturating_add(1),
            lease_ms: millis_u32(hint.lease),
            set,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LEASE: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos((100 + seconds) * 1_000_000_000)
    }

    fn incoming(name: &str, term: u64) -> Beacon {
        let (leader, set) = (name.parse().unwrap(), VoterSetId::default());
        Beacon { leader, nonce: 1, term, heartbeat_id: 5, age_ms: 0, lease_ms: 10_000, set }
    }

    #[test]
    fn relayed_hint_expires_with_lease() {
        let (mut first, mut second, mut third) =
            (LeaderView::default(), LeaderView::default(), LeaderView::default());
        first.heartbeat(at(0), &incoming("a", 3));
        assert!(first.leader(at(9)).is_some() && first.leader(at(10)).is_none());
        second.beacon(at(4), at(4), &first.to_beacon(at(4), VoterSetId::default()).unwrap());
        assert!(second.leader(at(9)).is_some() && second.leader(at(10)).is_none());
        third.beacon(at(8), at(7), &second.to_beacon(at(8), VoterSetId::default()).unwrap());
        assert!(
            third.leader(at(8)).is_some() && third.leader(at(9)).is_none(),
            "age is measured from the request"
        );
    }

    #[test]
    fn ignores_released_term() {
        let mut view = LeaderView::default();
        view.heartbeat(at(0), &incoming("a", 3));
        let late = view.to_beacon(at(0), VoterSetId::default()).unwrap();
        assert!(view.release("a".parse().unwrap(), 1, 3));
        view.beacon(at(0), at(0), &late);
        view.heartbeat(at(0), &incoming("a", 3));
        assert_eq!(view.leader(at(0)), None);
        view.heartbeat(at(0), &incoming("a", 4));
        assert!(view.leader(at(0)).is_some(), "a later term is accepted");
    }

    #[test]
    fn lower_term_does_not_displace_live_leader() {
        let mut view = LeaderView::default();
        view.heartbeat(at(0), &incoming("a", 3));
        view.heartbeat(at(1), &incoming("b", 2));
        assert_eq!(view.leader(at(1)).unwrap().id, "a".parse().unwrap());
        view.heartbeat(at(11), &incoming("b", 2));
        assert_eq!(view.leader(at(11)).unwrap().id, "b".parse().unwrap());
    }

    proptest! {
        /// A hint never outlasts the heartbeat's lease, however many hops relay
        /// it on request.
        #[test]
        fn beacon_chain_never_outlasts_lease(
            hops in prop::collection::vec((0..4_000u64, 0..4_000u64), 1..6),
        ) {
            let ms = |ms: u64| Instant::from_nanos((100_000 + ms) * 1_000_000);
            let mut sender = LeaderView::default();
            sender.heartbeat(ms(0), &incoming("a", 3));
            let mut now = 0;
            for (wait, travel) in hops {
                let asked_at = ms(now);
                now += wait;
                let Some(beacon) = sender.to_beacon(ms(now), VoterSetId::default()) else { return Ok(()) };
                now += travel;
                let mut receiver = LeaderView::default();
                receiver.beacon(ms(now), asked_at, &beacon);
                if let Some(hint) = receiver.leader(ms(now)) {
                    prop_assert!(hint.valid_until() <= ms(0) + LEASE);
                }
                sender = receiver;
            }
        }

        /// An arbitrary beacon is trusted for no longer than its stated lease, even if it predates
        /// the clock's origin.
        #[test]
        fn any_beacon_is_bounded(
            now in prop_oneof![Just(0u64), Just(u64::MAX), any::<u64>()],
            age_ms: u32, lease_ms: u32, term: u64,
        ) {
            let now = Instant::from_nanos(now);
            let beacon = Beacon {
                leader: "a".parse().unwrap(), nonce: 1, term, heartbeat_id: 1, age_ms, lease_ms,
                set: VoterSetId::default(),
            };
            let mut view = LeaderView::default();
            view.beacon(now, now, &beacon);
            prop_assert!(view.leader(now).is_none() || age_ms < lease_ms);
            if let Some(hint) = view.leader(now) {
                prop_assert!(hint.valid_until() <= now + Duration::from_millis(u64::from(lease_ms)));
                let later = view.to_beacon(now, VoterSetId::default()).unwrap();
                prop_assert!(later.age_ms > age_ms && later.lease_ms == lease_ms);
            }
        }
    }
}
