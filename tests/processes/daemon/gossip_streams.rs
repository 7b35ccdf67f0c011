//! Keyless gossip streams, which anybody can open and confirm, are limited in number and in time.

use ringrift_wire::{Boot, Envelope, MAX_DATAGRAM, Message, Nack, cluster_tag, encode};
use socket2::{Domain, Socket, Type};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;

use super::three_voters;
use support::cluster::{Cluster, PORT};
use support::{WAIT_TIMEOUT, wait_for};

/// Opens four streams to the first node from `source`, and confirms them when the node calls back.
fn open_confirmed(cluster: &Cluster, source: Ipv4Addr) -> [TcpStream; 4] {
    let open = |nonce: u64| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("create a socket");
        socket.bind(&SocketAddr::from((source, 0)).into()).expect("bind the socket");
        socket.connect(&cluster.http(0).into()).expect("connect");
        let mut stream = TcpStream::from(socket);
        let head = format!(
            "GET /gossip HTTP/1.1\r\nUpgrade: ringrift-gossip/1\r\n\
             Gossip-From: {source}:{PORT} {nonce:016x}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).expect("send the request");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).expect("read the response");
        assert_eq!(&status_line, b"HTTP/1.1 101");
        stream.set_nonblocking(true).expect("make the socket non-blocking");
        stream
    };
    cluster.net(0).within(|| {
        let listener = TcpListener::bind((source, PORT)).expect("bind the listener");
        thread::spawn(move || {
            for mut call in listener.incoming().flatten() {
                let _ = call.read(&mut [0; 1_024]);
                let _ = call.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
            }
        });
        [1, 2, 3, 4].map(open)
    })
}

fn count_open(streams: &[TcpStream]) -> usize {
    let is_open = |mut stream: &TcpStream| {
        stream.read_to_end(&mut Vec::new()).is_err_and(|e| e.kind() == ErrorKind::WouldBlock)
    };
    streams.iter().filter(|stream| is_open(stream)).count()
}

/// Returns a frame with an unencrypted datagram that has no effect.
fn plaintext_frame() -> Vec<u8> {
    let sender = "stranger".parse().expect("the name should be valid");
    let message = Message::Nack(Nack { request_id: 1, target: sender });
    let envelope = Envelope { sender, boot: Boot { sequence: 1, nonce: 1 }, message };
    let mut datagram = [0; MAX_DATAGRAM];
    let length = encode(&envelope, cluster_tag("test"), &mut datagram).expect("encode");
    let prefix = u16::try_from(length).expect("the length should fit").to_be_bytes();
    [&prefix, &[0, 0], &datagram[..length]].concat()
}

#[test]
fn confirmed_stream_without_the_key_is_closed() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start(0);
    cluster.wait_until_up(0);
    let mut streams = open_confirmed(&cluster, Ipv4Addr::new(127, 0, 1, 1));
    streams[0].write_all(&plaintext_frame()).expect("send a frame");
    wait_for("the streams to be closed", || (count_open(&streams) == 0).then_some(()));
}

/// Without a key any well-formed datagram is valid, so only the limit closes these streams.
#[test]
fn confirmed_streams_of_strangers_are_limited() {
    let mut cluster = three_voters();
    cluster.start(0);
    cluster.wait_until_up(0);
    let open_and_use = |host| {
        let streams = open_confirmed(&cluster, Ipv4Addr::new(127, 0, 1, host));
        for mut stream in &streams {
            let _over_the_limit = stream.write_all(&plaintext_frame());
        }
        streams
    };
    let streams: Vec<_> = (1..=70).flat_map(open_and_use).collect();
    wait_for("256 of 280 streams to remain", || (count_open(&streams) == 256).then_some(()));
}
