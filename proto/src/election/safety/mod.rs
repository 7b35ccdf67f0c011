//! The safety core: votes, promises, leases, the voter set and the durable record.
//!
//! [`Core`] decides which votes and acknowledgements may be given, when they may be sent, who has
//! won an election, how long a leader may act, and when it may change the voters. Timing,
//! priorities and reporting belong to [`super::Election`], which can violate the invariants
//! below only by installing a voter set unconditionally.
//! The model checker in `tests/model` runs this code unchanged.
//!
//! # Invariants
//!
//! The labels match the properties of the model checker. Debug builds assert each node's share of
//! an invariant where it is established. The assertions hold for any input, including forged
//! messages.
//!
//! - I1, I4: A voter grants at most one vote per term, and only sends it once it is durable. Its
//!   term never decreases.
//! - I2, I3: While a promise is in effect, the voter neither votes for nor acknowledges any other
//!   process, whatever the term. A lease starts when the request is sent, and a promise when
//!   it is received.
//! - I3: The stored longest lease covers the rest of every promise that has been sent, so a voter
//!   that forgets its promise abstains for long enough; see `Core::longest_lease_after`.
//! - I5: A process that has released a term ignores late replies for it.
//! - I14: Once a majority has stored a stop of the leader's work, every later leader has it, until
//!   one proposes a start; see `work_stop`.
//! - All of these also hold during voter changes; see [`voters`].

mod anchor;
mod identity;
mod lead;
mod normalization;
mod vote;
pub mod voters;
mod work_stop;

pub use super::renaming::Renaming;
pub use lead::ReplyOutcome;
pub use voters::VoterChangeBlock;
pub use work_stop::WorkProposal;

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Message, NodeId, Release, VoterSet};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::lease::{self, InFlight, LeaseGrant};
use super::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use super::tally::Tally;
use crate::past_promises::{PastPromise, PastPromises};
use crate::time::Instant;
use anchor::Anchor;
use identity::Identity;
use voters::Confirmation;

/// How many replies may wait for a write. The oldest is dropped first.
const MAX_HELD: usize = 64;

/// The fixed parameters of a [`Core`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CoreConfig {
    pub me: NodeId,
    pub nonce: u64,
    /// The maximum lease duration. A promise whose record was lost, for example in a reboot, is
    /// assumed to last at least this long.
    pub max_lease: Duration,
    /// The maximum clock drift, in parts per million.
    pub drift_ppm: u32,
}

/// An action for the caller to perform. Outputs must be processed in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Perform a write, and report the result with [`Core::persisted`].
    Persist {
        /// Identifies the write in [`Core::persisted`].
        write_id: u64,
        write: Write,
    },
    Send {
        to: NodeId,
        message: Message,
    },
}

/// This node's role according to the votes that it has received.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "a node has only one role")]
enum Role {
    Follower,
    /// Is collecting votes.
    Candidate(Candidacy),
    /// Has won an election, and leads for as long as its lease is valid.
    Leader(Leading),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Candidacy {
    tally: Tally,
    /// Whether the candidate's own vote is durable, so that vote requests may be sent.
    is_durable: bool,
}

impl Candidacy {
    const fn new(term: u64) -> Self {
        Self { tally: Tally::new(term), is_durable: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Leading {
    term: u64,
    /// The latest grant from each voter in the current set.
    acknowledged: BTreeMap<NodeId, LeaseGrant>,
    anchor: Box<Anchor>,
    reelection: Option<Candidacy>,
    confirmation: Confirmation,
    work_proposal: Option<WorkProposal>,
}

/// The last term that a process released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ReleasedTerm {
    nonce: u64,
    term: u64,
}

/// A reply that is held until its writes complete.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingReply {
    /// The IDs of the promise write and the record write, while they are pending.
    pending_writes: [Option<u64>; 2],
    to: NodeId,
    message: Message,
}

/// The safety-critical state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Core {
    config: CoreConfig,
    /// This node's current address, if it may differ from the one in the voter set.
    address: Option<SocketAddr>,
    identity: Identity,
    record: VoteRecord,
    promise: Option<Promise>,
    past_promises: PastPromises,
    /// The latest time at which a forgotten promise could have been made; `None` if nothing is
    /// forgotten.
    forgotten_before: Option<Instant>,
    /// The stored longest lease must not fall before this time, at which a promise that was
    /// forgotten at the start has certainly expired.
    keeps_longest_lease_until: Option<Instant>,
    role: Role,
    /// The duration of the promises that this node currently requests.
    lease_duration: Duration,
    in_flight: InFlight,
    last_request_id: u64,
    last_write_id: u64,
    /// The ID of the latest record write, until it is durable.
    record_write: Option<u64>,
    /// Whether that write is still in progress.
    is_writing: bool,
    store_works: bool,
    held: VecDeque<PendingReply>,
    /// The last release received from each node.
    released: BTreeMap<NodeId, ReleasedTerm>,
    outputs: VecDeque<Output>,
}

impl Core {
    /// Restores the state of a node when its process starts.
    ///
    /// If the previous process is known to be dead, its term is released immediately: its promise
    /// to itself is void, and the other voters are notified.
    #[must_use]
    pub fn new(config: CoreConfig, restored: Restored) -> Self {
        // A new store has made no promises. If the disk was lost, the node has a new store ID, so
        // its earlier promises do not bind it.
        let is_new = restored.record.is_none();
        let record = restored.record.unwrap_or_else(|| VoteRecord::new(config.max_lease));
        let (promise, forgotten_before) = match restored.promise {
            RestoredPromise::Exact(promise) => (promise, None),
            RestoredPromise::Unknown { last_possible } => {
                (None, Some(last_possible).filter(|_| !is_new))
            }
        };

        let mut keeps_longest_lease_until = None;
        if record.longest_lease > config.max_lease {
            keeps_longest_lease_until = forgotten_before.map(|at| at + record.longest_lease);
        }

        let first_request_id = config.nonce & 0xffff_ffff;
        let is_max_lease_longer = config.max_lease > record.longest_lease;
        let (nonce, term) = (record.nonce, record.term);
        let may_release = restored.may_release && record.voted_for == Some(config.me);

        let mut core = Self {
            address: None,
            identity: Identity::new(restored.store, config.nonce),
            record: VoteRecord {
                longest_lease: record.longest_lease.max(config.max_lease),
                ..record
            },
            promise,
            past_promises: PastPromises::default(),
            forgotten_before,
            keeps_longest_lease_until,
            role: Role::Follower,
            lease_duration: config.max_lease,
            in_flight: InFlight::default(),
            last_request_id: first_request_id,
            last_write_id: 0,
            record_write: None,
            is_writing: false,
            store_works: true,
            held: VecDeque::new(),
            released: BTreeMap::new(),
            outputs: VecDeque::new(),
            config,
        };

        if is_max_lease_longer {
            core.write_record();
        }
        if may_release {
            core.send_release(nonce, term, true);
        }
        core
    }

