//! Runs a command under its [`Supervision`]: observes the events, and carries out the actions.

use core::time::Duration;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{getpgid, getpgrp};
use ringrift_client::api::Stage;
use ringrift_client::api::summary::Survivors;
use ringrift_client::session::{Config, Grant, Status};
use ringrift_proto::time::format_duration;
use rustix::process::Pid;
use std::collections::HashSet;
use std::io::{self, IsTerminal as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::inbox::Inbox;
use super::supervision::{Action, Event, Linger, Supervision};
use super::warnings::Warnings;
use super::{Assignment, Ending, launch, leftovers, tree};
use crate::config::KillMode;
use crate::holder::addresses::Addresses;
use crate::holder::outcome::is_stderr_mailed;
use crate::process::descendants::{self, exit_code};
use crate::process::signals::read_proc_sigset;
use crate::state::stuck_holder;
use crate::system::clock::{Clock as _, MAX_SLEEP, SystemClock, Timer};
use crate::system::shutdown;

/// How long to wait for a termination signal after a job exits. A shutdown signals the processes of
/// a service one by one, so a job can exit just before the signal reaches `once`.
const SHUTDOWN_SKEW: Duration = Duration::from_millis(20);

/// How long a wait for unfinished work lasts before it is reported on a terminal. Most scripts with a
/// process substitution leave something behind for a moment.
const REPORT_ON_TERMINAL_AFTER: Duration = Duration::from_millis(200);

/// The same elsewhere, where the report may cost an email from cron.
const REPORT_AFTER: Duration = Duration::from_secs(55);

pub(super) fn now() -> Duration {
    Duration::from_nanos(SystemClock.now().as_nanos())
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
    parent: u32,
    kill_mode: KillMode,
    /// See [`Assignment::linger`].
    linger: Option<Duration>,
    /// Whether SIGHUP has killed a leftover.
    has_lost_work_to_hangup: bool,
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
            parent: assignment.parent,
            kill_mode: assignment.kill_mode,
            linger: assignment.linger,
            has_lost_work_to_hangup: false,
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

            let mut exit_status = None;
            let has_children = descendants::reap(|pid, wait| {
                if self.command.take_if(|command| command.as_raw() == pid.as_raw_pid()).is_some() {
                    exit_status = Some(exit_code(wait.exit_status(), wait.terminating_signal()));
                } else if self.command.is_none() {
                    self.has_lost_work_to_hangup |=
                        wait.terminating_signal() == Some(Signal::SIGHUP as i32);
                }
            });
            if let Some(exit_status) = exit_status {
                self.on_exit(exit_status, inbox).await;
                continue;
            }

            if self.supervision.watches_leftovers() {
                let has_work = has_children && !leftovers::unfinished_work().is_empty();
                if self.supervision.is_awaiting_work() && !has_work {
                    self.on_work_ended(inbox).await;
                    continue;
                }
                self.handle(Event::Leftovers { has_work });
            }

            if has_children {
                self.tick(inbox);
            } else {
                self.handle(Event::Gone);
            }
            if let Some(result) = self.result {
                return result;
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

            let due = self.supervision.next_deadline(checked_at).unwrap_or(Duration::MAX);
            tokio::select! {
                () = inbox.wait() => {}
                () = addresses.changed() => {}
                Some(next) = statuses.recv() => status = Some(next),
                _ = timer.sleep(due.saturating_sub(now()).min(MAX_SLEEP)) => {}
            }
        }
    }

    async fn on_exit(&mut self, status: u8, inbox: &mut Inbox) {
        self.handle(Event::Exited(status));

        let mut is_due_to_shutdown = false;
        if self.config.job.is_some() && !inbox.is_terminating() {
            // Under cron, a shutdown signals the job only after it has stopped what the job needs.
            let check = async { status != 0 && self.is_machine_shutting_down().await };
            (is_due_to_shutdown, ()) = tokio::join!(check, self.collect_signals(inbox));
        }

        // SIGKILL to the process group kills the command and `lock` together.
        if inbox.is_terminating() || !inbox.is_open {
            self.handle(Event::Interrupted);
        } else if is_due_to_shutdown {
            self.handle(Event::ShuttingDown);
        }
    }

    /// Handles the end of the unfinished work, which may have died of a signal that is still on its way
    /// here.
    async fn on_work_ended(&mut self, inbox: &mut Inbox) {
        self.collect_signals(inbox).await;
        if let Some(signal) = inbox.termination.and_then(|number| Signal::try_from(number).ok()) {
            self.handle(Event::Signal { signal, is_broadcast: true, is_in_group: true });
        } else if !inbox.is_open {
            self.handle(Event::Interrupted);
        }
        self.handle(Event::Leftovers { has_work: false });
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

    async fn is_machine_shutting_down(&self) -> bool {
        let check = timeout(self.time_until_kill(), spawn_blocking(shutdown::has_begun));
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
            && leftovers::unfinished_work().iter().map(Pid::to_string).all(ignores)
    }

    fn tick(&mut self, inbox: &mut Inbox) {
        // The watchdog has a session of its own, so its SIGTERM was sent to the whole unit, and not
        // only to a process group.
        let has_received_sigterm = core::mem::take(&mut inbox.has_received_sigterm);
        if has_received_sigterm && !processes().into_iter().any(tree::has_left_unit) {
            self.handle(Event::UnitTerminated);
        }
        for (number, is_broadcast) in core::mem::take(&mut inbox.relayed) {
            let Ok(signal) = Signal::try_from(number) else { continue };
            if signal == Signal::SIGHUP && self.ignores_hangup() {
                inbox.forget_hangup();
                continue;
            }

            // Some programs, such as timeout(1), move to a process group of their own.
            let is_in_group = self.command.is_some_and(|pid| getpgid(Some(pid)) == Ok(self.group));
            self.handle(Event::Signal { signal, is_broadcast, is_in_group });
        }

        if !inbox.is_open {
            let has_protected = processes().into_iter().any(tree::is_protected);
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
                Action::ResetTerminated => self.terminated.clear(),
                Action::Kill => tree::signal(&processes(), rustix::process::Signal::KILL),
                Action::ReportWait => self.warnings.print(leftovers::describe_wait(name, limit)),
                Action::ReportTimeout => {
                    self.warnings.print(leftovers::describe_timeout(name, limit));
                }
                Action::ReportLeftovers => self.report_leftovers(),
                Action::ReportKill(time_allowed) => self.warnings.print(format!(
                    "killed {} under the lock {name}: still running {} after SIGTERM",
                    tree::describe(&processes()),
                    format_duration(time_allowed)
                )),
                Action::ReportSurvivors => self.warnings.print(format!(
                    "cannot kill {}; keeping the lock {name} for as long as it runs",
                    tree::describe(&processes())
                )),
                Action::ReportStuck => {
                    let survivors = Survivors {
                        watchdog: std::process::id(),
                        is_job: self.config.job.is_some(),
                        processes: tree::describe(&processes()),
                    };
                    self.stuck.send_replace(Some(stuck_holder::format_reason(&survivors)));
                }
                Action::Release(ending) => self.result = Some((ending, false)),
                Action::Abandon(ending) => {
                    self.warnings.print(format!(
                        "cannot kill {}, which is still running although the lock {name} has been lost",
                        tree::describe(&processes())
                    ));
                    self.result = Some((ending, true));
                }
            }
        }
    }

    /// Names the leftovers. A daemon, or a stop that `--linger 0` has asked for, is not worth an email.
    fn report_leftovers(&mut self) {
        let has_work = !leftovers::unfinished_work().is_empty();
        let is_expected = !has_work || self.linger == Some(Duration::ZERO);
        if is_expected && is_stderr_mailed() {
            return;
        }

        let suggests_linger = has_work && self.linger.is_none();
        let text = leftovers::describe_stop(&self.config.name, &processes(), suggests_linger);
        self.warnings.print(text);
    }

    /// Returns whether a process gets its SIGTERM only once the command has exited.
    fn is_spared(&self, pid: Pid) -> bool {
        self.kill_mode == KillMode::Mixed
            && self.command.is_some_and(|command| command.as_raw() != pid.as_raw_pid())
    }

    fn terminate(&mut self) {
        let mut targets = processes();
        targets.retain(|pid| !self.terminated.contains(pid));
        for &pid in &targets {
            if !self.is_spared(pid) {
                self.terminated.insert(pid);
                tree::signal(&[pid], rustix::process::Signal::TERM);
            }
        }

        // Resume any suspended process, so that it can act on the SIGTERM.
        targets.retain(|pid| tree::is_stopped(pid.as_raw_pid().cast_unsigned()));
        tree::signal(&targets, rustix::process::Signal::CONT);
    }
}

fn processes() -> Vec<Pid> {
    descendants::with_descendants(descendants::children())
}
