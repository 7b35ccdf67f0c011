//! The model of the installed unit, with which `check` and `setup` predict how the node would start.

use ringrift_wire::{Labels, NodeId};
use std::ffi::OsString;
use std::path::Path;

use super::environment::Environment;
use super::sandbox::Sandbox;
use super::setup::service::property;
use super::{command_line, launch};
use crate::config::{self, Config, Env, SEARCH_PATHS, STATE_DIRECTORY};
use crate::net::encryption::keyring::{Keyring, KeyringError};
use crate::startup::labels;
use crate::store;

/// The systemd service of this machine: its arguments, its environment and its sandbox.
#[derive(Default)]
pub struct InstalledUnit {
    /// The words of the command line, after expansion and without the command of `exec`.
    arguments: Vec<String>,
    pub environment: Environment,
    pub(super) sandbox: Sandbox,
    /// The command of `exec`, unless a wrapper starts the node and may change its environment.
    pub(super) command: Option<String>,
    /// The node's `PATH`, if it is known.
    pub(super) search_path: Option<OsString>,
    /// Whether the command line gives labels in a part of systemd's syntax that is not parsed here.
    pub(super) has_unclear_labels: bool,
}

impl InstalledUnit {
    /// Returns the service, if systemd has it and a configuration is installed.
    pub fn find() -> Option<Self> {
        if !Path::new("/run/systemd/system").exists() || !Path::new(SEARCH_PATHS[1]).exists() {
            return None;
        }
        let command = property("ExecStart");
        if !command.contains("ringrift-p2p ") {
            return None;
        }

        let mut service = Self::planned(property);
        let (node_command, work_command) = command_line::split_off_work(&command);
        if command_line::is_direct(&command) {
            service.command = work_command.map(str::to_owned);
        } else {
            service.search_path = None;
        }

        let variables = &service.environment.variables;
        service.arguments = command_line::expand(node_command, variables);
        let flags = service.label_flags();
        service.has_unclear_labels = flags.iter().any(|flag| flag.contains('$'))
            || (!flags.is_empty() && command_line::is_unclear(node_command, variables));
        Some(service)
    }

    /// Describes the service that `setup` is about to install. `setting` returns its settings.
    pub(super) fn planned(setting: impl Fn(&str) -> String) -> Self {
        let environment = Environment::new(&setting);
        let sandbox = Sandbox::new(&setting);
        let search_path = if setting("ExecSearchPath").is_empty() {
            launch::search_path(&environment, &sandbox)
        } else {
            None
        };
        Self { environment, sandbox, search_path, ..Self::default() }
    }

    /// Returns the value of an option, or of a variable, which a wrapper such as `env` may set on the
    /// command line.
    fn value_of(&self, key: &str) -> Option<String> {
        let on_command_line = command_line::values_of(key, &self.arguments).pop();
        let value = on_command_line.or_else(|| self.environment.get(key).map(str::to_owned));
        value.filter(|value| !value.trim().is_empty())
    }

    /// Returns the values of `--label` on the command line.
    pub(super) fn label_flags(&self) -> Vec<String> {
        command_line::values_of("--label", &self.arguments)
    }

    /// Returns whether the service runs the node with `exec`, which gives the leader work.
    pub fn runs_exec(&self) -> bool {
        // The installed unit starts the binary under the orchestrator's name.
        let names = ["ringrift-p2p", "p2p_orchestrator"];
        self.arguments
            .windows(2)
            .any(|pair| names.iter().any(|name| pair[0].ends_with(name)) && pair[1] == "exec")
    }

    /// Returns warnings if the service's command starts a container that the node cannot stop as it should.
    pub fn container_warnings(&self, config: &Config) -> Vec<String> {
        let Some(command) = &self.command else { return Vec::new() };
        let words: Vec<&str> = command.split(' ').collect();
        launch::container_warnings(&words, config)
    }

    /// Returns the environment in which the service runs the node.
    pub fn env(&self, shell_env: &Env) -> Env {
        let node = self.value_of("--node").or_else(|| self.value_of("RINGRIFT_NODE_ID"));
        let own = self.environment.node_env(&self.sandbox);
        Env {
            token: own.token,
            token_file: own.token_file,
            has_empty_token_variable: own.has_empty_token_variable,
            read_token: own.read_token,
            labels: own.labels,
            node,
            search_path: self.search_path.clone().or_else(|| shell_env.search_path.clone()),
            home: own.home,
            runs_in_home: own.runs_in_home,
            state_home: Some("/var/lib".into()),
            ..shell_env.clone()
        }
    }

