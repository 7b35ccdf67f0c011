//! The reaper: the parent process of one hook, command or health check, which kills it in time even
//! if the node cannot.
//!
//! A node that is killed or frozen cannot stop its programs, which would keep running under the
//! next leader. Each program therefore has a small parent with its own timer. The node sends it the
//! kill time over a socket (its standard input), and updates that with every lease renewal. The
//! reaper replies with the program's exit status as one byte, followed by an error message if the
//! program could not be started.
//!
//! # Invariants
//!
//! 1. At the kill time, or when the socket closes, the reaper kills all its descendants.
//! 2. It exits only when none is left, and holds the lock of [`descendants::lock_store`] until
//!    then. If the leader's command has a container, it stops that first.
//! 3. The program does not inherit the node's raised priority or its protection from the OOM
//!    killer.
//! 4. `pkill` with one of the node's names does not match the reaper: its name and arguments
//!    contain none, and the command arrives over the socket. It also ignores signals that are sent
//!    to a whole unit or terminal.

use core::time::Duration;
use ringrift_proto::time::Instant;
use rustix::process::{
    Pid, Signal, getpgid, getpriority_process, kill_process, setpriority_process,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::{CString, OsString};
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use tokio::signal::unix::{SignalKind, signal};

use super::container::command_line::AttachedRun;
use super::container::{Container, Controller, WORK_TIMEOUT, killed_client_warning};
use super::descendants::{self, CONTAINER_REAPER, REAPER, exit_code};
use super::{home, signals};
use crate::config::KillMode;
use crate::system::clock::{Clock as _, SystemClock, Timer, sleep_duration};
use crate::system::json_lines::{LineReader, to_line};
use crate::telemetry::log_queue::write_with_timeout;

/// How often to check on killed children. SIGCHLD usually arrives sooner.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(10);

const OOM_SCORE_PATH: &str = "/proc/self/oom_score_adj";

/// A program to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub command: Vec<String>,
    /// Environment variables to set in addition to the node's.
    pub environment: Vec<(String, String)>,
    /// The data directory, if this is leader work. The node's next process waits for the lock on
    /// it.
    pub store: Option<PathBuf>,
}

impl Job {
    /// The name of the leader's command.
    pub(crate) const COMMAND: &str = "exec";

    /// Returns the name of the hook, or `exec`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.variable("RINGRIFT_HOOK").unwrap_or("hook")
    }

    /// Returns whether this is the leader's command, and starts a container that the reaper stops.
    pub(crate) fn has_container(&self) -> bool {
        self.name() == Self::COMMAND && AttachedRun::parse(&self.command).is_some()
    }

    /// Returns the command line to execute, and its container.
    fn labelled_command(&self) -> (Vec<OsString>, Option<Container>) {
        let mut command = self.command.iter().map(OsString::from).collect();
        let container = match (self.variable("RINGRIFT_NODE_ID"), &self.store) {
            (Some(node), Some(store)) if self.has_container() => {
                Container::label_work(&mut command, node, store)
            }
            _ => None,
        };
        (command, container)
    }

    fn variable(&self, name: &str) -> Option<&str> {
        self.environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// A message from the node to a reaper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReaperCommand {
    /// Start this program, and kill it and its descendants at this time. Sent first, and only once.
    Start(Job, Instant),
    /// Replace the kill time.
    KillAt(Instant),
    /// Send SIGTERM to the program and its descendants, as the kill mode prescribes.
    Terminate,
}

/// Starts a job under a new reaper, which kills it at `kill_at` unless that time is updated.
/// `program` is the path of this binary.
///
/// # Errors
/// The process or its socket cannot be created.
pub fn start(program: &Path, job: &Job, kill_at: Instant) -> io::Result<(Child, UnixStream)> {
    start_with(Command::new(program), job, kill_at)
}

/// Like [`start`], but with a kill mode, which becomes the reaper's only argument.
pub(crate) fn start_in_mode(
    program: &Path,
    job: &Job,
    kill_at: Instant,
    kill_mode: KillMode,
) -> io::Result<(Child, UnixStream)> {
    let mut command = Command::new(program);
    if kill_mode != KillMode::default() {
        command.arg(kill_mode.as_str());
    }
    start_with(command, job, kill_at)
}

fn kill_mode_argument() -> Option<KillMode> {
    KillMode::from_keyword(std::env::args_os().nth(1)?.to_str()?)
}

/// Like [`start`], but takes a [`Command`] for this binary, whose stdout and stderr the job
/// inherits.
///
/// # Errors
/// See [`start`].
pub fn start_with(
    mut command: Command,
    job: &Job,
    kill_at: Instant,
) -> io::Result<(Child, UnixStream)> {
    let (mut ours, theirs) = UnixStream::pair()?;
    command.arg0(REAPER).stdin(OwnedFd::from(theirs));
    crate::system::remove_private_variables(&mut command);
    let child = descendants::spawn_reaper(&mut command)?;
    ours.write_all(&to_line(&ReaperCommand::Start(job.clone(), kill_at)))?;
    Ok((child, ours))
}

