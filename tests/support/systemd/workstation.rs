//! The operator's machine, which runs the manual's procedures. Only SSH is replaced, by `ssh.sh`.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use tempfile::TempDir;

use super::SCRIPT_TIMEOUT;
use super::machine::Machine;
use crate::documents::{Markdown, file};
use crate::harness::needs;
use crate::target::Target;

/// Creates the account that `ssh.sh` logs in to, which may use `sudo`.
pub const CREATE_ADMIN: &str = "
useradd --create-home --gid users admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >>/etc/sudoers
echo 127.0.0.1 localhost $(hostname) >/etc/hosts
";

/// Runs each procedure as it is printed, except for the choice of hosts.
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
        symlink(Target::current().binary, home.path().join("ringrift-p2p")).unwrap();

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

    /// Rolls out a configuration, as the manual says.
    #[track_caller]
    pub fn change_setting(&self, config: &str) -> String {
        self.try_change_setting(config, "").unwrap()
    }

    /// Like [`Self::change_setting`], with further options.
    pub fn try_change_setting(&self, config: &str, options: &str) -> Result<String, String> {
        fs::write(self.home.path().join("distributed_hosts.yaml"), config).unwrap();
        self.roll_out("rollout config", options)
    }

    /// Rotates the key of all its machines, as the manual says, and returns the new key file.
    #[track_caller]
    pub fn rotate_key(&self, options: &str) -> String {
        self.roll_out("rollout key", &format!("{} {options}", self.hosts.join(" "))).unwrap();
        fs::read_to_string(self.home.path().join("new.key")).unwrap()
    }

    fn roll_out(&self, command: &str, arguments: &str) -> Result<String, String> {
        let script = Markdown::read("docs/changes.md").block_with("sh", command);
        self.run(&format!("{} {arguments} --via {}", script.trim_end(), self.hosts[0]))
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
