//! The simulated driver: feeds inputs to a node, executes its outputs, arms its timer and completes
//! its disk writes, in the same order as the daemon.

use ringrift_proto::node::event::Event;
use ringrift_proto::node::{Command, Input, Output, Persisted, Write};
use ringrift_wire::{Envelope, Message, PreVoteResult, Refusal, Verdict};

use crate::checkers::Violation;
use crate::codec::round_trip;
use crate::coverage::CoveragePoint;
use crate::host::{Disk, Exchange, SOCKET_BUFFER, host_at};
use crate::mutator::Mutation;
use crate::options::{FaultKind, MS, Nanos, between, chance};
use crate::timeline::describe;
use crate::world::{Action, World};
use ringrift_proto::node::Node;

/// Maximum number of consecutive timeouts that may request another immediate timeout.
const MAX_SPINS: u32 = 100;

/// Capacity of the replay buffer.
const REPLAY_CAPACITY: usize = 64;
/// Share of datagrams that are sampled into the replay buffer.
const REPLAY_PERMILLE: u64 = 20;

impl World {
    /// Feeds an input to a process and executes the resulting outputs.
    pub(crate) fn feed(&mut self, host: usize, input: Input) {
        let now = self.hosts[host].clock.local(self.now);
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.paused {
            let is_datagram = matches!(input, Input::Datagram { .. });
            if !is_datagram || (!process.asleep && process.inbox.len() < SOCKET_BUFFER) {
                process.inbox.push_back(input);
            }
            return;
        }
        let was_timeout = input == Input::Timeout;
        let mut is_from_supervisor = false;
        if let Input::Datagram { from, envelope } = &input {
            self.observe_datagram(host, host_at(*from), envelope);
            // Only a supervisor sends a crash release under the crashed process's own nonce.
            is_from_supervisor = matches!(&envelope.message,
                Message::Release(m) if m.dead && m.nonce == envelope.boot.nonce);
        }
        let releases_before = self.coverage.count(CoveragePoint::PromiseReleased);
        let Some(process) = &mut self.hosts[host].process else { return };
        let before = self
            .mutator
            .has(Mutation::ResumesAfterTimeoutNow)
            .then(|| Box::new(process.node.clone()));

        let record = process.node.core().record();
        let previous_voters = record.voters.clone();
        if let Input::Command { command_id, command } = &input {
            self.checkers.outcomes.on_command(host, *command_id, command, record);
        }
        process.node.handle_input(now, input);
        self.checkers.outcomes.on_voters(host, &previous_voters, process.node.core().voters());

        self.drain_after(host, before);
        if is_from_supervisor
            && self.coverage.count(CoveragePoint::PromiseReleased) > releases_before
        {
            self.coverage.hit(CoveragePoint::FreedBySupervisor);
        }
        self.check_spin(host, was_timeout);
    }

    /// Reports received pre-vote replies and `TimeoutNow` messages to the checkers, unless they are
    /// forged.
    fn observe_datagram(&mut self, host: usize, from: Option<usize>, envelope: &Envelope) {
        let is_genuine = |from: &usize| {
            !self.forging && self.process_nonces[*from].contains(&envelope.boot.nonce)
        };
        let Some(from) = from.filter(is_genuine) else { return };
        if let Message::TimeoutNow(m) = &envelope.message
            && m.preemption
            && self.hosts[host].voters().contains(envelope.sender)
        {
            self.on_preemption_notice(host, envelope.sender, envelope.boot.nonce, m.term);
        }
        let pre_votes = &mut self.checkers.pre_votes;
        match &envelope.message {
            Message::PreVoteReply(m) => match m.result {
                PreVoteResult::WouldGrant { .. } => {
                    pre_votes.on_pre_vote_reply(self.now, host, from, true);
                }
                PreVoteResult::Outranked(_)
                | PreVoteResult::Rejected(Refusal::LeaderAlive { .. }) => {
                    pre_votes.on_pre_vote_reply(self.now, host, from, false);
                }
                PreVoteResult::Rejected(_) => {}
            },
            Message::TimeoutNow(m) if m.successor == self.hosts[host].id => {
                pre_votes.on_timeout_now(self.now, host, from);
            }
            _ => {}
        }
    }

    /// Drains a process's outputs. `before` is set only by [`Mutation::ResumesAfterTimeoutNow`]: a
    /// node that has just sent `TimeoutNow` is then reset to that earlier state.
    fn drain_after(&mut self, host: usize, before: Option<Box<Node>>) {
        if let (Some(before), Some(term)) = (before, self.leading[host])
            && let Some(process) = &mut self.hosts[host].process
        {
            let first_new = process.outputs.len();
            while let Some(output) = process.node.poll_output() {
                process.outputs.push_back(output);
            }
            let is_timeout_now = |output: &Output| {
                matches!(output, Output::Send { message: Message::TimeoutNow(_), .. })
            };
            if process.outputs.iter().skip(first_new).any(is_timeout_now) {
                process.node = *before;
                self.execute_outputs(host);
                self.leading[host] = Some(term);
            }
        }
        self.drain(host);
    }

