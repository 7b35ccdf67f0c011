//! Launches the nodes of a benchmark.
//!
//! Unlike the tests' `Cluster`, it adds nothing that would distort a measurement: it executes the
//! binary directly, and sends requests from the calling thread. It also supports any number of
//! nodes, any binary, and machines without namespaces.

use core::fmt::Write as _;
use core::ops::Range;
use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use tempfile::TempDir;

use crate::bridge::Bridge;
use crate::config::{ConfigFile, KEY, write_key_file};
use crate::delay::PacketDelay;
use crate::http::{Client, Response};
use crate::net::Net;
use crate::network;
use crate::node::Node;
use crate::process::Process;
use crate::report::other_program;
use crate::target::Target;
use crate::{NAMES, wait_for};

pub const PORT: u16 = 8770;

/// The default node names: the voters, highest priority first, and then an observer.
pub const ALL: [&str; 6] = [NAMES[0], NAMES[1], NAMES[2], NAMES[3], NAMES[4], "observer"];

/// The maximum number of voters. Any further nodes are observers.
pub const VOTERS: usize = 5;

/// The timing of most benchmarks.
pub const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 1_000, probe_ms: 250 };

/// The heartbeat interval with the default timing.
pub const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(140);

/// Outlasts the lease of 2.8 s that comes with a vote.
pub const AFTER_ELECTION: Duration = Duration::from_secs(3);

/// The timing of a configuration.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub heartbeat_ms: u32,
    pub lease_ms: u32,
    /// The membership probe interval.
    pub probe_ms: u32,
}

struct Host {
    name: String,
    net: Option<Arc<Net>>,
    address: Ipv4Addr,
}

/// Hosts and their nodes, which are killed on drop.
pub struct Lab {
    dir: TempDir,
    pub config: ConfigFile,
    hosts: Vec<Host>,
    nodes: Vec<Option<Process>>,
    bridge: Option<Bridge>,
    /// Delays the packets between hosts.
    packet_delay: Option<PacketDelay>,
    /// The namespace in which the benchmark started.
    original_namespace: Option<File>,
    /// Whether nodes run under a supervisor, as in production.
    pub supervised: bool,
    /// The binary that the nodes run.
    pub program: String,
}

impl Lab {
    /// Creates five voters, and optionally an observer, on loopback addresses.
    pub fn on_loopback(timing: Timing, with_observer: bool) -> Self {
        Self::on_loopback_with(Some(timing), with_observer)
    }

    /// Creates five voters with the default timing but no preemption: on separate hosts, or without
    /// root on loopback addresses.
    pub fn with_default_timing() -> Self {
        let lab =
            Self::on_links(None, VOTERS).unwrap_or_else(|| Self::on_loopback_with(None, false));
        lab.config.replace("hosts:\n", "election:\n  preempt_delay: 3600\nhosts:\n");
        lab
    }

    fn on_loopback_with(timing: Option<Timing>, with_observer: bool) -> Self {
        let net = Net::try_new(&[]).ok().map(Arc::new);
        if net.is_none() {
            println!(
                "no network namespaces: using 127.0.0.1 to 127.0.0.6 on this machine, port {PORT}"
            );
        }
        let names = ALL.into_iter().take(VOTERS + usize::from(with_observer)).map(str::to_owned);
        Self::new(disk(), timing, loopback_hosts(net, names), None)
    }

    /// Creates nodes with these names on the loopback addresses of a new namespace. Returns `None`
    /// without root.
    pub fn with_names(timing: Timing, names: impl Iterator<Item = String>) -> Option<Self> {
        let net = Arc::new(Net::try_new(&[]).ok()?);
        Some(Self::new(disk(), Some(timing), loopback_hosts(Some(net), names), None))
    }

    /// Creates voters on separate hosts that are linked by a bridge. Without `timing`, they use the
    /// defaults. Returns `None` without root.
    pub fn on_links(timing: Option<Timing>, voters: usize) -> Option<Self> {
        Self::on_links_in(disk(), timing, voters)
    }

