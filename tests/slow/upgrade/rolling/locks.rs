//! Locks and jobs during a rolling upgrade from 0.2.0 and a rollback, with the clients of both
//! releases.

mod jobs;

use core::time::Duration;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{replace, stop, unknown_kinds};
use crate::upgrade::{ALL, LONG_LEASE};
use support::cluster::{Cluster, on_loopback};
use support::documents::file;
use support::harness::needs;
use support::process::Process;
use support::releases::{current_binary, released_binary};
use support::{NAMES, poll_until, wait_for};

/// The commit of 0.2.0.
const LEGACY_RELEASE: &str = "0.2.0";

/// The default TTL. No holder in these tests requests a longer one.
const DEFAULT_TTL: Duration = Duration::from_secs(15);

/// The TTL that 0.2.0 grants: the lease plus 3 s.
const LEGACY_TTL: Duration = LONG_LEASE.lease().saturating_add(Duration::from_secs(3));

/// Appends its token to the file named after the lock, and works until it loses the lock or is
/// terminated.
const PYTHON_HOLDER: &str = r#"
import signal, sys, time
from leadership import Lock
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with Lock(sys.argv[1], sys.argv[2]) as lock:
    with open(sys.argv[1], "a") as file:
        print(lock.token(), file=file)
    while lock.token() is not None:
        time.sleep(0.1)
"#;
const SHELL_HOLDER: &str = "echo $RINGRIFT_TOKEN >>$RINGRIFT_LOCK; exec sleep 1000";

/// Appends its token like the holders, and finishes when the test creates a file.
const JOB: &str =
    "echo $RINGRIFT_TOKEN >>$RINGRIFT_LOCK; until [ -e $RINGRIFT_LOCK.finish ]; do sleep 0.1; done";

/// A lock client of either release.
enum Client {
    /// The path of the binary.
    Cli(PathBuf),
    /// The directory of `leadership.py`.
    Python(PathBuf),
}

impl Client {
    fn lock(&self, cluster: &Cluster, node: usize, name: &str, role: &str) -> Process {
        let mut command = match self {
            Self::Cli(binary) => cli(cluster, node, binary, &["lock", name], SHELL_HOLDER),
            Self::Python(directory) => {
                let mut command = cluster.net(node).command("python3");
                command.args(["-B", "-c", PYTHON_HOLDER, name, &cluster.address(node).to_string()]);
                command.env("PYTHONPATH", directory);
                command
            }
        };
        command.current_dir(cluster.dir.path());
        Process::start(command, cluster.dir.path(), &format!("{name}-{role}"))
    }
}

fn cli(cluster: &Cluster, node: usize, binary: &Path, arguments: &[&str], script: &str) -> Command {
    let mut command = cluster.net(node).command(binary);
    command.args(arguments).args(["--url", &cluster.http(node).to_string()]);
    command.args(["--", "sh", "-c", script]).current_dir(cluster.dir.path());
    command
}

