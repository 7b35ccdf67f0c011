//! Tailscale addresses with real processes: names that only Tailscale can resolve, and addresses
//! that appear after startup.
//!
//! A script replaces the `tailscale` command. It either fails or replays output that
//! `tests/tailnet` recorded from the real daemon.

use core::fmt::Write as _;
use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use support::NAMES;
use support::cluster::{Timing, on_loopback};
use support::http::Client;
use support::net::Net;
use support::node::Node;
use support::process::{Process, SUPERVISED_FLAG, program};
use support::wait_for;
use tempfile::TempDir;

/// Recorded on machine `a` at 100.64.0.1, whose peers are `b` and `c`.
const RUNNING: &str = include_str!("../../../src/net/tailscale/testdata/running.json");
const STOPPED: &str = include_str!("../../../src/net/tailscale/testdata/stopped.json");
const USERSPACE: &str = include_str!("../../../src/net/tailscale/testdata/userspace.json");

/// Creates a fake `tailscale` command in `dir` that runs `script` there, and returns `dir`.
fn fake_tailscale(dir: &Path, script: &str) -> PathBuf {
    fs::create_dir_all(dir).unwrap();
    let path = dir.join("tailscale");
    fs::write(&path, format!("#!/bin/sh\ncd '{}'\n{script}\n", dir.display())).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    dir.to_owned()
}

/// Prepends `dir` to the command's `PATH`.
fn prepend_path(command: &mut Command, dir: &Path) {
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{}:{path}", dir.display()));
}

#[test]
fn tailscale_names_resolve_to_bound_address_family() {
    let mut cluster = on_loopback(3, Timing::LONG);
    let names = ["a", "b.test.ts.net", "c"];
    let ipv6_address = |node: usize| format!("fd7a:115c:a1e0:ab12:4843:cd96:6240:{}", node + 1);
    let mut text = cluster.config.read();
    text.truncate(text.find("hosts:").unwrap());
    text.push_str("hosts:\n");
    // Every node has an IPv4 and an IPv6 address. It binds the IPv6 one, so it must ignore its
    // peers' IPv4 addresses.
    for (node, name) in names.iter().enumerate() {
        cluster.net(0).ip(&format!("address add 100.64.0.{}/32 dev lo", node + 1));
        cluster.net(0).ip(&format!("address add {}/128 dev lo nodad", ipv6_address(node)));
        let http = format!("http: {{bind: {}}}", cluster.address(node));
        writeln!(
            text,
            "  {}: {{address: {name}, bind: '{}', {http}}}",
            NAMES[node],
            ipv6_address(node)
        )
        .unwrap();
    }
    cluster.config.write(&text);
    for node in 0..names.len() {
        let dir =
            fake_tailscale(&cluster.dir.path().join(format!("bin-{node}")), "cat status.json");
        fs::write(dir.join("status.json"), RUNNING).unwrap();
        let mut command = cluster.command(node);
        prepend_path(&mut command, &dir);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&[0, 1, 2]);
    let address = cluster.status(0).0["voters"][NAMES[1]]["address"].clone();
    assert_eq!(
        address,
        format!("[{}]:8770", ipv6_address(1)),
        "must match the bound address family"
    );
}

/// A single node in its own namespace, configured by one `hosts` entry.
struct SingleNode {
    net: Net,
    dir: TempDir,
    hosts_entry: String,
}

impl SingleNode {
    fn new(hosts_entry: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("ringrift-").tempdir().unwrap();
        Self { net: Net::new(&[]), dir, hosts_entry: hosts_entry.to_owned() }
    }

    /// Starts the node with `script` as its `tailscale` command.
    fn start(&self, script: &str, extra_args: &[&str]) -> Process {
        let config = self.config_path();
        let timing = "election: {heartbeat_interval: 100ms, lease: 1s}";
        let entry = &self.hosts_entry;
        let text =
            format!("voters: [a]\n{timing}\nhttp.admin_group: all\nhosts:\n  a: {{{entry}}}\n");
        fs::write(&config, text).unwrap();
        let node = Node::default().config(config).data_dir(self.dir.path().join("data"));
        let mut command = node.promise_in_data_dir().command(program(&self.net));
        command.args(extra_args);
        prepend_path(&mut command, &fake_tailscale(&self.bin_dir(), script));
        if self.notify_socket().exists() {
            command.env("NOTIFY_SOCKET", self.notify_socket());
        }
        Process::start(command, self.dir.path(), "a")
    }