/// Runs the reaper's process.
///
/// # Errors
/// The kernel lacks a required feature or resource. No program has been started in that case.
pub fn run() -> io::Result<()> {
    // Detach from the terminal: its signals are meant for the node, and a program that prompts for
    // a password should fail immediately rather than hang.
    rustix::process::setsid()?;
    descendants::become_subreaper()?;
    rustix::thread::set_name(&CString::new(REAPER)?)?;
    // Fail early if the kernel cannot list children.
    fs::read("/proc/thread-self/children")?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let sigchld = signal(SignalKind::child())?;
        // Handle these signals to ignore them. Unlike SIG_IGN, a handler is not inherited by the
        // program.
        let ignored = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
        let _ignored = ignored.map(signal);
        signals::discard_user_signals()?;
        // The node and `lock` block signals, and the program would inherit that mask. A signal may be
        // pending already, so the handlers come first.
        nix::sys::signal::SigSet::empty().thread_set_mask()?;

        let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        stream.set_nonblocking(true)?;
        let mut reaper = Reaper {
            stream: tokio::net::UnixStream::from_std(stream)?,
            lines: LineReader::default(),
            program: None,
            kill_at: Instant::NEVER,
            kill_mode: kill_mode_argument().unwrap_or_default(),
            terminated: None,
            is_program_terminated: false,
            is_killing: false,
            container: None,
            warnings: Vec::new(),
        };
        let timer = Timer::new()?;

        let Some(job) = reaper.receive_job().await else { return Ok(()) };
        let _lock = job.store.as_deref().map(descendants::lock_store).transpose()?;
        reaper.start_program(&job).await;
        reaper.watch(sigchld, &timer).await;
        reaper.stop_container(&timer).await;

        // A health check's output is its verdict.
        if job.store.is_some() {
            print_warnings(&reaper.warnings);
        }
        Ok(())
    })
}

struct Reaper {
    stream: tokio::net::UnixStream,
    lines: LineReader<ReaperCommand>,
    /// The program's PID, until it has exited.
    program: Option<Pid>,
    kill_at: Instant,
    kill_mode: KillMode,
    /// The process groups that have been sent SIGTERM, or `None` before
    /// [`ReaperCommand::Terminate`].
    terminated: Option<BTreeSet<i32>>,
    /// Whether the program alone has been sent SIGTERM, in [`KillMode::Mixed`].
    is_program_terminated: bool,
    /// Whether the kill time has passed or the node is gone.
    is_killing: bool,
    /// The container that the program has been asked to start.
    container: Option<Controller>,
    /// Which containers have been killed, or may have outlived the program.
    warnings: Vec<String>,
}

impl Reaper {
    /// Waits for the job. Returns `None` if the node dies first.
    async fn receive_job(&mut self) -> Option<Job> {
        loop {
            self.stream.readable().await.ok()?;
            if let Some(job) = self.receive() {
                return Some(job);
            }
            if self.is_killing {
                return None;
            }
        }
    }

    /// Applies all pending commands from the node, and returns the job if it was among them.
    fn receive(&mut self) -> Option<Job> {
        let (commands, is_open) = self.lines.receive(&self.stream);
        self.is_killing |= !is_open;

        let mut received = None;
        for command in commands {
            match command {
                ReaperCommand::Start(job, at) => {
                    self.kill_at = at;
                    received = Some(job);
                }
                ReaperCommand::KillAt(at) => self.kill_at = at,
                ReaperCommand::Terminate => {
                    self.terminated.get_or_insert_default();
                }
            }
        }
        received
    }

    async fn start_program(&mut self, job: &Job) {
        let (argv, container) = job.labelled_command();
        let Some((program, arguments)) = argv.split_first() else { return };
        let mut command = Command::new(program);
        // This can block on a network file system, so it precedes the check of the kill time.
        home::enter(&mut command);
        if let Some(container) = &container {
            // The previous run's reaper may have been killed, or have given up on Docker.
            print_warnings(&container.kill(WORK_TIMEOUT).await);
            self.receive();
        }
        if self.is_killing || self.kill_at <= SystemClock.now() {
            return;
        }

        command.args(arguments).envs(job.environment.iter().map(|(key, value)| (key, value)));
        match spawn_with_default_priority(command.stdin(Stdio::null()).process_group(0)) {
            Ok(child) => {
                self.program = Some(Pid::from_child(&child));
                self.container = container.map(Controller::new);
            }
            Err(error) => {
                // The exit statuses that shells use.
                let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
                let reason = format!("cannot run {}: {error}", program.display());
                self.reply(&[&[code], reason.as_bytes()].concat());
            }
        }
    }

