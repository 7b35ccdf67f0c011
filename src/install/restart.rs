//! Predicts whether the node on this machine would start with a given configuration.
//!
//! `check` usually runs as root in a shell, whereas the service runs as another user in a sandbox.
//! So the checks of [`preflight`] are repeated with the service's view of the machine.

use core::net::{Ipv6Addr, SocketAddr};
use ringrift_wire::{Labels, NodeId};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::command_line;
use super::setup::environment_file;
use super::setup::service::property;
use crate::config::member_options::MemberOptions;
use crate::config::{self, Config, Env, Probe, SEARCH_PATHS};
use crate::exit::Failure;
use crate::net::bind_addr;
use crate::net::ports::{self, Transport};
use crate::startup::{labels, preflight};
use crate::store::{self, StoreError};

/// The systemd service of this machine.
pub struct Service {
    /// The user that the service runs as, or `None` for root.
    user: Option<String>,
    /// The service's command line and environment, split into words.
    words: Vec<String>,
    /// The service's environment variables, unless this user may not read them.
    variables: Option<BTreeMap<String, String>>,
    /// The values of `--label` on the service's command line.
    label_flags: Vec<String>,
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
        let defaults = fs::read_to_string(environment_file::PATH);
        let is_denied =
            defaults.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        let (defaults, environment) = (defaults.unwrap_or_default(), property("Environment"));
        let unit_variables = command_line::split(&environment);
        let assignments = unit_variables.iter().map(String::as_str).chain(defaults.lines());
        let variables = (!is_denied).then(|| environment_file::parse(assignments));
        let arguments = command_line::expand(&command, &variables.clone().unwrap_or_default());
        let label_flags = command_line::values_of("--label", &arguments);
        let defaults: Vec<&str> = defaults.lines().filter(|line| !line.starts_with('#')).collect();
        let text = format!("{environment} {} {command}", defaults.join(" "));
        let words = text.split([' ', '=', '"', '\'']).filter(|word| !word.is_empty());
        let user =
            Some(property("User")).filter(|user| !["", "root", "0"].contains(&user.as_str()));
        Some(Self { user, words: words.map(str::to_owned).collect(), variables, label_flags })
    }

    fn value_of(&self, key: &str) -> Option<&str> {
        self.words.windows(2).rfind(|pair| pair[0] == key).map(|pair| pair[1].as_str())
    }

    /// Returns whether the service runs the node with `exec`, which gives the leader work.
    pub fn runs_exec(&self) -> bool {
        // The installed unit gives the binary its legacy name.
        let names = ["ringrift-p2p", "p2p_orchestrator"];
        self.words
            .windows(2)
            .any(|pair| names.iter().any(|name| pair[0].ends_with(name)) && pair[1] == "exec")
    }

    /// Returns the environment in which the service runs the node.
    pub fn env(&self, shell_env: &Env) -> Env {
        let node = self.value_of("--node").or_else(|| self.value_of("RINGRIFT_NODE_ID"));
        let own = Env::from_variables(|name| Some(self.variables.as_ref()?.get(name)?.into()));
        Env {
            token: own.token,
            // systemd provides a credential only to the running service.
            token_file: own.token_file.filter(|file| !file.starts_with("/run/credentials")),
            has_empty_token_variable: own.has_empty_token_variable,
            read_token: own.read_token,
            labels: own.labels,
            node: node.map(str::to_owned),
            home: Some(if self.user.is_some() { "/var/lib/ringrift-p2p" } else { "/root" }.into()),
            state_home: Some("/var/lib".into()),
            ..shell_env.clone()
        }
    }

    /// Returns the setting that makes the service start with other labels than the `saved` ones.
    pub fn label_override(&self, saved: &Labels) -> Option<&'static str> {
        let given = labels::given(&self.label_flags, &self.env(&Env::default()));
        if given.is_ok_and(|given| given.is_none_or(|labels| labels == *saved)) {
            return None;
        }
        Some(if self.label_flags.is_empty() { "RINGRIFT_LABELS" } else { "--label" })
    }

    /// Reports `path` if the unit's sandbox hides it.
    fn hidden_path(path: &Path) -> Option<String> {
        let is_below = |dirs: [&str; 2]| dirs.iter().any(|dir| path.starts_with(dir));
        let settings = [("ProtectHome", ["/home", "/root"]), ("PrivateTmp", ["/tmp", "/var/tmp"])];
        let is_hidden = |(key, dirs): &(&str, _)| is_below(*dirs) && property(key) == "yes";
        let (key, _) = settings.into_iter().find(is_hidden)?;
        Some(format!("the service cannot see {} because of `{key}=`: move it", path.display()))
    }

    /// Reports the hooks and the health check that the unit's sandbox hides.
    fn hidden_programs(config: &Config) -> Vec<String> {
        let hooks = &config.hooks;
        let check = config.health.as_ref().and_then(|health| match &health.probe {
            Probe::Command(words) => Some(words),
            Probe::Http(_) => None,
        });
        let hooks = [&hooks.on_gain, &hooks.on_lose, &hooks.on_leader_change].map(Option::as_ref);
        let programs = hooks.into_iter().chain([check]).flatten().filter_map(|words| words.first());
        programs.filter_map(|program| Self::hidden_path(Path::new(program))).collect()
    }

    /// Reports the key file and the data directory if the unit's sandbox hides or protects them.
    fn sandbox_errors(config: &Config) -> Vec<String> {
        let mut errors =
            Vec::from_iter(config.gossip.key_file.as_deref().and_then(Self::hidden_path));
        let is_writable = |dir: &Path| {
            let writable_paths = property("ReadWritePaths");
            let mut writable_paths =
                writable_paths.split_whitespace().map(|path| path.trim_start_matches(['-', '+']));
            dir.starts_with("/var/lib/ringrift-p2p")
                || property("ProtectSystem") != "strict"
                || writable_paths.any(|path| dir.starts_with(path))
        };
        if let Some(dir) = config.data_dir.as_deref().filter(|dir| !is_writable(dir)) {
            errors.push(format!(
                "the service cannot write to {0}: add `ReadWritePaths={0}` with `systemctl edit \
                 ringrift-p2p`",
                dir.display()
            ));
        }
        errors
    }
}

