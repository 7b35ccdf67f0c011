//! Lets a short TTL run on through an election (rules 11 to 13 of [`crate::locks`]).
//!
//! A leader's [anchor](crate::election::safety::Core::anchor) is the time at which it sent the
//! latest request that a majority acknowledged. If a grant's bound is short, no deadline lies
//! further than that bound beyond the anchor. The next leader learns from the voters how late the
//! anchor can have been, and counts the bound from there rather than from its own election.
//!
//! Only durations cross the network. A delayed report makes a promise seem more recent, and so can
//! only postpone an expiry.

use core::time::Duration;
use ringrift_wire::{NodeId, VoterSet};
use std::collections::BTreeMap;

use super::{LeaderContext, from_millis};
use crate::time::{Instant, under_drift};

/// The longest bound that counts from the anchor. A longer one counts from the present, so that
/// its holder can go on renewing while the leader's quorum is stalled.
pub(super) const MAX_ANCHORED_MS: u32 = 5_500;

pub(super) const fn is_anchored(bound_ms: u32) -> bool {
    bound_ms <= MAX_ANCHORED_MS
}

/// Returns the latest deadline that a recorded bound covers (rule 11: anchored deadlines).
pub(super) fn latest_deadline(cx: LeaderContext, bound_ms: u32) -> Instant {
    (if is_anchored(bound_ms) { cx.anchor } else { cx.now }) + from_millis(bound_ms)
}

/// When each voter last made a promise to an earlier leadership, at the latest, on the new leader's
/// clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PromiseReports(BTreeMap<NodeId, Instant>);

impl PromiseReports {
    /// Records that the last such promise of `voter` was `age` old on its own clock.
    ///
    /// The drift is deducted because the previous leader's clock may have been slow, so that its
    /// anchor was older than it seemed when it gave out a deadline.
    pub fn record(&mut self, now: Instant, voter: NodeId, age: Duration, drift_ppm: u32) {
        self.0.insert(voter, now - under_drift(age, drift_ppm));
    }

    /// Returns a time that no earlier leader's anchor exceeds, if a majority has reported (rule 12:
    /// promise ages).
    #[must_use]
    pub fn last_anchor(&self, voters: &VoterSet) -> Option<Instant> {
        let mut times: Vec<Instant> =
            voters.ids().filter_map(|voter| self.0.get(&voter).copied()).collect();
        times.sort_unstable();
        times.get(voters.quorum() - 1).copied()
    }
}
