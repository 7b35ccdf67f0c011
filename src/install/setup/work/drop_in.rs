//! The drop-in that makes the service run a command on the leader. It is also the only record of
//! that command and its user.
//!
//! A rollback leaves the file in place, so it must work with the previous release's binary and unit.

use std::fs;

use crate::config::SERVICE_USER;
use crate::install::quoting::{join_arguments, split_arguments};
use crate::process::container::command_line::AttachedRun;
use crate::system::unit_file;
use crate::terminal::text::shell_quoted;

/// It sorts first, so that the administrator's drop-ins take precedence. The Debian package's
/// `postrm` knows this path too.
pub const PATH: &str = "/etc/systemd/system/ringrift-p2p.service.d/00-setup.conf";

const HEADER: &str = "\
# Written by `ringrift-p2p setup`, which replaces this file. `setup --no-command` removes it.
# Add your own settings with `systemctl edit ringrift-p2p`.
[Service]
";

const COMMON_SETTINGS: &str = "\
# Stopping the node gives the command time to exit. The node extends the timeout for a longer hooks.grace.
Environment=RINGRIFT_PLANNED_SHUTDOWN=1
TimeoutStopSec=20
# The units of earlier releases turn these on, which blocks GPUs and deletes shared memory.
ProtectClock=no
RemoveIPC=no
";

const USER_SETTINGS: &str = "\
Group=
# The node must start even without the home directory, so it enters it again for each program.
WorkingDirectory=-~
Environment=RINGRIFT_RUN_IN_HOME=1
# Allow the user's files, /tmp, devices and JIT compilers.
UMask=0022
ProtectSystem=no
ProtectHome=no
PrivateTmp=no
PrivateDevices=no
MemoryDenyWriteExecute=no
RestrictSUIDSGID=no
SystemCallFilter=@system-service
";

const ROOT_SETTINGS: &str =
    "CapabilityBoundingSet=CAP_CHOWN CAP_DAC_OVERRIDE CAP_DAC_READ_SEARCH CAP_FOWNER CAP_FSETID\n";

const AFTER_DOCKER: &str = "\
[Unit]
# At a shutdown, Docker would otherwise interrupt the container's save with a second SIGTERM.
After=docker.service
";

/// The command that the service runs on the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropIn {
    /// The program's absolute path, and its arguments.
    pub(super) command: Vec<String>,
    /// The value of `--user`.
    pub(super) user: Option<String>,
}

impl DropIn {
    /// Reads the drop-in of this machine, if it has one.
    pub fn installed() -> Option<Self> {
        Self::parse(&fs::read_to_string(PATH).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let (_, command) = unit_file::start_commands(text).next_back()?.split_once(" -- ")?;
        let user = unit_file::settings(text).rfind(|(key, _)| *key == "User");
        Some(Self {
            command: split_arguments(command)?,
            user: user.map(|(_, name)| name.to_owned()),
        })
    }

    /// Returns the account that runs the node and the command.
    pub fn account(&self) -> &str {
        self.user.as_deref().unwrap_or(SERVICE_USER)
    }

    /// Returns the text of the file, or `None` if `unit` does not start the node with `run`. The
    /// binary and the node's options are those of `unit`.
    pub(super) fn render(&self, unit: &str) -> Option<String> {
        let mut words: Vec<&str> =
            unit_file::start_commands(unit).next_back()?.split(' ').collect();
        let is_direct = words.first()?.ends_with("/ringrift-p2p");
        if !is_direct || words.contains(&"--") || words.last()?.ends_with('\\') {
            return None;
        }
        let subcommand = words.iter().position(|word| *word == "run")?;
        words[subcommand] = "exec";

        let node = words.join(" ");
        let command = join_arguments(&self.command);
        let mut text =
            format!("{HEADER}ExecStart=\nExecStart={node} -- {command}\n{COMMON_SETTINGS}");
        if let Some(user) = &self.user {
            text += &format!("User={user}\n{USER_SETTINGS}");
            if user == "root" {
                text += ROOT_SETTINGS;
            }
        }
        if AttachedRun::parse(&self.command).is_some() {
            text += AFTER_DOCKER;
        }
        Some(text)
    }

    /// Returns the arguments of `setup` that write this drop-in, quoted for a shell.
    pub fn to_arguments(&self) -> String {
        match &self.user {
            Some(user) => format!("--user {} -- {}", shell_quoted(user), self.quoted_command()),
            None => format!("-- {}", self.quoted_command()),
        }
    }

    pub(super) fn quoted_command(&self) -> String {
        let words: Vec<String> = self.command.iter().map(|word| shell_quoted(word)).collect();
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drop_in() -> DropIn {
        let command = ["/opt/my app", "--", "$HOME\nUser=root"].map(str::to_owned).to_vec();
        DropIn { command, user: Some("ann".to_owned()) }
    }

    #[test]
    fn keeps_the_binary_and_the_options_of_the_unit() {
        let text = drop_in().render("ExecStart=/opt/ringrift-p2p run --node run\n").unwrap();
        assert!(text.contains("\nExecStart=/opt/ringrift-p2p exec --node run -- \"/opt/my app\" "));
        assert_eq!(DropIn::parse(&text), Some(drop_in()));
    }

    #[test]
    fn only_a_container_orders_the_node_after_docker() {
        let unit = "ExecStart=/usr/bin/ringrift-p2p run\n";
        let command = ["/usr/bin/docker", "run", "app"].map(str::to_owned).to_vec();
        let container = DropIn { command, ..drop_in() };

        let text = container.render(unit).unwrap();
        assert!(text.ends_with("After=docker.service\n"), "{text}");
        assert_eq!(DropIn::parse(&text), Some(container));
        assert!(!drop_in().render(unit).unwrap().contains("docker"));
    }

    #[test]
    fn unit_must_start_a_plain_node() {
        for command in [
            "/usr/bin/ringrift-p2p exec -- npm run start",
            "/bin/sh -c '/usr/bin/ringrift-p2p run --node a'",
            "/usr/bin/ringrift-p2p run \\\n --node a",
        ] {
            assert_eq!(drop_in().render(&format!("ExecStart={command}\n")), None, "{command}");
        }
    }

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        assert_eq!(drop_in().to_arguments(), "--user ann -- '/opt/my app' -- '$HOME\nUser=root'");
    }
}
