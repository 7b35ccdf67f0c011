//! Datagram floods: a thread that sends to one node as fast as it can, and payloads for it.

use ringrift_wire::{
    Boot, Envelope, Heartbeat, Key, MAX_DATAGRAM, Message, NodeId, VoterSetId, cluster_tag, encode,
    seal,
};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::NAMES;
use crate::net::Net;

/// A source address that belongs to no node.
const OUTSIDER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);

/// The number of distinct datagrams in a generated flood.
const VARIANTS: u64 = 512;

/// The number of datagrams sent between checks of the stop flag.
const BATCH: usize = 64;

/// The protocol number that makes a packet socket receive everything.
const ETH_P_ALL: u16 = 3;

/// The length of an IPv4 header without options plus a UDP header.
const HEADERS_LEN: usize = 28;

/// A running flood, which stops on drop.
pub struct Flood {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Flood {
    /// Sends `datagrams` in a loop from an address that belongs to no node.
    pub fn from_outsider(net: Arc<Net>, to: SocketAddrV4, datagrams: Vec<Vec<u8>>) -> Self {
        Self::start(net, move || {
            let socket = UdpSocket::bind((OUTSIDER, 0)).expect("bind the socket");
            socket.connect(to).expect("connect the socket");
            // A full buffer or a closed port is no reason to stop.
            (datagrams, move |datagram: &[u8]| socket.send(datagram).is_ok())
        })
    }

    /// Sends `captured` in a loop, each datagram with its own spoofed source address.
    pub fn spoofed(net: Arc<Net>, to: SocketAddrV4, captured: &[(SocketAddrV4, Vec<u8>)]) -> Self {
        let packets = captured.iter().map(|(from, datagram)| packet(*from, to, datagram)).collect();
        Self::start(net, move || (packets, raw_sender(to)))
    }

    fn start<S: Fn(&[u8]) -> bool>(
        net: Arc<Net>,
        prepare: impl FnOnce() -> (Vec<Vec<u8>>, S) + Send + 'static,
    ) -> Self {
        let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop_flag, count) = (Arc::clone(&stop), Arc::clone(&sent));
        let thread = thread::spawn(move || {
            net.enter();
            let (datagrams, send) = prepare();
            let mut next = datagrams.iter().cycle();
            while !stop_flag.load(Ordering::Relaxed) {
                let delivered = next.by_ref().take(BATCH).filter(|datagram| send(datagram)).count();
                count.fetch_add(delivered as u64, Ordering::Relaxed);
            }
        });
        Self { stop, sent, thread: Some(thread) }
    }

    /// Returns the number of datagrams sent so far.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let result = self.thread.take().map(JoinHandle::join);
        assert!(matches!(result, Some(Ok(()))) || thread::panicking(), "the flood panicked");
    }
}

/// Returns a function that sends complete IP packets, with any source address.
fn raw_sender(to: SocketAddrV4) -> impl Fn(&[u8]) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP));
    let socket = socket.expect("open a raw socket");
    socket.set_header_included_v4(true).expect("configure the raw socket");
    let to = SockAddr::from(SocketAddr::from(to));
    move |packet| socket.send_to(packet, &to).is_ok()
}

/// Sends each captured datagram once, with its original source address.
pub fn replay(net: &Net, to: SocketAddrV4, captured: &[(SocketAddrV4, Vec<u8>)], pause: Duration) {
    net.within(|| {
        let send = raw_sender(to);
        for (from, datagram) in captured {
            assert!(send(&packet(*from, to, datagram)), "failed to send a packet");
            thread::sleep(pause);
        }
    });
}

/// Returns pseudorandom datagrams.
pub fn garbage() -> Vec<Vec<u8>> {
    let mut noise = 0x9e37_79b9_7f4a_7c15_u64;
    let mut byte = || {
        noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        noise.to_be_bytes()[0]
    };
    (0..VARIANTS).map(|length| (0..20 + length % 200).map(|_| byte()).collect()).collect()
}

