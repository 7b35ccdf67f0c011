//! The voter's side: votes, acknowledgements and promises given to others.

use core::time::Duration;
use ringrift_wire::{
    Heartbeat, HeartbeatReply, Message, NodeId, Priority, Refusal, Release, Verdict, VoteReply,
    VoteRequest, VoterSet,
};
use std::sync::Arc;

use super::super::limits;
use super::super::record::{Promise, Write};
use super::{Core, Mandate, ReleasedTerm, micros};
use crate::time::Instant;

/// A promise that is asked for.
#[derive(Clone, Copy, Debug)]
struct Asked {
    to: NodeId,
    nonce: u64,
    term: u64,
    lease: Duration,
}

impl Core {
    /// Answers a [`VoteRequest`]: a vote that leaves once it is durable, or the reason for none.
    ///
    /// # Errors
    /// Why the vote is refused; the caller sends or postpones the refusal.
    pub fn vote(
        &mut self,
        now: Instant,
        from: NodeId,
        nonce: u64,
        asked: &VoteRequest,
    ) -> Result<(), Refusal> {
        let lease = Duration::from_millis(u64::from(asked.lease_ms));
        // Its majority may share no voter with one of the newer set (rule 2 of the voter set).
        if asked.set < self.record.voters.id {
            return Err(Refusal::VoterSet);
        }
        let asking = Asked { to: from, nonce, term: asked.term, lease };
        let bound = self.may_promise(now, &asking);
        if !matches!(bound, Ok(()) | Err(Refusal::Promised { .. })) {
            return bound;
        }
        // What holds for the whole term is said before what passes: nobody waits for it.
        if asked.term < self.record.term {
            return Err(Refusal::Term);
        }
        let same = (self.record.voted_for, self.record.nonce) == (Some(from), nonce);
        if asked.term == self.record.term && !same {
            return Err(Refusal::Voted);
        }
        bound?;
        if let Some(until) = self.abstains_until(now) {
            return Err(Refusal::Abstaining { free_in_us: micros(now.until(until)) });
        }
        self.give_up();
        let promise_write = self.take_term(now, asking, None);
        let answer = VoteReply {
            set: self.record.voters.id,
            term: asked.term,
            number: asked.number,
            store: self.store(),
            verdict: Verdict::Granted,
        };
        self.hold(from, Message::VoteReply(answer), promise_write);
        Ok(())
    }

    /// Acknowledges a heartbeat once the promise is written, or says why not.
    ///
    /// # Errors
    /// Why it is refused; the caller sends the refusal.
    pub fn acknowledge(
        &mut self,
        now: Instant,
        from: NodeId,
        nonce: u64,
        beat: &Heartbeat,
        priority: Priority,
    ) -> Result<(), Refusal> {
        let lease = Duration::from_millis(u64::from(beat.lease_ms));
        if beat.term < self.record.term {
            return Err(Refusal::Term);
        }
        // A candidacy that has not been won is no reason to refuse a leader.
        if self.is_candidate() {
            self.give_up();
        }
        let asking = Asked { to: from, nonce, term: beat.term, lease };
        self.may_promise(now, &asking)?;
        // A leader has confirmed its set in its own term (rule 3 of the voter set).
        let is_own = |voters: &&Arc<VoterSet>| voters.id == beat.set && beat.set.term == beat.term;
        let voters = beat.voters.as_ref().filter(is_own);
        let is_promised = self.promise(now).is_some();
        let promise_write = self.take_term(now, asking, voters);
        // The leader admits the number in any acknowledgement that names its current set, including
        // one for a heartbeat from before this node was removed. `hold` waits for the write.
        let own = &self.record.voters;
        let is_invited = own.id >= beat.set && !own.contains(self.rules.me);
        if is_invited && self.identity.accept_invitation(own.id, is_promised) {
            self.write_record();
        }
        let answer = HeartbeatReply {
            set: self.record.voters.id,
            term: beat.term,
            number: beat.number,
            store: self.store(),
            priority,
            verdict: Verdict::Granted,
        };
        self.hold(from, Message::HeartbeatReply(answer), promise_write);
        Ok(())
    }

