//! Lease arithmetic: how long a leader may act, given the acknowledgements that it has received.
//!
//! A voter measures its promise from the *arrival* of a request, while the leader measures its
//! lease from the *send*. A lease therefore expires before the promises that back it, whatever the
//! network delay. A drift margin covers clocks that run at different rates, and a guard interval
//! covers the time between checking the lease and acting on it.
//!
//! # Invariants
//!
//! 1. A grant expires at `sent_at + length * (1 - rho) / (1 + rho) - guard`, where `rho` is the
//!    maximum clock drift. It is never measured from the reply.
//! 2. A reply only counts for the request that it identifies.
//! 3. With a quorum of `q`, the lease expires with the `q`-th latest grant.
//! 4. Promises may differ in duration. Each voter's latest-expiring grant is the one that counts,
//!    so a lease never expires earlier than its holder was told.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use super::renaming::Renaming;
pub use crate::time::under_drift;

use crate::time::Instant;

/// How many outstanding requests are tracked. The oldest is evicted first, which can only shorten a
/// lease.
pub const MAX_SENDS: usize = 1_024;

const GUARD_MIN: Duration = Duration::from_millis(2);

/// The time that one voter has granted by acknowledging a request. Also represents a whole lease,
/// as the earliest-expiring grant of its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseGrant {
    /// When the grant expires.
    pub ends_at: Instant,
    /// When the request was sent.
    pub sent_at: Instant,
}

impl LeaseGrant {
    /// Creates the grant for a request that asks for a promise of `length`.
    #[must_use]
    pub fn new(sent_at: Instant, length: Duration, drift_ppm: u32) -> Self {
        Self { ends_at: sent_at + under_drift(length, drift_ppm) - guard(length), sent_at }
    }

    /// Returns when a lease of `length` would have been renewed in order to expire at the same time
    /// as this one.
    ///
    /// After the lease duration shrinks, an earlier and longer grant expires last for a while, and
    /// is as good as a recent renewal.
    #[must_use]
    pub fn renewed_at(self, length: Duration, drift_ppm: u32) -> Instant {
        let nominal = Self::new(self.sent_at, length, drift_ppm);
        self.sent_at + self.ends_at.since(nominal.ends_at)
    }
}

/// Returns the guard interval subtracted from a lease: 1% of it, but at least 2 ms.
#[must_use]
pub fn guard(lease: Duration) -> Duration {
    GUARD_MIN.max(lease / 100)
}

