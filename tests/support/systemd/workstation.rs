//! The operator's machine, which runs the manual's procedures. Only SSH is replaced, by `ssh.sh`.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use tempfile::TempDir;

use super::SCRIPT_TIMEOUT;
use super::machine::Machine;
use crate::documents::{Markdown, file};
use crate::harness::needs;

/// Creates the account that `ssh.sh` logs in to, which may use `sudo`.
pub const CREATE_ADMIN: &str = "
useradd --create-home --gid users admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >>/etc/sudoers
echo 127.0.0.1 localhost $(hostname) >/etc/hosts
";

/// Runs each procedure as it is printed, except for the list of hosts.
pub struct Workstation {
    home: TempDir,
    hosts: Vec<&'static str>,
}

impl Workstation {
    /// Creates a workstation that reaches only `machines`, which must have run [`CREATE_ADMIN`].
    pub fn new<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Self {
        needs(&["jq", "nsenter", "setpriv", "sudo", "unshare"]);
        let home = tempfile::tempdir().unwrap();
        symlink(file("tests/support/systemd/ssh.sh"), home.path().join("ssh")).unwrap();

        let mut workstation = Self { home, hosts: Vec::new() };
        for machine in machines {
            workstation.hosts.push(machine.name);
            workstation.connect(machine);
        }
        workstation
    }

    /// Makes a machine reachable. Call it again after that machine has rebooted.
    pub fn connect(&self, machine: &Machine) {
        fs::write(self.home.path().join(machine.name), machine.init_pid().to_string()).unwrap();
    }

    /// Applies a configuration with a rolling restart.
    #[track_caller]
    pub fn change_setting(&self, config: &str) {
        self.change_setting_on(config, &self.hosts.join(" "), "").unwrap();
    }

    /// Like [`Self::change_setting`], for these space-separated hosts.
    pub fn change_setting_on(
        &self,
        config: &str,
        voters: &str,
        workers: &str,
    ) -> Result<String, String> {
        fs::write(self.home.path().join("distributed_hosts.yaml"), config).unwrap();
        let script = Markdown::read("docs/operations.md").section("Change a setting").block("sh");
        let workers = format!("workers=\"{workers}\"");
        self.run(&script.replace("a b c", voters).replace("workers=\"\"", &workers))
    }

    /// Runs a script, and returns its output.
    pub fn run(&self, script: &str) -> Result<String, String> {
        let output = Command::new("unshare")
            .args(["--net", "timeout", &SCRIPT_TIMEOUT.as_secs().to_string()])
            .args(["bash", "-ec", &format!("exec 2>&1; PATH=$PWD:$PATH\n{script}")])
            .current_dir(self.home.path())
            .env("MACHINES", self.home.path())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}
