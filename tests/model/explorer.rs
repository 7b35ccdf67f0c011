//! An exhaustive breadth-first search of the election with a reduced state space.
//!
//! The reductions, and why they hide no violation:
//!
//! 1. Without [`Setup::slow_replies`], a reply arrives immediately or never. If it arrived later in
//!    the same tick, the recipient would either have taken only independent steps or no longer
//!    count it. If it arrived in a later tick, it would count no more than an immediate reply to
//!    the same request.
//! 2. Without [`Setup::may_idle`], candidates and leaders send immediately and retransmit on every
//!    tick. The messages may be lost, and sending never shortens the sender's lease or promise.
//! 3. A request stays in the network and can be delivered repeatedly, so loss, duplication and
//!    reordering need no steps of their own. It is dropped once it can have no effect.
//! 4. Without [`Setup::late_requests`], a request is dropped when its candidacy or leadership ends.
//!    The reply would not count, so the request could only constrain its recipient, and a less
//!    constrained voter can do everything that a more constrained one can.
//! 5. Promise files are discarded once no crashes remain, voters with the same role are
//!    interchangeable, and a release that frees nothing is dropped.
//! 6. Writes complete immediately, except that a crash may keep one of two writes and lose the
//!    other. If the leases differ, the writes of two copies of a request can be pending at once,
//!    since the longest lease that the second stores depends on the promise made for the first.

use ringrift_wire::NodeId;
use std::collections::HashMap;

use crate::local::{Input, Local, Locals, VoterSummary};
use crate::packet::{Body, Packet};
use crate::seen::{Seen, fingerprint, permutations};
use crate::setup::{Mutation, Setup, id};
use crate::voter::{LostWrites, Voter};

/// The leader of a term: its process index and nonce.
type Leader = (u8, u8);

/// The state of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    locals: Vec<Local>,
    packets: Vec<Packet>,
    /// The observed leader of each term, starting with term 1.
    term_leaders: Vec<Option<Leader>>,
    /// Whether each term's leadership has ended.
    ended: Vec<bool>,
    /// How many more crashes may occur.
    crashes: u8,
}

/// A transition of one voter, or a tick of all clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Each voter's clock advances by its entry.
    Ticks(Vec<u8>),
    /// The voter with this index handles an input.
    One(u8, Input),
    /// The voter receives this packet, and its reply is delivered.
    RoundTrip(u8, Packet),
}

/// The result of an exploration.
#[derive(Debug)]
pub struct Exploration {
    pub states: usize,
    pub depth: usize,
    /// Whether the state space was exhausted.
    pub is_exhausted: bool,
    pub violation: Option<(&'static str, Vec<Step>)>,
    pub has_leader: bool,
    /// Whether some history has different leaders in the first two terms.
    pub has_failover: bool,
    /// Whether some leader still led after a tick.
    pub leader_survived_tick: bool,
    /// Whether some voter lowered its stored longest lease.
    pub longest_lease_fell: bool,
}

pub struct Explorer {
    setup: Setup,
    locals: Locals,
    /// The permutations of the voters that preserve their roles.
    permutations: Vec<Vec<u8>>,
}

impl Explorer {
    pub fn new(setup: Setup) -> Self {
        let mut permutations = permutations(setup.voters);
        permutations.sort();
        let role = |process: &u8| {
            (
                setup
                    .candidates
                    .iter()
                    .position(|candidate| candidate == process)
                    .map(|position| position * usize::from(setup.campaigns_in_turn)),
                setup.may_crash.contains(process),
            )
        };
        permutations.retain(|order| {
            let preserves_role = |(old, new): (u8, &u8)| role(&old) == role(new);
            (0..).zip(order).all(preserves_role)
        });
        if !setup.symmetric {
            permutations.truncate(1);
        }
        Self { locals: Locals::new(&setup), permutations, setup }
    }

