//! A nonce challenge that protects against replayed election messages.
//!
//! Replayed datagrams decrypt just like the originals, and a process that has just started does not
//! know which ones it has already received. It therefore sends a random number to each voter's
//! process, which only a live process can echo. Until a process has echoed it, that process can
//! neither announce a leader nor obtain a promise (a voter's commitment not to vote for anyone else
//! during a lease).
//!
//! # Invariants
//!
//! 1. The challenge loses no important message: the latest request for a promise is deferred until
//!    the response arrives.
//! 2. Challenges are rate-limited, so two processes that have not verified each other do not send
//!    one for every datagram.

use core::time::Duration;
use ringrift_wire::{Message, NodeId, Ping, VoterSet};
use std::collections::BTreeMap;

use crate::membership::NO_DIGEST;
use crate::rng::Rng;
use crate::time::Instant;

/// The challenge state of one voter.
#[derive(Clone, Debug)]
struct VoterState {
    /// The random number. It never changes, so that an ack for any of the pings counts.
    challenge: u32,
    /// When the challenge was last sent.
    challenged_at: Option<Instant>,
    /// The boot nonce of the last process that passed the challenge.
    verified_nonce: Option<u64>,
    /// The deferred message, with its arrival time and the boot nonce of its sender.
    deferred: Option<(Instant, u64, Message)>,
}

/// Tracks which process of each voter has passed the challenge.
#[derive(Clone, Debug)]
pub(super) struct LiveProcesses {
    voters: BTreeMap<NodeId, VoterState>,
    /// How long a deferred message remains valid.
    timeout: Duration,
    rng: Rng,
}

impl LiveProcesses {
    pub(super) fn new(timeout: Duration, seed: u64) -> Self {
        Self { voters: BTreeMap::new(), timeout, rng: Rng::new(seed) }
    }

    /// Switches to a new voter set.
    pub(super) fn set_voters(&mut self, voters: &VoterSet) {
        self.voters.retain(|&id, _| voters.contains(id));
        for id in voters.ids() {
            let challenge = self.rng.next_u64() as u32;
            let unverified =
                VoterState { challenge, challenged_at: None, verified_nonce: None, deferred: None };
            self.voters.entry(id).or_insert(unverified);
        }
    }

    /// Returns whether this process of a voter has yet to pass the challenge. Non-voters are
    /// exempt, because they cannot obtain promises.
    pub(super) fn is_unverified(&self, id: NodeId, nonce: u64) -> bool {
        self.voters.get(&id).is_some_and(|voter| voter.verified_nonce != Some(nonce))
    }

    /// Returns the challenge ping for a voter, unless one was sent very recently.
    pub(super) fn challenge(&mut self, now: Instant, id: NodeId) -> Option<Message> {
        let min_interval = self.timeout / 16;
        let voter = self.voters.get_mut(&id)?;
        if voter.challenged_at.is_some_and(|sent_at| now.since(sent_at) < min_interval) {
            return None;
        }
        voter.challenged_at = Some(now);
        Some(Message::Ping(Ping {
            request_id: voter.challenge,
            digest: NO_DIGEST,
            wants_beacon: true,
            beacon: None,
            updates: Vec::new(),
        }))
    }

    /// Defers a message until its sender has passed the challenge, replacing any earlier one.
    pub(super) fn defer(&mut self, now: Instant, id: NodeId, nonce: u64, message: &Message) {
        if let Some(voter) = self.voters.get_mut(&id) {
            voter.deferred = Some((now, nonce, message.clone()));
        }
    }

    /// Handles an ack. If it passes the challenge, returns the deferred message unless that has
    /// expired.
    pub(super) fn on_ack(
        &mut self,
        now: Instant,
        id: NodeId,
        nonce: u64,
        echoed_challenge: u32,
    ) -> Option<Message> {
        let voter = self.voters.get_mut(&id).filter(|voter| voter.challenge == echoed_challenge)?;
        voter.verified_nonce = Some(nonce);
        let (received_at, sender_nonce, message) = voter.deferred.take()?;
        (sender_nonce == nonce && now.since(received_at) < self.timeout).then_some(message)
    }
}
