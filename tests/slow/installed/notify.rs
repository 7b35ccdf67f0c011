//! The `sd_notify` messages that a node sends to the service manager.

use core::time::Duration;
use rustix::process::Signal;
use std::os::unix::net::UnixDatagram;
use std::time::Instant;

use super::unit::command_line;
use support::cluster::{Cluster, Timing, on_loopback};
use support::{NAMES, WAIT_TIMEOUT, wait_for};

/// A lease too long for a test to wait out.
const LONG_LEASE: Timing = Timing { heartbeat_ms: 1_000, lease_ms: 60_000 };

/// The watchdog timeout. The node sends a keep-alive every third of it.
const WATCHDOG_TIMEOUT: Duration = Duration::from_millis(300);

/// A mock service manager.
struct ServiceManager {
    socket: UnixDatagram,
}

impl ServiceManager {
    /// Starts `node` with the unit's command line and a notification socket.
    fn start(cluster: &mut Cluster, node: usize) -> Self {
        let path = cluster.dir.path().join(format!("notify-{node}"));
        let socket = UnixDatagram::bind(&path).unwrap();
        let mut command = cluster.net(node).command("bash");
        // Like systemd, assign the watchdog to the main process.
        let script = "export WATCHDOG_PID=$$; exec -a \"$0\" \"$@\"";
        let line = command_line();
        let mut words = line.split(' ').skip(1);
        command.args(["-c", script, words.next().unwrap()]);
        command.arg(env!("CARGO_BIN_EXE_ringrift-p2p")).args(words);
        command.args(["--node", NAMES[node]]).current_dir(cluster.dir.path());
        command.env("NOTIFY_SOCKET", &path);
        command.env("WATCHDOG_USEC", WATCHDOG_TIMEOUT.as_micros().to_string());
        cluster.start_with(node, command);
        Self { socket }
    }

    /// Returns the next notification, or `None` on timeout.
    fn receive(&self, timeout: Duration) -> Option<String> {
        let mut buffer = [0; 4_096];
        self.socket.set_read_timeout(Some(timeout)).unwrap();
        let length = self.socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    /// Waits for a line that starts with `prefix`, and returns everything received.
    #[track_caller]
    fn wait_for(&self, prefix: &str) -> String {
        let (deadline, mut received) = (Instant::now() + WAIT_TIMEOUT, String::new());
        while Instant::now() < deadline {
            let message = self.receive(WAIT_TIMEOUT).unwrap_or_default();
            received.push_str(&message);
            if message.lines().any(|line| line.starts_with(prefix)) {
                return received;
            }
        }
        panic!("{prefix} was not received in\n{received}");
    }
}

/// Returns the command line of a process.
fn cmdline(pid: u64) -> String {
    let bytes =
        std::fs::read(format!("/proc/{pid}/cmdline")).expect("the process should be running");
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

#[test]
fn node_notifies_ready_watchdog_and_stopping() {
    let mut cluster = on_loopback(5, Timing::SHORT);
    let manager = ServiceManager::start(&mut cluster, 0);
    let ready = manager.wait_for("READY=1");
    assert!(
        ready.starts_with("WATCHDOG=1\nREADY=1\nSTATUS=no leader: there is no cluster yet"),
        "{ready}"
    );
    assert!(cluster.request(0, "GET", "/health").is_some(), "a ready node must respond");
    (0..5).for_each(|_| drop(manager.wait_for("WATCHDOG=1")));
    [1, 2, 3, 4].into_iter().for_each(|node| cluster.start(node));
    let (leader, _) = cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    let prefix = if leader == 0 { "STATUS=leader in term " } else { "STATUS=following " };
    manager.wait_for(prefix);
    // `pkill -f` matches only the supervisor.
    let status = cluster.status(0);
    assert!(cmdline(status.number("supervisor_pid")).starts_with("p2p_orchestrator run"));
    assert!(!cmdline(status.number("pid")).contains("p2p_orchestrator"));
    cluster.signal(0, Signal::TERM);
    manager.wait_for("STOPPING=1");
    assert_eq!(cluster.wait_exit(0), Some(0));
}

#[test]
fn hung_node_misses_watchdog_and_fails_over() {
    let mut cluster = on_loopback(5, LONG_LEASE);
    let nodes = [0, 1, 2, 3, 4];
    let managers = nodes.map(|node| ServiceManager::start(&mut cluster, node));
    let watch = cluster.watch();
    let (leader, term) = cluster.wait_agreed(&nodes);
    managers[leader].wait_for("WATCHDOG=1");
    cluster.signal_node(leader, Signal::STOP);
    // Some keep-alives may still be queued.
    let is_silent = || managers[leader].receive(WATCHDOG_TIMEOUT * 5).is_none().then_some(());
    wait_for("the keep-alives to stop", is_silent);
    // systemd sends SIGABRT when the watchdog expires.
    cluster.signal(leader, Signal::ABORT);
    let aborted_at = Instant::now();
    assert_eq!(cluster.wait_exit(leader), Some(137));
    let (successor, next_term) = cluster.wait_agreed(&cluster.running());
    assert!(successor != leader && next_term > term);
    assert!(aborted_at.elapsed() < LONG_LEASE.lease() / 2, "failover waited for the lease");
    watch.check(false);
}

#[test]
fn leader_work_does_not_inherit_notify_socket() {
    let mut cluster = on_loopback(5, Timing::SHORT);
    let path = cluster.dir.path().join("notify");
    let _socket = UnixDatagram::bind(&path).unwrap();
    let environment = cluster.dir.path().join("environment");
    for (node, name) in NAMES.iter().enumerate() {
        let mut command = cluster.net(node).command(env!("CARGO_BIN_EXE_ringrift-p2p"));
        command.args(["exec", "--node", name, "--", "sh", "-c"]);
        command.arg("env >environment.new; mv environment.new environment; exec sleep 1000");
        command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "60000000");
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    let environment =
        wait_for("the command of the leader", || std::fs::read_to_string(&environment).ok());
    assert!(environment.contains("RINGRIFT_TERM="), "{environment}");
    assert!(
        !environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG_"),
        "{environment}"
    );
}
