//! Tests of `forward`, which opens a port on every node and proxies it to the leader's service.
//!
//! Clients write through the ports of several nodes. A write that reaches a node after its
//! successor began to lead is a violation.

use core::time::Duration;
use rustix::process::Signal;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use super::{ALL, three_voters};
use support::clients::{self, Clients, Store, write};
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::{NAMES, wait_for};

/// A shorter lease than [`Timing::STEADY`], but still long enough for a busy machine.
const SHORT_LEASE: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_000 };

/// The service's port, and the port that is forwarded to it.
pub(super) const SERVICE: u16 = 6_379;
const FORWARDED_PORT: u16 = 16_379;

pub(super) fn forward_ports(cluster: &Cluster, extra: &str) {
    cluster.config.append(&format!("forward: {{{FORWARDED_PORT}: {SERVICE}{extra}}}\n"));
}

/// Starts a service next to each node.
fn start_services(cluster: &Cluster) -> Arc<Store> {
    let store = Arc::default();
    for node in ALL {
        let address = SocketAddr::new(cluster.address(node).into(), SERVICE);
        clients::serve(cluster.net(node), address, node, cluster.http(node), &store);
    }
    store
}

pub(super) fn port(cluster: &Cluster, node: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(node).into(), FORWARDED_PORT)
}

fn open(cluster: &Cluster, node: usize) -> std::io::Result<BufReader<TcpStream>> {
    cluster.net(node).within(|| clients::open(port(cluster, node), Duration::from_secs(20)))
}

/// Connects through the port of `node`, retrying until the service of `leader` responds.
#[track_caller]
fn connect_to_leader(cluster: &Cluster, node: usize, leader: usize) -> BufReader<TcpStream> {
    wait_for("a connection to the leader", || {
        let mut client = open(cluster, node).ok()?;
        (write(&mut client).ok()? == leader).then_some(client)
    })
}

#[test]
fn every_node_forwards_to_leader() {
    for encrypted in [false, true] {
        let mut cluster = three_voters();
        forward_ports(&cluster, "");
        if encrypted {
            cluster.encrypt();
        }
        let _store = start_services(&cluster);
        cluster.start_all();
        let (leader, _) = cluster.wait_agreed(&ALL);
        let mut clients = ALL.map(|node| connect_to_leader(&cluster, node, leader));
        // Clients see the change immediately, and reach the next leader through the same port.
        let next = (leader + 1) % ALL.len();
        cluster.transfer_to(next);
        for client in &mut clients {
            // That includes clients that are only waiting to read.
            match client.read_line(&mut String::new()) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    panic!("a client is still connected to the previous leader")
                }
                Err(_) | Ok(0) => {}
                Ok(_) => panic!("unexpected data"),
            }
        }
        let (next, _) = cluster.wait_agreed(&ALL);
        for node in ALL {
            connect_to_leader(&cluster, node, next);
        }
    }
}

/// The leader raises its term after a voter reboots, which must not reset the connections.
#[test]
fn raised_term_keeps_connections() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    forward_ports(&cluster, "");
    let _store = start_services(&cluster);
    cluster.start_all();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let [rebooted, other] = [1, 2].map(|offset| (leader + offset) % ALL.len());
    let mut clients = [leader, other].map(|node| connect_to_leader(&cluster, node, leader));
    cluster.signal(rebooted, Signal::TERM);
    assert_eq!(cluster.wait_exit(rebooted), Some(0));
    cluster.forget_promises(rebooted);
    // A rebooted voter takes part only in terms above the Unix time of its start. Wait until that
    // time exceeds the current term, so that the leader has to raise the term.
    wait_for("a later second", || {
        let unix_time = UNIX_EPOCH.elapsed().expect("the clock should be after 1970").as_secs();
        (unix_time > term).then_some(())
    });
    cluster.start(rebooted);
    wait_for("a higher term", || {
        let (current_leader, current_term) = cluster.agreed(&ALL)?;
        assert_eq!(
            current_leader, leader,
            "the leader changed, probably because the machine is busy"
        );
        (current_term > term).then_some(())
    });
    for client in &mut clients {
        assert_eq!(write(client).expect("the connection is intact"), leader);
    }
}

