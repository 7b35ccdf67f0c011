//! The thread that runs leader work: a queue of hooks, and at most one command alongside them.
//!
//! # Invariants
//!
//! 1. Hooks run one at a time, in the order requested. The end of a term interrupts the running
//!    hook, and takes priority over queued leader changes. The start of a term drops the queued
//!    changes that it makes obsolete, and gives the running hook one more second.
//! 2. The command starts after `on_gain` has succeeded, and has exited before `on_lose` starts. It
//!    does not wait for `on_leader_change`. Only a container that had to be killed may outlast the
//!    start of `on_lose`.
//! 3. Processes left behind by hooks are stopped after `on_lose`, which may want to stop them
//!    itself.
//! 4. Anything that is still running at the stop deadline is killed. The deadline may be brought
//!    forward at any time. The stop is reported only once nothing is left, or the lease has
//!    expired.
//! 5. If less than the grace period is available, `on_lose` gets its share of the remaining time.
//!    This includes a stop that becomes urgent before that hook has started.
//! 6. Processes that the command leaves behind get SIGTERM, and the time of a planned stop. The next
//!    run waits for them, even if they cannot be killed, but the report of the exit does not.

use core::net::IpAddr;
use core::ops::ControlFlow;
use core::time::Duration;
use ringrift_proto::time::Instant;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::thread;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::RestartPolicy;
use super::deadlines::Deadlines;
use super::hook::Hook;
use super::hook_runner::{HookResult, HookRunner};
use super::running::{RunningProgram, Starter};
use crate::config::KillMode;
use crate::process::reaper::Job;
use crate::process::virtual_ip::HeldAddress;
use crate::system::clock::{Clock as _, SystemClock};
use crate::telemetry::work::STABLE_AFTER;

/// Maximum number of queued leader changes. The oldest are dropped first.
const MAX_CHANGES: usize = 16;

/// The delay before the command is first restarted. It doubles with each restart.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);

/// The maximum restart delay. The backoff resets once the command has run this long.
const MAX_BACKOFF: Duration = STABLE_AFTER;

/// How long the command's remaining processes may take to exit before they get SIGTERM. One that reads
/// the command's output, such as a log compressor, only has to reach the end of it.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How long they may take to disappear after SIGKILL before that is logged.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A request from the event loop to the runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerCommand {
    /// Start the work of a term.
    Gain(Gain),
    /// Stop the work of a term by [`RunnerHandle::stop_deadline`].
    Stop {
        term: u64,
        /// The `on_lose` hook.
        lose: Option<Job>,
        /// The grace period, which an earlier deadline may cut short.
        grace: Duration,
    },
    /// Run the hook for a leader change.
    LeaderChange {
        /// The `on_leader_change` hook.
        job: Job,
        /// The hook's timeout.
        deadline: Duration,
        /// Whether this node is the new leader.
        leads: bool,
    },
}

/// The work of a term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gain {
    pub term: u64,
    /// The virtual IP to assign to this machine.
    pub address: Option<IpAddr>,
    /// The `on_gain` hook.
    pub hook: Option<Job>,
    /// The hook's timeout.
    pub deadline: Duration,
    /// The command of `exec`, which starts after the hook.
    pub command: Option<(Job, RestartPolicy)>,
}

/// A report from the runner to the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerReport {
    /// The `on_gain` hook of a term has succeeded, or there is none.
    Prepared { term: u64 },
    /// The work of a term could not be started.
    Failed { term: u64, why: String },
    /// A run of the command has begun.
    CommandStarted { term: u64 },
    /// The command has exited and will be restarted.
    CommandRestarts {
        term: u64,
        /// Its exit status, or 128 plus the signal.
        code: u8,
        /// How long it ran.
        ran: Duration,
        /// The longest delay before the restart, which includes the time for leftover processes.
        pause: Duration,
    },
    /// The command has exited and will not be restarted.
    CommandExited {
        term: u64,
        /// Its exit status, or 128 plus the signal.
        code: u8,
    },
    /// A hook other than `on_gain` has run.
    HookFinished {
        hook: Hook,
        /// Why it failed; `None` if it succeeded.
        failure: Option<String>,
    },
    /// All work of a term has stopped.
    Stopped { term: u64 },
}