    /// Collects the node's outputs, runs the checkers, and then executes the outputs.
    pub(crate) fn drain(&mut self, host: usize) {
        let at = self.hosts[host].clock.local(self.now);
        let Some(process) = &mut self.hosts[host].process else { return };
        let first_new = process.outputs.len();
        while let Some(output) = process.node.poll_output() {
            process.outputs.push_back(output);
        }
        let new_outputs = process.outputs.len() - first_new;
        let mut events: Vec<Event> = Vec::new();
        let mut records = Vec::new();
        let mut replies = Vec::new();
        let mut leadership_changed = false;
        for output in process.outputs.iter().skip(first_new) {
            if let Some(exchanges) = &mut process.exchanges
                && matches!(output, Output::Notify(_) | Output::Reply { .. })
            {
                exchanges.push(Exchange::Output { at, output: output.clone() });
            }
            match output {
                Output::Notify(event) => events.push(*event),
                Output::Persist { write: Write::Record { record, .. }, .. } => {
                    records.push(record.clone());
                }
                Output::Send { message: Message::Release(_), .. } => leadership_changed = true,
                Output::Reply { command_id, reply } => replies.push((*command_id, reply.clone())),
                Output::Persist { .. }
                | Output::StoreTable(_)
                | Output::StoreRemovals(_)
                | Output::Send { .. }
                | Output::StartWork { .. }
                | Output::StopWork { .. } => {}
            }
        }
        let result = self.checkers.bounds.check_outputs(self.now, host, new_outputs);
        self.check(result);
        for event in events {
            leadership_changed |= crate::observe::changes_leadership(&event);
            self.on_event(host, &event);
        }
        for record in records {
            self.check_record_write(host, record);
        }
        self.observe(host, leadership_changed);
        for (command_id, reply) in replies {
            self.on_reply(host, command_id, reply);
        }
        self.update_supervisor(host);
        self.execute_outputs(host);
        self.arm(host);
    }

    /// Detects a busy loop: a node that keeps requesting immediate timeouts.
    fn check_spin(&mut self, host: usize, was_timeout: bool) {
        let now = self.now;
        let Some(process) = &mut self.hosts[host].process else { return };
        if !was_timeout || process.wake_at > now + 2_000 {
            process.spins = 0;
            return;
        }
        process.spins += 1;
        if process.spins > MAX_SPINS {
            let reason = process.node.poll_timeout().map_or("none", |deadline| deadline.reason);
            let detail = format!("host {host} keeps requesting an immediate timeout: {reason}");
            self.check(Err(Violation { at: now, rule: "progress", detail }));
        }
    }

    /// Executes a process's outputs in order, until none is left or an armed fault triggers.
    pub(crate) fn execute_outputs(&mut self, host: usize) {
        for _ in 0..self.mutator.output_limit(host) {
            let Some(process) = &mut self.hosts[host].process else { return };
            if process.paused {
                return;
            }
            if process.outputs.is_empty() {
                return self.follow_lease(host);
            }
            let left = process.outputs.len();
            if let Some(armed) = &mut process.crash {
                let (crash_kind, down) = armed.fault;
                if armed.after == 0 {
                    self.coverage.hit(CoveragePoint::CrashInsideDrain);
                    self.note(host, || format!("crashes with {left} outputs left"));
                    self.crash(host, crash_kind);
                    self.schedule_at(self.now + down, Action::Start { host });
                    return;
                }
                armed.after -= 1;
            }
            let Some(process) = &mut self.hosts[host].process else { return };
            if let Some(armed) = &mut process.pause {
                let duration = armed.fault;
                if armed.after == 0 {
                    process.pause = None;
                    self.coverage.hit(CoveragePoint::PausedInsideDrain);
                    self.pause(host, duration);
                    return;
                }
                armed.after -= 1;
            }
            let Some(process) = &mut self.hosts[host].process else { return };
            match process.outputs.pop_front() {
                Some(Output::Persist { write_id, write }) => {
                    let coalesce = self.options.coalesce;
                    self.hosts[host].disk.enqueue(write_id, write, coalesce);
                    self.begin_write(host);
                }
                Some(Output::StoreTable(write)) => self.begin_table_write(host, write),
                Some(Output::StoreRemovals(removals)) => self.hosts[host].disk.removals = removals,
                Some(Output::Send { to, message }) => self.send(host, to, message),
                Some(Output::Reply { command_id, reply }) => {
                    self.note(host, || format!("reply #{command_id}: {reply:?}"));
                }
                Some(
                    output @ (Output::StartWork { .. }
                    | Output::StopWork { .. }
                    | Output::Notify(_)),
                ) => self.update_work(host, &output),
                None => {}
            }
        }
        let left = self.hosts[host].process.as_ref().map_or(0, |process| process.outputs.len());
        let result = self.checkers.bounds.check_drained(self.now, host, left);
        self.check(result);
    }

