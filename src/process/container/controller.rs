//! Carries out the actions of a [`Lifecycle`], by running Docker's client.

use core::pin::pin;
use core::time::Duration;
use rustix::process::{Pid, Signal, WaitStatus, kill_process_group};
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use tokio::time::sleep;

use super::cgroup::Cgroup;
use super::lifecycle::{Action, Event, Lifecycle};
use super::request::{Request, StopSignal};
use super::{Container, uptime};
use crate::process::descendants::{POLL_INTERVAL, exit_code};
use crate::process::home;
use crate::process::spawn::spawn_detached;

/// Kills the container if the daemon answers again within an hour. `$0` is the filter, and `$@` the
/// client.
const DEFERRED_KILL: &str = r#"
for second in $(seq 3600); do
    ids=$("$@" ps --quiet --filter "$0") && exec "$@" kill $ids
    sleep 1
done"#;

/// Signals and stops a [`Container`].
///
/// While the command runs, a request is one more child of the command's parent. That parent must
/// [`tick`](Self::tick) in time, report the children that it reaps, and spare the
/// [helpers](Self::is_helper). Nothing but [`stop`](Self::stop) waits for Docker.
pub(crate) struct Controller {
    container: Container,
    lifecycle: Lifecycle,
    /// The client that runs the request in progress, in a process group of its own.
    helper: Option<Child>,
    cgroup: Option<Cgroup>,
    warnings: Vec<String>,
    is_finished: bool,
}

impl Controller {
    pub(crate) const fn new(container: Container) -> Self {
        Self {
            lifecycle: Lifecycle::new(container.run, container.labelled_at),
            container,
            helper: None,
            cgroup: None,
            warnings: Vec::new(),
            is_finished: false,
        }
    }

    /// Tells the container to stop, unless that has been done. Returns whether the command's processes
    /// are to get SIGTERM.
    pub(crate) fn request_stop(&mut self) -> bool {
        self.handle(Event::StopRequested);
        self.tick();
        self.lifecycle.needs_sigterm()
    }

    /// Lets the next [`Self::request_stop`] send the stop signal again.
    pub(crate) fn reset_stop(&mut self) {
        self.handle(Event::StopReset);
    }

    /// Returns the name of the signal that has told the container to stop, if any has.
    pub(crate) fn last_signal(&self) -> Option<String> {
        self.lifecycle.last_signal().map(StopSignal::to_string)
    }

