//! The systemd service: controlling it, querying it, and reading the node's error from the journal.

use ringrift_client::api::{MemberState, OperatorResponse, StatusResponse};
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use super::layout::Layout;
use super::signals;
use super::steps::{Step, command};
use crate::config;
use crate::exit::ERROR_PREFIX;
use crate::node_client::admin;
use crate::node_client::target::Target;
use crate::system::unit_file;

const SERVICE: &str = "ringrift-p2p";

/// The number of journal lines to show if the node printed no error.
const JOURNAL_LINES: usize = 5;

/// Runs `systemctl VERB` on the service.
pub(super) fn control(verb: &str) -> io::Result<()> {
    command(&["systemctl", verb, SERVICE], "")
}

pub(super) fn reload_units() -> io::Result<()> {
    command(&["systemctl", "daemon-reload"], "")
}

pub(super) fn is_active() -> bool {
    control("is-active").is_ok()
}

pub(super) fn is_active_or_starting() -> bool {
    is_active() || property("ActiveState") == "activating"
}

/// Stops the service, unless there is none or it is inactive.
pub(super) fn stop(layout: &Layout) -> io::Result<()> {
    if layout.is_service() && property("ActiveState") != "inactive" {
        control("stop")?;
    }
    Ok(())
}

/// Returns a property of the service, or an empty string without systemd.
pub fn property(name: &str) -> String {
    unit_property(SERVICE, name)
}

/// Returns a property of any unit, or an empty string without systemd.
pub fn unit_property(unit: &str, name: &str) -> String {
    // Use `-p` with `--value`, because the shorter `-P` needs systemd 246.
    let value = output(&["systemctl", "show", "-p", name, "--value", unit]).trim().to_owned();
    if !value.split(' ').any(|item| is_unprintable(name, item)) {
        return value;
    }
    complete_list(name, &value, &output(&["systemctl", "cat", unit]))
}

/// Before systemd 242, `systemctl` cannot format a list such as `BindPaths=`, even an empty one. Before
/// 246, it cannot format an item that contains a space.
fn is_unprintable(name: &str, item: &str) -> bool {
    item == "[unprintable]" || item.strip_prefix(name) == Some("=[unprintable]")
}

/// Completes the list that `systemctl` has `shown` from the text of the unit's `files`.
fn complete_list(name: &str, shown: &str, files: &str) -> String {
    let files = files.replace("\\\n", " ");
    let mut items = Vec::new();
    for (_, value) in unit_file::settings(&files).filter(|(key, _)| *key == name) {
        if value.is_empty() {
            items.clear();
        } else {
            items.push(value);
        }
    }

    // These take precedence, because systemd has expanded their specifiers.
    items.extend(shown.split(' ').filter(|item| !is_unprintable(name, item)));
    items.join(" ")
}

/// Returns the assignments that systemd adds to the environment of every service, one per line.
pub fn manager_environment() -> String {
    output(&["systemctl", "show-environment"])
}

/// Returns the release of the running systemd, such as 252.
pub fn manager_version() -> Option<u32> {
    let version = output(&["systemctl", "show", "-p", "Version", "--value"]);
    version.split(|c: char| !c.is_ascii_digit()).find(|number| !number.is_empty())?.parse().ok()
}

fn output(words: &[&str]) -> String {
    match signals::command(words[0]).args(&words[1..]).stdin(Stdio::null()).output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(_) => String::new(),
    }
}

/// Returns whether any virtual IP helper is running, or is about to restart.
pub(super) fn runs_address_helper() -> bool {
    !output(&["systemctl", "list-units", "--no-legend", "ringrift-address@*"]).trim().is_empty()
}

/// Returns whether the service still runs a binary that an interrupted upgrade has replaced.
fn runs_replaced_binary() -> bool {
    let binary = fs::read_link(format!("/proc/{}/exe", property("MainPID")));
    binary.is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}

