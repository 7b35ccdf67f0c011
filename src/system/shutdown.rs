//! Detects that this machine is shutting down.

use core::time::Duration;
use std::fs;
use std::process::Command;

use super::query::output_within;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a shutdown or a reboot has begun. This blocks for up to a second.
pub(crate) fn has_begun() -> bool {
    let state = output_within(Command::new("systemctl").arg("is-system-running"), TIMEOUT);
    match state.as_deref().map(str::trim) {
        Some("stopping") => true,
        Some("initializing" | "starting" | "running" | "degraded" | "maintenance") => false,
        // Users other than root reach systemd through D-Bus, which may have stopped already. The file
        // is only a fallback, because it appears five minutes before a scheduled shutdown.
        _ => fs::read_to_string("/run/nologin").is_ok_and(|text| text.contains("going down")),
    }
}