    /// Like [`Self::on_links`] with the default timing, but keeps all files in memory. Concurrent
    /// labs would otherwise stall each other on the one disk.
    pub fn in_memory(voters: usize) -> Option<Self> {
        Self::on_links_in("/dev/shm", None, voters)
    }

    /// Starts two servers and then a witness [in memory](Self::in_memory), with the binary `program`.
    pub fn start_with_witness(program: String) -> Self {
        let mut lab = Self::in_memory(3).expect("the lab should have network namespaces");
        (lab.supervised, lab.program) = (true, program);
        lab.configure_witness();
        (0..lab.len()).for_each(|host| lab.start(host));
        lab
    }

    /// Makes the third host a witness. As after `setup`, only faults change the leader.
    pub fn configure_witness(&self) {
        self.config.replace("hosts:\n", "election: {failback: false}\nhosts:\n");
        let entry = format!("  {}:\n", ALL[2]);
        self.config.replace(&entry, &format!("{entry}    priority: never\n"));
    }

    fn on_links_in(parent: &str, timing: Option<Timing>, voters: usize) -> Option<Self> {
        let bridge = Bridge::try_new().ok()?;
        let mut hosts = Vec::new();
        for (host, &name) in ALL[..voters].iter().enumerate() {
            let address = network::address(host);
            let net = Arc::new(bridge.add_host(host, address));
            hosts.push(Host { name: name.to_owned(), net: Some(net), address });
        }
        Some(Self::new(parent, timing, hosts, Some(bridge)))
    }

    fn new(parent: &str, timing: Option<Timing>, hosts: Vec<Host>, bridge: Option<Bridge>) -> Self {
        let dir = tempfile::Builder::new().prefix("bench-").tempdir_in(parent);
        let mut dir = dir.expect("create the directory");
        if std::env::var_os("BENCH_KEEP").is_some() {
            dir.disable_cleanup(true);
            println!("keeping the nodes' logs in {}", dir.path().display());
        }
        let config = ConfigFile::create(dir.path().join("config.yaml"), &yaml(timing, &hosts));
        let nodes = hosts.iter().map(|_| None).collect();
        let uses_namespaces = hosts.iter().any(|host| host.net.is_some());
        let original_namespace = uses_namespaces
            .then(|| File::open("/proc/thread-self/ns/net").expect("open the current namespace"));
        Self {
            dir,
            config,
            hosts,
            nodes,
            bridge,
            packet_delay: None,
            original_namespace,
            supervised: false,
            program: program(),
        }
    }

    /// Adds latency and packet loss to the links between hosts.
    pub fn degrade(&mut self, delay: Range<Duration>, lost_percent: u8) {
        let nets = || self.hosts.iter().filter_map(|host| host.net.as_deref());
        for net in nets() {
            net.nft(&format!(
                "add table inet loss\n\
                 add chain inet loss input {{ type filter hook input priority 0; }}\n\
                 add rule inet loss input iif eth0 numgen random mod 100 < {lost_percent} drop\n"
            ));
        }
        self.packet_delay = Some(PacketDelay::start(nets(), delay));
    }

    /// Blocks UDP to and from these hosts.
    pub fn block_udp(&self, blocked: Range<usize>) {
        for (index, host) in self.hosts.iter().enumerate() {
            let mut rules = String::from(
                "add table inet blocked\nadd chain inet blocked input { type filter hook input priority 0; }\n",
            );
            if blocked.contains(&index) {
                rules += "add rule inet blocked input iif eth0 meta l4proto udp drop\n";
            }
            for other in self.hosts.get(blocked.clone()).unwrap_or_default() {
                let rule = format!("ip saddr {} iif eth0 meta l4proto udp drop", other.address);
                rules += &format!("add rule inet blocked input {rule}\n");
            }
            if let Some(net) = &host.net {
                net.nft(&rules);
            }
        }
    }

    #[expect(clippy::len_without_is_empty, reason = "a lab is never empty")]
    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    /// Returns the namespace of `node`, or `None` without root.
    pub fn net(&self, node: usize) -> Option<Arc<Net>> {
        self.hosts[node].net.clone()
    }

