//! `forward` with a gossip key, through a proxy that manipulates the connection between two nodes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::time::Duration;
use ringrift_p2p::internals::peer::noise::{Responder, UPGRADE};
use ringrift_p2p::internals::peer::upgrade::parse_request;
use ringrift_wire::Key;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use super::ALL;
use super::forward::{SERVICE, forward_ports, port};
use support::WAIT_TIMEOUT;
use support::cluster::{Cluster, Timing, on_loopback};
use support::config::KEY;

const SECRET: &[u8] = b"AUTH correct-horse";

/// The node whose connections go through the proxy.
const CLIENT_NODE: usize = 2;

struct Fixture {
    cluster: Cluster,
    leader: usize,
    /// The client node's side of each connection to the proxy, with its request head.
    intercepted: Receiver<(TcpStream, Vec<u8>)>,
    /// What the service read from each connection, and whether that ended with an orderly close.
    served: Receiver<(Vec<u8>, bool)>,
}

/// One intercepted connection, after the proxy has relayed the handshake.
struct Session {
    client: TcpStream,
    /// The proxy's connection to the client's node.
    downstream: TcpStream,
    /// The proxy's connection to the leader's node.
    upstream: TcpStream,
    request: Vec<u8>,
    /// The record with [`SECRET`], and the one that closes the stream. Neither has been passed on.
    records: [Vec<u8>; 2],
}