/// The result of [`predict`].
#[derive(Default)]
pub struct Prediction {
    /// The errors that would keep the node from starting.
    pub startup_errors: Vec<String>,
    /// The hooks and health checks that the node could not run, although it would start.
    pub program_errors: Vec<String>,
    /// A note on each file that this user lacks the permission to check.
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
    let mut prediction = Prediction::default();
    let mut config = config.clone();
    let is_denied = |file: &mut PathBuf| {
        fs::File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    let is_other_user = !env.is_root
        && (service.is_some() || config.path.as_ref().is_some_and(|path| path.starts_with("/etc")));
    // Another user's node does not look for tokens in this user's home.
    let mut env = Env { home: env.home.clone().filter(|_| !is_other_user), ..env.clone() };
    let secrets = [&mut config.gossip.key_file, &mut env.token_file];
    let denied = secrets.map(|file| file.take_if(|file| is_other_user && is_denied(file)));
    let denied_variables = service.filter(|service| service.variables.is_none());
    let denied =
        denied.into_iter().flatten().chain(denied_variables.map(|_| environment_file::PATH.into()));
    let describe =
        |file: PathBuf| format!("{} was not checked: run this command with sudo", file.display());
    prediction.unchecked = denied.map(describe).collect();
    let env = &env;
    let preflight = || {
        let mut errors = preflight::startup_errors(&config, Some(me), env);
        let installed = config.path.as_deref().filter(|path| path.starts_with("/etc"));
        if let Some((path, Err(error))) = installed.map(|path| (path, fs::File::open(path))) {
            errors.push(format!("the service cannot read {}: {error}", path.display()));
        }
        let data_dir = config::data_dir(None, config.data_dir.as_deref(), me, env);
        match data_dir.map(|dir| store::stored_voters(&dir, me)) {
            // I/O errors are ignored, because systemd gives the service's user ownership of the
            // state directory at each start.
            None | Some(Ok(_) | Err(StoreError::Io { .. })) => {}
            Some(Err(error)) => errors.push(error.to_string()),
        }
        (errors, preflight::program_errors(&config), preflight::permission_errors(&config))
    };
    let user = service.and_then(|service| service.user.as_deref()).filter(|_| env.is_root);
    let permission_errors;
    (prediction.startup_errors, prediction.program_errors, permission_errors) =
        user.and_then(|user| as_user(user, preflight)).unwrap_or_else(preflight);
    if service.is_some() {
        prediction.startup_errors.extend(Service::sandbox_errors(&config));
        prediction.program_errors.extend(Service::hidden_programs(&config));
    }
    if preflight::needs_programs_to_start(&config, me) {
        let mut errors = core::mem::take(&mut prediction.program_errors);
        errors.retain(|error| !prediction.startup_errors.contains(error));
        prediction.startup_errors.extend(errors);
    }
    // The permissions of the user who runs `check` say nothing about another user's node.
    if !is_other_user {
        prediction.program_errors.extend(permission_errors);
    }
    match startup_labels(&config, env, service) {
        Ok(labels) => prediction.label_warnings = labels::warnings(&labels),
        Err(failure) => prediction.startup_errors.push(failure.message),
    }
    match bind_addr::resolve(&config, me) {
        Err(error) => prediction.startup_errors.push(error.to_string()),
        Ok(bind) if is_deployed => {
            prediction.startup_errors.extend(ports_in_use(&config, me, bind));
        }
        Ok(_) => {}
    }
    prediction
}

/// Returns the labels with which the node would start.
fn startup_labels(
    config: &Config,
    env: &Env,
    service: Option<&Service>,
) -> Result<Labels, Failure> {
    let (flags, config_path) = match service {
        // The file being checked may be a replacement that is not installed yet.
        Some(service) => (service.label_flags.as_slice(), Some(Path::new(SEARCH_PATHS[1]))),
        None => (&[][..], config.path.as_deref()),
    };
    let saved = MemberOptions::load(config_path)?.labels;
    Ok(labels::given(flags, env)?.unwrap_or(saved))
}

/// Reports the node's ports that another program has bound.
fn ports_in_use(config: &Config, me: NodeId, bind: bind_addr::BindAddrs) -> Vec<String> {
    let Some(host) = config.hosts.get(&me) else { return Vec::new() };
    let unspecified = Ipv6Addr::UNSPECIFIED.into();
    let required_ports =
        [(Transport::Udp, bind.gossip, host.port), (Transport::Tcp, bind.http, host.http_port)];
    let taken = required_ports.into_iter().filter_map(|(transport, ip, port)| {
        let ip = ports::address_to_bind(host.address.ip().unwrap_or(unspecified), ip)
            .unwrap_or(unspecified);
        let holder = ports::holder(transport, SocketAddr::new(ip, port))?;
        let arguments = fs::read(format!("/proc/{}/cmdline", holder.pid)).ok()?;
        let is_node = arguments.split(|byte| *byte == 0).any(|word| word == b"--supervised");
        (!is_node).then(|| format!("{transport} port {port} is taken by {holder}"))
    });
    taken.collect()
}

/// Runs `check` on a thread with the credentials of `user`; Linux keeps them per thread.
fn as_user<T: Send>(user: &str, check: impl FnOnce() -> T + Send) -> Option<T> {
    use rustix::process::{Gid, Uid};
    use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

    let (uid, gid) = config::uid_and_gid(user).ok()?;
    let groups = nix::unistd::getgrouplist(&std::ffi::CString::new(user).ok()?, gid.into()).ok()?;
    let groups: Vec<Gid> = groups.into_iter().map(|group| Gid::from_raw(group.as_raw())).collect();
    let run = move || {
        set_thread_groups(&groups).ok()?;
        set_thread_gid(Gid::from_raw(gid)).ok()?;
        set_thread_uid(Uid::from_raw(uid)).ok()?;
        Some(check())
    };
    std::thread::scope(|scope| scope.spawn(run).join().ok().flatten())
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
            let service = Service { user: None, words, variables: None, label_flags: Vec::new() };
            assert_eq!(service.runs_exec(), expected, "{command}");
        }
    }
}
