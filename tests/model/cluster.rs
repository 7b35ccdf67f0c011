//! The election as a `stateright` model, with almost no state-space reduction.

use ringrift_proto::election::record::RestoredPromise;
use ringrift_proto::election::safety::Core;
use ringrift_wire::NodeId;
use stateright::{Model, Property};
use std::collections::BTreeMap;

use crate::packet::{Body, PRIORITY, Packet};
use crate::setup::{NOW, Restart, Setup, id};
use crate::state::{Shared, State};
use crate::voter::{Effects, LostWrites, Voter};

/// A transition. Processes are identified by index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Time passes, and each clock advances by its entry.
    Tick(Vec<u8>),
    Deliver(Packet),
    Campaign(u8),
    RequestVotes(u8),
    Heartbeat(u8),
    GiveUp(u8),
    /// Resigns, or notices that the lease has expired.
    Stop(u8),
    /// The pending writes complete.
    Written(u8),
    WriteFails(u8),
    Crash(u8, LostWrites),
    /// Restarts with this lease.
    Restart(u8, Restart, u8),
}

pub struct Cluster {
    pub setup: Setup,
}

impl Cluster {
    fn id(&self, process: u8) -> NodeId {
        id(self.setup.names[usize::from(process)])
    }

    fn others(&self, process: u8) -> Vec<NodeId> {
        self.setup.others(process).collect()
    }

    /// Applies a step to one process and puts its messages in flight.
    fn step(&self, state: &mut State, process: u8, act: impl FnOnce(&mut Voter, &mut Effects)) {
        let mut voter = state.voter(process).clone();
        let mut effects = Effects::default();
        // A process checks for lease expiry before it does anything else.
        voter.core.iter_mut().for_each(|core| {
            core.expire(NOW);
        });
        act(&mut voter, &mut effects);
        voter.execute_outputs(&self.setup, process, &mut effects);
        state.packets.append(&mut effects.sent);
        state.violation = state.violation.or(effects.violation);
        let new_ids = voter.normalise(&self.setup, 0, &|name| name);
        renumber(state, process, voter.nonce, &new_ids);
        state.set_voter(process, voter);
    }

    fn on_core(&self, state: &mut State, process: u8, act: impl FnOnce(&mut Core)) {
        self.step(state, process, |voter, _| {
            if let Some(core) = &mut voter.core {
                act(core);
            }
        });
    }

    // ---- Messages ---------------------------------------------------------------------------

    fn deliver(&self, state: &mut State, packet: Packet) {
        if packet.body.is_reply() {
            state.packets.retain(|other| *other != packet);
        }
        self.step(state, packet.to, |voter, effects| {
            voter.receive(&self.setup, packet.to, packet, effects);
        });
    }

    // ---- Time -------------------------------------------------------------------------------

    fn ticks(&self, state: &State) -> Vec<Vec<u8>> {
        let mut combinations = vec![(Vec::new(), state.deviations)];
        for voter in &state.voters {
            let mut extended = Vec::new();
            for (ticks, deviations_left) in combinations {
                for advance in [1, 0, 2] {
                    if advance == 1 || (deviations_left > 0 && voter.ticks_until_deviation == 0) {
                        let mut ticks: Vec<u8> = ticks.clone();
                        ticks.push(advance);
                        extended.push((ticks, deviations_left - u8::from(advance != 1)));
                    }
                }
            }
            combinations = extended;
        }
        combinations.into_iter().map(|(ticks, _)| ticks).collect()
    }

    fn tick(&self, state: &mut State, ticks: &[u8]) {
        for (process, &advance) in state.processes().zip(ticks) {
            let mut voter = state.voter(process).clone();
            voter.ticks_until_deviation = voter.ticks_until_deviation.saturating_sub(1);
            if advance != 1 {
                state.deviations -= 1;
                voter.ticks_until_deviation = self.setup.deviation_spacing.saturating_sub(1);
            }
            let new_ids = voter.normalise(&self.setup, advance, &|name| name);
            renumber(state, process, voter.nonce, &new_ids);
            state.set_voter(process, voter);
            if state.voter(process).has_unnoticed_expiry() {
                // Noticing the expiry later would only delay the release.
                self.on_core(state, process, |_| {});
            }
        }
        if state.deviations == 0 {
            for process in state.processes() {
                if state.voter(process).ticks_until_deviation > 0 {
                    let voter = Voter { ticks_until_deviation: 0, ..state.voter(process).clone() };
                    state.set_voter(process, voter);
                }
            }
        }
    }

    // ---- After every step -------------------------------------------------------------------