    /// Moves the calling thread into the namespace of `node`.
    pub fn enter(&self, node: usize) {
        if let Some(net) = &self.hosts[node].net {
            net.enter();
        }
    }

    /// Returns a command that runs `program` on the host of `node`, in its own process group.
    pub fn command(&self, node: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command =
            self.net(node).expect("the lab should have network namespaces").command(program);
        command.process_group(0);
        command
    }

    /// Starts `node`, which dies with the calling thread.
    pub fn start(&mut self, node: usize) {
        self.start_with_work(node, &[]);
    }

    /// Like [`Self::start`], but the node runs the command `work` while it leads, unless that is
    /// empty.
    pub fn start_with_work(&mut self, node: usize, work: &[&str]) {
        self.enter(node);
        let name = &self.hosts[node].name;
        let mut options = Node::named(name)
            .config(self.config.path())
            .data_dir(self.path(name))
            .promise_in_data_dir()
            .option("--die-with-parent", std::process::id().to_string())
            .exec(work);
        if !self.supervised {
            options = options.without_supervisor();
        }

        let mut command = options.command(Command::new(&self.program));
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("RINGRIFT_") && text != "RINGRIFT_LOG" {
                command.env_remove(name);
            }
        }
        self.nodes[node] = Some(Process::start(command, self.dir.path(), name));
    }

    pub fn start_unless_running(&mut self, node: usize) {
        if self.nodes[node].is_none() {
            self.start(node);
        }
    }

    /// Stops all running nodes, wipes their stores, and starts every node.
    pub fn restart_empty(&mut self) {
        for node in 0..self.len() {
            if self.nodes[node].is_some() {
                self.signal(node, Signal::TERM);
                self.wait_exit(node);
            }
        }
        self.wipe();
        (0..self.len()).for_each(|node| self.start(node));
    }

    /// Enables gossip encryption with [`KEY`] for nodes that start from now on.
    pub fn encrypt(&self) {
        self.config.append(&write_key_file(self.dir.path(), KEY));
    }

    /// Returns the PID of a running node.
    pub fn pid(&self, node: usize) -> Pid {
        self.nodes[node].as_ref().expect("the node was started").pid()
    }

    /// Returns the PID of the node process itself. [`Self::pid`] returns its supervisor, if it has
    /// one.
    pub fn node_pid(&self, node: usize) -> Pid {
        let status = self.status(node).expect("the node should respond");
        let pid = status["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        pid.and_then(Pid::from_raw).expect("the PID should be valid")
    }

    pub fn signal(&self, node: usize, signal: Signal) {
        kill_process(self.pid(node), signal).expect("signal the child");
    }

    /// Waits for `node` to exit.
    pub fn wait_exit(&mut self, node: usize) {
        self.nodes[node].take().expect("the node was started").reap();
    }

    /// Deletes the promise of a stopped node, as a reboot does.
    pub fn forget_promise(&self, node: usize) {
        let _may_not_exist = fs::remove_file(self.path(&self.hosts[node].name).join("promise"));
    }

    /// Deletes the store of a stopped node.
    pub fn wipe_one(&self, node: usize) {
        fs::remove_dir_all(self.path(&self.hosts[node].name)).expect("remove the data directory");
    }

    /// Deletes the stores of all nodes, which must be stopped.
    pub fn wipe(&self) {
        for host in &self.hosts {
            let _may_not_exist = fs::remove_dir_all(self.path(&host.name));
        }
    }

    /// Returns the bridge, which has host N on port N.
    pub fn bridge(&self) -> &Bridge {
        self.bridge.as_ref().expect("the hosts have links")
    }

    /// Returns the HTTP address of `node`.
    pub fn http(&self, node: usize) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.hosts[node].address), PORT)
    }

    /// Sends a GET request to `node`. Returns `None` if it does not respond.
    pub fn get(&self, node: usize, path: &str) -> Option<Response> {
        self.enter(node);
        Client::connect(self.http(node)).ok()?.request("GET", path, || true).ok()
    }

    /// Sends a POST request to `node`, and asserts that it succeeds.
    pub fn post(&self, node: usize, path: &str, body: &str) {
        self.enter(node);
        // Without a token, a node accepts commands only from a loopback address.
        let localhost = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        let host = if self.bridge.is_some() { localhost } else { self.http(node) };
        let mut stream = TcpStream::connect(host).expect("connect to the node");
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).expect("send the request");
        let response = io::read_to_string(stream).expect("read the response");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }

    /// Returns the `/status` of `node` if it responds.
    pub fn status(&self, node: usize) -> Option<Value> {
        serde_json::from_str(&self.get(node, "/status")?.body).ok()
    }

    /// Waits until every node follows the same leader and considers all others alive. Returns the
    /// leader.
    pub fn wait_settled(&self) -> usize {
        self.wait_followed(|status| {
            status["alive_peers"] == self.len() - 1 && status["suspect_peers"] == 0
        })
    }

    /// Waits until every node follows the same leader and its status satisfies `is_ready`. Returns
    /// the leader.
    pub fn wait_followed(&self, is_ready: impl Fn(&Value) -> bool) -> usize {
        wait_for("all nodes to agree on a leader", || {
            let leader_of = |node| {
                let status = self.status(node).filter(&is_ready)?;
                self.hosts.iter().position(|host| status["leader_id"] == host.name)
            };
            let leaders: Option<Vec<_>> = (0..self.len()).map(leader_of).collect();
            leaders
                .filter(|leaders| leaders.iter().all(|&leader| leader == leaders[0]))
                .map(|leaders| leaders[0])
        })
    }

    /// Returns the log of `node`, across all its restarts.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_path(node)).unwrap_or_default()
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.path(&format!("{}.log", self.hosts[node].name))
    }

    /// Returns a path in the benchmark's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Some(original_namespace) = &self.original_namespace {
            // Leave the namespace first, because dropping it kills every process inside.
            let network = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(original_namespace.as_fd(), network)
                .expect("return to the original namespace");
        }
        for node in 0..self.len() {
            let Some(process) = self.nodes[node].take() else { continue };
            drop(process);
            if thread::panicking() {
                eprintln!("-- {}\n{}", self.hosts[node].name, self.log(node));
            }
        }
    }
}

