//! Finds out what systemd does to the processes that a service leaves behind.

use core::time::Duration;
use std::process::Command;
use std::{env, fs};

use super::query::output_within;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the processes that `main` leaves in its service or container get SIGKILL when that
/// ends, without a SIGTERM first. This blocks for up to a second.
///
/// A service may outlive `main`, but nothing tells a scheduler from a wrapper that is about to exit.
pub(crate) fn kills_leftovers_of(main: u32) -> bool {
    // The kernel kills the rest of a PID namespace with its first process.
    if main == 1 {
        return true;
    }

    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some((manager, unit)) = groups.lines().find_map(find_service) else { return false };

    let mut show = Command::new("systemctl");
    show.args([manager, "show", "--property=RemainAfterExit,KillMode,KillSignal"]);
    match output_within(show.args(["--", unit]), TIMEOUT) {
        Some(properties) if !properties.is_empty() => kills_without_sigterm(&properties),
        // Most services end with their main process, so a SIGTERM can only help.
        _ => env::var("SYSTEMD_EXEC_PID") == Ok(main.to_string()),
    }
}

/// Returns the option of `systemctl` that selects the manager, and the service, from a line of
/// `/proc/self/cgroup`. With cgroups version 1, only some of the lines name a unit.
fn find_service(group: &str) -> Option<(&'static str, &str)> {
    let unit =
        group.rsplit('/').find(|name| name.ends_with(".service") || name.ends_with(".scope"))?;
    // A controller that is not delegated shows only the unit of the user's manager.
    if unit.starts_with("user@") {
        return None;
    }

    let manager = if group.contains("/user@") { "--user" } else { "--system" };
    unit.ends_with(".service").then_some((manager, unit))
}

fn kills_without_sigterm(properties: &str) -> bool {
    let has = |property: &str| properties.lines().any(|line| line == property);

    let sends_only_sigkill =
        has("KillMode=mixed") || (has("KillMode=control-group") && has("KillSignal=9"));
    has("RemainAfterExit=no") && sends_only_sigkill
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_the_innermost_unit() {
        let user = "0::/user.slice/user-1000.slice/user@1000.service/app.slice";
        for (group, expected) in [
            ("0::/system.slice/cron.service", Some(("--system", "cron.service"))),
            ("0::/system.slice/job.service/payload", Some(("--system", "job.service"))),
            ("2:cpu:/user.slice/user-1000.slice/user@1000.service", None),
            (&format!("{user}/job.service"), Some(("--user", "job.service"))),
            (&format!("{user}/terminal.scope"), None),
            ("0::/", None),
        ] {
            assert_eq!(find_service(group), expected, "{group}");
        }
    }

    #[test]
    fn only_some_kill_modes_omit_sigterm() {
        for (properties, expected) in [
            ("RemainAfterExit=no KillMode=mixed KillSignal=15", true),
            ("RemainAfterExit=no KillMode=control-group KillSignal=9", true),
            ("RemainAfterExit=no KillMode=control-group KillSignal=15", false),
            ("RemainAfterExit=no KillMode=process KillSignal=9", false),
            ("RemainAfterExit=yes KillMode=mixed KillSignal=15", false),
        ] {
            let lines = properties.replace(' ', "\n");
            assert_eq!(kills_without_sigterm(&lines), expected, "{properties}");
        }
    }
}
