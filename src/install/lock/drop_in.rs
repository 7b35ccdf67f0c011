//! Renders the drop-in that makes an instance of `ringrift-lock@.service` run a command line.

use core::time::Duration;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use crate::exit::Failure;
use crate::install::quoting::{as_text, join_arguments, quote};
use crate::system::lock_unit::MARKER;

/// The template's `TimeoutStopSec=`.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts the unit after the network mounts, and so stops it before them. Unlike a requirement, this
/// does not leave the unit stopped if a mount fails.
pub(super) const AFTER_MOUNTS: &str = "[Unit]\nAfter=remote-fs.target\n";

/// A shell script that expands the octal escapes in its arguments, then executes them. The dot
/// protects trailing newlines from the command substitution.
const UNESCAPE: &str =
    r#"for word; do shift; word=$(printf %b. "$word"); set -- "$@" "${word%.}"; done; exec "$@""#;

/// The settings of an installed unit.
pub(super) struct DropIn {
    /// The binary and its arguments.
    pub(super) command_line: Vec<OsString>,
    pub(super) directory: Option<Directory>,
    /// The value of `PATH`, if it matters.
    pub(super) search_path: Option<OsString>,
    pub(super) grace: Option<Duration>,
    pub(super) waits_for_mounts: bool,
}

/// The working directory of a unit.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Whether the unit fails without the directory, instead of running in `/`.
    pub(super) is_required: bool,
}

impl DropIn {
    /// Returns the text of the drop-in.
    ///
    /// # Errors
    /// Exit status 64 if a unit file cannot express the working directory or `PATH`.
    pub(super) fn render(&self) -> Result<String, Failure> {
        let ordering = if self.waits_for_mounts { AFTER_MOUNTS } else { "" };
        let mut text = format!(
            "{MARKER}\
             # Running it again replaces this file. Add your own settings with `systemctl edit`.\n\
             {ordering}\
             [Service]\n\
             ExecStart=\n\
             ExecStart={}\n\
             Environment=RINGRIFT_LOCK_STATUS=1\n\
             NotifyAccess=main\n",
            exec_start(&self.command_line)
        );

        if let Some(Directory { path, is_required }) = &self.directory {
            let path = as_literal(path.as_os_str()).ok_or_else(|| {
                Failure::usage(
                    "systemd does not accept the name of the current directory: run this from \
                     another one",
                )
                .nothing_changed()
            })?;
            let prefix = if *is_required { "" } else { "-" };
            text += &format!("WorkingDirectory={prefix}{}\n", path.replace('%', "%%"));
        }

        if let Some(search_path) = &self.search_path {
            let search_path = as_text(search_path).ok_or_else(|| {
                Failure::usage("systemd requires PATH to be valid UTF-8").nothing_changed()
            })?;
            text += &format!("Environment={}\n", quote(&format!("PATH={search_path}")));
        }

        if let Some(grace) = self.grace {
            // Processes that the command leaves behind get a second grace period.
            text += &format!("TimeoutStopSec={}\n", (grace * 2 + STOP_TIMEOUT).as_secs());
        }
        Ok(text)
    }
}

/// Formats the value of `ExecStart=`.
fn exec_start(command_line: &[OsString]) -> String {
    let mut words: Vec<String> =
        command_line.iter().filter_map(|word| as_text(word)).map(str::to_owned).collect();
    if words.len() < command_line.len() {
        // systemd would pass on `\xff` as a byte, but `systemctl status` would then fail, because
        // D-Bus carries only text.
        words = Vec::from(["/bin/sh", "-c", UNESCAPE, "sh"].map(str::to_owned));
        words.extend(command_line.iter().map(|word| escape_for_printf(word)));
    }

    join_arguments(&words)
}

/// Returns `path` if it suits `WorkingDirectory=`, which supports neither quotes nor escapes.
fn as_literal(path: &OsStr) -> Option<&str> {
    as_text(path).filter(|path| !path.contains(char::is_control) && !path.ends_with([' ', '\\']))
}

fn escape_for_printf(word: &OsStr) -> String {
    let mut escaped = String::new();
    for &byte in word.as_encoded_bytes() {
        match byte {
            b'\\' | 0x80.. => escaped += &format!("\\0{byte:03o}"),
            _ => escaped.push(char::from(byte)),
        }
    }
    escaped
}
