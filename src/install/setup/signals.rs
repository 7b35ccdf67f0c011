//! Defers the signals that would abandon `setup` while the node is stopped.

use nix::sys::signal::{SigSet, Signal};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

const SIGNALS: [Signal; 5] =
    [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGTSTP];

/// Blocks the signals. No other thread may be running, because it would still receive them.
pub(super) fn defer() -> io::Result<()> {
    Ok(SigSet::from_iter(SIGNALS).thread_block()?)
}

/// Unblocks the signals. If one has arrived meanwhile, it now takes effect.
pub(super) fn deliver() -> io::Result<()> {
    Ok(SigSet::from_iter(SIGNALS).thread_unblock()?)
}

/// Creates a command that shares this process's protection from the signals.
pub(super) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    // A child inherits the signal mask, but may reset it. Its own process group keeps the terminal's
    // signals from reaching it.
    if SigSet::thread_get_mask().is_ok_and(|mask| mask.contains(Signal::SIGHUP)) {
        command.process_group(0);
    }
    command
}
