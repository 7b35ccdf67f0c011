//! Signals the processes of a command one by one.
//!
//! The command shares its process group with `lock` and the rest of the pipeline, so that group
//! must not be signalled.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use std::fs;

/// Sends a signal to each process that still exists and may be signalled.
pub fn signal(processes: &[Pid], signal: Signal) {
    for &pid in processes {
        let _ = kill_process(pid, signal);
    }
}

/// Returns whether this user lacks permission to signal a process, for example one started with
/// `sudo`.
#[must_use]
pub fn is_protected(pid: Pid) -> bool {
    test_kill_process(pid) == Err(Errno::PERM)
}

/// Returns whether a process is stopped by job control or SIGSTOP.
#[must_use]
pub fn is_stopped(pid: u32) -> bool {
    name_and_state(&pid.to_string()).is_some_and(|(_, state)| state == 'T')
}

/// Lists processes for a message, such as `pid 4711 (rsync), pid 4712 (ssh)`.
#[must_use]
pub fn describe(processes: &[Pid]) -> String {
    const MAX_LISTED: usize = 5;

    let mut listed = Vec::new();
    for pid in processes.iter().take(MAX_LISTED) {
        listed.push(match name_and_state(&pid.to_string()) {
            Some((name, _)) => format!("pid {pid} ({name})"),
            None => format!("pid {pid}"),
        });
    }
    if processes.len() > MAX_LISTED {
        listed.push(format!("and {} more", processes.len() - MAX_LISTED));
    }
    listed.join(", ")
}

fn name_and_state(pid: &str) -> Option<(String, char)> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name may itself contain parentheses.
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
    Some((name.to_owned(), rest.chars().next()?))
}
