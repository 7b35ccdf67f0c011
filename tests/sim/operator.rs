//! Operator commands and their replies, and the checks of voluntary leadership changes.

use ringrift_p2p::internals::telemetry::View;
use ringrift_proto::election::{LossCause, Reply, VoterChange, WorkOperation, rank};
use ringrift_proto::node::{Command, Fact, Input};
use ringrift_proto::rng::Rng;
use ringrift_wire::{Eligibility, NodeId, WorkStop};

use crate::checkers::Violation;
use crate::checkers::replies::{HostState, REPLY_TIMEOUT};
use crate::coverage::CoveragePoint;
use crate::faults::{Fault, Target};
use crate::inject::is_timely;
use crate::mutator::Mutation;
use crate::options::{FaultKind, MS, Nanos, Options, between, chance};
use crate::world::{Action, World};

/// One in this many seeds runs long enough to check that preemption happens.
const PREEMPTION_CHECK_EVERY: u64 = 4;

/// An operator command, or a local event that affects leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Triggers an election.
    Trigger,
    /// Transfers leadership to the highest-priority ready voter.
    StepDown,
    /// Transfers leadership to this host.
    Transfer(usize),
    /// Makes the host ineligible to lead.
    Drain,
    /// Undoes a drain.
    Resume,
    /// Clears the host's failures, and keeps a drain.
    ClearFailures,
    /// The host's leader work fails.
    GiveUp,
    /// Controls the leader's work.
    Work(WorkOperation),
    /// The host's health check passes or fails.
    Health(bool),
    /// Changes the voter set.
    Voters(VoterChange),
    /// Bootstraps the cluster without this host.
    StartWithout(usize),
    /// Recovers from the loss of the hosts in this bit mask.
    Rescue(u64),
}

impl Operation {
    pub(crate) const RESTART_WORK: Self = Self::Work(WorkOperation::Restart);
    pub(crate) const STOP_WORK: Self =
        Self::Work(WorkOperation::Stop(WorkStop { since_unix: 1, overdue_unix: 2 }));
    pub(crate) const START_WORK: Self = Self::Work(WorkOperation::Start);
}

/// Draws a random operation.
pub(crate) fn draw(options: &Options, rng: &mut Rng) -> Operation {
    let work_operations = if options.work_grace > 0 { 9 } else { 0 };
    match rng.below(14 + work_operations) {
        0 | 1 => Operation::StepDown,
        2..5 => {
            Operation::Transfer(rng.below(options.voters as u64 + 1) as usize % options.hosts())
        }
        5 | 6 => Operation::Drain,
        7..10 => Operation::Resume,
        10 => Operation::Trigger,
        11 => Operation::GiveUp,
        roll @ (12 | 13) => Operation::Health(roll == 12),
        14..17 => Operation::RESTART_WORK,
        17..20 => Operation::STOP_WORK,
        _ => Operation::START_WORK,
    }
}

impl World {
    /// Applies an operation to a host.
    pub(crate) fn operate(&mut self, host: usize, operation: Operation) {
        if self.healed.is_some() && operation == Operation::Drain && !self.can_spare(host) {
            return;
        }
        let command = match operation {
            Operation::Trigger => Command::Trigger,
            Operation::StepDown => Command::StepDown,
            Operation::Transfer(to) => Command::Transfer { to: self.hosts[to].id },
            Operation::Drain => Command::Drain,
            Operation::Resume => Command::Resume,
            Operation::ClearFailures => Command::ClearFailures,
            Operation::Work(operation) => Command::Work(operation),
            Operation::GiveUp => {
                let fact = Fact::GiveUp { cause: LossCause::WorkFailed };
                return self.feed(host, Input::Fact(fact));
            }
            Operation::Health(is_healthy) => {
                return self.feed(host, Input::Fact(Fact::SetHealth { is_healthy }));
            }
            Operation::Voters(change) => {
                Command::ChangeVoters { change, address: None, if_version: None }
            }
            Operation::Rescue(lost) => {
                let lost =
                    self.hosts.iter().enumerate().filter(|(index, _)| lost & 1 << index != 0);
                Command::Rescue { lost: lost.map(|(_, host)| host.id).collect() }
            }
            Operation::StartWithout(host) => {
                Command::StartWithout { missing: vec![self.hosts[host].id] }
            }
        };
        self.command(host, command);
    }

