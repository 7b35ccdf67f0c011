//! The candidate's and leader's side: requesting and counting votes, renewing the lease, and
//! resigning.

use ringrift_wire::{
    Heartbeat, HeartbeatReply, Message, NodeId, Priority, Refusal, Verdict, VoteReply, VoteRequest,
};
use std::sync::Arc;

use super::super::lease::LeaseGrant;
use super::super::record::Promise;
use super::super::tally::QuorumProof;
use super::anchor::Anchor;
use super::voters::{Confirmation, Invited};
use super::{Candidacy, Core, Leading, Output, Role};
use crate::past_promises::PastPromise;
use crate::time::{Instant, millis_u32};

/// The effect of a reply to a vote request or heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyOutcome {
    /// The reply is late, unsolicited or a duplicate, and has no effect.
    Ignored,
    /// A vote or an acknowledgement, with the grant that it confirms.
    Granted(LeaseGrant),
    Refused(Refusal),
    /// The deciding vote of an election or re-election.
    Won(LeaseGrant),
}

impl Core {
    /// Becomes a candidate in a term higher than both `above_term` and the current term. A leader
    /// remains leader while it campaigns.
    ///
    /// Returns the new term, or `None` if this node is not a voter, has a failing store, is
    /// abstaining, or has promised another process. Votes can be requested once its own vote is
    /// durable.
    pub fn campaign(&mut self, now: Instant, above_term: u64) -> Option<u64> {
        let (me, nonce) = (self.config.me, self.config.nonce);
        let is_promised_elsewhere =
            self.promise(now).is_some_and(|promise| !promise.is_to(me, nonce));
        let abstains = self.abstains_until(now).is_some();
        if !self.is_voter() || !self.store_works || is_promised_elsewhere || abstains {
            return None;
        }

        let term = self.record.term.max(above_term).checked_add(1)?;
        if self.is_candidate() {
            self.abandon_candidacy();
        }

        let candidacy = Candidacy::new(term);
        match &mut self.role {
            Role::Leader(leading) => {
                if let Some(old) = leading.reelection.replace(candidacy) {
                    self.in_flight.forget_term(old.tally.term());
                }
            }
            Role::Follower | Role::Candidate(_) => self.role = Role::Candidate(candidacy),
        }

        let record = &mut self.record;
        (record.term, record.voted_for, record.nonce) = (term, Some(me), nonce);
        let promised_until = self.renew_own_promise(now, term);
        self.record.longest_lease =
            self.longest_lease_after(now, self.lease_duration, promised_until);
        self.write_record();
        Some(term)
    }

    /// Extends this node's promise to itself, and returns when it expires.
    fn renew_own_promise(&mut self, now: Instant, term: u64) -> Instant {
        let until = self
            .promise
            .map_or(Instant::ZERO, |promise| promise.until)
            .max(now + self.lease_duration);
        let (to, nonce) = (self.config.me, self.config.nonce);
        self.promise = Some(Promise { to, nonce, term, until });
        self.past_promises.record(PastPromise { to, nonce, term, made_at: now });
        until
    }

    /// Sends a vote request to the voters in `recipients`. A sole voter wins immediately.
    ///
    /// Returns the grant that the votes will confirm, or `None` unless this node is a candidate
    /// whose own vote is durable.
    pub fn request_votes(
        &mut self,
        now: Instant,
        recipients: &[NodeId],
        priority: Priority,
    ) -> Option<LeaseGrant> {
        let (me, lease) = (self.config.me, self.lease_duration);
        let grant = LeaseGrant::new(now, lease, self.config.drift_ppm);
        let candidacy = self.candidacy_mut().filter(|candidacy| candidacy.is_durable)?;
        candidacy.tally.grant(me, grant);
        let term = candidacy.tally.term();
        debug_assert_eq!(
            (self.record.term, self.record.voted_for),
            (term, Some(me)),
            "I1: a candidate's own vote must be the recorded vote of its term"
        );

        let request_id = self.next_request_id();
        self.in_flight.record(now, request_id, term, grant);
        self.renew_own_promise(now, term);

        let lease_ms = millis_u32(lease);
        let request =
            VoteRequest { set: self.record.voters.id, term, request_id, lease_ms, priority };
        for &to in recipients {
            self.outputs.push_back(Output::Send { to, message: Message::VoteRequest(request) });
        }

        self.count_votes(now);
        Some(grant)
    }