    fn initial(&mut self) -> State {
        let processes =
            0..u8::try_from(self.setup.names.len()).expect("too many processes for the model");
        let terms = usize::try_from(self.setup.terms).expect("too many terms for the model");
        let locals =
            processes.clone().map(|process| self.locals.intern(Voter::new(&self.setup, process)));
        let mut state = State {
            locals: locals.collect(),
            packets: Vec::new(),
            term_leaders: vec![None; terms],
            ended: vec![false; terms],
            crashes: self.setup.crashes,
        };
        if state.crashes == 0 {
            self.discard_promise_files(&mut state);
        }
        state
    }

    fn facts(&self, state: &State, process: u8) -> &VoterSummary {
        self.locals.facts(state.locals[usize::from(process)])
    }

    fn processes(&self) -> core::ops::Range<u8> {
        0..u8::try_from(self.setup.names.len()).expect("too many processes for the model")
    }

    fn discard_promise_files(&mut self, state: &mut State) {
        for process in self.processes() {
            self.step_voter(state, process, Input::Forget);
        }
    }

    /// Applies an input to one voter and returns its replies, which are lost unless the caller
    /// delivers them.
    fn step_voter(&mut self, state: &mut State, process: u8, input: Input) -> Option<Stepped> {
        let index = usize::from(process);
        let before = state.locals[index];
        let outcome = self.locals.step(process, before, input, state.crashes == 0)?;
        let nonce = self.locals.facts(before).nonce;
        for packet in &mut state.packets {
            let is_own_request = packet.from == process && packet.nonce == nonce;
            if (if packet.body.is_reply() { packet.to == process } else { is_own_request })
                && let Some(request_id) = packet.body.request_id()
            {
                let new = outcome.new_ids.get(&u64::from(request_id)).copied().unwrap_or(0);
                packet.body = packet
                    .body
                    .with_request_id(u8::try_from(new).expect("too many sends for the model"));
            }
        }
        state.locals[index] = outcome.local;
        state.packets.extend(&outcome.sent);
        Some(Stepped {
            changed: outcome.local != before || !outcome.sent.is_empty(),
            replies: outcome.replies.clone(),
            violation: outcome.violation,
        })
    }

    // ---- Transitions ------------------------------------------------------------------------

    /// Calls `visit` with every successor of `state`.
    fn successors(
        &mut self,
        state: &State,
        mut visit: impl FnMut(&mut Self, Step, State, Violation),
    ) {
        for ticks in self.ticks(state) {
            let mut next = state.clone();
            let mut violation = None;
            for (process, &advance) in self.processes().zip(&ticks) {
                let stepped = self.step_voter(&mut next, process, Input::Tick(advance));
                violation = violation.or(stepped.and_then(|stepped| stepped.violation));
            }
            visit(self, Step::Ticks(ticks), next, violation);
        }
        for &packet in &state.packets {
            let to = packet.to;
            if !self.facts(state, to).up {
                continue;
            }
            let mut next = state.clone();
            if packet.body.is_reply() {
                next.packets.retain(|other| *other != packet);
            }
            let Some(stepped) = self.step_voter(&mut next, to, Input::Receive(packet)) else {
                continue;
            };
            if !stepped.changed && stepped.replies.is_empty() {
                continue;
            }
            for &reply in &stepped.replies {
                if self.setup.slow_replies {
                    next.packets.push(reply);
                    continue;
                }
                let mut replied = next.clone();
                let reply_step = self.step_voter(&mut replied, reply.to, Input::Receive(reply));
                if let Some(reply_step) = reply_step.filter(|reply_step| reply_step.changed) {
                    let violation = stepped.violation.or(reply_step.violation);
                    visit(self, Step::RoundTrip(to, packet), replied, violation);
                }
            }
            visit(self, Step::One(to, Input::Receive(packet)), next, stepped.violation);
            if state.crashes > 0 && self.setup.may_crash.contains(&to) {
                let max_copies = if self.setup.has_different_leases() { 2 } else { 1 };
                for copies in 1..=max_copies {
                    for torn in [LostWrites::Record, LostWrites::Promise] {
                        self.crash(state, to, Input::Torn(packet, copies, torn), &mut visit);
                    }
                }
            }
        }
        for process in self.processes() {
            let facts = *self.facts(state, process);
            let mut inputs = Vec::new();
            if facts.may_restart {
                for (kind, lease) in self.setup.restarts_from(facts.lease) {
                    inputs.push(Input::Restart(kind, lease));
                }
            }
            if facts.up && self.setup.candidates.contains(&process) {
                let terms = u8::try_from(self.setup.terms).expect("too many terms for the model");
                let is_allowed = |term: &u8| self.setup.may_campaign_in(process, *term);
                inputs.extend((facts.term + 1..=terms).filter(is_allowed).map(Input::Campaign));
            }
            if facts.is_candidate && self.setup.may_idle {
                inputs.push(Input::RequestVotes);
            }
            if facts.has_leader_role && self.setup.short_heartbeats {
                inputs.push(Input::ShortHeartbeat);
            }
            if facts.has_leader_role && self.setup.may_idle {
                inputs.push(Input::Heartbeat);
            }
            if facts.is_candidate && !self.setup.campaigns_in_turn {
                inputs.push(Input::GiveUp);
            }
            if facts.has_leader_role && !self.setup.campaigns_in_turn {
                inputs.push(Input::Stop);
            }
            if facts.up && self.setup.is(Mutation::ReleaseFromCopiedStore) {
                inputs.push(Input::Copy);
            }
            for input in inputs {
                let mut next = state.clone();
                let stepped = self.step_voter(&mut next, process, input);
                if let Some(stepped) = stepped.filter(|stepped| stepped.changed) {
                    visit(self, Step::One(process, input), next, stepped.violation);
                }
            }
            if facts.up && state.crashes > 0 && self.setup.may_crash.contains(&process) {
                self.crash(state, process, Input::Crash, &mut visit);
            }
        }
    }

