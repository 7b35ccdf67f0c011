//! Child processes that do not outlive their test.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use crate::net::Net;
use crate::target::Target;
use crate::{poll_until, wait_for, watch};

/// A running process, which is killed on drop.
pub struct Process {
    child: Child,
    /// Stands in for the supervisor of a node that was started without one.
    _supervisor: Option<UnixStream>,
    out: PathBuf,
    log: PathBuf,
}

/// Returns a command that runs the binary under test in `net`.
pub fn program(net: &Net) -> Command {
    net.command(Target::current().binary)
}

/// The flag that a supervisor passes to its node. With it, the node starts no supervisor of its
/// own.
pub const SUPERVISED_FLAG: &str = "--supervised";

/// Acts as a passive supervisor for a node that `command` starts with [`SUPERVISED_FLAG`]. The node
/// stops when the returned socket is closed.
fn supervise(command: &mut Command) -> UnixStream {
    let (ours, theirs) = UnixStream::pair().expect("create a socket pair");
    command.stdin(OwnedFd::from(theirs));
    ours
}

impl Process {
    /// Spawns `command`, appending its standard output to `dir/name.out` and its standard error to
    /// `dir/name.log`.
    pub fn start(mut command: Command, dir: &Path, name: &str) -> Self {
        let file = |extension: &str| {
            let path = dir.join(format!("{name}.{extension}"));
            let open = File::options().append(true).create(true).open(&path);
            (path, open.expect("open the output file"))
        };
        let ((out, stdout), (log, stderr)) = (file("out"), file("log"));
        let needs_supervisor = command.get_args().any(|arg| arg == SUPERVISED_FLAG);
        let supervisor = needs_supervisor.then(|| supervise(&mut command));
        if supervisor.is_none() {
            command.stdin(Stdio::null());
        }
        let child = command.stdout(stdout).stderr(stderr).spawn().expect("spawn the process");
        Self { child, _supervisor: supervisor, out, log }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub fn signal(&self, signal: Signal) {
        if signal != Signal::CONT {
            watch::wait_until_nodes_polled();
        }
        kill_process(self.pid(), signal).expect("signal the child");
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("a process to exit", || self.child.try_wait().expect("poll the child"))
    }

    /// Waits up to `timeout` for the process to exit.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<ExitStatus> {
        poll_until(timeout, || self.child.try_wait().expect("poll the child"))
    }

    /// Waits for the process to exit, without a timeout and without the latency of polling.
    pub(crate) fn reap(mut self) {
        self.child.wait().expect("wait for the child");
    }

    /// Kills the process and reaps it.
    pub fn kill(&mut self) {
        watch::wait_until_nodes_polled();
        self.child.kill().and_then(|()| self.child.wait()).expect("kill the child");
    }

    /// Returns the standard output so far.
    pub fn out(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.out).unwrap_or_default()).into_owned()
    }

    /// Returns the standard error so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _may_be_gone = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Runs a command that must succeed, and returns its stdout and stderr.
#[track_caller]
pub fn run_checked(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().expect("failed to spawn");
    let output = [stdout, stderr].concat();
    let output = String::from_utf8_lossy(&output).into_owned();
    assert!(status.success(), "{command:?} failed with {status}:\n{output}");
    output
}
