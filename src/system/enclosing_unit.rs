//! Asks systemd about the service in which this process runs.

use core::time::Duration;
use std::process::Command;
use std::{env, fs};

use super::query::output_within;
use crate::config::scalar::parse_duration;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The service in which this process runs.
#[derive(Debug)]
pub(super) struct Service {
    /// The option of `systemctl` that selects its manager.
    manager: &'static str,
    name: String,
}

impl Service {
    pub(super) fn enclosing() -> Option<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let (manager, name) = groups.lines().find_map(find_service)?;
        Some(Self { manager, name: name.to_owned() })
    }

    /// Returns the properties with these comma-separated names, or `None` if systemd does not answer.
    pub(super) fn show(&self, names: &str, timeout: Duration) -> Option<Properties> {
        self.show_unit(&self.name, names, timeout)
    }

    /// Like [`Self::show`], for another unit of the same manager. Timestamps are in UTC.
    pub(super) fn show_unit(
        &self,
        unit: &str,
        names: &str,
        timeout: Duration,
    ) -> Option<Properties> {
        let mut show = Command::new("systemctl");
        show.args([self.manager, "show", "--property", names, "--", unit]).env("TZ", "UTC");
        output_within(&mut show, timeout).filter(|output| !output.is_empty()).map(Properties)
    }
}

/// The output of `systemctl show`.
#[derive(Debug)]
pub(super) struct Properties(String);

impl From<String> for Properties {
    fn from(output: String) -> Self {
        Self(output)
    }
}

impl Properties {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Returns whether the processes that `main` leaves in its service or container get SIGKILL when that
/// ends, without a SIGTERM first. This blocks for up to a second.
///
/// A service may outlive `main`, but nothing tells a scheduler from a wrapper that is about to exit.
pub(crate) fn kills_leftovers_of(main: u32) -> bool {
    // The kernel kills the rest of a PID namespace with its first process.
    if main == 1 {
        return true;
    }

    let Some(service) = Service::enclosing() else { return false };
    match service.show("RemainAfterExit,KillMode,KillSignal", TIMEOUT) {
        Some(properties) => kills_without_sigterm(&properties),
        // Most services end with their main process, so a SIGTERM can only help.
        None => env::var("SYSTEMD_EXEC_PID") == Ok(main.to_string()),
    }
}

/// Returns the `TimeoutStopSec=` of this process's service, if that is being stopped and has such a
/// limit. This blocks for up to a second.
pub(crate) fn running_stop_timeout() -> Option<Duration> {
    stop_timeout(&Service::enclosing()?.show("ActiveState,TimeoutStopUSec", TIMEOUT)?)
}

/// Returns the `TimeoutStopSec=` of the service whose main process this is, if it has such a limit. This
/// blocks for up to a second.
pub(crate) fn own_stop_timeout() -> Option<Duration> {
    let properties = Service::enclosing()?.show("MainPID,TimeoutStopUSec", TIMEOUT)?;
    if properties.get("MainPID")?.parse() != Ok(std::process::id()) {
        return None;
    }
    parse_duration(properties.get("TimeoutStopUSec")?).ok()
}

fn stop_timeout(properties: &Properties) -> Option<Duration> {
    if properties.get("ActiveState")? != "deactivating" {
        return None;
    }
    parse_duration(properties.get("TimeoutStopUSec")?).ok()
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

fn kills_without_sigterm(properties: &Properties) -> bool {
    let has = |name: &str, value: &str| properties.get(name) == Some(value);

    let sends_only_sigkill =
        has("KillMode", "mixed") || (has("KillMode", "control-group") && has("KillSignal", "9"));
    has("RemainAfterExit", "no") && sends_only_sigkill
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
    fn stop_timeout_counts_only_during_a_stop() {
        for (state, limit, expected) in [
            ("deactivating", "1min 30s", Some(90)),
            ("deactivating", "infinity", None),
            ("active", "20s", None),
        ] {
            let properties = Properties(format!("ActiveState={state}\nTimeoutStopUSec={limit}"));
            assert_eq!(stop_timeout(&properties), expected.map(Duration::from_secs), "{limit}");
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
            let lines = Properties(properties.replace(' ', "\n"));
            assert_eq!(kills_without_sigterm(&lines), expected, "{properties}");
        }
    }
}
