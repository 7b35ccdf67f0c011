//! Finds and kills the processes that belong to a program.
//!
//! A program can leave its process group and session, but not its ancestry: when a parent exits,
//! its children are reparented to the nearest *subreaper*. A subreaper therefore only has to kill
//! its own children repeatedly until it has none. Their PIDs are safe to signal, since a PID is not
//! reused until the parent has reaped it.
//!
//! Every hook and command has its own subreaper, the [reaper](super::reaper). If that is killed,
//! its children pass to the node, and if the node is killed too, to the supervisor. If both of
//! those are gone, the next process can still detect leftover work through a lock on the data
//! directory, which each reaper holds until all its descendants have exited.

use core::time::Duration;
use procfs::ProcResult;
use procfs::process::Process;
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
use tokio::signal::unix::SignalKind;

/// The process name of every reaper. It shares no part with the node's names, so that one `pkill`
/// cannot match both.
pub const REAPER: &str = "leader-work";

/// The name of a reaper whose program is gone, and that only waits for Docker to stop its container.
pub(super) const CONTAINER_REAPER: &str = "leader-cleanup";

/// How often to check whether processes have exited.
pub const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long to wait for the work of a previous process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The reapers that may not have set their process name yet. The mutex is held while one is
/// spawned, because the new process is already our child before its PID is known. It is also held while
/// orphans are signalled or reaped, so that no thread signals a PID that another has just freed.
static UNNAMED_REAPERS: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// Makes this process a subreaper, which adopts its orphaned descendants.
///
/// # Errors
/// The `prctl` call fails.
pub fn become_subreaper() -> io::Result<()> {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Reaps every child that has exited, and calls `on_exit` for each. Returns whether any children
/// remain.
pub fn reap(mut on_exit: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => on_exit(pid, status),
            Ok(None) => return true,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}

/// Returns a process's exit status as a shell reports it: its own status, or 128 plus the signal
/// that killed it.
pub fn exit_code(status: Option<i32>, signal: Option<i32>) -> u8 {
    let code = match (status, signal) {
        (Some(status), _) => status,
        (None, Some(signal)) => signal.saturating_add(128),
        (None, None) => return u8::MAX,
    };
    u8::try_from(code).unwrap_or(u8::MAX)
}

/// Returns the children of this process.
pub fn children() -> Vec<Pid> {
    children_of("self")
}

/// Returns the children of `/proc/PROCESS`.
pub fn children_of(process: &str) -> Vec<Pid> {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return Vec::new() };
    let mut children = Vec::new();
    for thread in threads.flatten() {
        let Ok(list) = fs::read_to_string(thread.path().join("children")) else { continue };
        children.extend(list.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)));
    }
    children
}

/// Returns a field of `/proc/PROCESS/status`, unless the process is gone or hidden.
///
/// The file need not be UTF-8, because the kernel cuts a process's name after 15 bytes.
#[must_use]
pub fn read_status_field(process: &str, field: &str) -> Option<String> {
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    Some(value.trim().to_owned())
}

/// Returns `roots` and all their descendants, parents first.
#[must_use]
pub fn with_descendants(roots: Vec<Pid>) -> Vec<Pid> {
    let mut pids = roots;
    let mut next = 0;
    while let Some(&parent) = pids.get(next) {
        pids.extend(children_of(&parent.to_string()));
        next += 1;
    }
    pids
}

/// Sends a signal to a child and its process group, or only to the child if it is in our own group.
pub fn signal(child: Pid, signal: Signal) {
    // The child may already have exited.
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
    let mut starting = UNNAMED_REAPERS.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|&pid| is_starting(pid));
    let child = command.spawn()?;
    starting.push(Pid::from_child(&child));
    Ok(child)
}

fn has_name(pid: Pid, names: &[&str]) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| names.contains(&name.trim_end()))
}

fn has_reaper_name(pid: Pid) -> bool {
    has_name(pid, &[REAPER, CONTAINER_REAPER])
}

/// Returns whether a process from [`UNNAMED_REAPERS`] is still a reaper without a name. Its ID may
/// have been reused since.
fn is_starting(pid: Pid) -> bool {
    let Ok(line) = fs::read(format!("/proc/{pid}/cmdline")) else { return false };
    // The arguments are empty for a moment while the kernel loads the program.
    let is_reaper = line.is_empty() || line.starts_with(REAPER.as_bytes());
    is_reaper && !has_reaper_name(pid)
}

/// Kills and reaps all children except reapers, which exit on their own. Returns whether there were
/// any.
pub fn kill_orphans() -> bool {
    let mut starting = UNNAMED_REAPERS.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|&pid| is_starting(pid));
    let (reapers, orphans): (Vec<_>, Vec<_>) =
        children().into_iter().partition(|pid| starting.contains(pid) || has_reaper_name(*pid));

    for reaper in reapers {
        // A stopped reaper (SIGSTOP) would never exit.
        let _ = kill_process(reaper, Signal::CONT);
    }
    for &orphan in &orphans {
        signal(orphan, Signal::KILL);
        let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
    }
    !orphans.is_empty()
}

