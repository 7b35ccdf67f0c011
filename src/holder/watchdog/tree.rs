//! Inspects the processes of a command, and signals them one by one.
//!
//! The command shares its process group with `lock` and the rest of the pipeline, so that group
//! must not be signalled.

use procfs::process::{Process, Stat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getuid, kill_process, test_kill_process};
use std::fs;

use crate::process::descendants::read_status_field;

/// How often [`any`] lists the processes at most. A command that keeps forking must not delay its own kill.
const MAX_LISTINGS: usize = 8;

/// Returns whether `predicate` holds for any of the processes that `list` finds.
///
/// `/proc` offers no snapshot, so a listing can miss a process whose parent or sibling exits meanwhile.
/// That is common right after a signal. The processes are therefore listed until two listings agree.
pub fn any(mut list: impl FnMut() -> Vec<Pid>, predicate: impl Fn(Pid) -> bool) -> bool {
    let mut previous = Vec::new();
    for _ in 0..MAX_LISTINGS {
        let processes = list();
        if processes.iter().any(|&pid| predicate(pid)) {
            return true;
        }
        if processes == previous {
            break;
        }
        previous = processes;
    }
    false
}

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

    /// Looks for process 9 in successive listings. Also returns how many of them were read.
    fn search(listings: &[&[i32]]) -> (bool, usize) {
        let mut count = 0;
        let list = || {
            let listing = listings[count % listings.len()];
            count += 1;
            listing.iter().copied().filter_map(Pid::from_raw).collect()
        };
        let is_found = any(list, |pid| pid.as_raw_pid() == 9);
        (is_found, count)
    }

    #[test]
    fn process_that_one_listing_misses_is_found() {
        assert_eq!(search(&[&[1, 2], &[1, 2, 9]]), (true, 2));
        assert_eq!(search(&[&[1, 2], &[1], &[1, 9]]), (true, 3));
    }

    #[test]
    fn search_ends_when_two_listings_agree_or_at_the_limit() {
        assert_eq!(search(&[&[1, 2]]), (false, 2));
        assert_eq!(search(&[&[1, 2], &[1, 3]]), (false, MAX_LISTINGS));
    }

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
