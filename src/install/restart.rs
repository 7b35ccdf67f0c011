//! Predicts whether the node on this machine would start with a given configuration.
//!
//! `check` usually runs as root in a shell, whereas the service runs as another user in a sandbox.
//! So the checks of [`preflight`] are repeated with the service's view of the machine.

use core::net::{Ipv6Addr, SocketAddr};
use ringrift_wire::{Labels, NodeId};
use rustix::fs::{Access, access};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::command_line;
use super::launch::{self, ProgramCheck};
use super::sandbox::Sandbox;
use super::setup::service::property;
use super::setup::{environment_file, work};
use crate::config::member_options::MemberOptions;
use crate::config::{self, Config, Env, SEARCH_PATHS, STATE_DIRECTORY};
use crate::exit::Failure;
use crate::net::bind_addr;
use crate::net::encryption::keyring::{Keyring, KeyringError};
use crate::net::ports::{self, Transport};
use crate::startup::{labels, preflight};
use crate::store::{self, StoreError};
use crate::system::accounts;

/// The systemd service of this machine.
#[derive(Default)]
pub struct Service {
    sandbox: Sandbox,
    /// The command of `exec`, unless a wrapper starts the node and may change its environment.
    command: Option<String>,
    /// The node's own arguments and its environment, split into words.
    words: Vec<String>,
    /// The service's environment variables, unless this user may not read them.
    variables: Option<BTreeMap<String, String>>,
    /// The node's `PATH`, if it is known.
    search_path: Option<OsString>,
    /// The values of `--label` on the service's command line.
    label_flags: Vec<String>,
    /// Whether the command line has syntax that makes `label_flags` unreliable.
    has_unclear_flags: bool,
}

impl Service {
    /// Returns the service, if systemd has it and a configuration is installed.
    pub fn find() -> Option<Self> {
        if !Path::new("/run/systemd/system").exists() || !Path::new(SEARCH_PATHS[1]).exists() {
            return None;
        }
        let command = property("ExecStart");
        if !command.contains("ringrift-p2p ") {
            return None;
        }

        let variables = variables();
        let known_variables = variables.clone().unwrap_or_default();
        let arguments = command_line::expand(&command, &known_variables);
        let label_flags = command_line::values_of("--label", &arguments);
        let has_unclear_flags = command_line::is_unclear(&command, &known_variables)
            || label_flags.iter().any(|flag| flag.contains('$'));

        let (node_command, work_command) = match command.split_once(" -- ") {
            Some((node, work)) if node.contains(" exec") => (node, Some(work)),
            _ => (command.as_str(), None),
        };
        let is_direct = node_command.contains("ringrift-p2p ; argv[]=");

        let defaults = fs::read_to_string(environment_file::PATH).unwrap_or_default();
        let defaults: Vec<&str> = defaults.lines().filter(|line| !line.starts_with('#')).collect();
        let text = format!("{} {} {node_command}", property("Environment"), defaults.join(" "));
        let words = text.split([' ', '=', '"', '\'']).filter(|word| !word.is_empty());

        let sandbox = Sandbox::new(property);
        Some(Self {
            search_path: if is_direct { launch::search_path(property, &sandbox) } else { None },
            sandbox,
            command: if is_direct { work_command.map(str::to_owned) } else { None },
            words: words.map(str::to_owned).collect(),
            variables,
            label_flags,
            has_unclear_flags,
        })
    }

    /// Describes the service that `setup` is about to install. `setting` returns its settings.
    pub(super) fn planned(setting: impl Fn(&str) -> String) -> Self {
        let sandbox = Sandbox::new(&setting);
        Self { search_path: launch::search_path(setting, &sandbox), sandbox, ..Self::default() }
    }

    fn value_of(&self, key: &str) -> Option<&str> {
        self.words.windows(2).rfind(|pair| pair[0] == key).map(|pair| pair[1].as_str())
    }

    /// Returns whether the service runs the node with `exec`, which gives the leader work.
    pub fn runs_exec(&self) -> bool {
        // The installed unit starts the binary under the orchestrator's name.
        let names = ["ringrift-p2p", "p2p_orchestrator"];
        self.words
            .windows(2)
            .any(|pair| names.iter().any(|name| pair[0].ends_with(name)) && pair[1] == "exec")
    }

    /// Returns a warning if the service's command starts a container that nothing stops.
    pub fn container_warning(&self, config: &Config) -> Option<String> {
        launch::container_warning(self.command.as_ref()?.split(' ').next()?, config)
    }