    fn crash(
        &mut self,
        state: &State,
        process: u8,
        input: Input,
        visit: &mut impl FnMut(&mut Self, Step, State, Violation),
    ) {
        let mut next = state.clone();
        if self.step_voter(&mut next, process, input).is_none() {
            return;
        }
        next.crashes -= 1;
        if next.crashes == 0 {
            self.discard_promise_files(&mut next);
        }
        visit(self, Step::One(process, input), next, None);
    }

    /// Returns every combination of clock advances: one tick, or two for an uneven clock.
    fn ticks(&mut self, state: &State) -> Vec<Vec<u8>> {
        let no_crashes_left = state.crashes == 0;
        let mut all = vec![Vec::new()];
        for process in self.processes() {
            let local = state.locals[usize::from(process)];
            let mut advances = vec![1];
            if self.setup.uneven_clocks {
                let mut outcome_of = |ticks| {
                    let outcome =
                        self.locals.step(process, local, Input::Tick(ticks), no_crashes_left);
                    outcome.map(|step| (step.local, step.sent.clone(), step.new_ids.clone()))
                };
                if outcome_of(1) != outcome_of(2) {
                    advances.push(2);
                }
            }
            let extended = all.iter().flat_map(|ticks: &Vec<u8>| {
                advances.iter().map(move |&advance| {
                    let mut ticks = ticks.clone();
                    ticks.push(advance);
                    ticks
                })
            });
            all = extended.collect();
        }
        all
    }

    // ---- Invariants -------------------------------------------------------------------------