/// Returns plausible heartbeats from a voter of the named cluster.
pub fn heartbeats(cluster: &str) -> Vec<Vec<u8>> {
    let voters: Vec<NodeId> =
        NAMES.iter().map(|name| name.parse().expect("the name should be valid")).collect();
    let set = VoterSetId { term: 1, version: 1 };
    let datagram = |request_id| {
        let heartbeat =
            Heartbeat { set, term: u64::MAX - 1, request_id, lease_ms: 400, voters: None };
        let boot = Boot { sequence: u64::MAX, nonce: 1 };
        let message = Message::Heartbeat(heartbeat);
        let envelope = Envelope { sender: voters[1], boot, message };
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope, cluster_tag(cluster), &mut buffer)
            .expect("the message fits in a datagram");
        buffer[..length].to_vec()
    };
    (1..=VARIANTS).map(datagram).collect()
}

/// Like [`heartbeats`], but encrypted with a key that consists of the byte `key`.
pub fn sealed_heartbeats(cluster: &str, key: u8) -> Vec<Vec<u8>> {
    let key = Key::new([key; Key::LEN]);
    let sealed = |(counter, plain): (u64, Vec<u8>)| {
        let mut buffer = [0; MAX_DATAGRAM];
        buffer[..plain.len()].copy_from_slice(&plain);
        let length =
            seal(&key, counter, &mut buffer, plain.len()).expect("the message fits in a datagram");
        buffer[..length].to_vec()
    };
    (1..).zip(heartbeats(cluster)).map(sealed).collect()
}

/// Captures `count` datagrams addressed to `to`, with their source addresses.
pub fn capture(net: &Net, to: SocketAddrV4, count: usize) -> Vec<(SocketAddrV4, Vec<u8>)> {
    net.within(|| {
        let protocol = Protocol::from(i32::from(ETH_P_ALL.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(protocol));
        let socket = socket.expect("open a packet socket");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
        let mut packets = Vec::new();
        let mut packet = [0; 2_048];
        while packets.len() < count {
            let length = (&socket).read(&mut packet).expect("capture a packet");
            // On loopback each packet is seen twice: outbound and inbound.
            let new_datagram =
                unpack(&packet[..length], to).filter(|datagram| !packets.contains(datagram));
            packets.extend(new_datagram);
        }
        packets
    })
}

/// Returns the source address and payload of a UDP packet, if it is addressed to `to`.
fn unpack(packet: &[u8], to: SocketAddrV4) -> Option<(SocketAddrV4, Vec<u8>)> {
    let headers: &[u8; HEADERS_LEN] = packet.first_chunk()?;
    let address = |ip_offset: usize, port_offset: usize| {
        let ip4 = Ipv4Addr::new(
            headers[ip_offset],
            headers[ip_offset + 1],
            headers[ip_offset + 2],
            headers[ip_offset + 3],
        );
        SocketAddrV4::new(ip4, u16::from_be_bytes([headers[port_offset], headers[port_offset + 1]]))
    };
    let is_udp = headers[0] == 0x45 && headers[9] == 17;
    (is_udp && address(16, 22) == to).then(|| (address(12, 20), packet[HEADERS_LEN..].to_vec()))
}

/// Builds an IPv4 packet. The kernel fills in the length and checksum, and the UDP checksum is
/// optional.
fn packet(from: SocketAddrV4, to: SocketAddrV4, datagram: &[u8]) -> Vec<u8> {
    let length = u16::try_from(datagram.len() + 8).expect("the length should fit in u16");
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend(from.ip().octets());
    packet.extend(to.ip().octets());
    packet.extend(from.port().to_be_bytes());
    packet.extend(to.port().to_be_bytes());
    packet.extend(length.to_be_bytes());
    packet.extend([0, 0]);
    packet.extend_from_slice(datagram);
    packet
}
