//! The policy for leader work, as a state machine without I/O.
//!
//! [`WorkPolicy`] decides whether this voter is healthy, which failures count against it and when they
//! are forgotten, and how each `work` command has ended. The event loop and the simulator drive it in
//! the same way: they pass on every command, output and report, call [`WorkPolicy::update`] regularly,
//! and execute its [`Action`]s.
//!
//! | file | purpose |
//! |---|---|
//! | `health.rs`, `failure_memory.rs` | decide whether this voter is healthy enough to lead |
//! | `hang_timer.rs` | decides when to restart work that keeps failing its check |
//! | `run_watch.rs` | follows the run that a `work` command waits for |
//!
//! # Invariants
//!
//! 1. The caller executes the actions in order, because the node acts on each fact at once.
//! 2. The caller publishes the policy's state before it delivers a reply, because the client then reads
//!    the run.
//! 3. Only `resume` or a success of the hook clears a failure of `on_lose`, because it is the only sign
//!    that the work may still be running on this machine.

mod failure_memory;
mod hang_timer;
pub mod health;
mod run_watch;

use core::sync::atomic::Ordering;
use ringrift_proto::election::{Event as ElectionEvent, LossCause, WorkCause, WorkOperation};
use ringrift_proto::node::{Command, Event, Fact, Output, Refused, Reply};
use ringrift_proto::time::Instant;
use ringrift_wire::WorkStop;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use self::health::HealthTracker;
pub use self::run_watch::SETTLING_TIME;
use self::run_watch::{Goal, RunWatch};
use super::RunnerReport;
use super::hook::Hook;
use crate::state::NodeInfo;
use crate::state::leader_work::WorkPlacement;
use crate::telemetry::work::{Unhealthy, WorkStatus};

/// A decision of the policy, for its caller to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Pass a fact to the node.
    Report(Fact),
    /// End the command's crash loop.
    ForgetExits,
    /// Record that the command or the health check has cost this node the leadership of `term`.
    RecordFailure { term: u64, why: Unhealthy },
    /// Count a restart by `health.restart_after`.
    CountRestart,
}

/// The state of the node and its work at one instant.
#[derive(Debug)]
pub struct Observation<'a> {
    pub is_leader: bool,
    /// Whether this node is neither a voter nor a standby, so that its health is not reported.
    pub is_worker: bool,
    /// Whether the voter set has a stop.
    pub is_work_stopped: bool,
    /// The policy fills in the check and the failures of the hooks.
    pub work: WorkStatus,
    pub placement: &'a WorkPlacement,
    /// Whether the work has a virtual IP that is not assigned to this machine. It matters only while
    /// [`WorkPolicy::is_run_awaited`].
    pub lacks_address: bool,
}

/// Judges the leader work of one node.
#[derive(Debug, Default)]
pub struct WorkPolicy {
    health: HealthTracker,
    run_watch: RunWatch,
    /// Why the latest run of each hook failed. A failure of `on_gain` ends the leadership instead.
    hook_failures: BTreeMap<Hook, String>,
    /// The IDs of the `work start` commands that await a reply.
    start_commands: BTreeSet<u64>,
    /// The term of the latest `work restart` during this leadership.
    restarted_in_term: Option<u64>,
    /// The term of the latest `work restart`, on any leader, that has cleared this node's failures.
    cleared_in_term: u64,
    /// The stop in the voter set.
    work_stop: Option<WorkStop>,
    /// Whether `work_stop` has been set. The stop that a node finds when it starts is not a new one.
    knows_work_stop: bool,
    /// When this node last executed a stop, or learned of a new or extended one.
    stopped_at: Option<Instant>,
    assessment: Assessment,
    actions: VecDeque<Action>,
}

/// The conclusions of the last update.
#[derive(Debug, Default)]
struct Assessment {
    work: WorkStatus,
    problem: Option<Unhealthy>,
    is_last_resort: bool,
}

impl WorkPolicy {
    #[must_use]
    pub fn new(health: HealthTracker) -> Self {
        Self { health, ..Self::default() }
    }

    /// Returns why a command must not reach the node.
    #[must_use]
    pub fn reason_to_refuse(command: &Command, placement: &WorkPlacement) -> Option<Refused> {
        (matches!(command, Command::Work(_)) && placement.cannot_raise_term)
            .then_some(Refused::CannotRaiseTerm)
    }

    /// Handles a command that the node is about to receive.
    pub fn on_command(&mut self, command_id: u64, command: &Command) {
        match command {
            Command::Resume | Command::ClearFailures => {
                self.hook_failures.clear();
                self.forget_failures();
            }
            Command::Work(WorkOperation::Start) => {
                self.start_commands.insert(command_id);
            }
            _ => {}
        }
    }

    /// Handles an output of the node.
    pub fn on_output(&mut self, now: Instant, output: &Output) {
        match output {
            Output::Notify(Event::Election(event)) => match *event {
                ElectionEvent::LeadershipLost { term, cause } => {
                    self.on_leadership_lost(now, term, cause);
                }
                ElectionEvent::WorkControlled { term, cause } => {
                    self.on_work_controlled(now, term, cause);
                }
                ElectionEvent::WorkStopped { .. } => self.forget_failures(),
                _ => {}
            },
            Output::Reply { command_id, reply } => self.on_reply(now, *command_id, reply),
            _ => {}
        }
    }

    /// Handles a report from the runner. `current_term` is the term whose work runs or is about to,
    /// unless it has been told to stop.
    pub fn on_report(&mut self, report: &RunnerReport, current_term: Option<u64>) {
        self.run_watch.on_report(report, current_term);
        if let Some((hook, failure)) = report.finished_hook() {
            match failure {
                Some(why) => self.hook_failures.insert(hook, why.to_owned()),
                None => self.hook_failures.remove(&hook),
            };
        }
    }