    /// Checks the invariants, and drops packets that can no longer have an effect.
    fn finish_step(&self, state: &mut State, violation: Violation) -> Violation {
        let mut violation = violation.filter(|_| self.setup.mutation.is_none());
        let mut leaders = 0;
        for process in self.processes() {
            let facts = self.facts(state, process);
            let Some(term) = facts.leading_term else { continue };
            leaders += 1;
            let (me, term_index) = ((process, facts.nonce), usize::from(term) - 1);
            if state.term_leaders[term_index].is_some_and(|known| known != me) {
                violation = violation.or(Some("I1"));
            } else if self.setup.mutation.is_none() {
                if state.ended[term_index] {
                    violation = violation.or(Some("I5"));
                } else if state.term_leaders[term_index].is_none()
                    && state.term_leaders[term_index..].iter().any(Option::is_some)
                {
                    violation = violation.or(Some("I4"));
                }
                if !self.is_backed_by_quorum(state, process) {
                    violation = violation.or(Some("I3"));
                }
            }
            state.term_leaders[term_index] = Some(me);
        }
        if leaders > 1 {
            violation = violation.or(Some("I2"));
        }
        for term_index in 0..state.term_leaders.len() {
            if let Some((process, nonce)) = state.term_leaders[term_index] {
                let facts = self.facts(state, process);
                let leads = facts.nonce == nonce
                    && facts.leading_term.map(usize::from) == Some(term_index + 1);
                state.ended[term_index] |= !leads;
            }
        }
        let mut packets = core::mem::take(&mut state.packets);
        packets.retain(|packet| self.is_relevant(state, packet));
        packets.sort_unstable();
        packets.dedup();
        if self.setup.late_requests {
            let all = packets.clone();
            packets.retain(|packet| {
                packet.body.request_id() != Some(0)
                    || !all
                        .iter()
                        .any(|other| other != packet && other.with_request_id(0) == *packet)
            });
        }
        state.packets = packets;
        violation
    }

    fn is_relevant(&self, state: &State, packet: &Packet) -> bool {
        let to = self.facts(state, packet.to);
        // With this mutation a voter may forget its term, so old requests remain relevant.
        let may_forget_term = self.setup.halts_after_abstention();
        let from = (self.name(packet.from), u64::from(packet.nonce));
        match packet.body {
            Body::VoteRequest { term, request_id, .. } => {
                (self.setup.late_requests || request_id > 0)
                    && (may_forget_term
                        || to.durable_term < term
                        || to.durable_term == term
                            && to.voted_for.is_none_or(|voted| voted == from))
            }
            Body::Heartbeat { term, request_id, .. } => {
                (self.setup.late_requests || request_id > 0)
                    && (may_forget_term || to.durable_term <= term)
            }
            Body::Release { nonce, term, dead } => {
                let frees = |promise: Option<(NodeId, u64, u64)>| {
                    promise.is_some_and(|(to, holder_nonce, promise_term)| {
                        (to, holder_nonce) == (from.0, nonce.into())
                            && (promise_term == u64::from(term)
                                || dead && promise_term < u64::from(term))
                    })
                };
                let ignores_term = self.setup.is(Mutation::ReleaseWithoutTerm);
                self.setup.late_requests || ignores_term || frees(to.promise) || frees(to.file)
            }
            Body::Vote { request_id, .. } | Body::Ack { request_id, .. } => request_id > 0 && to.up,
        }
    }

    fn name(&self, process: u8) -> NodeId {
        id(self.setup.names[usize::from(process)])
    }

    /// Checks I3: a quorum has promised to the leader or is abstaining.
    fn is_backed_by_quorum(&self, state: &State, leader: u8) -> bool {
        let holder = (self.name(leader), u64::from(self.facts(state, leader).nonce));
        let is_to_leader = |promise: Option<(NodeId, u64, u64)>| {
            promise.is_some_and(|(to, nonce, _)| (to, nonce) == holder)
        };
        let covers = |&process: &u8| {
            let facts = self.facts(state, process);
            facts.abstains || is_to_leader(facts.promise) || !facts.up && is_to_leader(facts.file)
        };
        self.processes().filter(covers).count() >= self.setup.voter_set().quorum()
    }

