//! `lock --install`: runs a `lock` command line as an instance of `ringrift-lock@.service`.
//!
//! The command line goes into a drop-in, so upgrades can replace the template, and the
//! administrator can add other drop-ins. Every check precedes the first change.

mod drop_in;
mod launcher;

use core::time::Duration;
use ringrift_client::api::StatusResponse;
use ringrift_wire::LockName;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};
use std::{env, fs, io, thread};

use self::drop_in::{AFTER_MOUNTS, Directory, DropIn};
use self::launcher::Launcher;
use super::durable::{ENABLED_UNITS, sync_paths};
use super::quoting::split_arguments;
use super::setup::service::{failure_since, unit_property};
use super::setup::steps::command;
use super::staged_file::{StagedFile, reset_umask};
use crate::exit::{Exit, Failure};
use crate::node_client::target::Target;
use crate::system::lock_unit::LockUnit;
use crate::system::unit_file;
use crate::terminal::print;
use crate::terminal::text::sanitize;

/// How long the unit may take to report its status.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the unit must then keep running with the same status to count as started.
const SETTLE_TIME: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the unit's settings depend on, besides the words of the command line.
#[derive(Debug)]
pub struct Request<'a> {
    pub name: &'a LockName,
    pub target: Target<'a>,
    pub grace: Option<Duration>,
    /// The program and its arguments, if there is one.
    pub command: &'a [OsString],
    /// Whether the lock has a health check or an address.
    pub is_server: bool,
    /// Whether an option, such as `--claim`, runs shell code.
    pub has_shell_code: bool,
}

impl Request<'_> {
    const fn has_command(&self) -> bool {
        !self.command.is_empty()
    }
}

/// Installs the command line of this process, whose arguments have been validated.
///
/// # Errors
/// Exit status 75 if nothing can be installed, and 69 if the unit does not start.
pub fn run(request: &Request<'_>) -> Result<Exit, Failure> {
    let unit = LockUnit::new(request.name);
    let old_text = unit.installed_text();
    check_launcher(request.command, old_text.as_deref())?;

    if !Path::new("/run/systemd/system").exists() {
        return Err(refuse(
            "--install requires systemd, which is not running. Have your service manager run this \
             command without --install",
        ));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(refuse("--install requires root: run the command with sudo"));
    }

    let node = request.target.find()?;
    if unit_property(&unit.name, "NeedDaemonReload") == "yes" {
        systemctl(&["daemon-reload"])?;
    }
    let template = find_template(&unit)?;
    if let Some(conflict) = conflict(&unit, request, old_text.is_some()) {
        return Err(refuse(&format!(
            "{} is configured by other means than --install: {conflict}. Undo that, or choose \
             another name for the lock",
            unit.name
        )));
    }

    let drop_in = settings(request, installed_binary(&template)?)?;
    let text = drop_in.render()?;
    check_options(&drop_in.command_line)?;

    let has_changed = old_text.as_ref() != Some(&text);
    let only_adds_ordering = old_text.as_ref() == Some(&text.replacen(AFTER_MOUNTS, "", 1));
    let has_moved = request.has_command()
        && old_text.as_deref().map(working_directory) != Some(working_directory(&text));
    let must_restart = has_moved || !is_running(&unit, &drop_in.command_line);
    if has_changed {
        reset_umask();
        // systemd shows the arguments to every user, and warns about a private file.
        let staged = StagedFile::new(&unit.drop_in, text.as_bytes(), 0o644);
        staged.and_then(StagedFile::commit).map_err(|error| {
            Failure::unavailable(format!("cannot write {}: {error}", unit.drop_in.display()))
        })?;
        systemctl(&["daemon-reload"])?;
    }

    systemctl(&["enable", &unit.name])?;
    sync_paths(&[unit.drop_in.clone(), ENABLED_UNITS.into()])?;

    let instructions = instructions(&unit, &drop_in);
    let outcome = if must_restart {
        let was_active = unit_property(&unit.name, "ActiveState") == "active";
        restart(&unit, &instructions)?;
        if was_active { "has restarted" } else { "has started" }
    } else if !has_changed {
        "is already up to date"
    } else if only_adds_ordering {
        "keeps running; from now on, it starts after the network mounts and stops before them"
    } else {
        "keeps running; its new PATH or working directory applies after its next restart"
    };

    let status = sanitize(&unit_property(&unit.name, "StatusText"));
    print(&format!("{} {outcome}.\nStatus: {status}\n\n{instructions}\n", unit.name))?;
    if let Err(failure) = node.read::<StatusResponse>("/status") {
        eprintln!("warning: the unit cannot acquire the lock until its node responds: {failure}");
    }
    Ok(Exit::Success)
}

