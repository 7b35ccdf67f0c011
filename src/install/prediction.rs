//! Predicts whether the node on this machine would start with a given configuration.
//!
//! `check` usually runs as root in a shell, whereas the service runs as another user in a sandbox.
//! So the checks of [`preflight`] are repeated with the service's view of the machine.

use core::net::{Ipv6Addr, SocketAddr};
use ringrift_wire::{Labels, NodeId};
use rustix::fs::{Access, access};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::launch::{self, ProgramCheck};
use super::setup::service::property;
use super::setup::work;
use super::unit::InstalledUnit;
use crate::config::member_options::MemberOptions;
use crate::config::{self, Config, Env, SEARCH_PATHS};
use crate::exit::Failure;
use crate::net::bind_addr;
use crate::net::encryption::keyring::Keyring;
use crate::net::ports::{self, Transport};
use crate::startup::{labels, preflight};
use crate::store::{self, StoreError};
use crate::system::accounts;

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
    service: Option<&InstalledUnit>,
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
    if let Some(service) = service {
        unchecked.extend(service.environment.denied_files.iter().map(|file| unchecked_note(file)));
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
        check_launch(service, env.is_root, &mut prediction);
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
    service: Option<&InstalledUnit>,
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

/// Adds what is wrong with the working directory and with the command of `exec`.
fn check_launch(service: &InstalledUnit, is_root: bool, prediction: &mut Prediction) {
    if !is_root || service.sandbox.has_own_mounts {
        if service.command.is_some() {
            let reason = if is_root {
                "the service has mounts of its own"
            } else {
                "run this command with sudo"
            };
            prediction.unchecked.push(format!("the command of `exec` was not checked: {reason}"));
        }
        return;
    }

    let directory = match launch::working_directory(&service.sandbox) {
        Ok(directory) => directory,
        Err(error) => {
            prediction.startup_errors.push(error);
            return;
        }
    };

    let Some(command) = &service.command else { return };
    match launch::check_program(
        command,
        service.search_path.as_deref(),
        &directory,
        &service.sandbox,
    ) {
        ProgramCheck::Passed => {}
        ProgramCheck::Failed(reason) => {
            prediction.program_errors.push(format!("cannot run the command of `exec`: {reason}"));
        }
        ProgramCheck::Unknown => {
            let note = "the command of `exec` was not checked: its path depends on a variable";
            prediction.unchecked.push(note.to_owned());
        }
    }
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
    if let Some(path) = &config.path {
        if path.starts_with("/etc") {
            if let Err(error) = fs::File::open(path) {
                startup.push(format!("the service cannot read {}: {error}", path.display()));
            }
        } else if let Err(error) = MemberOptions::load(Some(path)) {
            // A replacement may be in a private directory. `startup_labels` reads the right file.
            startup.retain(|text| *text != error.to_string());
        }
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
    service: Option<&InstalledUnit>,
) -> Result<Option<Labels>, Failure> {
    let (flags, config_path) = match service {
        // The file being checked may be a replacement that is not installed yet.
        Some(service) => (service.label_flags(), Some(Path::new(SEARCH_PATHS[1]))),
        None => (Vec::new(), config.path.as_deref()),
    };
    let saved = MemberOptions::load(config_path)?.labels;

    if service.is_some_and(|service| service.has_unclear_labels) {
        return Ok(None);
    }
    Ok(Some(labels::given(&flags, env)?.unwrap_or(saved)))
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
