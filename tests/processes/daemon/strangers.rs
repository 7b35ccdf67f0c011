//! A node without a key, and senders at public addresses, over each transport and IP version.

use ringrift_p2p::internals::net::Probe;
use ringrift_wire::{Boot, Envelope, MAX_DATAGRAM, Message, Ping, cluster_tag, encode};
use socket2::{Domain, Socket, Type};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;

use support::cluster::{Cluster, Host, PORT, Timing};
use support::config::{KEY, write_key_file};
use support::net::Net;
use support::{WAIT_TIMEOUT, wait_for};

/// These addresses are all assigned to the test's own loopback interface.
const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const NODE_IPV6: &str = "2001:db8::1";
const NEIGHBOR: &str = "10.0.0.9";
const LISTED: &str = "198.51.100.4";
const STRANGERS: [&str; 2] = ["203.0.113.9", "2001:db8::9"];

const IGNORED: &str = r#"ringrift_p2p_datagrams_rejected_total{reason="stranger"}"#;
const RECEIVED: &str = r#"ringrift_p2p_datagrams_received_total{kind="ping"}"#;

/// Starts a sole voter whose file also lists the host `d`.
fn start(prepare: impl FnOnce(&Cluster)) -> Cluster {
    let net = Arc::new(Net::new(&[]));
    for address in [&NODE.to_string(), NODE_IPV6, NEIGHBOR, LISTED].into_iter().chain(STRANGERS) {
        net.ip(&format!("address add {address} dev lo"));
    }
    let host = Host { net, address: NODE, http: (Ipv4Addr::LOCALHOST, PORT).into() };
    let mut cluster = Cluster::new(Timing::STEADY, vec![host]);
    cluster.config.append(&format!("  d: {{address: {LISTED}, port: 9770}}\n"));
    prepare(&cluster);
    cluster.start(0);
    cluster.wait_agreed(&[0]);
    cluster
}

/// Returns an address of `source`, and the node's address of the same IP version.
fn endpoints(source: &str) -> (SocketAddr, SocketAddr) {
    let source: IpAddr = source.parse().unwrap();
    let node = if source.is_ipv4() { NODE.into() } else { NODE_IPV6.parse().unwrap() };
    (SocketAddr::new(source, 0), SocketAddr::new(node, PORT))
}

/// Encodes a ping from `d`.
fn ping(buffer: &mut [u8; MAX_DATAGRAM]) -> usize {
    let ping =
        Ping { request_id: 1, digest: 0, wants_beacon: false, beacon: None, updates: Vec::new() };
    let boot = Boot { sequence: 1, nonce: 1 };
    let envelope = Envelope { sender: "d".parse().unwrap(), boot, message: Message::Ping(ping) };
    encode(&envelope, cluster_tag("test"), buffer).unwrap()
}

fn send_udp(cluster: &Cluster, source: &str, datagram: &[u8]) -> UdpSocket {
    let (from, to) = endpoints(source);
    let socket = cluster.net(0).within(|| UdpSocket::bind(from)).unwrap();
    socket.send_to(datagram, to).unwrap();
    socket
}

/// Sends the head of a GET request, and returns the connection and the status of the response.
fn request(cluster: &Cluster, source: &str, path: &str, headers: &str) -> (TcpStream, String) {
    let (from, to) = endpoints(source);
    let socket = cluster.net(0).within(|| Socket::new(Domain::for_address(to), Type::STREAM, None));
    let socket = socket.unwrap();
    socket.bind(&from.into()).unwrap();
    socket.connect(&to.into()).unwrap();

    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).unwrap();
    (stream, String::from_utf8_lossy(&status_line[9..]).into_owned())
}

/// Opens a gossip stream with these additional headers. Returns `None` if the node refuses it.
fn open_stream(cluster: &Cluster, source: &str, headers: &str) -> Option<TcpStream> {
    let headers = format!("Upgrade: ringrift-gossip/1\r\n{headers}");
    let (stream, status) = request(cluster, source, "/gossip", &headers);
    assert!(status == "101" || status == "403", "{status}");
    (status == "101").then_some(stream)
}

/// Returns the header with which a stream claims to come from `d` at this address.
fn origin(address: &str) -> String {
    format!("Gossip-From: {address}:9770 0000000000000001\r\n")
}

/// Confirms every stream about which the node asks at this address.
fn confirm_streams(cluster: &Cluster, address: &str) {
    let listener = cluster.net(0).within(|| TcpListener::bind((address, 9_770))).unwrap();
    thread::spawn(move || {
        for mut call in listener.incoming().flatten() {
            let _ = call.read(&mut [0; 1_024]);
            let _ = call.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
        }
    });
}