fn refuse(reason: &str) -> Failure {
    Failure::refused(reason).nothing_changed()
}

/// Refuses a command whose program `lock` could not stop, unless the drop-in runs it already. A script
/// that maintains such a unit must keep working.
fn check_launcher(command: &[OsString], drop_in: Option<&str>) -> Result<(), Failure> {
    let Some(launcher) = Launcher::of(command) else { return Ok(()) };

    let line = drop_in.and_then(|text| unit_file::start_commands(text).next_back());
    let words = line.and_then(split_arguments).unwrap_or_default();
    let installed = words.into_iter().skip_while(|word| word != "--").skip(1);
    if installed.map(OsString::from).collect::<Vec<_>>() != command {
        return Err(refuse(&launcher.explanation()));
    }

    eprintln!("warning: {}", launcher.explanation());
    Ok(())
}

fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let words = [&["systemctl"], arguments].concat();
    command(&words, "")
        .map_err(|error| Failure::unavailable(format!("`{}` failed: {error}", words.join(" "))))
}

/// Returns the path of `ringrift-lock@.service`, unless the unit is not based on it.
fn find_template(unit: &LockUnit) -> Result<PathBuf, Failure> {
    let name = &unit.name;
    if unit_property(name, "LoadState") == "masked" {
        return Err(refuse(&format!("{name} is masked: `systemctl unmask {name}` undoes that")));
    }

    let path = PathBuf::from(unit_property(name, "FragmentPath"));
    match path.file_name() {
        Some(file) if file == "ringrift-lock@.service" => Ok(path),
        Some(_) => Err(refuse(&format!(
            "{name} has its own unit file, {}. Remove it, or choose another name for the lock",
            path.display()
        ))),
        None => Err(refuse(
            "ringrift-lock@.service is not installed: run `ringrift-p2p setup` first, or install \
             the package",
        )),
    }
}

/// Describes what shows that someone else has configured the unit.
fn conflict(unit: &LockUnit, request: &Request<'_>, is_installed: bool) -> Option<String> {
    let drop_ins = unit_property(&unit.name, "DropInPaths");
    for path in drop_ins.split_whitespace() {
        if unit.drop_in != Path::new(path) && exec_start(Path::new(path)).is_some() {
            return Some(format!("{path} sets ExecStart="));
        }
    }
    if is_installed {
        return None;
    }

    let program = PathBuf::from(format!("/etc/ringrift/locks/{}", request.name));
    if let Some(path) =
        [&program, &unit.drop_in].iter().find(|path| path.symlink_metadata().is_ok())
    {
        Some(format!("{} exists", path.display()))
    } else if unit_property(&unit.name, "UnitFileState").starts_with("enabled") {
        Some("it is enabled".to_owned())
    } else if !matches!(&*unit_property(&unit.name, "ActiveState"), "inactive" | "failed") {
        Some("it is running".to_owned())
    } else {
        None
    }
}

/// Returns the last value of `ExecStart=` in a unit file or drop-in.
fn exec_start(path: &Path) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    unit_file::start_commands(&String::from_utf8_lossy(&bytes)).next_back().map(str::to_owned)
}

/// Returns the binary that the template runs. Unlike this process's own, which may be a download in
/// a home directory, it stays in place and is upgraded with the node.
fn installed_binary(template: &Path) -> Result<OsString, Failure> {
    let line = exec_start(template).unwrap_or_default();
    let binary = line.split_whitespace().next().unwrap_or_default();
    if !binary.ends_with("/ringrift-p2p") {
        return Err(refuse(&format!(
            "{} has been edited to run another program",
            template.display()
        )));
    }

    if command(&[binary, "lock", "--help"], "").is_err() {
        return Err(refuse(&format!(
            "the unit would run {binary}, which is missing or does not work: install it again"
        )));
    }
    Ok(binary.into())
}

/// Refuses options that the unit's binary does not accept, because it is from an older release.
fn check_options(command_line: &[OsString]) -> Result<(), Failure> {
    // The options are parsed from left to right, so the help is printed only if all of them are valid.
    let options = command_line.iter().take_while(|word| *word != "--");
    let mut words: Vec<&str> = options.filter_map(|word| word.to_str()).collect();
    words.push("--help");

    command(&words, "").map_err(|error| {
        let error = error.to_string();
        let reason = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
        refuse(&format!(
            "the unit would run {}, which rejects this command line ({}): upgrade that binary first",
            words[0],
            sanitize(reason)
        ))
    })
}

