//! Assembles the service's environment from the same sources as systemd, in the same order.

use ringrift_client::environment_file::{self, EnvironmentFile, PATH, SINGLE_LINE_COMMENTS};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::command_line;
use super::lost_lines::Losses;
use super::sandbox::Sandbox;
use super::setup::service::{manager_environment, manager_version, property};
use crate::config::{Env, STATE_DIRECTORY};

/// The environment with which the service would start.
#[derive(Default)]
pub struct Environment {
    pub(super) variables: BTreeMap<String, String>,
    /// The environment files that this user may not read.
    pub(super) denied_files: Vec<PathBuf>,
    /// Whether any file could not be read. Its name may be a pattern, or it may be created at each
    /// start.
    pub(super) is_incomplete: bool,
    pub losses: Losses,
}

impl Environment {
    /// Returns the environment of the installed unit.
    pub(super) fn installed() -> Self {
        Self::new(property)
    }

    /// Returns the environment of the unit whose settings `setting` returns.
    pub(super) fn new(setting: impl Fn(&str) -> String) -> Self {
        let mut environment = Self::default();
        // systemd replaces the manager's `HOME` with that of the service's user.
        for line in manager_environment().lines().filter(|line| !line.starts_with("HOME=")) {
            environment.assign(&command_line::split(&line.replacen("=$'", "='", 1)).concat());
        }
        for assignment in command_line::split(&setting("Environment")) {
            environment.assign(&assignment);
        }

        let paths = file_paths();
        let mut files = Vec::new();
        for path in &paths {
            let Some(bytes) = environment.read(path) else { continue };
            let file = parse(&bytes);
            for assignment in file.accepted() {
                environment.variables.insert(assignment.name.clone(), assignment.value.clone());
            }
            files.push((path, bytes, file));
        }
        for (path, bytes, file) in files {
            environment.losses.add(path, &bytes, &file, &environment.variables);
        }

        for unset in command_line::split(&setting("UnsetEnvironment")) {
            let variables = &mut environment.variables;
            variables.retain(|name, value| *name != unset && format!("{name}={value}") != unset);
        }
        if !paths.iter().any(|path| path == Path::new(PATH))
            && !command_line::is_direct(&property("ExecStart"))
        {
            environment.add_sourced_file();
        }
        environment
    }

    fn assign(&mut self, assignment: &str) {
        if let Some((name, value)) = assignment.split_once('=') {
            self.variables.insert(name.to_owned(), value.to_owned());
        }
    }

    fn read(&mut self, path: &Path) -> Option<Vec<u8>> {
        let error = match environment_file::read(path) {
            Ok(bytes) => return Some(bytes),
            Err(error) => error.kind(),
        };
        if error == ErrorKind::PermissionDenied {
            self.denied_files.push(path.to_owned());
        }
        self.is_incomplete |= error != ErrorKind::NotFound || path != Path::new(PATH);
        None
    }

    /// Adds the literal values of the default file, which a start script probably sources if the unit
    /// does not name it. A shell needs `export` there.
    fn add_sourced_file(&mut self) {
        let Some(bytes) = self.read(Path::new(PATH)) else { return };
        for assignment in EnvironmentFile::parse(&bytes).assignments {
            if !assignment.value.contains(['$', '`']) {
                let name = assignment.name.trim_start_matches("export ");
                self.variables.insert(name.to_owned(), assignment.value);
            }
        }
    }

    /// Returns the value of a variable.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Returns what a node with this environment sees if it runs in `sandbox`.
    pub(super) fn node_env(&self, sandbox: &Sandbox) -> Env {
        let mut env = Env::from_variables(|name| Some(self.get(name)?.into()));
        // systemd provides a credential only to the running service.
        env.token_file.take_if(|file| file.starts_with("/run/credentials"));

        if env.home.is_none() {
            env.home = sandbox.visible_home();
        }
        // After a change of user, systemd hands this directory over only at the next start.
        env.home
            .take_if(|home| home == Path::new(STATE_DIRECTORY) && !home.join(".ringrift").exists());
        env
    }
}

/// Parses an environment file as this machine's systemd does.
pub(super) fn parse(bytes: &[u8]) -> EnvironmentFile {
    // The releases differ only in how they treat a backslash.
    let version = if bytes.contains(&b'\\') { manager_version() } else { None };
    EnvironmentFile::parse_as(version.unwrap_or(SINGLE_LINE_COMMENTS), bytes)
}

/// Returns the unit's environment files, or that of the unit that `setup` is about to install.
fn file_paths() -> Vec<PathBuf> {
    let listed = property("EnvironmentFiles");
    if listed.is_empty() && property("LoadState") != "loaded" {
        return vec![PATH.into()];
    }
    let paths = listed.lines().map(|line| line.rsplit_once(" (").map_or(line, |(path, _)| path));
    paths.map(PathBuf::from).collect()
}
