//! A machine without systemd, with its own root, host name and network, and a copy of the binary.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

use super::super::{repo_path, run_checked};
use super::{PROGRAM, SETUP_TIMEOUT};
use support::net::Net;
use support::process::Process;
use support::{poll_until, wait_for};

/// A machine without systemd.
pub struct Machine<'a> {
    net: &'a Net,
    /// The machine's `/mnt`, which holds the binary.
    dir: TempDir,
    /// Keeps the machine's namespaces alive.
    process: Process,
    pid: String,
}

impl<'a> Machine<'a> {
    pub fn new(name: &str, net: &'a Net) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::copy(PROGRAM, dir.path().join("ringrift-p2p")).unwrap();
        let mut command = net.command("unshare");
        command
            .args(["-m", "-u"])
            .arg(repo_path("tests/slow/installed/overlay.sh"))
            .arg(dir.path());
        command.arg(format!(
            "hostname {name}; rm -rf /etc/ringrift /var/lib/ringrift-p2p /run/systemd
             rm -f /usr/local/bin/ringrift-p2p /opt/bin/ringrift-p2p
             echo $$ >/mnt/pid.new; mv /mnt/pid.new /mnt/pid; read end </mnt/end"
        ));
        run_checked(Command::new("mkfifo").arg(dir.path().join("end")));
        let process = Process::start(command, dir.path(), "machine");
        let pid = wait_for("the machine", || fs::read_to_string(dir.path().join("pid")).ok());
        Self { net, dir, process, pid: pid.trim().to_owned() }
    }

    /// Returns the path that the machine sees as `/mnt/NAME`.
    pub fn shared_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file, creating its directory.
    pub fn write(&self, path: &str, text: &str) {
        fs::write(self.shared_path("upload"), text).unwrap();
        self.run_ok(&format!("install -D -m 644 upload {path}"));
    }

    /// Installs a program that does nothing. A copy of `true` would fail with uutils, which selects
    /// the utility by the name of the file.
    pub fn install_no_op(&self, path: &str) {
        self.write(path, "#!/bin/sh\n");
        self.run_ok(&format!("chmod 755 {path}"));
    }

    /// Runs `setup` with these options, starts the node, and waits until it knows a leader.
    #[track_caller]
    pub fn set_up(&self, options: &str) -> Process {
        let node = self.start(&self.run_ok(&format!("./ringrift-p2p setup {options}")));
        let leader =
            poll_until(SETUP_TIMEOUT, || self.run("./ringrift-p2p leader").0.then_some(()));
        assert!(leader.is_some(), "{}{}", self.run("./ringrift-p2p status").1, node.log());
        node
    }

    /// Returns the option with which another machine joins.
    #[track_caller]
    pub fn join_option(&self) -> String {
        format!("--join {}", self.run_ok("./ringrift-p2p invite --quiet").trim())
    }

    /// Stops a node gracefully, and starts the installed binary.
    pub fn restart(&self, node: &mut Process) {
        stop(node);
        *node = self.start("ringrift-p2p run");
    }

    /// Prepares a shell command that runs in `/mnt`.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.net.command("nsenter");
        command.args(["-t", &self.pid, "-m", "-u", "-r", "sh", "-c"]);
        command.arg(format!("cd /mnt; exec {}", line.trim().trim_start_matches("sudo ")));
        command
    }

    /// Runs a shell command, and returns whether it succeeded and its output.
    pub fn run(&self, line: &str) -> (bool, String) {
        let result = self.command(line).output().expect("failed to run nsenter");
        let output = [result.stdout, result.stderr].concat();
        (result.status.success(), String::from_utf8_lossy(&output).into_owned())
    }

    /// Runs a shell command that must succeed, and returns its output.
    #[track_caller]
    pub fn run_ok(&self, line: &str) -> String {
        let (succeeded, output) = self.run(line);
        assert!(succeeded, "{line}: {output}");
        output
    }

    /// Asserts that a command fails with `expected` in its output and changes no files.
    #[track_caller]
    pub fn assert_refused(&self, line: &str, expected: &str) {
        // A running node stores its history at any time.
        let files =
            || self.run_ok("find /mnt/up/upper ! -type d ! -name 'history.*' -newer /mnt/pid");
        let before = files();
        let (succeeded, output) = self.run(line);
        assert!(
            !succeeded && output.contains(expected) && output.contains("othing has changed"),
            "{line}: {output}"
        );
        assert_eq!(files(), before, "{line}: {output}");
    }

    /// Starts the node with the command that `setup` printed.
    pub fn start(&self, output: &str) -> Process {
        let line = output.lines().find(|line| line.ends_with(" run")).expect(output);
        Process::start(self.command(line), self.dir.path(), "node")
    }

    /// Waits until the node reports this leader.
    #[track_caller]
    pub fn wait_leader(&self, leader: &str) {
        let reported_leader = || self.run("./ringrift-p2p leader").1;
        let agreed =
            poll_until(SETUP_TIMEOUT, || (reported_leader().trim() == leader.trim()).then_some(()));
        assert!(agreed.is_some(), "the leader is not {leader}: {}", reported_leader());
    }

    /// Repeats a command until its output contains `expected`.
    #[track_caller]
    pub fn wait_output(&self, line: &str, expected: &str) {
        let matched =
            poll_until(SETUP_TIMEOUT, || self.run(line).1.contains(expected).then_some(()));
        assert!(matched.is_some(), "{line} never printed `{expected}`: {}", self.run(line).1);
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        // Let the machine's script exit, which discards its root.
        let _ = fs::write(self.dir.path().join("end"), "\n");
        let _ended = self.process.wait_timeout(Duration::from_secs(5));
    }
}

/// Stops a node gracefully and waits for it to exit.
pub fn stop(node: &mut Process) {
    node.signal(Signal::TERM);
    node.wait();
}