/// Returns the lease backed by `grants`, which include the leader's own, or `None` if there are
/// fewer than `quorum`.
#[must_use]
pub fn lease<'a>(
    grants: impl Iterator<Item = &'a LeaseGrant>,
    quorum: usize,
) -> Option<LeaseGrant> {
    let mut grants: Vec<LeaseGrant> = grants.copied().collect();
    grants.sort_unstable_by_key(|grant| Reverse(*grant));
    grants.get(quorum.checked_sub(1)?).copied()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentRequest {
    request_id: u64,
    term: u64,
    grant: LeaseGrant,
}

/// The requests whose replies can still extend the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InFlight(VecDeque<SentRequest>);

impl InFlight {
    /// Records a request, and evicts those whose grants have expired.
    pub fn record(&mut self, now: Instant, request_id: u64, term: u64, grant: LeaseGrant) {
        while self.0.front().is_some_and(|old| old.grant.ends_at <= now) {
            self.0.pop_front();
        }
        if self.0.len() == MAX_SENDS {
            self.0.pop_front();
        }
        self.0.push_back(SentRequest { request_id, term, grant });
    }

    /// Returns the grant for the request with this ID and term, if it is still tracked.
    #[must_use]
    pub fn find(&self, request_id: u64, term: u64) -> Option<LeaseGrant> {
        self.0
            .iter()
            .rev()
            .find(|sent| sent.request_id == request_id && sent.term == term)
            .map(|sent| sent.grant)
    }

    /// Returns whether the request with this ID is still tracked, in any term.
    #[must_use]
    pub fn contains(&self, request_id: u64) -> bool {
        self.0.iter().any(|sent| sent.request_id == request_id)
    }

    /// Discards the requests of `term`, so that replies to them are ignored.
    pub fn forget_term(&mut self, term: u64) {
        self.0.retain(|sent| sent.term != term);
    }

    /// Discards all requests.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Drops expired requests, merges those sent at the same time, and renumbers the rest from 1.
    /// Returns a map from old IDs to new ones.
    pub(super) fn normalise(&mut self, renaming: Renaming<'_>) -> BTreeMap<u64, u64> {
        let mut new_ids = BTreeMap::new();
        let mut kept: VecDeque<SentRequest> = VecDeque::new();
        for sent in self.0.iter().filter(|sent| sent.grant.ends_at > renaming.now) {
            let grant = renaming.grant(sent.grant);
            let is_duplicate =
                |existing: &SentRequest| (existing.term, existing.grant) == (sent.term, grant);
            let request_id = match kept.iter().find(|existing| is_duplicate(existing)) {
                Some(existing) => existing.request_id,
                None => {
                    let request_id = kept.len() as u64 + 1;
                    kept.push_back(SentRequest { request_id, term: sent.term, grant });
                    request_id
                }
            };
            new_ids.insert(sent.request_id, request_id);
        }

        self.0 = kept;
        new_ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LEASE: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn grant(ms: u64) -> LeaseGrant {
        LeaseGrant::new(at(ms), LEASE, 0)
    }

    #[test]
    fn lease_expires_with_oldest_grant_of_quorum() {
        let grants = [500, 100, 300].map(grant);
        assert_eq!(lease(grants.iter(), 2), Some(grant(300)));
        assert_eq!(grant(300).ends_at, at(300) + LEASE - Duration::from_millis(10));
        assert_eq!(lease(grants[..1].iter(), 2), None);
    }

    #[test]
    fn drift_margin_covers_both_clocks() {
        // The leader's clock is 1% slow and the voter's is 1% fast, so the factor is 0.99 / 1.01.
        assert_eq!(
            under_drift(Duration::from_nanos(1_010_000), 10_000),
            Duration::from_nanos(990_000)
        );
        assert_eq!(under_drift(Duration::MAX, 0), Duration::from_nanos(u64::MAX));
        assert_eq!(under_drift(LEASE, 1_000_000), Duration::ZERO);
    }

    #[test]
    fn reply_matches_request_id_and_term() {
        let mut sends = InFlight::default();
        sends.record(at(0), 1, 7, grant(0));
        sends.record(at(10), 2, 7, grant(10));
        assert_eq!(sends.find(1, 7), Some(grant(0)));
        assert_eq!(sends.find(1, 8), None, "another term");
        assert_eq!(sends.find(3, 7), None, "never sent");
        sends.forget_term(7);
        assert_eq!(sends.find(2, 7), None, "released");
    }

    #[test]
    fn sends_are_bounded() {
        let mut sends = InFlight::default();
        for request_id in 0..3 * MAX_SENDS as u64 {
            sends.record(at(0), request_id, 1, grant(0));
        }
        assert_eq!(sends.0.len(), MAX_SENDS);
        sends.record(at(2_000), 9_999_999, 1, grant(2_000));
        assert_eq!(sends.0.len(), 1, "expired requests are evicted");
    }

    fn any_length() -> impl Strategy<Value = Duration> {
        prop_oneof![
            Just(Duration::ZERO),
            Just(Duration::MAX),
            Just(Duration::from_nanos(u64::MAX)),
            (0..20_000_000_000u64).prop_map(Duration::from_nanos),
            any::<u64>().prop_map(Duration::from_nanos),
        ]
    }

    fn any_instant() -> impl Strategy<Value = Instant> {
        let nanos = prop_oneof![Just(0), Just(u64::MAX), any::<u64>(), 0..20_000_000_000u64];
        nanos.prop_map(Instant::from_nanos)
    }

    prop_compose! {
        fn any_grant()(sent_at in any_instant(), length in any_length(), ppm in any::<u32>()) -> LeaseGrant {
            LeaseGrant::new(sent_at, length, ppm)
        }
    }

    proptest! {
        /// For any drift and duration: a promise measured from any later arrival on
        /// the fastest permitted clock outlasts the grant measured on the slowest.
        #[test]
        fn grant_expires_before_promise(
            sent_at in any_instant(), lease in any_length(), ppm in any::<u32>(),
            delay in 0..10_000_000_000u64,
        ) {
            let length = under_drift(lease, ppm);
            prop_assert!(length <= lease);
            let grant = LeaseGrant::new(sent_at, lease, ppm);
            prop_assert!(grant.ends_at <= sent_at + Duration::from_nanos(delay) + lease);
            // Compare in real time: the promise on the fast clock, the grant on the slow one.
            let rho = u128::from(ppm.min(1_000_000));
            let promise = lease.as_nanos() * (1_000_000 - rho);
            prop_assert!(length.as_nanos() * (1_000_000 + rho) <= promise);
        }

        /// A quorum of grants lasts at least as long as the lease, and another
        /// grant of any duration never shortens it.
        #[test]
        fn lease_is_backed_by_quorum_and_never_shrinks(
            grants in prop::collection::vec(any_grant(), 0..7), quorum in 0..8usize, extra_grant in any_grant(),
        ) {
            let held = lease(grants.iter(), quorum);
            prop_assert_eq!(held.is_some(), quorum > 0 && quorum <= grants.len());
            let Some(held) = held else { return Ok(()) };
            let covering_grants = grants.iter().filter(|grant| grant.ends_at >= held.ends_at).count();
            prop_assert!(covering_grants >= quorum);
            let mut renewed = grants.clone();
            renewed[0] = renewed[0].max(extra_grant);
            let added = grants.iter().chain([&extra_grant]);
            for grown in [lease(renewed.iter(), quorum), lease(added, quorum)] {
                prop_assert!(grown >= Some(held));
            }
        }
    }
}
