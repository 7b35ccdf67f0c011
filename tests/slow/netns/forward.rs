//! Forwarded connections between machines that lose their network.

use core::time::Duration;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::Instant;

use support::cluster::{Cluster, Timing};
use support::network::{Links, Network};
use support::wait_for;

const FORWARDED_PORT: u16 = 16_379;

/// The two ends of a forwarded connection.
struct Connection {
    client: TcpStream,
    service: TcpStream,
}

/// Starts three voters with a key, led by node 0, and connects from node 2 to a service that
/// listens on every address.
fn start_and_connect() -> (Connection, Cluster, Network) {
    let network = Network::new(3);
    let mut cluster = network.cluster(Timing { heartbeat_ms: 250, lease_ms: 4_000 });
    cluster.encrypt();
    cluster.config.append(&format!("forward: {{{FORWARDED_PORT}: 6379}}\n"));
    let listener =
        cluster.net(0).within(|| TcpListener::bind("0.0.0.0:6379")).expect("bind the listener");
    cluster.start_all();
    cluster.transfer_to(0);
    cluster.wait_settled();
    let client =
        cluster.net(2).within(|| TcpStream::connect((Ipv4Addr::LOCALHOST, FORWARDED_PORT)));
    listener.set_nonblocking(true).expect("make the socket nonblocking");
    let (service, source) = wait_for("the service to be connected", || listener.accept().ok());
    assert!(source.ip().is_loopback(), "the service sees a client at {source}");
    let connection = Connection { client: client.expect("connect"), service };
    for end in [&connection.client, &connection.service] {
        end.set_read_timeout(Some(Duration::from_secs(39))).expect("set the timeout");
    }
    (connection, cluster, network)
}

fn read_line(stream: &TcpStream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).map(|_| line)
}

fn isolate_node_2() -> Links {
    Links::groups(&[&[0, 1], &[2]])
}

#[test]
fn connection_survives_nine_second_outage() {
    let (Connection { mut client, mut service }, _cluster, network) = start_and_connect();
    network.set(&isolate_node_2());
    client.write_all(b"request\n").expect("write to the socket");
    service.write_all(b"notification\n").expect("write to the socket");
    sleep(Duration::from_secs(9));
    network.heal();
    assert_eq!(read_line(&service).expect("read the request"), "request\n");
    assert_eq!(read_line(&client).expect("read the notification"), "notification\n");
}

/// Unacknowledged data suspends TCP keep-alive, so TCP alone would take minutes to end this
/// connection. The nodes must reset it when they declare each other dead.
#[test]
fn both_ends_reset_when_peer_is_dead() {
    let (Connection { mut client, mut service }, _cluster, network) = start_and_connect();
    network.set(&isolate_node_2());
    let started_at = Instant::now();
    client.write_all(b"request\n").expect("write to the socket");
    service.write_all(b"notification\n").expect("write to the socket");
    for end in [&service, &client] {
        assert_eq!(read_line(end).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
        assert!(started_at.elapsed() >= Duration::from_secs(10));
    }
}
