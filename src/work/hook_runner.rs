//! Runs hooks one at a time, and stops running programs.
//!
//! A hook runs until it exits, reaches its deadline, or all work has to stop. Processes that it
//! leaves behind keep running until the leader work stops.

use core::time::Duration;
use ringrift_proto::time::Instant;
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use super::deadlines::{Deadlines, LEADERSHIP_LOST};
use super::running::{RunningProgram, Starter};
use crate::config::KillMode;
use crate::process::reaper::Job;
use crate::system::clock::{Clock as _, SystemClock};

/// How long a new leader's work waits for a hook that is still handling an earlier leader change.
const STALE_HOOK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct HookRunner {
    pub(super) starter: Starter,
    /// The deadline for stopping all work, or `None` while it may run.
    pub(super) stop_deadline: watch::Receiver<Option<Instant>>,
    /// See [`Deadlines::expiring_lease`].
    pub(super) expiring_lease: watch::Receiver<Option<Instant>>,
    /// Hooks that have exited but left processes running.
    pub(super) leftovers: Vec<RunningProgram>,
    /// A command that has been killed, and whose container Docker is still stopping. That must not use
    /// up the time of `on_lose`, but the next run waits for it.
    pub(super) stopping_container: Option<RunningProgram>,
}

/// The outcome of a hook.
pub(super) enum HookResult {
    Succeeded,
    Failed(String),
    /// All work was told to stop while the hook was running.
    Interrupted,
}

impl HookRunner {
    /// Runs `on_lose`, and kills it in time to meet the stop deadline.
    ///
    /// A hook that has started is not hurried when the lease runs low, because a renewal may still
    /// arrive. Without one, its reaper kills it.
    pub(super) async fn run_lose_hook(
        &mut self,
        term: u64,
        job: &Job,
        grace: Duration,
    ) -> HookResult {
        let name = job.name();
        let now = SystemClock.now();
        let deadlines = self.take_deadlines();
        let mut planned = deadlines.if_renewed().kill_at(now, grace);
        let mut kill_time = deadlines.kill_at(now, grace);
        if now >= kill_time {
            warn!(hook = name, term, "no time left to run the hook");
            return HookResult::Failed(format!("there was no time left to run the {name} hook"));
        }

        let mut running = match self.starter.start(job, KillMode::ControlGroup) {
            Ok(running) => running,
            Err(error) => {
                warn!(hook = name, term, %error, "cannot start the hook");
                return HookResult::Failed(format!(
                    "the {name} hook could not be started: {error}"
                ));
            }
        };

        loop {
            let remaining = SystemClock.now().until(kill_time);
            tokio::select! {
                biased;
                code = running.exit_code() => {
                    self.leftovers.push(running);
                    if code == 0 {
                        info!(hook = name, term, "hook succeeded");
                        return HookResult::Succeeded;
                    }
                    warn!(hook = name, term, code, "hook failed");
                    return HookResult::Failed(format!("the {name} hook exited with status {code}"));
                }
                () = tokio::time::sleep(remaining) => {
                    warn!(hook = name, term, "hook killed at its deadline");
                    running.kill().await;
                    return HookResult::Failed(format!("the {name} hook was killed at its deadline"));
                }
                // The deadline was brought forward.
                changed = self.stop_deadline.changed() => {
                    if changed.is_err() {
                        return HookResult::Interrupted;
                    }
                    let deadlines = self.take_deadlines().if_renewed();
                    planned = planned.min(deadlines.kill_at(SystemClock.now(), grace));
                    kill_time = kill_time.min(planned);
                }
                // If the stop was urgent, the lease has been renewed after all.
                Ok(()) = self.expiring_lease.changed() => kill_time = planned,
            }
        }
    }

    /// Returns the current deadlines, and marks the end of the lease as seen.
    fn take_deadlines(&mut self) -> Deadlines {
        Deadlines {
            requested: self.stop_deadline.borrow().unwrap_or(Instant::ZERO),
            expiring_lease: *self.expiring_lease.borrow_and_update(),
        }
    }