    /// Checks the invariants and canonicalizes the state.
    fn finish_step(&self, state: &mut State) {
        for process in state.processes() {
            let voter = state.voter(process);
            let Some(term) = voter.leading_term() else { continue };
            let (me, term_index) = ((process, voter.nonce), usize::from(term) - 1);
            if state.term_leaders[term_index].is_some_and(|known| known != me) {
                state.violation = state.violation.or(Some("I1"));
            } else if state.ended[term_index] {
                state.violation = state.violation.or(Some("I5"));
            } else if state.term_leaders[term_index].is_none()
                && state.term_leaders[term_index..].iter().any(Option::is_some)
            {
                state.violation = state.violation.or(Some("I4"));
            }
            state.term_leaders[term_index] = Some(me);
        }
        for term_index in 0..state.term_leaders.len() {
            if let Some((process, nonce)) = state.term_leaders[term_index] {
                let voter = state.voter(process);
                let leads = voter.nonce == nonce
                    && voter.leading_term().map(usize::from) == Some(term_index + 1);
                state.ended[term_index] |= !leads;
            }
        }
        self.drop_irrelevant_packets(state);
        state.packets.sort_unstable();
        state.packets.dedup();
        if self.setup.symmetric {
            self.sort_voters(state);
        }
    }

    /// Drops packets that can no longer have an effect.
    fn drop_irrelevant_packets(&self, state: &mut State) {
        let mut packets = std::mem::take(&mut state.packets);
        packets.retain(|packet| {
            let to = state.voter(packet.to);
            match packet.body {
                Body::Vote { request_id, .. } | Body::Ack { request_id, .. } => {
                    request_id != 0 && to.core.is_some()
                }
                Body::VoteRequest { term, .. } | Body::Heartbeat { term, .. } => {
                    self.setup.slow_writes || to.disk.term <= term.into()
                }
                Body::Release { .. } => true,
            }
        });
        // A request whose reply no longer counts is subsumed by an identical live request, since
        // that one's reply may be lost.
        let is_subsumed = |packet: &Packet, other: &Packet| {
            packet.body.request_id() == Some(0)
                && !packet.body.is_reply()
                && other.body.request_id().is_some_and(|request_id| request_id > 0)
                && Packet { body: other.body.with_request_id(0), ..*other } == *packet
        };
        let all = packets.clone();
        packets.retain(|packet| !all.iter().any(|other| is_subsumed(packet, other)));
        state.packets = packets;
    }

    /// Sorts the voters by a key that does not depend on their names.
    fn sort_voters(&self, state: &mut State) {
        let signature = |process: u8| {
            let voter = state.voter(process);
            let me = self.id(process);
            let core = voter.core.as_ref().map(|core| {
                let record = core.record();
                let promise = core.promise(NOW);
                (
                    (core.leading_term(), core.lease().map(|lease| lease.ends_at)),
                    core.tally().map(|tally| (tally.term(), tally.grants().len())),
                    (record.term, record.voted_for == Some(me), record.voted_for.is_some()),
                    promise.map(|promise| (promise.until, promise.term, promise.to == me)),
                    core.abstains_until(NOW),
                )
            });
            let sent = state.packets.iter().filter(|packet| packet.from == process).count();
            let incoming = state.packets.iter().filter(|packet| packet.to == process).count();
            let disk = (voter.disk.term, voter.disk.voted_for == Some(me));
            let term_leaders: Vec<bool> = state
                .term_leaders
                .iter()
                .map(|term_leaders| term_leaders.is_some_and(|(leader, _)| leader == process))
                .collect();
            (
                core,
                disk,
                (
                    voter.nonce,
                    voter.ticks_until_deviation,
                    voter.last_request_id,
                    voter.pending_writes.len(),
                ),
                term_leaders,
                sent,
                incoming,
            )
        };
        let mut order: Vec<u8> = state.processes().collect();
        order.sort_by_cached_key(|&process| signature(process));
        if order.is_sorted() {
            return;
        }
        // order[new] = old; place[old] = new.
        let mut new_index = vec![0; order.len()];
        for (new, old) in (0u8..).zip(&order) {
            new_index[usize::from(*old)] = new;
        }
        let name = |old: NodeId| {
            let index = (0..self.setup.voters).find(|&index| id(index) == old);
            index.map_or(old, |index| id(new_index[usize::from(index)]))
        };
        let voters = order.iter().map(|&old| {
            let mut voter = state.voter(old).clone();
            voter.normalise(&self.setup, 0, &name);
            Shared::new(voter)
        });
        state.voters = voters.collect();
        let moved = |process: u8| new_index[usize::from(process)];
        for packet in &mut state.packets {
            packet.from = moved(packet.from);
            packet.to = moved(packet.to);
        }
        state.packets.sort_unstable();
        for (process, _) in state.term_leaders.iter_mut().flatten() {
            *process = moved(*process);
        }
    }
}

