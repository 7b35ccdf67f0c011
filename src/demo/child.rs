//! Runs one voter as a child process: starts it, polls its status, and stops it.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_client::api::StatusResponse;
use ringrift_wire::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use super::output;
use crate::config::{Address, Config};
use crate::node_client::{NodeUrl, get_with_timeout, parse};
use crate::state::DEMO_VARIABLE;
use crate::system::systemd::ENV_VARS;
use crate::work::DEMO_WRAPPER;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts voters with a shared configuration file and data directory.
pub(super) struct Launcher {
    executable: PathBuf,
    config: PathBuf,
    directory: PathBuf,
    /// The command that the leader runs, if it is not empty.
    work: Vec<String>,
    work_output: mpsc::Sender<String>,
}

impl Launcher {
    /// Creates a launcher that runs the current binary.
    pub(super) fn new(
        config: PathBuf,
        directory: PathBuf,
        work: &[String],
        work_output: mpsc::Sender<String>,
    ) -> io::Result<Self> {
        Ok(Self {
            executable: std::env::current_exe()?,
            config,
            directory,
            work: work.to_vec(),
            work_output,
        })
    }

    fn start(&self, id: NodeId) -> io::Result<Child> {
        let log_path = self.directory.join(log_name(id));
        let log = OpenOptions::new().append(true).create(true).open(log_path)?;

        let mut command = Command::new(&self.executable);
        for name in ENV_VARS {
            command.env_remove(name);
        }
        command
            .env(DEMO_VARIABLE, "1")
            .arg(if self.work.is_empty() { "run" } else { "exec" })
            .arg("--config")
            .arg(&self.config)
            .args(["--node", id.as_str(), "--promise-in-data-dir"])
            .arg("--data-dir")
            .arg(self.directory.join(id.as_str()))
            .arg("--die-with-parent")
            .arg(std::process::id().to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::from(log.try_clone()?))
            .stderr(Stdio::from(log))
            // Only the parent receives Ctrl-C. It then stops the voters itself.
            .process_group(0);

        if !self.work.is_empty() {
            command.arg("--").args(DEMO_WRAPPER).args(&self.work);
            command.stdout(Stdio::piped());
            // Python would hold back its output, because a pipe is not a terminal.
            command.env("PYTHONUNBUFFERED", "1");
        }

        let mut child = command.spawn()?;
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(output::forward(id, stdout, self.work_output.clone()));
        }
        Ok(child)
    }
}

/// The result of polling a voter's `/status`.
pub(super) struct StatusPoll {
    pub(super) id: NodeId,
    pid: u32,
    status: Option<StatusResponse>,
}

/// The state of a voter's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    New,
    Running,
    /// The process has exited. The string describes how.
    Exited(String),
}

/// A voter and its child process.
pub(super) struct Voter {
    pub(super) id: NodeId,
    pub(super) address: SocketAddr,
    pub(super) state: ProcessState,
    /// The latest status of the running process.
    pub(super) status: Option<StatusResponse>,
    child: Option<Child>,
    url: NodeUrl,
    log: PathBuf,
    /// Whether a status request is in flight.
    is_polling: bool,
    /// Whether the process has ever exited with an error.
    failed: bool,
}

impl Voter {
    /// Creates a voter that has not been started yet. Returns `None` unless it has a configured IP
    /// address.
    pub(super) fn new(config: &Config, id: NodeId, directory: &Path) -> Option<Self> {
        let host = config.hosts.get(&id)?;
        let Address::Ip(ip) = host.address else { return None };
        let address = SocketAddr::new(ip, host.http_port);
        Some(Self {
            id,
            address,
            state: ProcessState::New,
            status: None,
            child: None,
            url: NodeUrl::parse(&address.to_string()).ok()?,
            log: directory.join(log_name(id)),
            is_polling: false,
            failed: false,
        })
    }

    /// Starts the process.
    pub(super) fn start(&mut self, launcher: &Launcher) -> io::Result<()> {
        self.child = Some(launcher.start(self.id)?);
        self.state = ProcessState::Running;
        self.status = None;
        self.is_polling = false;
        Ok(())
    }