/// Sends a datagram, and returns whether the node has ignored it.
fn is_ignored(cluster: &Cluster, source: &str, datagram: &[u8]) -> bool {
    let counts = || [IGNORED, RECEIVED].map(|series| cluster.metric(0, series));
    let [ignored_before, received_before] = counts();
    send_udp(cluster, source, datagram);
    wait_for("the datagram to be counted", || {
        let [ignored, received] = counts();
        (ignored > ignored_before || received > received_before).then_some(ignored > ignored_before)
    })
}

#[test]
fn only_private_and_listed_sources_send_datagrams() {
    let mut cluster = start(|_| {});
    let mut datagram = [0; MAX_DATAGRAM];
    let length = ping(&mut datagram);
    for source in STRANGERS.into_iter().chain([NEIGHBOR, LISTED]) {
        let is_ignored = is_ignored(&cluster, source, &datagram[..length]);
        assert_eq!(is_ignored, STRANGERS.contains(&source), "{source}");
    }

    let is_logged = |line: &str| line.contains("unlisted public") && line.contains(STRANGERS[0]);
    wait_for("a log line", || cluster.process(0).log().lines().any(is_logged).then_some(()));
}

#[test]
fn only_private_and_listed_sources_open_streams() {
    let cluster = start(|_| {});
    for source in STRANGERS.into_iter().chain([NEIGHBOR, LISTED]) {
        let is_refused = open_stream(&cluster, source, "").is_none();
        assert_eq!(is_refused, STRANGERS.contains(&source), "{source}");
    }
    wait_for("a refusal to be counted", || (cluster.metric(0, IGNORED) > 0.0).then_some(()));

    // Confirming a stream at one's own address proves nothing.
    confirm_streams(&cluster, STRANGERS[0]);
    assert!(open_stream(&cluster, STRANGERS[0], &origin(LISTED)).is_none());
    let upgrade = "Upgrade: ringrift-connect/1\r\n";
    assert_eq!(request(&cluster, STRANGERS[0], "/connect/leader", upgrade).1, "401");
}

#[test]
fn connectivity_probe_of_a_stranger_gets_no_echo() {
    let cluster = start(|_| {});
    let probe = Probe::Request.encode(1);
    let [stranger, neighbor] = [STRANGERS[0], NEIGHBOR].map(|ip| send_udp(&cluster, ip, &probe));

    // The node handles the probes in order.
    neighbor.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    neighbor.recv(&mut [0; MAX_DATAGRAM]).expect("the node echoes a neighbor's probe");
    stranger.set_nonblocking(true).unwrap();
    assert!(stranger.recv(&mut [0; MAX_DATAGRAM]).is_err());
}

/// The proxy's address is public and unlisted.
#[test]
fn listed_host_gossips_and_reads_through_a_proxy() {
    let cluster = start(|_| {});
    confirm_streams(&cluster, LISTED);
    let [proxy, other] = STRANGERS;
    let may_read = |source| request(&cluster, source, "/status", "").1 == "200";
    assert!(!may_read(proxy));

    let mut stream = open_stream(&cluster, proxy, &origin(LISTED)).expect("it is confirmed");
    let mut datagram = [0; MAX_DATAGRAM];
    let length = ping(&mut datagram);
    let prefix = u16::try_from(length).unwrap().to_be_bytes();
    stream.write_all(&[&prefix, &[0, 0], &datagram[..length]].concat()).unwrap();
    wait_for("the proxy to become a reader", || may_read(proxy).then_some(()));
    assert!(!may_read(other));

    drop(stream);
    wait_for("the proxy to lose its access", || (!may_read(proxy)).then_some(()));
}

#[test]
fn encrypted_datagram_counts_from_anywhere_while_plaintext_is_accepted() {
    let cluster = start(|cluster| {
        cluster.config.append(&write_key_file(cluster.dir.path(), KEY));
        cluster.config.append("gossip.plaintext: accept\n");
    });

    let mut datagram = [0; MAX_DATAGRAM];
    let length = ping(&mut datagram);
    assert!(is_ignored(&cluster, STRANGERS[0], &datagram[..length]));

    let key = ringrift_wire::Key::new([KEY; ringrift_wire::Key::LEN]);
    let length = ringrift_wire::seal(&key, 1, &mut datagram, length).unwrap();
    assert!(!is_ignored(&cluster, STRANGERS[0], &datagram[..length]));
}
