//! `docs/changes.md`, on machines with a real sshd, sudo and systemd.

mod by_hand;
mod procedures;
mod records;
mod times;

use super::site::{CONFIG, SETUP, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{self, running_version, start_count};
use support::systemd::machine::Machine;
use support::wait_for;

const PAGE: &str = "docs/changes.md";

const HEALTH_CHECK: &str =
    r#"health: {http: "http://localhost:8000/health", interval: 1s, start_period: 6s}"#;

/// Lets the user `admin` on `a` log in to the other machines. `a` itself runs no sshd.
fn enable_ssh(site: &Site) {
    site.enable_ssh(&site.machines[1..]);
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
