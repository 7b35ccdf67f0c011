//! A cluster of one node, on which shell scripts run `lock` and `once`.

use rustix::process::{Pid, Signal, getpgid, kill_process};
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use crate::cluster::{Cluster, Host, PORT, Timing};
use crate::harness::needs;
use crate::net::Net;
use crate::process::Process;
use crate::target::Target;
use crate::wait_for;

/// A shell fragment that reports its process ID in the file `up` and then idles, running traps
/// promptly.
pub const IDLE: &str = "echo $$ >pid; mv pid up; while :; do sleep 0.05 & wait; done";

/// A node on localhost, and a working directory for shell scripts.
pub struct Machine {
    pub cluster: Cluster,
    pub dir: PathBuf,
    scripts_started: Cell<usize>,
}

impl Machine {
    #[expect(clippy::new_without_default, reason = "it starts a node")]
    pub fn new() -> Self {
        let mut machine = Self::without_node();
        machine.cluster.start(0);
        machine.cluster.wait_agreed(&[0]);
        machine
    }

    pub fn without_node() -> Self {
        needs(&["bash", "flock"]);
        let address = Ipv4Addr::LOCALHOST;
        let host =
            Host { net: Arc::new(Net::new(&[])), address, http: SocketAddr::from((address, PORT)) };
        let cluster = Cluster::new(Timing::STEADY, vec![host]);
        let dir = cluster.dir.path().join("work");
        fs::create_dir(&dir).expect("create the directory");
        Self { cluster, dir, scripts_started: Cell::new(0) }
    }

    /// Returns a command that runs a bash script in its own process group. In the script, `$P` is
    /// the path of the binary.
    pub fn script(&self, script: &str) -> Command {
        // Under `nohup` or `&`, the tests inherit ignored signals, which a shell cannot trap.
        let mut command = self.cluster.net(0).command("env");
        command.args(["--default-signal", "bash", "-c", script]);
        command.current_dir(&self.dir).process_group(0);
        command.env("P", Target::current().binary).env("HOME", &self.dir);
        command.env("RINGRIFT_CONFIG", self.cluster.config.path());
        command
    }

    pub fn start(&self, script: &str) -> Process {
        let name =
            format!("script-{}", self.scripts_started.replace(self.scripts_started.get() + 1));
        Process::start(self.script(script), self.cluster.dir.path(), &name)
    }

    /// Starts `ringrift-p2p ARGUMENTS -- sh -c JOB`, and waits until the job has created the file
    /// `up`.
    pub fn hold(&self, arguments: &str, job: &str) -> Process {
        let process = self.start(&format!("exec $P {arguments} -- sh -c '{job}'"));
        self.wait_for_file("up");
        process
    }

    /// Runs a script. Returns its exit status, standard output and standard error.
    #[track_caller]
    pub fn run(&self, script: &str) -> (i32, String, String) {
        finish(self.start(script))
    }

    pub fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join(file)).unwrap_or_default()).into_owned()
    }

    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.join(file), text).expect("write the file");
    }

    pub fn remove(&self, files: &[&str]) {
        files.iter().for_each(|file| _ = fs::remove_file(self.dir.join(file)));
    }

    #[track_caller]
    pub fn wait_for_file(&self, file: &str) -> String {
        wait_for(file, || self.dir.join(file).exists().then(|| self.read(file)))
    }

    /// Waits for the process that runs [`IDLE`], and returns its PID.
    pub fn command_pid(&self) -> Pid {
        pid(&self.wait_for_file("up"))
    }

    /// Waits until the watchdog of [`IDLE`] has left the job's process group. It can do so only after
    /// it has started the command, which may have created `up` by then.
    pub fn wait_for_detached_watchdog(&self) {
        let watchdog = parent(self.command_pid());
        wait_for("the watchdog to leave the job's process group", || {
            (getpgid(Some(watchdog)) == Ok(watchdog)).then_some(())
        });
    }

    /// Waits until a process is queued for a lock.
    pub fn wait_for_waiter(&self) {
        self.wait_for_waiters(1);
    }

    /// Waits until at least `count` processes are queued for a lock.
    #[track_caller]
    pub fn wait_for_waiters(&self, count: usize) {
        wait_for("the waiters", || {
            let body = self.cluster.request(0, "GET", "/locks")?.body;
            let table: Value = serde_json::from_str(&body).ok()?;
            table["locks"][0]["waiting"][count - 1].as_str().map(drop)
        });
    }

    /// Waits until the only service has this health, and returns the lock table.
    pub fn wait_for_health(&self, health: &str) -> Value {
        wait_for(health, || {
            let body = self.cluster.request(0, "GET", "/locks")?.body;
            let table: Value = serde_json::from_str(&body).ok()?;
            (table["services"][0]["health"] == health).then_some(table)
        })
    }

    pub fn wait_for_problem(&self, code: &str, is_reported: bool) {
        wait_for(code, || {
            let status = self.cluster.status(0).0;
            let is_listed =
                status["problems"].as_array()?.iter().any(|problem| problem["code"] == code);
            (is_listed == is_reported).then_some(())
        });
    }

    /// Returns the outcome and exit status of a job's latest run, once it has ended.
    pub fn outcome(&self, job: &str) -> (String, Option<u64>) {
        wait_for("the end of a run", || {
            let body = self.cluster.request(0, "GET", &format!("/jobs/{job}"))?.body;
            let jobs: Value = serde_json::from_str(&body).ok()?;
            let run = &jobs["jobs"][0]["runs"][0];
            let outcome = run["outcome"].as_str().filter(|outcome| *outcome != "running")?;
            Some((outcome.to_owned(), run["exit_status"].as_u64()))
        })
    }
}

#[track_caller]
pub fn finish(mut process: Process) -> (i32, String, String) {
    (process.wait().code().unwrap_or(-1), process.out(), process.log())
}

pub fn pid(text: &str) -> Pid {
    text.trim().parse().ok().and_then(Pid::from_raw).expect("the PID should be valid")
}

/// Returns a field of `/proc/PID/stat`, counted from the state, unless the process is gone.
pub fn stat(pid: Pid, field: usize) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(field).map(str::to_owned)
}

pub fn parent(child: Pid) -> Pid {
    pid(&stat(child, 1).expect("the process is running"))
}

pub fn is_running(pid: Pid) -> bool {
    stat(pid, 0).is_some_and(|state| state != "Z")
}

pub fn is_stopped(pid: Pid) -> bool {
    stat(pid, 0).is_some_and(|state| state == "T")
}

pub fn kill(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("signal the process");
}

#[track_caller]
pub fn assert_superseded(process: Process) {
    let (status, _, log) = finish(process);
    assert!(status == 75 && log.contains("superseded"), "{status} {log}");
}
