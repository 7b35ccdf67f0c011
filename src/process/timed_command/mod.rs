//! Runs a short command under a [reaper](super::reaper), with a time limit.

mod sandbox;

use core::cell::Cell;
use core::fmt;
use core::time::Duration;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::process::ChildStderr;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tracing::warn;

use self::sandbox::Sandbox;
use super::SELF_EXE;
use super::reaper::{self, Job};
use crate::system::lock_unit::missing_home;
use crate::telemetry::log_targets;
use crate::telemetry::work::describe_exit;

/// The number of trailing bytes of a command's stderr that are kept.
const MAX_STDERR: usize = 1_000;

/// How many finished runs may have descendants that keep their stderr open. Each costs this process
/// a file descriptor.
const MAX_LINGERING_RUNS: usize = 16;

/// How long to wait for a killed command to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why one run of a check or a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunError {
    /// A description that contains nothing from the command's arguments or output.
    pub reason: String,
    /// The last line of the command's stderr, which may contain secrets.
    pub output: Option<String>,
}

impl From<String> for RunError {
    fn from(reason: String) -> Self {
        Self { reason, output: None }
    }
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        if let Some(output) = &self.output {
            write!(f, ": {output}")?;
        }
        Ok(())
    }
}

/// A command that may be run repeatedly, but only one run at a time.
pub struct TimedCommand {
    job: Job,
    /// The command's name in errors. Those are shown in `/status`, and arguments may be secret.
    program: String,
    time_limit: Duration,
    /// Whether processes that the command leaves behind keep running.
    keeps_descendants: bool,
    /// A finished run holds a permit until its descendants have closed its stderr.
    lingering_runs: Arc<Semaphore>,
    has_warned_of_limit: Cell<bool>,
    /// The thread that waits for a killed run that is still running, for example because it is
    /// blocked on a dead disk. No new run starts until it has finished.
    stuck_run: Cell<Option<JoinHandle<()>>>,
}

impl TimedCommand {
    pub fn for_node(me: NodeId, command: Vec<String>, time_limit: Duration) -> Self {
        let program = command.first().cloned().unwrap_or_default();
        let environment = vec![("RINGRIFT_NODE_ID".to_owned(), me.to_string())];
        let job = Job { command, environment, store: None };
        Self::new(job, program, time_limit, true)
    }

    /// Creates a command from shell code. Its descendants are always killed if it times out.
    pub fn shell(
        code: &str,
        variables: &[(&str, &str)],
        time_limit: Duration,
        keeps_descendants: bool,
    ) -> Self {
        // The first word may also be an assignment, such as PGPASSWORD=secret.
        let program = match code.split_whitespace().next() {
            Some(word) if is_path(word) => word.to_owned(),
            _ => "sh".to_owned(),
        };

        let command = ["/bin/sh", "-c", code].map(str::to_owned).to_vec();
        let mut environment: Vec<_> =
            variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        environment.extend(missing_home());
        let job = Job { command, environment, store: None };
        Self::new(job, program, time_limit, keeps_descendants)
    }

    fn new(job: Job, program: String, time_limit: Duration, keeps_descendants: bool) -> Self {
        Self {
            job,
            program,
            time_limit,
            keeps_descendants,
            lingering_runs: Arc::new(Semaphore::new(MAX_LINGERING_RUNS)),
            has_warned_of_limit: Cell::default(),
            stuck_run: Cell::default(),
        }
    }

    /// Runs the command. Dropping the future kills it and its descendants.
    pub async fn run(&self) -> Result<(), RunError> {
        self.run_until(core::future::pending()).await
    }

    /// Like [`Self::run`], but kills the command and waits for its exit once `cancel` completes.
    pub async fn run_until(&self, cancel: impl Future<Output = ()>) -> Result<(), RunError> {
        let program = &self.program;
        if let Some(stuck_run) = self.stuck_run.take()
            && !wait_briefly(|| stuck_run.is_finished()).await
        {
            self.stuck_run.set(Some(stuck_run));
            return Err(self.timeout_reason().into());
        }

        let (reaper, mut stderr_tail, mut stream) =
            self.start().map_err(|error| format!("cannot run `{program}`: {error}"))?;

        let reply = tokio::select! {
            biased;
            () = cancel => Err(format!("`{program}` was cancelled")),
            reply = timeout(self.time_limit, stderr_tail.read_until_exit(&mut stream)) => {
                reply.map_err(|_| self.timeout_reason())
            }
        };
        let reply = match reply {
            Ok(reply) => reply,
            Err(reason) => {
                // Closing the stream makes the reaper kill the command and its descendants.
                drop(stream);
                self.wait_for_exit(reaper).await;
                return Err(reason.into());
            }
        };

        let permit = self.acquire_permit_to_linger();
        if permit.is_some() {
            reaper.kill();
        } else {
            drop(stream);
            self.wait_for_exit(reaper).await;
        }

        let output = stderr_tail.last_line();
        if stderr_tail.stderr.is_some() {
            // A service that the command has started would die of SIGPIPE if the pipe were closed.
            tokio::spawn(async move {
                while stderr_tail.read().await {}
                drop(permit);
            });
        }

        self.interpret_reply(&reply, output)
    }

