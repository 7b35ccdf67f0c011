//! Checks the working directory and the `PATH` of the installed service, and the program that it runs
//! under `exec`.

use rustix::fs::Access;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::sandbox::Sandbox;
use super::setup::service::property;
use crate::config::Config;
use crate::process::container::command_line::{AttachedRun, is_docker};
use crate::work::container::stop_timeout_warning;

/// The `PATH` that systemd gives a service.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The settings with which systemd creates directories at each start, and where it does so.
const CREATED_DIRECTORIES: [(&str, &str); 4] = [
    ("StateDirectory", "/var/lib"),
    ("RuntimeDirectory", "/run"),
    ("CacheDirectory", "/var/cache"),
    ("LogsDirectory", "/var/log"),
];

/// The outcome of [`check_program`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProgramCheck {
    Passed,
    Failed(String),
    /// The program's path depends on a variable whose value is not known.
    Unknown,
}

/// Returns the directory in which the service would start.
///
/// # Errors
/// Explains why systemd would fail to enter it.
pub(super) fn working_directory(sandbox: &Sandbox) -> Result<PathBuf, String> {
    // `systemctl show` marks an optional directory with `!`.
    let setting = property("WorkingDirectory");
    let is_optional = setting.starts_with('!');
    let directory = match (setting.trim_start_matches('!'), sandbox.user()) {
        ("~", Some(user)) => user.dir.clone(),
        ("" | "~", _) => PathBuf::from("/"),
        (path, _) => PathBuf::from(path),
    };

    match sandbox.why_inaccessible(&directory, Access::EXEC_OK) {
        None => Ok(directory),
        Some(_) if is_created_by_systemd(&directory) => Ok(directory),
        Some(_) if is_optional => Ok(PathBuf::from("/")),
        Some(reason) => Err(format!("cannot enter the service's `WorkingDirectory=`: {reason}")),
    }
}

fn is_created_by_systemd(directory: &Path) -> bool {
    CREATED_DIRECTORIES.iter().any(|(key, parent)| {
        property(key).split_whitespace().any(|name| directory == Path::new(parent).join(name))
    })
}

/// Returns the `PATH` in `environment`, without the directories that `sandbox` hides. Returns `None`
/// if it cannot be determined.
pub(super) fn search_path(environment: &Environment, sandbox: &Sandbox) -> Option<OsString> {
    if environment.is_incomplete {
        return None;
    }
    let path = environment.get("PATH").unwrap_or(DEFAULT_PATH);

    // A mount of its own may show the service a part of a hidden directory.
    let is_visible = |entry: &PathBuf| sandbox.has_own_mounts || !sandbox.hides_contents(entry);
    env::join_paths(env::split_paths(path).filter(is_visible)).ok()
}

/// Checks the program of `command`, which is what `systemctl show` prints after `exec --`.
pub(super) fn check_program(
    command: &str,
    search_path: Option<&OsStr>,
    directory: &Path,
    sandbox: &Sandbox,
) -> ProgramCheck {
    let first_word = command.split(' ').next().unwrap_or_default();
    if first_word.contains('$') {
        return ProgramCheck::Unknown;
    }

    let candidates: Vec<PathBuf> = if first_word.contains('/') {
        // `systemctl show` omits the quotes, so the path may extend over several words.
        let ends = command.match_indices(' ').map(|(index, _)| index).chain([command.len()]);
        ends.map(|end| directory.join(command[..end].replace("$$", "$"))).collect()
    } else {
        let Some(search_path) = search_path else { return ProgramCheck::Unknown };
        env::split_paths(search_path).map(|entry| directory.join(entry).join(first_word)).collect()
    };

    let program = match candidates.into_iter().find(|file| file.is_file()) {
        Some(file) => file,
        None if first_word.contains('/') => directory.join(first_word),
        None => {
            return ProgramCheck::Failed(format!(
                "program `{first_word}` not found in the service's PATH"
            ));
        }
    };
    sandbox.why_not_runnable(&program).map_or(ProgramCheck::Passed, ProgramCheck::Failed)
}