/// Surrounds `changes` with the steps that start the service, or restart it if anything changes. For
/// `while_stopped`, the service is stopped first.
pub(super) fn with_start(
    layout: &Layout,
    changes: Vec<Step>,
    while_stopped: Vec<Step>,
) -> Vec<Step> {
    if !layout.is_service() {
        return changes;
    }

    let must_restart = !changes.is_empty() || !while_stopped.is_empty() || runs_replaced_binary();
    let is_running = is_active();
    if !must_restart && is_running && control("is-enabled").is_ok() {
        return Vec::new();
    }

    // The transfer goes first. If it failed after the changes, a repeated run would find nothing to
    // do, and would skip the restart.
    let mut steps = Vec::new();
    if must_restart
        && is_running
        && let Some(node) = layout.running_node()
        && node.is_leader
        && has_successor(&node)
    {
        // The working directory may have the file of another cluster.
        let config = config::load(&layout.config).is_ok().then(|| layout.config.clone());
        steps.push(Step::new("transfer leadership", move || {
            let target = Target { config: config.as_deref(), ..Target::default() };
            admin::post::<OperatorResponse>(target, "/election/step_down", &())
                .map(drop)
                .map_err(|error| io::Error::other(error.message))
        }));
    }

    steps.extend(changes);
    if !while_stopped.is_empty() && property("ActiveState") != "inactive" {
        steps.push(Step::new("stop the service", || control("stop")));
    }
    steps.extend(while_stopped);

    steps.push(Step::new("start the service", move || start(must_restart)));
    steps
}

fn start(must_restart: bool) -> io::Result<()> {
    reload_units()?;
    control("enable")?;
    if must_restart && runs_address_helper() {
        // The virtual IP helpers may run the same binary.
        command(&["systemctl", "try-restart", "ringrift-address@*"], "")?;
    }

    let started = SystemTime::now();
    let verb = if must_restart { "restart" } else { "start" };
    control(verb).map_err(|error| match failure_since(SERVICE, started) {
        Some(reason) => io::Error::other(reason),
        None => error,
    })
}

fn has_successor(node: &StatusResponse) -> bool {
    node.voters.values().any(|voter| {
        !voter.is_self && voter.state() == Some(MemberState::Alive) && voter.ineligible.is_none()
    })
}

/// Returns the error with which the node has exited since `start`, if it has.
pub(super) fn error_since(start: SystemTime) -> Option<String> {
    last_error(&journal_since(SERVICE, start))
}

/// Returns why `unit` has failed since `start`: its last error, or else the end of its journal.
pub fn failure_since(unit: &str, start: SystemTime) -> Option<String> {
    let journal = journal_since(unit, start);
    let lines: Vec<&str> = journal.lines().collect();
    let tail = lines[lines.len().saturating_sub(JOURNAL_LINES)..].join("\n");
    let reason = last_error(&journal).unwrap_or(tail);
    if reason.is_empty() { None } else { Some(reason) }
}

fn journal_since(unit: &str, start: SystemTime) -> String {
    let start = start.duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = format!("--since=@{}.{:06}", start.as_secs(), start.subsec_micros());
    output(&["journalctl", "--sync"]);
    output(&["journalctl", "--unit", unit, &since, "--output=cat", "--quiet", "--no-pager"])
}

/// Returns the node's last `error:` line, with its indented continuation lines.
fn last_error(journal: &str) -> Option<String> {
    let lines: Vec<&str> = journal.lines().collect();
    let start = lines.iter().rposition(|line| line.starts_with(ERROR_PREFIX))?;
    let continuation_lines =
        lines[start + 1..].iter().take_while(|line| line.starts_with(' ')).count();
    lines[start..=start + continuation_lines]
        .join("\n")
        .strip_prefix(ERROR_PREFIX)
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unprintable_item_does_not_hide_the_others() {
        let files =
            "Environment=OLD=1\nEnvironment=\nEnvironment=PATH=%h\nEnvironment=\"A=b\\\nc\"\n";
        let list = complete_list("Environment", "PATH=/root [unprintable]", files);
        assert_eq!(list, r#"PATH=%h "A=b c" PATH=/root"#);
        assert_eq!(complete_list("BindPaths", "BindPaths=[unprintable]", files), "");
    }

    #[test]
    fn finds_last_error_in_journal() {
        let journal = "error: old\nStarting ringrift-p2p.service...\nerror: two mistakes\n  one\n  two\n\
                       ringrift-p2p.service: Failed with result 'exit-code'.\n";
        assert_eq!(last_error(journal).unwrap(), "two mistakes\n  one\n  two");
        assert_eq!(last_error("Started ringrift-p2p.service.\n"), None);
    }
}