    /// Returns whether the healed quorum has an eligible leader other than `host`.
    fn can_spare(&self, host: usize) -> bool {
        let Some((_, healed, _)) = &self.healed else { return true };
        let voters = self.options.voters - self.options.ineligible;
        let is_eligible =
            |voter: &&usize| **voter < voters && **voter != host && !self.is_drained(**voter);
        healed.iter().filter(is_eligible).count() > 0
    }

    /// Returns whether a host is drained, in memory or on disk.
    pub(crate) fn is_drained(&self, host: usize) -> bool {
        let process = self.hosts[host].process.as_ref();
        let in_memory = process.is_some_and(|process| process.node.core().record().drained);
        in_memory || self.hosts[host].disk.record().is_some_and(|record| record.drained)
    }

    /// Records that a process owes a reply to a command.
    pub(crate) fn on_command(&mut self, host: usize, command_id: u64, command: &Command) {
        let index_of = |id| self.hosts.iter().position(|host| host.id == id).unwrap_or(0);
        let operation = match command {
            Command::Trigger => Operation::Trigger,
            Command::StepDown => Operation::StepDown,
            Command::Transfer { to } => Operation::Transfer(index_of(*to)),
            Command::Drain => Operation::Drain,
            Command::Resume => Operation::Resume,
            Command::ClearFailures => Operation::ClearFailures,
            Command::Work(operation) => {
                if *operation == WorkOperation::Start && self.leading[host].is_some() {
                    self.checkers.leader_work.on_start_requested();
                }
                Operation::Work(*operation)
            }
            Command::ChangeVoters { change, .. } => Operation::Voters(*change),
            Command::StartWithout { missing } => {
                Operation::StartWithout(missing.first().map_or(0, |&id| index_of(id)))
            }
            Command::Rescue { lost } => {
                // docs/reference/leader-work.md: a rescue keeps only a stop that its node has stored.
                let record = self.hosts[host].disk.record();
                if record.is_none_or(|record| record.voters.work_stop.is_none()) {
                    self.checkers.leader_work.on_start_requested();
                }
                Operation::Rescue(lost.iter().fold(0, |bits, &id| bits | 1 << index_of(id)))
            }
            Command::Lock(_) => {
                self.lock_requests.insert(command_id);
                return;
            }
            Command::Stop
            | Command::Readmit { .. }
            | Command::RecordAdmission { .. }
            | Command::RecordCommand(_) => return,
        };
        if self.hosts[host].process.is_some() {
            let losses = self.losses[host];
            self.checkers.replies.on_command(self.now, host, command_id, operation, losses);
        }
    }

    /// Checks a process's reply to a command.
    pub(crate) fn on_reply(&mut self, host: usize, command_id: u64, mut reply: Reply) {
        if self.lock_requests.remove(&command_id) {
            self.lock_replies.insert(command_id, reply);
            return;
        }
        if self.mutator.has(Mutation::LosesReplies) && command_id.is_multiple_of(2) {
            return;
        }
        if self.mutator.has(Mutation::FalseSuccess) && matches!(reply, Reply::Refused(_)) {
            let leader = self.hosts.iter().map(|host| host.id).next_back();
            reply = Reply::Done { leader, term: self.leading[host].unwrap_or(1), note: None };
        }
        if let Some(transcript) = &mut self.transcript {
            let text = match &reply {
                Reply::Done { leader: Some(leader), term, .. } => {
                    format!("replies: done, {leader} leads term {}", transcript.term(*term))
                }
                Reply::Done { leader: None, .. } => "replies: done, no leader".to_owned(),
                Reply::Refused(why) => format!("replies: refused, {}", why.code()),
                Reply::TryLater { why, after } => {
                    format!("replies: refused, {} for {} ms", why.code(), after.as_millis())
                }
                Reply::NotLeader { .. } => "replies: not the leader".to_owned(),
                Reply::NotBootstrapNode { .. } => {
                    "replies: another voter bootstraps the cluster".to_owned()
                }
                Reply::Started { .. } => "replies: an election has started".to_owned(),
                Reply::AlreadyInProgress => "replies: an election is in progress".to_owned(),
                Reply::Lock { result, .. } => format!("replies: {result:?}"),
            };
            transcript.record(self.now, &self.hosts[host].name, text);
        }
        let led = match &reply {
            Reply::Done { leader: Some(leader), term, .. } => self.has_led(*leader, *term),
            _ => true,
        };
        let actual = HostState {
            losses: self.losses[host],
            leads: self.leading[host].is_some(),
            led,
            drained: self.hosts[host].disk.record().is_some_and(|record| record.drained),
        };
        let result = self.checkers.replies.on_reply(self.now, host, command_id, &reply, actual);
        match (&result, &reply) {
            (Ok(Operation::Drain), Reply::Done { .. }) => {
                self.coverage.hit(CoveragePoint::DrainDone);
            }
            (Ok(Operation::Resume), Reply::Done { .. }) => {
                self.coverage.hit(CoveragePoint::ResumeDone);
            }
            (Ok(Operation::Work(WorkOperation::Restart)), Reply::Done { .. }) => {
                self.coverage.hit(CoveragePoint::WorkRestarted);
            }
            (Ok(Operation::Work(WorkOperation::Stop(_))), Reply::Done { .. }) => {
                self.coverage.hit(CoveragePoint::WorkStopConfirmed);
                let result = self.checkers.leader_work.on_stop_confirmed(self.now);
                self.check(result);
            }
            (Ok(Operation::Work(WorkOperation::Start)), Reply::Done { .. }) => {}
            (Ok(_), Reply::Done { leader: Some(_), .. }) => {
                self.coverage.hit(CoveragePoint::TransferDone);
            }
            (Ok(_), Reply::Refused(refusal)) if refusal.code() == "NO_TARGET" => {
                self.coverage.hit(CoveragePoint::NoTarget);
            }
            _ => {}
        }
        self.check(result.map(|_| ()));
        if let Some(process) = &self.hosts[host].process {
            let record = process.node.core().record();
            let result = self.checkers.outcomes.on_reply(self.now, command_id, &reply, record);
            self.check(result);
        }
        self.last_reply = Some(reply);
    }

