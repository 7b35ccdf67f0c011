//! Finds and kills the processes that belong to the work of a leader.
//!
//! A program can leave its process group and its session, and change its environment. It cannot
//! leave its descent: when a parent ends, its children pass to the nearest ancestor that is a
//! *subreaper*. So a subreaper only has to kill its own children, again and again until it has
//! none. Their ids are safe to use, since an id is not given to another process before the parent
//! has collected the dead one.
//!
//! Every hook and command has a subreaper of its own, its [reaper](super::reaper). If that is
//! killed, its children pass to the node, and if the node is killed too, to the supervisor. If all
//! of them are gone, only a lock on the directory of the vote store tells the next process: each
//! reaper holds it until all its descendants have ended.

use core::time::Duration;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpgid, getpgrp, kill_process, kill_process_group, wait,
    waitpid,
};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Mutex, PoisonError};
use std::thread;

/// The process name of every reaper. It has no part of the node's names, so that `pkill` does not
/// find both.
pub const REAPER: &str = "leader-work";

/// The time between two looks at what is left.
pub const LOOK_EVERY: Duration = Duration::from_millis(1);

/// How long the work of a dead process may take to end.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The reapers that may not have set their name yet. Locked while one is spawned, because it is a child before its ID is
/// known.
static STARTING: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// Makes this process a subreaper, which gets the orphans among its descendants as children.
///
/// # Errors
/// The kernel refuses.
pub fn become_subreaper() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Collects every child that has ended, and calls `ended` for each. Returns whether others are
/// left.
pub fn reap(mut ended: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => ended(pid, status),
            Ok(None) => return true,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}

/// The exit code for a process as shells have it: its own, or 128 and the signal that ended it.
pub fn exit_code(own: Option<i32>, signal: Option<i32>) -> u8 {
    let code = own.or(signal.map(|signal| signal.saturating_add(128)));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

pub fn children() -> Vec<Pid> {
    children_of("self")
}

/// Returns the children of the process with this name under `/proc`.
pub fn children_of(process: &str) -> Vec<Pid> {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return Vec::new() };
    let lists =
        threads.flatten().filter_map(|it| fs::read_to_string(it.path().join("children")).ok());
    let text: String = lists.collect::<Vec<_>>().join(" ");
    text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// Sends a signal to a child and its process group, or only to the child if it is in our own group.
pub fn signal(child: Pid, signal: Signal) {
    // It may have ended.
    let _ = match getpgid(Some(child)) {
        Ok(group) if group != getpgrp() => kill_process_group(group, signal),
        _ => kill_process(child, signal),
    };
}

/// Spawns a reaper in such a way that [`kill_orphans`] recognizes it before it has set its name.
///
/// # Errors
/// The process cannot be started.
pub fn spawn_reaper(command: &mut Command) -> io::Result<Child> {
    let mut starting = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|&pid| is_starting(pid));
    let child = command.spawn()?;
    starting.push(Pid::from_child(&child));
    Ok(child)
}

fn has_reaper_name(pid: Pid) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim_end() == REAPER)
}

/// Returns whether a process from [`STARTING`] is still a reaper without a name. Its ID may have been reused since.
fn is_starting(pid: Pid) -> bool {
    // The arguments are empty for a moment while the kernel loads the program.
    let is_reaper = |line: Vec<u8>| line.is_empty() || line.starts_with(REAPER.as_bytes());
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(is_reaper) && !has_reaper_name(pid)
}

/// Kills and collects the children that are not reapers, which exit by themselves. Returns whether there were any.
pub fn kill_orphans() -> bool {
    let mut starting = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|&pid| is_starting(pid));
    let is_reaper = |pid: &Pid| starting.contains(pid) || has_reaper_name(*pid);
    let (reapers, orphans): (Vec<_>, Vec<_>) = children().into_iter().partition(is_reaper);
    drop(starting);
    for reaper in reapers {
        // One that was stopped (SIGSTOP) would never end.
        let _ = kill_process(reaper, Signal::CONT);
    }
    for &orphan in &orphans {
        signal(orphan, Signal::KILL);
        let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
    }
    !orphans.is_empty()
}

/// Kills all children that do not end by themselves, and waits until they are gone. Returns whether
/// they are, within this time.
pub async fn kill_all(timeout: Duration) -> bool {
    let looks = timeout.as_millis() / LOOK_EVERY.as_millis();
    for _ in 0..looks {
        if !reap(|_, _| {}) {
            return true;
        }
        kill_orphans();
        tokio::time::sleep(LOOK_EVERY).await;
    }
    !reap(|_, _| {})
}

/// Locks the directory of a vote store, for as long as the file is open: work that belongs to it
/// runs.
///
/// # Errors
/// The directory is gone, or its file system has no locks.
pub fn lock_store(store: &Path) -> io::Result<File> {
    let directory = File::open(store)?;
    directory.lock_shared()?;
    Ok(directory)
}

/// Waits a moment for the work of an earlier process of this node. Returns whether it still runs.
#[must_use]
pub fn still_run(store: &Path) -> bool {
    let Ok(directory) = File::open(store) else { return false };
    for _ in 0..TIMEOUT.as_millis() / LOOK_EVERY.as_millis() {
        if directory.try_lock().is_ok() {
            return false;
        }
        thread::sleep(LOOK_EVERY);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt as _;

    fn runs(pid: Pid) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }

    /// A shell and its child, in a group of their own or in that of this process.
    fn start(dir: &Path, own_group: bool) -> (Child, Pid) {
        let pid = dir.join("pid");
        let text = format!("sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; wait", pid.display());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &text]);
        if own_group {
            command.process_group(0);
        }
        let shell = command.spawn().expect("a process");
        let read = || {
            thread::sleep(LOOK_EVERY);
            fs::read_to_string(&pid).ok()
        };
        let text = core::iter::repeat_with(read).flatten().next().expect("the shell writes it");
        fs::remove_file(&pid).expect("it was there");
        (shell, Pid::from_raw(text.trim().parse().expect("a number")).expect("an id"))
    }

    #[test]
    fn a_signal_reaches_the_group_of_a_child_but_not_our_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut shell, sleeper) = start(dir.path(), true);
        signal(Pid::from_child(&shell), Signal::KILL);
        shell.wait().expect("it ends");
        let ended = (0..5_000).any(|_| {
            thread::sleep(LOOK_EVERY);
            !runs(sleeper)
        });
        assert!(ended, "the rest of its group lives on");
        let (mut shell, sleeper) = start(dir.path(), false);
        signal(Pid::from_child(&shell), Signal::KILL);
        shell.wait().expect("it ends");
        // This process would be dead, too.
        assert!(runs(sleeper));
        kill_process(sleeper, Signal::KILL).expect("it runs");
    }
}
