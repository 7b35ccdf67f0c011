//! Leader work: the hooks, command and virtual IP that are active while this node leads, and that
//! stop before another node does.
//!
//! The lease guarantees that at most one node leads at a time. The work of two leaders must not
//! overlap either, so all work of a term has to stop before its lease expires. [`Work`] runs in the
//! event loop, and decides when work starts and by when it must stop. The [`runner`] thread starts,
//! watches and kills the programs, and responds with [`RunnerReport`]s.
//!
//! | file | purpose |
//! |---|---|
//! | `policy/` | judges the work: the health of this voter, and the outcome of each `work` command |
//! | `runner.rs` | the runner thread: its queue, and the `exec` command |
//! | `hook.rs` | the hooks and their names |
//! | `hook_runner.rs` | runs one hook at a time |
//! | `deadlines.rs` | divides the time of a stop between the programs |
//! | `running.rs` | the node's handle to a running program |
//! | `container.rs` | stops the container of the node's previous process, and checks its `--stop-timeout` |
//! | `supervisor/` | the node's parent process, which cleans up if the node dies |
//!
//! # Invariants
//!
//! 1. The work of successive terms never overlaps, and terms increase. Nothing starts for a term
//!    once it has been told to stop.
//! 2. All work of a term exits or is killed before the lease expires. A node that resigns waits for
//!    this. If the lease is not renewed, stopping begins one grace period before it expires.
//! 3. Work that was stopped because the lease was about to expire does not restart in the same
//!    term; the node resigns.
//! 4. A node whose `on_gain` hook fails resigns.
//! 5. If the node cannot stop the work, each program's [reaper](crate::process::reaper)
//!    kills it before the lease expires.
//! 6. A planned stop does not cost `on_lose` its time. If there is such a hook, the stop becomes
//!    urgent one grace period before the lease expires.
//! 7. An `on_leader_change` hook that a stop has interrupted runs again, unless leadership is ending.

pub(crate) mod container;
mod deadlines;
mod hook;
mod hook_runner;
pub mod policy;
pub mod runner;
pub mod running;
pub mod supervisor;

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::{mpsc, watch};

pub use self::hook::Hook;
use crate::config::Hooks;
use crate::process::reaper::Job;
use crate::process::{SELF_EXE, descendants};
use crate::telemetry::work::{CommandExits, Unhealthy, WorkStatus};
use crate::work::supervisor::{SupervisorMessage, WorkDeadline};
use ringrift_proto::election::{Fact, LossCause, StopCause};
use ringrift_proto::time::Instant;
pub use runner::{Gain, RunnerCommand, RunnerHandle, RunnerReport};

/// How long the node may take to kill work after losing its lease, before the supervisor kills the
/// node.
const KILL_TIMEOUT: Duration = Duration::from_millis(200);

/// The demo puts this before its command. The node logs to standard error, so the shell moves the
/// command's errors to standard output, which the demo displays.
pub const DEMO_WRAPPER: [&str; 4] = ["/bin/sh", "-c", r#"exec "$@" 2>&1"#, "demo"];

/// When to restart a command that has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RestartPolicy {
    /// Restart whenever it exits.
    Always,
    /// Restart if it exits with a non-zero status or is killed by a signal.
    OnFailure,
    /// Never restart.
    Never,
}

/// A command to run while this node leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkCommand {
    /// The program and its arguments.
    pub argv: Vec<String>,
    pub restart: RestartPolicy,
}

impl WorkCommand {
    /// Returns the program and its arguments as the user has given them.
    fn user_argv(&self) -> &[String] {
        match self.argv.split_at_checked(DEMO_WRAPPER.len()) {
            Some((wrapper, argv)) if wrapper == DEMO_WRAPPER => argv,
            _ => &self.argv,
        }
    }
}