impl RunnerReport {
    /// Returns the term whose work this report describes.
    pub(super) const fn term(&self) -> Option<u64> {
        match *self {
            Self::Prepared { term }
            | Self::Failed { term, .. }
            | Self::CommandStarted { term }
            | Self::CommandRestarts { term, .. }
            | Self::CommandExited { term, .. }
            | Self::Stopped { term } => Some(term),
            Self::HookFinished { .. } => None,
        }
    }

    /// Returns the hook that has run, and why it failed if it did.
    pub(super) fn finished_hook(&self) -> Option<(Hook, Option<&str>)> {
        let Self::HookFinished { hook, failure } = self else { return None };
        Some((*hook, failure.as_deref()))
    }
}

/// The event loop's handle to the runner thread.
#[derive(Debug)]
pub struct RunnerHandle {
    pub requests: mpsc::UnboundedSender<RunnerCommand>,
    /// The deadline for stopping all work, or `None` while it may run.
    pub stop_deadline: watch::Sender<Option<Instant>>,
    /// When the reapers kill their programs unless the lease is renewed.
    pub kill_at: watch::Sender<Instant>,
}

/// Spawns the runner thread, which runs until the process exits. `program` is the path of this
/// binary, and `planned_stop_time` is how long the command's leftover processes may take to exit.
///
/// A stop is urgent while `expiring_lease` holds the end of the lease. A leader change whose hook a
/// stop has interrupted is handed back to `interrupted`.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn(
    program: PathBuf,
    kill_mode: KillMode,
    planned_stop_time: Duration,
    expiring_lease: watch::Receiver<Option<Instant>>,
    interrupted: mpsc::UnboundedSender<RunnerCommand>,
) -> io::Result<(RunnerHandle, mpsc::UnboundedReceiver<RunnerReport>)> {
    let (requests, request_receiver) = mpsc::unbounded_channel();
    let (end_by, end_by_receiver) = watch::channel(None);
    let (kill_at, kill_at_receiver) = watch::channel(Instant::NEVER);
    let (report_sender, reports) = mpsc::unbounded_channel();

    let starter = Starter { program, kill_at: kill_at_receiver };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let runner = Runner {
        hooks: HookRunner {
            starter,
            stop_deadline: end_by_receiver,
            expiring_lease,
            leftovers: Vec::new(),
            stopping_container: None,
        },
        reports: report_sender,
        interrupted,
        address: None,
        command: None,
        kill_mode,
        planned_stop_time,
        term: None,
    };
    thread::Builder::new()
        .name("work".into())
        .spawn(move || runtime.block_on(runner.run(request_receiver)))?;
    Ok((RunnerHandle { requests, stop_deadline: end_by, kill_at }, reports))
}

/// The state of the `exec` command.
struct CommandState {
    term: u64,
    job: Job,
    restart: RestartPolicy,
    kill_mode: KillMode,
    planned_stop_time: Duration,
    phase: Phase,
    /// The processes of the latest run, until all of them have exited.
    running: Option<RunningProgram>,
    pause: Duration,
}

#[derive(Clone, Copy)]
enum Phase {
    /// The next run has yet to start.
    Waiting,
    Running {
        since: Instant,
    },
    /// The command will not be restarted.
    Finished,
}

struct Runner {
    hooks: HookRunner,
    reports: mpsc::UnboundedSender<RunnerReport>,
    interrupted: mpsc::UnboundedSender<RunnerCommand>,
    address: Option<HeldAddress>,
    command: Option<CommandState>,
    kill_mode: KillMode,
    planned_stop_time: Duration,
    /// The term whose work has started and has not been stopped.
    term: Option<u64>,
}