    /// Sends SIGTERM to a program and its descendants, and kills those that are still running at
    /// the time that `kill_time_for` returns.
    ///
    /// `kill_time_for` maps the deadlines and the current time to the time of the kill. It is
    /// called again whenever a deadline changes.
    pub(super) async fn stop(
        &mut self,
        mut running: RunningProgram,
        kill_time_for: impl Fn(Deadlines, Instant) -> Instant,
    ) {
        if running.has_exited() {
            return;
        }
        let terminated_at = running.terminate();

        let mut planned = Instant::NEVER;
        let mut kill_time = Instant::NEVER;
        loop {
            let now = SystemClock.now();
            let deadlines = self.take_deadlines();
            planned = planned.min(kill_time_for(deadlines.if_renewed(), now));
            kill_time = kill_time.min(kill_time_for(deadlines, now));
            tokio::select! {
                biased;
                // If the lease runs out first, the reaper kills the program silently. Log that at once,
                // because the supervisor kills this process too if the program is slow to disappear.
                () = self.starter.wait_for_kill_time() => break,
                () = running.wait() => if self.starter.has_kill_time_passed() { break } else { return },
                () = tokio::time::sleep(now.until(kill_time)) => break,
                changed = self.stop_deadline.changed() => if changed.is_err() { break },
                // A kill time that was derived from an earlier end of the lease no longer applies.
                Ok(()) = self.expiring_lease.changed() => kill_time = planned,
            }
        }

        let killed_at = SystemClock.now().min(*self.starter.kill_at.borrow());
        let allowed_ms = terminated_at.until(killed_at).as_millis();
        warn!(program = running.name(), allowed_ms, "leader work did not stop in time; killing it");
        if running.kill_client().await {
            self.stopping_container = Some(running);
        } else {
            running.kill().await;
        }
    }

    /// Waits for the container of a command that has been killed, for as long as this node keeps its
    /// lease. A longer wait would not delay the next leader, and the supervisor would kill the node.
    pub(super) async fn wait_for_container(&mut self) {
        let Some(command) = &mut self.stopping_container else { return };
        // The stop deadline may have passed during the kill. That is no reason to hand over sooner.
        while self.stop_deadline.borrow_and_update().is_some_and(|by| by != LEADERSHIP_LOST) {
            tokio::select! {
                () = command.wait() => return,
                () = self.starter.wait_for_kill_time() => return,
                changed = self.stop_deadline.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Runs a hook until it exits, reaches `deadline`, or all work has to stop. The deadline is
    /// shortened when `is_stale` signals that the hook's leader change is out of date.
    pub(super) async fn run(
        &mut self,
        job: &Job,
        deadline: Duration,
        is_stale: &Notify,
    ) -> HookResult {
        let name = job.name();
        let mut running = match self.starter.start(job, KillMode::ControlGroup) {
            Ok(running) => running,
            Err(error) => {
                warn!(hook = name, %error, "cannot start the hook");
                return HookResult::Failed(format!(
                    "the {name} hook could not be started: {error}"
                ));
            }
        };

        let expiry = tokio::time::sleep(deadline);
        tokio::pin!(expiry);
        loop {
            if self.stop_deadline.borrow_and_update().is_some() {
                self.stop(running, Deadlines::kill_interrupted_hook_at).await;
                info!(hook = name, "hook interrupted");
                return HookResult::Interrupted;
            }

            tokio::select! {
                biased;
                code = running.exit_code() => {
                    self.leftovers.retain(|running| !running.has_exited());
                    self.leftovers.push(running);
                    if code == 0 {
                        info!(hook = name, "hook succeeded");
                        return HookResult::Succeeded;
                    }
                    let why = format!("the {name} hook exited with status {code}");
                    warn!(hook = name, why, "hook failed");
                    return HookResult::Failed(why);
                }
                () = &mut expiry => {
                    warn!(hook = name, "hook killed at its deadline");
                    running.kill().await;
                    let reason = format!("the {name} hook was killed at its deadline");
                    return HookResult::Failed(reason);
                }
                () = is_stale.notified() => {
                    let stale_deadline = tokio::time::Instant::now() + STALE_HOOK_TIMEOUT;
                    let end = expiry.deadline().min(stale_deadline);
                    expiry.as_mut().reset(end);
                }
                changed = self.stop_deadline.changed() => if changed.is_err() {
                    return HookResult::Interrupted;
                },
            }
        }
    }
}
