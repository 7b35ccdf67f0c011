//! Advice about the configuration that several messages share.

use std::env;
use std::path::Path;

use super::layout::Layout;
use super::options::SetupOptions;
use crate::terminal::text::shell_quoted;

pub(super) const ADD_KEY: &str = "copy one key from `ringrift-p2p keygen` to /etc/ringrift/keys on \
    every machine, and add `gossip: {key_file: /etc/ringrift/keys}` to the configuration";

pub(super) const ENCRYPTION_GUIDE: &str = "\"Encrypt a running cluster\" in docs/networks.md";

pub(super) const CHANGE_GUIDE: &str = "\"Change a setting\" in docs/operations.md";

/// Formats the command that installs `file`, with those of `options` that apply to it.
pub(super) fn config_command(file: &Path, options: &SetupOptions, layout: &Layout) -> String {
    // The binary need not be installed yet.
    let program = env::args_os().next().unwrap_or_default();
    let program = program.to_string_lossy();
    let file = file.to_string_lossy();

    let mut words = vec![&*program, "setup", "--config", &file];
    if let Some(name) = &options.node {
        words.extend(["--node", name]);
    }
    for label in &options.label {
        words.extend(["--label", label]);
    }
    if let Some(user) = &options.user {
        words.extend(["--user", user]);
    }
    if options.dry_run {
        words.push("--dry-run");
    }
    if !options.command.is_empty() {
        words.push("--");
        words.extend(options.command.iter().map(String::as_str));
    }

    let words: Vec<String> = words.into_iter().map(shell_quoted).collect();
    format!("{}{}", layout.sudo_prefix(), words.join(" "))
}
