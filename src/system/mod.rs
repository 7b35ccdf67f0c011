//! Operating system services: accounts, clocks, randomness, scheduling, safe file access, IPC framing
//! and systemd.

pub(crate) mod accounts;
pub mod clock;
pub(crate) mod enclosing_unit;
pub mod entropy;
pub(crate) mod entry;
pub mod json_lines;
pub(crate) mod lock_unit;
pub(crate) mod query;
pub(crate) mod schedule;
pub mod scheduling;
pub(crate) mod shutdown;
pub(crate) mod syslog;
pub mod systemd;
pub(crate) mod timestamp;
pub(crate) mod unit_file;
pub(crate) mod user_name;

use crate::config::token;

/// Removes the service manager's variables and the API tokens from a child process's environment.
pub(crate) fn remove_private_variables(command: &mut std::process::Command) {
    for name in systemd::ENV_VARS.into_iter().chain([token::VARIABLE, token::READ_VARIABLE]) {
        command.env_remove(name);
    }
}
