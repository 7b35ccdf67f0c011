//! State normalization for the model checker. A running node does not use it.
//!
//! Two states have the same normal form if they differ only in the clock's origin, in the IDs of
//! requests and writes, in expired entries that can no longer have any effect, and in the anchor and
//! the past promises, which only the lock service reads.
//!
//! Normalization preserves behaviour: any step produces the same replies, messages, writes and
//! leadership claims from the normal form as from the original, up to renaming, renumbering and the
//! shift in time.

use ringrift_wire::{HeartbeatReply, Message, NodeId, VoteReply};
use std::collections::BTreeMap;

use super::super::lease::LeaseGrant;
use super::super::renaming::Renaming;
use super::{Anchor, Candidacy, Core, Leading, PastPromises, Role};

impl Core {
    /// Replaces the state with its normal form. Returns a map from old to new IDs for the requests
    /// whose replies still count.
    ///
    /// All outputs must have been polled first.
    pub fn normalise(&mut self, renaming: Renaming<'_>) -> BTreeMap<u64, u64> {
        let abstains = self.abstains_until(renaming.now).is_some();
        self.config.me = (renaming.name)(self.config.me);
        self.record = renaming.record(&self.record);
        self.promise = self.promise.and_then(|promise| renaming.promise(&promise));
        self.past_promises = PastPromises::default();
        self.forgotten_before =
            self.forgotten_before.filter(|_| abstains).map(|at| renaming.instant(at));
        let kept_until = self.keeps_longest_lease_until.filter(|&until| renaming.now < until);
        self.keeps_longest_lease_until = kept_until.map(|until| renaming.instant(until));

        let normalise = |candidacy: &mut Candidacy| candidacy.tally.normalise(renaming);
        match &mut self.role {
            Role::Follower => {}
            Role::Candidate(candidacy) => normalise(candidacy),
            Role::Leader(Leading { acknowledged, anchor, reelection, confirmation, .. }) => {
                **anchor = Anchor::default();
                renaming.grants(acknowledged);
                reelection.iter_mut().for_each(normalise);
                let stored_by = core::mem::take(&mut confirmation.stored_by);
                confirmation.stored_by = stored_by.into_iter().map(renaming.name).collect();
                confirmation.before = renaming.voters(&confirmation.before);
                let lease =
                    confirmation.previous_lease.filter(|lease| lease.ends_at > renaming.now);
                confirmation.previous_lease = lease.map(|lease| renaming.grant(lease));
                if let Some(invited) = &mut confirmation.invited {
                    invited.id = (renaming.name)(invited.id);
                    let is_unexpired =
                        |(_, grant): &(u64, LeaseGrant)| grant.ends_at > renaming.now;
                    let acknowledged = invited.acknowledged.filter(is_unexpired);
                    invited.acknowledged =
                        acknowledged.map(|(store, grant)| (store, renaming.grant(grant)));
                }
            }
        }

        renaming.keys(&mut self.released);

        let completed = self.last_write_id.saturating_sub(renaming.pending_writes);
        let renumber_write = |write_id: &mut u64| *write_id = write_id.saturating_sub(completed);
        renumber_write(&mut self.last_write_id);
        self.record_write.iter_mut().for_each(renumber_write);
        for held in &mut self.held {
            held.to = (renaming.name)(held.to);
            held.pending_writes.iter_mut().flatten().for_each(renumber_write);
        }

        let new_ids = self.in_flight.normalise(renaming);
        self.last_request_id = new_ids.values().copied().max().unwrap_or(0);
        new_ids
    }

    /// Applies the new request IDs of `requester` to the replies held for it, using 0 for requests
    /// that no longer count. Returns whether any reply is held for it.
    pub fn renumber(&mut self, requester: NodeId, new_ids: &BTreeMap<u64, u64>) -> bool {
        let mut has_held_reply = false;
        for held in self.held.iter_mut().filter(|held| held.to == requester) {
            if let Message::VoteReply(VoteReply { request_id, .. })
            | Message::HeartbeatReply(HeartbeatReply { request_id, .. }) = &mut held.message
            {
                *request_id = new_ids.get(request_id).copied().unwrap_or(0);
                has_held_reply = true;
            }
        }
        has_held_reply
    }
}