    /// Returns the environment in which the service runs the node.
    pub fn env(&self, shell_env: &Env) -> Env {
        let node = self.value_of("--node").or_else(|| self.value_of("RINGRIFT_NODE_ID"));
        let own = own_env(&self.variables.clone().unwrap_or_default(), &self.sandbox);
        Env {
            token: own.token,
            token_file: own.token_file,
            has_empty_token_variable: own.has_empty_token_variable,
            read_token: own.read_token,
            labels: own.labels,
            node: node.map(str::to_owned),
            search_path: self.search_path.clone().or_else(|| shell_env.search_path.clone()),
            home: own.home,
            runs_in_home: own.runs_in_home,
            state_home: Some("/var/lib".into()),
            ..shell_env.clone()
        }
    }

    /// Returns the setting that makes the service start with other labels than the `saved` ones.
    pub fn label_override(&self, saved: &Labels) -> Option<&'static str> {
        match labels::given(&self.label_flags, &self.env(&Env::default())) {
            Ok(None) => None,
            Ok(Some(labels)) if labels == *saved => None,
            _ if self.label_flags.is_empty() => Some("RINGRIFT_LABELS"),
            _ => Some("--label"),
        }
    }

    /// Returns whether the labels are given in a part of systemd's syntax that is not parsed here.
    fn has_unclear_labels(&self) -> bool {
        if self.has_unclear_flags && self.value_of("--label").is_some() {
            return true;
        }
        let list = self.env(&Env::default()).labels;
        self.label_flags.is_empty() && list.is_some_and(|list| environment_file::is_unclear(&list))
    }

    /// Reports `path` if the unit's sandbox hides it.
    fn hidden_path(&self, path: &Path) -> Option<String> {
        self.sandbox.why_hidden(path).map(|reason| format!("{reason}: move it"))
    }

    /// Reports the hooks and the health check that the unit's sandbox hides.
    fn hidden_programs(&self, config: &Config) -> Vec<String> {
        config.programs().filter_map(|(_, program)| self.hidden_path(Path::new(program))).collect()
    }

    /// Adds what is wrong with the working directory and with the command of `exec`.
    fn check_launch(&self, is_root: bool, prediction: &mut Prediction) {
        if !is_root || self.sandbox.has_own_mounts {
            if self.command.is_some() {
                let reason = if is_root {
                    "the service has mounts of its own"
                } else {
                    "run this command with sudo"
                };
                prediction
                    .unchecked
                    .push(format!("the command of `exec` was not checked: {reason}"));
            }
            return;
        }

        let directory = match launch::working_directory(&self.sandbox) {
            Ok(directory) => directory,
            Err(error) => {
                prediction.startup_errors.push(error);
                return;
            }
        };

        let Some(command) = &self.command else { return };
        match launch::check_program(command, self.search_path.as_deref(), &directory, &self.sandbox)
        {
            ProgramCheck::Passed => {}
            ProgramCheck::Failed(reason) => {
                prediction
                    .program_errors
                    .push(format!("cannot run the command of `exec`: {reason}"));
            }
            ProgramCheck::Unknown => {
                let note = "the command of `exec` was not checked: its path depends on a variable";
                prediction.unchecked.push(note.to_owned());
            }
        }
    }

    /// Reports the key file and the data directory if the unit's sandbox hides or protects them.
    fn sandbox_errors(&self, config: &Config) -> Vec<String> {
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
    /// Unlike [`predict`], this must never be wrong, because it prevents an upgrade. It therefore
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

    fn key_error(&self, path: &Path, hands_over_key: bool) -> Option<KeyringError> {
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
            if self.value_of(setting).is_some_and(|path| !Path::new(path).starts_with(usual_path)) {
                return Some(setting);
            }
        }
        None
    }
}

/// Reports the service's user if that account does not exist.
pub(super) fn missing_user_error() -> Option<String> {
    let user = property("User");
    if user.is_empty() || !accounts::is_missing(&user) || property("DynamicUser") == "yes" {
        return None;
    }
    let remedy = match work::DropIn::installed() {
        Some(drop_in) if drop_in.account() == user => "choose another with `setup --user NAME`",
        _ => "correct `User=`",
    };
    Some(format!("the service's user, {user}, does not exist: create that account, or {remedy}"))
}

/// Returns the service's environment variables, unless this user may not read them.
pub(super) fn variables() -> Option<BTreeMap<String, String>> {
    let defaults = match fs::read_to_string(environment_file::PATH) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
        result => result.unwrap_or_default(),
    };
    let unit_variables = command_line::split(&property("Environment"));
    let assignments = unit_variables.iter().map(String::as_str).chain(defaults.lines());
    Some(environment_file::parse(assignments))
}

