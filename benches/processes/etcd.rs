//! etcd as it ships, on the hosts of a lab.

use core::time::Duration;
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use super::lab::Lab;
use super::support::http::Client;
use super::support::wait_for;

/// A member on every host; dropped, they are killed.
pub struct Etcd<'a> {
    lab: &'a Lab,
    members: Vec<Child>,
}

impl<'a> Etcd<'a> {
    /// Whether this machine has it.
    pub fn is_installed() -> bool {
        let version = Command::new("etcd").arg("--version").stdout(Stdio::null()).status();
        version.is_ok_and(|status| status.success())
    }

    /// Starts a member on every host.
    pub fn start(lab: &'a Lab) -> Self {
        let mut etcd = Self { lab, members: Vec::new() };
        let all: Vec<String> =
            (0..lab.len()).map(|node| format!("m{node}={}", etcd.url(node, 2380))).collect();
        for node in 0..lab.len() {
            let child = etcd.member(node, "new", &all.join(","));
            etcd.members.push(child);
        }
        etcd
    }

    fn url(&self, node: usize, port: u16) -> String {
        format!("http://{}:{port}", self.lab.http(node).ip())
    }

    /// Starts the member on a host, of a cluster that is `new` or `existing`.
    fn member(&self, node: usize, state: &str, all: &str) -> Child {
        // It dies with the bench.
        let mut command = self.lab.net(node).expect("root has namespaces").command("etcd");
        command.args(["--name", &format!("m{node}"), "--log-level", "error"]);
        command.arg("--data-dir").arg(self.lab.directory(&format!("etcd-{node}")));
        for (option, port) in [
            ("--listen-peer-urls", 2380),
            ("--initial-advertise-peer-urls", 2380),
            ("--listen-client-urls", 2379),
            ("--advertise-client-urls", 2379),
        ] {
            command.args([option, &self.url(node, port)]);
        }
        command.args(["--initial-cluster", all, "--initial-cluster-state", state]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        child.expect("it is installed")
    }

    /// Kills the member on a host, and puts another with an empty disk in its place. Returns how long the two
    /// commands took.
    pub fn replace(&mut self, node: usize) -> Duration {
        let id = wait_for("its number", || {
            let status = status(&mut self.connect(node)?)?;
            Some(status["header"]["member_id"].as_str()?.to_owned())
        });
        let old = &mut self.members[node];
        old.kill().and_then(|()| old.wait()).expect("it ran");
        let other = (node + 1) % self.lab.len();
        wait_for("a leader among the others", || {
            let others: Vec<usize> = (0..self.lab.len()).filter(|it| *it != node).collect();
            self.sampler(&others).any_leads().then_some(())
        });
        let began = Instant::now();
        let add = json!({ "peerURLs": [self.url(node, 2380)] });
        for (path, body) in [("remove", json!({ "ID": id })), ("add", add)] {
            // It refuses while it holds the cluster for unhealthy.
            wait_for("the change", || self.change(other, path, &body));
        }
        let took = began.elapsed();
        std::fs::remove_dir_all(self.lab.directory(&format!("etcd-{node}"))).expect("it has run");
        let all: Vec<String> =
            (0..self.lab.len()).map(|node| format!("m{node}={}", self.url(node, 2380))).collect();
        self.members[node] = self.member(node, "existing", &all.join(","));
        wait_for("the new member", || {
            status(&mut self.connect(node)?).filter(|status| status["leader"].is_string())
        });
        took
    }

    fn change(&self, node: usize, path: &str, body: &Value) -> Option<()> {
        let body = body.to_string();
        let head = format!("Content-Length: {}\r\n\r\n{body}", body.len() + 2);
        let path = format!("/v3/cluster/member/{path}");
        let answer = self.connect(node)?.request_with("POST", &path, &head, || true).ok()?;
        (answer.status == 200).then_some(())
    }

    /// Has leadership moved to the member on this host.
    pub fn make_lead(&self, node: usize) {
        wait_for("a leader of etcd where it is wanted", || {
            let mut wanted = self.connect(node)?;
            let status = status(&mut wanted)?;
            if !leads(&status) {
                // Only the leader moves it; the others refuse. The line's end, which the client adds, is a part of the body.
                let body = json!({ "targetID": status["header"]["member_id"] }).to_string();
                let head = format!("Content-Length: {}\r\n\r\n{body}", body.len() + 2);
                for mut member in (0..self.lab.len()).filter_map(|node| self.connect(node)) {
                    let path = "/v3/maintenance/transfer-leadership";
                    let _refused = member.request_with("POST", path, &head, || true);
                }
            }
            leads(&status).then_some(())
        });
    }

    /// Returns the whole seconds that a lease has left, or -1 if it has expired.
    pub fn lease_ttl(&self, node: usize, lease: u64) -> Option<i32> {
        // The client appends a line ending, which counts as part of the body.
        let body = json!({ "ID": lease.to_string() }).to_string();
        let head = format!("Content-Length: {}\r\n\r\n{body}", body.len() + 2);
        let path = "/v3/lease/timetolive";
        let response = self.connect(node)?.request_with("POST", path, &head, || true).ok()?;
        let fields: Value = serde_json::from_str(&response.body).ok()?;
        // A zero is omitted.
        fields["TTL"].as_str().unwrap_or("0").parse().ok().filter(|_| response.status == 200)
    }

    /// Whether the member on this host leads.
    pub fn leads(&self, node: usize) -> bool {
        self.sampler(&[node]).any_leads()
    }

    /// Connections to the members on these hosts.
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
            // It may have ended by itself.
            let _gone = member.kill().and_then(|()| member.wait());
        }
    }
}

/// Asks members who leads.
pub struct EtcdSampler(Vec<Client>);

impl EtcdSampler {
    /// Whether one of them says that it leads.
    pub fn any_leads(&mut self) -> bool {
        self.0.iter_mut().filter_map(status).any(|status| leads(&status))
    }
}

fn status(member: &mut Client) -> Option<Value> {
    let answer = member.request("POST", "/v3/maintenance/status", || true).ok()?;
    serde_json::from_str(&answer.body).ok()
}

/// Whether the member that has this status leads.
fn leads(status: &Value) -> bool {
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}