    /// Handles a loss of leadership, and checks that it had a legitimate cause (I7).
    pub(crate) fn on_leadership_lost(&mut self, host: usize, cause: LossCause) {
        let has = |kind| self.options.fault_kinds.contains(&kind);
        let stopping = self.hosts[host].process.as_ref().is_some_and(|process| process.stopping);
        let scripted = self.transcript.is_some();
        let (requested, point) = match cause {
            LossCause::LeaseExpired => return,
            // A process also stops when it finds that its name is taken.
            LossCause::Stopped => (stopping || has(FaultKind::Twin), None),
            LossCause::Triggered => (has(FaultKind::Operator) || has(FaultKind::Trigger), None),
            // A leader that is being removed from the voter set steps down first.
            LossCause::SteppedDown => (
                has(FaultKind::Operator) || self.options.voter_changes,
                Some(CoveragePoint::SteppedDown),
            ),
            LossCause::Transferred => (has(FaultKind::Operator), Some(CoveragePoint::Transferred)),
            LossCause::Drained => {
                (has(FaultKind::Operator), Some(CoveragePoint::DrainedLeaderLeft))
            }
            LossCause::WorkFailed => (has(FaultKind::Operator), Some(CoveragePoint::WorkFailed)),
            LossCause::Unhealthy => (has(FaultKind::Operator), Some(CoveragePoint::Unhealthy)),
            LossCause::Preempted => {
                (self.options.preemption.is_some(), Some(CoveragePoint::Preempted))
            }
            LossCause::LeaseExpiring => (self.options.work_grace > 0, None),
            LossCause::StoreFailed | LossCause::CommitsStalled => (has(FaultKind::Disk), None),
            LossCause::Superseded => (self.options.voter_changes, None),
        };
        if !requested && !scripted && !self.options.fault_kinds.is_empty() {
            let detail = format!("host {host} lost leadership without a request: {cause:?}");
            self.check(Err(Violation { at: self.now, rule: "I7", detail }));
        }
        if let Some(point) = point {
            self.coverage.hit(point);
        }
        if cause == LossCause::Preempted {
            let result = self.checkers.preemptions.on_preemption(self.now, host, true);
            self.check(result);
            if self.healed.is_some() {
                self.coverage.hit(CoveragePoint::PreemptionSeen);
            }
        }
        if cause != LossCause::LeaseExpiring
            && let Some(stability) = &mut self.checkers.stability
        {
            stability.on_step_down(host);
            if self.options.operates_after_healing && cause != LossCause::Preempted {
                self.coverage.hit(CoveragePoint::PlannedWhileHealed);
            }
        }
    }

