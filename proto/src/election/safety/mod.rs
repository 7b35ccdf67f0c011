//! What decides safety, and nothing else: votes, promises, leases, the voter set, the record.
//!
//! Decides who may be voted for and acknowledged, when a vote may leave the node, who has won, until
//! when a leader leads, and when it may change the voters. Does not decide when to try, in which
//! order, or what to tell people: that is [`super::Election`]'s, and nothing it does can break what
//! is stated here.
//!
//! Invariants (by their numbers in the protocol)
//! - I1, I4: one vote per term, durable before it leaves; the term never falls.
//! - I2, I3: while a promise runs, neither vote nor acknowledgement goes to any other process,
//!   whatever the term; a lease is counted from sends, and a promise from arrivals.
//! - I5: a process that released a term counts no late answer for it.
//! - All of them while voters are added and removed: see [`voters`].

mod identity;
mod lead;
mod normal;
mod vote;
pub mod voters;

pub use lead::Counted;
pub use normal::Renaming;
pub use voters::VoterChangeBlock;

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Message, NodeId, Release, VoterSet};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::lease::{self, InFlight, LeaseGrant};
use super::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use super::tally::Tally;
use crate::time::Instant;
use identity::Identity;
use voters::Confirmation;

/// The most answers that wait for the disk; the oldest is dropped first.
const MAX_HELD: usize = 64;

/// What the core must be told once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    pub me: NodeId,
    pub nonce: u64,
    /// The longest promise that this voter ever asks for. Whatever a voter may have forgotten is taken to be as long.
    pub max_lease: Duration,
    /// Rho in parts per million.
    pub drift_ppm: u32,
}

/// What the core wants done, in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Write this; answered by [`Core::persisted`].
    Persist {
        /// Echoed by the answer.
        number: u64,
        write: Write,
    },
    Send {
        to: NodeId,
        message: Message,
    },
}

/// What the votes entitle this node to. The [role](super::role) follows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Mandate {
    None,
    /// It asks for votes.
    Sought(Candidacy),
    /// It has won, and leads while its lease runs.
    Held(Leading),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Candidacy {
    tally: Tally,
    /// Its own vote is durable: VoteRequest may leave.
    open: bool,
}

impl Candidacy {
    const fn new(term: u64) -> Self {
        Self { tally: Tally::new(term), open: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Leading {
    term: u64,
    /// The last promise of each voter of the present set.
    acknowledged: BTreeMap<NodeId, LeaseGrant>,
    reelection: Option<Candidacy>,
    confirmation: Confirmation,
}

/// The last term that a process released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ReleasedTerm {
    nonce: u64,
    term: u64,
}

/// An answer that waits for a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingReply {
    needs: [Option<u64>; 2],
    to: NodeId,
    message: Message,
}

/// The safety of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Core {
    rules: Rules,
    /// Where it is, if it has another address than the others may know.
    address: Option<SocketAddr>,
    identity: Identity,
    record: VoteRecord,
    promise: Option<Promise>,
    /// The last moment at which a forgotten promise can have been given; `None` once it is known to whom it was.
    forgot_until: Option<Instant>,
    mandate: Mandate,
    /// How long the promises are that it asks for at present.
    lease: Duration,
    sends: InFlight,
    number: u64,
    writes: u64,
    /// The newest write of the record, and whether it is durable.
    record_write: Option<u64>,
    /// That write has not ended yet.
    is_writing: bool,
    store_works: bool,
    held: VecDeque<PendingReply>,
    /// By the name of the process.
    released: BTreeMap<NodeId, ReleasedTerm>,
    outputs: VecDeque<Output>,
}