/// Returns the token of every holder that a lock has had.
fn tokens(cluster: &Cluster, name: &str) -> Vec<u64> {
    let text = fs::read_to_string(cluster.dir.path().join(name)).unwrap_or_default();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

#[track_caller]
fn wait_holders(cluster: &Cluster, name: &str, count: usize) {
    wait_for(&format!("holder {count} of {name}"), || {
        (tokens(cluster, name).len() >= count).then_some(())
    });
}

/// A lock with a holder, and a waiter that uses another client on another node.
struct ContestedLock {
    name: String,
    holder: Process,
    waiter: Process,
}

impl ContestedLock {
    #[track_caller]
    fn assert_undisturbed(&mut self, cluster: &Cluster, step: &str) {
        let name = &self.name;
        for process in [&mut self.holder, &mut self.waiter] {
            let status = process.wait_timeout(Duration::ZERO);
            assert_eq!(status, None, "a client of {name} exited at {step}: {}", process.log());
        }
        assert_eq!(tokens(cluster, name).len(), 1, "{name} has a second holder at {step}");
    }
}

/// A cluster in which each kind of client holds a lock on nodes 0 and 1, and jobs run across every
/// change.
struct Workload {
    cluster: Cluster,
    locks: Vec<ContestedLock>,
    jobs: Vec<String>,
    /// The `once` processes that ran a job. In 0.2.0 they keep running until their window ends.
    runners: Vec<Process>,
}

impl Workload {
    /// Starts all voters with `binary`. Node 0 leads.
    fn start(binary: &Path) -> Self {
        needs(&["python3"]);
        let clients = [
            ("old-cli", Client::Cli(released_binary(LEGACY_RELEASE))),
            ("new-cli", Client::Cli(current_binary())),
            ("old-python", Client::Python(released_binary(&format!("{LEGACY_RELEASE}-python")))),
            ("new-python", Client::Python(file("examples"))),
        ];
        let cluster = start_voters(binary, 0);
        let mut holders = Vec::new();
        for (index, (kind, client)) in clients.iter().enumerate() {
            for node in [0, 1] {
                let name = format!("{kind}-{node}");
                let (_, waiter_client) = &clients[(index + node + 1) % clients.len()];
                holders.push((
                    client.lock(&cluster, node, &name, "holder"),
                    name,
                    waiter_client,
                    1 - node,
                ));
            }
        }
        let add_waiter = |(holder, name, client, node): (Process, String, &Client, usize)| {
            wait_holders(&cluster, &name, 1);
            let waiter = client.lock(&cluster, node, &name, "waiter");
            ContestedLock { name, holder, waiter }
        };
        let locks: Vec<_> = holders.into_iter().map(add_waiter).collect();
        for lock in &locks {
            wait_queued(&cluster, &lock.name, 1);
        }
        Self { cluster, locks, jobs: Vec::new(), runners: Vec::new() }
    }

    fn once(&self, binary: &Path, node: usize, job: &str, role: &str) -> Process {
        let command = cli(&self.cluster, node, binary, &["once", "--within", "20s", job], JOB);
        Process::start(command, self.cluster.dir.path(), &format!("{job}-{role}"))
    }

    /// Applies `change` while each release's `once` runs a job on `node`. Each job also has a
    /// waiter of either release on another node.
    fn step(&mut self, step: &str, node: usize, change: impl FnOnce(&mut Cluster)) {
        let binaries = [("old", released_binary(LEGACY_RELEASE)), ("new", current_binary())];
        let jobs = binaries.each_ref().map(|(release, _)| format!("{step}-{release}"));
        let mut waiters = Vec::new();
        for (job, (_, binary)) in jobs.iter().zip(&binaries) {
            self.runners.push(self.once(binary, node, job, "runner"));
            wait_holders(&self.cluster, job, 1);
            for (offset, (release, binary)) in (1..).zip(&binaries) {
                waiters.push(self.once(binary, (node + offset) % ALL.len(), job, release));
            }
            wait_queued(&self.cluster, job, binaries.len());
        }
        change(&mut self.cluster);
        for job in &jobs {
            fs::write(self.cluster.dir.path().join(format!("{job}.finish")), "").unwrap();
        }
        for mut waiter in waiters {
            assert!(waiter.wait().success(), "{step}: {}", waiter.log());
        }
        self.jobs.extend(jobs);
        self.check(step);
    }

    fn replace(&mut self, node: usize, binary: &Path) {
        self.step(&format!("replace-{node}"), node, |cluster| replace(cluster, node, binary));
    }

    fn transfer(&mut self, to: usize) {
        self.step("transfer", to, |cluster| cluster.transfer_to(to));
    }

    #[track_caller]
    fn check(&mut self, step: &str) {
        for lock in &mut self.locks {
            lock.assert_undisturbed(&self.cluster, step);
        }
        for job in &self.jobs {
            assert_eq!(tokens(&self.cluster, job).len(), 1, "{job} ran again at {step}");
        }
    }

    /// Checks for `duration` that nothing changes.
    fn check_for(&mut self, step: &str, duration: Duration) {
        poll_until(duration, || {
            self.check(step);
            None::<()>
        });
    }

    /// Waits longer than any grant of 0.2.0 lasts, which shows that the holders still renew. Then
    /// stops each holder, and checks that its waiter gets the lock.
    fn finish(mut self) {
        self.check_for("the end", LEGACY_TTL);
        for lock in &self.locks {
            lock.holder.signal(Signal::TERM);
        }
        for lock in &self.locks {
            wait_holders(&self.cluster, &lock.name, 2);
            let tokens = tokens(&self.cluster, &lock.name);
            assert!(tokens[0] < tokens[1], "{}: {tokens:?}", lock.name);
        }
    }
}

fn start_voters(binary: &Path, leader: usize) -> Cluster {
    let mut cluster = on_loopback(5, LONG_LEASE);
    ALL.into_iter().for_each(|node| cluster.start_binary(node, binary));
    cluster.wait_settled();
    cluster.transfer_to(leader);
    cluster
}

#[track_caller]
fn wait_queued(cluster: &Cluster, name: &str, waiters: usize) {
    wait_for(&format!("the waiters of {name}"), || {
        let table: Value = serde_json::from_str(&cluster.request(0, "GET", "/locks")?.body).ok()?;
        let lock = table["locks"].as_array()?.iter().find(|lock| lock["lock"] == name)?;
        (lock["waiting"].as_array()?.len() == waiters).then_some(())
    });
}

/// Sends a lock request until the response has one of `states`.
#[track_caller]
fn request(cluster: &Cluster, node: usize, name: &str, body: &Value, states: &[&str]) -> Value {
    let body = body.to_string();
    // `request_with` ends the request with a line break.
    let header_and_body = format!("content-length: {}\r\n\r\n{body}", body.len() + 2);
    wait_for(&format!("{states:?} for {name}"), || {
        let response =
            cluster.request_with(node, "POST", &format!("/locks/{name}"), &header_and_body)?;
        let response: Value = serde_json::from_str(&response.body).ok()?;
        states.contains(&response["state"].as_str()?).then_some(response)
    })
}

/// Acquires and releases a lock through an upgraded node. Returns the voter that limits its TTL, if
/// any.
#[track_caller]
fn ttl_limited_by(cluster: &Cluster, node: usize) -> Option<String> {
    let ttl = DEFAULT_TTL.as_secs_f64();
    static NEXT_ATTEMPT: AtomicU64 = AtomicU64::new(1);
    let attempt = NEXT_ATTEMPT.fetch_add(1, Ordering::Relaxed);
    let acquire = json!({ "attempt": attempt, "ttl_seconds": ttl });
    let grant = request(cluster, node, "probe", &acquire, &["yours"]);
    let release = json!({ "attempt": attempt, "ended": true });
    request(cluster, node, "probe", &release, &["free"]);
    let limited_by = grant["limited_by"].as_str().map(str::to_owned);
    let granted_secs = grant["seconds_left"].as_f64().unwrap();
    if limited_by.is_some() {
        assert!(granted_secs < LEGACY_TTL.as_secs_f64() + 1.0, "{grant}");
    } else {
        assert!(granted_secs > ttl - 1.0, "{grant}");
    }
    limited_by
}

#[test(part = "old-releases")]
fn upgrade_keeps_holders_and_runs_jobs_once() {
    let mut workload = Workload::start(&released_binary(LEGACY_RELEASE));
    for node in [1, 2, 3, 4] {
        workload.replace(node, &current_binary());
        assert!(ttl_limited_by(&workload.cluster, node).is_some());
    }
    workload.transfer(1);
    assert_eq!(ttl_limited_by(&workload.cluster, 2).as_deref(), Some(NAMES[0]));
    workload.replace(0, &current_binary());
    wait_for("an unlimited TTL", || ttl_limited_by(&workload.cluster, 2).is_none().then_some(()));
    workload.finish();
}

/// The documented procedure: roll back one voter, wait for the longest TTL in use, then roll back
/// the rest.
#[test(part = "old-releases")]
fn rollback_keeps_holders_and_runs_jobs_once() {
    let old_binary = released_binary(LEGACY_RELEASE);
    let mut workload = Workload::start(&current_binary());
    assert_eq!(ttl_limited_by(&workload.cluster, 2), None);
    workload.replace(1, &old_binary);
    let limited_by = wait_for("a limited TTL", || ttl_limited_by(&workload.cluster, 2));
    assert_eq!(limited_by, NAMES[1]);
    // Retransmissions to the node's previous process end within seconds.
    workload.check_for("the wait", DEFAULT_TTL / 3);
    let unknown_before = unknown_kinds(&workload.cluster, 1);
    assert!(ttl_limited_by(&workload.cluster, 2).is_some());
    workload.check_for("the wait", DEFAULT_TTL * 2 / 3);
    assert_eq!(
        unknown_kinds(&workload.cluster, 1),
        unknown_before,
        "0.2.0 is still sent new messages"
    );
    for node in [2, 3, 4] {
        workload.replace(node, &old_binary);
    }
    workload.transfer(1);
    workload.replace(0, &old_binary);
    workload.finish();
}

/// A leader that has just started cannot ask a voter that is down which release it runs.
#[test(part = "old-releases")]
fn ttl_stays_limited_if_voters_restart_during_a_rollback() {
    let mut cluster = start_voters(&current_binary(), 0);
    replace(&mut cluster, 4, &released_binary(LEGACY_RELEASE));
    for node in 0..4 {
        let file = cluster.store(node).join("legacy-voters");
        wait_for("a record of the rollback", || {
            fs::read(&file).ok().filter(|text| !text.is_empty())
        });
    }
    for node in ALL {
        stop(&mut cluster, node);
    }
    (0..4).for_each(|node| cluster.start_binary(node, &current_binary()));
    assert_eq!(ttl_limited_by(&cluster, 2).as_deref(), Some(NAMES[4]));
    cluster.start_binary(4, &current_binary());
    wait_for("an unlimited TTL", || ttl_limited_by(&cluster, 2).is_none().then_some(()));
}

/// A 0.2.0 leader does not know of long grants, so it would grant the held lock again after a few
/// seconds.
#[test(part = "old-releases")]
fn old_voter_is_not_elected_during_a_long_grant() {
    let old_binary = released_binary(LEGACY_RELEASE);
    let mut cluster = start_voters(&current_binary(), 1);
    request(&cluster, 4, "x", &json!({ "attempt": 1, "ttl_seconds": 3600 }), &["yours"]);
    // Node 0 has the highest priority, so it campaigns first.
    replace(&mut cluster, 0, &old_binary);
    let watch = cluster.watch();
    let transfer =
        cluster.cli(1, &["transfer", "--to", NAMES[0]]).output().expect("failed to run command");
    assert!(!transfer.status.success(), "{transfer:?}");
    let (leader, _) = cluster.wait_agreed(&ALL);
    cluster.kill(leader);
    cluster.wait_agreed(&cluster.running());
    cluster.start_binary(leader, &current_binary());
    cluster.wait_agreed(&ALL);
    for node in ALL {
        let response = request(&cluster, node, "x", &json!({ "attempt": 2 }), &["held", "yours"]);
        assert_eq!(response["holder"], NAMES[4], "{response}");
    }
    let tenures = watch.check(false);
    assert!(tenures.iter().all(|tenure| tenure.node != 0), "{tenures:?}");

    // Once the lock is released, the 0.2.0 voter can lead, so only the grant prevented that.
    request(&cluster, 4, "x", &json!({ "attempt": 1, "ended": true }), &["free"]);
    cluster.transfer_to(0);
}
