//! The substitutions that normalize a state for the model checker. See `safety/normalization.rs`.

use ringrift_wire::{NodeId, Voter, VoterSet};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::lease::LeaseGrant;
use super::record::{Promise, VoteRecord};
use crate::time::Instant;

/// A shift in time and a permutation of node names, which together map a state to its normal form.
#[derive(Clone, Copy)]
pub struct Renaming<'a> {
    /// The current time in the original state.
    pub now: Instant,
    /// The time that replaces `now`. Must be late enough that no instant is shifted below zero.
    pub new_now: Instant,
    /// The number of requested writes that have not completed.
    pub pending_writes: u64,
    /// A permutation of the voters' names.
    pub name: &'a dyn Fn(NodeId) -> NodeId,
}

impl Renaming<'_> {
    /// Shifts `at`, so that its distance from `then` equals its original distance from `now`.
    #[must_use]
    pub fn instant(&self, at: Instant) -> Instant {
        if at < self.now {
            self.new_now - self.now.since(at)
        } else {
            self.new_now + self.now.until(at)
        }
    }

    /// Maps a promise, or returns `None` if it has expired.
    #[must_use]
    pub fn promise(&self, promise: &Promise) -> Option<Promise> {
        let to = (self.name)(promise.to);
        let until = self.instant(promise.until);
        (promise.until > self.now).then_some(Promise { to, until, ..*promise })
    }

    /// Maps a vote record.
    #[must_use]
    pub fn record(&self, record: &VoteRecord) -> VoteRecord {
        let voted_for = record.voted_for.map(self.name);
        // The safety core never reads this flag when it makes a decision.
        let removed = false;
        VoteRecord { voted_for, removed, voters: self.voters(&record.voters), ..record.clone() }
    }

    pub(crate) fn voters(&self, set: &Arc<VoterSet>) -> Arc<VoterSet> {
        if set.ids().all(|id| (self.name)(id) == id) {
            return Arc::clone(set);
        }
        let voters = set.voters().iter().map(|voter| Voter { id: (self.name)(voter.id), ..*voter });
        let mut renamed = VoterSet::new(set.id, voters);
        (renamed.target_size, renamed.next) = (set.target_size, set.next.map(self.name));
        renamed.cluster = set.cluster;
        renamed.work_stop = set.work_stop;
        Arc::new(renamed)
    }

    pub(crate) fn grant(&self, grant: LeaseGrant) -> LeaseGrant {
        let [ends_at, sent_at] = [grant.ends_at, grant.sent_at].map(|at| self.instant(at));
        LeaseGrant { ends_at, sent_at }
    }

    /// Drops the expired grants and maps the rest.
    pub(crate) fn grants(&self, grants: &mut BTreeMap<NodeId, LeaseGrant>) {
        grants.retain(|_, grant| grant.ends_at > self.now);
        grants.values_mut().for_each(|grant| *grant = self.grant(*grant));
        self.keys(grants);
    }

    pub(crate) fn keys<V>(&self, map: &mut BTreeMap<NodeId, V>) {
        let old = core::mem::take(map);
        map.extend(old.into_iter().map(|(id, value)| ((self.name)(id), value)));
    }
}