impl Runner {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<RunnerCommand>) {
        let mut queue: VecDeque<RunnerCommand> = VecDeque::new();
        loop {
            while let Ok(request) = requests.try_recv() {
                queue.push_back(request);
            }
            keep_newest_changes(&mut queue);

            match self.next_request(&mut queue) {
                Some(RunnerCommand::LeaderChange { job, deadline, leads }) => {
                    let flow = self
                        .run_change_hook(&job, deadline, leads, &mut requests, &mut queue)
                        .await;
                    if flow.is_break() {
                        return;
                    }
                }
                Some(RunnerCommand::Gain(gain)) => self.start_work(gain).await,
                Some(RunnerCommand::Stop { term, lose, grace }) => {
                    self.stop_work(term, lose, grace).await;
                    let _ = self.reports.send(RunnerReport::Stopped { term });
                }
                None => tokio::select! {
                    biased;
                    request = requests.recv() => match request {
                        Some(request) => queue.push_back(request),
                        None => return,
                    },
                    changed = self.hooks.stop_deadline.changed() => if changed.is_err() { return },
                    () = run_command(&mut self.command, &self.hooks.starter, &self.reports) => {}
                },
            }
        }
    }

    /// Takes the most urgent request that can be handled now.
    fn next_request(&mut self, queue: &mut VecDeque<RunnerCommand>) -> Option<RunnerCommand> {
        // A `Stop` takes priority over queued leader changes. A `Gain` is sent only when no `Stop`
        // is pending.
        let stop_index =
            queue.iter().position(|request| matches!(request, RunnerCommand::Stop { .. }));
        let gain_index = queue.iter().position(|request| matches!(request, RunnerCommand::Gain(_)));
        if gain_index.is_none()
            && let Some(index) = stop_index
        {
            return queue.remove(index);
        }

        let is_stopping = self.hooks.stop_deadline.borrow_and_update().is_some();
        match gain_index {
            Some(index) => take_gain(queue, index),
            // Work is being stopped, so a hook would be interrupted immediately.
            None if is_stopping => None,
            None => queue.pop_front(),
        }
    }

    /// Runs `on_leader_change`, and queues the requests that arrive meanwhile. Breaks if the event
    /// loop has exited.
    async fn run_change_hook(
        &mut self,
        job: &Job,
        deadline: Duration,
        leads: bool,
        requests: &mut mpsc::UnboundedReceiver<RunnerCommand>,
        queue: &mut VecDeque<RunnerCommand>,
    ) -> ControlFlow<()> {
        let Self { hooks, command, reports, interrupted, .. } = self;
        let starter = hooks.starter.clone();
        let is_stale = Notify::new();
        let hook = hooks.run(job, deadline, &is_stale);
        tokio::pin!(hook);

        // The command keeps running meanwhile, until it is told to stop.
        let mut is_stopping = false;
        loop {
            tokio::select! {
                biased;
                result = &mut hook => {
                    if matches!(result, HookResult::Interrupted) {
                        let job = job.clone();
                        let _ = interrupted.send(RunnerCommand::LeaderChange { job, deadline, leads });
                    }
                    report_hook(reports, Hook::LeaderChange, result);
                    return ControlFlow::Continue(());
                }
                request = requests.recv() => {
                    let Some(request) = request else { return ControlFlow::Break(()) };
                    if !leads && matches!(request, RunnerCommand::Gain(_)) {
                        is_stale.notify_one();
                    }
                    is_stopping |= matches!(request, RunnerCommand::Stop { .. });
                    queue.push_back(request);
                }
                () = run_command(command, &starter, reports), if !is_stopping => {}
            }
        }
    }

    /// Starts the work of a term.
    async fn start_work(&mut self, Gain { term, address, hook, deadline, command }: Gain) {
        let hooks = &mut self.hooks;
        if hooks.stop_deadline.borrow().is_some() {
            // The work has already been told to stop, and the pending `Stop` will find nothing to
            // do.
            return;
        }
        self.term = Some(term);

        let until = &hooks.starter.kill_at;
        self.address = address.map(|ip| HeldAddress::hold(ip, until.clone()));
        if let Some(address) = &mut self.address {
            tokio::select! {
                () = address.wait() => {}
                _ = hooks.stop_deadline.changed() => {}
            }
        }

        if let Some(job) = hook {
            match hooks.run(&job, deadline, &Notify::new()).await {
                HookResult::Succeeded => {}
                HookResult::Interrupted => return,
                HookResult::Failed(why) => {
                    let _ = self.reports.send(RunnerReport::Failed { term, why });
                    return;
                }
            }
        }

        let _ = self.reports.send(RunnerReport::Prepared { term });
        self.command = command.map(|(job, restart)| CommandState {
            term,
            job,
            restart,
            kill_mode: self.kill_mode,
            planned_stop_time: self.planned_stop_time,
            phase: Phase::Waiting,
            running: self.hooks.stopping_container.take(),
            pause: Duration::ZERO,
        });
    }

    /// Removes the virtual IP, stops the command, runs `on_lose`, and stops any leftover processes,
    /// all before the stop deadline.
    async fn stop_work(&mut self, term: u64, lose: Option<Job>, grace: Duration) {
        let address_gone = self.address.take().map(HeldAddress::release);
        let has_started = self.term.take() == Some(term);
        let lose = if has_started { lose } else { None };
        if lose.is_none() {
            for running in &self.hooks.leftovers {
                running.terminate();
            }
        }

        if let Some(running) = self.command.take().and_then(|command| command.running) {
            let kill_at = if lose.is_some() {
                Deadlines::kill_before_lose_hook_at
            } else {
                Deadlines::kill_at
            };
            self.hooks.stop(running, |deadlines, now| kill_at(deadlines, now, grace)).await;
        }

        if let Some(job) = lose {
            let result = self.hooks.run_lose_hook(term, &job, grace).await;
            report_hook(&self.reports, Hook::Lose, result);
        }

        for running in core::mem::take(&mut self.hooks.leftovers) {
            self.hooks.stop(running, |deadlines, now| deadlines.kill_at(now, grace)).await;
        }
        self.hooks.wait_for_container().await;
        if let Some(removal) = address_gone {
            removal.await;
        }
    }
}

