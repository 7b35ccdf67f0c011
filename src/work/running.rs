//! The node's handle to a program that runs under a [reaper].

use core::cell::OnceCell;
use core::time::Duration;
use ringrift_proto::time::Instant;
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::path::PathBuf;
use std::process::Child;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tracing::warn;

use crate::config::KillMode;
use crate::process::descendants;
use crate::process::reaper::{self, Job, ReaperCommand};
use crate::system::clock::{Clock as _, SystemClock};
use crate::system::json_lines::to_line;

/// The exit status reported for a program whose reaper was killed: 128 plus SIGKILL.
const KILLED_STATUS: u8 = 137;

/// How long to wait for killed programs to exit once their lease has expired.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts programs under reapers that share one kill time.
#[derive(Clone, Debug)]
pub struct Starter {
    /// The path of this binary.
    pub program: PathBuf,
    /// When the reapers kill their programs. It advances with each lease renewal.
    pub kill_at: watch::Receiver<Instant>,
}

/// A running program and its descendants, which are killed when this value is dropped.
#[derive(Debug)]
pub struct RunningProgram {
    /// See [`Job::name`].
    name: String,
    /// Whether the reaper goes on to stop a container once the program is gone.
    has_container: bool,
    /// Sending requests SIGTERM, and dropping the sender requests SIGKILL.
    terminate: Option<mpsc::Sender<()>>,
    /// When SIGTERM was first requested.
    terminated_at: OnceCell<Instant>,
    code: watch::Receiver<Option<u8>>,
    reaper: JoinHandle<()>,
    kill_at: watch::Receiver<Instant>,
}

impl Starter {
    /// Starts a job under its own reaper.
    pub fn start(&self, job: &Job, kill_mode: KillMode) -> io::Result<RunningProgram> {
        let mut kill_at = self.kill_at.clone();
        let (reaper, stream) =
            reaper::start_in_mode(&self.program, job, *kill_at.borrow_and_update(), kill_mode)?;
        stream.set_nonblocking(true)?;
        let stream = UnixStream::from_std(stream)?;

        let (terminate, requests) = mpsc::channel(1);
        let (set_code, code) = watch::channel(None);
        let reaper = tokio::spawn(relay(reaper, stream, kill_at.clone(), requests, set_code));
        Ok(RunningProgram {
            name: job.name().to_owned(),
            has_container: job.has_container(),
            terminate: Some(terminate),
            terminated_at: OnceCell::new(),
            code,
            reaper,
            kill_at,
        })
    }

    pub fn has_kill_time_passed(&self) -> bool {
        *self.kill_at.borrow() <= SystemClock.now()
    }

    pub async fn wait_for_kill_time(&self) {
        let mut kill_at = self.kill_at.clone();
        while !self.has_kill_time_passed() {
            let remaining = SystemClock.now().until(*kill_at.borrow_and_update());
            tokio::select! {
                () = tokio::time::sleep(remaining) => {}
                Ok(()) = kill_at.changed() => {}
            }
        }
    }
}

impl RunningProgram {
    /// Waits for the program itself to exit. Returns its exit status, or 128 plus the signal that
    /// killed it.
    pub async fn exit_code(&mut self) -> u8 {
        let code = self.code.wait_for(Option::is_some).await;
        code.ok().and_then(|code| *code).unwrap_or(KILLED_STATUS)
    }

    /// Sends SIGTERM to the program and its descendants, as its kill mode prescribes. Returns when that
    /// was first done.
    pub fn terminate(&self) -> Instant {
        if let Some(terminate) = &self.terminate {
            // If the queue is full, the request is already pending.
            let _ = terminate.try_send(());
        }
        *self.terminated_at.get_or_init(|| SystemClock.now())
    }

    /// Waits until the program and all its descendants have exited.
    pub async fn wait(&mut self) {
        if !self.has_exited() {
            let _ = (&mut self.reaper).await;
        }
    }

    /// Kills the client of a container, and waits for that to exit, but not for Docker to stop the
    /// container. Returns `false`, and does nothing, for any other program.
    pub async fn kill_client(&mut self) -> bool {
        if !self.has_container {
            return false;
        }
        self.terminate = None;
        let _ = tokio::time::timeout(KILL_TIMEOUT, self.exit_code()).await;
        true
    }

    /// Kills the program and its descendants, and waits for them to exit.
    ///
    /// If a process cannot be killed, for example because it belongs to another user, this gives up
    /// after the lease has expired. The reaper keeps trying.
    pub async fn kill(&mut self) {
        self.terminate = None;
        let started = SystemClock.now();
        loop {
            let kill_at = *self.kill_at.borrow();
            let wait_from = if kill_at == Instant::NEVER { started } else { kill_at.max(started) };
            let give_up_at = wait_from + KILL_TIMEOUT;
            let remaining = SystemClock.now().until(give_up_at);
            tokio::select! {
                () = self.wait() => return,
                () = tokio::time::sleep(remaining.min(KILL_TIMEOUT)) => if remaining.is_zero() {
                    warn!("cannot kill a hook or command; it is still running");
                    return;
                }
            }
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn has_exited(&self) -> bool {
        self.reaper.is_finished()
    }
}

/// Relays commands to a reaper, and its reply back, until the reaper exits.
async fn relay(
    mut reaper: Child,
    mut stream: UnixStream,
    mut kill_at: watch::Receiver<Instant>,
    mut terminate: mpsc::Receiver<()>,
    code: watch::Sender<Option<u8>>,
) {
    let mut reply = Vec::new();
    let mut is_open = true;
    loop {
        let command = tokio::select! {
            read = stream.read_buf(&mut reply) => {
                code.send_replace(reply.first().copied());
                if !matches!(read, Ok(1..)) {
                    break;
                }
                continue;
            }
            request = terminate.recv(), if is_open => request.map(|()| ReaperCommand::Terminate),
            Ok(()) = kill_at.changed(), if is_open => {
                Some(ReaperCommand::KillAt(*kill_at.borrow_and_update()))
            }
        };

        match command {
            // A failed write is harmless: a reaper that does not read is frozen, and finds that its
            // kill time has passed when it resumes. Write directly, because `try_write` would write
            // nothing to a new stream that tokio has not seen become writable yet.
            Some(command) => drop(rustix::io::write(&stream, &to_line(&command))),
            // Closing the stream makes the reaper kill everything.
            None => {
                is_open = false;
                let _ = stream.shutdown().await;
            }
        }

        // Resume the reaper in case it was stopped (SIGSTOP). It has not been reaped, so the PID is
        // still its own.
        let _ = kill_process(Pid::from_child(&reaper), Signal::CONT);
    }

    if let Some(error) = reply.get(1..)
        && !error.is_empty()
    {
        warn!(error = %String::from_utf8_lossy(error), "cannot start a hook or command");
    }
    // The stream has closed, so the process is about to exit.
    if !reaper.wait().is_ok_and(|status| status.success()) {
        warn!("the reaper of a hook or command was killed; killing its orphans");
        while descendants::kill_orphans() {
            tokio::time::sleep(descendants::POLL_INTERVAL).await;
        }
    }
}
