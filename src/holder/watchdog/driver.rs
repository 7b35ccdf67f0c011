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
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::supervision::{Action, Event, Supervision};
use super::warnings::Warnings;
use super::{Assignment, Ending, Inbox, launch, tree};
use crate::config::KillMode;
use crate::holder::addresses::Addresses;
use crate::process::descendants::{self, exit_code};
use crate::state::stuck_holder;
use crate::system::clock::{Clock as _, MAX_SLEEP, SystemClock, Timer};

/// How long to wait for a termination signal after a job exits. A shutdown signals the processes of
/// a service one by one, so a job can exit just before the signal reaches `once`.
const SHUTDOWN_SKEW: Duration = Duration::from_millis(20);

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

        Ok(Self {
            config,
            warnings,
            stuck,
            supervision: Supervision::new(config, grant),
            command: Some(command),
            group,
            parent: assignment.parent,
            kill_mode: assignment.kill_mode,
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
                }
            });
            if let Some(exit_status) = exit_status {
                self.on_exit(exit_status, inbox).await;
                continue;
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

        if self.config.job.is_some() && !inbox.is_terminating() {
            let flush = async {
                sleep(SHUTDOWN_SKEW).await;
                if !tree::is_stopped(self.parent) {
                    inbox.flush().await;
                }
            };
            // Processes that the job has left behind must still be killed in time.
            let _ = timeout(self.supervision.kill_at().saturating_sub(now()), flush).await;
            inbox.receive();
        }

        // SIGKILL to the process group kills the command and `lock` together.
        if inbox.is_terminating() || !inbox.is_open {
            self.handle(Event::Interrupted);
        }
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
