//! Decides what this machine reports as a candidate for a service, when it runs `--claim`, and when
//! it gives up the lock.
//!
//! This is a pure state machine: [`Event`]s and the time go in, and [`Action`]s come out.
//! [`driver`](super::driver) connects it to the clock, the processes and the session. [`Phase`] has
//! the states, and [`claim`] the rules for `--claim`.
//!
//! Provided that an event arrives at each [`Candidate::next_deadline`]:
//!
//! 1. A holder without a command gives up the lock by its deadline, and at once if the lock is
//!    revoked or the leader asks it to yield.
//! 2. A claim starts only while the lock is held, and after its addresses have been assigned.
//! 3. An unhealthy holder only reports its health. The leader decides whether the lock moves.
//! 4. It reports [`Stage::Serving`] only once each part has been seen to work in this tenure.

mod claim;
#[cfg(test)]
mod tests;

use core::net::IpAddr;
use core::time::Duration;
use nix::sys::signal::Signal;
use ringrift_client::api::{Evidence, Health, Stage};
use ringrift_client::session::{CandidateReport, Condition};
use ringrift_proto::time::{Instant, millis_u32};
use std::collections::BTreeMap;

use self::claim::{Claim, ClaimState};
use crate::process::timed_command::RunError;
use crate::process::virtual_ip::AddressState;

/// How long a machine that failed to assign an address stays out of the queue. Without this delay,
/// machines that all fail would pass the lock around as fast as they can.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The number of unanswered probes in a row after which an address is unreachable.
const MAX_MISSES: u32 = 4;

/// The parts of a service that affect the decisions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Parts {
    /// Whether the holder runs a command. Its watchdog then decides when to give up the lock.
    pub has_command: bool,
    pub has_check: bool,
    pub has_claim: bool,
    /// How long the claim may take, or the command until its check must have passed.
    pub start_timeout: Duration,
    /// How long the command may take to stop in a handover.
    pub stop_timeout: Duration,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// The health check has reached this verdict.
    Checked(Result<(), RunError>),
    /// This machine could not hold an address for this reason, or that problem has ended.
    AddressProblem(Option<String>),
    /// A session has begun to wait for the lock.
    Waiting,
    /// A probe of an address has ended. One that could not be sent does not count as missed.
    Probed { ip: IpAddr, is_missed: bool },
    /// The wait has ended without the lock.
    Withdrawn,
    /// The lock was acquired or renewed until `deadline`. With `yields`, the leader asks for it back.
    Granted { token: u64, deadline: Instant, yields: bool },
    /// A renewal has failed for this reason. The previous grant remains valid.
    RenewalFailed(String),
    /// The leader no longer regards this machine as the holder.
    Revoked(String),
    /// The holder's addresses, taken together, are in this state.
    Assignment(AddressState),
    /// The watchdog has started the command.
    CommandStarted,
    /// The reply to [`Action::PrepareClaim`].
    ClaimPrepared,
    /// The run of [`Action::StartClaim`] has exited. This must precede the next [`Event::Waiting`].
    ClaimExited(Result<(), RunError>),
    /// The holder has received a termination signal.
    Signalled(Signal),
    /// Only time has passed.
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send this report to the leader from now on.
    Report(CandidateReport),
    /// Probe each address periodically, until [`Action::StopProbes`].
    StartProbes,
    StopProbes,
    /// Build the claim's command for this tenure. A run that reaches `time_limit` must be killed,
    /// and counts as failed.
    PrepareClaim {
        token: u64,
        time_limit: Duration,
    },
    /// Run the claim once.
    StartClaim,
    /// Abandon the preparation, or kill the run.
    StopClaim,
    /// Remove the addresses, wait until the claim has exited, and release the lock.
    GiveUp(End),
    Log(Notice),
}

/// Why this machine stops holding the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    Signalled(Signal),
    Moved,
    Lost(String),
}

/// A change that belongs in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    CheckPassing,
    CheckFailing(RunError),
    /// This machine cannot hold an address, for this reason.
    Unable(String),
    Able,
    Unreachable(IpAddr),
    Reachable(IpAddr),
    ClaimSucceeded,
    ClaimFailed(RunError),
}

/// This machine's relation to the lock.
///
/// ```text
/// Idle -> Waiting -> Probing
/// Waiting or Probing -> Holding -> Idle
/// Waiting or Probing -> Delegated -> Waiting
/// Waiting or Probing -> Idle
/// ```
#[derive(Debug)]
enum Phase {
    /// It neither waits for the lock nor holds it.
    Idle,
    /// It waits for the lock. A failed assignment counts against it until `retry_at`.
    Waiting { retry_at: Instant },
    /// It waits for the lock, and counts the consecutive misses of each address. Probes continue
    /// while no machine holds the lock, which only the leader can tell at every moment.
    Probing { misses: BTreeMap<IpAddr, u32> },
    /// It holds the lock without a command. `failure` is why the latest renewal failed.
    Holding { deadline: Instant, failure: Option<String> },
    /// It has acquired the lock for a command, whose watchdog renews and releases it.
    Delegated { has_started: bool },
}

