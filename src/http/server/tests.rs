//! Tests of the server on real sockets: keep-alive, limits and slow clients.

mod events;

use super::*;
use crate::http::fixtures::{info, wall};
use crate::http::routes;
use crate::http::server::limits::MAX_BODY;
use crate::http::shared::{ReloadRequest, Request};
use crate::http::{Feed, LockCall, feed};
use crate::peer::Peers;
use crate::peer::dial::Dialer;
use crate::state::NodeInfo;
use crate::state::summary::Topic;
use crate::telemetry::Metrics;
use crate::telemetry::fixtures::{self, NOW};
use arc_swap::ArcSwap;
use ringrift_client::api::GossipKeys;
use ringrift_proto::node::{Command, Reply};
use ringrift_wire::{LockOp, LockResult};
use serde_json::Value;
use std::io::{Read, Write};
use std::time::Duration;
use tokio::sync::mpsc;

/// A timeout that no test reaches, for the limits that are not under test.
const FOREVER: Duration = Duration::from_secs(3_600);

/// How long a client waits for an expected response. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);

fn unlimited() -> Limits {
    Limits {
        connections: 8,
        unix_connections: 8,
        head: FOREVER,
        body: FOREVER,
        command: FOREVER,
        exchange: FOREVER,
        readers: 4,
        keep_alive: FOREVER,
    }
}

struct TestServer {
    handle: Handle,
    commands: mpsc::Receiver<Request>,
    lock_calls: mpsc::Receiver<LockCall>,
    reload_requests: mpsc::Receiver<ReloadRequest>,
    status: Arc<ArcSwap<ringrift_proto::node::Status>>,
    feed: Feed,
    info: Arc<NodeInfo>,
}

fn start(limits: Limits) -> TestServer {
    // The tests send admin commands over TCP.
    let mut config = fixtures::config();
    config.http.admin_group = Some("all".to_owned());
    let info = Arc::new(NodeInfo { config: Arc::new(config), ..info() });
    let metrics = Arc::new(Metrics::new(info.node, &info.config, None));
    let status = Arc::new(ArcSwap::from_pointee(fixtures::leader()));
    let (sender, commands) = mpsc::channel(1);
    let (lock_sender, lock_calls) = mpsc::channel(1);
    let (reloads, reload_requests) = mpsc::channel(1);
    let dialer = Dialer { address: info.address.clone(), hosts: Arc::default(), proxy: None };
    let peers = Peers::new(Arc::clone(&info.config), Arc::clone(&status), dialer.into(), None);
    let shared = Shared {
        status: Arc::clone(&status),
        now: || NOW,
        wall_clock: wall,
        metrics,
        info: Arc::clone(&info),
        commands: sender,
        lock_calls: lock_sender,
        reloads,
        gossip_streams: mpsc::channel(1).0,
        forward_connections: None,
        peers: Arc::new(peers),
        locks: Arc::default(),
        random: || Ok(7),
        shares_localhost: Arc::default(),
    };
    let (feed, events) = feed();
    let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
    let handle = spawn(vec![listener], shared, events, limits).unwrap();
    TestServer { handle, commands, lock_calls, reload_requests, status, feed, info }
}

struct Client(net::TcpStream);

/// The response head and body.
type Received = (String, String);

