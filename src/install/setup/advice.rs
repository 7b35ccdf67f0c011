//! Advice about the configuration that several messages share.

use std::env;
use std::path::Path;

use super::layout::Layout;
use super::options::SetupOptions;
use crate::terminal::text::shell_quoted;

pub(super) const ADD_KEY: &str = "copy one key from `ringrift-p2p keygen` to /etc/ringrift/keys on \
    every machine, and add `gossip: {key_file: /etc/ringrift/keys}` to the configuration";

pub(super) const ENCRYPTION_GUIDE: &str = "\"Turn on encryption\" in docs/changes.md";

pub(super) const CHANGE_GUIDE: &str = "\"Change a setting\" in docs/changes.md";

pub(super) const SHRINK_GUIDE: &str = "\"Shrink from five voters to three\" in docs/operations.md";

/// Formats the command that installs `file`, with those of `options` that apply to it.
pub(super) fn config_command(file: &Path, options: &SetupOptions, layout: &Layout) -> String {
    // This pattern is exhaustive, so that a new option cannot be forgotten.
    let SetupOptions {
        node,
        address,
        proxy,
        replace,
        witness,
        non_voting,
        label,
        user,
        command,
        no_command,
        dry_run,
        // These cannot be combined with `--config FILE`.
        config: _,
        join: _,
        new_cluster: _,
        voters: _,
        remove: _,
        purge: _,
    } = options;

    // The binary need not be installed yet.
    let program = env::args_os().next().unwrap_or_default();
    let program = program.to_string_lossy();
    let file = file.to_string_lossy();
    let address = address.map(|ip| ip.to_string());
    let replace = replace.map(|name| name.to_string());

    let mut words = vec![&*program, "setup", "--config", &file];
    for (value, enable, disable) in [
        (witness, "--witness", "--witness=false"),
        (non_voting, "--non-voting", "--non-voting=false"),
    ] {
        if let Some(is_enabled) = *value {
            words.push(if is_enabled { enable } else { disable });
        }
    }
    for label in label {
        words.extend(["--label", label]);
    }
    for (option, value) in [
        ("--node", node),
        ("--address", &address),
        ("--proxy", proxy),
        ("--replace", &replace),
        ("--user", user),
    ] {
        if let Some(value) = value {
            words.extend([option, value]);
        }
    }
    if *no_command {
        words.push("--no-command");
    }
    if *dry_run {
        words.push("--dry-run");
    }
    if !command.is_empty() {
        words.push("--");
        words.extend(command.iter().map(String::as_str));
    }

    let words: Vec<String> = words.into_iter().map(shell_quoted).collect();
    format!("{}{}", layout.sudo_prefix(), words.join(" "))
}