#[derive(Debug)]
pub struct Candidate {
    parts: Parts,
    phase: Phase,
    /// The health check's verdict, or `None` before the first one.
    verdict: Option<Result<(), RunError>>,
    address_problem: Option<String>,
    /// The state of the holder's addresses. A failure outlasts the tenure.
    assignment: AddressState,
    /// The addresses for which this machine gets no reply while it waits. They do not affect its
    /// health, because either machine may be at fault.
    unreachable: Vec<IpAddr>,
    claim: Claim,
    report: CandidateReport,
    actions: Vec<Action>,
}

impl Candidate {
    pub fn new(parts: Parts) -> Self {
        Self {
            parts,
            phase: Phase::Idle,
            verdict: None,
            address_problem: None,
            assignment: AddressState::Pending,
            unreachable: Vec::new(),
            claim: Claim::new(parts.start_timeout),
            report: CandidateReport::default(),
            actions: Vec::new(),
        }
    }

    /// Applies an event, and then acts on the deadlines that have passed.
    pub fn handle(&mut self, now: Instant, event: Event) -> Vec<Action> {
        match event {
            Event::Checked(verdict) => self.on_checked(verdict),
            Event::AddressProblem(problem) => self.address_problem = problem,
            Event::Waiting => {
                self.enter(Phase::Waiting { retry_at: now + RETRY_DELAY });
                self.claim.on_waiting(now);
            }
            Event::Probed { ip, is_missed } => self.on_probed(ip, is_missed),
            Event::Withdrawn => self.enter(Phase::Idle),
            Event::Granted { token, deadline, yields } => {
                self.on_granted(now, token, deadline, yields);
            }
            Event::RenewalFailed(reason) => {
                if let Phase::Holding { failure, .. } = &mut self.phase {
                    *failure = Some(reason);
                }
            }
            Event::Revoked(reason) => self.give_up(End::Lost(reason)),
            Event::Assignment(state) => self.on_assignment(state),
            Event::CommandStarted => {
                if let Phase::Delegated { has_started } = &mut self.phase {
                    *has_started = true;
                }
            }
            Event::ClaimPrepared => self.claim.on_prepared(now),
            Event::ClaimExited(result) => self.actions.extend(self.claim.on_exit(now, result)),
            Event::Signalled(signal) => self.give_up(End::Signalled(signal)),
            Event::Tick => {}
        }

        // The lock's deadline comes first, so that no run starts once the lock has expired.
        self.advance_phase(now);
        self.actions.extend(self.claim.advance(now));
        self.update_report();
        core::mem::take(&mut self.actions)
    }

    /// Returns the latest report.
    pub const fn report(&self) -> &CandidateReport {
        &self.report
    }

    /// Returns whether this machine may start waiting for the lock.
    ///
    /// An unchecked waiter counts as healthy, and would take the lock from an unhealthy holder. A
    /// command, however, can be checked only once it runs.
    pub const fn may_wait(&self) -> bool {
        self.verdict.is_some() || !self.parts.has_check || self.parts.has_command
    }