    fn send(&mut self, from: usize, to: core::net::SocketAddr, message: Message) {
        let Some(process) = &self.hosts[from].process else { return };
        let boot = process.boot;
        let nonce = boot.nonce;
        let (id, store) = (self.hosts[from].id, self.hosts[from].disk.store_id);
        let disk = self.hosts[from].disk.record().cloned();
        let Some(to) = host_at(to).filter(|to| *to < self.hosts.len()) else {
            let detail = format!("host {from} sends to the unknown address {to}");
            self.check(Err(Violation { at: self.now, rule: "address", detail }));
            return;
        };
        let result = self.checkers.bounds.on_send(self.now, from);
        self.check(result);
        match &message {
            Message::VoteRequest(m) => {
                let result = self.checkers.terms.on_vote(
                    self.now,
                    (from, store),
                    m.term,
                    (id, nonce),
                    disk.as_ref(),
                );
                self.check(result);
            }
            Message::VoteReply(m) if m.verdict == Verdict::Granted => {
                // The durable record identifies the candidate's nonce. A vote that is resent after
                // the record has advanced was checked when it was first sent.
                if let Some(record) = disk.as_ref().filter(|record| record.term <= m.term) {
                    let candidate = (self.hosts[to].id, record.nonce);
                    let result = self.checkers.terms.on_vote(
                        self.now,
                        (from, store),
                        m.term,
                        candidate,
                        disk.as_ref(),
                    );
                    self.check(result);
                }
            }
            _ => {}
        }
        if matches!(&message, Message::Release(m) if m.dead) {
            self.coverage.hit(CoveragePoint::ReleasedByNextProcess);
        }
        let released_term = match &message {
            Message::Release(m) => Some((m.nonce, m.term)),
            Message::TimeoutNow(m) => Some((nonce, m.term)),
            _ => None,
        };
        if let Some((nonce, term)) = released_term {
            let name = self.hosts[from].name.clone();
            let result = self.checkers.releases.on_release(self.now, nonce, term, &name);
            self.check(result);
        }
        if self.timeline.is_enabled()
            && let Some(text) = describe(&message)
        {
            let receiver = self.hosts[to].id;
            self.note(from, || format!("-> {receiver} {text}"));
        }
        self.mutator.on_send(from, to, &message);
        self.put_on_the_wire(from, to, Envelope { sender: id, boot, message });
    }

    /// Hands a datagram to the network.
    pub(crate) fn put_on_the_wire(&mut self, from: usize, to: usize, envelope: Envelope) {
        let delivery = self.network.transmit(&mut self.rng, self.now, from, to);
        if delivery.stalled {
            self.coverage.hit(CoveragePoint::StreamStalled);
        }
        if delivery.disconnected {
            self.coverage.hit(CoveragePoint::StreamCut);
        }
        let latency = delivery.delay.filter(|_| !delivery.damaged);
        self.checkers.retention.on_datagram(self.now, from, to, latency);
        if delivery.delay.is_none() && delivery.duplicate_delay.is_none() {
            return;
        }
        let envelope = Box::new(round_trip(&envelope));
        self.sample_for_replay(from, to, &envelope);
        let sent = self.now;
        if let Some(delay) = self.mutator.duplicate_delay(&envelope.message, self.options.lease) {
            let envelope = envelope.clone();
            self.schedule_at(
                sent + delay,
                Action::Arrive { from, to, sent, envelope, damaged: false },
            );
        }
        if let Some(delay) = delivery.duplicate_delay {
            self.coverage.hit(CoveragePoint::DatagramDuplicated);
            let envelope = envelope.clone();
            self.schedule_at(
                sent + delay,
                Action::Arrive { from, to, sent, envelope, damaged: false },
            );
        }
        if let Some(delay) = delivery.delay {
            let damaged = delivery.damaged;
            self.schedule_at(sent + delay, Action::Arrive { from, to, sent, envelope, damaged });
        }
    }

    /// Samples datagrams into the replay buffer, if replay is enabled.
    fn sample_for_replay(&mut self, from: usize, to: usize, envelope: &Envelope) {
        if !self.options.replays() || !chance(&mut self.rng, REPLAY_PERMILLE) {
            return;
        }
        let sample = (from, to, Box::new(envelope.clone()));
        if self.replay_buffer.len() < REPLAY_CAPACITY {
            self.replay_buffer.push(sample);
        } else {
            let index = self.rng.below(REPLAY_CAPACITY as u64) as usize;
            self.replay_buffer[index] = sample;
        }
    }

