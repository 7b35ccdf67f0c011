//! What a starting node does if its command is an attached `docker run`.

use core::future::ready;
use ringrift_wire::NodeId;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use tracing::warn;

use super::WorkCommand;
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
    if let Err(warning) = runtime.block_on(container.stop(ready(()), WORK_TIMEOUT)) {
        warn!(warning, "cannot stop the container of this node's previous process");
    }
    Ok(())
}
