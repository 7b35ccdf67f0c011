//! The watchdog: the parent process of a command that runs under `lock` or `once`.
//!
//! `lock` acquires the lock and hands it to the watchdog, which starts the command, renews the
//! lock, and releases it when no process of the command is left. Its standard input is a socket to
//! `lock`.
//!
//! # Invariants
//!
//! 1. The command stays in the session and process group of `lock`, so the terminal and job control
//!    treat it as they would under `flock(1)`. The watchdog leaves both, so it keeps running when
//!    the job is suspended or killed.
//! 2. The command is killed before the lock's deadline unless the lock is renewed.
//! 3. The lock is not released while a process of the command exists, even one that cannot be
//!    killed.
//! 4. Like a [reaper](super::reaper), the watchdog has a name and arguments that `pkill ringrift`
//!    does not match.

mod launch;
pub mod signals;
mod supervision;
pub mod tree;

use core::cell::RefCell;
use core::time::Duration;
use nix::sys::signal::{SigSet, SigmaskHow};
use ringrift_client::session::{Handover, Outcome, RELEASE_TIMEOUT, Report, Session};
use serde::{Deserialize, Serialize};
use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsFd as _, RawFd};
use std::thread::{self, JoinHandle};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use self::signals::SignalQueue;
use self::supervision::Supervision;
use super::descendants::{self, REAPER};
use crate::system::json_lines::{LineReader, to_line};
use crate::telemetry::log_queue::write_before_exit;
use ringrift_proto::time::format_duration;

/// The argument that makes a process named [`REAPER`] a watchdog.
pub const ARGUMENT: &str = "--watchdog";

/// How long to retry a release whose loss would rerun a finished job or block the lock for a long
/// time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// If the lock expires within this time anyway, its release is retried only briefly.
const EXPIRES_SOON: Duration = Duration::from_secs(20);

/// How long to wait for `lock` to forward the signals that it has received.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The command that the watchdog runs, and the lock session that protects it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Assignment {
    /// The session that holds the lock.
    pub session: Handover,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// An inherited duplicate of the standard input of `lock`.
    pub stdin: RawFd,
    /// The signals that `lock` has blocked for its own use. The command gets the mask without them.
    pub blocked: Vec<i32>,
    /// The process ID of `lock`.
    pub parent: u32,
}

/// A message from `lock` to the watchdog.
#[derive(Debug, Serialize, Deserialize)]
pub enum ToWatchdog {
    /// The first message.
    Start(Box<Assignment>),
    /// `lock` has received a signal that asks it to terminate. [`ToWatchdog::Signal`] follows.
    Terminating,
    /// `lock` has received a signal.
    Signal {
        /// The signal's number.
        number: i32,
        /// Whether the signal was sent to the whole process group or service, not only to `lock`.
        broadcast: bool,
    },
    /// The reply to [`FromWatchdog::Flush`].
    Flushed,
}

/// A message from the watchdog to `lock`.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromWatchdog {
    /// Asks for [`ToWatchdog::Terminating`] now, if such a signal is pending.
    Flush,
    /// The command has exited. The watchdog exits once it has released the lock.
    Ended(Ending),
}

/// How a command ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// It exited on its own with this status while the lock was held.
    Exited(u8),
    /// It exited with this status after `lock` had received a termination signal.
    Signalled(u8),
    /// It was stopped, and exited with this status, because the lock is moving to another machine.
    Moved(u8),
    /// It exited on the SIGTERM that warns of an expiring lock, and the lock was still held then.
    Stopped {
        status: u8,
        /// Why the lock had not been renewed.
        reason: String,
    },
    /// It was stopped because the lock could not be kept.
    Lost {
        /// Its exit status, unless it is still running.
        status: Option<u8>,
        reason: String,
    },
    /// It was never executed.
    NotStarted {
        /// The status to exit with.
        status: u8,
        reason: String,
    },
}