    /// Sends a release of `term` to the other voters. `dead` marks a crash release, which is sent
    /// on behalf of a process that has exited.
    pub(super) fn send_release(&mut self, nonce: u64, term: u64, dead: bool) {
        let release = Release { set: self.record.voters.id, nonce, term, dead };
        let me = self.config.me;
        for to in self.record.voters.ids().filter(|&id| id != me) {
            self.outputs.push_back(Output::Send { to, message: Message::Release(release) });
        }
    }

    /// Returns the next action for the caller to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Updates this node's address. If it wins an election, the new address is published in the
    /// voter set.
    pub const fn set_address(&mut self, address: SocketAddr) {
        self.address = Some(address);
    }

    /// Sets the duration of future promise requests. Never shortens the current lease.
    pub fn set_lease_duration(&mut self, lease: Duration) {
        self.lease_duration = lease.min(self.config.max_lease);
    }

    // ---- Queries --------------------------------------------------------------------------------

    /// Returns the vote record, including changes that are not durable yet.
    #[must_use]
    pub const fn record(&self) -> &VoteRecord {
        &self.record
    }

    /// Returns the current voter set, which may not be durable yet.
    #[must_use]
    pub const fn voters(&self) -> &Arc<VoterSet> {
        &self.record.voters
    }

    /// Returns this node's store ID.
    #[must_use]
    pub const fn store_id(&self) -> u64 {
        self.identity.store_id()
    }

    /// Returns whether the voter set contains this node with its current store ID.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.record.voters.contains_store(self.config.me, self.store_id())
    }

    /// Returns whether the last write succeeded.
    #[must_use]
    pub const fn store_works(&self) -> bool {
        self.store_works
    }

    /// Returns when this voter stops abstaining, if it may have forgotten a promise.
    #[must_use]
    pub fn abstains_until(&self, now: Instant) -> Option<Instant> {
        let until = self.forgotten_before? + self.record.longest_lease;
        (now < until).then_some(until)
    }

    /// Returns the promise in effect at `now`, if any.
    #[must_use]
    pub fn promise(&self, now: Instant) -> Option<Promise> {
        self.promise.filter(|promise| now < promise.until)
    }

    /// Returns the earliest time, no earlier than `now`, at which this voter is free to vote for
    /// the given process.
    #[must_use]
    pub fn free_at(&self, now: Instant, candidate: NodeId, nonce: u64) -> Instant {
        let is_to_other = |promise: &Promise| !promise.is_to(candidate, nonce);
        let promised_until =
            self.promise(now).filter(is_to_other).map_or(now, |promise| promise.until);
        promised_until.max(self.abstains_until(now).unwrap_or(now))
    }

