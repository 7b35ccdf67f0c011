//! `docs/changes.md`, on machines with a real sshd, sudo and systemd.

mod by_hand;
mod procedures;
mod records;
mod times;

use super::site::{CONFIG, SETUP, Site};
use support::bridge::SUBNET_PREFIX;
use support::documents::Markdown;
use support::harness::needs;
use support::systemd::coordinator::{self, running_version, start_count};
use support::systemd::machine::Machine;
use support::wait_for;

const PAGE: &str = "docs/changes.md";

const HEALTH_CHECK: &str =
    r#"health: {http: "http://localhost:8000/health", interval: 1s, start_period: 6s}"#;

/// Starts sshd, and has each login record the agent that it has been given.
const START_SSHD: &str = r#"
usermod -p '*' admin
echo 'echo "$SSH_AUTH_SOCK" >>~/agents' >~admin/.ssh/rc
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/test_key
mkdir -p /run/sshd
systemd-run --unit test-sshd /usr/sbin/sshd -D -f /dev/null -h /etc/ssh/test_key
"#;

/// Lets the user `admin` on `a` log in to the other machines by name. `a` itself runs no sshd.
fn enable_ssh(site: &Site) {
    needs(&["ssh", "sshd"]);
    let [a, others @ ..] = &site.machines[..] else { unreachable!() };
    let mut config = "StrictHostKeyChecking accept-new\nForwardAgent yes\n".to_owned();
    for (machine, host) in others.iter().zip(2..) {
        config += &format!("Host {}\n  HostName {SUBNET_PREFIX}{host}\n", machine.name);
    }
    let public_key = a.paste(&format!(
        "mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; echo '{config}' >.ssh/config
         cat .ssh/id_ed25519.pub"
    ));

    for machine in others {
        machine
            .run(&format!("mkdir ~admin/.ssh; echo '{public_key}' >~admin/.ssh/authorized_keys"));
        machine.run(START_SSHD);
        a.wait_until(&format!("runuser -u admin -- ssh -n {} sudo -n true", machine.name));
    }
}

/// Creates a cluster whose leader runs the coordinator.
fn start_coordinator(site: &Site, settings: &str) {
    for machine in &site.machines {
        coordinator::install(machine);
    }
    site.create_cluster(coordinator::SETUP_ARGUMENTS, settings);
    enable_ssh(site);
    wait_until_serving(site);
}

fn wait_until_serving(site: &Site) {
    wait_for("the coordinator to serve", || site.machines.iter().find_map(running_version));
    site.machines[0].wait_until(
        r#"sleep 0.2; curl -s localhost:8770/status |
           jq -en 'input | .summary.work.state == "serving" and .verdicts.no_failover == null'"#,
    );
}

fn total_starts(site: &Site) -> u32 {
    site.machines.iter().map(start_count).sum()
}

/// Returns the manual's commands for a change, with further arguments.
fn documented(command: &str, arguments: &str) -> String {
    format!("{} {arguments}", Markdown::read(PAGE).block_with("sh", command).trim_end())
}

/// Copies the installed configuration to the operator's directory, and edits the copy with `sed`.
fn edit_copy(machine: &Machine, script: &str) {
    machine.paste(&format!("sed -e '{script}' {CONFIG} >distributed_hosts.yaml"));
}

/// Pastes commands on `a`, and returns the last one's exit status and all output.
fn attempt(site: &Site, commands: &str) -> (u8, String) {
    let (_, output) = site.machines[0].try_paste(&format!("{commands}\necho \"status $?\""));
    let (output, status) = output.rsplit_once("status ").unwrap();
    (status.trim().parse().unwrap(), output.to_owned())
}

fn status_field(machine: &Machine, filter: &str) -> String {
    machine.run(&format!("curl -s localhost:8770/status | jq -cn 'input | {filter}'"))
}