impl Ending {
    /// Returns the outcome to record if the command is a job.
    #[must_use]
    pub const fn report(&self) -> Report {
        let (outcome, exit_status) = match *self {
            Self::Exited(status) => (Outcome::Finished, Some(status)),
            Self::Signalled(status) | Self::Moved(status) | Self::Stopped { status, .. } => {
                (Outcome::Interrupted, Some(status))
            }
            Self::Lost { status, .. } => (Outcome::Interrupted, status),
            Self::NotStarted { status, .. } => (Outcome::NotStarted, Some(status)),
        };
        Report { outcome, exit_status }
    }
}

/// Runs the watchdog process.
///
/// # Errors
/// The kernel lacks a required feature or resource. No command has been started in that case.
pub fn run() -> io::Result<()> {
    let inherited_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    descendants::become_subreaper()?;
    rustix::thread::set_name(&CString::new(REAPER)?)?;
    // Without this file, descendants cannot be found.
    std::fs::read("/proc/thread-self/children")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(watch(inherited_mask));
    runtime.shutdown_background();
    result
}

async fn watch(inherited_mask: SigSet) -> io::Result<()> {
    let mut inbox = Inbox::open()?;
    let Some(assignment) = inbox.assignment().await else { return Ok(()) };
    let mut session = Session::resume(assignment.session.clone());
    let config = session.config().clone();
    let warnings = Warnings::default();

    let (ending, has_survivors) =
        match launch(&mut session, &assignment, inherited_mask, &mut inbox) {
            Ok(mut supervision) => {
                let (publish, mut statuses) = mpsc::unbounded_channel();
                let renewals = async {
                    session.keep_alive(|status| drop(publish.send(status))).await;
                    core::future::pending().await
                };
                tokio::select! {
                    never = renewals => never,
                    result = supervision.run(&mut inbox, &mut statuses, &warnings) => result,
                }
            }
            Err(ending) => (ending, false),
        };
    let report = ending.report();
    inbox.send(&FromWatchdog::Ended(ending));
    if has_survivors {
        return Ok(());
    }
    let has_finished = config.job.is_some() && report.outcome == Outcome::Finished;
    let deadline = session.held().map_or(Duration::ZERO, |grant| grant.deadline);
    let remaining = || deadline.saturating_sub(supervision::now());
    if !has_finished && remaining() <= EXPIRES_SOON {
        let _ = timeout(RELEASE_TIMEOUT, session.release(Some(report))).await;
        return Ok(());
    }
    let shutdown = async {
        while !inbox.is_terminating {
            inbox.wait().await;
            inbox.receive();
        }
        sleep(RELEASE_TIMEOUT).await;
    };
    let is_recorded = tokio::select! {
        result = timeout(REPORT_TIMEOUT, session.release(Some(report))) => result.unwrap_or(false),
        () = shutdown => false,
    };
    let name = &config.name;
    if !is_recorded && has_finished {
        warnings.print(format!(
            "job {name} finished, but the leader has not confirmed the report; another machine may run it again"
        ));
    } else if !is_recorded && !remaining().is_zero() {
        warnings.print(format!(
            "the leader has not confirmed the release of {name}; the lock may remain held for another {}",
            format_duration(remaining())
        ));
    }
    Ok(())
}

