//! The Unix socket: caller identification, authorization, and many concurrent clients.

use ringrift_proto::locks::MAX_LOCKS;
use rustix::process::{Resource, Rlimit, Signal, Uid, getrlimit, setrlimit};
use serde_json::{Value, json};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};

use support::cluster::{Cluster, on_loopback};
use support::daemon::lock_api::{Connection, TIMING, get, has_problem, start_cluster, tcp_client};
use support::daemon::lock_command::is_stopped;
use support::daemon::unix_socket::{address, connect, unix_client};
use support::harness::{needs_root, skip_for_lack_of};
use support::{WAIT_TIMEOUT, wait_for};

/// Connects as another user.
pub(super) fn client_of_user(cluster: &Cluster, node: usize, uid: u32) -> Connection<UnixStream> {
    let address = address(cluster, node);
    let connected = cluster.net(node).within(|| {
        rustix::thread::set_thread_uid(Uid::from_raw(uid)).ok().map(|()| connect(&address))
    });
    connected.unwrap_or_else(|| skip_for_lack_of("other users"))
}

#[test]
fn stalled_node_skips_only_the_acquire_of_a_client_that_has_gone() {
    let (mut cluster, [_, node, _]) = start_cluster();
    let address = address(&cluster, node);
    let stream = cluster.net(node).within(|| UnixStream::connect_addr(&address)).expect("connect");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    let mut half_closed = Connection::new(&stream);
    let mut gone = unix_client(&cluster, node);

    cluster.signal(node, Signal::STOP);
    let pid = cluster.process(node).pid();
    wait_for("the node to stop", || is_stopped(pid).then_some(()));
    gone.send_lock("abandoned", json!({ "ttl_seconds": 600 }));
    drop(gone);
    half_closed.send_lock("awaited", json!({}));
    stream.shutdown(Shutdown::Write).expect("close the sending half");
    cluster.signal(node, Signal::CONT);

    assert_eq!(half_closed.receive().1["state"], "yours");
    unix_client(&cluster, node).acquire("abandoned", json!({}));
}

#[test]
fn runs_count_per_user_except_root() {
    needs_root();
    let (cluster, [_, node, _]) = start_cluster();
    let as_user = |uid| client_of_user(&cluster, node, uid);
    let job = || json!({ "once_within_seconds": 600 });
    as_user(1).run_job("backup", 0);
    as_user(54_321).run_job("backup", 0);
    assert_eq!(as_user(1).lock("backup", job()).1["state"], "done");
    let mut root = tcp_client(&cluster, node);
    let grant = root.acquire("backup", job());
    root.release(&grant, json!({ "outcome": "finished" }));
    assert_eq!(as_user(54_322).lock("backup", job()).1["run"]["user"], "root");

    let jobs = get(&cluster, node, "/jobs");
    let users: Vec<_> = jobs["jobs"]
        .as_array()
        .expect("the value should be a JSON array")
        .iter()
        .map(|job| &job["user"])
        .collect();
    let login = std::process::Command::new("id")
        .args(["-nu", "1"])
        .output()
        .expect("run the command")
        .stdout;
    let login = String::from_utf8_lossy(&login);
    let login = if login.trim().is_empty() { "uid-1" } else { login.trim() };
    assert_eq!(users.len(), 3);
    assert!(
        [login, "root", "uid-54321"].iter().all(|name| users.contains(&&json!(name))),
        "{users:?}"
    );
}

#[test]
fn admin_token_is_required() {
    const TOKEN: &str = "a-token-for-this-test";
    let mut cluster = on_loopback(3, TIMING);
    let mut command = cluster.command(0);
    command.env("RINGRIFT_CLUSTER_AUTH_TOKEN", TOKEN);
    cluster.start_with(0, command);
    cluster.wait_until_up(0);
    let mut client = unix_client(&cluster, 0);
    client.send("POST", "/locks/x", "", "");
    assert_eq!(client.receive().0, 401);
    client.send("POST", "/locks/x", &format!("Authorization: Bearer {TOKEN}\r\n"), "");
    assert_eq!(client.receive().1["error_code"], "NO_LEADER");
}

#[test]
fn socket_name_in_use_is_only_a_warning() {
    let mut cluster = on_loopback(3, TIMING);
    let address = address(&cluster, 0);
    let _conflicting_listener =
        cluster.net(0).within(|| UnixListener::bind_addr(&address).expect("bind the socket name"));
    cluster.start(0);
    assert!(has_problem(&cluster, 0, "configuration"));
    assert!(cluster.process(0).log().contains("cannot bind the Unix socket"));
}

#[test]
fn serves_thousand_clients_up_to_lock_limit() {
    const CLIENTS: usize = 1_024;
    const OPEN_FILES: u64 = 8_192;
    let limit = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_FILES), ..limit }).is_err() {
        skip_for_lack_of("a limit of 8,192 open files");
    }
    let (cluster, [_, node, other]) = start_cluster();
    let address = address(&cluster, node);
    let name = |index: usize| format!("lock-{index:058}");
    // Sends one request for each of `CLIENTS` locks, starting at index `first`, each on its own
    // connection.
    let send_all = |first: usize, body: Value| -> Vec<_> {
        let send = |index| {
            let mut client = connect(&address);
            client.send_lock(&name(index), body.clone());
            client
        };
        cluster.net(node).within(|| (first..first + CLIENTS).map(send).collect())
    };
    let expect_all = |clients: &mut Vec<Connection<UnixStream>>, state: &str| {
        clients.iter_mut().for_each(|client| assert_eq!(client.receive().1["state"], state));
    };
    let mut holders = send_all(0, json!({ "attempt": 1, "ttl_seconds": 600 }));
    expect_all(&mut holders, "yours");
    // Without `timeout_seconds`, a request waits only 10 s.
    let wait =
        json!({ "attempt": 2, "ttl_seconds": 600, "wait_seconds": 60, "timeout_seconds": 30 });
    let mut waiters = send_all(0, wait);
    wait_for("a waiter for each lock", || {
        let table = get(&cluster, other, "/locks");
        table["locks"].as_array()?.iter().all(|lock| lock["waiting"] != json!([])).then_some(())
    });
    assert_eq!(
        cluster.request(node, "POST", "/election/resume").map(|response| response.status),
        Some(200)
    );
    expect_all(&mut send_all(0, json!({ "attempt": 1, "ended": true })), "free");
    expect_all(&mut waiters, "yours");
    drop((holders, waiters));
    // A grant to a waiter lasts only 15 s, which may be too short to fill the table.
    expect_all(&mut send_all(0, json!({ "attempt": 2, "ended": true })), "free");

    for first in (0..MAX_LOCKS).step_by(CLIENTS) {
        expect_all(&mut send_all(first, json!({ "ttl_seconds": 600 })), "yours");
    }
    let (status, refusal) =
        unix_client(&cluster, node).lock("one-more", json!({ "wait_seconds": 60 }));
    assert_eq!((status, &refusal["error_code"]), (409, &json!("TOO_MANY")), "{refusal}");
    assert_eq!(get(&cluster, other, "/locks")["locks"].as_array().map(Vec::len), Some(MAX_LOCKS));
}
