//! Datagrams from unauthenticated peers are counted, have no effect, and cannot be amplified.

use ringrift_wire::{
    Boot, Envelope, Heartbeat, MAX_DATAGRAM, Message, NodeId, Ping, PingReq, Pull, VoterSetId,
    VoterSetRequest, cluster_tag, decode, encode,
};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use super::{ALL, ALL_FIVE, three_voters};
use support::cluster::{PORT, Timing, on_loopback};
use support::{NAMES, wait_for};

/// The number of datagrams of each kind that every node receives.
const ROUNDS: usize = 200;

#[test]
fn garbage_is_counted_and_ignored() {
    let mut cluster = three_voters();
    cluster.start_all();
    cluster.wait_settled();
    let before = cluster.wait_agreed(&ALL);
    let rejected = |node| cluster.metric(node, "ringrift_p2p_datagrams_rejected_total");
    let foreign = |node| cluster.metric(node, "ringrift_p2p_foreign_addresses_total");
    let counts_before = ALL.map(|node| (rejected(node), foreign(node)));
    let watch = cluster.watch();
    let other_cluster = heartbeat("another");
    let forged = heartbeat("test");
    cluster.net(0).within(|| {
        let socket = UdpSocket::bind("127.0.0.9:0").expect("bind the socket");
        let mut noise = 0x9e37_79b9_7f4a_7c15_u64;
        for round in 0..ROUNDS {
            // Alternate between pure noise and noise after a valid header.
            let mut bytes = forged.clone();
            bytes.resize(round * 8, 0);
            for byte in bytes.iter_mut().skip(if round % 2 == 0 { 0 } else { 20 }) {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                *byte ^= noise.to_be_bytes()[0];
            }
            for address in ALL.map(|node| cluster.address(node)) {
                for datagram in [&bytes, &other_cluster, &forged] {
                    socket.send_to(datagram, (address, PORT)).expect("send a datagram");
                }
            }
        }
    });
    for node in ALL {
        // A full socket buffer may drop some.
        let min_rejected = 1.5 * f64::from(u32::try_from(ROUNDS).expect("the number should fit"));
        wait_for("the garbage to be counted", || {
            (rejected(node) > counts_before[node].0 + min_rejected).then_some(())
        });
        wait_for("the forgeries to be counted", || {
            (foreign(node) > counts_before[node].1 + min_rejected / 2.0).then_some(())
        });
    }
    let after = cluster.wait_agreed(&ALL);
    assert!(after.1 < u64::MAX / 2, "the forged term was accepted: {after:?}");
    assert_eq!(after, before);
    watch.check(/* no_early_release */ true);
}

fn voters() -> Vec<NodeId> {
    NAMES.iter().map(|name| name.parse().expect("the name should be valid")).collect()
}

/// Returns a heartbeat in a voter's name with an extremely high term.
fn heartbeat(cluster: &str) -> Vec<u8> {
    let (set, term) = (VoterSetId { term: u64::MAX - 1, version: 1 }, u64::MAX - 1);
    let beat = Heartbeat { set, term, request_id: 1, lease_ms: 400, voters: None };
    let message = Message::Heartbeat(beat);
    datagram(cluster, voters()[1], Boot { sequence: u64::MAX, nonce: 1 }, message)
}

fn datagram(cluster: &str, sender: NodeId, boot: Boot, message: Message) -> Vec<u8> {
    let envelope = Envelope { sender, boot, message };
    let mut buffer = [0; MAX_DATAGRAM];
    let length = encode(&envelope, cluster_tag(cluster), &mut buffer)
        .expect("the message fits in a datagram");
    buffer[..length].to_vec()
}

/// Responses to a datagram with a spoofed source go to the real owner of that address, so they must
/// not be much larger than the request.
#[test]
fn amplification_to_unverified_address_is_at_most_3x() {
    // The test waits for background traffic, and a larger cluster makes larger responses.
    let mut cluster = on_loopback(5, Timing::SHORT);
    cluster.start_all();
    cluster.wait_agreed(&ALL_FIVE);
    cluster.wait_settled();
    let [queried, voter, third] =
        [0, 1, 2].map(|node| SocketAddr::from((cluster.address(node), PORT)));
    let socket = cluster.net(0).within(|| UdpSocket::bind("127.0.0.9:0").expect("bind the socket"));
    socket.set_read_timeout(Some(Duration::from_millis(1))).expect("set the timeout");
    // Drains the socket, and returns the datagrams from one node.
    let received = |node: SocketAddr| {
        let mut buffer = [0; MAX_DATAGRAM];
        let next = || {
            socket
                .recv_from(&mut buffer)
                .ok()
                .map(|(length, from)| (from, buffer[..length].to_vec()))
        };
        let all: Vec<_> = core::iter::from_fn(next).collect();
        all.into_iter()
            .filter(|(from, _)| *from == node)
            .map(|(_, bytes)| bytes)
            .collect::<Vec<_>>()
    };
    let ping = |wants_beacon| {
        Message::Ping(Ping {
            request_id: 1,
            digest: 7,
            wants_beacon,
            beacon: None,
            updates: Vec::new(),
        })
    };
    // A voter reveals its boot nonce to any host, so an attacker can query another voter in its
    // name.
    let boot = Boot { sequence: 1, nonce: 1 };
    socket
        .send_to(&datagram("test", voters()[2], boot, ping(false)), voter)
        .expect("send a datagram");
    let current_boot = wait_for("a response", || {
        decode(received(voter).first()?, cluster_tag("test")).ok().map(|response| response.boot)
    });
    let later_boot = Boot { sequence: current_boot.sequence + 9, nonce: 9 };
    let set = VoterSetId::default();
    let (request_id, target, address) = (1, voters()[2], third);
    let request = PingReq { request_id, target, address, nack_after_ms: 1, updates: Vec::new() };
    let (mut bytes_out, mut bytes_in) = (0, 0);
    for message in [
        ping(false),
        ping(true),
        Message::Pull(Pull { after: None }),
        Message::PingReq(request),
        Message::VoterSetRequest(VoterSetRequest { set, request_id: 1 }),
    ] {
        for boot in [current_boot, later_boot] {
            let forged = datagram("test", voters()[1], boot, message.clone());
            socket.send_to(&forged, queried).expect("send a datagram");
            bytes_out += forged.len();
            // Wait long enough that any response has been sent.
            let sent = || cluster.metric(0, "ringrift_p2p_datagrams_sent_total");
            let before = sent();
            wait_for("more datagrams", || (sent() > before + 50.0).then_some(()));
            let lengths: Vec<usize> = received(queried).iter().map(Vec::len).collect();
            bytes_in += lengths.iter().sum::<usize>();
            assert!(
                bytes_in <= 3 * bytes_out,
                "received {bytes_in} bytes for {bytes_out} sent, after {:?}: {lengths:?}",
                message.kind()
            );
        }
    }
}