    /// Returns whether this node is a candidate whose own vote is durable.
    #[must_use]
    pub fn can_request_votes(&self) -> bool {
        self.candidacy().is_some_and(|candidacy| candidacy.is_durable)
    }

    /// Counts the reply to a vote request.
    pub fn on_vote_reply(&mut self, now: Instant, from: NodeId, reply: &VoteReply) -> ReplyOutcome {
        // A voter that has lost its disk has a different store ID and does not count.
        let is_voter = self.record.voters.contains_store(from, reply.store);
        let lost_disk = Verdict::Refused(Refusal::VoterSet);
        match if is_voter { reply.verdict } else { lost_disk } {
            Verdict::Granted => {
                let Some(grant) = self.in_flight.find(reply.request_id, reply.term) else {
                    return ReplyOutcome::Ignored;
                };

                if let Some(candidacy) = self.candidacy_mut()
                    && candidacy.tally.term() == reply.term
                {
                    candidacy.tally.grant(from, grant);
                }
                self.record_grant(from, grant);

                if self.count_votes(now) {
                    ReplyOutcome::Won(grant)
                } else {
                    ReplyOutcome::Granted(grant)
                }
            }
            Verdict::Refused(refusal) => {
                let request = self
                    .tally()
                    .and_then(|tally| self.in_flight.find(reply.request_id, tally.term()));
                if let Some(candidacy) = self.candidacy_mut()
                    && request.is_some()
                {
                    candidacy.tally.refuse(from, refusal);
                    return ReplyOutcome::Refused(refusal);
                }
                ReplyOutcome::Ignored
            }
        }
    }

    /// Counts the reply to a heartbeat.
    pub fn on_heartbeat_reply(&mut self, from: NodeId, reply: &HeartbeatReply) -> ReplyOutcome {
        match reply.verdict {
            Verdict::Granted => match self.in_flight.find(reply.request_id, reply.term) {
                Some(grant) => self.count_acknowledgement(from, reply, grant),
                None => ReplyOutcome::Ignored,
            },
            Verdict::Refused(refusal) if self.in_flight.contains(reply.request_id) => {
                ReplyOutcome::Refused(refusal)
            }
            Verdict::Refused(_) => ReplyOutcome::Ignored,
        }
    }

    fn count_acknowledgement(
        &mut self,
        from: NodeId,
        reply: &HeartbeatReply,
        grant: LeaseGrant,
    ) -> ReplyOutcome {
        let voters = &self.record.voters;
        let Role::Leader(leading) = &mut self.role else { return ReplyOutcome::Ignored };

        if voters.contains_store(from, reply.store) {
            if reply.set >= voters.id {
                leading.confirmation.stored_by.insert(from);
            }
            self.record_grant(from, grant);
        } else if let Some(invited) = &mut leading.confirmation.invited
            && invited.id == from
            // A reply from before the node learned of its removal carries a store ID that a copy of
            // its disk may still have.
            && reply.set >= voters.id
        {
            *invited = Invited { id: from, acknowledged: Some((reply.store, grant)) };
        } else {
            return ReplyOutcome::Refused(Refusal::VoterSet);
        }

        ReplyOutcome::Granted(grant)
    }

    fn record_grant(&mut self, from: NodeId, grant: LeaseGrant) {
        if let Role::Leader(leading) = &mut self.role {
            debug_assert!(self.record.voters.contains(from), "rule 6: only voters renew a lease");
            let latest = leading.acknowledged.entry(from).or_insert(grant);
            *latest = grant.max(*latest);
            leading.anchor.advance(&self.record.voters, [(from, grant.sent_at)]);
        }
    }

    /// Becomes leader if the tally proves a quorum. Returns whether it did.
    fn count_votes(&mut self, now: Instant) -> bool {
        let proof = self.tally().and_then(|tally| tally.quorum_proof(now, &self.record.voters));
        proof.is_some_and(|proof| self.lead(proof))
    }