    /// What votes and acknowledgements have in common.
    fn may_promise(&self, now: Instant, asked: &Asked) -> Result<(), Refusal> {
        let &Asked { to, nonce, term, lease } = asked;
        if !self.store_works {
            return Err(Refusal::Store);
        }
        if lease > limits::longest_lease(self.rules.max_lease) {
            return Err(Refusal::Lease);
        }
        if self.released.get(&to).is_some_and(|it| it.nonce == nonce && term <= it.term) {
            return Err(Refusal::Term);
        }
        let other = |promise: &Promise| !promise.is_to(to, nonce);
        if let Some(promise) = self.promise(now).filter(other) {
            return Err(Refusal::Promised { free_in_us: micros(now.until(promise.until)) });
        }
        // The promise to itself covers a leader's lease; this says so twice.
        if matches!(self.mandate, Mandate::Held(_)) {
            return Err(Refusal::Promised { free_in_us: micros(self.lease) });
        }
        Ok(())
    }

    /// The highest term in which this voter refuses every process of that name: its own, or one that was released in
    /// that name.
    #[must_use]
    pub fn term_refused_to(&self, asker: NodeId) -> u64 {
        self.record.term.max(self.released.get(&asker).map_or(0, |released| released.term))
    }

    /// Notes term, holder, promise, and the voter set if it is newer; returns the number of the
    /// promise's write.
    fn take_term(&mut self, now: Instant, asked: Asked, voters: Option<&Arc<VoterSet>>) -> u64 {
        let Asked { to, nonce, term, lease } = asked;
        let longest_lease = self.record.longest_lease.max(lease);
        let newer = term > self.record.term;
        assert!(term >= self.record.term, "a term never falls");
        let own = &self.record.voters;
        let voters = voters.filter(|new| new.id > own.id && new.is_of_cluster_of(own));
        if newer || longest_lease > self.record.longest_lease || voters.is_some() {
            if newer {
                let record = &mut self.record;
                (record.term, record.voted_for, record.nonce) = (term, Some(to), nonce);
            }
            self.record.longest_lease = longest_lease;
            if let Some(voters) = voters {
                self.take_voters(voters);
            }
            self.write_record();
        }
        // A forgotten promise becomes part of this one. Whoever leads was elected by a quorum that had promised
        // nothing to anybody else and votes in no lower term, so a promise to another helps that one no more. Hence a
        // voter that abstains is as good as any other once it has heard the leader.
        let forgotten = self.abstains_until(now);
        self.forgot_until = None;
        let kept = self.promise.filter(|it| it.is_to(to, nonce)).map(|it| it.until);
        let kept = kept.max(forgotten);
        let until = kept.unwrap_or(Instant::ZERO).max(now + lease);
        let promise = Promise { to, nonce, term, until };
        self.promise = Some(promise);
        self.write(Write::Promise(Some(promise)))
    }

    /// Frees a promise early: only one to that process, and only of that term.
    ///
    /// Returns whether a running promise was freed.
    pub fn release(&mut self, now: Instant, from: NodeId, release: &Release) -> bool {
        let released = ReleasedTerm { nonce: release.nonce, term: release.term };
        let known = self.released.entry(from).or_insert(released);
        if known.nonce != released.nonce || known.term < released.term {
            *known = released;
        }
        let matches = |p: &Promise| {
            let term = if release.dead { p.term <= release.term } else { p.term == release.term };
            p.is_to(from, release.nonce) && term
        };
        let running = self.promise(now).is_some();
        if self.promise.as_ref().is_some_and(matches) {
            self.promise = None;
            // A restart need not keep what was freed.
            if running {
                self.write(Write::Promise(None));
            }
            return running;
        }
        false
    }
}