impl Core {
    /// A node as its stores describe it, at the start of its process.
    ///
    /// A predecessor that is known to be dead is released at once: its promise to itself is void,
    /// and the other voters are told.
    #[must_use]
    pub fn new(rules: Rules, restored: Restored) -> Self {
        // A new store has promised nothing. What its node had promised before it lost its disk was
        // promised by another voter.
        let is_new = restored.record.is_none();
        let record = restored.record.unwrap_or_else(|| VoteRecord::new(rules.max_lease));
        let (promise, forgot_until) = match restored.promise {
            RestoredPromise::Exact(promise) => (promise, None),
            RestoredPromise::Unknown { last_possible } => {
                (None, Some(last_possible).filter(|_| !is_new))
            }
        };
        let first_number = rules.nonce & 0xffff_ffff;
        let is_longer = rules.max_lease > record.longest_lease;
        let (nonce, term) = (record.nonce, record.term);
        let may_release = restored.may_release && record.voted_for == Some(rules.me);
        let mut core = Self {
            address: None,
            identity: Identity::new(restored.store, rules.nonce),
            record: VoteRecord {
                longest_lease: record.longest_lease.max(rules.max_lease),
                ..record
            },
            promise,
            forgot_until,
            mandate: Mandate::None,
            lease: rules.max_lease,
            sends: InFlight::default(),
            number: first_number,
            writes: 0,
            record_write: None,
            is_writing: false,
            store_works: true,
            held: VecDeque::new(),
            released: BTreeMap::new(),
            outputs: VecDeque::new(),
            rules,
        };
        if is_longer {
            core.write_record();
        }
        if may_release {
            core.send_release(nonce, term, true);
        }
        core
    }

    pub(super) fn send_release(&mut self, nonce: u64, term: u64, dead: bool) {
        let release = Release { set: self.record.voters.id, nonce, term, dead };
        let me = self.rules.me;
        for to in self.record.voters.ids().filter(|&id| id != me) {
            self.outputs.push_back(Output::Send { to, message: Message::Release(release) });
        }
    }

    /// What is to be done next.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// This machine has another address now. If it wins an election, all learn that from the voter set.
    pub const fn set_address(&mut self, address: SocketAddr) {
        self.address = Some(address);
    }

    /// Asks for promises of this length from now on. The present lease does not end earlier by it.
    pub fn set_lease(&mut self, lease: Duration) {
        self.lease = lease.min(self.rules.max_lease);
    }

    // ---- What is so -------------------------------------------------------------------------

    /// The durable record, as it is or is about to be.
    #[must_use]
    pub const fn record(&self) -> &VoteRecord {
        &self.record
    }

    /// The voter set that it has stored, or is about to.
    #[must_use]
    pub const fn voters(&self) -> &Arc<VoterSet> {
        &self.record.voters
    }

    /// The number of its vote store.
    #[must_use]
    pub const fn store(&self) -> u64 {
        self.identity.number()
    }