    /// Returns the PID of the node under the supervisor, once the node has reported it.
    pub(super) fn node_pid(&self) -> Option<u32> {
        self.status.as_ref().map(|status| status.pid)
    }

    /// Returns the PID of the child process, which is the node's supervisor.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Updates the state if the process has exited.
    pub(super) fn reap(&mut self) {
        let Some(child) = &mut self.child else { return };
        let description = match child.try_wait() {
            Ok(None) => return,
            Ok(Some(status)) => {
                if let Some(code) = status.code()
                    && code != 0
                    && signal_from_exit_code(code).is_none()
                {
                    self.failed = true;
                }
                describe_exit(status, &self.log)
            }
            Err(error) => error.to_string(),
        };

        self.child = None;
        self.status = None;
        self.state = ProcessState::Exited(description);
    }

    /// Returns whether the process is still running.
    pub(super) fn is_running(&mut self) -> bool {
        self.reap();
        self.child.is_some()
    }

    /// Returns whether the process has ever exited with an error. Being killed by a signal does not
    /// count.
    pub(super) const fn has_failed(&self) -> bool {
        self.failed
    }

    /// Requests the status in the background, unless a request is in flight. The result is sent to
    /// `results`.
    pub(super) fn poll_status(&mut self, results: &mpsc::Sender<StatusPoll>) {
        let Some(pid) = self.pid() else { return };
        if self.is_polling {
            return;
        }
        self.is_polling = true;

        let id = self.id;
        let url = self.url.clone();
        let results = results.clone();
        tokio::spawn(async move {
            let status = match get_with_timeout(STATUS_TIMEOUT, &url, "/status").await {
                Ok((_, body)) => parse(&body).ok(),
                Err(_) => None,
            };
            // The receiver is dropped only on shutdown.
            let _ = results.send(StatusPoll { id, pid, status }).await;
        });
    }

    /// Records a poll result, unless it comes from an earlier process.
    pub(super) fn handle_poll(&mut self, poll: StatusPoll) {
        if self.pid() == Some(poll.pid) {
            self.is_polling = false;
            self.status = poll.status;
        }
    }

    /// Sends SIGTERM to the process.
    pub(super) fn terminate(&mut self) {
        if let Some(pid) = self.pid()
            && let Ok(pid) = i32::try_from(pid)
            && let Some(pid) = Pid::from_raw(pid)
        {
            // The child has not been reaped yet, so its PID cannot have been reused.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Kills the process and waits for it to exit.
    pub(super) async fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill().await;
        }
        self.reap();
    }
}

fn log_name(id: NodeId) -> String {
    format!("{id}.log")
}

/// Returns the signal that killed a node, given its supervisor's exit status.
fn signal_from_exit_code(code: i32) -> Option<i32> {
    code.checked_sub(128).filter(|signal| (1..=64).contains(signal))
}

/// Describes how a process exited. After a failure, includes the last line of its log.
fn describe_exit(status: ExitStatus, log: &Path) -> String {
    let code = status.code();
    match (code, status.signal().or(code.and_then(signal_from_exit_code))) {
        (_, Some(signal)) => format!("killed by signal {signal}"),
        (Some(0), None) => "stopped".to_owned(),
        (Some(code), None) => {
            let log = fs::read_to_string(log).unwrap_or_default();
            let last = log.lines().last().unwrap_or_default();
            format!("exit status {code}: {last}")
        }
        (None, None) => "exited".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_each_kind_of_exit() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::write(&log, "first\nerror: UDP 127.0.0.1:8770 is taken\n").unwrap();
        let describe = |raw| describe_exit(ExitStatus::from_raw(raw), &log);
        assert_eq!(describe(0), "stopped");
        assert_eq!(describe(9), "killed by signal 9");
        assert_eq!(describe(137 << 8), "killed by signal 9");
        assert_eq!(describe(69 << 8), "exit status 69: error: UDP 127.0.0.1:8770 is taken");
    }
}