    /// Returns when the next [`Event::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        let of_phase = match self.phase {
            Phase::Waiting { retry_at } => Some(retry_at),
            Phase::Holding { deadline, .. } => Some(deadline),
            Phase::Idle | Phase::Probing { .. } | Phase::Delegated { .. } => None,
        };
        of_phase.into_iter().chain(self.claim.next_deadline()).min()
    }

    fn enter(&mut self, phase: Phase) {
        if let Phase::Probing { .. } = core::mem::replace(&mut self.phase, phase) {
            self.actions.push(Action::StopProbes);
        }
    }

    fn on_checked(&mut self, verdict: Result<(), RunError>) {
        if self.verdict.as_ref().map(Result::is_ok) != Some(verdict.is_ok()) {
            self.actions.push(Action::Log(match &verdict {
                Ok(()) => Notice::CheckPassing,
                Err(error) => Notice::CheckFailing(error.clone()),
            }));
        }
        self.verdict = Some(verdict);
    }

    fn on_probed(&mut self, ip: IpAddr, is_missed: bool) {
        let Phase::Probing { misses } = &mut self.phase else { return };
        let misses = misses.entry(ip).or_default();
        *misses = if is_missed { misses.saturating_add(1) } else { 0 };

        let was_unreachable = self.unreachable.contains(&ip);
        if *misses >= MAX_MISSES && !was_unreachable {
            self.actions.push(Action::Log(Notice::Unreachable(ip)));
            self.unreachable.push(ip);
        } else if *misses == 0 && was_unreachable {
            self.actions.push(Action::Log(Notice::Reachable(ip)));
            self.unreachable.retain(|other| *other != ip);
        }
    }

    fn on_granted(&mut self, now: Instant, token: u64, deadline: Instant, yields: bool) {
        match self.phase {
            // A late renewal must not revive a tenure that has ended.
            Phase::Idle | Phase::Delegated { .. } => return,
            Phase::Holding { .. } => {}
            Phase::Waiting { .. } | Phase::Probing { .. } => {
                self.unreachable.clear();
                if self.assignment == AddressState::Assigned {
                    self.assignment = AddressState::Pending;
                }
                if self.parts.has_command {
                    return self.enter(Phase::Delegated { has_started: false });
                }
                if self.parts.has_claim {
                    self.claim.on_acquired(token);
                }
            }
        }

        self.enter(Phase::Holding { deadline, failure: None });
        // A lock that has expired is lost, rather than handed over.
        if yields && now < deadline {
            self.give_up(End::Moved);
        }
    }

    fn on_assignment(&mut self, state: AddressState) {
        if state == AddressState::Assigned {
            self.claim.on_assigned();
        }
        self.assignment = state;
    }

    fn advance_phase(&mut self, now: Instant) {
        match &mut self.phase {
            Phase::Waiting { retry_at } if now >= *retry_at => {
                self.assignment = AddressState::Pending;
                self.enter(Phase::Probing { misses: BTreeMap::new() });
                self.actions.push(Action::StartProbes);
            }
            Phase::Holding { deadline, failure } if now >= *deadline => {
                let reason = failure.take().unwrap_or_else(|| "it was not renewed in time".into());
                self.give_up(End::Lost(reason));
            }
            _ => {}
        }
    }

    fn give_up(&mut self, end: End) {
        if let Phase::Holding { .. } = self.phase {
            self.enter(Phase::Idle);
            self.actions.extend(self.claim.on_tenure_ended());
            self.actions.push(Action::GiveUp(end));
        }
    }

    /// Derives the report, and emits it if it has changed.
    fn update_report(&mut self) {
        let mut report = CandidateReport::default();
        report.condition = self.condition();
        report.unreachable.clone_from(&self.unreachable);
        report.is_claim_failing = self.claim.is_failing();
        report.evidence = Some(self.evidence(report.condition.health));
        if report == self.report {
            return;
        }

        let old = &self.report.condition;
        let new = &report.condition;
        if new.health == Health::Unable && new != old {
            let reason = new.reason.clone().unwrap_or_default();
            self.actions.push(Action::Log(Notice::Unable(reason)));
        } else if old.health == Health::Unable && new.health != Health::Unable {
            self.actions.push(Action::Log(Notice::Able));
        }

        self.report = report.clone();
        self.actions.push(Action::Report(report));
    }

    fn evidence(&self, health: Health) -> Evidence {
        Evidence {
            stage: self.stage(),
            has_claim: self.parts.has_claim,
            penalized: health == Health::Failing && !matches!(self.verdict, Some(Err(_))),
            start_timeout_ms: millis_u32(self.parts.start_timeout),
            stop_timeout_ms: millis_u32(self.parts.stop_timeout),
        }
    }

    /// Returns the first part of the service that has yet to work. Only a command's watchdog knows
    /// of [`Stage::Stopping`].
    fn stage(&self) -> Stage {
        match self.phase {
            Phase::Idle | Phase::Waiting { .. } | Phase::Probing { .. } => Stage::Waiting,
            _ if self.assignment != AddressState::Assigned => Stage::Assigning,
            Phase::Delegated { has_started: false } => Stage::Starting,
            _ if self.parts.has_check && self.verdict.is_none() => Stage::Starting,
            _ if self.parts.has_claim && !self.claim.has_succeeded() => Stage::Claiming,
            Phase::Holding { .. } | Phase::Delegated { has_started: true } => Stage::Serving,
        }
    }

    /// Returns the condition, in which an address outranks the check, and the check the claim.
    fn condition(&self) -> Condition {
        if let (Some(problem), _) | (_, AddressState::Failed(problem)) =
            (&self.address_problem, &self.assignment)
        {
            return Condition { health: Health::Unable, reason: Some(problem.clone()) };
        }

        let checked = match &self.verdict {
            Some(Err(error)) => {
                return Condition { health: Health::Failing, reason: Some(error.reason.clone()) };
            }
            Some(Ok(())) => Health::Passing,
            None => Health::Unchecked,
        };

        let (health, reason) = match self.claim.state() {
            ClaimState::Idle => (checked, None),
            ClaimState::Pending => (Health::Unchecked, None),
            ClaimState::Failed(reason) => (Health::Failing, Some(reason.clone())),
            ClaimState::RepeatFailed(reason) => (checked, Some(reason.clone())),
        };
        Condition { health, reason }
    }
}