/// Returns the environment of a node that has these variables, and runs in `sandbox`.
pub(super) fn own_env(variables: &BTreeMap<String, String>, sandbox: &Sandbox) -> Env {
    let mut env = Env::from_variables(|name| Some(variables.get(name)?.into()));
    // systemd provides a credential only to the running service.
    env.token_file.take_if(|file| file.starts_with("/run/credentials"));

    if env.home.is_none() {
        env.home = sandbox.visible_home();
    }
    // After a change of user, systemd hands this directory over only at the next start.
    env.home.take_if(|home| home == Path::new(STATE_DIRECTORY) && !home.join(".ringrift").exists());
    env
}

/// The result of [`predict`].
#[derive(Default)]
pub struct Prediction {
    /// The errors that would keep the node from starting.
    pub startup_errors: Vec<String>,
    /// The programs that the node could not run, although it would start.
    pub program_errors: Vec<String>,
    /// A note on each file or setting that could not be checked.
    pub unchecked: Vec<String>,
    /// The warnings about labels that the node would log.
    pub label_warnings: Vec<String>,
}

/// Checks whether node `me` would start on this machine. If `is_deployed`, also checks that no
/// other program holds its ports.
pub fn predict(
    config: &Config,
    me: NodeId,
    env: &Env,
    service: Option<&Service>,
    is_deployed: bool,
) -> Prediction {
    let is_other_user = !env.is_root
        && (service.is_some() || config.path.as_ref().is_some_and(|path| path.starts_with("/etc")));
    let mut config = config.clone();
    let mut env = env.clone();
    let mut unchecked = Vec::new();
    if is_other_user {
        // Another user's node does not look for tokens in this user's home.
        env.home = None;
        for secret in [&mut config.gossip.key_file, &mut env.token_file] {
            if let Some(file) = secret.take_if(|file| is_denied(file)) {
                unchecked.push(unchecked_note(&file));
            }
        }
    }
    if service.is_some_and(|service| service.variables.is_none()) {
        unchecked.push(unchecked_note(Path::new(environment_file::PATH)));
    }

    let errors = match service {
        Some(service) => service.sandbox.run(|| run_preflight(&config, me, &env)),
        None => run_preflight(&config, me, &env),
    };
    let mut prediction = Prediction {
        startup_errors: errors.startup,
        program_errors: errors.programs,
        unchecked,
        label_warnings: Vec::new(),
    };
    if let Some(service) = service {
        prediction.startup_errors.extend(missing_user_error());
        prediction.startup_errors.extend(service.sandbox_errors(&config));
        prediction.program_errors.extend(service.hidden_programs(&config));
    }

    if preflight::needs_programs_to_start(&config, me) {
        let mut errors = core::mem::take(&mut prediction.program_errors);
        errors.retain(|error| !prediction.startup_errors.contains(error));
        prediction.startup_errors.extend(errors);
    }
    // The permissions of the user who runs `check` say nothing about another user's node.
    if !is_other_user {
        prediction.program_errors.extend(errors.permissions);
    }
    if let Some(service) = service {
        service.check_launch(env.is_root, &mut prediction);
        prediction.program_errors.extend(work::virtual_ip_error(&config));
    }

    match startup_labels(&config, &env, service) {
        Ok(Some(labels)) => prediction.label_warnings = labels::warnings(&labels),
        Ok(None) => prediction.unchecked.push(
            "the service's labels were not checked, because they use systemd's quoting, escapes \
             or variables"
                .to_owned(),
        ),
        Err(failure) => prediction.startup_errors.push(failure.message),
    }

    match bind_addr::resolve(&config, me) {
        Err(error) => prediction.startup_errors.push(error.to_string()),
        Ok(bind) if is_deployed => {
            prediction.startup_errors.extend(ports_in_use(&config, me, bind, true));
        }
        Ok(_) => {}
    }
    prediction
}