/// Returns warnings if `command`, the command of `exec`, starts a container that the node cannot stop
/// as its options ask.
pub(super) fn container_warnings(command: &[impl AsRef<OsStr>], config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(run) = AttachedRun::parse(command) {
        warnings.extend(run.restart_conflict().map(|conflict| conflict.explanation.to_owned()));
        warnings.extend(stop_timeout_warning(run, config));
    } else if command.first().is_some_and(is_docker) && config.hooks.on_lose.is_none() {
        warnings.push(
            "killing `docker` does not stop its container, which can then overlap with the next \
             leader's: use an attached `docker run`, as in \"A coordinator in a container\" in \
             docs/recipes.md, or stop the container in `hooks.on_lose`"
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_a_container_that_nothing_stops_draws_a_warning() {
        for (command, hooks, is_expected) in [
            ("docker run app", "", false),
            ("docker run --restart on-failure app", "on_lose: [/bin/true]", true),
            ("docker compose up", "", true),
            ("/usr/bin/docker run -d app", "on_gain: [/bin/true]", true),
            ("/usr/bin/docker compose up", "on_lose: [/bin/true]", false),
            ("/opt/docker/start-docker", "", false),
        ] {
            let config =
                crate::config::parse(&format!("voters: [a]\nhooks: {{{hooks}}}")).unwrap().config;
            let words: Vec<&str> = command.split(' ').collect();
            assert_eq!(!container_warnings(&words, &config).is_empty(), is_expected, "{command}");
        }
    }

    #[test]
    fn advised_grace_period_covers_the_stop_timeout() {
        let warnings = |hooks: &str| {
            let text = format!("voters: [a]\nhooks: {{{hooks}}}");
            let config = crate::config::parse(&text).unwrap().config;
            container_warnings(&["docker", "run", "--stop-timeout", "60", "app"], &config).concat()
        };
        for (hook, allowed, grace) in [("", "14.8 s", 61), ("on_lose: [/bin/true],", "7.4 s", 121)]
        {
            let warning = warnings(hook);
            assert!(warning.contains(&format!("after {allowed}")), "{warning}");
            assert!(warning.contains(&format!("`hooks.grace` to {grace}s")), "{warning}");
            assert_ne!(warnings(&format!("{hook} grace: {}s", grace - 1)), "");
            assert_eq!(warnings(&format!("{hook} grace: {grace}s")), "");
        }
    }

    #[test]
    fn advice_names_a_fixed_lease_that_the_grace_period_would_not_fit() {
        let parse = |lease: &str, hooks: &str| {
            let text = format!("voters: [a]\nelection: {{lease: {lease}}}\nhooks: {{{hooks}}}");
            crate::config::parse(&text)
        };
        for (lease, fits) in [("20s", false), ("40s", false), ("60s", true)] {
            let config = parse(lease, "").unwrap().config;
            let command = ["docker", "run", "--stop-timeout", "30", "app"];
            let warning = container_warnings(&command, &config).concat();

            assert!(warning.contains("`hooks.grace` to 31s"), "{warning}");
            assert_eq!(parse(lease, "grace: 31s").is_ok(), fits, "{lease}");
            assert_eq!(warning.contains("`election.lease`"), !fits, "{warning}");
            assert_eq!(warning.contains("failover"), !fits, "{warning}");
        }
    }

    #[test]
    fn finds_the_program_as_the_service_would() {
        let directory = tempfile::tempdir().unwrap();
        symlink("/bin/sh", directory.path().join("my worker")).unwrap();
        let check = |command| {
            check_program(
                command,
                Some(DEFAULT_PATH.as_ref()),
                directory.path(),
                &Sandbox::default(),
            )
        };

        for command in ["sh -c true ;", "/bin/sh ;", "./my worker --all ;"] {
            assert_eq!(check(command), ProgramCheck::Passed, "{command}");
        }
        assert_eq!(check("${VENV}/bin/python ;"), ProgramCheck::Unknown);
        assert!(matches!(check("./worker ;"), ProgramCheck::Failed(_)));
    }
}
