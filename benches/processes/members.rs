//! The ringrift-p2p cluster of the membership benchmark, and the faults that only it undergoes.

use core::time::Duration;
use rustix::process::{Pid, Signal};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Instant, SystemTime};

use super::gossip::{Change, GossipCluster, member_name};
use support::http::Client;
use support::lab::{Lab, PORT, Timing};

/// The probe interval is the default. Heartbeats are much rarer than by default, so that the
/// election barely contributes to the results.
const TIMING: Timing = Timing { heartbeat_ms: 15_000, lease_ms: 60_000, probe_ms: 1_000 };

/// A running cluster, with a keep-alive connection to each node.
pub struct Members {
    lab: Lab,
    clients: Vec<Option<Client>>,
}

impl GossipCluster for Members {
    const SUFFIX: &str = "";

    fn new(size: usize) -> Self {
        let lab = Lab::with_names(TIMING, (0..size).map(member_name))
            .expect("the lab should have network namespaces");
        Self { lab, clients: (0..size).map(|_| None).collect() }
    }

    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn spawn(&mut self, node: usize) {
        self.lab.start(node);
    }

    fn kill(&mut self, node: usize) {
        self.lab.signal(node, Signal::KILL);
        self.lab.wait_exit(node);
        self.clients[node] = None;
    }

    fn pid(&self, node: usize) -> Pid {
        self.lab.pid(node)
    }

    fn logged_at(
        &self,
        node: usize,
        subject: usize,
        change: Change,
        since: SystemTime,
    ) -> Option<SystemTime> {
        let messages: &[&str] = match change {
            Change::Started => &["member joined", "member restarted"],
            Change::Left => &["member left"],
            Change::Died => &["member died"],
        };
        let member_field = member_field(subject);
        let is_match = |line: &&str| {
            line.contains(&member_field) && messages.iter().any(|message| line.contains(message))
        };

        let log = self.lab.log(node);
        let is_recent = |line: &&str| timestamp(line).is_none_or(|at| at >= since);
        log.lines().rev().take_while(is_recent).filter(is_match).filter_map(timestamp).last()
    }

    fn has_converged(&mut self) -> bool {
        let size = self.lab.len();
        (0..size).all(|node| {
            self.states(node).is_some_and(|states| {
                states.len() == size && states.values().all(|state| state == "alive")
            })
        })
    }

    fn deaths(&self) -> f64 {
        let count = |node: usize| self.lab.log(node).matches("member died").count();
        (0..self.lab.len()).map(count).sum::<usize>() as f64
    }

    fn event_loop_stalls(&mut self) -> Option<f64> {
        let mut late = 0.0;
        for node in 0..self.lab.len() {
            let text = self.get(node, "/metrics").unwrap_or_default();
            let value = |name: &str| {
                let line = text.lines().find_map(|line| line.strip_prefix(name));
                line.and_then(|value| value.trim().parse::<f64>().ok()).unwrap_or(0.0)
            };
            late += value("ringrift_p2p_loop_delay_seconds_count ")
                - value("ringrift_p2p_loop_delay_seconds_bucket{le=\"0.1\"} ");
        }
        Some(late)
    }
}

impl Members {
    pub fn address(&self, node: usize) -> IpAddr {
        self.lab.http(node).ip()
    }

    /// Partitions `side` from the other nodes, in both directions.
    pub fn cut(&self, side: &[usize]) {
        let list = |nodes: &mut dyn Iterator<Item = usize>| {
            let texts: Vec<String> = nodes.map(|node| self.address(node).to_string()).collect();
            texts.join(", ")
        };
        let first_side = list(&mut side.iter().copied());
        let second_side = list(&mut (0..self.lab.len()).filter(|node| !side.contains(node)));
        let rule = |from: &str, to: &str| {
            format!("ip saddr {{ {from} }} ip daddr {{ {to} }} udp dport {PORT} drop\n")
        };
        self.set_udp_rules(&(rule(&first_side, &second_side) + &rule(&second_side, &first_side)));
    }

    /// Replaces the input rules with these rules for UDP, and drops all TCP, through which the
    /// nodes would otherwise bypass them. The nodes cannot be polled until the rules are cleared.
    pub fn set_udp_rules(&self, rules: &str) {
        self.set_rules(&format!("{rules}\nmeta l4proto tcp drop"));
    }

    fn get(&mut self, node: usize, path: &str) -> Option<String> {
        // The node closes idle connections, so retry once on a new one.
        self.try_get(node, path).or_else(|| self.try_get(node, path))
    }

    fn try_get(&mut self, node: usize, path: &str) -> Option<String> {
        let host = self.lab.http(node);
        if self.clients[node].is_none() {
            self.clients[node] = Client::connect(host).ok();
        }
        let started_at = Instant::now();
        let timed_out = || started_at.elapsed() > Duration::from_millis(200);
        let response = self.clients[node].as_mut()?.request("GET", path, timed_out);
        if response.is_err() {
            self.clients[node] = None;
        }
        response.ok().map(|response| response.body)
    }

    /// Returns each member's state according to `node`.
    fn states(&mut self, node: usize) -> Option<BTreeMap<String, String>> {
        let body: Value = serde_json::from_str(&self.get(node, "/members")?).ok()?;
        let members = body["members"].as_array()?.iter();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Some(members.map(|member| (text(&member["node_id"]), text(&member["state"]))).collect())
    }

    /// Counts the suspicions and deaths among all nodes other than `except`.
    pub fn false_accusations_excluding(&self, except: usize) -> f64 {
        let count = |node: usize| {
            let is_accusation = |line: &&str| {
                (line.contains("member died") || line.contains("member suspected"))
                    && !line.contains(&member_field(except))
            };
            self.lab.log(node).lines().filter(is_accusation).count()
        };
        (0..self.lab.len()).filter(|&node| node != except).map(count).sum::<usize>() as f64
    }

    pub fn deaths_of(&self, subject: usize) -> f64 {
        let count = |node: usize| {
            let died =
                |line: &&str| line.contains("member died") && line.contains(&member_field(subject));
            self.lab.log(node).lines().filter(died).count()
        };
        (0..self.lab.len()).map(count).sum::<usize>() as f64
    }
}

/// Returns the log field that identifies `node` as the subject of an event.
fn member_field(node: usize) -> String {
    format!("member=\"{}\"", member_name(node))
}

/// Parses the timestamp at the start of a log line.
fn timestamp(line: &str) -> Option<SystemTime> {
    line.split(' ').next()?.parse::<jiff::Timestamp>().ok()?.try_into().ok()
}
