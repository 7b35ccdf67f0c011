//! Private mount namespaces, whose file systems are visible only to a test's nodes and vanish with
//! the test.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use support::cluster::Cluster;

/// A mount namespace, held by a process that sleeps in it.
pub struct Mounts {
    holder: Child,
}

impl Mounts {
    /// Creates a namespace and runs `script` in it.
    pub fn with_script(script: &str) -> Self {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "-m", "--propagation", "private"]);
        command.args(["sh", "-ec", &format!("{script}\necho done\nexec sleep 3600")]);
        let holder = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut holder = holder.expect("failed to run unshare");
        let mut line = String::new();
        let stdout = holder.stdout.take().expect("missing pipe");
        BufReader::new(stdout).read_line(&mut line).expect("read failed");
        let mounts = Self { holder };
        assert_eq!(line, "done\n", "the script failed: {script}");
        mounts
    }

    /// Wraps `command` to run in the namespace. The wrapped command loses its working directory, so
    /// a node needs an explicit `--config`.
    pub fn wrap(&self, command: &Command) -> Command {
        let mut wrapped = Command::new("nsenter");
        wrapped.args(["-t", &self.holder.id().to_string(), "-m", "--"]);
        wrapped.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        wrapped
    }

    /// Returns the command that runs `node` in the namespace.
    pub fn node_command(&self, cluster: &Cluster, node: usize) -> Command {
        let mut command = self.wrap(&cluster.command(node));
        command.arg("--config").arg(cluster.config.path());
        command
    }

    /// Runs a script in the namespace.
    #[track_caller]
    pub fn run(&self, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-ec", script]);
        let status = self.wrap(&command).status().expect("failed to run nsenter");
        assert!(status.success(), "{script}");
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        let _ = self.holder.kill().and_then(|()| self.holder.wait());
    }
}
