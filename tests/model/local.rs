//! Interns the states of individual voters and memoizes their transitions.
//!
//! A voter's step depends only on its own state and the input. The production core therefore runs
//! once per such pair, and a cluster state reduces to a few small integers.

use ringrift_proto::election::record::RestoredPromise;
use ringrift_proto::election::safety::Core;
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::packet::{Body, PRIORITY, Packet, duration};
use crate::setup::{Mutation, NOW, Restart, Setup, id};
use crate::voter::{Effects, LostWrites, Voter};

/// The index of an interned voter state.
pub type Local = u32;

/// An input to one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Input {
    /// The voter's clock advances by this many ticks.
    Tick(u8),
    Receive(Packet),
    /// Campaigns in this term.
    Campaign(u8),
    /// Retransmits its vote requests.
    RequestVotes,
    Heartbeat,
    /// Sends a heartbeat that requests the shortest promise.
    ShortHeartbeat,
    GiveUp,
    Stop,
    Crash,
    /// Crashes in the middle of the writes that this many copies of this packet cause.
    Torn(Packet, u8, LostWrites),
    /// Restarts with this lease.
    Restart(Restart, u8),
    /// Another process starts from a copy of its store and trusts it.
    Copy,
    /// No crashes remain, so the promise file will never be read and can be discarded.
    Forget,
}

/// The result of a step.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub local: Local,
    /// The requests and releases that were sent.
    pub sent: Vec<Packet>,
    /// The vote or acknowledgement that was sent, once for each process with the recipient's name.
    pub replies: Vec<Packet>,
    /// Maps old request IDs to new ones. Replies to unmapped IDs no longer count.
    pub new_ids: BTreeMap<u64, u64>,
    pub violation: Option<&'static str>,
}

/// The properties of a voter state that the explorer needs.
#[derive(Clone, Copy, Debug)]
pub struct VoterSummary {
    pub nonce: u8,
    /// The configured lease, in ticks.
    pub lease: u8,
    pub up: bool,
    /// The process is down and may restart.
    pub may_restart: bool,
    /// The term in which the voter holds a valid lease.
    pub leading_term: Option<u8>,
    /// The voter's in-memory term.
    pub term: u8,
    /// The term of its durable record.
    pub durable_term: u8,
    /// The name and nonce of the candidate in its durable record.
    pub voted_for: Option<(NodeId, u64)>,
    pub is_candidate: bool,
    /// Whether the voter has the leader role, although its lease may have expired.
    pub has_leader_role: bool,
    /// The holder's name, nonce and term of its live promise.
    pub promise: Option<(NodeId, u64, u64)>,
    /// The holder's name, nonce and term of the live promise in the promise file.
    pub file: Option<(NodeId, u64, u64)>,
    /// Whether the voter is abstaining. It cannot vote, and therefore backs every lease.
    pub abstains: bool,
}

/// The interned voter states and memoized transitions.
pub struct Locals {
    setup: Setup,
    voters: Vec<Arc<Voter>>,
    facts: Vec<VoterSummary>,
    interned: HashMap<Arc<Voter>, Local>,
    steps: HashMap<(u8, Local, Input, bool), Option<Arc<Outcome>>>,
    renamed: HashMap<(Local, usize), Local>,
    /// Whether any step so far has lowered the longest lease on a voter's disk.
    pub longest_lease_fell: bool,
}

impl Locals {
    pub fn new(setup: &Setup) -> Self {
        Self {
            setup: setup.clone(),
            voters: Vec::new(),
            facts: Vec::new(),
            interned: HashMap::new(),
            steps: HashMap::new(),
            renamed: HashMap::new(),
            longest_lease_fell: false,
        }
    }

    /// Returns the number of interned states and memoized transitions.
    pub fn len(&self) -> (usize, usize) {
        (self.voters.len(), self.steps.len())
    }

    pub fn facts(&self, local: Local) -> &VoterSummary {
        &self.facts[local as usize]
    }

    pub fn intern(&mut self, voter: Voter) -> Local {
        if let Some(&local) = self.interned.get(&voter) {
            return local;
        }
        let local = Local::try_from(self.voters.len())
            .expect("there should be fewer than 2^32 voter states");
        let voter = Arc::new(voter);
        self.facts.push(facts(&voter));
        self.voters.push(Arc::clone(&voter));
        self.interned.insert(voter, local);
        local
    }

