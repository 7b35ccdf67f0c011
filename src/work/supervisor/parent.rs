//! The supervisor process: starts the node, waits for it to exit, and cleans up.

use core::time::Duration;
use ringrift_proto::time::Instant;
use rustix::process::{Pid, Signal, WaitStatus, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{debug, error, info, warn};

use super::message::{ReportedState, SupervisorMessage};
use super::release::send_crash_release;
use crate::process::SELF_EXE;
use crate::process::descendants::{self, POLL_INTERVAL, exit_code};
use crate::process::reaper::{self, Job};
use crate::process::virtual_ip::wait_removed;
use crate::system::clock::{Clock as _, SystemClock, Timer, sleep_duration};
use crate::system::json_lines::LineReader;

/// The time that the node gets after a suspend to notice it and stop its work itself.
const GRACE_AFTER_SUSPEND: Duration = Duration::from_millis(100);

/// A wakeup that is later than this is attributed to a suspend.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(50);

/// How long to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long before the lease expires the `on_lose` hook is killed.
const HOOK_KILL_MARGIN: Duration = Duration::from_millis(3);

/// Starts the node as a child process, waits for it to exit, and cleans up. Returns its exit
/// status.
///
/// # Errors
/// A process, socket or timer cannot be created. No node is running in that case.
pub fn supervise(program: PathBuf, arguments: Vec<OsString>) -> io::Result<u8> {
    let has_inherited_children = !descendants::children().is_empty();
    descendants::become_subreaper()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // Listen before spawning, so that the child's exit cannot be missed.
        let mut signals = Signals::listen()?;
        let timer = Timer::new()?;
        let (pid, stream) = start(program, arguments)?;
        let stream = tokio::net::UnixStream::from_std(stream)?;
        debug!(pid = pid.as_raw_nonzero().get(), "node started");

        let mut child = Child {
            pid,
            stream,
            lines: LineReader::default(),
            state: ReportedState::default(),
            has_inherited_children,
            had_suspend_grace: false,
            on_terminal: tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp()),
        };
        let status = child.wait(&mut signals, &timer).await?;
        child.clean_up(status).await;
        Ok(exit_code(status.exit_status(), status.terminating_signal()))
    })
}

/// Starts the node with one end of a socket as standard input. Returns the other end.
fn start(program: PathBuf, arguments: Vec<OsString>) -> io::Result<(Pid, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(OwnedFd::from(theirs));
    if std::env::var("WATCHDOG_PID").is_ok_and(|pid| pid == std::process::id().to_string()) {
        // The variable names this process, but the node feeds the watchdog.
        command.env_remove("WATCHDOG_PID");
    }
    Ok((Pid::from_child(&command.spawn()?), ours))
}

struct Signals {
    child: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hang_up: tokio::signal::unix::Signal,
    abort: tokio::signal::unix::Signal,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            child: signal(SignalKind::child())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
            abort: signal(SignalKind::from_raw(Signal::ABORT.as_raw()))?,
        })
    }
}

/// The node process and the state that it has reported.
struct Child {
    /// The PID cannot be reused until [`Child::wait`] has reaped it, so it is safe to signal.
    pid: Pid,
    stream: tokio::net::UnixStream,
    lines: LineReader<SupervisorMessage>,
    state: ReportedState,
    /// Whether the supervisor has replaced a shell that had started other programs.
    has_inherited_children: bool,
    /// Whether the node has been given [`GRACE_AFTER_SUSPEND`] since its last message.
    had_suspend_grace: bool,
    /// Whether the supervisor was started in the foreground of a terminal.
    on_terminal: bool,
}

impl Child {
    /// Waits for the node to exit, forwarding signals and enforcing its work deadline.
    async fn wait(&mut self, signals: &mut Signals, timer: &Timer) -> io::Result<WaitStatus> {
        let mut is_open = true;
        loop {
            let mut exited = None;
            descendants::reap(|pid, status| {
                if pid == self.pid {
                    exited = Some(status);
                }
            });
            if let Some(status) = exited {
                self.read_messages();
                return Ok(status);
            }

            let now = SystemClock.now();
            self.enforce_deadline(now);
            let sleep = sleep_duration(now, self.state.working.map(|working| working.act_at));
            tokio::select! {
                biased;
                _ = signals.child.recv() => {}
                // The node may also have received the signal from a terminal. A duplicate is
                // harmless.
                _ = signals.terminate.recv() => self.signal(Signal::TERM),
                _ = signals.interrupt.recv() => self.signal(Signal::INT),
                // Stop if the terminal was closed, since a command that writes to it would fail.
                _ = signals.hang_up.recv() => {
                    self.signal(if self.has_lost_terminal() { Signal::TERM } else { Signal::HUP });
                }
                _ = signals.abort.recv() => {
                    error!("service manager watchdog expired; killing the node");
                    self.signal(Signal::KILL);
                }
                ready = self.stream.readable(), if is_open => {
                    is_open = ready.is_ok() && self.read_messages();
                }
                done = timer.sleep(sleep) => done?,
            }
        }
    }