impl Client {
    fn new(server: &TestServer) -> Self {
        let stream = net::TcpStream::connect(server.handle.addresses()[0]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    fn send(&mut self, text: &str) -> &mut Self {
        self.0.write_all(text.as_bytes()).unwrap();
        self
    }

    fn head(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        String::from_utf8(head).unwrap()
    }

    fn receive(&mut self) -> Received {
        let head = self.head();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).unwrap();
        (head, String::from_utf8(body).unwrap())
    }

    fn get(&mut self, path: &str) -> Received {
        self.send(&format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n")).receive()
    }

    /// Returns whether `/health` responds with 200.
    fn try_health(&mut self) -> bool {
        let _ = self.0.write_all(b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n");
        let mut status = [0; 13];
        self.0.read_exact(&mut status).is_ok() && &status == b"HTTP/1.1 200 "
    }

    /// Waits for the server to close the connection, and returns any remaining bytes.
    fn read_until_closed(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        match self.0.read_to_end(&mut rest) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset),
        }
        rest
    }
}

/// Returns a raw `POST /election/trigger` request with this body.
fn trigger_request(body: &str) -> String {
    format!(
        "POST /election/trigger HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Returns the HTTP status and the `error_code` of a response.
fn status_and_code(received: &Received) -> (&str, String) {
    let body: Value = serde_json::from_str(&received.1).unwrap();
    let status = received.0.split(' ').nth(1).unwrap();
    (status, body["error_code"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn keep_alive_requests_see_latest_status() {
    let server = start(unlimited());
    let mut client = Client::new(&server);
    assert!(client.get("/leader").0.starts_with("HTTP/1.1 200 "));
    server.status.store(Arc::new(fixtures::expired()));
    assert!(client.get("/leader").0.starts_with("HTTP/1.1 503 "));
    assert!(client.get("/nope").0.starts_with("HTTP/1.1 404 "));
    assert!(client.get("/metrics").1.contains("\nringrift_p2p_is_leader 0\n"));
}

#[test]
fn head_matches_get_without_body() {
    let server = start(unlimited());
    let mut client = Client::new(&server);
    let (get_head, body) = client.get("/leader");
    let head = client.send("HEAD /leader HTTP/1.1\r\nhost: localhost\r\n\r\n").head();
    let fields = |head: &str| {
        let lines = head.lines().filter(|line| !line.starts_with("date:"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(fields(&head), fields(&get_head));
    assert!(head.contains(&format!("content-length: {}\r\n", body.len())));
    // If a body had been sent, the next response would not start here.
    assert!(client.get("/health").0.starts_with("HTTP/1.1 200 "));
}

#[test]
fn command_round_trip() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    client.send(&trigger_request(r#"{"reason":"drill"}"#));
    let (command, reply) = server.commands.blocking_recv().unwrap();
    assert_eq!(command, Command::Trigger);
    reply.send(Reply::Started { term: 7 }).unwrap();
    let (head, body) = client.receive();
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    assert!(body.contains(r#""started":true,"reason":"drill""#), "{body}");
}

/// The leader has no record of a waiter between two of its long polls, so a move to that waiter can
/// fail spuriously and must be retried.
#[test]
fn lock_move_retries_between_polls() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    let body = r#"{"move_to":"c"}"#;
    let head =
        format!("POST /locks/x HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
    client.send(&format!("{head}\r\n\r\n{body}"));
    let held = LockResult::Held { by: "b".parse().unwrap(), token: 3, since_ms: 0, left_ms: 1 };
    let deadline = std::time::Instant::now() + TIMEOUT;
    for result in [held, LockResult::Moving] {
        let (command, reply) = loop {
            if let Ok(LockCall::Command(command, reply)) = server.lock_calls.try_recv() {
                break (command, reply);
            }
            assert!(std::time::Instant::now() < deadline, "the move was not retried");
            thread::yield_now();
        };
        assert!(matches!(command.op, LockOp::Handover { .. }));
        reply.send(Reply::Lock { term: 7, result: Some(result) }).unwrap();
    }
    let (head, body) = client.receive();
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}{body}");
}

/// A client that half-closes after its request must still receive the response.
#[test]
fn half_closed_client_gets_response() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    client.send(&trigger_request(r#"{"reason":"drill"}"#));
    client.0.shutdown(net::Shutdown::Write).unwrap();
    let (_, reply) = server.commands.blocking_recv().unwrap();
    // After this round trip, the server has seen the half-close.
    assert!(Client::new(&server).get("/status").0.starts_with("HTTP/1.1 200 "));
    reply.send(Reply::AlreadyInProgress).unwrap();
    assert!(client.receive().0.starts_with("HTTP/1.1 200 "));
}

#[test]
fn malformed_body_never_reaches_node() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    assert_eq!(
        status_and_code(&client.send(&trigger_request("{")).receive()),
        ("400", "BAD_REQUEST".to_owned())
    );
    assert!(server.commands.try_recv().is_err());
}

#[test]
fn cross_origin_post_never_reaches_node() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    client.send("POST /election/trigger HTTP/1.1\r\nhost: localhost\r\n");
    client.send("origin: http://evil.example\r\ncontent-length: 0\r\n\r\n");
    assert_eq!(status_and_code(&client.receive()), ("403", "FORBIDDEN".to_owned()));
    assert!(server.commands.try_recv().is_err());
}

#[test]
fn unresponsive_node_is_503() {
    let server = start(Limits { command: Duration::from_millis(1), ..unlimited() });
    let mut client = Client::new(&server);
    assert_eq!(
        status_and_code(&client.send(&trigger_request("")).receive()),
        ("503", "TIMEOUT".to_owned())
    );
    // The first command still occupies the queue's only slot.
    assert_eq!(
        status_and_code(&client.send(&trigger_request("")).receive()),
        ("503", "BUSY".to_owned())
    );
    drop(server.commands);
    assert_eq!(
        status_and_code(&client.send(&trigger_request("")).receive()),
        ("503", "STOPPING".to_owned())
    );
}

#[test]
fn oversized_body_is_413() {
    let server = start(unlimited());
    let post = "POST /election/trigger HTTP/1.1\r\nhost: localhost\r\n";
    let mut with_content_length = Client::new(&server);
    with_content_length.send(&format!("{post}content-length: {}\r\n\r\n", MAX_BODY + 1));
    assert_eq!(
        status_and_code(&with_content_length.receive()),
        ("413", "BODY_TOO_LARGE".to_owned())
    );
    assert_eq!(with_content_length.read_until_closed(), b"");
    let mut chunked = Client::new(&server);
    chunked.send(&format!("{post}transfer-encoding: chunked\r\n\r\n{:x}\r\n", MAX_BODY + 1));
    chunked.send(&"x".repeat(MAX_BODY + 1));
    assert_eq!(status_and_code(&chunked.receive()), ("413", "BODY_TOO_LARGE".to_owned()));
}

#[test]
fn body_at_limit_is_accepted() {
    let mut server = start(unlimited());
    let mut client = Client::new(&server);
    client.send(&trigger_request(&format!("{{}}{}", " ".repeat(MAX_BODY - 2))));
    let (_, reply) = server.commands.blocking_recv().unwrap();
    reply.send(Reply::AlreadyInProgress).unwrap();
    assert!(client.receive().0.starts_with("HTTP/1.1 200 "));
}

#[test]
fn slow_head_times_out() {
    let server = start(Limits { head: Duration::from_millis(20), ..unlimited() });
    let mut client = Client::new(&server);
    client.send("GET /health HTTP/1.1\r\nhost: lo");
    client.read_until_closed();
}

#[test]
fn idle_connection_times_out() {
    let server = start(Limits { head: Duration::from_millis(20), ..unlimited() });
    // On a busy machine, the first attempts may time out before the request is sent.
    let mut served = std::iter::repeat_with(|| {
        let mut client = Client::new(&server);
        client.try_health().then_some(client)
    });
    let mut client = served.find_map(|client| client).unwrap();
    client.read_until_closed();
}

#[test]
fn slow_body_is_408() {
    let server = start(Limits { body: Duration::from_millis(20), ..unlimited() });
    let mut client = Client::new(&server);
    client.send("POST /election/trigger HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n{");
    assert_eq!(status_and_code(&client.receive()), ("408", "TIMEOUT".to_owned()));
    client.read_until_closed();
}

#[test]
fn stalled_reader_is_disconnected() {
    let server = start(Limits { exchange: Duration::from_millis(200), ..unlimited() });
    let mut client = Client::new(&server);
    let request = "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n";
    client.0.set_write_timeout(Some(TIMEOUT)).unwrap();
    // The server responds until the socket buffers are full, then times out and closes.
    let error_kind = loop {
        if let Err(error) = client.0.write_all(request.as_bytes()) {
            break error.kind();
        }
    };
    assert!(
        matches!(error_kind, io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe),
        "{error_kind}"
    );
}

#[test]
fn new_connection_evicts_idle_one() {
    let server = start(Limits { connections: 2, ..unlimited() });
    let mut idle = Client::new(&server);
    assert!(idle.get("/health").0.starts_with("HTTP/1.1 200 "));
    let mut slow = Client::new(&server);
    slow.send("GET /health HTTP/1.1\r\nhost: lo");
    for _ in 0..10 {
        assert!(Client::new(&server).get("/health").0.starts_with("HTTP/1.1 200 "));
    }
    let mut others = [Client::new(&server), Client::new(&server)];
    others.iter_mut().for_each(|other| assert!(other.try_health()));
    assert_eq!((idle.read_until_closed(), slow.read_until_closed()), (Vec::new(), Vec::new()));
}

#[test]
fn connection_over_limit_is_503() {
    let mut server = start(Limits { connections: 1, ..unlimited() });
    let mut first = Client::new(&server);
    first.send(&trigger_request(""));
    let (_, reply) = server.commands.blocking_recv().unwrap();
    let mut second = Client::new(&server);
    assert_eq!(status_and_code(&second.receive()), ("503", "BUSY".to_owned()));
    assert_eq!(second.read_until_closed(), b"");
    reply.send(Reply::AlreadyInProgress).unwrap();
    assert!(first.receive().0.starts_with("HTTP/1.1 200 "));
    let refusal_metric = "\nringrift_p2p_http_connections_refused_total 1\n";
    assert!(Client::new(&server).get("/metrics").1.contains(refusal_metric));
}

/// Only probes are served on the accept thread, so that an expensive response cannot delay a load
/// balancer.
#[test]
fn probes_are_routed_to_accept_thread() {
    let server = start(unlimited());
    let cases = [
        (&b"GET /health HTTP/1.1\r\n"[..], true),
        (b"GET /ready?now HTTP", true),
        (b"HEAD /leader HTTP/1.1\r\nhost: local", true),
        (b"GET /status HTTP/1.1", false),
        (b"GET /events HTTP/1.1", false),
        (b"POST /health HTTP/1.1", false),
        (b"GET /healthy HTTP/1.1", false),
        (b"GET /health", false),
        (b"", false),
    ];
    for (first_bytes, is_probe) in cases {
        assert_eq!(
            routes::starts_with_probe(first_bytes),
            is_probe,
            "{}",
            String::from_utf8_lossy(first_bytes)
        );
    }
    // A fragmented request is still served, as is a connection that mixes both kinds of request.
    let mut client = Client::new(&server);
    client.send("GET /hea");
    assert!(Client::new(&server).get("/health").0.starts_with("HTTP/1.1 200 "));
    client.send("lth HTTP/1.1\r\nhost: localhost\r\n\r\n");
    assert!(client.receive().0.starts_with("HTTP/1.1 200 "));
    for path in ["/health", "/status", "/leader", "/metrics"] {
        assert!(client.get(path).0.starts_with("HTTP/1.1 200 "), "{path}");
    }
}

#[test]
fn slow_body_is_evictable() {
    let server = start(Limits { connections: 1, ..unlimited() });
    let mut slow = Client::new(&server);
    slow.send("POST /election/trigger HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n");
    // The connection is busy while its head is handled. This response shows that the body is awaited.
    assert!(slow.send("expect: 100-continue\r\n\r\n").head().starts_with("HTTP/1.1 100 "));
    slow.send("{");

    assert!(Client::new(&server).get("/health").0.starts_with("HTTP/1.1 200 "));
    assert_eq!(slow.read_until_closed(), b"");
}

#[test]
fn keep_alive_is_disabled_near_limit() {
    let server = start(Limits { connections: 8, ..unlimited() });
    let mut first = Client::new(&server);
    assert!(!first.get("/health").0.contains("connection: close"));
    let _others: Vec<_> = (0..6).map(|_| Client::new(&server)).collect();
    // The server accepts in order, so the seven earlier connections already hold their slots.
    let mut last = Client::new(&server);
    assert!(last.get("/health").0.contains("connection: close"));
    assert_eq!(last.read_until_closed(), b"");
}

#[test]
fn dropping_handle_stops_server() {
    let server = start(unlimited());
    let mut client = Client::new(&server);
    client.get("/health");
    let address = server.handle.addresses()[0];
    drop(server.handle);
    client.read_until_closed();
    assert!(net::TcpStream::connect(address).is_err());
}

#[test]
fn key_reload_reports_outcome() {
    let mut server = start(unlimited());
    let keys = vec!["0a0b0c0d".to_owned()];
    let keys = GossipKeys { keys, ..GossipKeys::default() };
    for (outcome, status, expected) in [
        (Ok(keys), " 200 ", r#""keys":["0a0b0c0d"]"#),
        (Err("line 3: invalid key".to_owned()), " 409 ", "line 3: invalid key"),
    ] {
        let mut client = Client::new(&server);
        client.send("POST /keys/reload HTTP/1.1\r\nHost: localhost\r\n\r\n");
        server.reload_requests.blocking_recv().unwrap().send(outcome).unwrap();
        let (head, body) = client.receive();
        assert!(head.contains(status), "{head}");
        assert!(body.contains(expected), "{body}");
    }
}

#[test]
fn summary_long_poll_confirms_a_version_or_waits_for_another() {
    let server = start(unlimited());
    let (feed, mut client) = (&server.info.summary, Client::new(&server));
    let json = |(_, body): Received| serde_json::from_str::<Value>(&body).unwrap();
    let version = json(client.get("/summary?only=faults"))["version"].as_u64().unwrap();
    feed.set_version(Topic::Faults, version);
    let poll = |wait| format!("/summary?only=faults&wait={wait}&after={version}");
    assert_eq!(json(client.get(&poll("10ms"))), serde_json::json!({ "age_seconds": 0.0 }));

    client.send(&format!("GET {} HTTP/1.1\r\nhost: localhost\r\n\r\n", poll("20s")));
    let deadline = std::time::Instant::now() + TIMEOUT;
    while feed.waiters(Topic::Faults) == 0 {
        assert!(std::time::Instant::now() < deadline, "the request does not wait");
        thread::sleep(Duration::from_millis(1));
    }
    feed.enabled_locks.store(Arc::new(vec!["web".to_owned()]));
    feed.set_version(
        Topic::Faults,
        server.info.local_report(&server.status.load()).version(Topic::Faults),
    );
    assert_eq!(json(client.receive())["enabled_locks"][0], "web");
}

#[test]
fn summary_falls_back_to_polling_if_too_many_clients_wait() {
    let server = start(unlimited());
    let wait = |_| Box::pin(server.info.summary.changed(Topic::Summary, 0));
    let mut waiters: Vec<_> = (0..routes::summary::MAX_WAITERS).map(wait).collect();
    let mut context = core::task::Context::from_waker(core::task::Waker::noop());
    assert!(waiters.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_pending()));
    let (head, _) = Client::new(&server).get("/summary?wait=20s&after=0");
    assert!(head.contains("connection: close"), "{head}");
}
