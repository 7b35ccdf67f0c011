//! Gossip over TCP for hosts whose firewalls block UDP, as those of many hosting providers do.

use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::mesh::tcp_sockets;
use super::{Scene, TIMING};
use support::cluster::{PORT, Timing};
use support::config::KEY;
use support::network::{Links, Network};
use support::{NAMES, wait_for};

/// A lease for tests in which the leader needs every remaining voter. With the default timing, the
/// leader would lose its lease if one of them were starved of CPU for a second.
const LONG_LEASE: Timing = Timing { heartbeat_ms: 200, lease_ms: 4_000 };

/// The last two voters are reachable only over TCP. Their votes are needed once the leader and
/// another voter are lost.
#[test]
fn voters_without_udp_vote_and_elect() {
    let network = Network::new(5);
    let links = Links::full_mesh(5).without_udp(&[3, 4]);
    network.set(&links);
    let scene = Scene::on(network, 5, TIMING);
    scene.cluster.wait_settled();
    let udp_followers: Vec<usize> = (0..3).filter(|&node| node != scene.leader).collect();
    let lost = [scene.leader, udp_followers[0]];
    scene.network.set(
        &links
            .clone()
            .except(|receiver, sender| lost.contains(&receiver) != lost.contains(&sender)),
    );
    let next = scene.replaced_within(1, Instant::now());
    assert!(!lost.contains(&next));
    scene.network.set(&links);
    scene.cluster.wait_settled();
    scene.ends_with(next);
}

/// UDP is blocked on a running cluster and then unblocked, after which the streams must close.
#[test]
fn losing_udp_keeps_leader() {
    let scene = Scene::new(5);
    let [a, b, ..] = scene.others::<4>();
    scene.network.set(&Links::full_mesh(5).without_udp(&[a, b]));
    scene.assert_steady(scene.leader, 6);
    scene.cluster.wait_settled();
    let sockets = || tcp_sockets(scene.cluster.net(a));
    assert!(sockets() > 7, "expected a stream to each of four peers");
    scene.network.heal();
    scene.assert_steady(scene.leader, 2);
    // The listener, the watch's connection, and a long poll to and from the leader remain.
    wait_for("the streams to be closed", || (sockets() <= 5).then_some(()));
    scene.ends_unchanged();
}

/// Streams are closed when their key is removed, so they must have been replaced by then.
#[test]
fn key_rotation_replaces_streams_in_advance() {
    let network = Network::new(2);
    network.set(&Links::full_mesh(2).without_udp(&[1]));
    let mut cluster = network.cluster(LONG_LEASE);
    cluster.encrypt();
    cluster.start_all();
    let leadership = cluster.wait_agreed(&[0, 1]);
    // Returns both ends of each established connection between the two machines.
    let streams = || -> BTreeSet<String> {
        let table = cluster.net(1).within(|| {
            ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/thread-self/net/{name}")))
        });
        let table: String = table.into_iter().flatten().collect();
        let peer = format!("{:08X}:", u32::from_ne_bytes(cluster.address(0).octets()));
        let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        let between = rows.filter(|row| row[2].contains(&peer) && row[3] == "01");
        between.map(|row| row[1..3].concat()).collect()
    };
    let reload = |keys: &[u8]| {
        let keys: String =
            keys.iter().map(|byte| format!("{byte:02x}").repeat(32) + "\n").collect();
        fs::write(cluster.dir.path().join("keys"), keys).expect("write the key file");
        for node in [0, 1] {
            let response = cluster.request(node, "POST", "/keys/reload");
            assert_eq!(response.map(|response| response.status), Some(200));
        }
    };
    reload(&[KEY, 0x22]);
    let old_streams = wait_for("a stream", || Some(streams()).filter(|open| !open.is_empty()));
    reload(&[0x22, KEY]);
    wait_for("a stream with the new key", || (!streams().is_subset(&old_streams)).then_some(()));
    reload(&[0x22]);
    wait_for("the old streams to close", || streams().is_disjoint(&old_streams).then_some(()));
    assert_eq!(cluster.wait_agreed(&[0, 1]), leadership);
}

