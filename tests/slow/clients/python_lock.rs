//! The Python client's `Lock`, and the package that pip installs.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Instant;

use support::cluster::{Cluster, Timing, on_loopback};
use support::documents::{Markdown, file, text};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::network::{Links, Network};
use support::process::Process;
use support::{NAMES, poll_until, wait_for};

/// Holds the lock `x`, with the keyword arguments in `argv[1]`, until its token is revoked. It then
/// idles inside the `with` block, so that it never releases the lock.
const HOLDER: &str = r#"
import random, sys, time
from leadership import Lock
random.seed(42)
with Lock("x", **eval(f"dict({sys.argv[1]})")) as lock:
    print("acquired", lock.token(), flush=True)
    while lock.token() is not None:
        time.sleep(0.01)
    print("stopped", flush=True)
    time.sleep(600)
"#;

/// Acquires the lock `x` and releases it immediately.
const ACQUIRE: &str = "
from leadership import Lock
with Lock('x', wait=30) as lock:
    assert lock.token()
";

fn python(net: &Net) -> Command {
    needs(&["python3"]);
    let mut command = net.command("python3");
    command.arg("-B").env("PYTHONPATH", file("examples"));
    command
}

fn start_holder(cluster: &Cluster, node: usize, name: &str, arguments: &str) -> Process {
    let mut command = python(cluster.net(node));
    command.args(["-c", HOLDER, &format!("host='{}', {arguments}", cluster.http(node).ip())]);
    Process::start(command, cluster.dir.path(), name)
}

#[track_caller]
fn wait_acquired(holder: &Process) -> u64 {
    wait_for("the lock", || {
        assert!(!holder.log().contains("Traceback"), "{}", holder.log());
        holder.out().strip_prefix("acquired ")?.split_once('\n')?.0.parse().ok()
    })
}

#[track_caller]
fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("failed to spawn");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[track_caller]
fn assert_fails_with(command: &mut Command, message: &str) {
    let output = command.output().expect("failed to spawn");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(message), "{stderr}");
}

fn start_five_voters() -> Cluster {
    let mut cluster = on_loopback(5, Timing::STEADY);
    cluster.start_all();
    cluster.wait_agreed(&super::ALL);
    cluster
}

#[test]
fn seeded_programs_exclude_each_other() {
    let cluster = start_five_voters();
    let first = start_holder(&cluster, 0, "first", "");
    wait_acquired(&first);
    // Both programs use the same random seed. On the same node only the attempt ID tells them
    // apart, so it must not depend on that seed.
    for node in [0, 1] {
        let mut second = start_holder(&cluster, node, &format!("second-{node}"), "wait=0.3");
        wait_for("a refusal", || {
            assert_eq!(second.out(), "", "two holders");
            second.wait_timeout(Duration::ZERO)
        });
        let log = second.log();
        assert!(log.contains("TimeoutError") && log.contains(NAMES[0]), "{log}");
    }
    assert!(!first.out().contains("stopped"), "giving up released the holder's lock");
}

#[test]
fn holder_survives_outage_and_stops_before_takeover() {
    const GRACE: Duration = Duration::from_secs(2);
    let mut cluster = start_five_voters();
    cluster.transfer_to(0);
    let first = start_holder(&cluster, 1, "first", "ttl=9, grace=2");
    let token = wait_acquired(&first);
    let second = start_holder(&cluster, 2, "second", "");

    // The TTL, less the grace period, leaves time for an outage of 4 s.
    cluster.kill(1);
    let stopped = || first.out().contains("stopped").then_some(());
    assert!(poll_until(Duration::from_secs(4), stopped).is_none());
    cluster.start(1);
    assert!(poll_until(Duration::from_secs(4), stopped).is_none());

    cluster.kill(1);
    let mut last_seen_working = Instant::now();
    wait_for("the holder to stop", || {
        let now = Instant::now();
        assert_eq!(second.out(), "", "two holders");
        stopped().or_else(|| {
            last_seen_working = now;
            None
        })
    });
    assert!(wait_acquired(&second) > token);
    assert!(
        last_seen_working.elapsed() > GRACE * 3 / 4,
        "no grace period: {:?}",
        last_seen_working.elapsed()
    );
}