/// The hooks, command and virtual IP of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkConfig {
    pub hooks: Hooks,
    /// The command of `exec`.
    pub command: Option<WorkCommand>,
    /// The virtual IP, which this machine holds while it leads.
    pub address: Option<IpAddr>,
}

impl WorkConfig {
    /// Returns whether anything has to be started or stopped with leadership.
    #[must_use]
    pub const fn has_work(&self) -> bool {
        self.hooks.has_work() || self.command.is_some() || self.address.is_some()
    }

    /// Returns whether nothing is configured, not even `on_leader_change`.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.hooks.is_empty() && self.command.is_none() && self.address.is_none()
    }

    /// Returns the time allowed for stopping leader work when the lease is being lost, or zero if
    /// there is no work. A planned transfer allows longer; see `end_work` in
    /// `proto/src/election/leader_state.rs`.
    #[must_use]
    pub fn grace(&self) -> Duration {
        if self.has_work() { self.hooks.grace } else { Duration::ZERO }
    }

    /// Returns how long before the end of the lease the supervisor kills a node that has not begun an
    /// urgent stop. The supervisor then has this time for `on_lose`.
    fn hung_node_margin(&self) -> Duration {
        self.grace() / 2
    }

    /// Returns how long before the end of the lease the reapers kill the work.
    fn reaper_margin(&self) -> Duration {
        self.grace() / 10
    }

    /// Returns how long before the end of the lease the supervisor kills a node that has not finished
    /// stopping its work.
    fn hung_stop_margin(&self) -> Duration {
        self.grace() / 20
    }
}

/// The lifecycle stage of the leader work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Idle,
    /// The work of `term` has started. It is prepared once `on_gain` has succeeded.
    Running {
        term: u64,
        is_prepared: bool,
    },
    /// The work of `term` has been told to stop.
    Stopping {
        term: u64,
        /// The stop deadline.
        by: Instant,
        /// The supervisor kills the node if the work is still running at this time.
        act_at: Instant,
        after: AfterStop,
    },
}

/// What to tell the node once the work has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterStop {
    /// The node has requested the stop in this term, and waits for it.
    Acknowledge(u64),
    /// The lease was about to expire, so the node must give up leadership.
    Resign,
    /// Leadership is already lost.
    Nothing,
}

/// An action that the leader work requests from the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkAction {
    /// Report a fact to the node.
    Report(Fact),
    /// Stop the node and exit with this status, because the command has exited and will not be
    /// restarted.
    Finish(u8),
}

/// The event loop's side of the leader work.
#[derive(Debug)]
pub struct Work {
    me: NodeId,
    store: PathBuf,
    config: WorkConfig,
    runner: RunnerHandle,
    /// The end of the lease, while it makes a stop urgent.
    expiring_lease: watch::Sender<Option<Instant>>,
    /// The leader changes whose hooks a stop has interrupted.
    interrupted: mpsc::UnboundedReceiver<RunnerCommand>,
    /// The latest leader change, unless this node is about to cause another.
    current_change: Option<RunnerCommand>,
    stage: Stage,
    /// A term that was won before the work of an earlier one had stopped.
    next_term: Option<u64>,
    /// The current and the previous leader.
    recent_leaders: [Option<NodeId>; 2],
    failure: Option<String>,
    exits: CommandExits,
    /// The exit status of a command that will not be restarted.
    exit_code: Option<u8>,
    /// The last message to the supervisor about the state of the work.
    reported: Option<SupervisorMessage>,
    /// The term whose `on_lose` the supervisor would run if this process died.
    lose_hook_term: Option<u64>,
}

/// The leader work, and the reports from its runner thread.
pub type StartedWork = (Work, mpsc::UnboundedReceiver<RunnerReport>);

