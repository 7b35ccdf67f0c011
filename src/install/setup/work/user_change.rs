//! Finds what would stop working if the node ran as another user.

use ringrift_wire::NodeId;
use rustix::fs::Access;
use std::path::Path;

use super::ownership::OwnedPath;
use super::refuse;
use crate::config::token::{self, Token, TokenError};
use crate::config::{Config, SERVICE_USER};
use crate::exit::Failure;
use crate::install::environment::Environment;
use crate::install::sandbox::Sandbox;
use crate::install::setup::plan::Context;
use crate::install::setup::{environment_file, private_file};
use crate::install::unit::InstalledUnit;

/// Fails if the node could not read its admin token in `sandbox`, or would find another one there
/// than in its `current` sandbox.
pub(super) fn check_token(
    user: &str,
    sandbox: &Sandbox,
    current: Option<&Sandbox>,
) -> Result<(), Failure> {
    let environment = Environment::installed();
    for view in [Some(sandbox), current].into_iter().flatten() {
        if let Some(error) = token::fifo_error(&environment.node_env(view)) {
            return Err(refuse(&error));
        }
    }

    let file = environment.node_env(sandbox).token_file;
    if let Some(reason) = file.and_then(|file| sandbox.why_hidden(&file)) {
        return Err(refuse(&format!(
            "the node would not start as {user}: {reason}. Move that token file"
        )));
    }
    let token = find_token(&environment, sandbox).map_err(|error| {
        refuse(&format!("the node would not start as {user}: {error}. Let {user} read that file"))
    })?;

    if let Some(current) = current
        && find_token(&environment, current).is_ok_and(|current_token| current_token != token)
    {
        return Err(refuse(&format!(
            "the node's admin token would change, because it depends on \
             ~/.ringrift/cluster_auth_token of the node's user. Set {} in {} to the token that you want",
            token::VARIABLE,
            environment_file::PATH
        )));
    }
    Ok(())
}

/// Returns a warning if the node would take its admin token from the user's home directory.
pub(super) fn home_token_warning(sandbox: &Sandbox) -> Option<String> {
    let environment = Environment::installed();
    let env = environment.node_env(sandbox);
    if env.token.is_some()
        || env.token_file.is_some()
        || find_token(&environment, sandbox).ok()?.is_none()
    {
        return None;
    }
    Some(format!(
        "the node takes its admin token from {}/.ringrift, and has none if it starts before that \
         directory is mounted. To avoid that, set {} in {}",
        env.home?.display(),
        token::VARIABLE,
        environment_file::PATH
    ))
}

fn find_token(environment: &Environment, sandbox: &Sandbox) -> Result<Option<Token>, TokenError> {
    let env = environment.node_env(sandbox);
    sandbox.run(|| token::find(&env))
}

/// Explains why a node of `user` could not hold the virtual IP of `config`, if it could not.
///
/// The helper serves only root and its own user. Running it as this user instead would let that
/// user's other processes control it.
pub(super) fn virtual_ip_error(user: &str, config: &Config) -> Option<String> {
    let ip = config.virtual_ip?;
    if ["root", SERVICE_USER].contains(&user) {
        return None;
    }
    Some(format!(
        "a node that runs as {user} cannot use the helper of the virtual IP {ip}, which has network \
         privileges. Run `setup` without --user, or run the program with `lock --install`"
    ))
}

/// Fails unless `setup` knows where the node `name` keeps its key and its data.
pub(super) fn check_locations(config: &Config, name: Option<NodeId>) -> Result<(), Failure> {
    if let Some(setting) = InstalledUnit::find().and_then(|service| service.location_override()) {
        return Err(refuse(&format!(
            "`setup` cannot hand the node's files to another user, because the service starts with \
             {setting}: omit --user"
        )));
    }
    if config.data_dir.is_some() && name.is_none() {
        return Err(refuse(
            "`setup` needs this node's name to find its data: first run it with only `--node NAME`",
        ));
    }
    Ok(())
}

/// Fails if the node could not use `config` in `sandbox`, even once `user` has the `owned` paths.
pub(super) fn check_config(
    user: &str,
    sandbox: &Sandbox,
    config: &Config,
    context: Context<'_>,
    owned: &[OwnedPath],
) -> Result<(), Failure> {
    if let Some(error) = virtual_ip_error(user, config) {
        return Err(refuse(&error));
    }

    if let Some(directory) = &config.data_dir
        && let Some(reason) =
            sandbox.why_hidden(directory).or_else(|| sandbox.why_read_only(directory))
    {
        return Err(refuse(&format!("the node would not start as {user}: {reason}")));
    }

    let mut required: Vec<(&Path, Access)> = Vec::new();
    if !private_file::is_private_copy(context) {
        required.extend(config.path.as_deref().map(|file| (file, Access::READ_OK)));
    }
    for parent in owned.iter().filter_map(|owned| owned.path.parent()) {
        // `setup` opens the configuration directory to the user itself.
        if parent != context.layout.directory()
            && !owned.iter().any(|owned| parent.starts_with(&owned.path))
        {
            required.push((parent, Access::EXEC_OK));
        }
    }
    for (path, mode) in required {
        if let Some(reason) = sandbox.why_inaccessible(path, mode) {
            return Err(refuse(&format!("the node would not start as {user}: {reason}")));
        }
    }

    // A program that is missing altogether fails for every user alike.
    for (key, program) in config.programs() {
        let program = Path::new(program);
        if program.is_absolute()
            && program.exists()
            && let Some(reason) = sandbox.why_not_runnable(program)
        {
            return Err(refuse(&format!("{user} cannot run {key}: {reason}")));
        }
    }
    Ok(())
}