#[test]
fn release_waits_for_a_restarting_node() {
    const RELEASE_ON_SIGNAL: &str = r#"
import signal, sys
from leadership import Lock
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
with Lock("x", sys.argv[1], ttl=3600) as lock:
    print("acquired", lock.token(), flush=True)
    signal.sigwait([signal.SIGUSR1])
    print("releasing", flush=True)
"#;
    let mut cluster = start_five_voters();
    cluster.transfer_to(0);
    let mut command = python(cluster.net(1));
    command.args(["-c", RELEASE_ON_SIGNAL, &cluster.http(1).ip().to_string()]);
    let first = Process::start(command, cluster.dir.path(), "first");
    let token = wait_acquired(&first);

    cluster.kill(1);
    first.signal(Signal::USR1);
    wait_for("the release", || first.out().contains("releasing").then_some(()));
    cluster.start(1);

    assert!(wait_acquired(&start_holder(&cluster, 2, "second", "")) > token);
}

#[test]
fn renews_at_a_round_trip_of_one_second() {
    let delay_of_ms = |ms| Duration::from_millis(ms)..Duration::from_millis(ms + 1);
    let network = Network::slow(3, delay_of_ms(1));
    let mut cluster = network.cluster(Timing { heartbeat_ms: 500, lease_ms: 6_000 });
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&[0, 1, 2]);
    network.set_delay(delay_of_ms(500));
    let holder = start_holder(&cluster, (leader + 1) % 3, "holder", "ttl=5");
    wait_acquired(&holder);
    let stopped = || holder.out().contains("stopped").then_some(());
    assert!(poll_until(Duration::from_secs(7), stopped).is_none());
}

#[test]
fn finds_the_admin_token_like_the_cli() {
    const TOKEN: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";
    const TOKEN_FILE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE";
    let network = Network::new(1);
    let mut cluster = network.cluster(Timing::STEADY);
    let mut node = cluster.command(0);
    node.env(TOKEN, "secret");
    cluster.start_with(0, node);
    cluster.wait_agreed(&[0]);

    let dir = cluster.dir.path();
    let write = |name: &str, text: &str| {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), text).unwrap();
    };
    let client = || {
        let mut command = cluster.net(0).command("sh");
        command.args(["-c", "mount --bind default /etc/default && exec python3 -B -c \"$0\""]);
        command.arg(ACQUIRE).current_dir(dir).env("HOME", dir).env("PYTHONPATH", file("examples"));
        command
    };
    needs(&["python3"]);
    write("right", "# the admin token\nsecret\n");
    write("wrong", "other\n");
    write("default/ringrift-p2p", &text("config/debian/default"));
    assert_fails_with(&mut client(), "no admin token was found");

    // Each source overrides a wrong token in the ones after it.
    write("default/ringrift-p2p", &format!("{TOKEN_FILE}={}\n", dir.join("right").display()));
    assert_succeeds(&mut client());
    write("default/ringrift-p2p", &format!("{TOKEN}=\"secret\"\n#{TOKEN}=other\n"));
    assert_succeeds(&mut client());
    assert_succeeds(client().env("HOME", dir.join("right/not-a-directory")));
    write(".ringrift/cluster_auth_token", "other\n");
    assert_fails_with(&mut client(), "rejected the admin token");
    assert_succeeds(client().env(TOKEN_FILE, "right").env(TOKEN, ""));
    assert_succeeds(client().env(TOKEN_FILE, "wrong").env(TOKEN, "secret"));

    assert_fails_with(
        client().env(TOKEN_FILE, "missing"),
        "cannot read the admin token in missing",
    );
    assert_fails_with(client().env(TOKEN, "two words"), "invalid admin token");
}

#[test]
fn prefers_the_unix_socket() {
    const SCRIPT: &str = r#"
import sys
from leadership import Lock
addresses = set()
sys.addaudithook(lambda event, arguments: event == "socket.connect" and addresses.add(arguments[1]))
with Lock("x", sys.argv[1]):
    pass
assert addresses == {"\0" + sys.argv[2]}, addresses
"#;
    let cluster = start_five_voters();
    let (host, name) =
        (cluster.address(1).to_string(), format!("ringrift-p2p/{}", cluster.http(1)));
    assert_succeeds(python(cluster.net(0)).args(["-c", SCRIPT, "localhost", "ringrift-p2p/8770"]));
    assert_succeeds(python(cluster.net(1)).args(["-c", SCRIPT, &host, &name]));
}

#[test]
fn distrusts_the_socket_of_another_user() {
    needs_root();
    let script = file("tests/slow/clients/python_protocol.py");
    assert_succeeds(python(&Net::new(&[])).arg(script).arg("ForeignSocket"));
}

#[test]
fn follows_the_protocol() {
    let script = file("tests/slow/clients/python_protocol.py");
    assert_succeeds(python(&Net::new(&[])).arg(script).arg("Protocol"));
}