/// Spawns the runner thread. `store` is the data directory.
///
/// # Errors
/// The thread cannot be created, or this process cannot become a subreaper.
pub fn start(
    me: NodeId,
    store: &Path,
    config: WorkConfig,
    planned_stop_time: Duration,
) -> io::Result<StartedWork> {
    descendants::become_subreaper()?;
    let expiring_lease = watch::Sender::new(None);
    let (interrupted_sender, interrupted) = mpsc::unbounded_channel();
    let (runner, reports) = runner::spawn(
        PathBuf::from(SELF_EXE),
        config.hooks.kill_mode,
        planned_stop_time,
        expiring_lease.subscribe(),
        interrupted_sender,
    )?;
    // A non-UTF-8 path cannot be sent to a reaper. With the lossy path, the reaper reports that the
    // directory is missing.
    let store = PathBuf::from(store.to_string_lossy().into_owned());
    Ok((Work::new(me, store, config, runner, expiring_lease, interrupted), reports))
}

impl Work {
    /// Creates the work in its idle stage.
    #[must_use]
    pub fn new(
        me: NodeId,
        store: PathBuf,
        config: WorkConfig,
        runner: RunnerHandle,
        expiring_lease: watch::Sender<Option<Instant>>,
        interrupted: mpsc::UnboundedReceiver<RunnerCommand>,
    ) -> Self {
        Self {
            me,
            store,
            config,
            runner,
            expiring_lease,
            interrupted,
            current_change: None,
            stage: Stage::Idle,
            next_term: None,
            recent_leaders: [None, None],
            failure: None,
            exits: CommandExits::default(),
            exit_code: None,
            reported: None,
            lose_hook_term: None,
        }
    }

