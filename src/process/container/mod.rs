//! Stops the container of an attached `docker run`, which belongs to Docker's daemon and so survives
//! its client.
//!
//! The container gets a label. Once no process of the command is left, their parent looks the label
//! up, and stops what it finds. Nothing here runs before the command's SIGKILL, so a daemon that hangs
//! cannot delay that.

pub(crate) mod command_line;

use core::time::Duration;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tokio::time::{Instant, sleep, timeout_at};

use self::command_line::{AttachedRun, is_docker};
use super::descendants::{self, POLL_INTERVAL};
use super::home;
use super::spawn::spawn_detached;
use crate::system::clock::{Clock as _, SystemClock};

/// How long a lock is kept for a daemon that does not answer.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The same for leader work, whose supervisor would soon kill the node. Any kill gets this long.
pub(crate) const WORK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to retry a daemon that refuses, unless the client has lost it too. Its containers have
/// normally stopped with it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// If the daemon refuses so soon after the command's start, it has refused the command too.
const STARTUP_PERIOD: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The status with which the client exits if it loses the daemon, or cannot start the container.
const CLIENT_FAILURE: u8 = 125;

/// Kills the container if the daemon answers again within an hour. `$0` is the filter, and `$@` the
/// client.
const DEFERRED_KILL: &str = r#"
for second in $(seq 3600); do
    ids=$("$@" ps --quiet --filter "$0") && exec "$@" kill $ids
    sleep 1
done"#;

/// The container that a command starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Container {
    /// The program and its global options, which select the daemon.
    client: Vec<OsString>,
    /// The filter for the container's label.
    filter: String,
    /// When the command was about to start, on the boot clock.
    labelled_at: Duration,
    /// Whether the client has exited without learning that the container has stopped. With
    /// `live-restore`, a container outlives its daemon.
    has_lost_daemon: bool,
}

/// How a container is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Terminate,
    Kill,
}

impl Container {
    /// Adds a label to `command` if that is an attached `docker run`. Commands that may run at the
    /// same time must have different owners.
    pub(crate) fn label(command: &mut Vec<OsString>, owner: &str) -> Option<Self> {
        let run = AttachedRun::parse(command)?;
        // Unlike a name or an ID file, a label cannot collide with the user's own options.
        let filter = format!("label=ringrift.owner={owner}");
        command.insert(run.options_start, format!("--{filter}").into());
        Some(Self {
            client: command[..run.client_length].to_vec(),
            filter,
            labelled_at: uptime(),
            has_lost_daemon: false,
        })
    }

    /// Like [`Self::label`], for the leader's command. The label is the same in every term, so that a
    /// node finds what its previous process has left.
    pub(crate) fn label_work(
        command: &mut Vec<OsString>,
        node: &str,
        data_dir: &Path,
    ) -> Option<Self> {
        Self::label(command, &format!("{node}:{}", data_dir.display()))
    }

    pub(crate) const fn record_client_exit(&mut self, status: u8) {
        self.has_lost_daemon = status == CLIENT_FAILURE;
    }

    /// Stops the container if it still runs: with SIGTERM, and with SIGKILL once `grace_period`
    /// completes. The client must have exited. Docker has `limit` to confirm the stop, but at least
    /// [`WORK_TIMEOUT`] after the grace period.
    ///
    /// # Errors
    /// A warning that the container may still be running.
    pub(crate) async fn stop(
        &self,
        grace_period: impl Future<Output = ()>,
        limit: Duration,
    ) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        let mut is_stopped = tokio::select! {
            biased;
            () = grace_period => None,
            is_stopped = self.stop_with(Stop::Terminate) => Some(is_stopped),
        };
        if is_stopped.is_none() {
            let deadline = deadline.max(Instant::now() + WORK_TIMEOUT);
            is_stopped = timeout_at(deadline, self.stop_with(Stop::Kill)).await.ok();
        }
        if is_stopped == Some(true) {
            return Ok(());
        }

