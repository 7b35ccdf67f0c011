//! Keeps a node that was running before `setup` from being left stopped.

use std::{env, io};

use super::layout::Layout;
use super::steps::{Aborted, Outcome};
use super::{refuse, service, signals};
use crate::config::SERVICE_USER;
use crate::exit::Failure;
use crate::install::prediction::missing_user_error;
use crate::install::unit::InstalledUnit;
use crate::terminal::text::shell_quoted;

pub(super) struct NodeGuard<'a> {
    layout: &'a Layout,
    /// Whether the machine had a configured service before this run.
    was_installed: bool,
    /// Whether that service was running when `setup` began to change the machine.
    is_armed: bool,
}

impl<'a> NodeGuard<'a> {
    pub(super) fn new(layout: &'a Layout) -> Self {
        Self {
            layout,
            was_installed: layout.is_service() && layout.config.exists(),
            is_armed: false,
        }
    }

    /// Prepares for steps that may stop the node. `chosen_user` is the user who will run it, if
    /// `setup` decides that.
    ///
    /// # Errors
    /// Exit status 75 if the node is running, but would not start again, and 69 if systemd fails.
    pub(super) fn arm(&mut self, chosen_user: Option<&str>) -> Result<(), Failure> {
        if self.is_armed || !self.was_installed || !service::is_active_or_starting() {
            return Ok(());
        }

        // The check below must see any edits to the unit. This also fails early if /run is too full for
        // the reload that precedes the start.
        if let Err(error) = service::reload_units() {
            return Err(
                Failure::unavailable(format!("cannot reload systemd: {error}")).nothing_changed()
            );
        }
        if let Some(reason) = self.why_not_restartable(chosen_user) {
            return Err(refuse(&format!("the node would not start again: {reason}")));
        }
        signals::defer()?;
        self.is_armed = true;
        Ok(())
    }

    fn why_not_restartable(&self, chosen_user: Option<&str>) -> Option<String> {
        let service = InstalledUnit::find()?;
        // `setup` creates the service's own account if necessary.
        if chosen_user.is_none()
            && service::property("User") != SERVICE_USER
            && let Some(error) = missing_user_error()
        {
            return Some(error);
        }
        let (config, name) = self.layout.installed_node()?;
        service.unusable_file_error(&config, name?, chosen_user.is_some())
    }

    /// Ends the protection, once the node has been started.
    pub(super) fn disarm(self) -> io::Result<()> {
        if self.is_armed { signals::deliver() } else { Ok(()) }
    }

    /// Starts the node again if its files allow that, and adds its state to the failure.
    ///
    /// Signals stay deferred, so that the failure is printed.
    pub(super) fn recover(self, aborted: Aborted) -> Failure {
        let Aborted { mut failure, outcome } = aborted;
        let is_untouched = !self.is_armed && outcome == Outcome::Unchanged;
        if !self.was_installed || is_untouched {
            return failure;
        }

        if self.is_armed && !service::is_active() {
            // The service's state is reported below, whatever the result.
            let _ = match outcome {
                Outcome::Unchanged => service::control("start"),
                Outcome::Incomplete => {
                    service::reload_units().and_then(|()| service::control("start"))
                }
                Outcome::Inconsistent => Ok(()),
            };
        }

        if service::is_active() {
            failure.message += ".\nThe node is running";
            return failure;
        }
        let arguments = env::args_os().map(|word| word.to_string_lossy().into_owned());
        Failure::unavailable(format!(
            "{failure}.\nThe node is DOWN. Once the problem is fixed, start it with `sudo {}`",
            command_line(arguments)
        ))
    }
}

/// Quotes a command line of `setup` for a shell, without revealing its join token. The command
/// asks for that instead.
fn command_line(mut arguments: impl Iterator<Item = String>) -> String {
    let mut words = Vec::new();
    let mut is_in_command = false;
    while let Some(argument) = arguments.next() {
        is_in_command |= argument == "--";
        if is_in_command || !argument.starts_with("--join") {
            words.push(shell_quoted(&argument));
            continue;
        }

        if argument == "--join" {
            arguments.next();
        }
        words.push("--join -".to_owned());
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repair_command_hides_only_the_join_token() {
        for join in ["--join secret", "--join=secret"] {
            let line = format!("./ringrift-p2p setup {join} -- app --join $x");
            assert_eq!(
                command_line(line.split(' ').map(str::to_owned)),
                "./ringrift-p2p setup --join - -- app --join '$x'"
            );
        }
    }
}
