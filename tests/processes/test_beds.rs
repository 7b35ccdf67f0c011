//! Checks the test beds where a fault in them would let other tests pass unnoticed.

use core::time::Duration;
use ringrift_p2p::internals::config::{self, Env};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::panic::catch_unwind;
use std::path::Path;
use std::time::Instant;

use support::cluster::PORT;
use support::config::ConfigFile;
use support::network::{Network, address};
use support::node;

#[test]
fn slow_network_delays_udp_and_tcp() {
    let delay = Duration::from_millis(100);
    let network = Network::slow(2, delay..delay);
    let [client_address, server_address] =
        [0, 1].map(|host| SocketAddr::new(address(host).into(), PORT));
    let (tcp, udp) = network.hosts()[1]
        .within(|| (TcpListener::bind(server_address), UdpSocket::bind(server_address)));
    let _listener = tcp.expect("bind the port");
    let udp = udp.expect("bind the port");
    network.hosts()[0].within(|| {
        let sent_at = Instant::now();
        TcpStream::connect(server_address).expect("connect to the listener");
        assert!(sent_at.elapsed() >= 2 * delay, "a connection took {:?}", sent_at.elapsed());
        let sent_at = Instant::now();
        UdpSocket::bind(client_address)
            .and_then(|socket| socket.send_to(b"?", server_address))
            .expect("send a datagram");
        assert_eq!(udp.recv(&mut [0; 8]).expect("receive the datagram"), 1);
        assert!(sent_at.elapsed() >= delay, "a datagram took {:?}", sent_at.elapsed());
    });
}

/// A simulated reboot deletes this file.
#[test]
fn promise_file_matches_the_daemon() {
    let data_dir = Path::new("/data/a");
    let mut env = Env::from_process();
    env.is_root = true;
    let expected = config::promise_file(data_dir, "a".parse().unwrap(), &env);
    assert_eq!(Some(node::promise_file("a", data_dir)), expected);
}

#[test]
fn configuration_edit_fails_unless_it_matches() {
    let dir = tempfile::tempdir().unwrap();
    let config = ConfigFile::create(dir.path().join("config.yaml"), "cluster: a\nvoters: [b]\n");
    config.replace("[b]", "[c]");
    config.remove_key("cluster");
    assert_eq!(config.read(), "voters: [c]\n");

    // The test has its own process, so this hides no other test's panic.
    std::panic::set_hook(Box::new(|_| {}));
    assert!(catch_unwind(|| config.replace("[b]", "[c]")).is_err());
    assert!(catch_unwind(|| config.remove_key("cluster")).is_err());
}
