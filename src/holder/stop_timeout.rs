//! Warns at the start if a container would get less time to stop than its `--stop-timeout`.

use core::time::Duration;
use ringrift_client::session::Config;
use ringrift_proto::locks::MAX_TTL;
use std::ffi::OsString;

use super::outcome::{note, note_without_mail};
use super::watchdog::STOP_GRACE;
use crate::process::container::command_line::AttachedRun;
use crate::process::container::{UNIT_RESERVE, time_in_unit};
use crate::system::enclosing_unit::own_stop_timeout;
use crate::system::schedule::may_descend_from_cron;

/// A grace period must be shorter than the longest TTL, and leave time for renewals.
const LONGEST_GRACE: Duration = MAX_TTL.saturating_sub(Duration::from_mins(5));

pub(super) fn warn(config: &Config, command: &[OsString]) {
    let Some(run) = AttachedRun::parse(command) else { return };
    if run.stop_timeout.is_none() {
        return;
    }

    // A job is never moved, and SIGTERM sets no deadline for its first process.
    let condition = match config.job {
        Some(_) => "For a job, that happens only if `docker` exits before its container. ",
        None => "",
    };

    let grace = config.grace.unwrap_or(STOP_GRACE);
    let mut warnings = Vec::new();
    warnings.extend(run.stop_timeout_warning(grace, LONGEST_GRACE, |requested| {
        format!(
            "{condition}To allow that time, use `--grace {}s`, and add the increase to any `--ttl`. Each \
             failover then takes about that much longer",
            requested.as_secs()
        )
    }));
    if let Some(limit) = own_stop_timeout() {
        warnings.extend(run.stop_timeout_warning(time_in_unit(limit), LONGEST_GRACE, |requested| {
            format!(
                "To allow that time, set `TimeoutStopSec={}` in this unit. A shutdown may then take that long",
                (requested + UNIT_RESERVE).as_secs()
            )
        }));
    }

    let report = if may_descend_from_cron() { note_without_mail } else { note };
    for warning in warnings {
        report(&format!("warning: {warning}"));
    }
}