    /// Returns the lease, or `None` if this node is not the leader.
    ///
    /// The lease may have expired. Check `ends_at` at the moment of use.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseGrant> {
        let Role::Leader(leading) = &self.role else { return None };
        self.renewed_lease(leading).max(leading.confirmation.previous_lease)
    }

    /// Returns the lease granted by the current voter set alone.
    fn renewed_lease(&self, leading: &Leading) -> Option<LeaseGrant> {
        lease::lease(leading.acknowledged.values(), self.record.voters.quorum())
    }

    /// Returns whether this node holds a valid lease at `now`.
    #[must_use]
    pub fn leads(&self, now: Instant) -> bool {
        self.lease().is_some_and(|lease| now < lease.ends_at)
    }

    /// Returns the term in which this node leads, even if the lease has run out and
    /// [`Core::expire`] has not been called yet.
    #[must_use]
    pub const fn leading_term(&self) -> Option<u64> {
        match &self.role {
            Role::Leader(leading) => Some(leading.term),
            Role::Follower | Role::Candidate(_) => None,
        }
    }

    /// Returns the votes of this node's running election or re-election.
    #[must_use]
    pub fn tally(&self) -> Option<&Tally> {
        self.candidacy().map(|candidacy| &candidacy.tally)
    }

    const fn candidacy(&self) -> Option<&Candidacy> {
        match &self.role {
            Role::Candidate(candidacy) => Some(candidacy),
            Role::Leader(leading) => leading.reelection.as_ref(),
            Role::Follower => None,
        }
    }

    const fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        match &mut self.role {
            Role::Candidate(candidacy) => Some(candidacy),
            Role::Leader(leading) => leading.reelection.as_mut(),
            Role::Follower => None,
        }
    }

    /// Returns whether this node is a candidate. A leader seeking re-election does not count.
    #[must_use]
    pub const fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request_id = self.last_request_id.wrapping_add(1);
        self.last_request_id
    }

    // ---- Persistence ----------------------------------------------------------------------------

    fn write(&mut self, write: Write) -> u64 {
        self.last_write_id += 1;
        self.outputs.push_back(Output::Persist { write_id: self.last_write_id, write });
        self.last_write_id
    }

    fn write_record(&mut self) {
        let write = Write::Record { record: self.record.clone(), store: self.store_id() };
        self.record_write = Some(self.write(write));
        self.is_writing = true;
    }

    /// Returns the longest lease to store after a request for `lease` has extended this node's
    /// promise to `promised_until`.
    ///
    /// The value falls back to the configured maximum once that covers the rest of the promise.
    /// Uptime would not be a safe test, because a leader with another configuration can renew
    /// longer promises indefinitely.
    fn longest_lease_after(
        &self,
        now: Instant,
        lease: Duration,
        promised_until: Instant,
    ) -> Duration {
        let is_covered = promised_until <= now + self.config.max_lease;
        // A forgotten promise must have expired, even if it has been folded into the current one.
        // The record can reach the disk before the promise file does. The next process would then
        // measure the lower value from the start of the old abstention, and vote too early.
        let is_kept = self.keeps_longest_lease_until.is_some_and(|until| now < until);

        if is_covered && !is_kept {
            self.config.max_lease
        } else {
            self.record.longest_lease.max(lease)
        }
    }

    /// Persists whether this node is drained.
    pub fn set_drained(&mut self, drained: bool) {
        if self.record.drained != drained {
            self.record.drained = drained;
            self.write_record();
        }
    }

    /// Returns whether the current record is on stable storage.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.record_write.is_none()
    }

    /// Retries a failed record write, unless one is in progress. On a slow disk, retries would
    /// otherwise pile up and the latest would never complete.
    pub fn retry_record(&mut self) {
        if !self.store_works && !self.is_writing {
            self.write_record();
        }
    }

    fn hold(&mut self, to: NodeId, message: Message, promise_write: u64) {
        debug_assert!(
            self.promise.is_some_and(|promise| promise.to == to),
            "I2: a vote or an acknowledgement must be backed by a promise"
        );
        if self.held.len() == MAX_HELD {
            self.held.pop_front();
        }
        self.held.push_back(PendingReply {
            pending_writes: [Some(promise_write), self.record_write],
            to,
            message,
        });
    }

    /// Handles the completion of a write: sends the replies that waited for it, or drops them if it
    /// failed.
    ///
    /// Returns whether the health of the store changed. If the write made a candidate's own vote
    /// durable, the caller should now request votes.
    pub fn persisted(&mut self, write_id: u64, succeeded: bool) -> bool {
        let is_record = self.record_write.is_some_and(|newest| newest == write_id);
        let was_working = self.store_works;
        self.is_writing &= !is_record;

        if !succeeded {
            self.held.retain(|held| !held.pending_writes.contains(&Some(write_id)));
            self.store_works = false;
            return was_working;
        }

        for held in &mut self.held {
            for pending_write in &mut held.pending_writes {
                if *pending_write == Some(write_id) {
                    *pending_write = None;
                }
            }
        }

        if is_record {
            self.record_write = None;
            self.store_works = true;
            if let Some(candidacy) = self.candidacy_mut() {
                candidacy.is_durable = true;
            }
        }

        let outputs = &mut self.outputs;
        self.held.retain(|held| {
            let is_ready = held.pending_writes == [None, None];
            if is_ready {
                let message = held.message.clone();
                outputs.push_back(Output::Send { to: held.to, message });
            }
            !is_ready
        });

        was_working != self.store_works
    }
}

/// Converts to whole microseconds, rounding up.
pub(super) fn micros(length: Duration) -> u64 {
    u64::try_from(length.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
