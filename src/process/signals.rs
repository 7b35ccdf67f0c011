//! Keeps SIGUSR1 and SIGUSR2 from killing the processes around a program.
//!
//! Log rotation sends these signals with `systemctl kill`, which reaches every process of the unit.
//! They are meant for the program, which gets them directly, so nothing here forwards them.

use nix::sys::signal::{SigSet, Signal};
use std::io;
use tokio::signal::unix::SignalKind;

use super::descendants::read_status_field;

const USER_SIGNALS: [Signal; 2] = [Signal::SIGUSR1, Signal::SIGUSR2];

/// Blocks SIGUSR1 and SIGUSR2, and unblocks all other signals. Call this before starting any thread.
///
/// Unlike a handler, the mask also protects a child process from its first instruction.
///
/// # Errors
/// The mask cannot be set.
pub fn block_only_user_signals() -> io::Result<()> {
    Ok(SigSet::from_iter(USER_SIGNALS).thread_set_mask()?)
}

/// Makes SIGUSR1 and SIGUSR2 harmless to this process even when they are unblocked. Its children
/// still start with the dispositions that it has inherited. Call this within a runtime.
///
/// # Errors
/// A handler cannot be installed.
pub(super) fn discard_user_signals() -> io::Result<()> {
    let ignored = read_proc_sigset("self", "SigIgn");
    for signal in USER_SIGNALS {
        // A handler would replace SIG_IGN, and become SIG_DFL in a child.
        if !ignored.contains(signal) {
            // The handler outlives its listener.
            drop(tokio::signal::unix::signal(SignalKind::from_raw(signal as i32))?);
        }
    }
    Ok(())
}

/// Reads a signal set such as `SigIgn` from `/proc/PROCESS/status`. It is empty if the process is
/// gone.
#[must_use]
pub fn read_proc_sigset(process: &str, field: &str) -> SigSet {
    let hex = read_status_field(process, field);
    let bits = hex.and_then(|hex| u128::from_str_radix(&hex, 16).ok()).unwrap_or(0);
    Signal::iterator().filter(|&signal| (bits >> (signal as i32 - 1)) & 1 == 1).collect()
}
