//! A mock of `p2p_orchestrator.py` that serves only `/status`.

use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::NAMES;
use crate::net::Net;

/// A handle to the mock, which keeps serving after the handle is dropped, until its namespace is
/// removed.
pub struct MockOrchestrator {
    body: Arc<Mutex<Option<Value>>>,
}

impl MockOrchestrator {
    /// Starts a mock that reports five live voters and `leader` as the leader.
    pub fn start(net: &Net, address: SocketAddr, leader: &str) -> Self {
        let listener = net.within(|| TcpListener::bind(address).expect("the address is free"));
        let body = Arc::new(Mutex::new(Some(status(leader))));
        let shared = Arc::clone(&body);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&shared);
                thread::spawn(move || serve(&stream, &shared));
            }
        });
        Self { body }
    }

    /// Overrides a field of the status.
    pub fn set(&self, field: &str, value: Value) {
        if let Some(status) = &mut *self.body.lock().expect("no thread panicked") {
            status[field] = value;
        }
    }

    /// Responds with 500 from now on, as the orchestrator does when it times out on a lock.
    pub fn fail(&self) {
        *self.body.lock().expect("no thread panicked") = None;
    }
}

/// Serves the requests of one keep-alive connection, as aiohttp does.
fn serve(stream: &TcpStream, body: &Mutex<Option<Value>>) -> Option<()> {
    let mut lines = BufReader::new(stream.try_clone().ok()?).lines();
    let mut writer = stream;
    loop {
        let request = lines.next()?.ok()?;
        while !lines.next()?.ok()?.is_empty() {}
        let current = body.lock().ok()?.clone();
        let (code, body) = match current {
            Some(status) if request.starts_with("GET /status ") => ("200 OK", status.to_string()),
            Some(_) => ("404 Not Found", "404: Not Found".to_owned()),
            None => ("500 Internal Server Error", json!({ "error": "timeout" }).to_string()),
        };
        write!(
            writer,
            "HTTP/1.1 {code}\r\nContent-Type: application/json; charset=utf-8\r\nContent-Length: {}\r\n\
             Date: Mon, 05 Jan 2026 10:00:00 GMT\r\nServer: Python/3.11 aiohttp/3.9.1\r\n\r\n{body}",
            body.len()
        )
        .ok()?;
    }
}

/// Returns the orchestrator's status fields, except those about jobs and training. It has no
/// `term`, `voters` or leader age.
fn status(leader: &str) -> Value {
    let peer = |id: &str| {
        json!({
            "node_id": id, "host": "100.64.0.2", "port": 8770, "scheme": "http",
            "role": if id == leader { "leader" } else { "follower" }, "last_heartbeat": 1_767_607_200.25,
            "leader_id": leader, "leader_term": 12, "has_gpu": true, "gpu_name": "A100", "tailscale_ip": "100.64.0.2",
            "is_alive": true, "consecutive_failures": 0, "nat_blocked": false, "selfplay_jobs": 0, "training_jobs": 0,
        })
    };
    let peers: Value = NAMES[1..].iter().map(|id| ((*id).to_owned(), peer(id))).collect();
    let not_collected = json!({ "error": "not_collected" });
    json!({
        "node_id": NAMES[0], "role": "follower", "leader_id": leader, "forced_leader_override": false,
        "effective_leader_id": leader, "is_provisional_leader": false, "leaders_reported": [leader],
        "leaders_eligible": [leader], "voter_node_ids": NAMES, "voter_quorum_size": 3, "voters_alive": 5,
        "voter_quorum_ok": true, "voter_config_version": 1, "voter_config_hash": "5f1c9d2e80a3b764",
        "voter_health": { "voters_total": 5, "voters_alive": 5, "voters_offline": [], "quorum_size": 3, "quorum_ok": true },
        "self": peer(NAMES[0]), "peers": peers, "all_peers": peers, "local_jobs": {}, "alive_peers": 4,
        "gossip_metrics": not_collected, "leader_consensus": not_collected, "partition": not_collected, "background_loops": not_collected,
        "work_queue_size": 17, "active_jobs": 3, "selfplay_jobs": 40, "training_jobs": 1,
        "network": { "advertise_host": "100.64.0.1", "alternate_ips": [] },
        "leadership_consistency": not_collected, "is_leader": false, "config_version": not_collected, "_cache_time": 1_767_607_200.5,
    })
}