    /// Handles the receipt of a `TimeoutNow` that belongs to a preemption.
    pub(crate) fn on_preemption_notice(
        &mut self,
        host: usize,
        from: NodeId,
        nonce: u64,
        term: u64,
    ) {
        let state = &self.hosts[host];
        let local = state.clock.local(self.now);
        let Some(process) = &state.process else { return };
        // The node accepts the message if it has promised to the sender, or follows the sender
        // without a promise, as a voter with an empty store does.
        let promise = process.node.core().promise(local);
        let promised =
            promise.is_some_and(|promise| (promise.nonce, promise.term) == (nonce, term));
        let status = process.node.status(local);
        let followed =
            status.follows.is_some_and(|leader| (leader.id, leader.term) == (from, term));
        if promised || followed {
            let result = self.checkers.preemptions.on_preemption(self.now, host, false);
            self.check(result);
        }
    }

    /// Schedules random operations between `from` and `to`, after the quorum is healed.
    pub(crate) fn schedule_operations(&mut self, from: Nanos, to: Nanos, healed: &[usize]) {
        let mut at = from;
        loop {
            at += between(&mut self.rng, 1, 2 * self.options.lease);
            if at >= to {
                return;
            }
            let host = healed[self.rng.below(healed.len() as u64) as usize];
            let leader = chance(&mut self.rng, 600);
            let target = if leader { Target::Leader(host) } else { Target::Host(host) };
            let operation = draw(&self.options, &mut self.rng);
            self.schedule_at(at, Action::Fault(Fault::Operator { target, operation }));
        }
    }

    /// Returns the leader and the highest-priority voter of the healed quorum, if they differ.
    fn pending_preemption(&self, healed: &[usize]) -> Option<(usize, usize)> {
        let leader = self.leader().filter(|leader| healed.contains(leader))?;
        // Replies to a name shared with the twin may reach either process.
        let twinned_host = self.options.twin.filter(|_| self.now < self.twin_visible_until);
        if twinned_host == Some(leader) {
            return None;
        }
        let voters = healed.iter().copied().filter(|&host| host < self.options.voters);
        let candidates = voters.filter(|&host| Some(host) != twinned_host).filter_map(|host| {
            let state = &self.hosts[host];
            let local = state.clock.local(self.now);
            let process = state.process.as_ref()?;
            let core = process.node.core();
            let can_vote =
                core.is_voter() && core.store_works() && core.abstains_until(local).is_none();
            let status = process.node.status(local);
            let priority = status.voters.iter().find(|voter| voter.is_self)?.priority;
            let eligible = priority.eligibility == Eligibility::Eligible || host == leader;
            (can_vote && eligible).then_some((priority, state.id, host))
        });
        let (_, _, best) = candidates.min_by_key(|&(priority, id, _)| rank(priority, id))?;
        (best != leader).then_some((leader, best))
    }

    /// Runs long enough to check that a higher-priority voter preempts the leader (I9).
    pub(crate) fn watch_preemption(&mut self, healed: &[usize], one_way: Nanos) {
        let should_check = self.options.preemption.is_some()
            && self.options.seed.is_multiple_of(PREEMPTION_CHECK_EVERY)
            && self.checkers.preemptions.count() < 4
            && is_timely(&self.options, one_way);
        if !should_check {
            return;
        }
        let end = self.checkers.preemptions.deadline(self.now);
        while self.violation.is_none() && self.now < end {
            self.run_for(self.options.heartbeat);
            let pair = self.pending_preemption(healed);
            let reason_for = |leader: usize| {
                let state = &self.hosts[leader];
                let now = state.clock.local(self.now);
                let status = state.process.as_ref()?.node.status(now);
                View::new(&status, now).why().no_preemption
            };
            let reason = pair.and_then(|(leader, _)| reason_for(leader));
            let result = self.checkers.preemptions.observe(self.now, pair, reason);
            self.check(result);
            if pair.is_none() && self.leader().is_some() && self.now + MS > end / 2 {
                break;
            }
        }
    }

    /// Runs until outstanding commands are due, and checks that they were answered.
    pub(crate) fn wait_for_replies(&mut self) {
        let is_reply_owed = |world: &Self| {
            let mut owed = world.checkers.replies.hosts_owing_replies();
            owed.any(|host| {
                world.hosts[host].process.as_ref().is_some_and(|process| !process.paused)
            })
        };
        let end = self.now + REPLY_TIMEOUT + self.options.lease;
        while self.violation.is_none() && self.now < end && is_reply_owed(self) {
            self.run_for(self.options.lease);
        }
        for host in 0..self.hosts.len() {
            let is_running = |process: &crate::host::Process| !process.paused && !process.asleep;
            if self.hosts[host].process.as_ref().is_some_and(is_running) {
                let result = self.checkers.replies.check_overdue(self.now, host);
                self.check(result);
            }
        }
    }
}