    /// Waits until the program and all its descendants have exited, and kills them at the kill
    /// time.
    async fn watch(&mut self, mut sigchld: tokio::signal::unix::Signal, timer: &Timer) {
        loop {
            // Read first, since a lease renewal may be pending.
            self.receive();

            let mut code = None;
            let has_children = descendants::reap(|pid, status| {
                let is_program = self.program == Some(pid);
                match &mut self.container {
                    Some(container) if is_program => code = Some(container.on_client_exit(status)),
                    Some(container) => container.on_child_exit(pid, status),
                    None if is_program => {
                        code = Some(exit_code(status.exit_status(), status.terminating_signal()));
                    }
                    None => {}
                }
            });
            if let Some(code) = code {
                self.program = None;
                self.reply(&[code]);
            }
            if !has_children {
                return;
            }

            let now = SystemClock.now();
            self.is_killing |= self.kill_at <= now;
            let next = if self.is_killing {
                self.kill();
                now + KILL_POLL_INTERVAL
            } else {
                self.terminate();
                self.kill_at.min(self.tick_container())
            };

            // An error here only delays the next check.
            tokio::select! {
                _ = sigchld.recv() => {}
                _ = self.stream.readable(), if !self.is_killing => {}
                _ = timer.sleep(sleep_duration(now, Some(next))) => {}
            }
        }
    }

    fn kill(&mut self) {
        let children = descendants::children();
        for &child in &children {
            descendants::signal(child, Signal::KILL);
        }

        if self.warnings.is_empty() && self.container.is_none() {
            // As the children exit, their own children pass to this process.
            let mut processes = descendants::with_descendants(children);
            processes.extend(descendants::with_descendants(descendants::children()));
            self.warnings.extend(killed_client_warning(&processes));
        }
    }

    /// Returns when the container needs its next tick.
    fn tick_container(&mut self) -> Instant {
        let Some(container) = &mut self.container else { return Instant::NEVER };
        container.tick();
        container.next_deadline().map_or(Instant::NEVER, |deadline| Instant::ZERO + deadline)
    }

    /// Stops the container, if it has outlived its client. It has until the kill time, as the program had.
    async fn stop_container(&mut self, timer: &Timer) {
        let Some(container) = self.container.take() else { return };
        let _ = CString::new(CONTAINER_REAPER).map(|name| rustix::thread::set_name(&name));

        let grace_period = async {
            loop {
                self.receive();
                let now = SystemClock.now();
                if self.is_killing || self.kill_at <= now {
                    return;
                }
                tokio::select! {
                    _ = self.stream.readable() => {}
                    _ = timer.sleep(sleep_duration(now, Some(self.kill_at))) => {}
                }
            }
        };
        self.warnings = container.stop(grace_period, WORK_TIMEOUT).await;
    }

    /// Sends SIGTERM to each process group that has not received it yet. Many programs abort at a
    /// second SIGTERM. In [`KillMode::Mixed`], the groups are spared until the program has exited.
    fn terminate(&mut self) {
        let Some(terminated) = &mut self.terminated else { return };
        if let Some(container) = &mut self.container
            && !container.request_stop()
        {
            return;
        }

        if self.kill_mode == KillMode::Mixed
            && let Some(program) = self.program
        {
            if !self.is_program_terminated {
                self.is_program_terminated = true;
                let _ = kill_process(program, Signal::TERM);
            }
            return;
        }

        for child in descendants::children() {
            if !self.container.as_ref().is_some_and(|container| container.is_helper(child))
                && let Ok(group) = getpgid(Some(child))
                && terminated.insert(group.as_raw_nonzero().get())
            {
                descendants::signal(child, Signal::TERM);
            }
        }
    }

    fn reply(&self, bytes: &[u8]) {
        // The node may have died.
        let _ = self.stream.try_write(bytes);
    }
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        write_with_timeout(&format!("warning: {warning}\n"));
    }
}

/// Spawns a program without the node's priority and OOM protection. If the program exhausts memory,
/// the kernel should kill it rather than another process.
fn spawn_with_default_priority(command: &mut Command) -> io::Result<Child> {
    // Failures are ignored, since the program works either way.
    let oom_score = fs::read_to_string(OOM_SCORE_PATH).unwrap_or_default();
    let is_protected = oom_score.starts_with('-');
    if is_protected {
        let _ = fs::write(OOM_SCORE_PATH, "0");
    }

    // A process inherits the priority of the thread that starts it.
    let start = || {
        if getpriority_process(None).is_ok_and(|nice| nice < 0) {
            let _ = setpriority_process(None, 0);
        }
        command.spawn()
    };
    let started = thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, start)?;
        thread.join().unwrap_or_else(|_panic| Err(ErrorKind::Other.into()))
    });

    if is_protected {
        let _ = fs::write(OOM_SCORE_PATH, oom_score.trim_end());
    }
    started
}
