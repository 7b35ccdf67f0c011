//! A cluster for tests that change the voter set.

use core::time::Duration;
use serde_json::Value;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;

use crate::config::ConfigFile;
use crate::http::Client;
use crate::net::Net;
use crate::node::Node;
use crate::process::{Process, program};
use crate::watch::Watch;
use crate::{poll_until, wait_for};

/// The hosts in the configuration, all on one loopback interface.
pub const HOSTS: [&str; 10] = ["a", "b", "c", "d", "e", "v", "w", "x", "y", "z"];

/// The timeout for a voter change on a busy machine.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster whose size, node names and addresses change during a test.
pub struct DynamicCluster {
    pub dir: TempDir,
    pub config: ConfigFile,
    pub net: Arc<Net>,
    pub nodes: Vec<Option<Process>>,
}

pub fn address(host: usize) -> SocketAddr {
    // Avoid 127.0.0.1, which is the source address of the test's own requests.
    let [high, low] = [host / 200 + 1, host % 200 + 1].map(|part| part as u8);
    SocketAddr::from(([127, 0, high, low], 8770))
}

/// Returns a host's name. Hosts beyond [`HOSTS`] are not in the configuration.
pub fn name(host: usize) -> String {
    HOSTS.get(host).map_or_else(|| format!("rented-{host}"), |name| (*name).to_owned())
}

impl Drop for DynamicCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (host, process) in self.nodes.iter().enumerate() {
                let log = process.as_ref().map(Process::log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("-- {}", name(host));
                lines[lines.len().saturating_sub(40)..].iter().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

impl DynamicCluster {
    /// Configures the first `voters` hosts to bootstrap a cluster, with `extra` settings.
    pub fn new(voters: usize, extra: &str) -> Self {
        let lines: Vec<(String, &str)> =
            (0..).zip(HOSTS).map(|(index, name)| (address(index).ip().to_string(), name)).collect();
        let net = Arc::new(Net::new(&lines));
        let dir =
            tempfile::Builder::new().prefix("ringrift-").tempdir().expect("create the directory");
        let mut text = format!("cluster: test\nvoters: [{}]\n{extra}", HOSTS[..voters].join(", "));
        text += "election:\n  heartbeat_interval: 100ms\n  lease: 2500ms\n  peer_timeout: 2500ms\n";
        text += "  election_timeout: 500ms\nhosts:\n";
        for (index, name) in (0..).zip(HOSTS) {
            writeln!(text, "  {name}: {{address: {}}}", address(index).ip())
                .expect("write to a string");
        }
        let config = ConfigFile::create(dir.path().join("config.yaml"), &text);
        Self { dir, config, net, nodes: HOSTS.iter().map(|_| None).collect() }
    }

    /// Starts the nodes and transfers leadership to the first. Tests then know which node leads,
    /// which matters because a restarted leader releases its lease early.
    pub fn running(voters: usize, nodes: usize, extra: &str) -> (Self, Watch) {
        let mut cluster = Self::new(voters, extra);
        (0..nodes).for_each(|node| cluster.start(node));
        cluster.wait_voters(&HOSTS[..voters]);
        wait_for("the first node to lead", || {
            let leader = cluster.leader()?;
            if leader != 0 {
                let mut transfer = program(&cluster.net);
                transfer.args(["transfer", "--to", HOSTS[0], "--url"]);
                let _may_be_refused = transfer.arg(address(leader).to_string()).output();
            }
            (leader == 0).then_some(())
        });
        let watch = cluster.watch(0..nodes);
        (cluster, watch)
    }

    pub fn watch(&self, nodes: impl Iterator<Item = usize>) -> Watch {
        Watch::start(nodes.map(|node| (Arc::clone(&self.net), address(node))))
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join("data").join(name(node))
    }

    pub fn start(&mut self, node: usize) {
        self.start_at(node, address(node));
    }

    pub fn start_at(&mut self, node: usize, listen_address: SocketAddr) {
        self.start_with_options(node, listen_address, &[]);
    }

    pub fn start_with_options(
        &mut self,
        node: usize,
        listen_address: SocketAddr,
        options: &[&str],
    ) {
        let (name, ip) = (name(node), listen_address.ip().to_string());
        // Use a private copy, since the test may rewrite the file before a slow node has read it.
        let config = self.config.copy_to(self.dir.path().join(format!("{name}.yaml")));
        let mut command = Node::named(&name)
            .address(&ip)
            .config(config.path())
            .data_dir(self.data_dir(node))
            .promise_in_data_dir()
            .without_supervisor()
            .command(program(&self.net));
        command.args(options);
        let process = Process::start(command, self.dir.path(), &name);
        self.nodes.resize_with(self.nodes.len().max(node + 1), || None);
        self.nodes[node] = Some(process);
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node].take().expect("the process is running").kill();
    }

    pub fn get(&self, node: usize, path: &str) -> Option<(u16, Value)> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = self.net.within(|| {
            Client::connect(address(node))
                .ok()?
                .request("GET", path, || Instant::now() > deadline)
                .ok()
        })?;
        Some((response.status, serde_json::from_str(&response.body).ok()?))
    }

    pub fn leader(&self) -> Option<usize> {
        let is_leader = |&node: &usize| {
            self.nodes[node].is_some()
                && self.get(node, "/leader").is_some_and(|(status, _)| status == 200)
        };
        (0..self.nodes.len()).find(is_leader)
    }

    /// Returns the leader's voter set, unless a change is in progress.
    pub fn voters(&self) -> Option<Vec<String>> {
        let body = self.get(self.leader()?, "/voters")?.1;
        let voters = body["voters"].as_array()?.iter();
        let names: Vec<&str> = voters.filter_map(|voter| voter["node_id"].as_str()).collect();
        let is_done = body["confirmed"] == true && body["next"].is_null();
        is_done.then(|| names.into_iter().map(str::to_owned).collect())
    }

    pub fn version(&self) -> Option<u64> {
        self.get(self.leader()?, "/voters")?.1["version"].as_u64()
    }

    #[track_caller]
    pub fn wait_voters(&self, expected: &[&str]) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        let matched =
            poll_until(CHANGE_TIMEOUT, || self.voters().filter(|voters| *voters == expected));
        assert!(
            matched.is_some(),
            "the voter set never became {expected:?}:\n{}",
            self.command(0, &[]).1
        );
    }

    /// Runs `ringrift-p2p voters` against `node`, and returns its exit status and combined output.
    pub fn command(&self, node: usize, args: &[&str]) -> (Option<i32>, String) {
        self.run(node, &[&["voters"], args].concat())
    }

    pub fn run(&self, node: usize, args: &[&str]) -> (Option<i32>, String) {
        let mut command = program(&self.net);
        command.args(args).args(["--url", &address(node).to_string()]);
        let output = command.output().expect("run the binary");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    }

    #[track_caller]
    pub fn command_ok(&self, node: usize, args: &[&str]) -> String {
        let (code, printed) = self.command(node, args);
        assert_eq!(code, Some(0), "voters {args:?}: {printed}");
        printed
    }
}