    /// Whether this node is a voter, with this vote store.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.record.voters.has(self.rules.me, self.store())
    }

    /// Whether the last write reached the disk.
    #[must_use]
    pub const fn store_works(&self) -> bool {
        self.store_works
    }

    /// Until when votes are refused because promises were forgotten.
    #[must_use]
    pub fn abstains_until(&self, now: Instant) -> Option<Instant> {
        let until = self.forgot_until? + self.record.longest_lease;
        (now < until).then_some(until)
    }

    /// The promise that runs, to whomever.
    #[must_use]
    pub fn promise(&self, now: Instant) -> Option<Promise> {
        self.promise.filter(|promise| now < promise.until)
    }

    /// Until when nobody else but `(asker, nonce)` can get this vote; now when it is free.
    #[must_use]
    pub fn free_at(&self, now: Instant, asker: NodeId, nonce: u64) -> Instant {
        let other = |promise: &Promise| !promise.is_to(asker, nonce);
        let promised = self.promise(now).filter(other).map_or(now, |p| p.until);
        promised.max(self.abstains_until(now).unwrap_or(now))
    }

    /// The lease; `None` when this node does not lead.
    ///
    /// Whether it leads at a moment is `moment < end`, asked at the moment of use.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseGrant> {
        let Mandate::Held(leading) = &self.mandate else { return None };
        self.renewed_lease(leading).max(leading.confirmation.lease_before)
    }

    /// The lease that the present voters have given.
    fn renewed_lease(&self, leading: &Leading) -> Option<LeaseGrant> {
        lease::lease(leading.acknowledged.values(), self.record.voters.quorum())
    }

    /// Whether this node leads at `now`.
    #[must_use]
    pub fn leads(&self, now: Instant) -> bool {
        self.lease().is_some_and(|lease| now < lease.ends_at)
    }

    /// The term that this node leads, lease or not, until [`Core::expire`] has looked.
    #[must_use]
    pub const fn leading_term(&self) -> Option<u64> {
        match &self.mandate {
            Mandate::Held(leading) => Some(leading.term),
            Mandate::None | Mandate::Sought(_) => None,
        }
    }

    /// The votes of the election that this node stands in, re-elections included.
    #[must_use]
    pub fn tally(&self) -> Option<&Tally> {
        self.candidacy().map(|candidacy| &candidacy.tally)
    }

    /// The election that this node stands in.
    const fn candidacy(&self) -> Option<&Candidacy> {
        match &self.mandate {
            Mandate::Sought(candidacy) => Some(candidacy),
            Mandate::Held(leading) => leading.reelection.as_ref(),
            Mandate::None => None,
        }
    }

    const fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        match &mut self.mandate {
            Mandate::Sought(candidacy) => Some(candidacy),
            Mandate::Held(leading) => leading.reelection.as_mut(),
            Mandate::None => None,
        }
    }

    /// Whether this node stands without leading.
    #[must_use]
    pub const fn is_candidate(&self) -> bool {
        matches!(self.mandate, Mandate::Sought(_))
    }

    // ---- Writing ----------------------------------------------------------------------------

    fn next_number(&mut self) -> u64 {
        self.number = self.number.wrapping_add(1);
        self.number
    }

    fn write(&mut self, write: Write) -> u64 {
        self.writes += 1;
        self.outputs.push_back(Output::Persist { number: self.writes, write });
        self.writes
    }

    fn write_record(&mut self) {
        let write = Write::Record { record: self.record.clone(), store: self.store() };
        self.record_write = Some(self.write(write));
        self.is_writing = true;
    }

    /// Notes that this voter refuses to lead, or does no longer.
    pub fn set_drained(&mut self, drained: bool) {
        if self.record.drained != drained {
            self.record.drained = drained;
            self.write_record();
        }
    }

    /// Whether the record is on stable storage as it is.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.record_write.is_none()
    }

    /// Tries a failed record again, unless it is being written: on a slow disk the attempts would pile up, and
    /// the newest would never be the one that has ended.
    pub fn retry_record(&mut self) {
        if !self.store_works && !self.is_writing {
            self.write_record();
        }
    }

    fn hold(&mut self, to: NodeId, message: Message, promise_write: u64) {
        if self.held.len() == MAX_HELD {
            self.held.pop_front();
        }
        self.held.push_back(PendingReply {
            needs: [Some(promise_write), self.record_write],
            to,
            message,
        });
    }

    /// A write has ended: what waited for it leaves, or is dropped where it failed.
    ///
    /// Returns whether the health of the store changed. A candidacy opens here; the caller then
    /// solicits votes.
    pub fn persisted(&mut self, number: u64, done: bool) -> bool {
        let is_record = self.record_write.is_some_and(|newest| newest == number);
        let worked = self.store_works;
        self.is_writing &= !is_record;
        if !done {
            self.held.retain(|held| !held.needs.contains(&Some(number)));
            self.store_works = false;
            return worked;
        }
        for held in &mut self.held {
            for need in &mut held.needs {
                if *need == Some(number) {
                    *need = None;
                }
            }
        }
        if is_record {
            self.record_write = None;
            self.store_works = true;
            if let Some(candidacy) = self.candidacy_mut() {
                candidacy.open = true;
            }
        }
        let outputs = &mut self.outputs;
        self.held.retain(|held| {
            let ready = held.needs == [None, None];
            if ready {
                let message = held.message.clone();
                outputs.push_back(Output::Send { to: held.to, message });
            }
            !ready
        });
        worked != self.store_works
    }
}

/// A length of time in whole microseconds, rounded up.
pub(super) fn micros(length: Duration) -> u64 {
    u64::try_from(length.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

/// A length of time in whole milliseconds; one that does not fit is cut to what does.
pub(super) fn millis(length: Duration) -> u32 {
    u32::try_from(length.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
