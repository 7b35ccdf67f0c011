//! A cluster whose jobs detect concurrent holders and stale fencing tokens.

use rustix::process::Pid;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use crate::cluster::{Cluster, Timing, on_loopback};
use crate::harness::needs;
use crate::process::program;
use crate::{NAMES, wait_for};

/// For tests that lose the leader or a holder. Jobs lose their locks if there is no leader for long.
pub const SHORT_LEASE: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_000 };

/// The prologue of every job. It records concurrent holders, and checks the fencing token as a
/// storage service would.
pub const JOB_PROLOGUE: &str = "exec 9>held; flock -n 9 || echo two >>wrong; \
                   [ $(tail -n1 tokens) -lt $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN late >>wrong; \
                   echo $RINGRIFT_TOKEN >>tokens; echo $NAME >>ran; ";

/// The nodes, and a working directory for jobs.
pub struct Fixture {
    pub cluster: Cluster,
    pub dir: PathBuf,
}

impl Fixture {
    pub fn started(voters: usize, timing: Timing) -> Self {
        let mut fixture = Self::stopped(voters, timing);
        fixture.cluster.start_all();
        fixture.cluster.wait_agreed(&fixture.cluster.running());
        fixture
    }

    /// Creates the fixture without starting any node.
    pub fn stopped(voters: usize, timing: Timing) -> Self {
        needs(&["flock", "sh"]);
        let cluster = on_loopback(voters, timing);
        let dir = cluster.dir.path().join("work");
        let fixture = Self { cluster, dir };
        fixture.lock_dir("");
        fixture
    }

    /// Creates the working directory for one lock.
    pub fn lock_dir(&self, lock: &str) -> PathBuf {
        let dir = self.dir.join(lock);
        fs::create_dir_all(&dir).expect("create the directory");
        fs::write(dir.join("tokens"), "0\n").expect("write the token log");
        dir
    }

    /// Returns a `lock` or `once` command on `node` that runs [`JOB_PROLOGUE`] and then `job`.
    pub fn command(&self, node: usize, args: &[&str], job: &str) -> Command {
        let mut command = program(self.cluster.net(node));
        let address = self.cluster.http(node).to_string();
        command.args(args).args([
            "--url",
            &address,
            "--",
            "sh",
            "-c",
            &format!("{JOB_PROLOGUE}{job}"),
        ]);
        command.env("NAME", NAMES[node]).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    pub fn start(&self, node: usize, args: &[&str], job: &str) -> Child {
        self.command(node, args, job).stderr(Stdio::piped()).spawn().expect("spawn the command")
    }

    pub fn run(&self, node: usize, args: &[&str], job: &str) -> Output {
        self.command(node, args, job).output().expect("spawn the command")
    }

    /// Returns the processes whose argument at `index` is `arg`.
    pub fn processes(&self, index: usize, arg: &str) -> Vec<Pid> {
        let is_match = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).nth(index) == Some(arg.as_bytes())
        };
        let pids = self.cluster.net(0).pids().into_iter().filter(is_match);
        pids.filter_map(Pid::from_raw).collect()
    }

    /// Returns the nodes that have run the job, in order.
    pub fn ran(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    pub fn wait_for_runs(&self, count: usize) {
        wait_for("the next holder", || (self.ran().len() >= count).then_some(()));
        self.check();
    }

    /// Asserts that no two jobs overlapped and that the tokens increased.
    #[track_caller]
    pub fn check(&self) {
        let violations = fs::read_to_string(self.dir.join("wrong")).unwrap_or_default();
        assert_eq!(violations, "", "{:?}", self.ran());
    }
}
