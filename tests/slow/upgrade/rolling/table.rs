//! The lock table during a rolling upgrade and a rollback, with the clients of both releases.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

use super::{assert_all_decoded, replace};
use crate::upgrade::{ALL, LONG_LEASE, get_json};
use support::cluster::{Cluster, on_loopback};
use support::process::Process;
use support::releases::{current_binary, previous_binary};
use support::wait_for;

/// Appends the token to the file named after the lock.
const RECORD_TOKEN: &str = "echo $RINGRIFT_TOKEN >>$RINGRIFT_LOCK";

/// A cluster in which a client of each release holds a lock, and one of the other release waits for
/// it.
struct Workload {
    /// The name, holder and waiter of each lock.
    locks: Vec<(String, [Process; 2])>,
    /// The jobs that have run, as `/jobs` first reported them.
    history: Vec<Value>,
    /// The binaries of the previous release and of this one.
    binaries: [PathBuf; 2],
    cluster: Cluster,
}

impl Workload {
    /// Starts all voters with the previous release. Node 0 leads.
    fn start() -> Self {
        let binaries = [previous_binary(), current_binary()];
        let mut cluster = on_loopback(5, LONG_LEASE);
        ALL.into_iter().for_each(|node| cluster.start_binary(node, &binaries[0]));
        cluster.wait_settled();
        cluster.transfer_to(0);
        let mut workload = Self { locks: Vec::new(), history: Vec::new(), binaries, cluster };
        let hold = format!("{RECORD_TOKEN}; exec sleep 1000");
        for release in [0, 1] {
            let name = format!("lock-{release}");
            // Long enough to outlast a restart of the holder's node on a busy machine.
            let arguments = ["lock", "--ttl", "1m", &name];
            let holder = workload.client(release, release, &arguments, &hold);
            wait_for("the holder", || workload.tokens(&name).first().copied());
            let waiter = workload.client(1 - release, 2 + release, &arguments, &hold);
            workload.locks.push((name, [holder, waiter]));
        }
        workload
    }

    /// Starts the `lock` or `once` command of a release on `node`.
    fn client(&self, release: usize, node: usize, arguments: &[&str], script: &str) -> Process {
        let cluster = &self.cluster;
        let mut command = cluster.net(node).command(&self.binaries[release]);
        command.args(arguments).args(["--url", &cluster.http(node).to_string()]);
        command.args(["--", "sh", "-c", script]).current_dir(cluster.dir.path());
        Process::start(command, cluster.dir.path(), &format!("{}-{node}", arguments[0]))
    }

    /// Returns the token of every holder that a lock has had.
    fn tokens(&self, name: &str) -> Vec<u64> {
        let text = fs::read_to_string(self.cluster.dir.path().join(name)).unwrap_or_default();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }

    /// Runs `once` to completion.
    fn once(&self, release: usize, node: usize, job: &str) {
        let mut once = self.client(release, node, &["once", "--within", "1h", job], RECORD_TOKEN);
        assert!(once.wait().success(), "{job} on {node}: {}", once.log());
    }

    /// Runs a new job on `node` with each release, and checks that nothing earlier has been lost.
    fn check(&mut self, node: usize) {
        for release in [0, 1] {
            let job = format!("job-{:02}", self.history.len());
            self.once(release, node, &job);
            let entry = wait_for("the job's report", || {
                let mut jobs = summarize(&get_json(&self.cluster, node, "/jobs"));
                jobs.pop().filter(|entry| entry["job"] == job && entry["outcome"] == "finished")
            });
            self.history.push(entry);
            // The job is skipped by the other release on another node, and so is the oldest one.
            for job in [job.as_str(), "job-00"] {
                self.once(1 - release, (node + 1) % ALL.len(), job);
                assert_eq!(self.tokens(job).len(), 1, "the runs of {job}");
            }
        }
        for node in ALL {
            assert_eq!(summarize(&get_json(&self.cluster, node, "/jobs")), self.history);
        }
        for (name, clients) in &mut self.locks {
            for client in clients {
                assert_eq!(client.wait_timeout(Duration::ZERO), None, "{name}: {}", client.log());
            }
        }
        for (name, _) in &self.locks {
            let lock = get_json(&self.cluster, node, "/locks")["locks"].take();
            let lock = lock.as_array().unwrap().iter().find(|lock| lock["lock"] == *name).cloned();
            let token = lock.and_then(|lock| lock["token"].as_u64());
            assert_eq!(self.tokens(name), [token.expect("the lock is held")], "{name}");
        }
        assert_all_decoded(&self.cluster);
    }

    /// Installs `binary` on every voter, and moves leadership from `leader` to `successor` when
    /// about half of them run it.
    fn replace_all(&mut self, binary: &Path, [leader, successor]: [usize; 2]) {
        for node in [successor, 2] {
            replace(&mut self.cluster, node, binary);
            self.check(node);
        }
        self.cluster.transfer_to(successor);
        for node in [3, 4, leader] {
            self.check(node);
            replace(&mut self.cluster, node, binary);
        }
        self.check(leader);
    }
}

/// Returns the job, user, token and outcome of every run in a `/jobs` response.
fn summarize(response: &Value) -> Vec<Value> {
    let mut summary = Vec::new();
    for job in response["jobs"].as_array().unwrap() {
        for run in job["runs"].as_array().unwrap() {
            let mut entry = serde_json::json!({ "job": job["job"] });
            for key in ["user", "node", "token", "started_unix", "outcome", "exit_status"] {
                entry[key] = run[key].clone();
            }
            summary.push(entry);
        }
    }
    summary
}

/// Each release leads while the other runs on some voters, and reads the files of the other.
#[test]
fn upgrade_from_the_previous_release_and_rollback_keep_holders_and_history() {
    let mut workload = Workload::start();
    let watch = workload.cluster.watch();
    let [old_binary, new_binary] = workload.binaries.clone();
    workload.check(0);
    workload.replace_all(&new_binary, [0, 1]);
    workload.replace_all(&old_binary, [1, 0]);
    for (name, [holder, _]) in &workload.locks {
        holder.signal(Signal::TERM);
        let [first, second] = wait_for("the waiter", || workload.tokens(name).try_into().ok());
        assert!(first < second, "{name}: {first} and then {second}");
    }
    for node in ALL {
        let log = workload.cluster.process(node).log();
        assert!(!log.contains("lock table discarded") && !log.contains("may be stale"), "{log}");
    }
    watch.check(false);
}
