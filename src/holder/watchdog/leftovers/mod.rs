//! The processes that a command leaves behind when its first process exits.
//!
//! A leftover is either unfinished work, such as the upload in `tee >(upload)`, or a daemon, such as
//! `ssh-agent`, which would never end. A daemon leads its own session. Background work stays in the
//! command's session or, under `su -c`, in one whose leader has exited.

use core::time::Duration;
use ringrift_proto::time::format_duration;
use rustix::process::Pid;

use super::tree;
use crate::process::descendants;

/// Returns the leftovers that are not daemons, with their descendants.
pub(super) fn unfinished_work() -> Vec<Pid> {
    // Every leftover descends from a child of the watchdog, which adopts orphans. That includes the
    // orphans of a daemon, which are still in its session.
    let children = descendants::children();
    let mut work = children.clone();
    work.retain(|&pid| !tree::session_leader(pid).is_some_and(|leader| children.contains(&leader)));
    descendants::with_descendants(work)
}

pub(super) fn describe_wait(lock: &str, limit: Duration) -> String {
    format!(
        "the command of {lock} has exited, but has left {} running; keeping the lock until that \
         ends, for at most {} (--linger sets this limit). A signal now interrupts the run",
        tree::describe(&unfinished_work()),
        format_duration(limit)
    )
}

pub(super) fn describe_timeout(lock: &str, limit: Duration) -> String {
    format!(
        "stopping {}, still running {} after the command of {lock} has exited, so the run has \
         failed; raise --linger, or have the command stop what it no longer needs",
        tree::describe(&unfinished_work()),
        format_duration(limit)
    )
}

pub(super) fn describe_stop(lock: &str, processes: &[Pid], suggests_linger: bool) -> String {
    let advice = if suggests_linger { "; to wait for such processes, use --linger" } else { "" };
    format!(
        "stopping {}, which the command of {lock} has left behind{advice}",
        tree::describe(processes)
    )
}
