//! Starts programs with `posix_spawn`, which unlike [`Command`] can set their signal mask.

use nix::errno::Errno;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::process::Command;

/// Starts the program that `argv` names, searching `PATH`. `environment` has `NAME=value` strings.
pub(crate) fn spawn(
    argv: &[OsString],
    environment: &[OsString],
    actions: &PosixSpawnFileActions,
    attributes: &PosixSpawnAttr,
) -> Result<Pid, Errno> {
    let argv = c_strings(argv)?;
    let environment = c_strings(environment)?;
    let program = argv.first().ok_or(Errno::ENOENT)?;
    posix_spawnp(program, actions, attributes, &argv, &environment)
}

/// Starts `command` in its own process group, with no standard streams and no blocked signals.
///
/// Of the command's settings, only the arguments and the environment apply.
pub(super) fn spawn_detached(command: &Command) -> io::Result<Pid> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    let mut actions = PosixSpawnFileActions::init()?;
    for stream in 0..3 {
        actions.add_dup2(null.as_raw_fd(), stream)?;
    }

    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_sigmask(&SigSet::empty())?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETPGROUP,
    )?;

    let mut argv = vec![command.get_program().to_owned()];
    argv.extend(command.get_args().map(OsStr::to_owned));
    Ok(spawn(&argv, &environment_of(command), &actions, &attributes)?)
}

fn environment_of(command: &Command) -> Vec<OsString> {
    let mut variables: BTreeMap<_, _> = std::env::vars_os().collect();
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => variables.insert(name.to_owned(), value.to_owned()),
            None => variables.remove(name),
        };
    }
    variables
        .into_iter()
        .map(|(name, value)| OsString::from_iter([name, "=".into(), value]))
        .collect()
}

fn c_strings(argv: &[OsString]) -> Result<Vec<CString>, Errno> {
    argv.iter().map(|arg| CString::new(arg.clone().into_vec()).map_err(|_| Errno::EINVAL)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::Signal;
    use rustix::process::{WaitOptions, kill_process_group, waitpid};

    #[test]
    fn detached_program_gets_a_signal_that_its_parent_blocks() {
        SigSet::from(Signal::SIGTERM).thread_block().unwrap();
        let pid = spawn_detached(Command::new("sleep").arg("30")).unwrap();
        let pid = rustix::process::Pid::from_raw(pid.as_raw()).unwrap();

        kill_process_group(pid, rustix::process::Signal::TERM).unwrap();
        let (_, status) = waitpid(Some(pid), WaitOptions::empty()).unwrap().unwrap();
        assert_eq!(status.terminating_signal(), Some(Signal::SIGTERM as i32));
    }
}
