//! Reports readiness, liveness, status and shutdown to systemd.
//!
//! This implements sd_notify(3): datagrams to the socket in `NOTIFY_SOCKET`. The node sends them
//! even though the unit's main process is the supervisor, because only the node knows whether its
//! event loop is running.
//!
//! # Invariants
//!
//! 1. Sending never blocks. A message that cannot be sent is retried shortly afterwards.
//! 2. Only the event loop feeds the watchdog, never another thread or timer.
//! 3. Child processes cannot notify on the node's behalf, because they do not inherit
//!    [`ENV_VARS`].

use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;
use tracing::debug;

use crate::telemetry::View;

/// The service manager's environment variables: its socket, the watchdog timeout, and the process
/// that must feed the watchdog.
pub const ENV_VARS: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];

/// How often a changed status text is sent.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a failed notification is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The time that the supervisor needs after the node has stopped.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// A handle to the service manager. All methods do nothing if there is none.
#[derive(Debug, Default)]
pub struct ServiceManager {
    connection: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    socket: UnixDatagram,
    has_watchdog: bool,
    /// The interval between notifications.
    interval: Duration,
    next_due: Instant,
    is_ready: bool,
    is_stopping: bool,
    /// The last status text that was delivered.
    status: String,
}

impl ServiceManager {
    /// Connects to the service manager that the environment specifies, if any. A watchdog that is
    /// meant for another process (`WATCHDOG_PID`) is ignored.
    #[must_use]
    pub fn from_env() -> Self {
        let Some(path) = env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty()) else {
            return Self::default();
        };

        let is_ours =
            numeric_variable("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = match numeric_variable("WATCHDOG_USEC") {
            Some(micros) if is_ours && micros > 0 => Some(Duration::from_micros(micros)),
            _ => None,
        };

        match connect(&path) {
            Ok(socket) => Self::new(socket, watchdog),
            Err(error) => {
                debug!(%error, "cannot reach the service manager");
                Self::default()
            }
        }
    }

    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Wraps a connected, non-blocking socket. The watchdog is fed at least three times per
    /// timeout.
    #[must_use]
    pub fn new(socket: UnixDatagram, watchdog: Option<Duration>) -> Self {
        let interval = match watchdog {
            Some(timeout) => STATUS_INTERVAL.min(timeout / 3),
            None => STATUS_INTERVAL,
        };
        let connection = Connection {
            socket,
            has_watchdog: watchdog.is_some(),
            interval,
            next_due: Instant::ZERO,
            is_ready: false,
            is_stopping: false,
            status: String::new(),
        };
        Self { connection: Some(connection) }
    }

    /// Sends any notification that is due. Call this on each turn of the event loop, and nowhere
    /// else.
    pub fn tick(&mut self, now: Instant, status: &Status) {
        let Some(connection) = &mut self.connection else { return };
        if now < connection.next_due {
            return;
        }

        let mut message = String::new();
        if connection.has_watchdog {
            message.push_str("WATCHDOG=1\n");
        }
        if !connection.is_ready {
            message.push_str("READY=1\n");
        }
        let text = describe(&View::new(status, now));
        let has_changed = !connection.is_stopping && text != connection.status;
        if has_changed {
            message.push_str("STATUS=");
            message.push_str(&text);
            message.push('\n');
        }

        if message.is_empty() || connection.send(&message) {
            connection.is_ready = true;
            if has_changed {
                connection.status = text;
            }
            connection.next_due = now + connection.interval;
        } else {
            connection.next_due = now + RETRY_DELAY.min(connection.interval);
        }
    }

    /// Extends the startup timeout by `extension`, and reports what the node is waiting for.
    pub fn extend_start(&self, status: &str, extension: Duration) {
        if let Some(connection) = &self.connection {
            connection
                .send(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={status}\n", extension.as_micros()));
        }
    }

    /// Sets the one-line status that `systemctl status` shows, for a process that is not a node.
    pub fn set_status(&self, status: &str) {
        if let Some(connection) = &self.connection {
            connection.send(&format!("STATUS={status}\n"));
        }
    }

    /// Reports that the node is shutting down, and extends the unit's stop timeout if it is too
    /// short for `timeout`.
    pub fn stopping(&mut self, timeout: Duration) {
        if let Some(connection) = &mut self.connection
            && !connection.is_stopping
        {
            connection.is_stopping = true;
            // If this message is lost, the unit's own timeout applies.
            let extension = (timeout + STOP_MARGIN).as_micros();
            connection
                .send(&format!("STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC={extension}\n"));
        }
    }

    /// Returns when [`ServiceManager::tick`] is next due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.connection.as_ref().map(|connection| connection.next_due)
    }
}

impl Connection {
    /// Sends a message, and returns whether that succeeded.
    fn send(&self, message: &str) -> bool {
        let sent = self.socket.send(message.as_bytes());
        if let Err(error) = &sent {
            debug!(%error, "cannot notify the service manager");
        }
        sent.is_ok()
    }
}

