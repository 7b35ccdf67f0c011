//! Named locks in the Rust and Python clients.

use core::time::Duration;
use ringrift_client::Lock;
use std::io::ErrorKind;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::{ALL, five_voters};
use support::harness::needs;
use support::{NAMES, wait_for};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// Acquires the lock five times and prints each token. Creating `held` fails if there are two
/// holders.
const PYTHON_CONTENDER: &str = "
import sys
from leadership import Lock
for _ in range(5):
    with Lock('x', sys.argv[1]) as lock:
        with open('held', 'x'):
            print(lock.token(), flush=True)
        import os; os.remove('held')
assert lock.token() is None
";

/// Works until it loses the lock.
const PYTHON_HOLDER: &str = "
import sys, time
from leadership import Lock
with Lock('y', sys.argv[1]) as lock:
    while lock.token() is not None:
        time.sleep(0.01)
";

#[test]
fn moved_lock_waits_for_holder_to_release() {
    needs(&["python3"]);
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let mut python = cluster.net(0).command("python3");
    python.args(["-c", PYTHON_HOLDER, &cluster.address(0).to_string()]);
    python.env("PYTHONPATH", EXAMPLES).env("PYTHONDONTWRITEBYTECODE", "1");
    let mut python = python.spawn().expect("failed to spawn");
    let is_holder = |node: usize| {
        let stdout = cluster.cli(node, &["locks"]).output().expect("failed to run command").stdout;
        String::from_utf8_lossy(&stdout).lines().any(|line| {
            line.starts_with('y') && line.split_whitespace().nth(1) == Some(NAMES[node])
        })
    };
    let acquire = |node| cluster.net(node).within(|| Lock::acquire(cluster.http(node), "y"));
    let move_to = |node: usize| {
        let mover = cluster.cli(0, &["locks", "move", "y", NAMES[node]]).spawn();
        mover.expect("failed to spawn")
    };
    // The move is refused until the target node is waiting for the lock.
    let retry_if_refused = |mover: &mut Child, node| {
        if mover.try_wait().expect("wait failed").is_some_and(|status| !status.success()) {
            *mover = move_to(node);
        }
    };
    wait_for("the lock to be held", || is_holder(0).then_some(()));
    thread::scope(|scope| {
        let second_holder = scope.spawn(|| acquire(1));
        let mut mover = move_to(1);
        wait_for("the holder to exit", || {
            retry_if_refused(&mut mover, 1);
            python.try_wait().expect("wait failed")
        });
        let second_holder = second_holder.join().expect("thread panicked").unwrap();
        let third_holder = scope.spawn(|| acquire(2));
        let mut mover = move_to(2);
        wait_for("the holder to yield", || {
            retry_if_refused(&mut mover, 2);
            second_holder.token().is_none().then_some(())
        });
        assert!(
            is_holder(1) && !third_holder.is_finished(),
            "the lock moved before it was released"
        );
        drop(second_holder);
        let third_holder = third_holder.join().expect("thread panicked").unwrap();
        assert!(third_holder.token().is_some());
        assert!(mover.wait().expect("wait failed").success());
    });
}

#[test]
fn rust_and_python_clients_exclude_each_other() {
    needs(&["python3"]);
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let dir = cluster.dir.path();
    let python_clients = ALL.map(|node| {
        let mut command = cluster.net(node).command("python3");
        command.args(["-c", PYTHON_CONTENDER, &cluster.address(node).to_string()]).current_dir(dir);
        command.env("PYTHONPATH", EXAMPLES).env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to spawn")
    });
    let highest_token = AtomicUsize::new(0);
    thread::scope(|scope| {
        for node in [0, 1] {
            let (address, net) = (cluster.http(node), cluster.net(node));
            let highest_token = &highest_token;
            scope.spawn(move || {
                for _ in 0..5 {
                    let lock =
                        net.within(|| Lock::acquire(address, "x")).expect("failed to acquire");
                    let marker_file = std::fs::File::create_new(dir.join("held"));
                    assert!(marker_file.is_ok(), "two holders");
                    let token = usize::try_from(lock.token().expect("lock not held")).unwrap();
                    assert!(highest_token.fetch_max(token, Ordering::SeqCst) < token);
                    std::fs::remove_file(dir.join("held")).expect("missing file");
                }
            });
        }
    });
    for client in python_clients {
        let output = client.wait_with_output().expect("wait failed");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let tokens: Vec<u64> = stdout.lines().filter_map(|line| line.parse().ok()).collect();
        assert!(output.status.success() && tokens.len() == 5 && tokens.is_sorted(), "{output:?}");
    }
    // A lock that cannot be renewed expires.
    let short_ttl = Lock::options().ttl(Duration::from_secs(3));
    let lock = cluster.net(0).within(|| short_ttl.acquire(cluster.http(0), "x")).unwrap();
    let no_wait = Lock::options().wait(Duration::ZERO);
    let contended = cluster.net(1).within(|| no_wait.acquire(cluster.http(1), "x"));
    assert_eq!(contended.expect_err("acquired a held lock").kind(), ErrorKind::TimedOut);
    ALL.into_iter().for_each(|node| cluster.kill(node));
    wait_for("the lock to expire", || lock.token().is_none().then_some(()));
    let without_node = cluster.net(0).within(|| Lock::acquire(cluster.http(0), "x"));
    assert!(without_node.is_err(), "acquired a lock without a running node");
}
