//! Runs a command under its [`Supervision`]: observes the events, and carries out the actions.

use core::time::Duration;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{getpgid, getpgrp};
use ringrift_client::api::Stage;
use ringrift_client::api::summary::Survivors;
use ringrift_client::session::{Config, Grant, Status};
use ringrift_proto::time::format_duration;
use rustix::process::{Pid, getpid};
use std::collections::{BTreeSet, HashSet};
use std::io::{self, IsTerminal as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::inbox::{Inbox, RelayedSignal};
use super::leftovers::{Kind, Leftovers};
use super::supervision::{Action, Event, Linger, Supervision};
use super::warnings::Warnings;
use super::{Assignment, Ending, launch, tree};
use crate::config::KillMode;
use crate::holder::addresses::Addresses;
use crate::holder::outcome::is_stderr_mailed;
use crate::process::container::{Controller, LOCK_TIMEOUT, killed_client_warning, time_in_unit};
use crate::process::descendants::{self, exit_code};
use crate::process::signals::read_proc_sigset;
use crate::state::stuck_holder;
use crate::system::clock::{Clock as _, MAX_SLEEP, SystemClock, Timer};
use crate::system::{enclosing_unit, shutdown};

/// How long to wait for a termination signal after a job exits. A shutdown signals the processes of
/// a service one by one, so a job can exit just before the signal reaches `once`.
const SHUTDOWN_SKEW: Duration = Duration::from_millis(20);

/// How long a wait for unfinished work lasts before it is reported on a terminal. Most scripts with a
/// process substitution leave something behind for a moment.
const REPORT_ON_TERMINAL_AFTER: Duration = Duration::from_millis(200);

/// The same elsewhere, where the report may cost an email from cron.
const REPORT_AFTER: Duration = Duration::from_secs(55);

/// The shortest and the longest time between two listings of a job's processes.
const MIN_CENSUS_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CENSUS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn now() -> Duration {
    Duration::from_nanos(SystemClock.now().as_nanos())
}

/// The children that have exited since the last look.
struct Reaped {
    /// The exit status of the command's first process.
    command_status: Option<u8>,
    /// The exit statuses of unfinished work, other than 0.
    work_failures: BTreeSet<u8>,
    /// Whether any children remain.
    has_children: bool,
}

pub(super) struct Driver<'a> {
    config: &'a Config,
    warnings: &'a mut Warnings,
    /// What the renewals say about processes that cannot be killed.
    stuck: watch::Sender<Option<String>>,
    supervision: Supervision,
    /// The command's first process, until it is reaped.
    command: Option<nix::unistd::Pid>,
    /// The process group of `lock`, in which the command started.
    group: nix::unistd::Pid,
    /// The session of `lock`, in which the command started.
    session: Option<Pid>,
    parent: u32,
    kill_mode: KillMode,
    /// See [`Assignment::linger`].
    linger: Option<Duration>,
    /// Whether SIGHUP has killed a leftover.
    has_lost_work_to_hangup: bool,
    started_at: Duration,
    /// When to list the job's processes next. See [`Self::take_census`].
    census_at: Duration,
    /// The unfinished work at the last look.
    work: Vec<Pid>,
    /// Whether a daemon that stays in the unit of `once` would get only SIGKILL from systemd.
    unit_kills_daemons: bool,
    has_spared_daemons: bool,
    /// See [`Assignment::container`].
    container: Option<Controller>,
    has_reported_client: bool,
    /// The processes that have been sent SIGTERM.
    terminated: HashSet<Pid>,
    /// How the command ended, and whether processes survive.
    result: Option<(Ending, bool)>,
}

