//! One voter process with its disk and clock.

use ringrift_proto::election::record::{Promise, Restored, RestoredPromise, VoteRecord, Write};
use ringrift_proto::election::safety::{Core, CoreConfig, Output, Renaming};
use ringrift_wire::{Message, NodeId, VoterSetId};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::packet::{Body, PRIORITY, Packet, duration};
use crate::setup::{Mutation, NOW, Restart, Setup, TICK, id, voter_set};

/// Which of the pending writes a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LostWrites {
    All,
    /// Only the record reaches the disk.
    Promise,
    /// Only the promise reaches the disk.
    Record,
}

/// A voter's process, if it is running, and its persistent state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// The production state machine, or `None` while the process is down.
    pub core: Option<Core>,
    /// The nonce of the current or most recent process.
    pub nonce: u8,
    /// The lease with which that process is configured, in ticks.
    pub lease: u8,
    /// The durable record.
    pub disk: VoteRecord,
    /// The promise file.
    pub promise_file: RestoredPromise,
    /// The process is down and may restart.
    pub crashed: bool,
    /// Writes that have been issued but not completed.
    pub pending_writes: Vec<(u64, Write)>,
    /// The ID of the latest request whose replies still count.
    pub last_request_id: u8,
    /// Number of ticks until its clock may deviate again.
    pub ticks_until_deviation: u8,
}

/// The side effects of one step.
#[derive(Default)]
pub struct Effects {
    pub sent: Vec<Packet>,
    pub violation: Option<&'static str>,
}

fn first_record(setup: &Setup, process: u8) -> VoteRecord {
    let me = setup.names[usize::from(process)];
    let has_small_quorum = setup.is(Mutation::SmallQuorum);
    let voters = if has_small_quorum { voter_set(me..=me) } else { setup.voter_set() };
    let record = VoteRecord::new(duration(setup.lease[usize::from(process)]));
    VoteRecord { voters: Arc::new(voters), ..record }
}

fn new_core(
    setup: &Setup,
    process: u8,
    nonce: u8,
    lease: u8,
    record: VoteRecord,
    promise: RestoredPromise,
    may_release: bool,
) -> Core {
    let rules = CoreConfig {
        me: id(setup.names[usize::from(process)]),
        nonce: nonce.into(),
        max_lease: duration(lease),
        drift_ppm: if setup.is(Mutation::NoDriftMargin) { 0 } else { setup.drift_ppm },
    };
    let restored = Restored { store: 1, record: Some(record), promise, may_release };
    Core::new(rules, restored)
}

impl Voter {
    /// Creates a process in its initial state.
    pub fn new(setup: &Setup, process: u8) -> Self {
        let is_duplicate_name =
            setup.names[..usize::from(process)].contains(&setup.names[usize::from(process)]);
        let nonce = if is_duplicate_name { 11 } else { 1 };
        let lease = setup.lease[usize::from(process)];
        let (disk, file) = (first_record(setup, process), RestoredPromise::Exact(None));
        Self {
            core: Some(new_core(setup, process, nonce, lease, disk.clone(), file, true)),
            nonce,
            lease,
            disk,
            promise_file: file,
            crashed: false,
            pending_writes: Vec::new(),
            last_request_id: 0,
            ticks_until_deviation: 0,
        }
    }

    /// Returns the term in which this voter currently holds a valid lease.
    pub fn leading_term(&self) -> Option<u8> {
        let core = self.core.as_ref().filter(|core| core.leads(NOW))?;
        core.leading_term().and_then(|term| u8::try_from(term).ok())
    }