    /// Returns the state with the voters renamed. `permutation` gives each process's new index, and
    /// `permutation_index` identifies it for caching.
    pub fn rename(&mut self, local: Local, permutation_index: usize, permutation: &[u8]) -> Local {
        if let Some(&renamed) = self.renamed.get(&(local, permutation_index)) {
            return renamed;
        }
        let voters = self.setup.voters;
        let name = |old: NodeId| {
            let index = (0..voters).find(|&index| id(index) == old);
            index.map_or(old, |index| id(permutation[usize::from(index)]))
        };
        let mut voter = Voter::clone(&self.voters[local as usize]);
        voter.normalise(&self.setup, 0, &name);
        let renamed = self.intern(voter);
        self.renamed.insert((local, permutation_index), renamed);
        renamed
    }

    /// Applies an input, or returns `None` if it is not enabled.
    pub fn step(
        &mut self,
        process: u8,
        local: Local,
        input: Input,
        no_crashes_left: bool,
    ) -> Option<Arc<Outcome>> {
        let key = (process, local, input, no_crashes_left);
        if let Some(cached) = self.steps.get(&key) {
            return cached.clone();
        }
        let voter = Voter::clone(&self.voters[local as usize]);
        let outcome = self.compute(process, voter, input, no_crashes_left).map(Arc::new);
        self.steps.insert(key, outcome.clone());
        outcome
    }

    fn compute(
        &mut self,
        process: u8,
        before: Voter,
        input: Input,
        no_crashes_left: bool,
    ) -> Option<Outcome> {
        let setup = self.setup.clone();
        let mut voter = before;
        let mut effects = Effects::default();
        let mut new_ids: BTreeMap<u64, u64> = (0..=u64::from(voter.last_request_id))
            .map(|request_id| (request_id, request_id))
            .collect();
        let term = voter.leading_term();
        let longest_lease = voter.disk.longest_lease;
        if let Input::Tick(ticks) = input {
            new_ids = compose(&new_ids, &voter.normalise(&setup, ticks, &|name| name));
        }
        voter.core.iter_mut().for_each(|core| {
            core.expire(NOW);
        });
        match input {
            Input::Tick(_) if setup.halts_after_abstention() && voter.nonce > 1 => {
                voter.halt_after_abstention();
            }
            Input::Tick(_) if setup.may_idle => {}
            Input::Tick(_) => renew(&mut voter, &setup, process),
            Input::RequestVotes => {
                let others: Vec<NodeId> = setup.others(process).collect();
                voter.core.as_mut()?.request_votes(NOW, &others, PRIORITY)?;
            }
            Input::Heartbeat => {
                let others: Vec<NodeId> = setup.others(process).collect();
                voter.core.as_mut()?.send_heartbeats(NOW, &others)?;
            }
            Input::Receive(packet) => {
                voter.receive(&setup, process, packet, &mut effects);
                if !setup.may_idle && voter.leading_term().is_some() && voter.leading_term() != term
                {
                    renew(&mut voter, &setup, process);
                }
            }
            Input::Campaign(term) => {
                voter.core.as_mut()?.campaign(NOW, u64::from(term) - 1)?;
                voter.execute_outputs(&setup, process, &mut effects);
                if !setup.may_idle {
                    renew(&mut voter, &setup, process);
                }
            }
            Input::ShortHeartbeat => {
                let others: Vec<NodeId> = setup.others(process).collect();
                let core = voter.core.as_mut()?;
                core.set_lease_duration(duration(1));
                core.send_heartbeats(NOW, &others)?;
                core.set_lease_duration(duration(voter.lease));
            }
            Input::GiveUp => {
                let saved_core = voter.core.clone();
                let core = voter.core.as_mut()?;
                let leads = core.leading_term().is_some();
                let term = core.abandon_candidacy()?;
                if leads && setup.is(Mutation::ReleaseAfterFailedReelection) {
                    let (nonce, term) =
                        (voter.nonce, u8::try_from(term).expect("too many terms for the model"));
                    let body = Body::Release { nonce, term, dead: false };
                    let others = (0..setup.voters).filter(|&to| to != process);
                    effects.sent.extend(others.map(|to| Packet { from: process, to, nonce, body }));
                }
                voter.execute_outputs(&setup, process, &mut effects);
                if !leads && setup.is(Mutation::LateVotes) {
                    voter.core = saved_core;
                }
            }
            Input::Stop => {
                let saved_core = voter.core.clone();
                voter.core.as_mut()?.resign()?;
                voter.execute_outputs(&setup, process, &mut effects);
                if setup.is(Mutation::ResumeAfterRelease) {
                    voter.core = saved_core;
                }
            }
            Input::Crash => voter.crash(LostWrites::All),
            Input::Torn(packet, copies, torn) => {
                voter = voter.torn(&setup, process, packet, copies, torn)?;
            }
            Input::Restart(kind, lease) => voter.restart(&setup, process, kind, lease),
            Input::Copy => {
                let core = Some(voter.copied(&setup, process));
                let mut copy = Voter { core, ..voter.clone() };
                copy.execute_outputs(&setup, process, &mut effects);
            }
            Input::Forget => {}
        }
        voter.execute_outputs(&setup, process, &mut effects);
        self.longest_lease_fell |= voter.disk.longest_lease < longest_lease;
        if voter.core.is_none() {
            new_ids.clear();
        }
        let renumbered = voter.normalise(&setup, 0, &|name| name);
        if no_crashes_left && voter.core.is_some() {
            voter.promise_file = RestoredPromise::Exact(None);
        }
        let renumber = |packet: Packet| match packet.body.request_id() {
            Some(request_id) if !packet.body.is_reply() => {
                let request_id = renumbered.get(&u64::from(request_id)).copied().unwrap_or(0);
                let request_id = u8::try_from(request_id).expect("too many sends for the model");
                Packet { body: packet.body.with_request_id(request_id), ..packet }
            }
            _ => packet,
        };
        let (replies, sent): (Vec<Packet>, Vec<Packet>) =
            effects.sent.into_iter().map(renumber).partition(|packet| packet.body.is_reply());
        Some(Outcome {
            local: self.intern(voter),
            sent,
            replies,
            new_ids: compose(&new_ids, &renumbered),
            violation: effects.violation,
        })
    }
}