/// Captures this process's command line without `--install`, and the context that it depends on.
fn settings(request: &Request<'_>, binary: OsString) -> Result<DropIn, Failure> {
    let mut command_line = vec![binary];
    command_line.extend(env::args_os().skip(1));
    // The first occurrence is the option. Any other is an argument of the command.
    if let Some(index) = command_line.iter().position(|word| word == "--install") {
        command_line.remove(index);
    }

    let is_required = request.has_command() || request.target.config.is_some_and(Path::is_relative);
    let runs_programs = request.has_command() || request.has_shell_code;
    let directory = if is_required || runs_programs {
        let path = env::current_dir()
            .map_err(|error| refuse(&format!("cannot determine the current directory: {error}")))?;
        Some(Directory { path, is_required })
    } else {
        None
    };
    let search_path = if runs_programs { env::var_os("PATH") } else { None };

    // A server may be the one that provides this machine's mounts.
    let waits_for_mounts = request.has_command() && !request.is_server;
    Ok(DropIn { command_line, directory, search_path, grace: request.grace, waits_for_mounts })
}

fn working_directory(drop_in: &str) -> Option<&str> {
    drop_in.lines().find(|line| line.starts_with("WorkingDirectory="))
}

/// Returns whether the unit is running this command line. The drop-in does not tell, because an
/// earlier run may have been interrupted between writing it and restarting the unit.
fn is_running(unit: &LockUnit, command_line: &[OsString]) -> bool {
    let expected = command_line.iter().flat_map(|word| word.as_encoded_bytes().iter().chain(&[0]));
    let actual = fs::read(format!("/proc/{}/cmdline", unit_property(&unit.name, "MainPID")));
    unit_property(&unit.name, "ActiveState") == "active"
        && actual.is_ok_and(|actual| actual.iter().eq(expected))
}

/// Starts or restarts the unit, and waits until it has kept running for a while.
fn restart(unit: &LockUnit, instructions: &str) -> Result<(), Failure> {
    let started = SystemTime::now();
    let result = command(&["systemctl", "restart", &unit.name], "").and_then(|()| settle(unit));
    result.map_err(|error| {
        Failure::unavailable(format!(
            "{} is installed, but did not start: {}\nsystemd keeps retrying. To correct the \
             options, run this command again.\n\n{instructions}",
            unit.name,
            failure_since(&unit.name, started).unwrap_or_else(|| error.to_string()),
        ))
    })
}

fn settle(unit: &LockUnit) -> io::Result<()> {
    let pid = unit_property(&unit.name, "MainPID");
    let started = Instant::now();

    // An administrator's drop-in may have turned the status off, so its absence is not an error.
    let mut status = String::new();
    let mut changed_at = started;
    while started.elapsed() < START_TIMEOUT
        && (status.is_empty() || changed_at.elapsed() < SETTLE_TIME)
    {
        thread::sleep(POLL_INTERVAL);
        if pid == "0" || unit_property(&unit.name, "MainPID") != pid {
            return Err(io::Error::other("it has exited"));
        }

        let current = unit_property(&unit.name, "StatusText");
        if current != status {
            status = current;
            changed_at = Instant::now();
        }
    }
    Ok(())
}

fn instructions(unit: &LockUnit, drop_in: &DropIn) -> String {
    // Any symbolic link in it has been resolved, so the unit does not follow a link such as `current`.
    let directory = match &drop_in.directory {
        Some(directory) => format!("Directory:     {}\n", directory.path.display()),
        None => String::new(),
    };

    let name = &unit.name;
    format!(
        "{directory}\
         All machines:  ringrift-p2p locks\n\
         Log:           sudo journalctl -u {name}\n\
         Remove:        sudo systemctl disable --now {name} && sudo systemctl revert {name}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launcher_is_accepted_only_if_it_is_installed_already() {
        let command = ["systemctl", "start", "my app"].map(OsString::from);
        let drop_in = |unit| {
            format!("ExecStart=\nExecStart=/bin/ringrift-p2p lock x -- systemctl start {unit}\n")
        };
        assert!(check_launcher(&command, Some(&drop_in("\"my app\""))).is_ok());
        assert!(check_launcher(&command, Some(&drop_in("other"))).is_err());
        assert!(check_launcher(&command, None).is_err());
    }
}