    /// Returns whether work is running or stopping.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.stage != Stage::Idle
    }

    /// Returns the time allowed for stopping the work.
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.config.grace()
    }

    /// Returns the exit status of a command that will not be restarted. The process exits with the
    /// same status.
    #[must_use]
    pub const fn exit_code(&self) -> Option<u8> {
        self.exit_code
    }

    /// Returns the state of the work for the [`policy`], which completes and publishes it.
    #[must_use]
    pub fn status(&self) -> WorkStatus {
        let (term, is_ready, is_stopping) = match self.stage {
            Stage::Idle => (None, false, false),
            Stage::Running { term, is_prepared } => (Some(term), is_prepared, false),
            Stage::Stopping { term, .. } => (Some(term), false, true),
        };

        let argv = self.config.command.as_ref().map(WorkCommand::user_argv);
        WorkStatus {
            configured: self.config.has_work(),
            command: argv.and_then(|argv| argv.first().cloned()),
            command_line: argv.map(|argv| argv.join(" ")),
            term,
            is_ready,
            is_stopping,
            failure: self.failure.clone(),
            exits: self.exits,
            ..WorkStatus::default()
        }
    }

    /// Records why the command or the health check has cost this node the leadership of `term`.
    pub fn record_failure(&mut self, term: u64, why: &Unhealthy) {
        self.failure = Some(format!("{why}, in term {term}"));
    }

    /// Counts a restart that no exit of the command has caused.
    pub const fn count_restart(&mut self) {
        self.exits.restarts += 1;
    }

    /// Ends the command's crash loop.
    pub fn forget_exits(&mut self) {
        self.exits.forget_failures();
    }

    /// Returns the term whose work runs or is about to, unless it has been told to stop.
    #[must_use]
    pub const fn current_term(&self) -> Option<u64> {
        match self.stage {
            Stage::Running { term, .. } => Some(term),
            Stage::Idle | Stage::Stopping { .. } => self.next_term,
        }
    }

    /// Starts the work of `term`, under a lease that expires at `lease_end` unless it is renewed.
    pub fn on_gained(&mut self, term: u64, lease_end: Option<Instant>) {
        if !self.config.has_work() || self.exit_code.is_some() {
            return;
        }
        if self.is_busy() {
            self.next_term = Some(term);
            return;
        }

        self.stage = Stage::Running { term, is_prepared: false };
        self.exits.begin_term();
        self.update_kill_time(lease_end.or(Some(Instant::ZERO)));

        let previous = self.recent_leaders.iter().flatten().find(|&&id| id != self.me).copied();
        let hook = self.config.hooks.on_gain.clone();
        let hook = hook.map(|argv| {
            self.job(Hook::Gain.name(), argv, term, Some(self.me), previous, "elected")
        });
        let command = self.config.command.clone().map(|command| {
            let job =
                self.job(Job::COMMAND, command.argv, term, Some(self.me), previous, "elected");
            (job, command.restart)
        });
        let address = self.config.address;
        let deadline = self.config.hooks.deadline;
        self.send(RunnerCommand::Gain(Gain { term, address, hook, deadline, command }));
    }

    /// Stops the work of `term` by the deadline `by`. Returns the acknowledgement immediately if no
    /// work is running.
    pub fn stop(
        &mut self,
        term: u64,
        cause: impl Into<StopCause>,
        by: Instant,
    ) -> Option<WorkAction> {
        self.next_term = None;
        match &mut self.stage {
            Stage::Idle => return Some(WorkAction::Report(Fact::WorkEnded { term })),
            Stage::Running { term: running_term, .. } => {
                let running_term = *running_term;
                self.request_stop(running_term, cause.into(), by, AfterStop::Acknowledge(term));
            }
            Stage::Stopping { by: deadline, after, .. } => {
                *after = AfterStop::Acknowledge(term);
                *deadline = by.min(*deadline);
                self.runner.stop_deadline.send_replace(Some(*deadline));
            }
        }
        None
    }

    /// Kills any work that is still running, because this node is no longer the leader.
    pub fn on_lost(&mut self, now: Instant, cause: LossCause) {
        self.next_term = None;
        if let Stage::Running { term, .. } = self.stage {
            self.request_stop(term, cause.into(), now, AfterStop::Nothing);
        }
        if let Stage::Stopping { by, act_at, after, .. } = &mut self.stage {
            *by = now;
            *act_at = now + KILL_TIMEOUT;
            *after = AfterStop::Nothing;
            self.runner.stop_deadline.send_replace(Some(deadlines::LEADERSHIP_LOST));
        }
    }

    /// Runs the `on_leader_change` hook.
    pub fn on_leader_changed(&mut self, leader: Option<NodeId>, term: u64) {
        let [current, previous] = &mut self.recent_leaders;
        if current.is_some() {
            *previous = *current;
        }
        *current = leader;
        let previous = *previous;

        let cause = if leader.is_some() { "elected" } else { "vacant" };
        if let Some(argv) = self.config.hooks.on_leader_change.clone() {
            let job = self.job(Hook::LeaderChange.name(), argv, term, leader, previous, cause);
            let deadline = self.config.hooks.deadline;
            let leads = leader == Some(self.me);
            let change = RunnerCommand::LeaderChange { job, deadline, leads };
            self.current_change = Some(change.clone());
            self.send(change);
        }
    }

    /// Queues an interrupted `on_leader_change` again (invariant 7). This waits for the end of the stop,
    /// so that the hook follows the next run's `on_gain` instead of delaying it.
    fn repeat_interrupted_change(&mut self) {
        if matches!(self.stage, Stage::Stopping { .. }) {
            return;
        }
        while let Ok(change) = self.interrupted.try_recv() {
            if self.current_change.as_ref() == Some(&change) {
                self.send(change);
            }
        }
    }

    /// Returns when an urgent stop must begin unless the lease is renewed.
    #[must_use]
    pub fn next_deadline(&self, lease_end: Option<Instant>) -> Option<Instant> {
        self.may_need_urgent_stop().then_some(lease_end? - self.config.grace())
    }

    /// Returns whether this node would have to act if the lease were about to expire.
    fn may_need_urgent_stop(&self) -> bool {
        match self.stage {
            Stage::Idle => false,
            Stage::Running { .. } => true,
            Stage::Stopping { .. } => {
                self.config.hooks.on_lose.is_some() && self.expiring_lease.borrow().is_none()
            }
        }
    }

    /// Updates the time at which the reapers kill the work if this process cannot.
    fn update_kill_time(&mut self, lease_end: Option<Instant>) {
        let kill_time = match (self.stage, lease_end) {
            (Stage::Idle, _) => Instant::NEVER,
            (_, Some(end)) => end - self.config.reaper_margin(),
            // Leadership was just lost, so the previous time still applies.
            (_, None) => return,
        };
        self.runner
            .kill_at
            .send_if_modified(|kill_at| core::mem::replace(kill_at, kill_time) != kill_time);
    }

    /// Starts the work of a deferred term, and stops the work if the lease is about to expire.
    /// Returns whether it has just done the latter, as opposed to hurrying a stop that had begun.
    pub fn tick(&mut self, now: Instant, lease_end: Option<Instant>) -> bool {
        if self.stage == Stage::Idle
            && let Some(next) = self.next_term.take()
        {
            self.on_gained(next, lease_end);
        }
        self.update_kill_time(lease_end);
        self.repeat_interrupted_change();

        let expiring = lease_end.filter(|&end| end - self.config.grace() <= now);
        match (self.stage, expiring) {
            (Stage::Running { term, .. }, Some(end)) => {
                self.expiring_lease.send_replace(expiring);
                self.request_stop(term, LossCause::LeaseExpiring.into(), end, AfterStop::Resign);
                true
            }
            // Without this hook, the command may use all the time until its reaper kills it.
            (Stage::Stopping { .. }, _) if self.config.hooks.on_lose.is_some() => {
                self.expiring_lease
                    .send_if_modified(|end| core::mem::replace(end, expiring) != expiring);
                false
            }
            _ => false,
        }
    }

    /// Handles a report from the runner thread.
    pub fn on_report(&mut self, now: Instant, report: RunnerReport) -> Option<WorkAction> {
        let running_term = match self.stage {
            Stage::Running { term, .. } => Some(term),
            Stage::Idle | Stage::Stopping { .. } => None,
        };

        match report {
            RunnerReport::HookFinished { .. } => None,
            RunnerReport::Stopped { term } => self.on_stopped(term),
            // The remaining reports are obsolete once their work has been told to stop.
            _ if report.term() != running_term => None,
            RunnerReport::Prepared { term } => {
                self.stage = Stage::Running { term, is_prepared: true };
                // A later run in this leadership must not fence the predecessor again, which may by
                // then be a healthy follower.
                self.recent_leaders = [Some(self.me), None];
                self.exits.run_started_at = Some(now);
                None
            }
            RunnerReport::CommandStarted { .. } => {
                self.exits.run_started_at = Some(now);
                None
            }
            RunnerReport::CommandRestarts { code, ran, pause, .. } => {
                self.exits.record(now, code, ran, pause);
                None
            }
            RunnerReport::Failed { term, why } => {
                self.failure = Some(format!("{why}, in term {term}"));
                Some(WorkAction::Report(Fact::GiveUp { cause: LossCause::WorkFailed }))
            }
            RunnerReport::CommandExited { code, .. } => {
                self.exit_code = Some(code);
                Some(WorkAction::Finish(code))
            }
        }
    }

    fn on_stopped(&mut self, term: u64) -> Option<WorkAction> {
        let Stage::Stopping { term: stopping_term, after, .. } = self.stage else { return None };
        if term != stopping_term {
            return None;
        }

        self.stage = Stage::Idle;
        self.lose_hook_term = None;
        self.runner.stop_deadline.send_replace(None);
        self.expiring_lease.send_replace(None);
        match after {
            AfterStop::Acknowledge(term) => Some(WorkAction::Report(Fact::WorkEnded { term })),
            AfterStop::Resign => {
                self.failure = Some(format!("the lease was not renewed, in term {term}"));
                Some(WorkAction::Report(Fact::GiveUp { cause: LossCause::LeaseExpiring }))
            }
            AfterStop::Nothing => None,
        }
    }

    /// Returns the messages that bring the supervisor up to date on the work.
    pub fn supervisor_messages(&mut self, lease_end: Option<Instant>) -> Vec<SupervisorMessage> {
        let message = match (self.stage, lease_end) {
            (Stage::Idle, _) => SupervisorMessage::Idle,
            (_, Some(end)) if self.may_need_urgent_stop() => {
                self.working_message(end - self.config.hung_node_margin(), end)
            }
            // Leadership is lost, and the work is about to be stopped.
            (Stage::Running { .. }, _) => return Vec::new(),
            // A healthy node has killed everything by the stop deadline. A hung node does not
            // release the voters, so the supervisor can wait until the lease is about to expire.
            (Stage::Stopping { by, act_at, .. }, lease_end) => match lease_end {
                Some(end) => self.working_message(end - self.config.hung_stop_margin(), end),
                None => self.working_message(act_at.max(by - self.config.hung_stop_margin()), by),
            },
        };

        let mut messages = Vec::new();
        if *self.reported.as_ref().unwrap_or(&SupervisorMessage::Idle) != message {
            self.reported = Some(message.clone());
            messages.push(message);
        }

        // After a restart in place, one run follows another without a report of being idle.
        if let Stage::Running { term, .. } = self.stage
            && self.lose_hook_term != Some(term)
        {
            self.lose_hook_term = Some(term);
            messages.push(SupervisorMessage::LoseHook(self.lose_job(term, "node_died")));
        }
        messages
    }

    fn working_message(&self, act_at: Instant, end_at: Instant) -> SupervisorMessage {
        SupervisorMessage::Working(WorkDeadline { act_at, end_at, address: self.config.address })
    }

    /// Tells the runner to stop the work of `term`.
    fn request_stop(&mut self, term: u64, cause: StopCause, by: Instant, after: AfterStop) {
        if matches!(cause, StopCause::Loss(_)) {
            self.current_change = None;
        }

        let act_at = by - self.config.hung_stop_margin();
        self.stage = Stage::Stopping { term, by, act_at, after };
        // Set the deadline first: it interrupts the running hook, which would otherwise block the
        // queued command.
        self.runner.stop_deadline.send_replace(Some(by));
        let lose = self.lose_job(term, cause.as_str());
        self.send(RunnerCommand::Stop { term, lose, grace: self.config.grace() });
    }

    fn lose_job(&self, term: u64, cause: &str) -> Option<Job> {
        let argv = self.config.hooks.on_lose.clone()?;
        Some(self.job(Hook::Lose.name(), argv, term, None, Some(self.me), cause))
    }

    /// Builds a job with the hook environment. `docs/reference/configuration.md` lists these variables,
    /// and the help in `src/cli/exec.rs` some of them.
    fn job(
        &self,
        hook: &str,
        command: Vec<String>,
        term: u64,
        leader: Option<NodeId>,
        previous: Option<NodeId>,
        cause: &str,
    ) -> Job {
        let environment = [
            ("RINGRIFT_HOOK", hook.to_owned()),
            ("RINGRIFT_NODE_ID", self.me.to_string()),
            ("RINGRIFT_TERM", term.to_string()),
            ("RINGRIFT_LEADER", leader.map(|id| id.to_string()).unwrap_or_default()),
            ("RINGRIFT_PREVIOUS_LEADER", previous.map(|id| id.to_string()).unwrap_or_default()),
            ("RINGRIFT_CAUSE", cause.to_owned()),
        ];
        let environment = environment.map(|(key, value)| (key.to_owned(), value)).to_vec();
        Job { command, environment, store: Some(self.store.clone()) }
    }

    fn send(&self, command: RunnerCommand) {
        // The thread runs until the process exits.
        let _ = self.runner.requests.send(command);
    }
}

#[cfg(test)]
mod tests;