/// The voter can connect to others but accepts no connections. Without a key, its identity cannot
/// be verified.
#[test]
fn nat_voter_without_key_is_alive_but_cannot_vote() {
    let mut scene = Scene::new(5);
    let [host, ..] = scene.others::<4>();
    scene.network.set(&Links::full_mesh(5).behind_nat(host));
    // Restart the voter, since its previous process has already been verified.
    scene.cluster.kill(host);
    scene.cluster.start(host);
    wait_for("the reason", || {
        let response = scene.cluster.request(scene.leader, "GET", "/voters")?;
        let voters: Value = serde_json::from_str(&response.body).ok()?;
        let is_host = |voter: &&Value| voter["node_id"] == NAMES[host];
        let voter = voters["voters"].as_array()?.iter().find(is_host)?;
        (voter["problem"] == "undialled").then_some(())
    });
    scene.cluster.wait_settled();
    scene.ends_unchanged();
}

/// The key authenticates the voter. Two other voters are lost, so its vote is needed.
#[test]
fn nat_voter_with_key_votes() {
    let network = Network::new(5);
    let links = Links::full_mesh(5).behind_nat(4);
    network.set(&links);
    let mut cluster = network.cluster(TIMING);
    cluster.encrypt();
    let watch = cluster.watch();
    cluster.start_all();
    let all = [0, 1, 2, 3, 4];
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&all);
    let other = (leader + 1) % 4;
    for lost in [leader, other] {
        network.link(lost, "down");
    }
    let survivors: Vec<usize> =
        all.into_iter().filter(|node| ![leader, other].contains(node)).collect();
    cluster.wait_agreed(&survivors);
    for lost in [leader, other] {
        network.link(lost, "up");
    }
    cluster.wait_agreed(&all);
    watch.check(/* no_early_release */ true);
}

#[test]
fn falls_back_to_second_address() {
    assert_second_address_fallback(&Links::full_mesh(3));
}

#[test]
fn falls_back_to_second_address_without_udp() {
    assert_second_address_fallback(&Links::full_mesh(3).without_udp(&[0, 1, 2]));
}

fn assert_second_address_fallback(links: &Links) {
    let network = Network::new(3);
    network.add_addresses();
    let mut cluster = network.cluster(LONG_LEASE);
    for host in 1..=3 {
        let first = format!("10.77.0.{host}");
        let addresses = format!("address: [{first}, 10.78.0.{host}]");
        cluster.config.replace(&format!("tailscale_ip: {first}"), &addresses);
    }
    network.set(links);
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_settled();
    let initial_leadership = cluster.wait_agreed(&[0, 1, 2]);
    let [host, other] = [1, 2].map(|next| (initial_leadership.0 + next) % 3);
    // The leader's quorum now depends on this voter.
    cluster.kill(other);
    network.set(&links.clone().without_first_address(host));
    let deadline = Instant::now() + Duration::from_secs(5);
    while Instant::now() < deadline {
        assert_eq!(
            cluster.agreed(&[initial_leadership.0, host]),
            Some(initial_leadership),
            "{}",
            cluster.views()
        );
        sleep(Duration::from_millis(50));
    }
    cluster.start(other);
    cluster.wait_agreed(&[0, 1, 2]);
    network.set(links);
    assert_eq!(cluster.wait_agreed(&[0, 1, 2]), initial_leadership);
    watch.check(/* no_early_release */ true);
}

/// Unauthenticated peers that open streams and stay idle must neither depose the leader nor exhaust
/// its descriptors.
#[test]
fn idle_unauthenticated_streams_are_closed() {
    // Beside other tests, an unoptimized node can take a second to close this many streams. They
    // stay open for 5 s, so they would still depose a leader that they blocked.
    let scene = Scene::settled(3, LONG_LEASE);
    let address = (scene.cluster.address(scene.leader), PORT);
    let open = |_| {
        let mut stream = TcpStream::connect(address).expect("connect");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set the timeout");
        let head = "GET /gossip HTTP/1.1\r\nHost: a\r\nUpgrade: ringrift-gossip/1\r\n\r\n";
        stream.write_all(head.as_bytes()).expect("send the request");
        stream
    };
    let net = scene.cluster.net(scene.leader);
    let streams: Vec<TcpStream> = net.within(|| (0..300).map(open).collect());
    for mut stream in streams {
        let mut received = String::new();
        // Either an orderly close or a reset is fine.
        if let Err(error) = stream.read_to_string(&mut received) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
        }
    }
    scene.ends_unchanged();
}