    /// Records whether this machine is [stranded](ringrift_proto::path_monitor).
    pub const fn set_stranded(&mut self, is_stranded: bool) {
        self.health.set_stranded(is_stranded);
    }

    /// Records the stop in the voter set. Followers need its time too, in case they lead next.
    pub fn set_work_stop(&mut self, now: Instant, stop: Option<WorkStop>) {
        if self.knows_work_stop && stop.is_some() && stop != self.work_stop {
            self.stopped_at = Some(now);
        }
        self.work_stop = stop;
        self.knows_work_stop = true;
    }

    /// Judges this voter's health and the awaited run.
    pub fn update(&mut self, now: Instant, observation: Observation<'_>) {
        let Observation {
            is_leader,
            is_worker,
            is_work_stopped,
            mut work,
            placement,
            lacks_address,
        } = observation;
        work.hook_failures = self.hook_failures.values().cloned().collect();
        work.lose_hook_failure = self.hook_failures.get(&Hook::Lose).cloned();
        self.forget_failures_before(placement.restarted_in_term);

        self.health.set_work_stopped(is_work_stopped);
        self.health.update(now, is_leader, &work);
        // Only now has the tracker noticed a new run, to which earlier passes do not apply.
        work.check = self.health.work_check();

        self.run_watch.set_address_problem(match self.health.address_problem() {
            Some(Unhealthy::Address(why)) => Some(why),
            _ => lacks_address.then(|| "it is not assigned to that machine".to_owned()),
        });
        self.run_watch.update(now, &work, self.health.evidence());
        self.health.set_awaited(self.run_watch.is_waiting());

        let problem = self.health.current_problem(now);
        for fact in self.health.take_changes(problem.is_none(), placement) {
            self.actions.push_back(Action::Report(fact));
        }

        // The node still learns that a worker's check has not passed, so that it ranks low when it is promoted.
        let problem = if is_worker { None } else { problem };
        let is_last_resort = self.health.is_last_resort(now);
        self.assessment = Assessment { work, problem, is_last_resort };
    }

    /// Returns whether the outcome of a `work` command is still open.
    #[must_use]
    pub fn is_run_awaited(&self) -> bool {
        self.run_watch.is_waiting()
    }

    /// Returns the next action. Call it until it returns `None`.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns why this voter was unhealthy at the last update.
    #[must_use]
    pub const fn problem(&self) -> Option<&Unhealthy> {
        self.assessment.problem.as_ref()
    }

    /// Copies the policy's state to where the HTTP API and the summary read it.
    pub fn publish(&self, info: &NodeInfo) {
        let Assessment { work, problem, is_last_resort } = &self.assessment;
        if **info.work.load() != *work {
            info.work.store(Arc::new(work.clone()));
        }
        if info.unhealthy.load().as_deref() != problem.as_ref() {
            info.unhealthy.store(problem.clone().map(Arc::new));
        }

        let feed = &info.summary;
        feed.is_last_resort.store(*is_last_resort, Ordering::Relaxed);
        feed.restarted_in_term.store(self.restarted_in_term.unwrap_or(0), Ordering::Relaxed);
        if feed.work_stopped_at.load().as_deref() != self.stopped_at.as_ref() {
            feed.work_stopped_at.store(self.stopped_at.map(Arc::new));
        }
        if feed.work_run.load().as_deref() != self.run_watch.run() {
            feed.work_run.store(self.run_watch.run().cloned().map(Arc::new));
        }
    }

    fn on_reply(&mut self, now: Instant, command_id: u64, reply: &Reply) {
        // Work that was not stopped keeps its run, and the client waits for that one.
        if self.start_commands.remove(&command_id)
            && let Reply::Done { term, .. } = *reply
        {
            self.run_watch.resume(now, term);
        }
    }

    fn on_leadership_lost(&mut self, now: Instant, term: u64, cause: LossCause) {
        self.run_watch.on_leadership_lost(cause);
        self.restarted_in_term = None;

        let problem = self.assessment.problem.as_ref();
        if cause == LossCause::Unhealthy
            && let Some(text) = self.health.explain_loss(problem)
        {
            self.actions.push_back(Action::Report(Fact::ExplainLoss { term, text }));
        }
        if let Some(why) = self.health.on_lost(now, cause, problem) {
            self.actions.push_back(Action::RecordFailure { term, why });
        }
    }

    fn on_work_controlled(&mut self, now: Instant, term: u64, cause: WorkCause) {
        match cause {
            WorkCause::Restart => {
                self.restarted_in_term = Some(term);
                self.forget_failures_before(term);
                self.run_watch.begin(now, term, Goal::Restart);
            }
            WorkCause::Start => {
                // The run may fail before the reply, which must then not begin another wait.
                self.start_commands.clear();
                self.run_watch.begin(now, term, Goal::Start);
            }
            WorkCause::Stop => {
                self.stopped_at = Some(now);
                self.run_watch.begin(now, term, Goal::Stop);
            }
            WorkCause::FailingCheck => self.actions.push_back(Action::CountRestart),
        }
    }

    /// Clears past failures once for each `work restart`, on whichever leader it ran in `term`.
    fn forget_failures_before(&mut self, term: u64) {
        if term > self.cleared_in_term {
            self.cleared_in_term = term;
            self.forget_failures();
        }
    }

    /// Clears past failures and the rank that they have cost, except for `on_lose` (invariant 3).
    fn forget_failures(&mut self) {
        self.health.forget_failure();
        self.hook_failures.retain(|&hook, _| hook == Hook::Lose);
        self.actions.push_back(Action::ForgetExits);
        self.actions.push_back(Action::Report(Fact::ForgetWorkFailures));
    }
}

#[cfg(test)]
mod tests;
