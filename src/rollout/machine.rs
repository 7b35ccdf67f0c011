//! The requests that a rollout sends to a machine, and the traits that carry them.

use core::time::Duration;
use ringrift_client::api::{LocksResponse, StatusResponse, VotersResponse};
use ringrift_wire::NodeId;

use super::routes::Route;
use crate::config::HealthCheck;

/// How long a node may take to finish a restart, or to learn of an election.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Everything that a rollout needs from the outside world.
pub trait Environment: Sync {
    /// Opens a root shell on a machine.
    fn connect(&self, route: &Route) -> Result<Box<dyn Session>, Error>;
    /// Returns the time since the rollout started.
    fn elapsed(&self) -> Duration;
    fn sleep(&self, duration: Duration);
    /// Shows a line, or several, to the operator.
    fn print(&self, text: &str);
    /// Asks the operator a question. Returns `None` if there is no terminal.
    fn confirm(&self, question: &str) -> Option<bool>;
}

/// A root shell on one machine.
pub trait Session: Send + Sync {
    /// Executes a request, and returns its output.
    fn send(&self, request: Request<'_>) -> Result<Vec<u8>, Error>;
    /// Returns the status of the machine's own node, or of the named one.
    fn status(&self, node: Option<NodeId>) -> Result<StatusResponse, Error>;
    fn voters(&self) -> Result<VotersResponse, Error>;
    fn locks(&self) -> Result<LocksResponse, Error>;
}

/// Why a request or a step has failed. The text is a clause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no connection to a machine, so its state is not known.
    #[error("{0}")]
    Disconnected(String),
    /// A command has failed, or a condition does not hold.
    #[error("{0}")]
    Failed(String),
}

/// An operation on a machine. It has no `Debug`, because it may contain a key.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    /// Excludes other rollouts from the machine until the session ends.
    Lock,
    /// Writes this command to the journal, with the user who has logged in.
    Record(&'a str),
    StepDown,
    Drain,
    Resume,
    ReloadKeys,
    /// Returns the `ActiveState` and the `MainPID` of the systemd service, as `NAME=VALUE` lines.
    Service,
    Restart,
    /// Returns the contents of a file, or nothing if it does not exist.
    Read(&'a str),
    /// Returns the [`Permissions`] of a file.
    Permissions(&'a str),
    /// Returns the whole seconds since a file was changed, or nothing if there is no such file.
    SecondsSinceChange(&'a str),
    /// Replaces a file atomically.
    Write {
        path: &'a str,
        contents: &'a [u8],
        access: Access<'a>,
    },
    Remove(&'a str),
    /// Fails unless the file at this path could be replaced.
    CheckWritable(&'a str),
    /// Runs `check` as if the configuration at `path` had these contents.
    CheckConfig {
        path: &'a str,
        contents: &'a [u8],
    },
    /// Runs a health check once, as the node would.
    CheckHealth {
        check: &'a HealthCheck,
        node: NodeId,
        pid: u32,
    },
}

/// The owner and the permissions of a file that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<'a> {
    /// Those of the file at this path.
    Like(&'a str),
    /// Those that a file has had.
    Saved(&'a Permissions),
    /// Only the user of the process with this PID may read it.
    UserOf(u32),
}

/// The mode, the owner and the ACL of a file, as `permissions_of` in `session.sh` prints them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions(pub(super) String);

impl Permissions {
    pub(super) fn is_world_readable(&self) -> bool {
        let mode = self.0.split_whitespace().next().unwrap_or_default();
        u32::from_str_radix(mode, 8).is_ok_and(|mode| mode & 0o004 != 0)
    }
}

/// A machine to which the rollout has logged in.
pub(super) struct Machine {
    pub(super) node: NodeId,
    pub(super) session: Box<dyn Session>,
}

impl Machine {
    /// Executes a request whose output does not matter.
    pub(super) fn run(&self, request: Request<'_>) -> Result<(), Error> {
        self.session.send(request).map(drop)
    }

    pub(super) fn text(&self, request: Request<'_>) -> Result<String, Error> {
        Ok(String::from_utf8_lossy(&self.session.send(request)?).trim().to_owned())
    }

    /// Returns a property of the systemd service.
    pub(super) fn service_property(&self, name: &str) -> Result<String, Error> {
        let properties = self.text(Request::Service)?;
        let value = properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Ok(value.unwrap_or_default().to_owned())
    }

    pub(super) fn status(&self) -> Result<StatusResponse, Error> {
        self.session.status(None)
    }

    /// Returns the status of the machine's node, or why it keeps failing to respond. A single failure
    /// does not show that the node is down.
    pub(super) fn patient_status(
        &self,
        environment: &dyn Environment,
    ) -> Result<Result<StatusResponse, String>, Error> {
        match poll(environment, CATCH_UP_TIMEOUT, || self.status()) {
            Ok(status) => Ok(Ok(status)),
            Err(Error::Failed(reason)) => Ok(Err(reason)),
            Err(disconnection) => Err(disconnection),
        }
    }

    /// Returns the status of another node, which this machine fetches over HTTP.
    pub(super) fn status_of(&self, node: NodeId) -> Result<StatusResponse, Error> {
        self.session.status(Some(node))
    }

    pub(super) fn voters(&self) -> Result<VotersResponse, Error> {
        self.session.voters()
    }

    pub(super) fn locks(&self) -> Result<LocksResponse, Error> {
        self.session.locks()
    }

    /// Returns the contents of a file, unless it is missing or empty.
    pub(super) fn read(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        let contents = self.session.send(Request::Read(path))?;
        Ok(if contents.is_empty() { None } else { Some(contents) })
    }

    pub(super) fn permissions(&self, path: &str) -> Result<Permissions, Error> {
        self.text(Request::Permissions(path)).map(Permissions)
    }
}

/// Repeats `attempt` for as long as it returns [`Error::Failed`], up to `timeout`.
pub(super) fn poll<T>(
    environment: &dyn Environment,
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let deadline = environment.elapsed() + timeout;
    loop {
        match attempt() {
            Err(Error::Failed(_)) if environment.elapsed() < deadline => {
                environment.sleep(POLL_INTERVAL);
            }
            result => return result,
        }
    }
}
