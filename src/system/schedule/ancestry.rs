//! Finds the scheduler among the ancestors of this process.
//!
//! Only shells and a few wrappers may be in between. Any other program could be a server that the
//! scheduler has merely started, and that invokes jobs for events of its own.

use core::time::Duration;
use procfs::process::{Process, Stat};
use std::fs;

use crate::system::clock::{Clock as _, SystemClock};

/// The programs that only run a scheduler's command.
const WRAPPERS: [&str; 13] = [
    "ash",
    "bash",
    "csh",
    "dash",
    "fish",
    "flock",
    "ksh",
    "mksh",
    "run-parts",
    "sh",
    "tcsh",
    "timeout",
    "zsh",
];

/// A wrapper that is a Perl script, whose first argument is therefore the interpreter.
const CHRONIC: &str = "chronic";

/// The names of Debian's cron, and of cronie and BusyBox's.
const CRON_NAMES: [&str; 2] = ["cron", "crond"];

/// The first ancestor that is not a wrapper. Times count from the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Starter {
    Cron {
        daemon_started: Duration,
        /// When the daemon forked for this job.
        forked: Duration,
    },
    Anacron {
        pid: i32,
        started: Duration,
    },
    /// It may be systemd. It may also have adopted this process.
    ServiceManager,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ancestry {
    pub(super) starter: Starter,
    /// The starter's child: this process, or its outermost wrapper.
    pub(super) topmost_pid: i32,
}

impl Ancestry {
    /// Returns `None` if no scheduler has started this process, or its ancestors are hidden.
    pub(super) fn of_this_process() -> Option<Self> {
        let mut topmost = Process::myself().ok()?.stat().ok()?;
        while is_wrapper(topmost.ppid) {
            topmost = stat(topmost.ppid)?;
        }
        Some(Self { starter: starter_of(&topmost)?, topmost_pid: topmost.pid })
    }
}

/// Returns whether cron or anacron has started this process, behind any programs, or may have because an
/// ancestor is hidden.
pub(crate) fn may_descend_from_cron() -> bool {
    let mut pid = std::os::unix::process::parent_id().cast_signed();
    while pid > 0 {
        let Some(ancestor) = stat(pid) else { return true };
        if is_cron(&ancestor) || ancestor.comm == "anacron" {
            return true;
        }
        pid = ancestor.ppid;
    }
    false
}

fn starter_of(child: &Stat) -> Option<Starter> {
    let Some(parent) = stat(child.ppid) else {
        // `ProtectProc=` hides the system's manager from a service.
        return (child.ppid == 1).then_some(Starter::ServiceManager);
    };

    if parent.comm == "systemd" {
        return Some(Starter::ServiceManager);
    }
    if parent.comm == "anacron" {
        return Some(Starter::Anacron { pid: parent.pid, started: start_time(&parent)? });
    }
    if !is_cron(&parent) {
        return None;
    }

    // Most versions fork a copy of the daemon for each job, which starts the command.
    let grandparent = stat(parent.ppid);
    let (daemon, fork) = match &grandparent {
        Some(grandparent) if is_cron(grandparent) => (grandparent, &parent),
        _ => (&parent, child),
    };
    Some(Starter::Cron { daemon_started: start_time(daemon)?, forked: start_time(fork)? })
}

fn stat(pid: i32) -> Option<Stat> {
    Process::new(pid).ok()?.stat().ok()
}

fn is_cron(process: &Stat) -> bool {
    CRON_NAMES.contains(&process.comm.as_str())
}

/// Judges by the first argument, because a shell that runs a script has the script's name.
fn is_wrapper(pid: i32) -> bool {
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let program = command_line.split(|&byte| byte == 0).next().unwrap_or_default();
    let name = program.rsplit(|&byte| byte == b'/').next().unwrap_or_default();
    WRAPPERS.iter().any(|wrapper| wrapper.as_bytes() == name)
        || stat(pid).is_some_and(|process| process.comm == CHRONIC)
}

fn start_time(process: &Stat) -> Option<Duration> {
    let ticks_per_second = u32::try_from(procfs::ticks_per_second()).ok()?;
    let since_boot = Duration::from_secs(process.starttime).checked_div(ticks_per_second)?;
    let uptime = Duration::from_nanos(SystemClock.now().as_nanos());
    SystemClock.unix().checked_sub(uptime.checked_sub(since_boot)?)
}