impl<'a> Driver<'a> {
    /// Starts the command.
    pub(super) fn launch(
        config: &'a Config,
        grant: Grant,
        assignment: &Assignment,
        inherited_mask: SigSet,
        warnings: &'a mut Warnings,
        stuck: watch::Sender<Option<String>>,
    ) -> Result<Self, Ending> {
        let group = getpgrp();
        let session = tree::session(getpid());
        let command = launch::spawn(assignment, inherited_mask, &config.name, grant.token)?;
        // A new session, not just a new group: a parent in the same session would keep the job's
        // process group from ever being orphaned. This cannot fail, because the watchdog is not a
        // group leader.
        let _ = rustix::process::setsid();

        let is_terminal = io::stderr().is_terminal();
        let linger = Linger {
            limit: assignment.linger.unwrap_or_default(),
            report_after: if is_terminal { REPORT_ON_TERMINAL_AFTER } else { REPORT_AFTER },
        };
        Ok(Self {
            config,
            warnings,
            stuck,
            supervision: Supervision::new(config, grant, linger),
            command: Some(command),
            group,
            session,
            parent: assignment.parent,
            kill_mode: assignment.kill_mode,
            linger: assignment.linger,
            has_lost_work_to_hangup: false,
            started_at: now(),
            census_at: if config.job.is_some() {
                now() + MIN_CENSUS_INTERVAL
            } else {
                Duration::MAX
            },
            work: Vec::new(),
            unit_kills_daemons: false,
            has_spared_daemons: false,
            container: assignment.container.clone().map(Controller::new),
            has_reported_client: false,
            terminated: HashSet::new(),
            result: None,
        })
    }

    /// Runs until every process has exited, or the lock is lost and some cannot be killed. Returns
    /// how the command ended, and whether processes survive.
    pub(super) async fn run(
        mut self,
        timer: &Timer,
        addresses: &mut Addresses,
        inbox: &mut Inbox,
        statuses: &mut UnboundedReceiver<Status>,
    ) -> (Ending, bool) {
        let mut status = None;
        loop {
            let checked_at = now();
            inbox.receive();
            self.handle(Event::Suspended(tree::is_stopped(self.parent)));
            while let Some(status) = status.take().or_else(|| statuses.try_recv().ok()) {
                self.handle(Event::Renewal(status));
            }
            self.warnings.check_grant(self.config, self.supervision.grant());

            let Reaped { command_status, work_failures, has_children } = self.reap(inbox);
            if let Some(status) = command_status {
                self.on_exit(status, inbox).await;
                continue;
            }
            if !work_failures.is_empty() && self.supervision.is_awaiting_work() {
                self.on_work_failed(&work_failures).await;
                continue;
            }

            if self.supervision.watches_leftovers() {
                let leftovers = if has_children { self.leftovers() } else { Leftovers::default() };
                self.work = leftovers.processes(&[Kind::Work]);
                let has_work = !self.work.is_empty();
                if self.supervision.is_awaiting_work() && !has_work {
                    self.on_work_ended(inbox).await;
                    continue;
                }
                self.handle(Event::Leftovers { has_work, has_sleeps: leftovers.has(Kind::Sleep) });
            }

            if has_children {
                self.tick(inbox);
            }
            if !has_children || (self.has_spared_daemons && self.processes().is_empty()) {
                self.handle(Event::Gone);
            }
            if let Some(result) = self.result.take() {
                if let Some(container) = self.container.take() {
                    addresses.remove();
                    inbox.report_stage(Stage::Stopping);
                    self.stop_container(container, timer, inbox, statuses).await;
                }
                return result;
            }
            if let Some(container) = &mut self.container {
                container.tick();
                self.learn_unit_deadline(inbox).await;
            }

            // A command that is stopping fails its health check, which must not count against this
            // machine.
            if self.supervision.is_serving() {
                addresses.hold(self.supervision.grant());
                inbox.exchange_report(addresses);
            } else {
                addresses.remove();
                inbox.report_stage(Stage::Stopping);
            }

            if checked_at >= self.census_at {
                self.take_census(inbox);
            }

            let due = self.supervision.next_deadline(checked_at).unwrap_or(Duration::MAX);
            let container_due = self.container.as_ref().and_then(Controller::next_deadline);
            let due = due.min(self.census_at).min(container_due.unwrap_or(Duration::MAX));
            tokio::select! {
                () = inbox.wait() => {}
                () = addresses.changed() => {}
                Some(next) = statuses.recv() => status = Some(next),
                _ = timer.sleep(due.saturating_sub(now()).min(MAX_SLEEP)) => {}
            }
        }
    }

