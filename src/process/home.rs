//! Starts programs in the home directory of a node that was set up with `--user`.

use std::env;
use std::path::Path;
use std::process::Command;

/// The drop-in of `setup --user` sets this to 1.
const VARIABLE: &str = "RINGRIFT_RUN_IN_HOME";

/// The unit sets these for the node. A program would take them for directories that it may write to.
const NODE_DIRECTORIES: [(&str, &str); 2] =
    [("XDG_STATE_HOME", "/var/lib"), ("XDG_RUNTIME_DIR", "/run")];

/// Enters the home directory, and adjusts the environment of `command`, if [`VARIABLE`] asks for it.
///
/// systemd has entered that directory only once, and it may have been mounted or replaced since.
/// This changes the directory of the whole process, so only a reaper may call it.
pub(super) fn enter(command: &mut Command) {
    if !is_enabled() {
        return;
    }
    adjust_environment(command);

    // Any other directory comes from a `WorkingDirectory=` of the administrator's.
    let Some(home) = env::var_os("HOME") else { return };
    if env::current_dir().is_ok_and(|current| current != Path::new("/") && current != home) {
        return;
    }
    // An account without a home directory runs its programs in `/`.
    let _missing = env::set_current_dir(home);
}

/// Does the part of [`enter`] that affects only `command`.
pub(super) fn adjust_environment(command: &mut Command) {
    if !is_enabled() {
        return;
    }

    command.env_remove(VARIABLE);
    for (name, directory) in NODE_DIRECTORIES {
        if env::var_os(name).is_some_and(|value| value == directory) {
            command.env_remove(name);
        }
    }
}

fn is_enabled() -> bool {
    env::var_os(VARIABLE).is_some_and(|value| value == "1")
}
