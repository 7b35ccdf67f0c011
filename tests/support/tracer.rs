//! Injects errors and delays into the system calls of a running node.

use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use crate::cluster::Cluster;

/// Tampers with a node's `fdatasync` calls until it is dropped.
pub struct Tracer {
    strace: Child,
}

impl Tracer {
    /// Attaches to `node`. `action` is the action of strace's `inject` option.
    #[track_caller]
    pub fn attach(cluster: &Cluster, node: usize, action: &str) -> Self {
        Self::attach_to(cluster.status(node).number("pid"), action)
    }

    /// Like [`Self::attach`], for the node with this process ID.
    #[track_caller]
    pub fn attach_to(pid: u64, action: &str) -> Self {
        let inject = format!("inject=fdatasync:{action}");
        let mut command = Command::new("setpriv");
        command.args([
            "--pdeathsig",
            "KILL",
            "strace",
            "-f",
            "-e",
            "trace=fdatasync",
            "-e",
            &inject,
        ]);
        command.args(["-o", "/dev/null", "-p", &pid.to_string()]);
        let strace = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut strace = strace.spawn().expect("failed to run strace");
        let mut line = String::new();
        let stderr = strace.stderr.take().expect("missing pipe");
        BufReader::new(stderr).read_line(&mut line).expect("read failed");
        let tracer = Self { strace };
        assert!(line.contains("attached"), "strace printed {line:?}");
        tracer
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // When strace dies, the kernel resumes any call that it was delaying.
        let pid = i32::try_from(self.strace.id()).ok().and_then(Pid::from_raw);
        let _killed = pid.map(|pid| kill_process(pid, Signal::KILL));
        let _ = self.strace.wait();
    }
}