    /// Returns whether this voter's lease has expired without the core having noticed.
    pub fn has_unnoticed_expiry(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.leading_term().is_some() && !core.leads(NOW))
    }

    /// Discards the in-memory state and the writes selected by `torn`.
    pub fn crash(&mut self, torn: LostWrites) {
        for (_, write) in std::mem::take(&mut self.pending_writes) {
            let reaches_disk = match write {
                Write::Record { .. } => torn == LostWrites::Promise,
                Write::Promise(_) => torn == LostWrites::Record,
            };
            if reaches_disk {
                self.apply(write);
            }
        }
        self.core = None;
        self.crashed = true;
        self.last_request_id = 0;
    }

    /// Starts a new process that is configured with `lease`.
    pub fn restart(&mut self, setup: &Setup, process: u8, kind: Restart, lease: u8) {
        self.crashed = false;
        self.lease = lease;
        self.nonce += 1;
        if kind == Restart::Unproven {
            self.promise_file = RestoredPromise::Unknown { last_possible: NOW };
            self.disk = self.disk.clone().after_possible_rollback(self.disk.term);
        }
        if setup.is(Mutation::NoAbstention) {
            self.promise_file = RestoredPromise::Exact(None);
        }
        let mut record = self.disk.clone();
        match setup.mutation {
            Some(Mutation::OwnLeaseAbstained) => record.longest_lease = duration(lease),
            Some(Mutation::AbstainerAcknowledgesLower) => record.term = 0,
            _ => {}
        }
        let may_release = kind == Restart::Proven;
        let promise = self.promise_file;
        self.core = Some(new_core(setup, process, self.nonce, lease, record, promise, may_release));
        if setup.halts_after_abstention() {
            // The mutation has no effect once the abstention is over.
            self.halt_after_abstention();
        }
    }

    /// Halts a restarted voter permanently if its abstention has ended.
    pub fn halt_after_abstention(&mut self) {
        let abstains = |core: &Core| core.abstains_until(NOW).is_some();
        if self.nonce > 1 && self.core.as_ref().is_some_and(|core| !abstains(core)) {
            self.core = None;
            self.crashed = false;
        }
    }

    /// Returns the core of a second process that starts from a copy of the store and trusts it.
    pub fn copied(&self, setup: &Setup, process: u8) -> Core {
        let promise = RestoredPromise::Unknown { last_possible: NOW };
        new_core(setup, process, self.nonce + 50, self.lease, self.disk.clone(), promise, true)
    }

    /// Cancels its promise to another process, in violation of the protocol.
    pub fn forget_promise(&mut self, me: NodeId) {
        let Some(core) = &mut self.core else { return };
        let Some(promise) = core.promise(NOW).filter(|promise| promise.to != me) else { return };
        let release = ringrift_wire::Release {
            set: VoterSetId::default(),
            nonce: promise.nonce,
            term: promise.term,
            dead: false,
        };
        core.release(NOW, promise.to, &release);
    }

    /// Replaces the core with one that has the same record and promise, but does not know that it
    /// started without a promise file.
    fn trust_folded_promise(&mut self, setup: &Setup, process: u8) {
        let Some(core) = &self.core else { return };
        let Some(promise) = core.promise(NOW) else { return };
        let has_longer_lease = core.record().longest_lease > duration(self.lease);
        if has_longer_lease && promise.to != id(setup.names[usize::from(process)]) {
            let record = core.record().clone();
            let file = RestoredPromise::Exact(Some(promise));
            self.core = Some(new_core(setup, process, self.nonce, self.lease, record, file, false));
        }
    }

    /// Returns the state after a crash while handling `copies` of `packet`, in which only the record
    /// or only the promise reached the disk and nothing was sent. Returns `None` unless the packets
    /// cause both writes.
    pub fn torn(
        &self,
        setup: &Setup,
        process: u8,
        packet: Packet,
        copies: u8,
        torn: LostWrites,
    ) -> Option<Self> {
        let mut voter = self.clone();
        voter.core.as_mut()?.expire(NOW);
        let mut writes = Vec::new();
        for _ in 0..copies {
            voter.receive(setup, process, packet, &mut Effects::default());
            while let Some(output) = voter.core.as_mut().and_then(Core::poll_output) {
                if let Output::Persist { write_id, write } = output {
                    writes.push((write_id, write));
                }
            }
        }
        let records =
            writes.iter().filter(|(_, write)| matches!(write, Write::Record { .. })).count();
        if records == 0 || records == writes.len() {
            return None;
        }
        voter.pending_writes = writes;
        voter.crash(torn);
        Some(voter)
    }

    /// Passes a packet to the core, leaving the outputs queued there.
    pub fn receive(&mut self, setup: &Setup, process: u8, packet: Packet, effects: &mut Effects) {
        let from = id(setup.names[usize::from(packet.from)]);
        let me = id(setup.names[usize::from(process)]);
        let nonce = u64::from(packet.nonce);
        let mut body = packet.body;
        if let Body::Release { term, .. } = &mut body
            && setup.is(Mutation::ReleaseWithoutTerm)
            && let Some(promise) = self.core.as_ref().and_then(|core| core.promise(NOW))
        {
            *term = u8::try_from(promise.term).expect("too many terms for the model");
        }
        if setup.is(Mutation::OwnLeasePromised) {
            body = body.with_lease(self.lease);
        }
        if setup.is(Mutation::LeaseFromLastSend) && body.is_reply() {
            body = body.with_request_id(self.last_request_id);
        }
        let is_vote_request = matches!(body, Body::VoteRequest { .. });
        let is_heartbeat = matches!(body, Body::Heartbeat { .. });
        if (is_vote_request && setup.is(Mutation::VoteIgnoresPromise))
            || (is_heartbeat && setup.is(Mutation::HeartbeatOverPromise))
            || ((is_vote_request || is_heartbeat) && setup.is(Mutation::ShortenedPromise))
        {
            self.forget_promise(me);
        }
        if is_heartbeat && setup.is(Mutation::LongestLeaseIgnoresPromiseFile) {
            self.trust_folded_promise(setup, process);
        }
        let last_request_id = self.last_request_id;
        let Some(core) = &mut self.core else { return };
        if setup.is(Mutation::LeaseFromArrival) && body.is_reply() {
            let sent = match core.send_heartbeats(NOW, &[]) {
                Some((request_id, _)) => Some(request_id),
                None => {
                    core.request_votes(NOW, &[], PRIORITY).map(|_| u64::from(last_request_id) + 1)
                }
            };
            if let Some(request_id) = sent {
                body = body.with_request_id(
                    u8::try_from(request_id).expect("too many sends for the model"),
                );
            }
        }
        // Treat every candidate as having the newest voter set. Any other set could only cause more
        // refusals.
        let newest = VoterSetId { term: u64::MAX, version: 1 };
        match body.message(newest, 1, None) {
            Message::VoteRequest(request) => {
                let granted = core.vote(NOW, from, nonce, &request).is_ok();
                if granted && setup.is(Mutation::VoteWithoutPromise) {
                    self.execute_outputs(setup, process, effects);
                    self.forget_promise(me);
                }
            }
            Message::VoteReply(reply) => {
                core.on_vote_reply(NOW, from, &reply);
            }
            Message::Heartbeat(request) => {
                let granted = core.acknowledge(NOW, from, nonce, &request, PRIORITY).is_ok();
                let is_short = matches!(body, Body::Heartbeat { lease, .. } if lease <= self.lease);
                if granted && is_short && setup.is(Mutation::LongestLeaseIgnoresEarlierPromise) {
                    self.disk.longest_lease = duration(self.lease);
                }
            }
            Message::HeartbeatReply(reply) => {
                core.on_heartbeat_reply(from, &reply);
            }
            Message::Release(release) => {
                core.release(NOW, from, &release);
            }
            _ => {}
        }
    }

    fn apply(&mut self, write: Write) -> Option<&'static str> {
        match write {
            Write::Promise(promise) => {
                self.promise_file = RestoredPromise::Exact(promise);
                None
            }
            Write::Record { record, .. } => {
                let old = core::mem::replace(&mut self.disk, record);
                let vote = |record: &VoteRecord| (record.voted_for, record.nonce);
                let changes_vote = old.voted_for.is_some() && vote(&old) != vote(&self.disk);
                let violation =
                    self.disk.term < old.term || (self.disk.term == old.term && changes_vote);
                violation.then_some("I4")
            }
        }
    }

    /// Completes or fails the pending writes, and returns any violated invariant.
    pub fn written(&mut self, succeeded: bool) -> Option<&'static str> {
        let mut violation = None;
        for (write_id, write) in std::mem::take(&mut self.pending_writes) {
            if succeeded {
                violation = violation.or(self.apply(write));
            } else if matches!(write, Write::Promise(_)) {
                // An unwritable promise file is removed.
                self.promise_file = RestoredPromise::Unknown { last_possible: NOW };
            }
            if let Some(core) = &mut self.core {
                core.persisted(write_id, succeeded);
            }
        }
        violation
    }

    /// Executes the core's outputs. Writes complete immediately unless they are slow.
    pub fn execute_outputs(&mut self, setup: &Setup, process: u8, effects: &mut Effects) {
        while let Some(output) = self.core.as_mut().and_then(Core::poll_output) {
            match output {
                Output::Persist { write_id, write } => {
                    let acknowledges_early = match write {
                        Write::Promise(_) => setup.is(Mutation::ReplyBeforePromiseFile),
                        Write::Record { .. } => setup.is(Mutation::VoteBeforeRecord),
                    };
                    if acknowledges_early {
                        // Report completion early, and queue the write under an ID that the core is
                        // not waiting for.
                        self.pending_writes.push((u64::MAX, write));
                        self.core.iter_mut().for_each(|core| {
                            core.persisted(write_id, true);
                        });
                    } else if setup.slow_writes {
                        self.pending_writes.push((write_id, write));
                    } else {
                        let violation = self.apply(write);
                        effects.violation = effects.violation.or(violation);
                        self.core.iter_mut().for_each(|core| {
                            core.persisted(write_id, true);
                        });
                    }
                }
                Output::Send { to, message } => {
                    let Some(body) = Body::of(&message) else { continue };
                    if !self.may_send(body, to) {
                        effects.violation = effects.violation.or(Some("I4"));
                    }
                    for to in setup.processes(to) {
                        let nonce = self.nonce;
                        effects.sent.push(Packet { from: process, to, nonce, body });
                    }
                }
            }
        }
    }

    /// Returns whether a vote or candidacy is durable and may therefore be sent.
    fn may_send(&self, body: Body, to: NodeId) -> bool {
        let (Body::Vote { term, .. } | Body::VoteRequest { term, .. }) = body else { return true };
        let is_vote = matches!(body, Body::Vote { .. });
        let (durable, term) = (self.disk.term, u64::from(term));
        durable > term || (durable == term && (!is_vote || self.disk.voted_for == Some(to)))
    }

    /// Advances the clock by `ticks` and normalises the state. Returns the mapping from old to new
    /// request IDs.
    pub fn normalise(
        &mut self,
        setup: &Setup,
        ticks: u8,
        name: &dyn Fn(NodeId) -> NodeId,
    ) -> BTreeMap<u64, u64> {
        let now = NOW + duration(ticks);
        let pending = if setup.slow_writes { self.pending_writes.len() as u64 } else { 0 };
        let renaming = Renaming { now, new_now: NOW, pending_writes: pending, name };
        // Any promise made before this instant has expired.
        let oldest = NOW - duration(setup.longest_lease());
        self.promise_file = match self.promise_file {
            RestoredPromise::Exact(promise) => {
                RestoredPromise::Exact(promise.and_then(|promise| renaming.promise(&promise)))
            }
            RestoredPromise::Unknown { last_possible } => {
                let last_possible = renaming.instant(last_possible).max(oldest);
                RestoredPromise::Unknown { last_possible }
            }
        };
        for (_, write) in &mut self.pending_writes {
            match write {
                Write::Record { record, .. } => *record = renaming.record(record),
                Write::Promise(promise) => {
                    *promise = promise.map(|promise| {
                        let until = renaming.instant(promise.until).max(NOW);
                        Promise { to: name(promise.to), until, ..promise }
                    });
                }
            }
        }
        if setup.slow_writes {
            for (index, (write_id, _)) in self.pending_writes.iter_mut().enumerate() {
                *write_id = index as u64 + 1;
            }
        }
        self.disk = renaming.record(&self.disk);
        let Some(core) = &mut self.core else { return BTreeMap::new() };
        let new_ids = core.normalise(renaming);
        let last = new_ids.values().copied().max().unwrap_or(0);
        self.last_request_id = u8::try_from(last).expect("too many sends for the model");
        new_ids
    }
}

const _: () = assert!(TICK.as_secs() == 1, "promises are requested in whole ticks");
