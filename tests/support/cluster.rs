//! Configures, starts and queries the voters of a test.
//!
//! Nodes are identified by their index in [`NAMES`], so node 0 has the highest priority.

use core::fmt::Write as _;
use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Instant;
use tempfile::TempDir;

use crate::config::{ConfigFile, KEY, write_key_file};
use crate::http::{Client, Response};
use crate::net::Net;
use crate::node::{Node, promise_file};
use crate::process::{Process, program};
use crate::watch::{self, Watch};
use crate::{NAMES, WAIT_TIMEOUT, poll_until, scratch, wait_for};

/// The UDP and TCP port of every node.
pub const PORT: u16 = 8770;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The heartbeat interval and lease of a configuration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub lease_ms: u64,
}

impl Timing {
    /// The timing of `config/loopback.yaml`, for tests that wait for many leases to expire and
    /// tolerate an unplanned election.
    pub const SHORT: Self = Self { heartbeat_ms: 100, lease_ms: 400 };
    /// A lease that survives a busy machine, but is short enough to wait for.
    pub const STEADY: Self = Self { heartbeat_ms: 250, lease_ms: 2_500 };
    /// A lease that outlasts the test.
    pub const LONG: Self = Self { heartbeat_ms: 250, lease_ms: 60_000 };
    /// The defaults. The lease is chosen automatically, and `lease_ms` is its upper bound.
    pub const AUTO: Self = Self { heartbeat_ms: 400, lease_ms: 10_000 };

    pub const fn lease(self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }
}

/// Where a node runs.
#[derive(Clone)]
pub struct Host {
    pub net: Arc<Net>,
    /// The address in the configuration.
    pub address: Ipv4Addr,
    /// The HTTP address inside the namespace.
    pub http: SocketAddr,
}

/// A `/status` response.
#[derive(Clone, Debug)]
pub struct Status(pub Value);

impl Status {
    /// Returns a string field, or `None` if it is null.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.0[key].as_str()
    }

    /// Returns an integer field.
    #[track_caller]
    pub fn number(&self, key: &str) -> u64 {
        self.0[key].as_u64().unwrap_or_else(|| panic!("{key} is not an integer in {}", self.0))
    }
}

/// The voters of a test. Dropping it kills their processes, and prints their logs if the test
/// failed.
pub struct Cluster {
    /// Holds the configuration, the stores and the logs.
    pub dir: TempDir,
    pub config: ConfigFile,
    hosts: Vec<Host>,
    nodes: Vec<Option<Process>>,
}

/// Creates up to five voters on the loopback addresses of one namespace, whose hosts file resolves
/// [`NAMES`].
pub fn on_loopback(voters: usize, timing: Timing) -> Cluster {
    Cluster::new(timing, loopback_hosts(voters))
}

/// Like [`on_loopback`], but keeps the files on a real disk.
pub fn on_disk(voters: usize, timing: Timing) -> Cluster {
    Cluster::new_in(&scratch::on_disk(), timing, loopback_hosts(voters))
}

fn loopback_hosts(voters: usize) -> Vec<Host> {
    let addresses = NAMES.map(loopback_address);
    let lines: Vec<_> = addresses.iter().map(ToString::to_string).zip(NAMES).collect();
    let net = Arc::new(Net::new(&lines));
    let host = |address| {
        let http = SocketAddr::new(IpAddr::V4(address), PORT);
        Host { net: Arc::clone(&net), address, http }
    };
    addresses.into_iter().take(voters).map(host).collect()
}

/// Returns the address of a voter in `config/loopback.yaml`.
fn loopback_address(name: &str) -> Ipv4Addr {
    let config = include_str!("../../config/loopback.yaml");
    let rest =
        config.split_once(&format!("\n  {name}:\n    address: ")).expect("expected a host").1;
    rest.lines().next().and_then(|address| address.parse().ok()).expect("expected an address")
}

impl Cluster {
    /// Creates one voter per host, named from [`NAMES`], without starting any.
    pub fn new(timing: Timing, hosts: Vec<Host>) -> Self {
        Self::new_in(&tempfile::env::temp_dir(), timing, hosts)
    }

