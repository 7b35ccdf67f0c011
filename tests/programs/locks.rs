//! Named locks in the clients: `Lock` of the crate, and that of `examples/leadership.py`.

use core::time::Duration;
use ringrift_client::Lock;
use std::io::ErrorKind;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::{ALL, five};
use crate::support::harness::needs;
use crate::support::{NAMES, wait_for};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// Holds the lock as often as it is told to, and writes each token into a file.
const PROGRAM: &str = "
import sys
from leadership import Lock
for _ in range(5):
    with Lock('x', sys.argv[1]) as lock:
        with open('held', 'x'):
            print(lock.token(), flush=True)
        import os; os.remove('held')
assert lock.token() is None
";

/// Works for as long as it may.
const WORKER: &str = "
import sys, time
from leadership import Lock
with Lock('y', sys.argv[1]) as lock:
    while lock.token() is not None:
        time.sleep(0.01)
";

#[test]
fn a_lock_that_is_moved_stays_with_its_holder_until_that_has_ended() {
    needs(&["python3"]);
    let mut cluster = five();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let mut python = cluster.net(0).command("python3");
    python.args(["-c", WORKER, &cluster.address(0).to_string()]);
    python.env("PYTHONPATH", EXAMPLES).env("PYTHONDONTWRITEBYTECODE", "1");
    let mut python = python.spawn().expect("it starts");
    let holds = |node: usize| {
        let said = cluster.asking(node, &["locks"]).output().expect("it runs").stdout;
        String::from_utf8_lossy(&said).lines().any(|line| {
            line.starts_with('y') && line.split_whitespace().nth(1) == Some(NAMES[node])
        })
    };
    let take = |node| cluster.net(node).within(|| Lock::take(cluster.http(node), "y"));
    let move_to = |node: usize| {
        let moves = cluster.asking(0, &["locks", "move", "y", NAMES[node]]).spawn();
        moves.expect("it starts")
    };
    // It is refused until that machine waits for the lock.
    let insist = |moves: &mut Child, node| {
        if moves.try_wait().expect("it was started").is_some_and(|it| !it.success()) {
            *moves = move_to(node);
        }
    };
    wait_for("the lock to be held", || holds(0).then_some(()));
    thread::scope(|scope| {
        let second = scope.spawn(|| take(1));
        let mut moves = move_to(1);
        wait_for("the end of the program", || {
            insist(&mut moves, 1);
            python.try_wait().expect("it was started")
        });
        let second = second.join().expect("no panic").expect("a lock");
        let third = scope.spawn(|| take(2));
        let mut moves = move_to(2);
        wait_for("the turn of another", || {
            insist(&mut moves, 2);
            second.token().is_none().then_some(())
        });
        assert!(holds(1) && !third.is_finished(), "it has not ended yet");
        drop(second);
        let third = third.join().expect("no panic").expect("a lock");
        assert!(third.token().is_some());
        assert!(moves.wait().expect("it was started").success());
    });
}

#[test]
fn programs_in_rust_and_python_hold_one_lock_in_turn() {
    needs(&["python3"]);
    let mut cluster = five();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let dir = cluster.dir.path();
    let python = ALL.map(|node| {
        let mut command = cluster.net(node).command("python3");
        command.args(["-c", PROGRAM, &cluster.address(node).to_string()]).current_dir(dir);
        command.env("PYTHONPATH", EXAMPLES).env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    let highest = AtomicUsize::new(0);
    thread::scope(|scope| {
        for node in [0, 1] {
            let (at, net) = (cluster.http(node), cluster.net(node));
            let highest = &highest;
            scope.spawn(move || {
                for _ in 0..5 {
                    let lock = net.within(|| Lock::take(at, "x")).expect("a node answers");
                    let held = std::fs::File::create_new(dir.join("held"));
                    assert!(held.is_ok(), "two hold it");
                    let token =
                        usize::try_from(lock.token().expect("it holds it")).expect("64 bits");
                    assert!(highest.fetch_max(token, Ordering::SeqCst) < token);
                    std::fs::remove_file(dir.join("held")).expect("it is there");
                }
            });
        }
    });
    for program in python {
        let output = program.wait_with_output().expect("it was started");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        let tokens: Vec<u64> = said.lines().filter_map(|line| line.parse().ok()).collect();
        assert!(output.status.success() && tokens.len() == 5 && tokens.is_sorted(), "{output:?}");
    }
    // It cannot be renewed.
    let short = Lock::options().ttl(Duration::from_secs(3));
    let lock = cluster.net(0).within(|| short.acquire(cluster.http(0), "x")).expect("a lock");
    let no_wait = Lock::options().wait(Duration::ZERO);
    let busy = cluster.net(1).within(|| no_wait.acquire(cluster.http(1), "x"));
    assert_eq!(busy.expect_err("it is held").kind(), ErrorKind::TimedOut);
    ALL.into_iter().for_each(|node| cluster.kill(node));
    wait_for("the end of a lock that is not renewed", || lock.token().is_none().then_some(()));
    let gone = cluster.net(0).within(|| Lock::take(cluster.http(0), "x"));
    assert!(gone.is_err(), "no node answers");
}
