//! Keeps another user's `./config/distributed_hosts.yaml` from choosing where a command sends its
//! requests, and with them the admin token.

use rustix::process::geteuid;
use std::path::Path;

use crate::config::{Env, SEARCH_PATHS, foreign_owner};
use crate::exit::Failure;
use crate::system::systemd::is_lock_unit;

/// Returns the result of `resolve`, which searches for the configuration unless `flag` names it.
///
/// # Errors
/// Those of `resolve`, and exit status 64 if its result depends on another user's file.
pub fn unless_redirected<T: PartialEq>(
    flag: Option<&Path>,
    resolve: impl Fn(&Env) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let env = Env::from_process();
    let result = resolve(&env)?;

    let path = Path::new(SEARCH_PATHS[0]);
    if flag.is_some() || env.config.is_some() || !path.exists() {
        return Ok(result);
    }
    let trusted = [geteuid().as_raw(), env.sudo_uid.unwrap_or(0)];
    let Some(owner) = foreign_owner(path, &trusted) else { return Ok(result) };

    // An administrator has chosen a unit's directory, and no upgrade may stop its work.
    if is_lock_unit()
        || resolve(&Env { skips_working_directory: true, ..env }).is_ok_and(|own| own == result)
    {
        return Ok(result);
    }
    Err(Failure::usage(format!(
        "./{file} belongs to user {owner}, and would change the address that this command \
         contacts. If you trust it, add `--config {file}` or set RINGRIFT_CONFIG. Otherwise run the \
         command in another directory",
        file = path.display()
    )))
}