fn report_hook(reports: &mpsc::UnboundedSender<RunnerReport>, hook: Hook, result: HookResult) {
    let failure = match result {
        HookResult::Succeeded => None,
        HookResult::Failed(why) => Some(why),
        HookResult::Interrupted => return,
    };
    let _ = reports.send(RunnerReport::HookFinished { hook, failure });
}

/// Advances the command by one step: starts it, or waits for it to exit and schedules the restart.
/// This function is cancel safe.
async fn run_command(
    command: &mut Option<CommandState>,
    starter: &Starter,
    reports: &mpsc::UnboundedSender<RunnerReport>,
) {
    let Some(state) = command else { return core::future::pending().await };
    let (code, ran) = match (state.phase, &mut state.running) {
        (Phase::Finished, _) => return core::future::pending().await,
        (Phase::Running { since }, Some(running)) => {
            let code = running.exit_code().await;
            let ran = SystemClock.now().since(since);
            if timeout(DRAIN_TIMEOUT, running.wait()).await.is_ok() {
                state.running = None;
            } else {
                info!(term = state.term, "stopping the processes that the command has left behind");
                running.terminate();
            }
            (code, ran)
        }
        (_, previous) => {
            let backoff = sleep(state.pause);
            if let Some(previous) = previous {
                stop_leftovers(previous, state.planned_stop_time, state.term).await;
            }
            state.running = None;
            backoff.await;

            match starter.start(&state.job, state.kill_mode) {
                Ok(running) => {
                    info!(term = state.term, "command started");
                    state.running = Some(running);
                    state.phase = Phase::Running { since: SystemClock.now() };
                    let _ = reports.send(RunnerReport::CommandStarted { term: state.term });
                    return;
                }
                Err(error) => {
                    warn!(term = state.term, %error, "cannot start the command");
                    (127, Duration::ZERO)
                }
            }
        }
    };

    let should_restart = match state.restart {
        RestartPolicy::Always => true,
        RestartPolicy::OnFailure => code != 0,
        RestartPolicy::Never => false,
    };
    if !should_restart {
        info!(term = state.term, code, "command exited");
        let _ = reports.send(RunnerReport::CommandExited { term: state.term, code });
        state.phase = Phase::Finished;
        return;
    }

    state.phase = Phase::Waiting;
    state.pause = if ran >= MAX_BACKOFF { INITIAL_BACKOFF } else { state.pause * 2 };
    state.pause = state.pause.clamp(INITIAL_BACKOFF, MAX_BACKOFF);
    let CommandState { term, mut pause, .. } = *state;
    warn!(term, code, pause_ms = pause.as_millis(), "command exited; restarting it");
    if state.running.is_some() {
        pause = pause.max(state.planned_stop_time);
    }
    let _ = reports.send(RunnerReport::CommandRestarts { term, code, ran, pause });
}