    /// Returns when the next tick is due, on the boot clock.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.lifecycle.next_deadline()
    }

    pub(crate) fn tick(&mut self) {
        let is_cgroup_empty = self.cgroup.as_ref().is_some_and(Cgroup::is_empty);
        self.handle(Event::Tick { is_cgroup_empty });
    }

    /// Returns whether a process belongs to a request, rather than to the command.
    pub(crate) fn is_helper(&self, pid: Pid) -> bool {
        let Some(helper) = &self.helper else { return false };
        // A group that began outside this PID namespace has the ID 0, which rustix does not expect.
        let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid())));
        group.is_ok_and(|group| group.as_raw().cast_unsigned() == helper.id())
    }

    /// Handles the exit of any child but the command's first process.
    pub(crate) fn on_child_exit(&mut self, pid: Pid, status: WaitStatus) {
        if let Some(helper) = self.helper.take_if(|helper| Pid::from_child(helper) == pid) {
            self.on_helper_exit(helper, status.exit_status() == Some(0));
        }
    }

    /// Handles the exit of the command's first process, and returns the command's exit status.
    pub(crate) fn on_client_exit(&mut self, status: WaitStatus) -> u8 {
        let code = exit_code(status.exit_status(), status.terminating_signal());
        if status.signaled() {
            self.handle(Event::ClientExited(None));
            return code;
        }

        self.handle(Event::ClientExited(Some(code)));
        self.lifecycle.status_after_sigterm(code)
    }

    /// Stops the container if it still runs: with its stop signal, and with SIGKILL once `grace_period`
    /// completes. Docker has `timeout` to confirm the stop, but at least
    /// [`WORK_TIMEOUT`](super::WORK_TIMEOUT) after the grace period.
    ///
    /// Returns a warning for each container that was killed, or may still be running.
    #[must_use]
    pub(crate) async fn stop(
        mut self,
        grace_period: impl Future<Output = ()>,
        timeout: Duration,
    ) -> Vec<String> {
        self.handle(Event::Stop { timeout });

        let mut grace_period = pin!(grace_period);
        let mut is_killing = false;
        while !self.is_finished {
            // The watchdog blocks SIGCHLD, on which tokio's processes may depend.
            tokio::select! {
                biased;
                () = &mut grace_period, if !is_killing => {
                    is_killing = true;
                    self.handle(Event::GracePeriodEnded);
                }
                () = sleep(POLL_INTERVAL) => self.poll_helper(),
            }
            self.tick();
        }
        self.warnings
    }

    fn handle(&mut self, event: Event) {
        for action in self.lifecycle.handle(uptime(), event) {
            match action {
                Action::Start(request) => self.start(&request),
                Action::Cancel => self.cancel(),
                Action::FindCgroup { id, pid } => self.cgroup = Cgroup::find(&id, pid),
                Action::ReportKill { id, after } => {
                    self.warnings.push(kill_warning(&id, after.as_ref()));
                }
                Action::Confirm => self.is_finished = true,
                Action::GiveUp => self.give_up(),
            }
        }
    }

    fn start(&mut self, request: &Request) {
        let client = &self.container.client;
        let mut command = Command::new(&client[0]);
        command.args(&client[1..]).args(request.arguments(&self.container));
        home::adjust_environment(&mut command);
        // Keep the client away from the terminal.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);

        match command.spawn() {
            Ok(helper) => self.helper = Some(helper),
            Err(_) => self.handle(Event::Reply(None)),
        }
    }

    fn poll_helper(&mut self) {
        let Some(mut helper) = self.helper.take() else { return };
        match helper.try_wait() {
            Ok(None) => self.helper = Some(helper),
            Ok(Some(status)) => self.on_helper_exit(helper, status.success()),
            Err(_) => self.on_helper_exit(helper, false),
        }
    }

    fn on_helper_exit(&mut self, helper: Child, has_succeeded: bool) {
        let mut output = String::new();
        // A process that the helper has left behind may keep the pipe open.
        if let Some(mut pipe) = helper.stdout
            && rustix::io::ioctl_fionbio(&pipe, true).is_ok()
        {
            let _still_open = pipe.read_to_string(&mut output);
        }
        self.handle(Event::Reply(has_succeeded.then_some(output)));
    }

    fn cancel(&mut self) {
        let Some(mut helper) = self.helper.take() else { return };
        // `docker` may be a script, or run `ssh`.
        let _ = kill_process_group(Pid::from_child(&helper), Signal::KILL);
        let _ = helper.kill().and_then(|()| helper.wait());
    }

    /// Leaves a process behind that kills the container when the daemon recovers.
    fn give_up(&mut self) {
        let Container { client, filter, .. } = &self.container;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", DEFERRED_KILL, filter]).args(client);
        home::adjust_environment(&mut shell);
        // Bash would keep the watchdog's signal mask, and so hold up the stop of its unit.
        let _ = spawn_detached(&shell);

        self.warnings.push(format!(
            "Docker has not confirmed that the container has stopped, so it may still be running, and \
             is to be killed once Docker responds; check with `docker ps --filter '{filter}'`"
        ));
        self.is_finished = true;
    }
}

fn kill_warning(id: &str, after: Option<&StopSignal>) -> String {
    match after {
        None => {
            format!("killed the container {id}, which had outlived its client")
        }
        Some(signal) if signal.is_sigterm() => {
            format!("killed the container {id}, which was still running after SIGTERM")
        }
        Some(signal) => format!(
            "killed the container {id}, which was still running after {signal}, its stop signal. If \
             its program was still saving, it needs a longer grace period. If it handles only SIGTERM, add \
             `--stop-signal TERM` to `docker run`"
        ),
    }
}