    /// Runs a subcommand in the node's namespace, and returns its exit status and output.
    fn run_command(&self, args: &[&str]) -> (Option<i32>, String) {
        let mut command = program(&self.net);
        prepend_path(&mut command, &self.bin_dir());
        let output = command.args(args).output().unwrap();
        let combined = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&combined).into_owned())
    }

    /// Returns the path of the service manager's notification socket, which may not exist.
    fn notify_socket(&self) -> PathBuf {
        self.dir.path().join("manager")
    }

    fn config_path(&self) -> PathBuf {
        self.dir.path().join("distributed_hosts.yaml")
    }

    fn bin_dir(&self) -> PathBuf {
        self.dir.path().join("bin")
    }

    /// Returns whether `GET /leader` succeeds at `address`.
    fn serves_leader(&self, address: &str) -> bool {
        let http: SocketAddr = format!("{address}:8770").parse().unwrap();
        let deadline = Instant::now() + Duration::from_secs(5);
        let request = || {
            Client::connect(http).ok()?.request("GET", "/leader", || Instant::now() > deadline).ok()
        };
        self.net.within(request).is_some_and(|response| response.status == 200)
    }
}

/// A machine may boot before the switch or DHCP server that provides its address.
#[test]
fn service_waits_for_its_own_address() {
    let host = SingleNode::new("address: 10.0.2.7");
    // An interactive start fails immediately, with the exit status on which systemd retries.
    let mut interactive = host.start("exit 1", &[]);
    assert_eq!(interactive.wait().code(), Some(69));
    assert!(
        interactive.log().contains("cannot determine this node's name"),
        "{}",
        interactive.log()
    );
    let _manager = UnixDatagram::bind(host.notify_socket()).unwrap();
    let node = host.start("exit 1", &[]);
    wait_until_waiting_for_address(&node);
    host.net.ip("address add 10.0.2.7/32 dev lo");
    wait_for("the node", || host.serves_leader("10.0.2.7").then_some(()));
}

fn wait_until_waiting_for_address(node: &Process) {
    wait_for_log(node, "waiting for this node's address");
}

/// Waits for `text` to appear in the log, which is written asynchronously.
fn wait_for_log(node: &Process, text: &str) {
    wait_for(text, || node.log().contains(text).then_some(()));
}

#[test]
fn node_waits_for_tailscale_address() {
    // The node cannot even identify itself until the address appears.
    let host = SingleNode::new("tailscale_ip: 100.64.0.1, bind: tailscale");
    let node = host.start("exit 1", &[]);
    wait_until_waiting_for_address(&node);
    assert!(!host.serves_leader("127.0.0.1"));
    host.net.ip("address add 100.64.0.1/32 dev lo");
    wait_for("a leader", || host.serves_leader("100.64.0.1").then_some(()));
    assert!(
        host.serves_leader("127.0.0.1"),
        "loopback must be bound for local commands: {}",
        node.log()
    );
    wait_for_log(&node, "this node's address is now available");
}

#[test]
fn node_binds_address_reported_by_tailscale() {
    let host = SingleNode::new("address: a.example, bind: tailscale");
    let status_file = host.bin_dir().join("status.json");
    fs::create_dir_all(host.bin_dir()).unwrap();
    fs::write(&status_file, STOPPED).unwrap();
    let node = host.start("cat status.json", &["--node", "a"]);
    wait_until_waiting_for_address(&node);
    assert!(node.log().contains("Run `tailscale up`"), "{}", node.log());
    fs::write(&status_file, RUNNING).unwrap();
    host.net.ip("address add 100.64.0.1/32 dev lo");
    wait_for("a leader", || host.serves_leader("100.64.0.1").then_some(()));
    assert!(host.serves_leader("127.0.0.1"), "{}", node.log());
    assert!(!host.serves_leader("127.0.0.2"), "no other address may be bound: {}", node.log());
}