    /// Arms the process's timer, unless it is already armed for the same deadline.
    pub(crate) fn arm(&mut self, host: usize) {
        let clock = self.hosts[host].clock;
        let now = self.now;
        let Some(process) = &mut self.hosts[host].process else { return };
        let Some(deadline) = process.node.poll_timeout() else { return };
        if process.wake_for == deadline.at && process.wake_at > now {
            return;
        }
        let lag = between(&mut self.rng, 0, self.options.loop_lag);
        let early = chance(&mut self.rng, 5);
        // Handling an input takes at least a microsecond.
        let due = clock.real(deadline.at).saturating_add(lag).max(now + 1_000);
        let due = if early { now + (due - now) / 2 } else { due };
        process.timer_generation += 1;
        process.wake_at = due;
        process.wake_for = deadline.at;
        let (epoch, wake) = (process.epoch, process.timer_generation);
        if due < Nanos::MAX / 2 {
            self.schedule_at(due, Action::Wake { host, epoch, wake });
        }
    }

    /// Starts a host's next queued write if its disk is idle.
    pub(crate) fn begin_write(&mut self, host: usize) {
        let Some(process) = &self.hosts[host].process else { return };
        if process.paused {
            return;
        }
        let epoch = process.epoch;
        let (now, fsync_max) = (self.now, self.options.fsync_max);
        let disk = &mut self.hosts[host].disk;
        if disk.in_progress.is_some() {
            return;
        }
        let Some(pending) = disk.queue.pop_front() else { return };
        let max_latency = match disk.slow {
            Some((until, up_to)) if now < until => up_to,
            _ if pending.is_durable() => fsync_max,
            _ => MS / 10,
        };
        disk.in_progress = Some(pending);
        let latency = between(&mut self.rng, 10_000, max_latency.max(10_000));
        self.schedule_at(now + latency, Action::Written { host, epoch });
    }

    /// Completes or fails the write in progress.
    pub(crate) fn finish_write(&mut self, host: usize) {
        let now = self.now;
        let disk: &mut Disk = &mut self.hosts[host].disk;
        let Some(pending) = disk.in_progress.take() else { return };
        let done = now >= disk.failing_until && !(disk.is_broken && pending.is_durable());
        if !done {
            self.coverage.hit(CoveragePoint::WriteFailed);
            let kept = chance(&mut self.rng, 500);
            self.hosts[host].disk.fail(pending.write.clone(), kept);
        } else if !self.mutator.drops_write(&pending.write) {
            let before = disk.record().cloned();
            // Back up before the write, so that a restore rolls the store back.
            if self.options.fault_kinds.contains(&FaultKind::Restore)
                && pending.write_id.is_multiple_of(4)
            {
                disk.back_up();
            }
            disk.apply(pending.write.clone());
            if disk.record() != before.as_ref() {
                self.mutator.on_overwrite(host, before);
            }
        }
        self.check_durable_term(host);
        self.note(host, || format!("written {:?} done {done}", pending.write));
        for write_id in pending.coalesced.into_iter().chain([pending.write_id]) {
            self.feed(host, Input::Persisted(Persisted { write_id, succeeded: done }));
        }
        self.begin_write(host);
    }

    /// Checks the durable term after the record may have changed.
    pub(crate) fn check_durable_term(&mut self, host: usize) {
        if let Some(record) = self.hosts[host].disk.record() {
            let result = self.checkers.terms.on_record_written(self.now, host, record.term);
            self.check(result);
        }
    }

    /// Sends a command to a process and returns its request ID.
    pub(crate) fn command(&mut self, host: usize, command: Command) -> u64 {
        self.sequence += 1;
        let command_id = self.sequence;
        self.note(host, || format!("command #{command_id} {command:?}"));
        self.on_command(host, command_id, &command);
        if command == Command::Stop
            && let Some(process) = &self.hosts[host].process
        {
            let (name, sequence) = (self.hosts[host].id, process.boot.sequence);
            // A twin numbers its boots independently, so the sequence number would be ambiguous.
            if self.hosts.iter().filter(|other| other.id == name).count() == 1 {
                self.checkers.resurrection.on_leave_request(name, sequence);
            }
        }
        if let Some(process) = &mut self.hosts[host].process
            && let Some(exchanges) = &mut process.exchanges
        {
            exchanges.push(Exchange::Command { command_id, command: command.clone() });
        }
        self.feed(host, Input::Command { command_id, command });
        command_id
    }
}
