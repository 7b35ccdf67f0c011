//! Locks, jobs, services and `work stop` in every mixture of two releases that an upgrade and a
//! rollback pass through.

use core::time::Duration;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

use super::{assert_all_decoded, stop};
use crate::upgrade::get_json;
use support::daemon::coordinator::Coordinator;
use support::daemon::work_status::{ALL, OBSERVER as WORKER, VOTERS};
use support::process::Process;
use support::releases::{current_binary, previous_binary};
use support::wait_for;

/// Long enough to outlast a restart of the holder's node on a busy machine.
const TTL: &str = "--ttl=1m";

/// Three voters with leader work, and a worker.
struct Site {
    /// The clients of the previous release that run throughout, each with its lock and its token.
    holders: Vec<(&'static str, Value, Process)>,
    /// The binary that each node runs.
    binaries: [PathBuf; 4],
    /// The number of names that [`Site::use_locks`] has used.
    rounds: usize,
    coordinator: Coordinator,
}

impl Site {
    /// Starts every node with the previous release.
    fn start() -> Self {
        let binaries = ALL.map(|_| previous_binary());
        let coordinator = Coordinator::prepare("");
        let mut site = Self { holders: Vec::new(), binaries, rounds: 0, coordinator };
        for node in ALL {
            site.start_node(node);
        }
        site.coordinator.wait_serving();
        site
    }

    fn start_node(&mut self, node: usize) {
        let binary = &self.binaries[node];
        if node == WORKER {
            self.coordinator.fixture.cluster.start_binary(node, binary);
        } else {
            self.coordinator.start_voter_with(node, binary);
        }
    }

    fn replace(&mut self, node: usize, binary: &Path) {
        stop(&mut self.coordinator.fixture.cluster, node);
        self.binaries[node] = binary.to_owned();
        self.start_node(node);
        self.coordinator.fixture.cluster.wait_agreed(&ALL);
    }

    fn spawn(&self, binary: &Path, node: usize, arguments: &[&str]) -> Process {
        let dir = self.coordinator.dir();
        let mut command = self.coordinator.fixture.cluster.net(node).command(binary);
        command.args(arguments).current_dir(dir);
        Process::start(command, dir, &format!("{}-{}-{node}", arguments[0], arguments[1]))
    }

    /// Runs a command of the node's own release, which must succeed.
    #[track_caller]
    fn succeed(&self, node: usize, arguments: &[&str]) {
        let mut client = self.spawn(&self.binaries[node], node, arguments);
        assert!(client.wait().success(), "{arguments:?} on {node}: {}", client.log());
    }

    /// Returns the entry of a lock in `/locks`, or of a job in `/jobs`.
    fn entry(&self, kind: &str, name: &str) -> Option<Value> {
        let list = get_json(&self.coordinator.fixture.cluster, 0, &format!("/{kind}s"));
        list[format!("{kind}s")].as_array()?.iter().find(|entry| entry[kind] == name).cloned()
    }

    /// Starts a client of the previous release that must keep its lock until the test ends.
    fn hold(&mut self, node: usize, name: &'static str, options: &[&str]) {
        let arguments = [&["lock", name, TTL], options].concat();
        let holder = self.spawn(&previous_binary(), node, &arguments);
        let token = wait_for(name, || self.entry("lock", name))["token"].clone();
        self.holders.push((name, token, holder));
    }

    /// Replaces a node's binary while a job of its current release runs there.
    fn replace_during_a_job(&mut self, node: usize, binary: &Path, name: &str) {
        let directory = self.coordinator.dir().join(name);
        let script = format!("mkdir {name}; while test -e {name}; do sleep 0.1; done");
        let arguments = ["once", name, TTL, "--", "sh", "-c", &script];
        let mut job = self.spawn(&self.binaries[node], node, &arguments);
        wait_for("the job", || directory.exists().then_some(()));

        self.replace(node, binary);
        fs::remove_dir(directory).unwrap();
        assert!(job.wait().success(), "{}", job.log());
        wait_for("the job's report", || {
            self.entry("job", name).filter(|job| job["runs"][0]["outcome"] == "finished")
        });
    }

    /// Runs a command under a lock, a job and a service on `node`.
    fn use_locks(&mut self, node: usize) {
        self.rounds += 1;
        let [lock, job, service] =
            ["lock", "job", "service"].map(|kind| format!("{kind}-{}", self.rounds));
        self.succeed(node, &["lock", &lock, "-w", "30s", "--", "true"]);

        // The second invocation must be skipped, or `mkdir` would fail.
        for invoker in [node, (node + 1) % ALL.len()] {
            self.succeed(invoker, &["once", &job, "--within", "1h", "--", "mkdir", &job]);
        }
        assert!(self.coordinator.dir().join(&job).exists());

        let claim = format!("touch {service}");
        let _service =
            self.spawn(&self.binaries[node], node, &["lock", &service, "--claim", &claim]);
        wait_for(&service, || self.coordinator.dir().join(&service).exists().then_some(()));
    }

    /// Makes `leader` the leader, and checks everything from both sides of it.
    fn check(&mut self, leader: usize) {
        self.coordinator.fixture.cluster.transfer_to(leader);
        self.coordinator.wait_serving();

        // A restarted node has to learn again what the leader supports.
        self.replace(WORKER, &self.binaries[WORKER].clone());
        let follower = (leader + 1) % VOTERS.len();
        self.use_locks(WORKER);
        self.use_locks(follower);

        let (stops, starts) = (self.stops(), self.coordinator.count("start"));
        self.succeed(follower, &["work", "stop"]);
        assert_eq!((self.stops(), self.coordinator.count("start")), (stops + 1, starts));
        self.succeed(WORKER, &["work", "start"]);
        assert!(self.coordinator.count("start") > starts);

        for (name, token, _) in &self.holders {
            assert_eq!(&wait_for(name, || self.entry("lock", name))["token"], token, "{name}");
        }
        for (name, _, holder) in &mut self.holders {
            assert_eq!(holder.wait_timeout(Duration::ZERO), None, "{name}: {}", holder.log());
        }
        assert_all_decoded(&self.coordinator.fixture.cluster);
    }

    /// Returns how often `on_lose` has run.
    fn stops(&self) -> usize {
        self.coordinator.actions().iter().filter(|action| action.starts_with("lose")).count()
    }
}

#[test]
fn each_release_leads_the_other_during_an_upgrade_and_a_rollback() {
    let (old, new) = (previous_binary(), current_binary());
    let mut site = Site::start();
    let watch = site.coordinator.fixture.cluster.watch();
    site.coordinator.fixture.cluster.transfer_to(0);
    site.hold(1, "command", &["--", "sleep", "600"]);
    site.hold(WORKER, "service", &["--health", "true"]);

    site.replace_during_a_job(1, &new, "upgrade");
    site.check(0);
    site.check(1);

    // Only the worker still runs the previous release.
    site.replace(2, &new);
    site.replace(0, &new);
    site.check(1);

    site.replace(WORKER, &new);
    site.replace(0, &old);
    site.replace(2, &old);
    site.check(0);

    site.replace_during_a_job(1, &old, "rollback");
    site.replace(WORKER, &old);
    site.check(0);
    watch.check(false);
}
