//! Stops the container of an attached `docker run`, which belongs to Docker's daemon and so survives
//! its client.
//!
//! The container gets a label, by which the command's parent finds it. While the client runs, that parent
//! learns the container's stop signal, and sends it in place of SIGTERM. Once no process of the command is
//! left, it stops whatever has the label. Nothing here waits for Docker before the command's SIGKILL, so a
//! daemon that hangs cannot delay that.
//!
//! | file | purpose |
//! |---|---|
//! | `command_line.rs` | recognizes `docker run` and its options |
//! | `lifecycle.rs` | the decisions, as a state machine without I/O |
//! | `request.rs` | the client's subcommands, and their output |
//! | `controller.rs` | runs the client for the state machine |
//! | `cgroup.rs` | asks the kernel whether the container has processes |

mod cgroup;
pub(crate) mod command_line;
mod controller;
mod lifecycle;
mod request;

use core::future::ready;
use core::time::Duration;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::Path;

use self::command_line::{AttachedRun, is_docker};
pub(crate) use self::controller::Controller;
use super::descendants;
use crate::system::clock::{Clock as _, SystemClock};

/// How long a lock is kept for a daemon that does not answer.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The same for leader work, whose supervisor would soon kill the node. Any kill gets this long.
pub(crate) const WORK_TIMEOUT: Duration = Duration::from_secs(2);

/// The end of a unit's `TimeoutStopSec=` that is kept for killing a container.
pub(crate) const UNIT_RESERVE: Duration = Duration::from_secs(2);

/// The container that a command starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Container {
    /// The program and its global options, which select the daemon.
    client: Vec<OsString>,
    /// The filter for the owner's label.
    filter: String,
    /// The filter for a label that no earlier run of this owner has.
    run_filter: String,
    /// When the command was about to start, on the boot clock.
    labelled_at: Duration,
    run: AttachedRun,
}

impl Container {
    /// Adds labels to `command` if that is an attached `docker run`. Commands that may run at the
    /// same time must have different owners.
    pub(crate) fn label(command: &mut Vec<OsString>, owner: &str) -> Option<Self> {
        let run = AttachedRun::parse(command)?;
        // Unlike a name or an ID file, a label cannot collide with the user's own options.
        let filter = format!("label=ringrift.owner={owner}");
        let labelled_at = uptime();
        let run_filter = format!("label=ringrift.run={owner}:{}", labelled_at.as_nanos());
        let labels = [&filter, &run_filter].map(|label| format!("--{label}").into());
        command.splice(run.options_start..run.options_start, labels);

        let client = command[..run.client_length].to_vec();
        Some(Self { client, filter, run_filter, labelled_at, run })
    }

    /// Like [`Self::label`], for the leader's command. The owner is the same in every term, so that a
    /// node finds what its previous process has left.
    pub(crate) fn label_work(
        command: &mut Vec<OsString>,
        node: &str,
        data_dir: &Path,
    ) -> Option<Self> {
        Self::label(command, &format!("{node}:{}", data_dir.display()))
    }

    /// Kills whatever has the label, and returns the warnings of [`Controller::stop`].
    #[must_use]
    pub(crate) async fn kill(&self, timeout: Duration) -> Vec<String> {
        Controller::new(self.clone()).stop(ready(()), timeout).await
    }
}

/// Returns how long a container has to exit in a unit with this `TimeoutStopSec=`. The SIGKILL of systemd
/// would miss it.
pub(crate) fn time_in_unit(stop_timeout: Duration) -> Duration {
    stop_timeout - UNIT_RESERVE.min(stop_timeout / 2)
}

fn uptime() -> Duration {
    Duration::from_nanos(SystemClock.now().as_nanos())
}

/// Returns a warning if one of these processes, which have just been sent SIGKILL, is a client of
/// Docker. It does not apply to the command of a [`Container`].
pub(crate) fn killed_client_warning(killed: &[Pid]) -> Option<String> {
    let is_client = |pid: &&Pid| {
        descendants::read_status_field(&pid.to_string(), "Name").is_some_and(is_docker)
    };
    let client = killed.iter().find(is_client)?;
    Some(format!(
        "killed pid {client} (docker), but its container may still be running: find it with \
         `docker ps`, and stop it. A container is stopped automatically only if the command itself is \
         `docker run`, without a script or wrapper"
    ))
}

#[cfg(test)]
mod tests {
    use super::request::Request;
    use super::*;

    /// The previous run's container may still be there, if Docker has not confirmed its stop.
    #[test]
    fn leaders_run_finds_only_its_own_container_but_stops_any() {
        let [first, second] = [(); 2].map(|()| {
            let mut command = ["docker", "run", "app"].map(OsString::from).to_vec();
            let container = Container::label_work(&mut command, "a", Path::new("/data")).unwrap();
            assert!(command.contains(&format!("--{}", container.run_filter).into()));
            container
        });
        assert_ne!(Request::Find.arguments(&first), Request::Find.arguments(&second));
        assert_eq!(Request::List.arguments(&first), Request::List.arguments(&second));
    }
}
