//! Installs a Python program as the coordinator of `docs/fleet.md`.

use super::machine::Machine;
use crate::documents::{Markdown, text};

/// The arguments of `setup` that run it.
pub const SETUP_ARGUMENTS: &str = "--user coordinator -- /home/coordinator/start";

/// Creates the account and the start script as the guide does, and deploys version 1.
pub fn install(machine: &Machine) {
    machine.run(&Markdown::read("docs/fleet.md").block_with("sh", "useradd"));

    machine.run(
        "cd /home/coordinator
         chmod 750 .
         printf 'DATABASE=/home/coordinator/queue.db\\nSAVE_SECONDS=2\\n' >.env",
    );
    deploy(machine, "1");
}

/// Installs a version with a virtualenv of its own, and makes it the current one. The version
/// `broken` fails at once, and `unhealthy` runs but fails its health check.
pub fn deploy(machine: &Machine, version: &str) {
    let source = text("tests/support/systemd/coordinator.py");
    machine.run(&format!(
        "cd /home/coordinator
         /usr/bin/python3 -m venv --without-pip {version}/venv
         echo {version} >{version}/VERSION
         cat >{version}/coordinator.py <<'END'\n{source}END
         chown -R coordinator: {version}
         ln -sfn {version} current"
    ));
}

/// Returns the version that responds on `machine`, if any.
pub fn running_version(machine: &Machine) -> Option<String> {
    let (responds, version) = machine.try_run("curl -sf -m 2 localhost:8000/health");
    responds.then_some(version)
}

/// Returns how often the coordinator has started on `machine`.
pub fn start_count(machine: &Machine) -> u32 {
    event_count(machine, "started")
}

/// Returns how often the coordinator has saved its state on `machine`.
pub fn save_count(machine: &Machine) -> u32 {
    event_count(machine, "saved")
}

fn event_count(machine: &Machine, event: &str) -> u32 {
    let query = format!(
        r#"[ -s /home/coordinator/queue.db ] || exec echo 0
/usr/bin/python3 -c "
import sqlite3
rows = sqlite3.connect('/home/coordinator/queue.db').execute('SELECT event FROM events')
print(list(rows).count(('{event}',)))""#
    );
    machine.run(&query).parse().expect("a count")
}

/// Returns the guide's command for a deployment.
pub fn deploy_command() -> String {
    Markdown::read("docs/fleet.md").section("Deploy a new version").block("sh")
}

/// Returns the guide's command for a rollback.
pub fn rollback_command() -> String {
    Markdown::read("docs/fleet.md").section("Roll back a deployment").block("sh")
}

/// Returns the guide's commands that begin and end maintenance.
pub fn maintenance_commands() -> [String; 2] {
    let section = Markdown::read("docs/fleet.md").section("Stop the coordinator for maintenance");
    section.blocks("sh").try_into().expect("the number of code blocks has changed")
}
