//! What differs if the leader's command is an attached `docker run`.

use ringrift_wire::NodeId;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use tracing::warn;

use super::WorkCommand;
use super::deadlines::{MAX_PLANNED_RESERVE, planned_command_time};
use crate::config::{Config, Hooks, MAX_GRACE};
use crate::process::container::command_line::AttachedRun;
use crate::process::container::{Container, WORK_TIMEOUT};

/// Warns of a restart policy, and stops the container that this node's previous process may have left.
/// If its whole unit was killed, no reaper was left to do that.
pub(crate) fn prepare(command: &WorkCommand, me: NodeId, data_dir: &Path) -> io::Result<()> {
    if let Some(conflict) =
        AttachedRun::parse(&command.argv).and_then(AttachedRun::restart_conflict)
    {
        warn!(warning = conflict.explanation, "configuration");
    }

    let mut argv = command.argv.iter().map(OsString::from).collect();
    let Some(container) = Container::label_work(&mut argv, me.as_str(), data_dir) else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    for warning in runtime.block_on(container.kill(WORK_TIMEOUT)) {
        warn!(warning, "stopping the container of this node's previous process");
    }
    Ok(())
}

/// Returns a warning if a planned stop would not wait for the container's `--stop-timeout`.
pub(crate) fn stop_timeout_warning(run: AttachedRun, config: &Config) -> Option<String> {
    // `on_lose` gets half of the grace period, and up to a second is reserved for the kill.
    let shares = if config.hooks.on_lose.is_some() { 2 } else { 1 };
    let longest = (MAX_GRACE - MAX_PLANNED_RESERVE) / shares;

    run.stop_timeout_warning(planned_command_time(config), longest, |requested| {
        let grace = requested * shares + MAX_PLANNED_RESERVE;
        let raised_hooks = Hooks { grace, ..config.hooks.clone() };
        let consequence = if raised_hooks.grace_error(&config.election).is_some() {
            ", and `election.lease` until `check` accepts the file. Each failover then takes longer"
        } else if config.election.lease.is_fixed() {
            ""
        } else {
            ". Each failover then takes about that much longer"
        };
        format!(
            "To allow that time, raise `hooks.grace` to {}s on every node{consequence}",
            grace.as_secs()
        )
    })
}
