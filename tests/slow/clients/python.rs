//! Runs `examples/leadership.py` unmodified alongside every node.

use rustix::process::Signal;

use super::{ALL, five_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::documents::file;
use support::harness::needs;
use support::process::Process;
use support::{NAMES, wait_for};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/leadership.py");

/// Starts the example for `node`.
fn start(cluster: &Cluster, node: usize) -> Process {
    let mut command = cluster.net(node).command("python3");
    command.arg(EXAMPLE).arg(cluster.address(node).to_string());
    Process::start(command, cluster.dir.path(), &format!("python-{}", NAMES[node]))
}

/// Returns the token that the example currently reports, if any.
fn token(client: &Process) -> Option<u64> {
    let out = client.out();
    out.lines().last()?.strip_prefix("this machine is the leader, with token ")?.parse().ok()
}

#[test]
fn python_client_tracks_leadership() {
    needs(&["python3"]);
    let mut cluster = five_voters();
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let clients = ALL.map(|node| start(&cluster, node));
    let wait_sole_leader = |cluster: &Cluster, nodes: &[usize]| {
        wait_for("only the leader's client to report a token", || {
            let (leader, term) = cluster.agreed(nodes)?;
            let has_expected_token =
                |&node: &usize| token(&clients[node]) == (node == leader).then_some(term);
            nodes.iter().all(has_expected_token).then_some(leader)
        })
    };
    assert_eq!(wait_sole_leader(&cluster, &ALL), leader);
    // The clients follow a leadership transfer.
    let successor = (leader + 1) % ALL.len();
    cluster.transfer_to(successor);
    assert_eq!(wait_sole_leader(&cluster, &ALL), successor);
    // When its node is frozen, the client expires the lease by its own clock, before another leader
    // is elected.
    cluster.signal(successor, Signal::STOP);
    let others: Vec<usize> = ALL.into_iter().filter(|&node| node != successor).collect();
    let third_leader = wait_sole_leader(&cluster, &others);
    wait_for("the lease to expire", || token(&clients[successor]).is_none().then_some(()));
    cluster.signal(successor, Signal::CONT);
    wait_sole_leader(&cluster, &ALL);
    // When its node crashes, the client stops reporting a token.
    cluster.kill(third_leader);
    wait_for("the client to notice the crash", || {
        token(&clients[third_leader]).is_none().then_some(())
    });
}

#[test]
fn forked_leadership_warns_once_and_starts_no_thread() {
    const SCRIPT: &str = r#"
import os, sys, threading
from leadership import Leadership
leadership = Leadership()
token = leadership.wait()
if os.fork() == 0:
    print("child", file=sys.stderr)
    assert leadership.token() == token and leadership.wait() == token
    assert threading.active_count() == 1
    os._exit(0)
assert os.wait()[1] == 0
print("parent", file=sys.stderr)
assert leadership.token() == token
"#;
    needs(&["python3"]);
    let mut cluster = on_loopback(1, Timing::LONG);
    cluster.start_all();
    cluster.wait_agreed(&[0]);

    let mut command = cluster.net(0).command("python3");
    // Python 3.12 and later have their own warning about a fork with threads.
    command.args(["-B", "-W", "ignore", "-c", SCRIPT]).env("PYTHONPATH", file("examples"));
    let mut program = Process::start(command, cluster.dir.path(), "python");
    assert!(program.wait().success(), "{}", program.log());

    let log = program.log();
    let lines: Vec<&str> = log.lines().collect();
    assert!(matches!(lines[..], ["child", warning, "parent"] if warning.contains("fork")), "{log}");
}
