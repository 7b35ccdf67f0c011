//! Recognizes commands that only ask another service to run a program.
//!
//! That program is not a descendant of `lock`, so it would keep running after the lock has moved.

use core::time::Duration;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Command;

use crate::config::programs::locate;
use crate::process::container::command_line::{DOCKER_OPTIONS, skip_options};
use crate::system::query::output_within;

/// The options whose value is a separate word, and can precede the subcommand.
const SYSTEMCTL_OPTIONS: &str = "-C -H -M -n -o -p -P -s -t --capsule --check-inhibitors --host \
    --job-mode --kill-whom --lines --machine --output --property --root --signal --state --type";
const COMPOSE_OPTIONS: &str = "-f -p --ansi --env-file --file --parallel --profile --progress \
    --project-directory --project-name";

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The service that would run the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Launcher {
    /// systemd, as a unit that exists already.
    Systemctl,
    /// systemd, as a transient unit.
    SystemdRun,
    Docker,
}

impl Launcher {
    /// Returns the service that `command` hands its program to, if that is evident.
    pub(super) fn of(command: &[OsString]) -> Option<Self> {
        let words: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        match Self::from_words(&words)? {
            Self::Docker if is_podman(command.first()?) => None,
            launcher => Some(launcher),
        }
    }

    fn from_words(command: &[&str]) -> Option<Self> {
        let (program, arguments) = command.split_first()?;
        match Path::new(program).file_name()?.to_str()? {
            "systemctl" => match skip_options(arguments, SYSTEMCTL_OPTIONS) {
                ["start" | "restart", ..] => Some(Self::Systemctl),
                _ => None,
            },
            "systemd-run" => {
                let mut options = arguments.iter().take_while(|&&word| word != "--");
                if options.any(|&word| word == "--scope") { None } else { Some(Self::SystemdRun) }
            }
            "docker" => starts_container(arguments).then_some(Self::Docker),
            _ => None,
        }
    }

    /// Explains why the lock cannot guard the program, and what works instead.
    pub(super) fn explanation(self) -> String {
        let (service, remedy) = match self {
            Self::Systemctl => (
                "systemd",
                "Put `lock` into the program's own unit, as in the recipe \"Existing systemd unit\"",
            ),
            Self::SystemdRun => {
                ("systemd", "Put the program itself after `--`, as in the recipe \"Service\"")
            }
            Self::Docker => {
                ("Docker's daemon", "Put `lock` inside the container, as in the recipe \"Docker\"")
            }
        };
        format!(
            "this command only asks {service} to run the program, so it could outlive the unit, and \
             run on several machines at once. {remedy} (docs/recipes.md)"
        )
    }
}

fn starts_container(arguments: &[&str]) -> bool {
    match skip_options(arguments, DOCKER_OPTIONS) {
        ["run" | "start", ..] | ["container", "run" | "start", ..] => true,
        ["compose", rest @ ..] => matches!(skip_options(rest, COMPOSE_OPTIONS), ["up", ..]),
        _ => false,
    }
}

/// Returns whether a program called `docker` is really Podman, which has no daemon.
fn is_podman(program: &OsStr) -> bool {
    let Ok(path) = locate(program) else { return false };
    if path.canonicalize().is_ok_and(|target| target.ends_with("podman")) {
        return true;
    }

    // Podman prints the name by which it was called, whereas Docker prints `Docker version`.
    let version = output_within(Command::new(path).arg("--version"), VERSION_TIMEOUT);
    version.is_some_and(|text| text.contains("podman") || text.starts_with("docker version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_start_a_program_elsewhere_are_launchers() {
        let launcher = |line: &str| Launcher::from_words(&line.split(' ').collect::<Vec<_>>());
        for (line, expected) in [
            ("systemctl start app", Launcher::Systemctl),
            ("/bin/systemctl --wait -M box restart app", Launcher::Systemctl),
            ("systemd-run --wait app", Launcher::SystemdRun),
            ("systemd-run --wait -- app --scope", Launcher::SystemdRun),
            ("docker run --rm app", Launcher::Docker),
            ("docker -H unix:///run/d.sock start -a app", Launcher::Docker),
            ("docker container run app", Launcher::Docker),
            ("docker compose -f up.yaml --profile=web up", Launcher::Docker),
        ] {
            assert_eq!(launcher(line), Some(expected), "{line}");
        }

        for line in [
            "systemctl status start",
            "systemctl -H",
            "systemd-run -p Nice=5 --scope app",
            "docker exec app run",
            "docker --context run logs -f app",
            "docker compose -p up logs",
            "podman run app",
            "app docker run",
        ] {
            assert_eq!(launcher(line), None, "{line}");
        }
    }
}