    /// Returns the smallest state among all permutations of the voters.
    fn canonical(&mut self, state: State) -> State {
        if self.permutations.len() == 1 {
            return state;
        }
        let mut best: Option<State> = None;
        for permutation_index in 0..self.permutations.len() {
            let permutation = self.permutations[permutation_index].clone();
            let mut renamed = state.clone();
            for (old, &new) in permutation.iter().enumerate() {
                let local = self.locals.rename(state.locals[old], permutation_index, &permutation);
                renamed.locals[usize::from(new)] = local;
            }
            if best.as_ref().is_some_and(|best| best.locals < renamed.locals) {
                continue;
            }
            for packet in &mut renamed.packets {
                packet.from = permutation[usize::from(packet.from)];
                packet.to = permutation[usize::from(packet.to)];
            }
            renamed.packets.sort_unstable();
            for (process, _) in renamed.term_leaders.iter_mut().flatten() {
                *process = permutation[usize::from(*process)];
            }
            if best.as_ref().is_none_or(|best| renamed < *best) {
                best = Some(renamed);
            }
        }
        best.unwrap_or(state)
    }

    // ---- Exploring --------------------------------------------------------------------------

    /// Searches breadth first, up to `max_depth` steps.
    pub fn explore(mut self, max_depth: usize) -> Exploration {
        let records_trace = self.setup.mutation.is_some();
        let mut seen = Seen::default();
        // The predecessor of each state. With symmetry reduction, each step refers to the voters by
        // their names in the preceding state.
        let mut parents: HashMap<u128, (u128, Step)> = HashMap::new();
        let mut initial = self.initial();
        self.finish_step(&mut initial, None);
        let initial = self.canonical(initial);
        seen.insert(fingerprint(&initial));
        let mut frontier = vec![initial];
        let mut result = Exploration {
            states: 1,
            depth: 0,
            is_exhausted: false,
            violation: None,
            has_leader: false,
            has_failover: false,
            leader_survived_tick: false,
            longest_lease_fell: false,
        };
        while !frontier.is_empty() && result.depth < max_depth {
            result.depth += 1;
            let mut next = Vec::new();
            for state in frontier {
                let from = fingerprint(&state);
                self.successors(&state, |explorer, step, mut after, violation| {
                    let violation = explorer.finish_step(&mut after, violation);
                    let after = explorer.canonical(after);
                    let hash = fingerprint(&after);
                    if !seen.insert(hash) {
                        return;
                    }
                    if matches!(step, Step::Ticks(_)) {
                        let leads =
                            |&local: &Local| explorer.locals.facts(local).leading_term.is_some();
                        result.leader_survived_tick |= after.locals.iter().any(leads);
                    }
                    if records_trace {
                        parents.insert(hash, (from, step));
                    }
                    if let Some(invariant) = violation {
                        if result.violation.is_none() {
                            result.violation = Some((invariant, trace(&parents, hash)));
                        }
                        return;
                    }
                    let term_leaders =
                        |term_index: usize| after.term_leaders.get(term_index).copied().flatten();
                    result.has_leader |= term_leaders(0).is_some();
                    result.has_failover |= term_leaders(1).is_some_and(|second| {
                        term_leaders(0).is_some_and(|first| first.0 != second.0)
                    });
                    next.push(after);
                });
                if result.violation.is_some() {
                    result.states = seen.len();
                    return result;
                }
            }
            if std::env::var_os("MODEL_PROGRESS").is_some() {
                let (locals, steps) = self.locals.len();
                println!(
                    "depth {}: {} states, {locals} voter states, {steps} steps",
                    result.depth,
                    seen.len()
                );
            }
            frontier = next;
        }
        result.states = seen.len();
        result.is_exhausted = frontier.is_empty();
        result.longest_lease_fell = self.locals.longest_lease_fell;
        result
    }
}

/// The label of the violated invariant, if any.
type Violation = Option<&'static str>;

/// The result of applying an input to one voter.
struct Stepped {
    changed: bool,
    replies: Vec<Packet>,
    violation: Violation,
}

/// Returns the steps that lead from the initial state to the state with fingerprint `to`.
fn trace(parents: &HashMap<u128, (u128, Step)>, to: u128) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut current = to;
    while let Some((from, step)) = parents.get(&current) {
        steps.push(step.clone());
        current = *from;
    }
    steps.reverse();
    steps
}
