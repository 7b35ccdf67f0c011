//! Three voters and an observer, for tests of the problems that every node must report.

use core::time::Duration;
use serde_json::Value;

use crate::cluster::{Cluster, Timing};
use crate::network::Network;
use crate::process::{Process, program};
use crate::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

pub const VOTERS: [usize; 3] = [0, 1, 2];

pub const OBSERVER: usize = 3;

pub const ALL: [usize; 4] = [0, 1, 2, OBSERVER];

/// A lease that is long enough for a virtual IP, and for a busy machine.
pub const TIMING: Timing = Timing { heartbeat_ms: 200, lease_ms: 4_000 };

/// How soon every node must report a fault.
const REPORT_WITHIN: Duration = Duration::from_secs(30);

pub struct Fixture {
    pub cluster: Cluster,
    pub network: Network,
}

impl Fixture {
    #[expect(clippy::new_without_default, reason = "it creates namespaces, and may skip the test")]
    pub fn new() -> Self {
        let network = Network::new(ALL.len());
        let cluster = network.cluster(TIMING);
        cluster.config.replace(&format!("  - {}\n", NAMES[OBSERVER]), "");
        Self { cluster, network }
    }

    /// Starts every node, and returns the leader and the two followers once all is well.
    pub fn start(&mut self) -> [usize; 3] {
        self.cluster.start_all();
        self.wait_healthy();
        self.roles()
    }

    pub fn roles(&self) -> [usize; 3] {
        let (leader, _) = self.cluster.wait_agreed(&VOTERS);
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    pub fn problems(&self, node: usize) -> Vec<Value> {
        self.cluster.status(node).0["problems"].as_array().cloned().expect("a list of problems")
    }

    /// Waits until each of `nodes` reports a problem with this code whose text contains all of
    /// `parts`, and returns the last node's entry.
    #[track_caller]
    pub fn expect(&self, nodes: &[usize], code: &str, parts: &[&str]) -> Value {
        let matches = |problem: &Value| {
            let text = problem["text"].as_str().unwrap_or_default();
            problem["code"] == code && parts.iter().all(|part| text.contains(part))
        };
        let found = poll_until(REPORT_WITHIN, || {
            let entries = nodes.iter().map(|&node| self.problems(node).into_iter().find(matches));
            entries.collect::<Option<Vec<Value>>>()?.pop()
        });
        let found =
            found.unwrap_or_else(|| panic!("no {code} with {parts:?}: {}", self.dump(nodes)));
        for &node in nodes {
            let series = format!("ringrift_p2p_problem{{problem=\"{code}\"}}");
            assert!(self.cluster.metric(node, &series) > 0.0, "{}: {series}", NAMES[node]);
        }
        found
    }

    /// Waits until no running node reports any problem.
    #[track_caller]
    pub fn wait_healthy(&self) {
        let running = self.cluster.running();
        let is_healthy = || running.iter().all(|&node| self.problems(node).is_empty());
        let result = poll_until(WAIT_TIMEOUT, || is_healthy().then_some(()));
        assert!(result.is_some(), "problems remain: {}", self.dump(&running));
    }

    pub fn dump(&self, nodes: &[usize]) -> String {
        let entry =
            |&node: &usize| format!("\n{}: {:#}", NAMES[node], Value::from(self.problems(node)));
        nodes.iter().map(entry).collect::<Vec<_>>().concat()
    }

    /// Runs a command, and returns its exit status and its output on one line.
    pub fn run(&self, node: usize, command: &str) -> (Option<i32>, String) {
        let output = program(self.cluster.net(node)).args(command.split(' ')).output();
        let output = output.expect("run the command");
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code(), printed.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    pub fn spawn(&self, node: usize, command: &str) -> Process {
        let mut client = program(self.cluster.net(node));
        client.args(command.split(' '));
        Process::start(client, self.cluster.dir.path(), &format!("client-{node}"))
    }

    #[track_caller]
    pub fn wait_status(&self, node: usize, expected: &str) {
        wait_for(expected, || self.run(node, "status").1.contains(expected).then_some(()));
    }

    /// Runs the command of a problem's fix that starts with `prefix`, followed by `suffix`.
    #[track_caller]
    pub fn apply_fix(&self, node: usize, problem: &Value, prefix: &str, suffix: &str) {
        let fix = problem["fix"].as_str().expect("the problem has a fix");
        let mut commands = fix
            .split('`')
            .filter_map(|part| part.trim_start_matches("sudo ").strip_prefix("ringrift-p2p "));
        let command = commands.find(|command| command.starts_with(prefix)).expect(fix);
        let (code, printed) = self.run(node, &(command.replace("COMMAND", "true") + suffix));
        assert_eq!(code, Some(0), "{command}: {printed}");
    }

    pub fn survives(&self, node: usize) -> Option<u64> {
        let response = self.cluster.request(node, "GET", "/voters")?;
        serde_json::from_str::<Value>(&response.body).ok()?["survives"].as_u64()
    }
}