fn read_head(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    // Without a buffer nothing after the head is consumed.
    let mut lines = BufReader::with_capacity(1, stream);
    while !head.ends_with(b"\r\n\r\n") {
        if lines.read_until(b'\n', &mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Returns whether a request opens a forwarded connection rather than a gossip stream. Unlike an
/// attacker, the test has the key.
fn is_for_forward(request: &[u8]) -> bool {
    let (head, _) =
        parse_request(request).expect("expected a request").expect("expected a complete head");
    let Some(message) = head.header("ringrift-handshake") else {
        return head.line.starts_with("/connect/");
    };
    let message = STANDARD.decode(message).expect("decode the Base64 handshake");
    let (_, hello) = Responder::start(&Key::new([KEY; Key::LEN]), UPGRADE.as_bytes(), &message)
        .expect("accept the handshake");
    String::from_utf8_lossy(&hello).contains("forward")
}

fn read_record(stream: &mut TcpStream) -> Vec<u8> {
    let mut record = vec![0; 2];
    stream.read_exact(&mut record).expect("expected a length");
    record.resize(2 + usize::from(u16::from_be_bytes([record[0], record[1]])), 0);
    stream.read_exact(&mut record[2..]).expect("read the record");
    record
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = on_loopback(3, Timing { heartbeat_ms: 250, lease_ms: 8_000 });
        forward_ports(&cluster, ", wait: 0s");
        cluster.encrypt();
        let bind = |address: SocketAddr| {
            cluster.net(0).within(|| TcpListener::bind(address)).expect("bind the listener")
        };
        let proxy = bind(([127, 0, 0, 1], 1_080).into());
        let service = bind(([0, 0, 0, 0], SERVICE).into());
        let (intercepted_sender, intercepted) = mpsc::channel();
        thread::spawn(move || {
            for mut stream in proxy.incoming().flatten() {
                let request = read_head(&mut stream)
                    .and_then(|_| stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n"))
                    .and_then(|()| read_head(&mut stream));
                if let Some(request) = request.ok().filter(|request| is_for_forward(request)) {
                    let _ = intercepted_sender.send((stream, request));
                }
            }
        });
        let (served_sender, served) = mpsc::channel();
        thread::spawn(move || {
            for mut stream in service.incoming().flatten() {
                let mut bytes = Vec::new();
                let is_orderly = stream.read_to_end(&mut bytes).is_ok();
                let _ = served_sender.send((bytes, is_orderly));
            }
        });
        (0..CLIENT_NODE).for_each(|node| cluster.start(node));
        let mut command = cluster.command(CLIENT_NODE);
        command.args(["--proxy", "http://127.0.0.1:1080"]);
        cluster.start_with(CLIENT_NODE, command);
        cluster.transfer_to(0);
        let (leader, _) = cluster.wait_agreed(&ALL);
        Self { cluster, leader, intercepted, served }
    }

    fn connect(&self, to: SocketAddr) -> TcpStream {
        let stream = self.cluster.net(0).within(|| TcpStream::connect(to)).expect("connect");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
        stream
    }

    /// Makes a client send [`SECRET`] and half-close. Returns the client, the intercepted
    /// connection from the client's node, and that connection's request head.
    fn intercept(&self) -> (TcpStream, TcpStream, Vec<u8>) {
        let mut client = self.connect(port(&self.cluster, CLIENT_NODE));
        client.write_all(SECRET).expect("write to the socket");
        client.shutdown(Shutdown::Write).expect("half-close the connection");
        let (downstream, request) =
            self.intercepted.recv_timeout(WAIT_TIMEOUT).expect("expected a request");
        (client, downstream, request)
    }

    /// Sends a request to the leader's node, and returns the connection with the response head.
    fn send_to_leader(&self, request: &[u8]) -> (TcpStream, Vec<u8>) {
        let mut upstream = self.connect(self.cluster.http(self.leader));
        upstream.write_all(request).expect("write to the socket");
        let response = read_head(&mut upstream).expect("read the response");
        (upstream, response)
    }

    fn session(&self) -> Session {
        let (client, mut downstream, request) = self.intercept();
        let (upstream, response) = self.send_to_leader(&request);
        downstream.write_all(&response).expect("write to the socket");
        let records = [(); 2].map(|()| read_record(&mut downstream));
        Session { client, downstream, upstream, request, records }
    }

    /// Sends the result of `bytes` in place of a session's records. Returns the data that the
    /// service received, and whether its connection closed in an orderly way.
    fn deliver(&self, bytes: impl FnOnce(&Session) -> Vec<u8>) -> (Vec<u8>, bool) {
        let mut session = self.session();
        let bytes = bytes(&session);
        session.upstream.write_all(&bytes).expect("write to the socket");
        let _already_reset = session.upstream.shutdown(Shutdown::Write);
        self.served.recv_timeout(WAIT_TIMEOUT).expect("the service is connected")
    }
}

#[test]
fn manipulated_streams_never_reach_the_service() {
    let fixture = Fixture::new();
    let mut recording = None;
    let intact = fixture.deliver(|session| {
        recording = Some((session.request.clone(), session.records.concat()));
        session.records.concat()
    });
    assert_eq!(intact, (SECRET.to_vec(), true));
    let (old_request, old_records) = recording.expect("expected a recording");

    let tampered = fixture.deliver(|session| {
        let mut bytes = session.records.concat();
        bytes[5] ^= 1;
        bytes
    });
    let truncated_mid_record = fixture.deliver(|session| session.records[0][..20].to_vec());
    let spliced = fixture.deliver(|_| old_records.clone());
    let injected = fixture.deliver(|_| b"\0\x0aFLUSHALL\r\n".to_vec());
    for outcome in [tampered, truncated_mid_record, spliced, injected] {
        assert_eq!(outcome, (Vec::new(), false));
    }

    // The authentic prefix may arrive, but the service must not mistake it for the complete stream.
    let truncated_between_records = fixture.deliver(|session| session.records[0].clone());
    let repeated = fixture.deliver(|session| session.records[0].repeat(2));
    for (bytes, is_orderly) in [truncated_between_records, repeated] {
        assert!(SECRET.starts_with(&bytes) && !is_orderly, "{bytes:?}");
    }

    let (_, response) = fixture.send_to_leader(&[old_request, old_records].concat());
    assert!(response.starts_with(b"HTTP/1.1 409"), "{}", String::from_utf8_lossy(&response));
    assert!(fixture.served.try_recv().is_err(), "a replay reached the service");
}

/// Tailscale's proxy closes both directions as soon as one ends, so a client's half-close must not
/// become one of the connection between the nodes.
#[test]
fn half_close_leaves_the_connection_open_for_the_response() {
    let fixture = Fixture::new();
    let mut session = fixture.session();
    session.upstream.write_all(&session.records.concat()).expect("write to the socket");
    let response = read_record(&mut session.upstream);
    session.downstream.set_nonblocking(true).expect("make the socket non-blocking");
    let after_closing_record = session.downstream.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(after_closing_record, Err(io::ErrorKind::WouldBlock));
    session.downstream.write_all(&response).expect("write to the socket");
    assert_eq!(session.client.read(&mut [0]).expect("expected an orderly close"), 0);
}

#[test]
fn service_impersonation_and_downgrade_fail() {
    let fixture = Fixture::new();
    let (_, _, request) = fixture.intercept();
    let (_, stolen_response) = fixture.send_to_leader(&request);
    let forged_responses: [&[u8]; 5] = [
        b"HTTP/1.1 404 Not Found\r\n\r\n",
        b"HTTP/1.1 401 Unauthorized\r\n\r\n",
        b"HTTP/1.1 426 Upgrade Required\r\nUpgrade: ringrift-connect/1\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: ringrift-connect/1\r\n\r\n+OK\r\n",
        &stolen_response,
    ];
    for response in forged_responses {
        let (mut client, mut downstream, request) = fixture.intercept();
        assert!(request.starts_with(b"GET /peer "));
        downstream.write_all(response).expect("write to the socket");
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        let _closed_or_reset = downstream.read_to_end(&mut sent);
        assert!(client.read_to_end(&mut received).is_err(), "the client is reset");
        assert_eq!((sent, received), (Vec::new(), Vec::new()));
        let retried = fixture.intercepted.recv_timeout(Duration::from_millis(100));
        assert!(retried.is_err(), "the node tried another protocol");
    }

    let mut session = fixture.session();
    session.downstream.write_all(&session.records[0]).expect("write to the socket");
    let mut received = Vec::new();
    assert!(
        session.client.read_to_end(&mut received).is_err() && received.is_empty(),
        "a reflected record must reset the client"
    );
}
