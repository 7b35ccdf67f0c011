//! The voter's side: granting votes, acknowledging heartbeats and making promises.

use core::time::Duration;
use ringrift_wire::{
    Heartbeat, HeartbeatReply, Message, NodeId, Priority, Refusal, Release, Verdict, VoteReply,
    VoteRequest, VoterSet,
};
use std::sync::Arc;

use super::super::limits;
use super::super::record::{Promise, Write};
use super::{Core, PastPromise, ReleasedTerm, Role, micros};
use crate::time::Instant;

/// A request for a promise, made by a vote request or a heartbeat.
#[derive(Clone, Copy, Debug)]
struct PromiseRequest {
    to: NodeId,
    nonce: u64,
    term: u64,
    lease: Duration,
}

impl Core {
    /// Grants a vote. The reply is sent once the vote is durable.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing. The caller sends the refusal or defers the request.
    pub fn vote(
        &mut self,
        now: Instant,
        from: NodeId,
        nonce: u64,
        request: &VoteRequest,
    ) -> Result<(), Refusal> {
        let lease = Duration::from_millis(u64::from(request.lease_ms));
        // Refuse a candidate with an older voter set, because its majority might not overlap a
        // majority of the newer set.
        if request.set < self.record.voters.id {
            return Err(Refusal::VoterSet);
        }

        let promise_request = PromiseRequest { to: from, nonce, term: request.term, lease };
        let promise_check = self.check_promise(now, &promise_request);
        if !matches!(promise_check, Ok(()) | Err(Refusal::Promised { .. })) {
            return promise_check;
        }

        // Report refusals that last for the whole term before temporary ones, so that the candidate
        // does not wait in vain.
        if request.term < self.record.term {
            return Err(Refusal::Term);
        }
        let is_same_candidate = (self.record.voted_for, self.record.nonce) == (Some(from), nonce);
        if request.term == self.record.term && !is_same_candidate {
            return Err(Refusal::Voted);
        }

        promise_check?;
        if let Some(until) = self.abstains_until(now) {
            return Err(Refusal::Abstaining { remaining_micros: micros(now.until(until)) });
        }

        self.abandon_candidacy();
        let promise_write = self.make_promise(now, promise_request, None);
        debug_assert_eq!(
            (self.record.term, self.record.voted_for, self.record.nonce),
            (request.term, Some(from), nonce),
            "I1: a granted vote must be the recorded vote of its term"
        );

        let reply = VoteReply {
            set: self.record.voters.id,
            term: request.term,
            request_id: request.request_id,
            store: self.store_id(),
            verdict: Verdict::Granted,
        };
        self.hold(from, Message::VoteReply(reply), promise_write);
        Ok(())
    }

    /// Acknowledges a heartbeat. The reply is sent once the promise has been written.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing. The caller sends the refusal.
    pub fn acknowledge(
        &mut self,
        now: Instant,
        from: NodeId,
        nonce: u64,
        heartbeat: &Heartbeat,
        priority: Priority,
    ) -> Result<(), Refusal> {
        let lease = Duration::from_millis(u64::from(heartbeat.lease_ms));
        if heartbeat.term < self.record.term {
            return Err(Refusal::Term);
        }

        // A candidate yields to an established leader.
        if self.is_candidate() {
            self.abandon_candidacy();
        }

        let promise_request = PromiseRequest { to: from, nonce, term: heartbeat.term, lease };
        self.check_promise(now, &promise_request)?;

        // A leader always stamps its voter set with its own term, so ignore any other set.
        let is_stamped_by_leader = |voters: &&Arc<VoterSet>| {
            voters.id == heartbeat.set && heartbeat.set.term == heartbeat.term
        };
        let voters = heartbeat.voters.as_ref().filter(is_stamped_by_leader);
        let is_promised = self.promise(now).is_some();
        let promise_write = self.make_promise(now, promise_request, voters);

        // A heartbeat to a non-voter is an invitation. The leader admits the store ID in any
        // acknowledgement that names its current set, even for a heartbeat sent before this node
        // was removed, so generate the new ID first. `hold` delays the reply until that ID is
        // durable.
        let own_set = &self.record.voters;
        let is_invited = own_set.id >= heartbeat.set && !own_set.contains(self.config.me);
        if is_invited && self.identity.accept_invitation(own_set.id, is_promised) {
            self.write_record();
        }

        let reply = HeartbeatReply {
            set: self.record.voters.id,
            term: heartbeat.term,
            request_id: heartbeat.request_id,
            store: self.store_id(),
            priority,
            verdict: Verdict::Granted,
        };
        self.hold(from, Message::HeartbeatReply(reply), promise_write);
        Ok(())
    }