/// Reaps the processes that health checks have left behind, as they exit. Those that keep running are
/// left alone.
pub(crate) async fn reap_leftovers() {
    let Ok(mut exits) = tokio::signal::unix::signal(SignalKind::child()) else { return };
    loop {
        reap_exited_leftovers();
        exits.recv().await;
    }
}

/// Other threads wait for the children that they have spawned, so `wait(-1)` would steal their exit
/// statuses. Of those children, only reapers leave our session, and no descendant of one can return to it.
fn reap_exited_leftovers() {
    let Some(own_session) = session_of(Process::myself()) else { return };
    let mut starting = UNNAMED_REAPERS.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|&pid| is_starting(pid));

    for child in children() {
        let is_reaper = starting.contains(&child) || has_reaper_name(child);
        let is_adopted =
            session_of(Process::new(child.as_raw_pid())).is_some_and(|id| id != own_session);
        if is_adopted && !is_reaper {
            let _ = waitpid(Some(child), WaitOptions::NOHANG);
        }
    }
}

/// Returns the session ID of a process. It is 0 if the session began outside this PID namespace,
/// which `getsid` in rustix cannot represent.
fn session_of(process: ProcResult<Process>) -> Option<i32> {
    Some(process.ok()?.stat().ok()?.session)
}

/// Kills all children except reapers, and waits for every child to exit. Returns whether they did
/// so within `timeout`.
pub async fn kill_all(timeout: Duration) -> bool {
    kill_while(timeout, || reap(|_, _| {})).await
}

/// Like [`kill_all`], but does not wait for Docker to stop a container.
pub async fn kill_programs(timeout: Duration) -> bool {
    kill_while(timeout, has_programs).await
}

/// Reaps the children that have exited. Returns whether any remain that are not waiting for Docker.
pub fn has_programs() -> bool {
    if !reap(|_, _| {}) {
        return false;
    }
    let children = children();
    children.is_empty() || children.into_iter().any(|child| !has_name(child, &[CONTAINER_REAPER]))
}

async fn kill_while(timeout: Duration, is_running: impl Fn() -> bool) -> bool {
    let polls = timeout.as_millis() / POLL_INTERVAL.as_millis();
    for _ in 0..polls {
        if !is_running() {
            return true;
        }
        kill_orphans();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    !is_running()
}

/// Takes a shared lock on the data directory, which signals that leader work is running for as long
/// as the returned file is open.
///
/// # Errors
/// The directory does not exist, or its file system does not support locks.
pub fn lock_store(data_dir: &Path) -> io::Result<File> {
    let directory = File::open(data_dir)?;
    directory.lock_shared()?;
    Ok(directory)
}

/// Waits briefly for the work of a previous process of this node to exit. Returns whether it is
/// still running.
#[must_use]
pub fn is_work_running(data_dir: &Path) -> bool {
    let Ok(directory) = File::open(data_dir) else { return false };
    for _ in 0..EXIT_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
        if directory.try_lock().is_ok() {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt as _;

    fn is_running(pid: Pid) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }

    /// Starts a shell with one child, in its own process group or in ours.
    fn start(dir: &Path, own_group: bool) -> (Child, Pid) {
        let pid = dir.join("pid");
        let text = format!("sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; wait", pid.display());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &text]);
        if own_group {
            command.process_group(0);
        }
        let shell = command.spawn().unwrap();
        let read = || {
            thread::sleep(POLL_INTERVAL);
            fs::read_to_string(&pid).ok()
        };
        let text = core::iter::repeat_with(read)
            .flatten()
            .next()
            .expect("the shell should write its child's PID");
        fs::remove_file(&pid).unwrap();
        (shell, Pid::from_raw(text.trim().parse().unwrap()).unwrap())
    }

    #[test]
    fn only_children_outside_our_session_are_reaped() {
        let wait_until_exited = |child: &Child| {
            while is_running(Pid::from_child(child)) {
                thread::sleep(POLL_INTERVAL);
            }
        };
        let mut own = Command::new("/bin/sh").args(["-c", "exit 7"]).spawn().unwrap();
        let mut adopted = Command::new("setsid").arg("true").spawn().unwrap();
        wait_until_exited(&own);
        wait_until_exited(&adopted);

        reap_exited_leftovers();
        assert_eq!(own.wait().unwrap().code(), Some(7));
        assert!(adopted.wait().is_err(), "it is still a zombie");
    }

    #[test]
    fn signal_reaches_child_group_but_not_our_own() {
        let dir = tempfile::tempdir().unwrap();
        let (mut shell, sleeper) = start(dir.path(), true);
        signal(Pid::from_child(&shell), Signal::KILL);
        shell.wait().unwrap();
        let exited = (0..5_000).any(|_| {
            thread::sleep(POLL_INTERVAL);
            !is_running(sleeper)
        });
        assert!(exited, "the rest of the group survived");
        let (mut shell, sleeper) = start(dir.path(), false);
        signal(Pid::from_child(&shell), Signal::KILL);
        shell.wait().unwrap();
        // Signalling our own group would have killed this test too.
        assert!(is_running(sleeper));
        kill_process(sleeper, Signal::KILL).unwrap();
    }
}
