//! An etcd cluster with default settings on the hosts of a [`Lab`], for comparison.

use core::time::Duration;
use rustix::process::Pid;
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use crate::http::Client;
use crate::lab::Lab;
use crate::wait_for;

/// One etcd member per host. They are killed on drop.
pub struct Etcd<'a> {
    lab: &'a Lab,
    members: Vec<Child>,
}

impl<'a> Etcd<'a> {
    pub fn is_installed() -> bool {
        let version = Command::new("etcd").arg("--version").stdout(Stdio::null()).status();
        version.is_ok_and(|status| status.success())
    }

    /// Starts a member on every host.
    pub fn start(lab: &'a Lab) -> Self {
        let mut etcd = Self { lab, members: Vec::new() };
        let initial_cluster: Vec<String> =
            (0..lab.len()).map(|node| format!("m{node}={}", etcd.url(node, 2380))).collect();
        for node in 0..lab.len() {
            let child = etcd.member(node, "new", &initial_cluster.join(","));
            etcd.members.push(child);
        }
        etcd
    }

    pub fn pid(&self, node: usize) -> Pid {
        Pid::from_child(&self.members[node])
    }

    fn url(&self, node: usize, port: u16) -> String {
        format!("http://{}:{port}", self.lab.http(node).ip())
    }

    /// Starts the member on `node`. The cluster `state` is `new` or `existing`.
    fn member(&self, node: usize, state: &str, initial_cluster: &str) -> Child {
        // The process dies with the benchmark.
        let mut command =
            self.lab.net(node).expect("the lab should have network namespaces").command("etcd");
        command.args(["--name", &format!("m{node}"), "--log-level", "error"]);
        command.arg("--data-dir").arg(self.lab.path(&format!("etcd-{node}")));
        for (option, port) in [
            ("--listen-peer-urls", 2380),
            ("--initial-advertise-peer-urls", 2380),
            ("--listen-client-urls", 2379),
            ("--advertise-client-urls", 2379),
        ] {
            command.args([option, &self.url(node, port)]);
        }
        command.args(["--initial-cluster", initial_cluster, "--initial-cluster-state", state]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        child.expect("spawn etcd")
    }

    /// Kills the member on `node` and replaces it with an empty one. Returns the time taken by
    /// `member remove` and `member add`.
    pub fn replace(&mut self, node: usize) -> Duration {
        let id = wait_for("the member ID", || {
            let status = status(&mut self.connect(node)?)?;
            Some(status["header"]["member_id"].as_str()?.to_owned())
        });
        let old_member = &mut self.members[node];
        old_member.kill().and_then(|()| old_member.wait()).expect("the process was started");
        let other = (node + 1) % self.lab.len();
        wait_for("a leader among the others", || {
            let others: Vec<usize> = (0..self.lab.len()).filter(|other| *other != node).collect();
            self.sampler(&others).any_leads().then_some(())
        });
        let started_at = Instant::now();
        let add = json!({ "peerURLs": [self.url(node, 2380)] });
        for (path, body) in [("remove", json!({ "ID": id })), ("add", add)] {
            // etcd refuses changes while it considers the cluster unhealthy.
            wait_for("the change", || self.change_membership(other, path, &body));
        }
        let took = started_at.elapsed();
        std::fs::remove_dir_all(self.lab.path(&format!("etcd-{node}")))
            .expect("remove the data directory");
        let initial_cluster: Vec<String> =
            (0..self.lab.len()).map(|node| format!("m{node}={}", self.url(node, 2380))).collect();
        self.members[node] = self.member(node, "existing", &initial_cluster.join(","));
        wait_for("the new member", || {
            status(&mut self.connect(node)?).filter(|status| status["leader"].is_string())
        });
        took
    }

    fn change_membership(&self, node: usize, path: &str, body: &Value) -> Option<()> {
        let body = body.to_string();
        let head = format!("Content-Length: {}\r\n\r\n{body}", body.len() + 2);
        let path = format!("/v3/cluster/member/{path}");
        let response = self.connect(node)?.request_with("POST", &path, &head, || true).ok()?;
        (response.status == 200).then_some(())
    }

    /// Transfers leadership to the member on `node`.
    pub fn make_lead(&self, node: usize) {
        wait_for("etcd's leadership transfer", || {
            let mut target = self.connect(node)?;
            let status = status(&mut target)?;
            if !is_leader_status(&status) {
                // Only the leader accepts the request. The client appends a line ending, which
                // counts as part of the body.
                let body = json!({ "targetID": status["header"]["member_id"] }).to_string();
                let head = format!("Content-Length: {}\r\n\r\n{body}", body.len() + 2);
                for mut member in (0..self.lab.len()).filter_map(|node| self.connect(node)) {
                    let path = "/v3/maintenance/transfer-leadership";
                    let _may_be_refused = member.request_with("POST", path, &head, || true);
                }
            }
            is_leader_status(&status).then_some(())
        });
    }

    /// Waits until every member reaches every other, by letting each lead in turn. After an outage,
    /// etcd 3.7 can take many seconds to reconnect.
    pub fn wait_connected(&self) {
        wait_for("etcd's members to agree", || self.common_leader());
        for node in 0..self.lab.len() {
            self.make_lead(node);
            wait_for("etcd's members to agree", || self.common_leader());
        }
    }

    fn common_leader(&self) -> Option<String> {
        let mut leaders = Vec::new();
        for node in 0..self.lab.len() {
            let status = status(&mut self.connect(node)?)?;
            leaders.push(status["leader"].as_str()?.to_owned());
        }
        leaders.dedup();
        if leaders.len() == 1 { leaders.pop() } else { None }
    }

    /// Returns whether the member on `node` is the leader.
    pub fn leads(&self, node: usize) -> bool {
        self.sampler(&[node]).any_leads()
    }

    /// Connects to the members on `nodes`.
    pub fn sampler(&self, nodes: &[usize]) -> EtcdSampler {
        EtcdSampler(nodes.iter().filter_map(|&node| self.connect(node)).collect())
    }

    fn connect(&self, node: usize) -> Option<Client> {
        self.lab.enter(node);
        let mut address = self.lab.http(node);
        address.set_port(2379);
        Client::connect(address).ok()
    }
}

impl Drop for Etcd<'_> {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The process may have exited already.
            let _may_be_gone = member.kill().and_then(|()| member.wait());
        }
    }
}

/// Polls members for leadership.
pub struct EtcdSampler(Vec<Client>);

impl EtcdSampler {
    /// Returns whether any of the members claims to be the leader.
    pub fn any_leads(&mut self) -> bool {
        self.0.iter_mut().filter_map(status).any(|status| is_leader_status(&status))
    }
}

fn status(member: &mut Client) -> Option<Value> {
    let response = member.request("POST", "/v3/maintenance/status", || true).ok()?;
    serde_json::from_str(&response.body).ok()
}

/// Returns whether this status is the leader's.
fn is_leader_status(status: &Value) -> bool {
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}