    /// Performs the checks common to votes and acknowledgements.
    fn check_promise(&self, now: Instant, request: &PromiseRequest) -> Result<(), Refusal> {
        let &PromiseRequest { to, nonce, term, lease } = request;
        if !self.store_works {
            return Err(Refusal::Store);
        }
        if lease > limits::longest_lease(self.config.max_lease) {
            return Err(Refusal::Lease);
        }

        if self
            .released
            .get(&to)
            .is_some_and(|released| released.nonce == nonce && term <= released.term)
        {
            return Err(Refusal::Term);
        }

        let is_to_other = |promise: &Promise| !promise.is_to(to, nonce);
        if let Some(promise) = self.promise(now).filter(is_to_other) {
            return Err(Refusal::Promised { remaining_micros: micros(now.until(promise.until)) });
        }
        // Defense in depth: a leader's promise to itself already covers its lease.
        if matches!(self.role, Role::Leader(_)) {
            return Err(Refusal::Promised { remaining_micros: micros(self.lease_duration) });
        }
        Ok(())
    }

    /// Returns the term that a refusal reports to `candidate`: this voter's own term, or a higher
    /// one that was released in that node's name.
    #[must_use]
    pub fn refusal_term(&self, candidate: NodeId) -> u64 {
        self.record.term.max(self.released.get(&candidate).map_or(0, |released| released.term))
    }

    /// Records the promise, the term and any newer voter set. Returns the ID of the promise write.
    fn make_promise(
        &mut self,
        now: Instant,
        request: PromiseRequest,
        voters: Option<&Arc<VoterSet>>,
    ) -> u64 {
        let PromiseRequest { to, nonce, term, lease } = request;
        let is_new_term = term > self.record.term;
        assert!(term >= self.record.term, "I4: the term must never decrease");
        debug_assert!(
            self.promise(now).is_none_or(|promise| promise.is_to(to, nonce)),
            "I2: a promise to another process is still in effect"
        );
        debug_assert!(matches!(self.role, Role::Follower), "I3: only a follower makes promises");

        // Fold any forgotten promise into this one. The leader was elected by a quorum that had no
        // other promises and will not vote in a lower term, so a forgotten promise to another node
        // can no longer benefit that node. An abstaining voter can therefore act normally once it
        // has heard from the leader.
        let abstains_until = self.abstains_until(now);
        self.forgotten_before = None;
        let existing_until =
            self.promise.filter(|promise| promise.is_to(to, nonce)).map(|promise| promise.until);
        let existing_until = existing_until.max(abstains_until);
        let until = existing_until.unwrap_or(Instant::ZERO).max(now + lease);
        let promise = Promise { to, nonce, term, until };
        debug_assert!(
            self.promise(now).is_none_or(|previous| previous.until <= until),
            "I2: renewing a promise must not shorten it"
        );

        let longest_lease = self.longest_lease_after(now, lease, until);
        let own_set = &self.record.voters;
        let voters = voters.filter(|new| new.id > own_set.id && new.is_same_cluster(own_set));
        if is_new_term || longest_lease != self.record.longest_lease || voters.is_some() {
            if is_new_term {
                let record = &mut self.record;
                (record.term, record.voted_for, record.nonce) = (term, Some(to), nonce);
            }
            self.record.longest_lease = longest_lease;
            if let Some(voters) = voters {
                self.adopt_voters(voters);
            }
            self.write_record();
        }

        self.promise = Some(promise);
        self.past_promises.record(PastPromise { to, nonce, term, made_at: now });
        self.write(Write::Promise(Some(promise)))
    }

    /// Releases a promise early if it was made to that process in that term. A crash release also
    /// covers earlier terms.
    ///
    /// Returns whether an unexpired promise was released.
    pub fn release(&mut self, now: Instant, from: NodeId, release: &Release) -> bool {
        let released = ReleasedTerm { nonce: release.nonce, term: release.term };
        let last_released = self.released.entry(from).or_insert(released);
        if last_released.nonce != released.nonce || last_released.term < released.term {
            *last_released = released;
        }

        let is_released = |promise: &Promise| {
            let covers_term = if release.dead {
                promise.term <= release.term
            } else {
                promise.term == release.term
            };
            promise.is_to(from, release.nonce) && covers_term
        };

        let was_active = self.promise(now).is_some();
        if self.promise.as_ref().is_some_and(is_released) {
            self.promise = None;
            // Clear the stored promise, so that a restart does not restore it.
            if was_active {
                self.write(Write::Promise(None));
            }
            return was_active;
        }
        false
    }
}
