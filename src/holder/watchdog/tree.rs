//! Inspects the processes of a command, and signals them one by one.
//!
//! The command shares its process group with `lock` and the rest of the pipeline, so that group
//! must not be signalled.

use procfs::process::{Process, Stat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getuid, kill_process, test_kill_process};
use std::fs;

use crate::process::descendants::read_status_field;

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
    stat(pid.cast_signed()).is_some_and(|stat| stat.state == 'T')
}

/// Returns the process that has created the session of `pid`. It may have exited since.
#[must_use]
pub fn session(pid: Pid) -> Option<Pid> {
    // Unlike /proc, this is not affected by `hidepid`. It returns 0 for a session that was created
    // outside this PID namespace, which rustix does not expect.
    let session = nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid())));
    Pid::from_raw(session.ok()?.as_raw())
}

/// Returns the name of a process, unless `hidepid` hides it.
#[must_use]
pub fn name(pid: Pid) -> Option<String> {
    Some(stat(pid.as_raw_pid())?.comm)
}

/// Returns whether a process has the same real user as this one.
#[must_use]
pub fn is_own_user(pid: Pid) -> bool {
    let uids = read_status_field(&pid.to_string(), "Uid").unwrap_or_default();
    match uids.split_whitespace().next() {
        Some(real_uid) => real_uid.parse() == Ok(getuid().as_raw()),
        // `hidepid` hides a process that is not dumpable, such as `ssh-agent`, even from its own user.
        None => !is_protected(pid),
    }
}

/// Returns whether a process descends from `ancestor`, or `None` if it no longer exists.
#[must_use]
pub fn descends_from(pid: Pid, ancestor: Pid) -> Option<bool> {
    loop {
        let Some(process) = stat(pid.as_raw_pid()) else {
            let is_hidden = test_kill_process(pid) != Err(Errno::SRCH);
            return is_hidden.then_some(false);
        };
        let Some(parent) = Pid::from_raw(process.ppid) else { return Some(false) };
        if parent == ancestor {
            return Some(true);
        }

        // If the parent has just been reaped, the process has a new one.
        if let Some(is_descendant) = descends_from(parent, ancestor) {
            return Some(is_descendant);
        }
    }
}

/// Returns whether a process has left the watchdog's control group, for example through `su -` or
/// `systemd-run --scope`. A stop of the watchdog's unit neither signals nor kills such a process.
#[must_use]
pub fn has_left_unit(pid: Pid) -> bool {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let other = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    is_in_other_cgroup(&own, &other)
}

/// Compares the contents of two `/proc/PID/cgroup` files, which have one line per hierarchy.
fn is_in_other_cgroup(own: &str, other: &str) -> bool {
    // Version 1 hierarchies report the root for a process that is exiting.
    own.lines().zip(other.lines()).any(|(own, other)| other != own && !other.ends_with(":/"))
}

/// Lists processes for a message, such as `pid 4711 (rsync), pid 4712 (ssh)`.
#[must_use]
pub fn describe(processes: &[Pid]) -> String {
    const MAX_LISTED: usize = 5;

    let mut listed = Vec::new();
    for pid in processes.iter().take(MAX_LISTED) {
        listed.push(match name(*pid) {
            Some(name) => format!("pid {pid} ({name})"),
            None => format!("pid {pid}"),
        });
    }
    if processes.len() > MAX_LISTED {
        listed.push(format!("and {} more", processes.len() - MAX_LISTED));
    }
    listed.join(", ")
}

fn stat(pid: i32) -> Option<Stat> {
    Process::new(pid).ok()?.stat().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_read_despite_a_name_that_is_cut_inside_a_letter() {
        let thread = std::thread::spawn(|| {
            rustix::thread::set_name(c"выгрузка").unwrap();
            read_status_field(&rustix::thread::gettid().to_string(), "Uid")
        });
        let uids = thread.join().unwrap().expect("the status should be readable");
        assert!(uids.starts_with(&format!("{}\t", getuid().as_raw())), "{uids}");
    }

    #[test]
    fn exiting_process_has_not_changed_its_cgroup() {
        let own = "1:name=systemd:/system.slice/a.service\n0::/system.slice/a.service\n";
        let exiting = "1:name=systemd:/\n0::/system.slice/a.service\n";
        let moved = "1:name=systemd:/user.slice/b.scope\n0::/user.slice/b.scope\n";

        assert!(!is_in_other_cgroup(own, own));
        assert!(!is_in_other_cgroup(own, exiting));
        assert!(!is_in_other_cgroup(own, ""));
        assert!(is_in_other_cgroup(own, moved));
    }
}