/// Like [`predict`], for a node that `setup` has yet to install, and to give its key. `service` is
/// the [planned](Service::planned) one. Unless the node `may_be_running`, its ports must be free.
pub(super) fn predict_after_setup(
    config: &Config,
    me: NodeId,
    service: Option<&Service>,
    may_be_running: bool,
) -> Prediction {
    let mut prediction = Prediction::default();
    let mut env = Env::from_process();
    match service {
        None => {
            let key_error =
                config.gossip.key_file.as_deref().and_then(|path| Keyring::read(path).err());
            prediction.startup_errors.extend(key_error.map(|error| error.to_string()));
            prediction.program_errors = preflight::program_errors(config, &env);
        }
        // Its files may look different to the service.
        Some(service) if service.sandbox.has_own_mounts => {}
        Some(service) => {
            if let Some(path) = &config.gossip.key_file
                && !path.starts_with("/run/credentials")
                && let Some(error) = service.key_error(path, true)
            {
                prediction.startup_errors.push(error.to_string());
            }
            prediction.startup_errors.extend(service.sandbox_errors(config));

            env.search_path = service.search_path.clone().or(env.search_path);
            let errors = &mut prediction.program_errors;
            errors.extend(service.sandbox.run(|| preflight::program_errors(config, &env)));
            errors.extend(service.sandbox.run(|| preflight::permission_errors(config, &env)));
            errors.extend(service.hidden_programs(config));
        }
    }

    match bind_addr::resolve(config, me) {
        Ok(bind) => {
            prediction.startup_errors.extend(ports_in_use(config, me, bind, may_be_running));
        }
        Err(error) => prediction.startup_errors.push(error.to_string()),
    }
    prediction
}

fn is_denied(file: &Path) -> bool {
    access(file, Access::READ_OK).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

fn unchecked_note(file: &Path) -> String {
    format!("{} was not checked: run this command with sudo", file.display())
}

struct PreflightErrors {
    startup: Vec<String>,
    programs: Vec<String>,
    permissions: Vec<String>,
}

/// Runs the checks whose results depend on the credentials of the current thread.
fn run_preflight(config: &Config, me: NodeId, env: &Env) -> PreflightErrors {
    let mut startup = preflight::startup_errors(config, Some(me), env);
    if let Some(path) = &config.path
        && path.starts_with("/etc")
        && let Err(error) = fs::File::open(path)
    {
        startup.push(format!("the service cannot read {}: {error}", path.display()));
    }

    if let Some(dir) = config::data_dir(None, config.data_dir.as_deref(), me, env) {
        match store::stored_voters(&dir, me) {
            Err(error) if error.is_wrong_file_type() => startup.push(error.to_string()),
            // Other I/O errors are ignored, because systemd gives the service's user ownership of the
            // state directory at each start.
            Ok(_) | Err(StoreError::Io { .. }) => {}
            Err(error) => startup.push(error.to_string()),
        }
    }

    PreflightErrors {
        startup,
        programs: preflight::program_errors(config, env),
        permissions: preflight::permission_errors(config, env),
    }
}

/// Returns the labels with which the node would start, or `None` if they cannot be determined.
fn startup_labels(
    config: &Config,
    env: &Env,
    service: Option<&Service>,
) -> Result<Option<Labels>, Failure> {
    let (flags, config_path) = match service {
        // The file being checked may be a replacement that is not installed yet.
        Some(service) => (service.label_flags.as_slice(), Some(Path::new(SEARCH_PATHS[1]))),
        None => (&[][..], config.path.as_deref()),
    };
    let saved = MemberOptions::load(config_path)?.labels;

    if service.is_some_and(Service::has_unclear_labels) {
        return Ok(None);
    }
    Ok(Some(labels::given(flags, env)?.unwrap_or(saved)))
}

/// Reports the node's ports that are bound, except by a node if this one `may_be_running`.
fn ports_in_use(
    config: &Config,
    me: NodeId,
    bind: bind_addr::BindAddrs,
    may_be_running: bool,
) -> Vec<String> {
    let Some(host) = config.hosts.get(&me) else { return Vec::new() };
    let unspecified = Ipv6Addr::UNSPECIFIED.into();
    let required_ports =
        [(Transport::Udp, bind.gossip, host.port), (Transport::Tcp, bind.http, host.http_port)];

    let mut errors = Vec::new();
    for (transport, ip, port) in required_ports {
        let ip = ports::address_to_bind(host.address.ip().unwrap_or(unspecified), ip)
            .unwrap_or(unspecified);
        let Some(holder) = ports::holder(transport, SocketAddr::new(ip, port)) else { continue };
        let Ok(arguments) = fs::read(format!("/proc/{}/cmdline", holder.pid)) else { continue };
        let is_node = arguments.split(|byte| *byte == 0).any(|word| word == b"--supervised");
        if !is_node || !may_be_running {
            errors.push(format!("{transport} port {port} is taken by {holder}"));
        }
    }
    errors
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
            let words = command.split(' ').map(str::to_owned).collect();
            let service = Service { words, ..Service::default() };
            assert_eq!(service.runs_exec(), expected, "{command}");
        }
    }
}