#[test]
fn connection_waits_for_leader_until_timeout() {
    let mut cluster = three_voters();
    forward_ports(&cluster, ", wait: 300ms");
    let _store = start_services(&cluster);
    cluster.start(0);
    cluster.wait_until_up(0);
    let started_at = Instant::now();
    let mut client = open(&cluster, 0).expect("connect");
    write(&mut client).expect_err("there is no leader");
    assert!(started_at.elapsed() >= Duration::from_millis(300));
}

#[test]
fn connection_waits_for_on_gain() {
    let mut cluster = three_voters();
    forward_ports(&cluster, "");
    let ready_file = cluster.dir.path().join("prepared");
    let hook = format!("while test ! -e {}; do sleep 0.02; done", ready_file.display());
    cluster.config.append(&format!("hooks: {{on_gain: [sh, -c, '{hook}']}}\n"));
    let _store = start_services(&cluster);
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let other = (leader + 1) % ALL.len();
    let mut clients = [leader, other].map(|node| open(&cluster, node).expect("connect"));
    for client in &mut clients {
        let short_timeout = Some(Duration::from_millis(500));
        client.get_ref().set_read_timeout(short_timeout).expect("set the timeout");
        write(client).expect_err("the service is not ready");
    }
    std::fs::write(ready_file, "").expect("write the marker file");
    for client in &mut clients {
        let long_timeout = Some(Duration::from_secs(20));
        client.get_ref().set_read_timeout(long_timeout).expect("set the timeout");
        let mut line = String::new();
        client.read_line(&mut line).expect("read the response");
        assert_eq!(line.trim_end(), NAMES[leader]);
    }
}

#[test]
fn no_write_passes_after_lease_expiry() {
    let mut cluster = on_loopback(3, SHORT_LEASE);
    forward_ports(&cluster, "");
    let store = start_services(&cluster);
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let watch = cluster.watch();
    // Several clients per port, so that some write is in flight at each freeze. Their timeout is
    // long because a frozen leader must wake up to pending writes.
    let routes = ALL.map(|node| (Arc::clone(cluster.net(node)), port(&cluster, node)));
    let routes = routes.iter().cycle().take(20).cloned();
    let clients = Clients::start(routes, Duration::from_secs(2));
    for fault in [Signal::STOP, Signal::KILL, Signal::STOP, Signal::KILL] {
        clients.wait_all();
        let (leader, _) = cluster.wait_agreed(&ALL);
        if fault == Signal::STOP {
            cluster.signal(leader, fault);
            let others: Vec<_> = ALL.into_iter().filter(|&node| node != leader).collect();
            cluster.wait_agreed(&others);
            cluster.signal(leader, Signal::CONT);
        } else {
            cluster.kill(leader);
            cluster.wait_agreed(&cluster.running());
            cluster.start(leader);
        }
        let (leader, _) = cluster.wait_agreed(&ALL);
        clients.wait_all();
        drop(cluster.cli(leader, &["step-down"]).output());
    }
    cluster.wait_agreed(&ALL);
    clients.wait_all();
    let in_flight = clients.len();
    drop(clients);
    let tenures = watch.check(/* no_early_release */ false);
    assert!(tenures.len() >= 5, "{tenures:?}");
    store.check(&tenures, in_flight);
}

