//! Fuzzes the HTTP server by sending the input over one connection.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_p2p::internals::config;
use ringrift_p2p::internals::http::{self, Handle, Limits, NodeInfo, Shared};
use ringrift_p2p::internals::peer::Dialer;
use ringrift_p2p::internals::peer::Peers;
use ringrift_p2p::internals::telemetry::Metrics;
use ringrift_proto::election::record::{Restored, RestoredPromise};
use ringrift_proto::node::{Node, Reply};
use ringrift_proto::time::Instant;
use ringrift_wire::Boot;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::SystemTime;
use tokio::sync::mpsc;

/// Long enough that only a hang reaches it.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

const MAX_INPUT: usize = 70_000;

static SERVER: LazyLock<Handle> = LazyLock::new(start);

fn start() -> Handle {
    let loaded = config::loopback().expect("the built-in configuration should be valid");
    // The requests arrive over TCP, and must reach the handlers of admin commands too.
    let mut config = loaded.config;
    config.http.admin_group = Some("all".to_owned());
    let config = Arc::new(config);
    let me = *config.voters.first().expect("the built-in configuration has voters");
    let address = "127.0.0.1:8770".parse().unwrap();
    let now = Instant::from_nanos(1_000_000_000);
    let boot = Boot { sequence: 1, nonce: 1 };
    let params = config::node_params(&config, me, boot, 1, address, 1, false);
    let promise = RestoredPromise::Unknown { last_possible: now };
    let node =
        Node::new(params, Restored { store: 1, record: None, promise, may_release: false }, now);
    let (commands, mut requests) = mpsc::channel::<http::Request>(4);
    // Stands in for the node by replying to every command.
    thread::spawn(move || {
        while let Some((_, reply)) = requests.blocking_recv() {
            let _ = reply.send(Reply::AlreadyInProgress);
        }
    });
    let (reloads, mut reloading) = mpsc::channel::<http::ReloadRequest>(1);
    thread::spawn(move || {
        while let Some(reply) = reloading.blocking_recv() {
            let _ = reply.send(Err("no keys".to_owned()));
        }
    });
    let metrics = Metrics::new(me, &config, None);
    let info = NodeInfo {
        node: me,
        config,
        file_config: None,
        address: address.into(),
        initial_ip: address.ip(),
        initial_ip_warning: None,
        http_port: 8_770,
        data_dir: PathBuf::from("/"),
        installation: Default::default(),
        work: Default::default(),
        supervisor_pid: None,
        warnings: Vec::new(),
        keys: Default::default(),
        unhealthy: Default::default(),
        lock_table_error: Default::default(),
        broken_programs: Default::default(),
        summary: Default::default(),
        history: Default::default(),
        tailscale: ArcSwap::default(),
        unreadable: Default::default(),
        strangers: Default::default(),
        forward_limit: Default::default(),
        shared_names: Default::default(),
        token: None,
        has_empty_token: false,
        read_token: None,
        tcp_peers: Default::default(),
        shadow: None,
    };
    let status = Arc::new(ArcSwap::from_pointee(node.status(now)));
    let dialer = Dialer { address: address.into(), hosts: Arc::default(), proxy: None };
    let peers = Peers::new(Arc::clone(&info.config), Arc::clone(&status), dialer.into(), None);
    let shared = Shared {
        status,
        now: || Instant::from_nanos(2_000_000_000),
        wall_clock: || SystemTime::UNIX_EPOCH,
        metrics: Arc::new(metrics),
        info: Arc::new(info),
        commands,
        lock_calls: mpsc::channel(1).0,
        reloads,
        gossip_streams: mpsc::channel(1).0,
        forward_connections: None,
        peers: Arc::new(peers),
        locks: Arc::default(),
        random: || Ok(7),
        shares_localhost: Arc::default(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
    // Disable streaming responses, which never end.
    let limits = Limits { readers: 0, ..Limits::default() };
    http::spawn(vec![listener], shared, http::feed().1, limits).expect("failed to start the server")
}

/// Checks that any input gets only well-formed responses, or none if it contains no complete
/// request, and that the server still serves the next client.
pub(crate) fn responses_are_well_formed(bytes: &[u8]) {
    let bytes = bytes.get(..MAX_INPUT).unwrap_or(bytes);
    for (status, body) in parse_responses(&exchange(bytes)) {
        assert!((100..600).contains(&status), "status {status}");
        assert_ne!(status, 500, "{}", String::from_utf8_lossy(&body));
    }
    let health = exchange(b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    let health = parse_responses(&health);
    assert!(matches!(health.as_slice(), [(200, _)]), "{health:?}");
}

fn exchange(bytes: &[u8]) -> Vec<u8> {
    let address = SERVER.addresses().first().expect("the server should be listening");
    let mut stream = TcpStream::connect(address).expect("failed to connect to the server");
    stream.set_read_timeout(Some(READ_TIMEOUT)).expect("failed to set the read timeout");
    // The server may respond and close without reading everything.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    let mut received = Vec::new();
    match stream.read_to_end(&mut received) {
        Ok(_) => received,
        Err(error) => {
            use std::io::ErrorKind::{TimedOut, WouldBlock};
            assert!(!matches!(error.kind(), TimedOut | WouldBlock), "the response never ended");
            // The server reset the connection with input unread, so the output may be truncated.
            Vec::new()
        }
    }
}

/// Splits the server's output into the status and body of each response.
fn parse_responses(mut received: &[u8]) -> Vec<(u16, Vec<u8>)> {
    let mut responses = Vec::new();
    while !received.is_empty() {
        let end = received
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .expect("incomplete response head")
            + 4;
        let head = core::str::from_utf8(&received[..end]).expect("the response head is not UTF-8");
        let mut lines = head.split("\r\n");
        let status_line = lines.next().unwrap_or_default();
        let rest =
            status_line.strip_prefix("HTTP/1.1 ").or_else(|| status_line.strip_prefix("HTTP/1.0 "));
        let status = rest.and_then(|rest| rest.get(..3)).and_then(|code| code.parse().ok());
        let status: u16 = status.unwrap_or_else(|| panic!("no status: {status_line}"));
        let header = |name: &str| {
            head.split("\r\n").filter_map(|line| line.split_once(':')).find_map(|(key, value)| {
                key.eq_ignore_ascii_case(name).then(|| value.trim().to_owned())
            })
        };
        let length: usize = header("content-length")
            .map_or(0, |value| value.parse().expect("invalid content length"));
        received = &received[end..];
        // A response to HEAD has a content length but no body.
        let body = match received.get(..length) {
            Some(body) if !received.starts_with(b"HTTP/1.") || length == 0 => body,
            _ => &[],
        };
        if !body.is_empty() && header("content-type").as_deref() == Some("application/json") {
            let json: Result<serde_json::Value, _> = serde_json::from_slice(body);
            assert!(json.is_ok(), "{}", String::from_utf8_lossy(body));
        }
        received = &received[body.len()..];
        responses.push((status, body.to_vec()));
    }
    responses
}
