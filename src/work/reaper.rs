//! The reaper: the parent process of one hook, command or health check, which kills it in time even if the
//! node cannot.
//!
//! A node that is killed or frozen ends no programs, and they would run on under the next leader.
//! So every program has a small parent with a clock of its own. Over a socket (its standard input)
//! the node tells it how long the lease runs, again with every renewal. The reaper answers with the
//! exit code of the program, one byte, and with the error if it could not be started.
//!
//! 1. When the time is up, or the socket is closed, it kills all its descendants.
//! 2. It ends only when none is left. Until then it holds the lock of [`descendants::lock_store`].
//! 3. What it starts is an ordinary program to the kernel, whatever the node has of it: priority, and protection from
//!    being killed for lack of memory.
//! 4. `pkill` with a name of the node does not find it: neither its name nor its arguments contain
//!    one, and the command comes over the socket. It ignores signals that are sent to a whole unit
//!    or terminal.

use core::time::Duration;
use rustix::process::{Pid, Signal, getpgid, getpriority_process, setpriority_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use tokio::signal::unix::{SignalKind, signal};

use super::descendants::{self, REAPER, exit_code};
use crate::system::clock::{Clock as _, SystemClock, Timer, sleep_for};
use crate::system::json_lines::{LineReader, to_line};
use ringrift_proto::time::Instant;

/// The time between two looks at killed children. Mostly a signal announces their end before.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// How willingly the kernel kills this process for lack of memory.
const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// A program to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub command: Vec<String>,
    /// Variables that its environment has besides those of the node.
    pub environment: Vec<(String, String)>,
    /// The directory of the node's vote store, where this is work of a leader: the next process of the node waits for its
    /// end.
    pub store: Option<PathBuf>,
}

impl Job {
    /// The name of the hook, or `exec`.
    #[must_use]
    pub fn name(&self) -> &str {
        let named = self.environment.iter().find(|(key, _)| key == "RINGRIFT_HOOK");
        named.map_or("hook", |(_, name)| name.as_str())
    }
}

/// What the node sends a reaper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReaperCommand {
    /// Start this program, and kill all of it at this time. The first command, and sent once.
    Start(Job, Instant),
    /// Kill everything at this time instead.
    KillAt(Instant),
    /// Ask everything to end (SIGTERM).
    Terminate,
}

/// Starts a job below a reaper, which kills all of it at `kill_at` unless it is told another time.
/// `program` is this one.
///
/// # Errors
/// The system gives no process or no socket.
pub fn start(program: &Path, job: &Job, kill_at: Instant) -> io::Result<(Child, UnixStream)> {
    start_as(Command::new(program), job, kill_at)
}

/// The same for a command that names this program and has its outputs, which are those of the job.
///
/// # Errors
/// Those of [`start`].
pub fn start_as(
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
/// The kernel lacks what it needs; no program was started then.
pub fn run() -> io::Result<()> {
    // Out of reach of the terminal: its signals are for the node, and a program that asks it for a
    // password shall fail at once and not stop for ever.
    rustix::process::setsid()?;
    descendants::become_subreaper()?;
    #[cfg(target_os = "linux")]
    {
        rustix::thread::set_name(&std::ffi::CString::new(REAPER)?)?;
        // Without this file it could not find its children.
        fs::read("/proc/thread-self/children")?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let ended = signal(SignalKind::child())?;
        // These are ignored. The program gets their default action back.
        let ignored = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
        let _ignored = ignored.map(signal);
        let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        stream.set_nonblocking(true)?;
        let mut reaper = Reaper {
            stream: tokio::net::UnixStream::from_std(stream)?,
            lines: LineReader::default(),
            program: None,
            kill_at: Instant::NEVER,
            terminated: None,
            is_killing: false,
        };
        let timer = Timer::new()?;
        let Some(job) = reaper.receive_job().await else { return Ok(()) };
        let _lock = job.store.as_deref().map(descendants::lock_store).transpose()?;
        reaper.start_program(&job);
        reaper.watch(ended, &timer).await;
        Ok(())
    })
}

