//! A voter on every machine of a tailnet.

use rustix::process::Signal;
use serde_json::Value;
use std::fs;

use crate::node::Node;
use crate::process::Process;
use crate::tailnet::{Machine, Mode, PROXY, Tailnet};
use crate::{WAIT_TIMEOUT, poll_until};

/// A tailnet, and the node process on each machine that is running one.
pub struct Cluster {
    nodes: Vec<Option<Process>>,
    /// The options that all nodes share.
    options: Node,
    /// Whether `setup` has configured the machines, which also saves their proxy setting.
    is_set_up: bool,
    pub tailnet: Tailnet,
}

impl Cluster {
    /// Prepares machines that have no configuration yet.
    pub fn unconfigured(modes: &[Mode]) -> Self {
        Self::on(Tailnet::new(modes))
    }

    /// Prepares the machines of an existing tailnet, without configuring them.
    pub fn on(tailnet: Tailnet) -> Self {
        let nodes = tailnet.machines.iter().map(|_| None).collect();
        Self { nodes, options: Node::default(), is_set_up: false, tailnet }
    }

    /// Prepares machines with a file in the style of the shipped one, followed by `settings`.
    pub fn new(modes: &[Mode], settings: &str) -> Self {
        let cluster = Self::unconfigured(modes);
        cluster.configure(|machine| format!("tailscale_ip: {}", machine.ip()), settings);
        cluster
    }

    /// Writes every machine's file, with `entry` below each host.
    pub fn configure(&self, entry: impl Fn(&Machine) -> String, settings: &str) {
        let machines = &self.tailnet.machines;
        let names: Vec<_> = machines.iter().map(|machine| machine.name).collect();
        let host = |machine: &Machine| format!("  {}: {{{}}}\n", machine.name, entry(machine));
        let hosts: String = machines.iter().map(host).collect();
        let text = format!("voters: [{}]\nhosts:\n{hosts}{settings}\n", names.join(", "));
        fs::write(self.tailnet.shared("hosts.yaml"), text).unwrap();
        for machine in machines {
            machine.run("install -D -m 644 ../hosts.yaml /etc/ringrift/distributed_hosts.yaml");
        }
    }

    /// Runs `setup` on the first machine and `setup --join` on the others, and starts each node.
    pub fn set_up(&mut self) {
        self.set_up_with(|_| {});
    }

    /// Like [`Cluster::set_up`], but lets `edit` change the first machine's file, which the others
    /// inherit.
    pub fn set_up_with(&mut self, edit: impl Fn(&Machine)) {
        self.is_set_up = true;
        let mut join_option = String::new();
        for node in 0..self.nodes.len() {
            let proxy = if self[node].mode == Mode::Userspace { PROXY } else { "" };
            let output =
                self[node].run(&format!("ALL_PROXY={proxy} ringrift-p2p setup {join_option}"));
            if node == 0 {
                edit(&self[0]);
            }
            self.start(node);
            if node == 0 {
                join_option = format!("--join {}", crate::systemd::machine::join_token(&output));
                self[0].wait_until("curl -sf localhost:8770/leader");
            }
        }
        self.wait_leader();
    }

    /// Makes the nodes run a program on the leader, which records its machine in
    /// [`Cluster::starts`].
    pub fn with_exec(mut self) -> Self {
        self.options =
            self.options.exec(&["sh", "-c", "hostname >>../starts; exec sleep infinity"]);
        self
    }

    /// Returns the machines on which the leader's program has started, in order.
    pub fn starts(&self) -> Vec<String> {
        let text = fs::read_to_string(self.tailnet.shared("starts")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub fn start(&mut self, node: usize) {
        let mut options = self.options.clone();
        if self[node].mode == Mode::Userspace && !self.is_set_up {
            options = options.option("--proxy", PROXY);
        }
        self.nodes[node] = Some(self[node].start_node(options));
    }

    /// Starts every node, and returns the leader.
    pub fn start_all(&mut self) -> usize {
        (0..self.nodes.len()).for_each(|node| self.start(node));
        self.wait_leader()
    }

    pub fn stop(&mut self, node: usize) {
        let mut process = self.nodes[node].take().expect("the node is not running");
        process.signal(Signal::TERM);
        process.wait();
    }

    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self[node].dir.join("node.log")).unwrap_or_default()
    }

    /// Polls `probe` until it returns a value. Panics with the nodes' logs on timeout.
    #[track_caller]
    pub fn wait<T>(&self, what: &str, probe: impl FnMut() -> Option<T>) -> T {
        poll_until(WAIT_TIMEOUT, probe)
            .unwrap_or_else(|| panic!("timed out: {what}\n{}", self.logs()))
    }

    pub fn logs(&self) -> String {
        let log = |node: usize| {
            let (name, problems) = (self[node].name, &self[node].status()["problems"]);
            format!("--- {name}: {problems}\n{}", self.log(node))
        };
        (0..self.nodes.len()).map(log).collect()
    }

    /// Waits until all running nodes vote, reach each other and follow one leader, and returns it.
    #[track_caller]
    pub fn wait_leader(&self) -> usize {
        self.wait_followed(true)
    }

    /// Like [`Cluster::wait_leader`], but if `needs_all_alive` is false, it accepts voters that are
    /// reported as dead. After repeated outages, flap damping suppresses a voter for minutes,
    /// although it still votes and may lead.
    #[track_caller]
    pub fn wait_followed(&self, needs_all_alive: bool) -> usize {
        let running: Vec<_> = (0..self.nodes.len()).filter(|&n| self.nodes[n].is_some()).collect();
        self.wait("a common leader", || {
            let statuses: Vec<Value> = running.iter().map(|&node| self[node].status()).collect();
            let leader = statuses.iter().position(|status| status["is_leader"] == true)?;
            let agrees = |status: &Value| {
                status["leader_id"] == statuses[leader]["node_id"]
                    && (!needs_all_alive || status["voters_alive"] == running.len())
            };
            statuses.iter().all(agrees).then_some(running[leader])
        })
    }

    /// Hands leadership to `node`.
    #[track_caller]
    pub fn make_leader(&self, node: usize) {
        self.wait("a transfer", || {
            let leader = self.wait_leader();
            if leader != node {
                self[leader].try_run(&format!("ringrift-p2p transfer {}", self[node].name));
            }
            (leader == node).then_some(())
        });
    }

    /// Returns the codes of the problems that a node reports; `None` if it does not respond.
    pub fn problems(&self, node: usize) -> Option<Vec<String>> {
        let status = self[node].status();
        let problems = status["problems"].as_array()?.iter();
        problems.map(|problem| Some(problem["code"].as_str()?.to_owned())).collect()
    }

    /// Waits until a node reports the problem `code`, or no longer does.
    #[track_caller]
    pub fn wait_problem(&self, node: usize, code: &str, is_reported: bool) {
        self.wait(&format!("{code} to be {is_reported}"), || {
            (self.problems(node)?.iter().any(|reported| reported == code) == is_reported)
                .then_some(())
        });
    }
}

impl core::ops::Index<usize> for Cluster {
    type Output = Machine;

    fn index(&self, node: usize) -> &Machine {
        &self.tailnet.machines[node]
    }
}

impl core::ops::IndexMut<usize> for Cluster {
    fn index_mut(&mut self, node: usize) -> &mut Machine {
        &mut self.tailnet.machines[node]
    }
}
