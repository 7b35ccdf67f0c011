//! Starts a command with the standard input, signal mask and environment that `lock` was given.

use nix::errno::Errno;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::RawFd;
use std::path::Path;

use super::{Assignment, Ending, not_started};
use crate::config::programs::locate;
use crate::process;

/// How many bytes of a file are read to tell a script from a binary.
const HEADER_LENGTH: u64 = 128;

/// Starts the command in this process's group.
pub(super) fn spawn(
    assignment: &Assignment,
    inherited_mask: SigSet,
    lock: &str,
    token: u64,
) -> Result<Pid, Ending> {
    let environment = environment(lock, token);
    let mut mask = inherited_mask;
    for signal in assignment.blocked.iter().filter_map(|&number| Signal::try_from(number).ok()) {
        mask.remove(signal);
    }

    let program = assignment.command.first().cloned().unwrap_or_default();
    let mut result = start(&assignment.command, &environment, assignment.stdin, &mask);
    // Like execvp(3), run a script that has no `#!` line with the shell.
    if result == Err(Errno::ENOEXEC)
        && let Ok(script) = locate(&program)
    {
        // The shell's exit status would count as a finished run, which no other machine repeats.
        if let Some(cause) = why_not_a_script(&script) {
            return Err(not_started(126, &format!("cannot run {}: {cause}", program.display())));
        }

        let arguments = assignment.command.iter().skip(1).cloned();
        let argv: Vec<_> = ["/bin/sh".into(), script.into()].into_iter().chain(arguments).collect();
        result = start(&argv, &environment, assignment.stdin, &mask);
    }

    result.map_err(|errno| {
        let is_missing = errno == Errno::ENOENT;
        let hint = if is_missing && locate(&program).is_ok() {
            "; the file exists, so its interpreter is missing"
        } else {
            ""
        };
        Ending::NotStarted {
            // The statuses that shells use.
            status: if is_missing { 127 } else { 126 },
            reason: format!("cannot run {}: {}{hint}", program.display(), io::Error::from(errno)),
        }
    })
}

/// Returns why a file that the kernel has refused to execute is not a shell script either.
fn why_not_a_script(path: &Path) -> Option<String> {
    let mut header = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEADER_LENGTH).read_to_end(&mut header));
    if let Err(error) = read {
        return Some(format!(
            "the file is not a binary for this machine, and cannot be read: {error}"
        ));
    }
    if header.is_empty() {
        return Some("the file is empty".to_owned());
    }

    // Shells apply the same test. Later lines may hold any data, as in a self-extracting archive.
    let first_line = header.split(|&byte| byte == b'\n').next()?;
    if first_line.contains(&0) {
        return Some(
            "the file is a binary for another processor or system, or is damaged".to_owned(),
        );
    }
    None
}

/// Returns this process's environment with the lock's variables added, as `NAME=value` strings.
fn environment(lock: &str, token: u64) -> Vec<OsString> {
    let added = [("RINGRIFT_LOCK", lock.to_owned()), ("RINGRIFT_TOKEN", token.to_string())];
    std::env::vars_os()
        .filter(|(name, _)| added.iter().all(|(added, _)| name != added))
        .chain(added.iter().map(|(name, value)| (name.into(), value.into())))
        .map(|(name, value)| OsString::from_iter([name, "=".into(), value]))
        .collect()
}

fn start(
    argv: &[OsString],
    environment: &[OsString],
    stdin: RawFd,
    mask: &SigSet,
) -> Result<Pid, Errno> {
    let mut actions = PosixSpawnFileActions::init()?;
    actions.add_dup2(stdin, 0)?;
    actions.add_close(stdin)?;

    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_sigmask(mask)?;
    // The Rust runtime ignores SIGPIPE before `main`, so the original disposition is unknown.
    attributes.set_sigdefault(&Signal::SIGPIPE.into())?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;

    process::spawn::spawn(argv, environment, &actions, &attributes)
}