        self.defer_kill();
        Err(format!(
            "Docker has not confirmed that the container has stopped, so it may still be running; \
             check with `docker ps --filter '{}'`",
            self.filter
        ))
    }

    /// Returns `true` once the container has stopped, or `false` if the daemon keeps refusing.
    async fn stop_with(&self, stop: Stop) -> bool {
        let mut answered_at = Instant::now();
        let mut has_terminated = false;
        loop {
            let is_starting = uptime() < self.labelled_at + STARTUP_PERIOD;
            // Without `--rm`, the exited containers of earlier runs could overflow the pipe.
            let list =
                ["ps", "--last=10", "--filter", &self.filter, "--format", "{{.State}} {{.ID}}"];
            let Some(containers) = self.docker(&list).await else {
                if is_starting {
                    return true;
                }
                if !self.has_lost_daemon && answered_at.elapsed() >= RESTART_TIMEOUT {
                    return false;
                }
                sleep(RETRY_INTERVAL).await;
                continue;
            };

            let mut is_stopped = true;
            for (state, id) in containers.lines().filter_map(|line| line.split_once(' ')) {
                // Podman's states are capitalized, and can include a duration.
                let id = id.rsplit(' ').next().unwrap_or(id);
                let result = match (state.to_lowercase().as_str(), stop) {
                    ("exited" | "dead" | "removing", _) => continue,
                    // The client's request to start it may still be on its way.
                    ("created", _) => self.docker(&["rm", "--force", id]).await,
                    (_, Stop::Kill) => self.docker(&["kill", id]).await,
                    (_, Stop::Terminate) => {
                        // Many programs abort at a second SIGTERM.
                        has_terminated = has_terminated
                            || self.docker(&["kill", "--signal", "TERM", id]).await.is_some();
                        self.docker(&["wait", id]).await
                    }
                };
                is_stopped &= result.is_some();
            }
            if is_stopped {
                return true;
            }

            answered_at = Instant::now();
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Runs the client, and returns its output if it succeeds. Cancelling this kills the client.
    async fn docker(&self, arguments: &[&str]) -> Option<String> {
        let (program, options) = self.client.split_first()?;
        let mut command = Command::new(program);
        home::adjust_environment(command.args(options).args(arguments));
        // Keep the client away from the terminal.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
        let mut client = Client(command.spawn().ok()?);

        // The watchdog blocks SIGCHLD, on which tokio's processes may depend.
        while client.0.try_wait().ok()?.is_none() {
            sleep(POLL_INTERVAL).await;
        }
        let output = io::read_to_string(client.0.stdout.take()?).ok()?;
        client.0.wait().ok()?.success().then_some(output)
    }

    /// Leaves a process behind that kills the container when the daemon recovers.
    fn defer_kill(&self) {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", DEFERRED_KILL, &self.filter]).args(&self.client);
        home::adjust_environment(&mut shell);
        // Bash would keep the watchdog's signal mask, and so hold up the stop of its unit.
        let _ = spawn_detached(&shell);
    }
}

/// A running client, which is killed on drop.
struct Client(Child);

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn uptime() -> Duration {
    Duration::from_nanos(SystemClock.now().as_nanos())
}

/// Returns a warning if one of these processes, which have just been sent SIGKILL, is a client of
/// Docker. `known_client` is the client of a [`Container`].
pub(crate) fn killed_client_warning(killed: &[Pid], known_client: Option<Pid>) -> Option<String> {
    let is_client =
        |pid: &Pid| descendants::read_status_field(&pid.to_string(), "Name").is_some_and(is_docker);
    let client =
        killed.iter().filter(|&&pid| Some(pid) != known_client).find(|pid| is_client(pid))?;
    Some(format!(
        "killed pid {client} (docker), but its container may still be running: find it with \
         `docker ps`, and stop it. A container is stopped automatically only if the command itself is \
         `docker run`, without a script or wrapper"
    ))
}