/// Makes a candidate retransmit its vote requests and a leader send a heartbeat.
fn renew(voter: &mut Voter, setup: &Setup, process: u8) {
    let Some(core) = &mut voter.core else { return };
    let others: Vec<NodeId> = setup.others(process).collect();
    core.send_heartbeats(NOW, &others);
    core.request_votes(NOW, &others, PRIORITY);
}

/// Composes two renumberings.
fn compose(first: &BTreeMap<u64, u64>, second: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
    first.iter().filter_map(|(old, new)| Some((*old, *second.get(new)?))).collect()
}

fn facts(voter: &Voter) -> VoterSummary {
    let small = |value: u64| u8::try_from(value).expect("too many terms for the model");
    let holder_and_term = |promise: &ringrift_proto::election::record::Promise| {
        (promise.to, promise.nonce, promise.term)
    };
    let core: Option<&Core> = voter.core.as_ref();
    let record = &voter.disk;
    let (file, is_promise_unknown) = match voter.promise_file {
        RestoredPromise::Exact(promise) => (promise.filter(|promise| promise.until > NOW), false),
        RestoredPromise::Unknown { .. } => (None, true),
    };
    VoterSummary {
        nonce: voter.nonce,
        lease: voter.lease,
        up: core.is_some(),
        may_restart: core.is_none() && voter.crashed,
        leading_term: voter.leading_term(),
        term: small(core.map_or(record, Core::record).term),
        durable_term: small(record.term),
        voted_for: record.voted_for.map(|id| (id, record.nonce)),
        is_candidate: core.is_some_and(|core| core.tally().is_some()),
        has_leader_role: core.is_some_and(|core| core.leading_term().is_some()),
        promise: core.and_then(|core| core.promise(NOW)).as_ref().map(holder_and_term),
        file: file.as_ref().map(holder_and_term),
        abstains: match core {
            None => is_promise_unknown,
            Some(core) => core.abstains_until(NOW).is_some(),
        },
    }
}