#[test]
fn missing_address_exits_69_with_advice() {
    for (entry, advice) in [
        (
            "address: 10.9.9.9, bind: 10.9.9.9",
            "10.9.9.9 required by `bind: 10.9.9.9`; correct the address",
        ),
        ("address: 10.9.9.9, bind: 10.9.9.9, bind_wait: 1", "after 1 s; correct the address"),
        (
            "tailscale_ip: 100.64.0.7, bind: tailscale, bind_wait: 1",
            "its Tailscale address is 100.64.0.1",
        ),
        (
            "address: a.example, bind: tailscale, bind_wait: 1",
            "100.64.0.1 required by `bind: tailscale`",
        ),
    ] {
        let host = SingleNode::new(entry);
        fs::create_dir_all(host.bin_dir()).unwrap();
        fs::write(host.bin_dir().join("status.json"), RUNNING).unwrap();
        let mut node = host.start("cat status.json", &["--node", "a"]);
        let code = node.wait().code();
        assert_eq!(code, Some(69), "{entry}: {}", node.log());
        assert!(node.log().contains(advice), "{entry}: {}", node.log());
        let should_wait = entry.contains("bind_wait");
        assert_eq!(
            node.log().contains("waiting for this node's address"),
            should_wait,
            "{}",
            node.log()
        );
    }
}

#[test]
fn node_can_be_stopped_while_waiting_for_address() {
    let host = SingleNode::new("tailscale_ip: 100.64.0.1, bind: tailscale");
    for extra_args in [&[][..], &[SUPERVISED_FLAG]] {
        let mut node = host.start("exit 1", extra_args);
        wait_until_waiting_for_address(&node);
        node.signal(Signal::TERM);
        let exit_status = node.wait_timeout(Duration::from_secs(10));
        assert!(exit_status.is_some(), "{extra_args:?}: {}", node.log());
        fs::remove_file(host.dir.path().join("a.log")).unwrap();
    }
}

#[test]
fn hanging_tailscale_command_does_not_block_startup() {
    let host = SingleNode::new("address: a.example, bind: 127.0.0.1");
    let node = host.start("exec sleep 1000", &["--node", "a"]);
    wait_for("a leader", || host.serves_leader("127.0.0.1").then_some(()));
    drop(node);
}

/// In userspace mode, Tailscale makes remote connections appear to come from localhost, so the node
/// must not trust them.
#[test]
fn userspace_mode_trusts_only_unix_socket() {
    for (entry, tailscale_output, has_address, is_refused) in [
        ("tailscale_ip: 100.64.0.1", USERSPACE, false, true),
        ("address: a.example", USERSPACE, false, true),
        // With Tailscale in another container, the missing address is the only evidence.
        ("tailscale_ip: 100.64.0.1", "", false, true),
        ("tailscale_ip: 100.64.0.1", "", true, false),
        ("tailscale_ip: 100.64.0.1", STOPPED, false, false),
        ("address: a.example", "", false, false),
    ] {
        let host = SingleNode::new(entry);
        fs::create_dir_all(host.bin_dir()).unwrap();
        fs::write(host.bin_dir().join("status.json"), tailscale_output).unwrap();
        if has_address {
            host.net.ip("address add 100.64.0.1/32 dev lo");
        }
        let _node = host.start("cat status.json", &["--node", "a"]);
        wait_for("a leader", || host.serves_leader("127.0.0.1").then_some(()));
        let post = || {
            Client::connect(([127, 0, 0, 1], 8770).into())?.request(
                "POST",
                "/election/drain",
                || false,
            )
        };
        let response = host.net.within(post).unwrap();
        let case = format!("{entry}, {} bytes, {has_address}", tailscale_output.len());
        assert_eq!(response.body.contains("userspace"), is_refused, "{case}: {response:?}");
        assert_eq!(response.status == 200, !is_refused, "{case}: {response:?}");
        let (code, text) = host.run_command(&["drain"]);
        assert_eq!(code, Some(0), "{case}: {text}");
    }
}