#[test]
fn key_rotation_resets_only_connections_of_the_removed_key() {
    let mut cluster = three_voters();
    forward_ports(&cluster, "");
    cluster.encrypt();
    let _store = start_services(&cluster);
    cluster.start_all();
    cluster.transfer_to(0);
    let reload = |node, keys: &[u8]| {
        let keys: String =
            keys.iter().map(|byte| format!("{byte:02x}").repeat(32) + "\n").collect();
        std::fs::write(cluster.dir.path().join("keys"), keys).expect("write the key file");
        let reloaded =
            cluster.request(node, "POST", "/keys/reload").expect("the node should respond");
        assert_eq!(reloaded.status, 200, "{}", reloaded.body);
    };
    let (old, new) = (support::config::KEY, 0x22);
    let mut old_clients = [1, 2].map(|node| connect_to_leader(&cluster, node, 0));
    for keys in [[old, new], [new, old]] {
        for node in ALL {
            reload(node, &keys);
            for client in &mut old_clients {
                assert_eq!(write(client).expect("the connection is intact"), 0);
            }
            let mut new_client = open(&cluster, 1).expect("connect");
            assert_eq!(write(&mut new_client).expect("a new connection works"), 0);
        }
    }
    let mut new_client = connect_to_leader(&cluster, 1, 0);
    // Either end resets a connection: first a client's node, then the leader.
    for (node, client) in [1, 0].into_iter().zip(&mut old_clients) {
        assert_eq!(write(client).expect("both ends still have the key"), 0);
        reload(node, &[new]);
        let read = client.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(read, Err(std::io::ErrorKind::ConnectionReset));
        assert_eq!(write(&mut new_client).expect("the connection is intact"), 0);
    }
}

#[test]
fn connection_limit_resets_client_and_is_reported() {
    needs(&["prlimit"]);
    let mut cluster = three_voters();
    forward_ports(&cluster, ", wait: 2s");
    let _store = start_services(&cluster);
    // 640 open files allow 64 connections.
    let mut limited_command = cluster.net(1).command("prlimit");
    limited_command.args([
        "--nofile=640:640",
        env!("CARGO_BIN_EXE_ringrift-p2p"),
        "run",
        "--node",
        NAMES[1],
    ]);
    limited_command.current_dir(cluster.dir.path());
    cluster.start_with(1, limited_command);
    [0, 2].into_iter().for_each(|node| cluster.start(node));
    cluster.transfer_to(0);
    let mut pool: Vec<_> = (0..64).map(|_| connect_to_leader(&cluster, 1, 0)).collect();
    let is_reported = || cluster.status(1).0["problems"].to_string().contains("forward_full");
    assert!(!is_reported());
    let mut excess_client = open(&cluster, 1).expect("connect");
    let error = write(&mut excess_client).expect_err("the connection limit is reached");
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    assert!(is_reported());
    assert_eq!(cluster.metric(1, "ringrift_p2p_forward_connections"), 64.0);
    assert!(cluster.metric(1, "ringrift_p2p_forward_failures_total") >= 1.0);
    let mut queued_client = open(&cluster, 1).expect("connect");
    pool.pop();
    assert_eq!(write(&mut queued_client).expect("a connection slot is free again"), 0);
}

#[test]
fn reply_survives_close_during_upload() {
    let mut cluster = three_voters();
    forward_ports(&cluster, "");
    cluster.encrypt();
    let listener = cluster.net(0).within(|| TcpListener::bind(("0.0.0.0", SERVICE)));
    std::thread::spawn(move || {
        for mut stream in listener.expect("bind the listener").incoming().flatten() {
            let _ = stream.read(&mut [0]).and_then(|_| stream.write_all(b"413 too large\n"));
        }
    });
    cluster.start_all();
    cluster.transfer_to(0);
    for node in [0, 1].repeat(10) {
        let mut client = open(&cluster, node).expect("connect");
        let _reset = client.get_mut().write_all(&vec![0; 4 << 20]);
        let mut reply = String::new();
        client.read_line(&mut reply).expect("read the reply");
        assert_eq!(reply, "413 too large\n");
    }
}

#[test]
fn works_while_only_some_nodes_have_key() {
    let mut cluster = three_voters();
    forward_ports(&cluster, "");
    let _store = start_services(&cluster);
    for node in [0, 1] {
        cluster.start(node);
        cluster.wait_until_up(node);
    }
    cluster.encrypt();
    cluster.config.replace("{key_file", "{plaintext: send, key_file");
    cluster.start(2);
    for (leader, client) in [(0, 2), (2, 0)] {
        cluster.transfer_to(leader);
        connect_to_leader(&cluster, client, leader);
    }
}
