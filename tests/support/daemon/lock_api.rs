//! Clusters and clients for tests of the HTTP API for locks and jobs.

use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;

use crate::cluster::{Cluster, Host, PORT, Timing, on_loopback};
use crate::net::Net;
use crate::{WAIT_TIMEOUT, wait_for};

/// A lease long enough for a busy machine, but short enough for tests that replace the leader.
pub const TIMING: Timing = Timing { heartbeat_ms: 100, lease_ms: 2_500 };

/// Starts three voters, and returns the cluster, its leader and the followers.
pub fn start_cluster() -> (Cluster, [usize; 3]) {
    start_cluster_of(3)
}

/// Starts the voters, and returns the cluster, its leader and two followers.
pub fn start_cluster_of(voters: usize) -> (Cluster, [usize; 3]) {
    let mut cluster = on_loopback(voters, TIMING);
    cluster.start_all();
    let nodes = wait_for_roles(&cluster);
    (cluster, nodes)
}

/// Starts a cluster of one node, for tests that send thousands of requests.
pub fn start_single_node() -> Cluster {
    let address = Ipv4Addr::LOCALHOST;
    let host =
        Host { net: Arc::new(Net::new(&[])), address, http: SocketAddr::from((address, PORT)) };
    let mut cluster = Cluster::new(Timing::STEADY, vec![host]);
    cluster.start(0);
    cluster.wait_agreed(&[0]);
    cluster
}

/// Waits for a leader, and returns it with two followers.
pub fn wait_for_roles(cluster: &Cluster) -> [usize; 3] {
    let (leader, _) = cluster.wait_agreed(&cluster.running());
    let followers: Vec<_> = cluster.running().into_iter().filter(|&node| node != leader).collect();
    [leader, followers[0], followers[1]]
}

/// An HTTP connection on which sending and receiving are separate steps, so that a test can leave a
/// request pending.
pub struct Connection<S>(BufReader<S>);

impl<S: Read + Write> Connection<S> {
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    pub fn send(&mut self, method: &str, path: &str, headers: &str, body: &str) {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        );
        self.0.get_mut().write_all(request.as_bytes()).expect("the node accepts the request");
    }

    /// Sends a lock request with a timeout that a busy machine does not reach.
    pub fn send_lock(&mut self, lock: &str, mut body: Value) {
        body["timeout_seconds"] = json!(30);
        self.send("POST", &format!("/locks/{lock}"), "", &body.to_string());
    }

    pub fn receive(&mut self) -> (u16, Value) {
        let lines = self.0.by_ref().lines().map(|line| line.expect("read the response"));
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
        let mut body =
            vec![0; length.expect("expected a length").parse().expect("parse the number")];
        self.0.read_exact(&mut body).expect("read the body");
        (
            head[0][9..12].parse().expect("parse the status code"),
            serde_json::from_slice(&body).expect("parse the JSON"),
        )
    }

    pub fn lock(&mut self, lock: &str, body: Value) -> (u16, Value) {
        self.send_lock(lock, body);
        self.receive()
    }

    #[track_caller]
    pub fn acquire(&mut self, lock: &str, body: Value) -> Value {
        let (status, grant) = self.lock(lock, body);
        assert_eq!((status, &grant["state"]), (200, &json!("yours")), "{grant}");
        grant
    }

    /// Releases a grant, sending the fields of `body` as well.
    #[track_caller]
    pub fn release(&mut self, grant: &Value, mut body: Value) {
        (body["attempt"], body["ended"]) = (grant["attempt"].clone(), json!(true));
        let (_, released) =
            self.lock(grant["lock"].as_str().expect("the name should be valid"), body);
        assert_eq!(released["state"], "free", "{released}");
    }

    /// Runs a job that exits with this status.
    #[track_caller]
    pub fn run_job(&mut self, job: &str, exit_status: u8) {
        let grant = self.acquire(job, json!({ "once_within_seconds": 600, "force": true }));
        let report =
            json!({ "outcome": "finished", "exit_status": exit_status, "worked_seconds": 1.5 });
        self.release(&grant, report);
    }
}

pub fn tcp_client(cluster: &Cluster, node: usize) -> Connection<TcpStream> {
    let (net, address) = (cluster.net(node), cluster.http(node));
    let stream = wait_for("the node to listen", || net.within(|| TcpStream::connect(address).ok()));
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    Connection::new(stream)
}

/// Returns the first successful response to a GET request.
#[track_caller]
pub fn get(cluster: &Cluster, node: usize, path: &str) -> Value {
    let response = || cluster.request(node, "GET", path).filter(|response| response.status == 200);
    serde_json::from_str(&wait_for(path, response).body).expect("parse the JSON")
}

/// Waits until `count` clients are queued for the first lock in the table.
#[track_caller]
pub fn wait_for_waiters(cluster: &Cluster, node: usize, count: usize) {
    wait_for("the waiters", || {
        let table = get(cluster, node, "/locks");
        (table["locks"][0]["waiting"].as_array()?.len() == count).then_some(())
    });
}

/// Runs a command against a node, and returns its output.
#[track_caller]
pub fn cli(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = cluster.cli(node, args).output().expect("run the command");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("the output should be UTF-8")
}

/// Runs a command that must be refused, and returns its standard error.
#[track_caller]
pub fn refusal(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = cluster.cli(node, args).output().expect("run the command");
    assert_eq!(output.status.code(), Some(75), "{output:?}");
    String::from_utf8(output.stderr).expect("the output should be UTF-8")
}

pub fn has_problem(cluster: &Cluster, node: usize, code: &str) -> bool {
    let status = cluster.status(node).0;
    status["problems"]
        .as_array()
        .expect("the value should be a JSON array")
        .iter()
        .any(|problem| problem["code"] == code)
}

#[track_caller]
pub fn expect_quarantine_and_end_it(cluster: &Cluster, node: usize) {
    let (status, refusal) = tcp_client(cluster, node).lock("new", json!({}));
    assert_eq!((status, &refusal["error_code"]), (409, &json!("QUARANTINED")), "{refusal}");
    assert!(get(cluster, node, "/locks")["quarantine_seconds"].as_f64() > Some(3_000.0));
    for command in ["locks", "status"] {
        assert!(cli(cluster, node, &[command]).contains("locks end-quarantine"), "{command}");
    }
    cli(cluster, node, &["locks", "end-quarantine"]);
    assert!(get(cluster, node, "/locks")["quarantine_seconds"].is_null());
}