    /// Stops the container if it has outlived its client. The lock is renewed meanwhile.
    async fn stop_container(
        &mut self,
        container: Controller,
        timer: &Timer,
        inbox: &mut Inbox,
        statuses: &mut UnboundedReceiver<Status>,
    ) {
        let since = now();
        let grace_period = async {
            loop {
                inbox.receive();
                self.learn_unit_deadline(inbox).await;
                let remaining = self.supervision.container_kill_at(since).saturating_sub(now());
                if remaining.is_zero() || !inbox.is_open {
                    return;
                }

                tokio::select! {
                    () = inbox.wait() => {}
                    Some(status) = statuses.recv() => self.handle(Event::Renewal(status)),
                    _ = timer.sleep(remaining.min(MAX_SLEEP)) => {}
                }
            }
        };
        for warning in container.stop(grace_period, LOCK_TIMEOUT).await {
            self.warnings.print(warning);
        }
    }

    /// Finds out when systemd gives up on a stop of the unit. Its SIGKILL would miss the container.
    async fn learn_unit_deadline(&mut self, inbox: &mut Inbox) {
        // An earlier signal may have been a reload.
        if !core::mem::take(&mut inbox.has_new_termination) {
            return;
        }

        let stopped_at = now();
        let question = spawn_blocking(enclosing_unit::running_stop_timeout);
        if let Ok(Ok(Some(limit))) = timeout(self.time_until_kill(), question).await {
            self.handle(Event::UnitDeadline(stopped_at + time_in_unit(limit)));
        }
    }

    /// Lists the job's processes, because a wrapper such as `sh -c` can reap its script before the
    /// script's `kill 0` is read. The interval grows with the job's age, so that a short script is seen too.
    fn take_census(&mut self, inbox: &mut Inbox) {
        let pids = self.processes().into_iter().map(Pid::as_raw_pid);
        inbox.terminations.note_processes(pids, now());

        let age = now() - self.started_at;
        self.census_at = now() + (age / 2).clamp(MIN_CENSUS_INTERVAL, MAX_CENSUS_INTERVAL);
    }

    fn reap(&mut self, inbox: &mut Inbox) -> Reaped {
        let mut command_status = None;
        let mut work_failures = BTreeSet::new();
        let has_children = descendants::reap(|pid, wait| {
            inbox.terminations.note_processes([pid.as_raw_pid()], now());

            let status = exit_code(wait.exit_status(), wait.terminating_signal());
            if self.command.take_if(|command| command.as_raw() == pid.as_raw_pid()).is_some() {
                command_status = match &mut self.container {
                    Some(container) => Some(container.on_client_exit(wait)),
                    None => Some(status),
                };
            } else if self.command.is_some() {
                if let Some(container) = &mut self.container {
                    container.on_child_exit(pid, wait);
                }
            } else {
                self.has_lost_work_to_hangup |=
                    wait.terminating_signal() == Some(Signal::SIGHUP as i32);
                if status != 0 && self.work.contains(&pid) && !self.terminated.contains(&pid) {
                    work_failures.insert(status);
                }
            }
        });
        Reaped { command_status, work_failures, has_children }
    }

    async fn on_exit(&mut self, status: u8, inbox: &mut Inbox) {
        self.handle(Event::Exited(status));

        let is_job = self.config.job.is_some();
        let mut is_due_to_shutdown = false;
        if is_job && !inbox.is_terminating() {
            // Under cron, a shutdown signals the job only after it has stopped what the job needs.
            let check = async { status != 0 && self.ask(shutdown::has_begun).await };
            (is_due_to_shutdown, ()) = tokio::join!(check, self.collect_signals(inbox));
        }

        // SIGKILL to the process group kills the command and `lock` together.
        if inbox.is_terminating() || !inbox.is_open {
            self.handle(Event::Interrupted);
        } else if is_due_to_shutdown {
            self.handle(Event::ShuttingDown);
        }

        if is_job && self.supervision.watches_leftovers() && !descendants::children().is_empty() {
            let main = self.parent;
            self.unit_kills_daemons =
                self.ask(move || enclosing_unit::kills_leftovers_of(main)).await;
        }
    }

    async fn on_work_failed(&mut self, statuses: &BTreeSet<u8>) {
        let is_shutting_down = self.config.job.is_some() && self.ask(shutdown::has_begun).await;
        for &status in statuses {
            self.handle(Event::WorkFailed { status, is_shutting_down });
        }
    }