/// Returns a directory on a real disk, for the stores. /tmp may be in memory.
fn disk() -> &'static str {
    Target::current().temp_dir
}

/// Returns the path of the binary to measure.
pub fn program() -> String {
    other_program().unwrap_or_else(|| Target::current().binary.to_owned())
}

/// Sleeps for a fraction of `period`. The fractions of successive runs cover the period evenly.
pub fn sleep_phase_offset(run: usize, period: Duration) {
    let steps = u32::try_from(run).unwrap_or(0);
    thread::sleep(period.mul_f64((f64::from(steps) * 0.618_034).fract()));
}

/// Assigns addresses from 127.0.0.1 upwards.
fn loopback_hosts(net: Option<Arc<Net>>, names: impl Iterator<Item = String>) -> Vec<Host> {
    let addresses = (Ipv4Addr::LOCALHOST.to_bits()..).map(Ipv4Addr::from_bits);
    names.zip(addresses).map(|(name, address)| Host { name, net: net.clone(), address }).collect()
}

fn yaml(timing: Option<Timing>, hosts: &[Host]) -> String {
    let mut text = String::from("cluster: bench\nvoters:\n");
    let mut add = |line: String| {
        let _infallible = writeln!(text, "{line}");
    };
    for Host { name, .. } in hosts.iter().take(VOTERS) {
        add(format!("  - {name}"));
    }
    if let Some(Timing { heartbeat_ms, lease_ms, probe_ms }) = timing {
        add(format!("election:\n  heartbeat_interval: {heartbeat_ms}ms\n  lease: {lease_ms}ms"));
        // Disable preemption, so that only faults change the leader.
        add(String::from("  preempt_delay: 3600"));
        add(format!("membership:\n  probe_interval: {probe_ms}ms"));
    }
    // Benchmarks send admin commands over TCP.
    add(String::from("http.admin_group: all"));
    add(String::from("hosts:"));
    for Host { name, address, .. } in hosts {
        add(format!("  {name}:\n    address: {address}"));
    }
    text
}