/// Renumbers the in-flight requests of a process and the replies to them. Requests that no longer
/// count get ID 0.
fn renumber(state: &mut State, process: u8, nonce: u8, new_ids: &BTreeMap<u64, u64>) {
    for packet in &mut state.packets {
        let is_own_request =
            packet.from == process && !packet.body.is_reply() && packet.nonce == nonce;
        let is_reply_to_process = packet.to == process && packet.body.is_reply();
        if (is_own_request || is_reply_to_process)
            && let Some(request_id) = packet.body.request_id()
        {
            let new = new_ids.get(&u64::from(request_id)).copied().unwrap_or(0);
            packet.body = packet
                .body
                .with_request_id(u8::try_from(new).expect("too many sends for the model"));
        }
    }
    for voter in state.processes().filter(|&voter| voter != process) {
        if !state.voter(voter).pending_writes.is_empty() {
            let mut waiting = state.voter(voter).clone();
            if waiting.core.as_mut().is_some_and(|core| core.renumber(id(process), new_ids)) {
                state.set_voter(voter, waiting);
            }
        }
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(&self.setup)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        actions.extend(self.ticks(state).into_iter().map(Action::Tick));
        let is_recipient_up = |packet: &&Packet| state.voter(packet.to).core.is_some();
        actions.extend(state.packets.iter().filter(is_recipient_up).copied().map(Action::Deliver));
        for process in state.processes() {
            let voter = state.voter(process);
            let Some(core) = &voter.core else {
                for (kind, lease) in self.setup.restarts_from(voter.lease) {
                    actions.push(Action::Restart(process, kind, lease));
                }
                continue;
            };
            if core.record().term < self.setup.terms {
                actions.push(Action::Campaign(process));
            }
            if core.can_request_votes() {
                actions.push(Action::RequestVotes(process));
            }
            if core.tally().is_some() {
                actions.push(Action::GiveUp(process));
            }
            if core.leading_term().is_some() {
                actions.push(Action::Heartbeat(process));
                actions.push(Action::Stop(process));
            }
            if !voter.pending_writes.is_empty() {
                actions.push(Action::Written(process));
                if state.failures > 0 {
                    actions.push(Action::WriteFails(process));
                }
            }
            if state.crashes > 0 {
                actions.push(Action::Crash(process, LostWrites::All));
                if voter.pending_writes.len() > 1 {
                    actions.push(Action::Crash(process, LostWrites::Record));
                    actions.push(Action::Crash(process, LostWrites::Promise));
                }
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut after = before.clone();
        let state = &mut after;
        match action {
            Action::Tick(ticks) => self.tick(state, &ticks),
            Action::Deliver(packet) => self.deliver(state, packet),
            Action::Campaign(process) => {
                let mut term = None;
                self.on_core(state, process, |core| term = core.campaign(NOW, 0));
                term?;
            }
            Action::RequestVotes(process) => self.on_core(state, process, |core| {
                core.request_votes(NOW, &self.others(process), PRIORITY);
            }),
            Action::Heartbeat(process) => self.on_core(state, process, |core| {
                core.send_heartbeats(NOW, &self.others(process));
            }),
            Action::GiveUp(process) => self.on_core(state, process, |core| {
                core.abandon_candidacy();
            }),
            Action::Stop(process) => self.on_core(state, process, |core| {
                core.resign();
            }),
            Action::Written(process) => self.step(state, process, |voter, effects| {
                effects.violation = voter.written(true);
            }),
            Action::WriteFails(process) => {
                state.failures -= 1;
                self.step(state, process, |voter, effects| {
                    effects.violation = voter.written(false);
                });
            }
            Action::Crash(process, torn) => {
                let mut voter = state.voter(process).clone();
                voter.crash(torn);
                renumber(state, process, voter.nonce, &BTreeMap::new());
                voter.normalise(&self.setup, 0, &|name| name);
                state.set_voter(process, voter);
                state.crashes -= 1;
            }
            Action::Restart(process, kind, lease) => self.step(state, process, |voter, _| {
                voter.restart(&self.setup, process, kind, lease);
            }),
        }
        self.finish_step(state);
        (before != state).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I1", |_, state: &State| state.violation != Some("I1")),
            Property::always("I2", |_, state: &State| state.leader_count() <= 1),
            Property::always("I3", |cluster: &Self, state: &State| {
                cluster.is_backed_by_quorum(state)
            }),
            Property::always("I4", |_, state: &State| state.violation != Some("I4")),
            Property::always("I5", |_, state: &State| state.violation != Some("I5")),
            Property::sometimes("a leader is elected", |_, state: &State| {
                state.leader_count() == 1
            }),
        ]
    }
}

impl Cluster {
    /// Checks I3: a quorum has promised to the leader or is abstaining.
    fn is_backed_by_quorum(&self, state: &State) -> bool {
        state.processes().all(|process| {
            let leader = state.voter(process);
            if leader.leading_term().is_none() {
                return true;
            }
            let holder = (self.id(process), u64::from(leader.nonce));
            let covers = |voter: &&Shared<Voter>| match &voter.core {
                None => match voter.promise_file {
                    RestoredPromise::Exact(promise) => promise.is_some_and(|promise| {
                        (promise.to, promise.nonce) == holder && promise.until > NOW
                    }),
                    RestoredPromise::Unknown { .. } => true,
                },
                Some(core) => {
                    let promised = core
                        .promise(NOW)
                        .is_some_and(|promise| (promise.to, promise.nonce) == holder);
                    promised || core.abstains_until(NOW).is_some()
                }
            };
            let covering = state.voters.iter().filter(covers).count();
            covering >= self.setup.voter_set().quorum()
        })
    }
}