    /// Starts a run. Returns its reaper, its stderr and the socket to the reaper.
    fn start(&self) -> io::Result<(ReaperProcess, StderrTail, UnixStream)> {
        let mut command = Command::new(SELF_EXE);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let (mut child, stream) = reaper::start_with(command, &self.job, Instant::NEVER)?;
        let stderr = child.stderr.take();
        let reaper = ReaperProcess(Some(child));

        let stderr = stderr.map(ChildStderr::from_std).transpose()?;
        let stderr_tail = StderrTail { stderr, bytes: Vec::with_capacity(8 * MAX_STDERR) };
        stream.set_nonblocking(true)?;
        Ok((reaper, stderr_tail, UnixStream::from_std(stream)?))
    }

    /// Turns the reaper's reply into the result of a run, whose last line of stderr is `output`.
    fn interpret_reply(&self, reply: &[u8], output: Option<String>) -> Result<(), RunError> {
        let program = &self.program;
        let mut reason = match reply {
            [0] => return Ok(()),
            [code] => format!("`{program}` failed with {}", describe_exit(*code)),
            [_, reason @ ..] => String::from_utf8_lossy(reason).into_owned(),
            [] => return Err(format!("`{program}` was killed").into()),
        };
        if let Some(cause) = Sandbox::detect().explain(&self.job.command) {
            reason = format!("{reason} ({cause})");
        }
        Err(RunError { reason, output })
    }

    fn timeout_reason(&self) -> String {
        format!("`{}` timed out after {} s", self.program, self.time_limit.as_secs_f32())
    }

    /// Returns a permit for a run's descendants to keep running, or `None` if they must be killed.
    fn acquire_permit_to_linger(&self) -> Option<OwnedSemaphorePermit> {
        if !self.keeps_descendants {
            return None;
        }

        let permit = Arc::clone(&self.lingering_runs).try_acquire_owned().ok();
        if permit.is_none() && !self.has_warned_of_limit.replace(true) {
            warn!(target: log_targets::TIMED_COMMAND,
                program = self.program,
                runs = MAX_LINGERING_RUNS,
                "the health check keeps leaving processes behind; killing those of further runs"
            );
        }
        permit
    }

    /// Waits briefly for a killed run to exit, and records it as stuck otherwise.
    async fn wait_for_exit(&self, mut reaper: ReaperProcess) {
        if !wait_briefly(|| reaper.has_exited()).await {
            self.stuck_run.set(reaper.reap_in_background());
        }
    }
}

/// Returns whether a killed run exits within [`KILL_TIMEOUT`].
async fn wait_briefly(mut has_exited: impl FnMut() -> bool) -> bool {
    for _ in 0..KILL_TIMEOUT.as_millis() / KILL_POLL_INTERVAL.as_millis() {
        if has_exited() {
            return true;
        }
        sleep(KILL_POLL_INTERVAL).await;
    }
    false
}

/// The reaper of one run. It leaves no zombie, even if the run is abandoned before it has exited.
struct ReaperProcess(Option<Child>);

impl ReaperProcess {
    fn has_exited(&mut self) -> bool {
        self.0.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// Kills only the reaper, so that the command's descendants keep running.
    fn kill(mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    fn reap_in_background(&mut self) -> Option<JoinHandle<()>> {
        let mut child = self.0.take()?;
        thread::Builder::new().name("killed-run".into()).spawn(move || drop(child.wait())).ok()
    }
}

impl Drop for ReaperProcess {
    fn drop(&mut self) {
        if !self.has_exited() {
            self.reap_in_background();
        }
    }
}

fn is_path(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
}

/// Keeps the tail of a program's stderr. The pipe is always drained, so that the program never
/// blocks on it.
struct StderrTail {
    stderr: Option<ChildStderr>,
    bytes: Vec<u8>,
}

impl StderrTail {
    /// Reads stderr until the reaper reports the program's exit, and returns that report. It does
    /// not wait for EOF, because the program's children may keep the pipe open.
    async fn read_until_exit(&mut self, stream: &mut UnixStream) -> Vec<u8> {
        let mut reply = Vec::new();
        loop {
            tokio::select! {
                biased;
                more = self.read() => if !more {
                    self.stderr = None;
                },
                _ = stream.read_buf(&mut reply) => {
                    // The last output may still be in the pipe.
                    if self.stderr.is_some() {
                        let rest = async { while self.read().await {} };
                        let _ = timeout(Duration::from_millis(10), rest).await;
                    }
                    return reply;
                }
            }
        }
    }

    /// Reads one chunk. Returns whether the pipe is still open.
    async fn read(&mut self) -> bool {
        let Some(stderr) = &mut self.stderr else { return core::future::pending().await };
        let length = stderr.read_buf(&mut self.bytes).await;
        let surplus = self.bytes.len().saturating_sub(MAX_STDERR);
        self.bytes.drain(..surplus);
        matches!(length, Ok(1..))
    }

    /// Returns the last non-blank line.
    fn last_line(&self) -> Option<String> {
        let text = String::from_utf8_lossy(&self.bytes);
        Some(text.lines().rfind(|line| !line.trim().is_empty())?.trim().to_owned())
    }
}