    /// Returns the setting that makes the service start with other labels than the `saved` ones.
    pub fn label_override(&self, saved: &Labels) -> Option<&'static str> {
        let flags = self.label_flags();
        match labels::given(&flags, &self.env(&Env::default())) {
            Ok(None) => None,
            Ok(Some(labels)) if labels == *saved => None,
            _ if flags.is_empty() => Some("RINGRIFT_LABELS"),
            _ => Some("--label"),
        }
    }

    /// Reports `path` if the unit's sandbox hides it.
    fn hidden_path(&self, path: &Path) -> Option<String> {
        self.sandbox.why_hidden(path).map(|reason| format!("{reason}: move it"))
    }

    /// Reports the hooks and the health check that the unit's sandbox hides.
    pub(super) fn hidden_programs(&self, config: &Config) -> Vec<String> {
        config.programs().filter_map(|(_, program)| self.hidden_path(Path::new(program))).collect()
    }

    /// Reports the key file and the data directory if the unit's sandbox hides or protects them.
    pub(super) fn sandbox_errors(&self, config: &Config) -> Vec<String> {
        let mut errors = Vec::new();
        if let Some(key_file) = &config.gossip.key_file {
            errors.extend(self.hidden_path(key_file));
        }
        if let Some(dir) = &config.data_dir {
            errors.extend(self.sandbox.why_read_only(dir));
        }
        errors
    }

    /// Reports a key file or a vote store with which the node could not start. With
    /// `hands_over_key`, the key is about to get the right owner.
    ///
    /// Unlike [`predict`](super::prediction::predict), this must never be wrong, because it prevents an upgrade. It therefore
    /// skips the files that may look different to the service.
    pub(super) fn unusable_file_error(
        &self,
        config: &Config,
        me: NodeId,
        hands_over_key: bool,
    ) -> Option<String> {
        if self.sandbox.has_own_mounts || self.location_override().is_some() {
            return None;
        }

        if let Some(path) = &config.gossip.key_file
            && !path.starts_with("/run")
            && self.sandbox.why_hidden(path).is_none()
            && property("ExecStartPre").is_empty()
            && let Some(error) = self.key_error(path, hands_over_key)
        {
            return Some(error.to_string());
        }

        let data_dir =
            config::data_dir(None, config.data_dir.as_deref(), me, &Env::from_process())?;
        let error = store::stored_voters(&data_dir, me).err()?;
        error.is_wrong_file_type().then(|| error.to_string())
    }

    pub(super) fn key_error(&self, path: &Path, hands_over_key: bool) -> Option<KeyringError> {
        // `setup` opens a closed configuration directory to the service itself.
        if !hands_over_key && self.sandbox.user().is_some() && self.sandbox.run(|| path.exists()) {
            return self.sandbox.run(|| Keyring::read(path).err());
        }
        Keyring::read(path).err().filter(|error| !error.depends_on_user())
    }

    /// Returns the setting with which the service keeps its files where `setup` does not look.
    pub(super) fn location_override(&self) -> Option<&'static str> {
        let usual_paths = [
            ("--data-dir", STATE_DIRECTORY),
            ("--config", SEARCH_PATHS[1]),
            ("RINGRIFT_CONFIG", SEARCH_PATHS[1]),
        ];
        for (setting, usual_path) in usual_paths {
            if self.value_of(setting).is_some_and(|path| !Path::new(&path).starts_with(usual_path))
            {
                return Some(setting);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_is_recognized_only_as_the_subcommand() {
        for (command, expected) in [
            ("/usr/bin/ringrift-p2p exec -- worker", true),
            ("p2p_orchestrator exec $RINGRIFT_OPTIONS -- worker", true),
            ("p2p_orchestrator run --node exec", false),
            ("/bin/sh -c exec ringrift-p2p run", false),
        ] {
            let arguments = command.split(' ').map(str::to_owned).collect();
            let service = InstalledUnit { arguments, ..InstalledUnit::default() };
            assert_eq!(service.runs_exec(), expected, "{command}");
        }
    }
}