    /// Handles the end of the unfinished work, which may have died of a signal that is still on its way
    /// here.
    async fn on_work_ended(&mut self, inbox: &mut Inbox) {
        self.collect_signals(inbox).await;
        if let Some(signal) =
            inbox.terminations.first().and_then(|number| Signal::try_from(number).ok())
        {
            self.handle(Event::Signal { signal, is_broadcast: true, is_in_group: true });
        } else if !inbox.is_open {
            self.handle(Event::Interrupted);
        }
        self.handle(Event::Leftovers { has_work: false, has_sleeps: false });
    }

    /// Waits for a termination signal that coincides with an exit.
    async fn collect_signals(&self, inbox: &mut Inbox) {
        let flush = async {
            sleep(SHUTDOWN_SKEW).await;
            if !tree::is_stopped(self.parent) {
                inbox.flush().await;
            }
        };
        let _ = timeout(self.time_until_kill(), flush).await;
        inbox.receive();
    }

    /// Asks systemd a question, which blocks. The answer is no if it does not come in time.
    async fn ask(&self, question: impl FnOnce() -> bool + Send + 'static) -> bool {
        let check = timeout(self.time_until_kill(), spawn_blocking(question));
        matches!(check.await, Ok(Ok(true)))
    }

    /// Returns how long the loop may pause. The command's leftovers must still be killed in time.
    fn time_until_kill(&self) -> Duration {
        self.supervision.kill_at().saturating_sub(now())
    }

    /// Returns whether SIGHUP leaves the command, or else all of its unfinished work, undisturbed.
    fn ignores_hangup(&self) -> bool {
        let ignores = |pid: String| read_proc_sigset(&pid, "SigIgn").contains(Signal::SIGHUP);
        if let Some(command) = self.command {
            return ignores(command.to_string());
        }
        self.supervision.is_awaiting_work()
            && !self.has_lost_work_to_hangup
            && self.leftovers().processes(&[Kind::Work]).iter().map(Pid::to_string).all(ignores)
    }

    fn tick(&mut self, inbox: &mut Inbox) {
        // The watchdog has a session of its own, so its SIGTERM was sent to the whole unit, and not
        // only to a process group.
        let has_received_sigterm = core::mem::take(&mut inbox.has_received_sigterm);
        if has_received_sigterm && !tree::any(|| self.processes(), tree::has_left_unit) {
            self.handle(Event::UnitTerminated);
        }
        for RelayedSignal { number, is_broadcast, sender } in core::mem::take(&mut inbox.relayed) {
            let Ok(signal) = Signal::try_from(number) else { continue };
            if inbox.terminations.is_from_job(sender, now()) {
                continue;
            }
            if signal == Signal::SIGHUP && self.ignores_hangup() {
                inbox.terminations.forget_hangup();
                continue;
            }

            // Some programs, such as timeout(1), move to a process group of their own.
            let is_in_group = self.command.is_some_and(|pid| getpgid(Some(pid)) == Ok(self.group));
            self.handle(Event::Signal { signal, is_broadcast, is_in_group });

            // A SIGTERM that the client has received too is no substitute for the container's stop signal.
            if signal == Signal::SIGTERM
                && let Some(container) = &mut self.container
            {
                container.request_stop();
            }
        }

        if !inbox.is_open {
            let has_protected = tree::any(|| self.processes(), tree::is_protected);
            self.handle(Event::Orphaned { has_protected });
        }
        self.handle(Event::Tick);
    }