    /// Becomes leader. This is the only way to do so.
    fn lead(&mut self, proof: QuorumProof) -> bool {
        let term = proof.term();
        assert!(term == self.record.term, "a leader must have voted for itself in its term");
        debug_assert!(
            self.leading_term().is_none_or(|previous| previous < term),
            "I4: a re-election must raise the term"
        );

        let mut acknowledged = proof.into_grants();
        let (mut previous_lease, mut anchor) = (None, Box::<Anchor>::default());
        if let Role::Leader(previous) = &self.role {
            for (voter, grant) in &previous.acknowledged {
                let latest = acknowledged.entry(*voter).or_insert(*grant);
                *latest = *grant.max(latest);
            }
            previous_lease = previous.confirmation.previous_lease;
            anchor.clone_from(&previous.anchor);
        }
        anchor.advance(
            &self.record.voters,
            acknowledged.iter().map(|(&voter, grant)| (voter, grant.sent_at)),
        );

        // Stamp the set with the new term, which only its winner may do. Heartbeats need not wait
        // for this write: until it completes, the leader just does not count itself as having
        // stored the set.
        let work_proposal = self.work_proposal();
        let voters = Arc::make_mut(&mut self.record.voters);
        voters.id.term = term;
        if let Some(proposal) = work_proposal {
            voters.work_stop = proposal.work_stop();
        }
        if let Some(address) = self.address {
            voters.set_address(self.config.me, address);
        }

        let mut confirmation = Confirmation::new(Arc::clone(&self.record.voters));
        confirmation.previous_lease = previous_lease;
        self.write_record();
        self.role = Role::Leader(Leading {
            term,
            acknowledged,
            anchor,
            reelection: None,
            confirmation,
            work_proposal: None,
        });
        true
    }

    /// Sends a heartbeat to the voters in `recipients`. Renewal needs no write, because the
    /// leader's own vote for its term is already durable.
    ///
    /// Returns the request ID and the grant, for measuring round trips, or `None` if this node does
    /// not lead at `now`.
    pub fn send_heartbeats(
        &mut self,
        now: Instant,
        recipients: &[NodeId],
    ) -> Option<(u64, LeaseGrant)> {
        let term = self.leading_term()?;
        if !self.leads(now) {
            return None;
        }

        let lease = self.lease_duration;
        let grant = LeaseGrant::new(now, lease, self.config.drift_ppm);
        let request_id = self.next_request_id();
        self.in_flight.record(now, request_id, term, grant);
        self.record_grant(self.config.me, grant);
        self.renew_own_promise(now, self.record.term);
        debug_assert!(
            self.lease().map(|lease| lease.ends_at) <= self.promise.map(|promise| promise.until),
            "I3: a leader's promise to itself must cover its lease"
        );

        let Role::Leader(leading) = &self.role else { return None };
        let (set, lease_ms) = (self.record.voters.id, millis_u32(lease));
        for &to in recipients {
            let is_stored = leading.confirmation.stored_by.contains(&to);
            let voters = (!is_stored).then(|| Arc::clone(&self.record.voters));
            let heartbeat = Heartbeat { set, term, request_id, lease_ms, voters };
            self.outputs.push_back(Output::Send { to, message: Message::Heartbeat(heartbeat) });
        }
        Some((request_id, grant))
    }

    /// Abandons a candidacy: late votes are ignored, and the voters are released. Returns the
    /// abandoned term.
    ///
    /// A leader's re-election is abandoned without a release, and its old term continues.
    pub fn abandon_candidacy(&mut self) -> Option<u64> {
        match &mut self.role {
            Role::Follower => None,
            Role::Candidate(candidacy) => {
                let term = candidacy.tally.term();
                self.become_follower(&[term]);
                Some(term)
            }
            Role::Leader(leading) => {
                let term = leading.reelection.take()?.tally.term();
                self.in_flight.forget_term(term);
                Some(term)
            }
        }
    }

    /// Stops leading immediately and releases the voters. Returns the term that ended.
    pub fn resign(&mut self) -> Option<u64> {
        let Role::Leader(leading) = &self.role else { return None };
        let term = leading.term;
        let mut terms = vec![term];
        // Also release the term of a running or failed re-election, which can no longer be won.
        if self.record.term > term {
            terms.push(self.record.term);
        }
        self.become_follower(&terms);
        Some(term)
    }

    /// Resigns if the lease has expired, so that this node never leads in that term again. Returns
    /// the term that ended.
    pub fn expire(&mut self, now: Instant) -> Option<u64> {
        if matches!(self.role, Role::Leader(_)) && !self.leads(now) { self.resign() } else { None }
    }

    fn become_follower(&mut self, terms: &[u64]) {
        self.role = Role::Follower;
        self.in_flight.clear();
        let (me, nonce) = (self.config.me, self.config.nonce);
        if self.promise.is_some_and(|promise| promise.is_to(me, nonce)) {
            self.promise = None;
        }
        for &term in terms {
            debug_assert!(
                term <= self.record.term,
                "I5: the next campaign must be in a higher term than any released one"
            );
            self.send_release(nonce, term, false);
        }
    }
}
