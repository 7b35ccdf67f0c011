//! The HTTP server's connection limits, concurrent requests, and bind address.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::{ErrorKind, Read, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use crate::{ALL, TIMING, acknowledged_heartbeats, exclusive};
use support::cluster::{Cluster, Host, PORT, on_loopback};
use support::net::Net;
use support::{WAIT_TIMEOUT, wait_for};

/// More connections than a node keeps open.
const MANY_CONNECTIONS: usize = 2_500;

/// The number of concurrent requests.
const REQUESTS: usize = 1_000;

/// Raises the open file limit enough for [`MANY_CONNECTIONS`] connections.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum.map_or(Some(8_192), |maximum| Some(maximum.min(8_192)));
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).expect("raise the open file limit");
}

fn connect(to: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(to).expect("connect to the listener");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    // The node may have closed the connection already.
    let _ = stream.write_all(request.as_bytes());
    stream
}

/// Reads the status code of a response, if one arrives.
fn status_of(mut stream: impl Read) -> Option<u16> {
    let mut response = [0; 12];
    stream.read_exact(&mut response).ok()?;
    std::str::from_utf8(&response).ok()?.rsplit(' ').next()?.parse().ok()
}

fn start_cluster() -> (Cluster, (usize, u64)) {
    raise_file_limit();
    let mut cluster = on_loopback(5, TIMING);
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&ALL);
    (cluster, initial_leadership)
}

#[test]
fn slow_connections_do_not_block_requests() {
    let _exclusive = exclusive();
    let (cluster, initial_leadership) = start_cluster();
    let watch = cluster.watch();
    let baseline = acknowledged_heartbeats(&cluster, initial_leadership.0);
    let to = cluster.http(initial_leadership.0);
    cluster.net(0).within(|| {
        let slow_connections: Vec<_> =
            (0..MANY_CONNECTIONS).map(|_| connect(to, "GET /health HTTP/1.1\r\nHost")).collect();
        for _ in 0..50 {
            let stream = connect(to, "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n");
            assert_eq!(status_of(stream), Some(200));
        }
        // The newest connections are still open and usable.
        let mut last =
            slow_connections.into_iter().next_back().expect("there should be a connection");
        last.write_all(b": localhost\r\n\r\n").expect("the connection is open");
        assert_eq!(status_of(last), Some(200));
    });
    let progressed = || {
        (acknowledged_heartbeats(&cluster, initial_leadership.0) > baseline + 20.0).then_some(())
    };
    wait_for("heartbeats", progressed);
    assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    watch.check(/* no_early_release */ true);
}

#[test]
fn thousand_concurrent_requests_succeed() {
    let _exclusive = exclusive();
    let (cluster, initial_leadership) = start_cluster();
    let watch = cluster.watch();
    let to = cluster.http(initial_leadership.0);
    let fd_dir = format!("/proc/{}/fd", cluster.status(initial_leadership.0).number("pid"));
    let open_files = || fs::read_dir(&fd_dir).expect("the process is running").count();
    cluster.net(0).within(|| {
        let line = "GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let mut streams: Vec<_> = (0..REQUESTS).map(|_| connect(to, "")).collect();
        // Send no request until all connections have been accepted.
        wait_for("a thousand connections", || (open_files() > REQUESTS).then_some(()));
        for stream in &mut streams {
            stream.write_all(line.as_bytes()).expect("the connection is open");
        }
        let health = connect(to, "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n");
        assert_eq!(status_of(health), Some(200));
        let statuses: Vec<_> = streams.into_iter().map(status_of).collect();
        let failed = statuses.iter().filter(|status| **status != Some(200)).count();
        assert_eq!(failed, 0, "some of the {REQUESTS} requests failed");
    });
    assert_eq!(cluster.wait_agreed(&ALL), initial_leadership);
    watch.check(/* no_early_release */ true);
}

/// Subscribes to `/events` from this address. Returns the open connection and the status code.
fn subscribe(from: Ipv4Addr, to: SocketAddr) -> (TcpStream, Option<u16>) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("create the socket");
    socket.bind(&SocketAddr::from((from, 0)).into()).expect("bind the source address");
    socket.connect(&to.into()).expect("connect to the listener");
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    stream
        .write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .expect("the connection is open");
    let status = status_of(&stream);
    (stream, status)
}

#[test]
fn event_stream_limit_is_per_host() {
    let _exclusive = exclusive();
    raise_file_limit();
    let node_ip = Ipv4Addr::new(10, 66, 0, 1);
    let net = Arc::new(Net::new(&[]));
    let others: Vec<_> = (2..=40).map(|last| Ipv4Addr::new(10, 66, 0, last)).collect();
    for address in others.iter().chain([&node_ip]) {
        net.ip(&format!("address add {address}/32 dev lo"));
    }
    let host = Host { net, address: node_ip, http: SocketAddr::from((node_ip, PORT)) };
    let mut cluster = Cluster::new(TIMING, vec![host]);
    cluster.start(0);
    cluster.wait_agreed(&[0]);
    cluster.net(0).within(|| {
        let to = SocketAddr::from((node_ip, PORT));
        let greedy_streams: Vec<_> = (0..200).map(|_| subscribe(others[0], to)).collect();
        assert!(
            greedy_streams.iter().any(|(_, status)| *status == Some(503)),
            "the per-host limit must apply"
        );
        let (_kept, status) = subscribe(others[1], to);
        assert_eq!(status, Some(200), "another host");
        // Exhaust the global limit from many hosts.
        let other_streams: Vec<_> =
            others.iter().flat_map(|host| (0..20).map(|_| subscribe(*host, to))).collect();
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        for reader in 0..3 {
            let (_kept, status) = subscribe(Ipv4Addr::LOCALHOST, local);
            assert_eq!(status, Some(200), "reader {reader} on localhost");
        }
        drop((greedy_streams, other_streams));
    });
}

#[test]
fn http_bind_does_not_affect_gossip() {
    let node_ip = Ipv4Addr::new(10, 66, 0, 1);
    for (bind, is_exposed) in [("loopback", false), ("all", true), ("10.66.0.1", true)] {
        let net = Arc::new(Net::new(&[]));
        net.ip("address add 10.66.0.1/32 dev lo");
        let http_ip = if bind == "10.66.0.1" { node_ip } else { Ipv4Addr::LOCALHOST };
        let host = Host { net, address: node_ip, http: SocketAddr::from((http_ip, PORT)) };
        let mut cluster = Cluster::new(TIMING, vec![host]);
        cluster.config.append(&format!("http: {{bind: {bind}}}\n"));
        cluster.start(0);
        cluster.wait_agreed(&[0]);
        let series = "ringrift_p2p_datagrams_rejected_total";
        cluster.net(0).within(|| {
            let timeout = Duration::from_secs(5);
            let connection = TcpStream::connect_timeout(&(node_ip, PORT).into(), timeout);
            let refused = connection
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
            assert_eq!((connection.is_ok(), refused), (is_exposed, !is_exposed), "{bind}");
            let socket = UdpSocket::bind("127.0.0.1:0").expect("bind the socket");
            socket.send_to(b"anything", (node_ip, PORT)).expect("send a datagram");
        });
        wait_for("the datagram", || (cluster.metric(0, series) > 0.5).then_some(()));
    }
}