    fn handle(&mut self, event: Event) {
        let name = &self.config.name;
        let limit = self.linger.unwrap_or_default();
        for action in self.supervision.handle(now(), event) {
            match action {
                Action::Forward(signal) => {
                    if let Some(pid) = self.command {
                        let _ = kill(pid, signal);
                    }
                }
                Action::Terminate => self.terminate(),
                Action::ResetTerminated => self.reset_terminated(),
                Action::Kill => self.kill(),
                Action::KillSleeps => self.kill_sleeps(),
                Action::SpareDaemons => self.has_spared_daemons = true,
                Action::ReportKilledWork => self.warnings.print(format!(
                    "background work of {name} was killed by SIGKILL, so the run has failed"
                )),
                Action::ReportWait => {
                    self.warnings.print(self.leftovers().describe_wait(name, limit));
                }
                Action::ReportTimeout => {
                    self.warnings.print(self.leftovers().describe_timeout(name, limit));
                }
                Action::ReportLeftovers => {
                    let text =
                        self.leftovers().describe_stop(name, self.linger, is_stderr_mailed());
                    if let Some(text) = text {
                        self.warnings.print(text);
                    }
                }
                Action::ReportKill(time_allowed) => {
                    let signal = self.container.as_ref().and_then(Controller::last_signal);
                    self.warnings.print(format!(
                        "killed {} under the lock {name}: still running {} after {}",
                        tree::describe(&self.processes()),
                        format_duration(time_allowed),
                        signal.as_deref().unwrap_or("SIGTERM")
                    ));
                }
                Action::ReportSurvivors => self.warnings.print(format!(
                    "cannot kill {}; keeping the lock {name} for as long as it runs",
                    tree::describe(&self.processes())
                )),
                Action::ReportStuck => {
                    let survivors = Survivors {
                        watchdog: std::process::id(),
                        is_job: self.config.job.is_some(),
                        processes: tree::describe(&self.processes()),
                    };
                    self.stuck.send_replace(Some(stuck_holder::format_reason(&survivors)));
                }
                Action::Release(ending) => self.result = Some((ending, false)),
                Action::Abandon(ending) => {
                    self.warnings.print(format!(
                        "cannot kill {}, which is still running although the lock {name} has been lost",
                        tree::describe(&self.processes())
                    ));
                    self.result = Some((ending, true));
                }
            }
        }
    }

    /// Returns the leftovers, except the daemons that have been spared.
    fn leftovers(&self) -> Leftovers {
        let mut leftovers = Leftovers::find(self.session);
        if self.has_spared_daemons {
            leftovers.remove(|pid, kind| match kind {
                Kind::Work => false,
                // It needs a SIGTERM from here, in order to save its state.
                Kind::Daemon | Kind::Agent if self.unit_kills_daemons => tree::has_left_unit(pid),
                Kind::Daemon | Kind::Agent => true,
                Kind::Sleep => tree::is_protected(pid),
            });
        }
        leftovers
    }

    /// Returns every process of the command.
    fn processes(&self) -> Vec<Pid> {
        if self.has_spared_daemons {
            return self.leftovers().processes(&Kind::ALL);
        }

        let mut children = descendants::children();
        if let Some(container) = &self.container {
            children.retain(|&child| !container.is_helper(child));
        }
        descendants::with_descendants(children)
    }

    fn kill(&mut self) {
        let processes = self.processes();
        tree::signal(&processes, rustix::process::Signal::KILL);

        if !self.has_reported_client
            && self.container.is_none()
            && let Some(warning) = killed_client_warning(&processes)
        {
            self.has_reported_client = true;
            self.warnings.print(warning);
        }
    }

    fn kill_sleeps(&mut self) {
        let sleeps = self.leftovers().roots(&[Kind::Sleep]);
        tree::signal(&sleeps, rustix::process::Signal::KILL);
        self.terminated.extend(sleeps);
    }

    /// Returns whether a process gets its SIGTERM only once the command has exited.
    fn is_deferred(&self, pid: Pid) -> bool {
        self.kill_mode == KillMode::Mixed
            && self.command.is_some_and(|command| command.as_raw() != pid.as_raw_pid())
    }

    fn reset_terminated(&mut self) {
        self.terminated.clear();
        if let Some(container) = &mut self.container {
            container.reset_stop();
        }
    }

    fn terminate(&mut self) {
        let needs_sigterm = self.container.as_mut().is_none_or(Controller::request_stop);

        let mut targets = self.processes();
        targets.retain(|pid| !self.terminated.contains(pid));
        for &pid in &targets {
            if needs_sigterm && !self.is_deferred(pid) {
                self.terminated.insert(pid);
                tree::signal(&[pid], rustix::process::Signal::TERM);
            }
        }

        // Resume any suspended process, so that it can act on the SIGTERM.
        targets.retain(|pid| tree::is_stopped(pid.as_raw_pid().cast_unsigned()));
        tree::signal(&targets, rustix::process::Signal::CONT);
    }
}