    /// Returns whether this process was started on a terminal that has since been closed.
    fn has_lost_terminal(&self) -> bool {
        self.on_terminal && !io::stdin().is_terminal()
    }

    /// Applies the node's pending messages. Returns whether the socket is still open.
    fn read_messages(&mut self) -> bool {
        let (messages, is_open) = self.lines.receive(&self.stream);
        self.had_suspend_grace &= messages.is_empty();
        for message in messages {
            self.state.update(message);
        }
        is_open
    }

    /// Kills the node if it has not stopped its work in time, so that the work cannot outlive the
    /// lease.
    fn enforce_deadline(&mut self, now: Instant) {
        let Some(working) = &mut self.state.working else { return };
        if now < working.act_at {
            return;
        }
        if now.since(working.act_at) > SUSPEND_THRESHOLD && !self.had_suspend_grace {
            self.had_suspend_grace = true;
            working.act_at = now + GRACE_AFTER_SUSPEND;
            return;
        }

        working.act_at = Instant::NEVER;
        error!("node did not stop its leader work in time; killing it");
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process(self.pid, signal);
    }

    /// Cleans up after the node: kills its work, runs `on_lose`, and releases the voters.
    async fn clean_up(&mut self, status: WaitStatus) {
        match status.terminating_signal() {
            // The node has logged the reason itself.
            None => debug!(code = status.exit_status(), "node exited"),
            Some(signal) => warn!(signal, "node killed"),
        }

        // An orphan of an inherited child cannot be told from one of the node. Only leader work must
        // be gone before the voters are released, so nothing else justifies killing both.
        let must_kill = self.state.has_work || !self.has_inherited_children;
        let warn_of_survivors = || {
            warn!(
                "cannot kill the node's child processes; voters must wait for the lease to expire"
            );
        };
        if must_kill && !descendants::kill_programs(KILL_TIMEOUT).await {
            return warn_of_survivors();
        }

        if let Some(job) = self.state.lose_hook.take()
            && let Some(working) = self.state.working
            && !run_hook_until(&job, working.end_at).await
        {
            warn!("cannot kill the hook; voters must wait for the lease to expire");
            return;
        }
        // Docker must not delay the hook, but a container must be gone before the release.
        if must_kill && !descendants::kill_all(KILL_TIMEOUT).await {
            return warn_of_survivors();
        }
        if let Some(working) = self.state.working {
            wait_removed(working.address, working.end_at).await;
        }

        let voters = send_crash_release(&self.state).await;
        if voters > 0 {
            info!(voters, "voters released from their promises to the dead node");
        }
    }
}

/// Runs a hook under a reaper that kills it before `end_at`. Returns whether all its processes have
/// exited.
async fn run_hook_until(hook: &Job, end_at: Instant) -> bool {
    let kill_at = end_at - HOOK_KILL_MARGIN;
    let name = hook.name();
    if SystemClock.now() >= kill_at {
        warn!(hook = name, "no time left to run the hook");
        return true;
    }

    // The reaper kills the hook when this stream is closed.
    let stream = match reaper::start(Path::new(SELF_EXE), hook, kill_at) {
        Ok((_, stream)) => stream,
        Err(error) => {
            warn!(hook = name, %error, "cannot start the hook");
            return true;
        }
    };

    while descendants::has_programs() && SystemClock.now() < end_at {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(stream);

    if SystemClock.now() >= kill_at {
        warn!(hook = name, "hook killed at its deadline");
    }
    descendants::kill_programs(KILL_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_follows_shell_convention() {
        assert_eq!(exit_code(Some(69), None), 69);
        assert_eq!(exit_code(None, Some(9)), 137);
        assert_eq!(exit_code(None, Some(15)), 143);
    }
}