    fn new_in(parent: &Path, timing: Timing, hosts: Vec<Host>) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("ringrift-")
            .tempdir_in(parent)
            .expect("create the directory");
        let config_dir = dir.path().join("config");
        fs::create_dir(&config_dir).expect("create the directory");
        let text = yaml(timing, &hosts, dir.path());
        let config = ConfigFile::create(config_dir.join("distributed_hosts.yaml"), &text);
        let nodes = hosts.iter().map(|_| None).collect();
        Self { dir, config, hosts, nodes }
    }

    #[expect(clippy::len_without_is_empty, reason = "a cluster is never empty")]
    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    /// Returns the namespace of `node`.
    pub fn net(&self, node: usize) -> &Arc<Net> {
        &self.hosts[node].net
    }

    /// Returns the configured address of `node`.
    pub fn address(&self, node: usize) -> Ipv4Addr {
        self.hosts[node].address
    }

    /// Returns the HTTP address of `node`.
    pub fn http(&self, node: usize) -> SocketAddr {
        self.hosts[node].http
    }

    /// Returns the base URL of the HTTP API of `node`.
    pub fn url(&self, node: usize) -> String {
        format!("http://{}", self.http(node))
    }

    /// Returns the data directory of `node`.
    pub fn store(&self, node: usize) -> PathBuf {
        self.dir.path().join("data").join(NAMES[node])
    }

    /// Returns a command that runs `node` under a supervisor, as in production. It finds the
    /// configuration in its working directory.
    pub fn supervised_command(&self, node: usize) -> Command {
        self.command_of(node, Node::named(NAMES[node]))
    }

    /// Returns a command that runs `node` without a supervisor, so that no crash release follows if
    /// it is killed.
    pub fn command(&self, node: usize) -> Command {
        self.command_of(node, Node::named(NAMES[node]).without_supervisor())
    }

    /// Returns a command that runs a node with these options on `host`, with the cluster's
    /// configuration.
    pub fn command_of(&self, host: usize, options: Node) -> Command {
        let mut command = options.command(program(self.net(host)));
        command.current_dir(self.dir.path());
        command
    }

    /// Starts `node` without a supervisor.
    pub fn start(&mut self, node: usize) {
        self.start_with(node, self.command(node));
    }

    /// Starts `node` under a supervisor, with another binary.
    pub fn start_binary(&mut self, node: usize, binary: &Path) {
        let mut command = Node::named(NAMES[node]).command(self.net(node).command(binary));
        command.current_dir(self.dir.path());
        self.start_with(node, command);
    }

    /// Starts `node` with this command.
    pub fn start_with(&mut self, node: usize, command: Command) {
        let process = Process::start(command, self.dir.path(), NAMES[node]);
        self.nodes[node] = Some(process);
    }

    /// Starts an additional node with this name at its own address, on the host of node 0.
    pub fn start_extra(&self, name: &str, address: &str, store: &Path) -> Process {
        let node = Node::named(name)
            .address(address)
            .data_dir(store)
            .promise_in_data_dir()
            .without_supervisor();
        Process::start(self.command_of(0, node), self.dir.path(), &format!("{name}-{address}"))
    }

    /// Signals the node process itself rather than its supervisor.
    #[track_caller]
    pub fn signal_node(&self, node: usize, signal: Signal) {
        let pid = i32::try_from(self.status(node).number("pid")).ok().and_then(Pid::from_raw);
        watch::wait_until_nodes_polled();
        kill_process(pid.expect("the PID should be valid"), signal).expect("signal the process");
    }

    /// Enables gossip encryption with [`KEY`] for nodes that start from now on.
    pub fn encrypt(&self) {
        self.config.append(&write_key_file(self.dir.path(), KEY));
    }

    /// Restores the default rule for admins, so that admin commands need the Unix socket.
    pub fn restrict_admins(&self) {
        self.config.remove_key("http.admin_group");
    }

    pub fn start_all(&mut self) {
        (0..self.len()).for_each(|node| self.start(node));
    }

    /// Returns the process of a running node.
    #[track_caller]
    pub fn process(&mut self, node: usize) -> &mut Process {
        self.nodes[node].as_mut().expect("the node was started")
    }

    /// Kills `node` with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        self.process(node).kill();
        self.nodes[node] = None;
    }

    pub fn signal(&mut self, node: usize, signal: Signal) {
        self.process(node).signal(signal);
    }

    /// Deletes the promise file of `node`, as a reboot would.
    pub fn forget_promises(&self, node: usize) {
        let _may_be_gone = fs::remove_file(promise_file(NAMES[node], &self.store(node)));
    }

    /// Waits for `node` to exit, and returns its exit status.
    #[track_caller]
    pub fn wait_exit(&mut self, node: usize) -> Option<i32> {
        let code = self.process(node).wait().code();
        self.nodes[node] = None;
        code
    }

    /// Returns the nodes that have been started and not yet killed or waited for.
    pub fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|&node| self.nodes[node].is_some()).collect()
    }

    /// Sends a request to `node`. Returns `None` if it does not respond.
    pub fn request(&self, node: usize, method: &str, path: &str) -> Option<Response> {
        self.request_with(node, method, path, "")
    }

    /// Like [`Self::request`], with additional header lines that each end in CRLF.
    pub fn request_with(
        &self,
        node: usize,
        method: &str,
        path: &str,
        headers: &str,
    ) -> Option<Response> {
        let Host { net, http, .. } = &self.hosts[node];
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        net.within(|| {
            let mut client = Client::connect(*http).ok()?;
            client.request_with(method, path, headers, || Instant::now() > deadline).ok()
        })
    }

    /// Returns a CLI command that runs on the host of `node`, with `--url` pointing at that node.
    pub fn cli(&self, node: usize, args: &[&str]) -> Command {
        let mut command = program(self.net(node));
        command.args(args).args(["--url", &self.url(node)]);
        command
    }

    /// Returns the `/status` of `node` if it responds.
    pub fn try_status(&self, node: usize) -> Option<Status> {
        let response = self.request(node, "GET", "/status")?;
        serde_json::from_str(&response.body).ok().map(Status)
    }

    /// Waits until `node` responds to HTTP requests.
    #[track_caller]
    pub fn wait_until_up(&self, node: usize) {
        self.status(node);
    }

    /// Waits for the `/status` of `node`.
    #[track_caller]
    pub fn status(&self, node: usize) -> Status {
        wait_for("a /status response", || self.try_status(node))
    }

    /// Returns the sum of all samples of `node` whose series starts with `name`.
    #[track_caller]
    pub fn metric(&self, node: usize, name: &str) -> f64 {
        let text = wait_for("a /metrics response", || self.request(node, "GET", "/metrics")).body;
        let samples = text.lines().filter(|line| line.starts_with(name));
        samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Returns how often the event loop of `node` was more than 100 ms late, or 0 if the node does
    /// not respond.
    pub fn late_loops(&self, node: usize) -> u64 {
        let text =
            self.request(node, "GET", "/metrics").map(|response| response.body).unwrap_or_default();
        let count = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|value| value.trim().parse::<u64>().ok()).unwrap_or(0)
        };
        let total = count("ringrift_p2p_loop_delay_seconds_count ");
        total - count("ringrift_p2p_loop_delay_seconds_bucket{le=\"0.1\"} ").min(total)
    }

    /// Returns the leader and term on which all of `nodes` agree. The leader must be one of them.
    pub fn agreed(&self, nodes: &[usize]) -> Option<(usize, u64)> {
        let first = self.try_status(*nodes.first()?)?;
        let leader = NAMES.iter().position(|name| first.text("leader_id") == Some(name))?;
        let term = first.number("term");
        let agrees = |status: &Status| {
            let is_leader = status.text("node_id") == first.text("leader_id");
            status.text("leader_id") == first.text("leader_id")
                && status.number("term") == term
                && status.0["is_leader"] == is_leader
                && status.text("no_leader_reason").is_none()
        };
        // Stop querying at the first disagreement.
        let mut others = nodes.iter().skip(1).map(|&node| self.try_status(node));
        let all_agree =
            agrees(&first) && others.all(|status| status.is_some_and(|status| agrees(&status)));
        // `/status` reports the highest known term, which differs from the leader's until the
        // leader catches up.
        let follows = |&node: &usize| {
            let response = self.request(node, "GET", "/leader")?;
            let body: Value = serde_json::from_str(&response.body).ok()?;
            Some(body["term"] == term && (response.status == 200) == (node == leader))
        };
        let all_follow = || nodes.iter().all(|node| follows(node) == Some(true));
        (all_agree && nodes.contains(&leader) && all_follow()).then_some((leader, term))
    }

    /// Waits until all of `nodes` agree on a leader, and returns the leader and its term.
    #[track_caller]
    pub fn wait_agreed(&self, nodes: &[usize]) -> (usize, u64) {
        let Some(agreed) = poll_until(WAIT_TIMEOUT, || self.agreed(nodes)) else {
            panic!("{nodes:?} do not agree on a leader:\n{}", self.views());
        };
        watch::wait_until_nodes_polled();
        agreed
    }

    /// Transfers leadership to `node`, retrying if refused: on a busy machine the voter may not be
    /// ready yet.
    #[track_caller]
    pub fn transfer_to(&self, node: usize) {
        wait_for("the leadership transfer", || {
            let (leader, _) = self.agreed(&self.running())?;
            if leader != node {
                let _may_be_refused = self.cli(leader, &["transfer", "--to", NAMES[node]]).output();
            }
            (leader == node).then_some(())
        });
    }

    /// Makes `leader` step down, retrying if refused: on a busy machine no successor may be ready
    /// yet.
    #[track_caller]
    pub fn step_down(&self, leader: usize) {
        wait_for("a successor", || {
            let output = self.cli(leader, &["step-down"]).output().expect("run the command");
            output.status.success().then_some(())
        });
    }

    /// Waits until each of `nodes` reports that there is no leader, and returns their reasons.
    #[track_caller]
    pub fn wait_leaderless(&self, nodes: &[usize]) -> Vec<String> {
        let reason = |&node: &usize| {
            let status = self.try_status(node)?;
            let reason = status.text("no_leader_reason").filter(|reason| !reason.is_empty());
            reason.filter(|_| status.text("leader_id").is_none()).map(ToOwned::to_owned)
        };
        let reasons = poll_until(WAIT_TIMEOUT, || nodes.iter().map(reason).collect());
        reasons.unwrap_or_else(|| {
            panic!("{nodes:?} report a leader, or no reason for having none:\n{}", self.views())
        })
    }

    /// Waits until every running node considers exactly the running nodes alive.
    #[track_caller]
    pub fn wait_settled(&self) {
        let running = self.running();
        let settled = || {
            let sees_running_nodes = |&node: &usize| {
                let status = self.try_status(node)?;
                let has_expected_liveness = |&(other, name): &(usize, &str)| {
                    status.0["voters"][name]["alive"] == running.contains(&other)
                };
                let nodes = NAMES.iter().copied().enumerate().take(self.len());
                (nodes.filter(has_expected_liveness).count() == self.len()
                    && status.number("alive_peers") as usize + 1 == running.len()
                    && status.number("suspect_peers") == 0)
                    .then_some(())
            };
            running.iter().map(sees_running_nodes).collect::<Option<()>>()
        };
        if poll_until(WAIT_TIMEOUT, settled).is_none() {
            panic!("{running:?} do not see each other:\n{}", self.views());
        }
    }

    /// Starts watching all hosts for leadership claims.
    pub fn watch(&self) -> Watch {
        Watch::start(self.hosts.iter().map(|host| (Arc::clone(&host.net), host.http)))
    }

    /// Copies the logs, and the other files directly in [`Self::dir`], to the directory `target`.
    pub fn save_files(&self, target: &Path) -> std::io::Result<()> {
        fs::create_dir_all(target)?;
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if entry.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
                fs::copy(entry.path(), target.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    /// Summarizes each node's current view, for failure messages.
    pub fn views(&self) -> String {
        let keys = ["leader_id", "term", "role", "alive_peers", "no_leader_reason"];
        let mut text = String::new();
        for (node, name) in NAMES.iter().enumerate().take(self.len()) {
            let view = self
                .try_status(node)
                .map(|status| keys.map(|key| format!("{key} {}", status.0[key])).join(", "));
            let view = view.as_deref().unwrap_or("no response");
            let late_count = self.late_loops(node);
            let _infallible = writeln!(text, "{node} {name}: {view}, loop late {late_count} times");
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        for (node, name) in NAMES.iter().enumerate().take(self.len()) {
            if thread::panicking() {
                show_log(&self.dir.path().join(format!("{name}.log")));
            }
            self.forget_promises(node);
        }
    }
}

/// Prints the end of a log.
fn show_log(path: &Path) {
    let Ok(log) = fs::read_to_string(path) else { return };
    let lines: Vec<_> = log.lines().collect();
    eprintln!("-- {}", path.display());
    lines[lines.len().saturating_sub(40)..].iter().for_each(|line| eprintln!("{line}"));
}

/// Renders the configuration in the layout of `config/distributed_hosts.yaml`.
fn yaml(timing: Timing, hosts: &[Host], dir: &Path) -> String {
    let mut nodes_by_address: Vec<usize> = (0..hosts.len()).collect();
    nodes_by_address.sort_by_key(|&node| hosts[node].address);
    let Timing { heartbeat_ms, lease_ms } = timing;
    let mut text = format!("cluster: test\ndata_dir: {}\nvoters:\n", dir.join("data").display());
    let mut add = |line: String| {
        text.push_str(&line);
        text.push('\n');
    };
    for &node in &nodes_by_address {
        add(format!("  - {}", NAMES[node]));
    }
    let lease = if timing == Timing::AUTO { "auto".into() } else { format!("{lease_ms}ms") };
    add(format!("election:\n  heartbeat_interval: {heartbeat_ms}ms\n  lease: {lease}"));
    add(format!("  peer_timeout: {}ms", lease_ms.max(2_000)));
    add(format!("  election_timeout: {}ms", lease_ms.clamp(500, 30_000)));
    // Keep preemption out of even the slowest test.
    add(String::from("  preempt_delay: 3600"));
    // Tests send admin commands over TCP. See `Cluster::restrict_admins`.
    add(String::from("http.admin_group: all"));
    add(String::from("hosts:"));
    for &node in &nodes_by_address {
        add(format!("  {}:\n    tailscale_ip: {}", NAMES[node], hosts[node].address));
        add(format!("    priority: {}", node + 1));
        if node < 3 {
            add(String::from("    gpu: yes, one"));
        }
    }
    text
}
