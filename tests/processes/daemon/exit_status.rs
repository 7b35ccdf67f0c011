//! The exit statuses of a node, and the errors that it reports when it cannot start.

use nix::sys::signal::{SIGTERM, SigSet};
use rustix::process::Signal;
use std::fs;
use std::sync::Arc;

use super::three_voters;
use support::cluster::{Cluster, PORT, Timing, on_loopback};
use support::net::Net;
use support::process::{Process, program};

/// Runs `node` until it exits, and returns its exit status and log.
#[track_caller]
fn run_to_exit(cluster: &mut Cluster, node: usize) -> (Option<i32>, String) {
    cluster.start(node);
    let code = cluster.process(node).wait().code();
    (code, cluster.process(node).log())
}

#[test]
fn sigterm_and_sigint_exit_0_without_quorum() {
    let mut cluster = three_voters();
    for (node, signal) in [(0, Signal::TERM), (1, Signal::INT)] {
        cluster.start(node);
        cluster.wait_until_up(node);
        cluster.signal(node, signal);
        // A repeated signal is harmless.
        cluster.signal(node, signal);
        assert_eq!(cluster.wait_exit(node), Some(0));
    }
}

#[test]
fn sigterm_stops_a_node_whose_parent_has_blocked_it() {
    SigSet::from(SIGTERM).thread_block().unwrap();
    let mut cluster = three_voters();
    cluster.start(0);
    cluster.wait_until_up(0);
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
}

#[test]
fn sighup_does_not_stop_node() {
    let mut cluster = three_voters();
    cluster.start(0);
    cluster.wait_until_up(0);
    cluster.signal(0, Signal::HUP);
    let uptime = |cluster: &Cluster| cluster.status(0).0["uptime_seconds"].as_f64();
    let before = uptime(&cluster);
    assert!(before.is_some() && uptime(&cluster) >= before);
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
}

#[test]
fn port_in_use_exits_69_and_names_owner() {
    let mut cluster = three_voters();
    let net = Arc::clone(cluster.net(0));
    let conflicting_socket =
        net.within(|| std::net::TcpListener::bind(("127.0.0.1", PORT)).expect("bind the address"));
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert_eq!(code, Some(69), "{log}");
    assert!(log.contains("TCP 127.0.0.1:8770 is in use by process"), "{log}");
    assert!(log.contains(&std::process::id().to_string()), "{log}");
    drop(conflicting_socket);
    let conflicting_socket =
        net.within(|| std::net::UdpSocket::bind(("127.0.0.1", PORT)).expect("bind the address"));
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert_eq!(code, Some(69), "{log}");
    assert!(log.contains("UDP 127.0.0.1:8770 is in use by process"), "{log}");
    drop(conflicting_socket);
}

#[test]
fn invalid_config_exits_64_with_all_errors() {
    let mut cluster = on_loopback(3, Timing::SHORT);
    cluster.config.replace("lease: 400ms", "lease: 150ms");
    cluster.config.replace("election_timeout: 500ms", "election_timeuot: 500ms");
    cluster.config.replace("priority: 2", "priority: 1");
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert_eq!(code, Some(64), "{log}");
    for part in ["lease", "election_timeuot", "election_timeout", "priority"] {
        assert!(log.contains(part), "no {part} in: {log}");
    }
}

#[test]
fn invalid_arguments_exit_64() {
    let cluster = three_voters();
    for args in [["run", "--node", "nobody"], ["run", "--nod", "x"], ["walk", "--node", "x"]] {
        let mut command = program(cluster.net(0));
        command.args(args).current_dir(cluster.dir.path());
        let mut process = Process::start(command, cluster.dir.path(), "wrong");
        assert_eq!(process.wait().code(), Some(64), "{args:?}: {}", process.log());
    }
}

#[test]
fn corrupt_vote_store_exits_74() {
    let mut cluster = three_voters();
    cluster.start(0);
    cluster.wait_until_up(0);
    cluster.kill(0);
    let votes = cluster.store(0).join("votes");
    let length = fs::metadata(&votes).expect("read the vote store").len();
    fs::write(&votes, vec![0x5a; usize::try_from(length).expect("the length should fit in usize")])
        .expect("write the vote store");
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert_eq!(code, Some(74), "{log}");
    assert!(log.contains("is damaged"), "{log}");
}

#[test]
fn data_dir_that_is_a_file_exits_74() {
    let mut cluster = three_voters();
    let store = cluster.store(0);
    fs::create_dir_all(store.parent().expect("the store has a parent directory"))
        .expect("create the directory");
    fs::write(&store, "no directory").expect("create a file in place of the data directory");
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert_eq!(code, Some(74), "{log}");
}

#[test]
fn locked_vote_store_exits_74_and_names_owner() {
    let mut cluster = three_voters();
    cluster.start(0);
    cluster.wait_until_up(0);
    // Use another host, where the port is free.
    let net = Net::new(&[]);
    let mut command = program(&net);
    command.args(["run", "--node", "nebius-backbone-1"]).current_dir(cluster.dir.path());
    let mut second_node = Process::start(command, cluster.dir.path(), "second");
    assert_eq!(second_node.wait().code(), Some(74), "{}", second_node.log());
    assert!(second_node.log().contains("in use by process"), "{}", second_node.log());
    assert!(cluster.process(0).wait_timeout(core::time::Duration::ZERO).is_none());
}
