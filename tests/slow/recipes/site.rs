//! Machines that boot systemd, can be rebooted, and share a LAN.

use std::fs;
use tempfile::TempDir;

use support::bridge::{Bridge, SUBNET_PREFIX, bridged_hosts};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::systemd::machine::Machine;
use support::systemd::workstation::CREATE_ADMIN;
use support::wait_for;

pub(super) const CONFIG: &str = "/etc/ringrift/distributed_hosts.yaml";
pub(super) const SETUP: &str = "/tmp/dist/ringrift-p2p setup";

/// Starts sshd, and has each login record the agent that it has been given.
const START_SSHD: &str = r#"
usermod -p '*' admin
echo 'echo "$SSH_AUTH_SOCK" >>~/agents' >~admin/.ssh/rc
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/test_key
mkdir -p /run/sshd
systemd-run --unit test-sshd /usr/sbin/sshd -D -f /dev/null -h /etc/ssh/test_key -o 'Subsystem sftp internal-sftp'
"#;

/// The machines `a` to `e`, followed by `w1` and so on. In a cluster, `a` to `c` are the voters, and
/// the others are standbys.
pub(super) struct Site {
    pub(super) machines: Vec<Machine>,
    pub(super) nets: Vec<Net>,
    pub(super) bridge: Bridge,
    pub(super) binary: TempDir,
}

impl Site {
    pub(super) fn boot(count: u8) -> Self {
        needs_root();
        needs(&["curl", "jq", "nsenter", "pkill", "python3", "sudo", "systemd-analyze", "unshare"]);
        let binary = tempfile::tempdir().unwrap();
        fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), binary.path().join("ringrift-p2p")).unwrap();

        let (bridge, nets) = bridged_hosts(count);
        let mut machines = Vec::new();
        for (index, net) in nets.iter().enumerate() {
            let name = match ["a", "b", "c", "d", "e"].get(index) {
                Some(name) => name,
                None => &*format!("w{}", index - 4).leak(),
            };
            let machine = Machine::boot_with_disk(name, net, binary.path());
            machine.run(CREATE_ADMIN);
            machines.push(machine);
        }
        Self { machines, nets, bridge, binary }
    }

    /// Creates the cluster in the order of `docs/fleet.md`. `arguments` are passed to `setup`, and
    /// `settings` are added to the configuration.
    pub(super) fn create_cluster(&self, arguments: &str, settings: &str) {
        let a = &self.machines[0];
        a.run(&format!("{SETUP} --new-cluster {arguments}"));
        a.run(&format!("echo '{settings}' >>{CONFIG}"));
        a.run("ringrift-p2p check; systemctl restart ringrift-p2p");
        a.wait_until("ringrift-p2p leader");

        let token = a.run("ringrift-p2p invite --quiet");
        for machine in &self.machines[1..] {
            machine.run(&format!("{SETUP} --join {token} {arguments}"));
        }
    }

    /// Lets the user `admin` on `a` log in to `servers` by name.
    pub(super) fn enable_ssh(&self, servers: &[Machine]) {
        needs(&["ssh", "sshd"]);
        let a = &self.machines[0];
        let mut config = "StrictHostKeyChecking accept-new\nForwardAgent yes\n".to_owned();
        for (machine, host) in self.machines.iter().zip(1..) {
            if servers.iter().any(|server| server.name == machine.name) {
                config += &format!("Host {}\n  HostName {SUBNET_PREFIX}{host}\n", machine.name);
            }
        }
        let public_key = a.paste(&format!(
            "mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; echo '{config}' >.ssh/config
             cat .ssh/id_ed25519.pub"
        ));

        for server in servers {
            server.run(&format!(
                "mkdir -p ~admin/.ssh; echo '{public_key}' >~admin/.ssh/authorized_keys"
            ));
            server.run(START_SSHD);
            a.wait_until(&format!("runuser -u admin -- ssh -n {} sudo -n true", server.name));
        }
    }

    pub(super) fn run_everywhere(&self, script: &str) {
        for machine in &self.machines {
            machine.run(script);
        }
    }

    pub(super) fn paste_everywhere(&self, commands: &str) {
        for machine in &self.machines {
            machine.paste(commands);
        }
    }

    /// Returns the index of the leader, once there is one.
    #[track_caller]
    pub(super) fn wait_leader(&self) -> usize {
        wait_for("a leader", || self.machines.iter().position(is_leader))
    }
}

fn is_leader(machine: &Machine) -> bool {
    machine.try_run("curl -sf localhost:8770/leader").0
}