/// Starts the command, unless the lock is about to expire or `lock` is terminating.
fn launch(
    session: &mut Session,
    assignment: &Assignment,
    inherited_mask: SigSet,
    inbox: &mut Inbox,
) -> Result<Supervision, Ending> {
    let not_started = |status, reason: &str| Ending::NotStarted {
        status,
        reason: format!("{reason}; the command was not run"),
    };
    let config = session.config().clone();
    let grant = session.held().filter(|grant| supervision::now() < grant.stop_at()).cloned();
    let grant = grant.ok_or_else(|| not_started(75, "the lock expired immediately"))?;
    let timer = crate::system::clock::Timer::new();
    let timer = timer.map_err(|error| not_started(69, &error.to_string()))?;
    // A signal that was sent to the process group before the command joined it would otherwise be
    // lost.
    if let Some(signal) = inbox.signals.drain().into_iter().find(|info| info.is_termination()) {
        let status = descendants::exit_code(None, Some(signal.signal as i32));
        return Err(not_started(status, &format!("received {}", signal.signal)));
    }
    if !inbox.is_open {
        return Err(not_started(75, "`lock` was killed"));
    }
    let group = nix::unistd::getpgrp();
    let command = launch::spawn(assignment, inherited_mask, &config.name, grant.token)?;
    // A new session, not just a new group: a parent in the same session would keep the job's
    // process group from ever being orphaned. This cannot fail, because the watchdog is not a group
    // leader.
    let _ = rustix::process::setsid();
    Ok(Supervision::new(config, grant, timer, command, group, assignment.parent))
}

/// The watchdog's inputs from `lock` and from the kernel.
struct Inbox {
    stream: UnixStream,
    lines: LineReader<ToWatchdog>,
    signals: SignalQueue,
    /// Signals from `lock` that have yet to be forwarded, and whether each was broadcast.
    relayed: Vec<(i32, bool)>,
    /// `lock` or the watchdog has received a termination signal.
    is_terminating: bool,
    is_flushed: bool,
    is_open: bool,
}

impl Inbox {
    fn open() -> io::Result<Self> {
        let stream =
            std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: UnixStream::from_std(stream)?,
            lines: LineReader::default(),
            signals: SignalQueue::new(&signals::TERMINATION)?,
            relayed: Vec::new(),
            is_terminating: false,
            is_flushed: false,
            is_open: true,
        })
    }

    /// Waits for the first message. Returns `None` if `lock` dies first.
    async fn assignment(&mut self) -> Option<Box<Assignment>> {
        while self.is_open {
            self.stream.readable().await.ok()?;
            if let Some(assignment) = self.read_messages() {
                return Some(assignment);
            }
        }
        None
    }

    /// Waits until there may be something to [`receive`](Self::receive), including the exit of a
    /// child.
    async fn wait(&self) {
        tokio::select! {
            _ = self.stream.readable(), if self.is_open => {}
            () = self.signals.wait() => {}
        }
    }

    fn receive(&mut self) {
        self.read_messages();
        self.is_terminating |= self.signals.drain().iter().any(|info| info.is_termination());
    }

    fn read_messages(&mut self) -> Option<Box<Assignment>> {
        let (messages, is_open) = self.lines.receive(&self.stream);
        self.is_open &= is_open;
        let mut assignment = None;
        for message in messages {
            match message {
                ToWatchdog::Start(start) => assignment = Some(start),
                ToWatchdog::Terminating => self.is_terminating = true,
                ToWatchdog::Signal { number, broadcast } => self.relayed.push((number, broadcast)),
                ToWatchdog::Flushed => self.is_flushed = true,
            }
        }
        assignment
    }

    /// Waits until `is_terminating` reflects every signal that `lock` has received so far.
    async fn flush(&mut self) {
        self.send(&FromWatchdog::Flush);
        let reply = async {
            self.receive();
            while self.is_open && !self.is_flushed && !self.is_terminating {
                self.wait().await;
                self.receive();
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, reply).await;
    }

    fn send(&self, message: &FromWatchdog) {
        // The few short messages fit in the socket's buffer, and `lock` may be dead.
        let _ = rustix::io::write(&self.stream, &to_line(message));
    }
}

/// Prints on standard error from other threads, so that a full pipe or a paused terminal never
/// delays a deadline.
#[derive(Default)]
struct Warnings(RefCell<Vec<JoinHandle<()>>>);

impl Warnings {
    fn print(&self, text: String) {
        let print = move || {
            write_before_exit(&format!("warning: {}\n", text.replace(char::is_control, " ")));
        };
        self.0.borrow_mut().extend(thread::Builder::new().spawn(print));
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}