fn numeric_variable(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

/// Connects to the socket at `path`. A leading `@` denotes an abstract socket.
fn connect(path: &OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    match path.as_encoded_bytes().strip_prefix(b"@") {
        None => socket.connect(path)?,
        Some(name) => {
            use std::os::linux::net::SocketAddrExt as _;
            socket.connect_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?;
        }
    }
    Ok(socket)
}

/// Returns whether systemd has started this process as a service, under any name.
///
/// `INVOCATION_ID` would not tell, because the shells of many terminals inherit it.
#[must_use]
pub fn is_service() -> bool {
    is_system_service()
        || env::var_os("NOTIFY_SOCKET").is_some_and(|path| !path.is_empty())
        || numeric_variable("SYSTEMD_EXEC_PID") == Some(std::process::id().into())
}

/// Returns whether this process belongs to the system's `ringrift-p2p.service`.
#[must_use]
pub fn is_system_service() -> bool {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    groups
        .lines()
        .any(|group| group.ends_with("/ringrift-p2p.service") && !group.contains("/user@"))
}

/// Returns whether this process belongs to a unit of `lock --install`.
#[must_use]
pub fn is_lock_unit() -> bool {
    std::fs::read_to_string("/proc/self/cgroup")
        .is_ok_and(|groups| groups.contains("/ringrift-lock@"))
}

/// Formats the status line that `systemctl status` shows.
fn describe(view: &View<'_>) -> String {
    let term = view.term();
    let voters = format!("{} of {} voters reachable", view.voters_alive, view.status.voters.len());
    match view.leader {
        Some(_) if view.is_leader => format!("leader in term {term}; {voters}"),
        Some(leader) => format!("following {leader} in term {term}; {voters}"),
        None => format!("no leader: {}", view.status.no_leader_reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, NOW};

    const WATCHDOG: Duration = Duration::from_secs(3);

    /// Returns a handle, and the service manager's end of its socket.
    fn manager() -> (ServiceManager, UnixDatagram) {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        theirs.set_nonblocking(true).unwrap();
        (ServiceManager::new(ours, Some(WATCHDOG)), theirs)
    }

    /// Returns the lines of all messages received so far.
    fn received(theirs: &UnixDatagram) -> Vec<String> {
        let mut buffer = [0; 4_096];
        let messages =
            core::iter::from_fn(|| theirs.recv(&mut buffer).ok().map(|len| buffer[..len].to_vec()));
        let text: Vec<u8> = messages.flatten().collect();
        String::from_utf8(text).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn reports_ready_and_feeds_watchdog() {
        let (mut manager, theirs) = manager();
        let status = fixtures::leader();
        assert_eq!(received(&theirs), [""; 0], "nothing is sent before the first tick");
        manager.tick(NOW, &status);
        let first = received(&theirs);
        assert_eq!(first[..2], ["WATCHDOG=1", "READY=1"]);
        assert!(first[2].starts_with("STATUS=leader in term "), "{first:?}");
        manager.tick(NOW + Duration::from_millis(999), &status);
        assert_eq!(received(&theirs), [""; 0]);
        assert_eq!(manager.next_deadline(), Some(NOW + Duration::from_secs(1)));
        manager.tick(NOW + Duration::from_secs(1), &status);
        assert_eq!(received(&theirs), ["WATCHDOG=1"], "the status has not changed");
    }

    #[test]
    fn full_socket_is_retried_without_blocking() {
        let (mut manager, theirs) = manager();
        let connection = manager.connection.as_ref().unwrap();
        while connection.socket.send(b"STATUS=full\n").is_ok() {}
        let status = fixtures::leader();
        manager.tick(NOW, &status);
        manager.stopping(Duration::from_secs(15));
        assert!(received(&theirs).iter().all(|line| line == "STATUS=full"));
        manager.tick(NOW + RETRY_DELAY, &status);
        assert!(received(&theirs).contains(&"READY=1".to_owned()));
    }

    #[test]
    fn stopping_is_reported_once_and_no_status_after_it() {
        let (mut manager, theirs) = manager();
        manager.tick(NOW, &fixtures::leader());
        received(&theirs);
        manager.stopping(Duration::from_secs(15));
        manager.stopping(Duration::from_secs(15));
        assert_eq!(
            received(&theirs),
            ["STOPPING=1", "STATUS=stopping", "EXTEND_TIMEOUT_USEC=17000000"]
        );
        manager.tick(NOW + WATCHDOG, &fixtures::follower());
        assert_eq!(received(&theirs), ["WATCHDOG=1"]);
    }

    #[test]
    fn extend_start_does_not_report_ready() {
        let (mut manager, theirs) = manager();
        manager.extend_start("waiting for its address", Duration::from_secs(10));
        assert_eq!(
            received(&theirs),
            ["EXTEND_TIMEOUT_USEC=10000000", "STATUS=waiting for its address"]
        );
        manager.tick(NOW, &fixtures::leader());
        assert_eq!(received(&theirs)[..2], ["WATCHDOG=1", "READY=1"]);
    }

    #[test]
    fn without_watchdog_only_changes_are_sent() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        theirs.set_nonblocking(true).unwrap();
        let mut manager = ServiceManager::new(ours, None);
        manager.tick(NOW, &fixtures::leader());
        assert_eq!(received(&theirs)[0], "READY=1");
        manager.tick(NOW + STATUS_INTERVAL, &fixtures::leader());
        assert_eq!(received(&theirs), [""; 0]);
    }

    #[test]
    fn no_deadline_without_manager() {
        let mut manager = ServiceManager::default();
        manager.tick(NOW, &fixtures::leader());
        manager.stopping(Duration::from_secs(15));
        assert_eq!(manager.next_deadline(), None);
    }

    #[test]
    fn status_line_names_the_leader() {
        let text = |status: Status| describe(&View::new(&status, NOW));
        assert!(text(fixtures::follower()).starts_with("following nebius-backbone-1 in term "));
        let mut alone = fixtures::leader();
        alone.lease = None;
        assert!(text(alone).starts_with("no leader: "));
    }
}