struct Reaper {
    stream: tokio::net::UnixStream,
    lines: LineReader<ReaperCommand>,
    /// The program, until it has ended.
    program: Option<Pid>,
    kill_at: Instant,
    /// The process groups that were asked to end; `None` before [`ReaperCommand::Terminate`].
    terminated: Option<BTreeSet<i32>>,
    /// The time is up, or the node is gone.
    is_killing: bool,
}

impl Reaper {
    /// Waits for the job; `None` if the node dies before.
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

    /// Reads what the node has sent; returns the job if it has come. An order may have come with it.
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

    fn start_program(&mut self, job: &Job) {
        let Some((program, arguments)) = job.command.split_first() else { return };
        if self.is_killing || self.kill_at <= SystemClock.now() {
            return;
        }
        let mut command = Command::new(program);
        command.args(arguments).envs(job.environment.iter().map(|(key, value)| (key, value)));
        match spawn_as_usual(command.stdin(Stdio::null()).process_group(0)) {
            Ok(child) => self.program = Some(Pid::from_child(&child)),
            Err(error) => {
                // The exit codes that shells use.
                let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
                let why = format!("cannot run {program}: {error}");
                self.answer(&[&[code], why.as_bytes()].concat());
            }
        }
    }

    /// Waits until the program and all its descendants have ended, and kills them when their time
    /// is up.
    async fn watch(&mut self, mut ended: tokio::signal::unix::Signal, timer: &Timer) {
        loop {
            // First, since a renewal of the lease may wait to be read.
            self.receive();
            let mut code = None;
            let are_left = descendants::reap(|pid, status| {
                if self.program == Some(pid) {
                    code = Some(exit_code(status.exit_status(), status.terminating_signal()));
                }
            });
            if let Some(code) = code {
                self.program = None;
                self.answer(&[code]);
            }
            if !are_left {
                return;
            }
            let now = SystemClock.now();
            self.is_killing |= self.kill_at <= now;
            let next = if self.is_killing {
                self.children().for_each(|child| descendants::signal(child, Signal::KILL));
                now + LOOK_EVERY
            } else {
                self.terminate_new();
                self.kill_at
            };
            // An error here only delays the next look.
            tokio::select! {
                _ = ended.recv() => {}
                _ = self.stream.readable(), if !self.is_killing => {}
                _ = timer.sleep(sleep_for(now, Some(next))) => {}
            }
        }
    }

    /// The children of this process. The program is one of them, also where the system does not
    /// list them.
    fn children(&self) -> impl Iterator<Item = Pid> + use<> {
        descendants::children().into_iter().chain(self.program)
    }

    /// Asks the process groups to end that were not asked yet. Not twice: many programs drop
    /// everything at the second SIGTERM.
    fn terminate_new(&mut self) {
        let Some(mut terminated) = self.terminated.take() else { return };
        for child in self.children() {
            if getpgid(Some(child)).is_ok_and(|it| terminated.insert(it.as_raw_nonzero().get())) {
                descendants::signal(child, Signal::TERM);
            }
        }
        self.terminated = Some(terminated);
    }

    fn answer(&self, bytes: &[u8]) {
        // The node may have died.
        let _ = self.stream.try_write(bytes);
    }
}

/// Starts a program that has nothing of what keeps the node alive. If it eats all memory, the kernel has to find it and no
/// other.
fn spawn_as_usual(command: &mut Command) -> io::Result<Child> {
    // What cannot be changed stays: the program works all the same.
    let own = fs::read_to_string(OOM_SCORE).unwrap_or_default();
    let is_protected = own.starts_with('-');
    if is_protected {
        let _ = fs::write(OOM_SCORE, "0");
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
        let _ = fs::write(OOM_SCORE, own.trim_end());
    }
    started
}