/// The functions that the manual's example calls. They print what they would write to storage.
const TRAINER: &str = r#"
import os, signal, sys, time
import leadership
sys.modules["ringrift_client"] = leadership

def do_some_work(token: int) -> None:
    print("work", token, flush=True)
    time.sleep(0.05)

def save_checkpoint(token: "int | None" = None) -> None:
    os.kill(os.getpid(), signal.SIGTERM)  # a repeated signal must not abort the save
    print("checkpoint", token, flush=True)
"#;

/// Runs the manual's example, with a TTL that is short enough to wait for.
fn start_documented_example(cluster: &Cluster, node: usize, name: &str) -> Process {
    let example = Markdown::read("docs/programs.md").block_with("python", "with Lock(");
    let shortened = example.replace("ttl=120, grace=30", "ttl=6, grace=1");
    assert_ne!(shortened, example, "the example has another TTL");

    let mut command = python(cluster.net(node));
    command.args(["-c", &format!("{TRAINER}{shortened}")]);
    Process::start(command, cluster.dir.path(), name)
}

#[track_caller]
fn wait_working(trainer: &Process) -> u64 {
    wait_for("the first unit of work", || {
        assert!(!trainer.log().contains("Traceback"), "{}", trainer.log());
        trainer.out().strip_prefix("work ")?.split_once('\n')?.0.parse().ok()
    })
}

#[track_caller]
fn assert_exits_with_checkpoint(trainer: &mut Process, token: u64) {
    let status = trainer.wait();
    assert!(status.success(), "{status}: {}", trainer.log());
    assert_eq!(trainer.out().lines().last(), Some(format!("checkpoint {token}").as_str()));
}

#[test]
fn documented_example_saves_with_its_token_after_a_partition_and_at_sigterm() {
    let network = Network::new(3);
    let mut cluster = network.cluster(Timing::STEADY);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2]);
    cluster.transfer_to(0);
    let read_locks = || cluster.request(0, "GET", "/locks").expect("expected a response").body;
    let mut first = start_documented_example(&cluster, 2, "first");
    let first_token = wait_working(&first);

    // SIGTERM ends a program that is still waiting for the lock.
    let mut waiter = start_documented_example(&cluster, 1, "waiter");
    wait_for("the waiter", || read_locks().contains(NAMES[1]).then_some(()));
    waiter.signal(Signal::TERM);
    assert_eq!(waiter.wait().signal(), Some(Signal::TERM.as_raw()));

    // A partitioned holder saves with its own token, which storage can tell from the successor's.
    let mut second = start_documented_example(&cluster, 0, "second");
    network.set(&Links::groups(&[&[0, 1], &[2]]));
    let second_token = wait_working(&second);
    assert!(second_token > first_token);
    assert_exits_with_checkpoint(&mut first, first_token);

    // At SIGTERM, the holder saves and then releases the lock.
    second.signal(Signal::TERM);
    assert_exits_with_checkpoint(&mut second, second_token);
    let locks = read_locks();
    assert!(!locks.contains(&second_token.to_string()), "{locks}");
}

#[test]
fn pip_installs_a_typed_package_that_runs_the_documented_example() {
    needs(&["hatchling", "/usr/bin/pip", "python3"]);
    let network = Network::new(1);
    let mut cluster = network.cluster(Timing::STEADY);
    cluster.start_all();
    let site_packages = cluster.dir.path().join("site");
    // The namespace cannot reach a package index, so use the system's pip, for whose Python the
    // build backend is installed.
    let mut pip = cluster.net(0).command("/usr/bin/pip");
    pip.args(["install", "--no-index", "--no-build-isolation", "--no-cache-dir", "--target"]);
    assert_succeeds(pip.arg(&site_packages).arg(file("")));
    let entries = fs::read_dir(&site_packages).unwrap().flatten();
    let mut installed: Vec<_> = entries.map(|entry| entry.file_name()).collect();
    installed.sort();
    let metadata = concat!("ringrift_client-", env!("CARGO_PKG_VERSION"), ".dist-info");
    assert_eq!(installed, ["ringrift_client", metadata]);
    assert!(site_packages.join("ringrift_client/py.typed").exists());

    let example = Markdown::read("docs/programs.md").block_with("python", "with Lock(");
    let script = format!("def do_some_work(token): raise SystemExit(token is None)\n{example}");
    cluster.wait_agreed(&[0]);
    assert_succeeds(python(cluster.net(0)).env("PYTHONPATH", &site_packages).args(["-c", &script]));
}