/// Waits for the processes of a run that has exited, and kills them `allowed` after their SIGTERM. This
/// function is cancel safe.
async fn stop_leftovers(run: &mut RunningProgram, allowed: Duration, term: u64) {
    let kill_at = run.terminate() + allowed;
    if timeout(SystemClock.now().until(kill_at), run.wait()).await.is_ok() {
        return;
    }

    let allowed_ms = allowed.as_millis();
    warn!(
        term,
        allowed_ms, "a process that the command has left behind did not stop in time; killing it"
    );
    if timeout(KILL_TIMEOUT, run.kill()).await.is_err() {
        warn!(term, "cannot kill a process that the command has left behind; waiting for it");
        run.kill().await;
    }
}

/// Takes the `Gain` at `index`, and drops the earlier leader changes that it makes obsolete.
fn take_gain(queue: &mut VecDeque<RunnerCommand>, index: usize) -> Option<RunnerCommand> {
    let mut after = queue.split_off(index);
    queue.retain(|request| !matches!(request, RunnerCommand::LeaderChange { leads: false, .. }));
    let gain = after.pop_front();
    queue.append(&mut after);
    gain
}

/// Drops the oldest queued leader changes beyond [`MAX_CHANGES`].
fn keep_newest_changes(queue: &mut VecDeque<RunnerCommand>) {
    let changes = queue.iter().filter(|request| is_change(request)).count();
    let mut excess = changes.saturating_sub(MAX_CHANGES);
    queue.retain(|request| {
        if excess > 0 && is_change(request) {
            excess -= 1;
            return false;
        }
        true
    });
}

const fn is_change(request: &RunnerCommand) -> bool {
    matches!(request, RunnerCommand::LeaderChange { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_leader_changes_are_dropped() {
        let job = |number: usize| Job {
            command: vec![number.to_string()],
            environment: Vec::new(),
            store: None,
        };
        let change = |number| RunnerCommand::LeaderChange {
            leads: false,
            job: job(number),
            deadline: Duration::ZERO,
        };
        let end = RunnerCommand::Stop { term: 7, lose: None, grace: Duration::ZERO };
        let mut queue: VecDeque<RunnerCommand> = (0..MAX_CHANGES + 3).map(change).collect();
        queue.push_front(end.clone());
        keep_newest_changes(&mut queue);
        assert_eq!(queue.len(), MAX_CHANGES + 1);
        assert_eq!((queue[0].clone(), queue[1].clone()), (end, change(3)));
    }
}
