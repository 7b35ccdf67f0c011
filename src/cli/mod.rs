//! The command-line interface, with one module per subcommand.
//!
//! This module parses the arguments, dispatches to a subcommand, and turns the result into an error
//! message and an exit status. A subcommand's module has its arguments and its output. The work is
//! done below: by `startup` for a node, by `holder`, `install`, `rollout`, `netcheck` and `demo` for the other
//! programs, and by `node_client` for requests to a node.

mod check;
mod cluster;
mod confirm;
mod diagnose;
mod duration;
mod events;
mod example;
mod exec;
mod help;
mod history;
mod invite;
mod jobs;
mod join;
mod leader_work;
mod lock;
mod locks;
mod man;
mod members;
mod operator;
mod orchestrator;
mod recovery;
mod rollout;
pub(crate) mod run;
mod security;
mod services;
mod setup;
mod shadow;
mod status;
mod target;
mod voters;
mod work;

use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};

use self::help::{AFTER_HELP, AFTER_LONG_HELP, LONG_ABOUT};
use crate::exit::ERROR_PREFIX;
pub use crate::exit::{Exit, Failure};
use crate::holder::watchdog;
use crate::install;
use crate::install::setup::keygen;
use crate::process::descendants::REAPER;
use crate::process::reaper;
use crate::telemetry::log_queue::write_with_timeout;
use crate::terminal::{print, text};

/// The command-line arguments.
#[derive(Debug, Parser)]
#[command(name = "ringrift-p2p", version, about, long_about = LONG_ABOUT)]
#[command(after_help = AFTER_HELP, after_long_help = AFTER_LONG_HELP, arg_required_else_help = true)]
#[command(disable_version_flag = true)]
pub struct Arguments {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: CliCommand,
    /// Print the version
    #[arg(short = 'V', long, short_alias = 'v', action = clap::ArgAction::Version)]
    version: Option<bool>,
}

/// A subcommand. Each must also be listed in a group in `help.rs`.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Set up this machine as a node of a new or existing cluster
    ///
    /// Installs this binary as a systemd service with a configuration and a gossip key, starts it,
    /// and prints the command to run on the next machine. The first three machines become voters
    /// automatically. Later machines become standbys. A standby does not vote, but can replace a
    /// voter that stays down. Without systemd or root privileges, `setup` writes the files and
    /// prints the command that starts the node.
    ///
    /// Files that you have written or edited are never overwritten, but the binary and the unedited
    /// units of install.sh are upgraded. Run `setup` again to change an option, or from a newer
    /// binary to upgrade the machine.
    Setup(setup::SetupArgs),
    /// Print a join token for adding machines to the cluster
    Invite(invite::InviteArgs),
    /// Run a node in the foreground
    ///
    /// The node runs until it receives SIGTERM or SIGINT. It is a child of this process, which acts
    /// as its supervisor. If the node crashes, the supervisor stops its hooks and commands and
    /// releases its lease, so that another voter can take over without waiting for the lease to
    /// expire. If the supervisor is killed, the node transfers leadership and stops.
    ///
    /// The supervisor never restarts the node. It forwards SIGTERM, SIGINT and SIGHUP, and exits
    /// with the node's exit status, or with 128 plus the number of the signal that killed the node.
    Run(run::RunArgs),
    /// Run a node, and run a command while it is the leader
    Exec(exec::ExecArgs),
    /// Run a demo cluster on this machine, one process per voter
    Cluster(cluster::ClusterArgs),
    /// Validate the configuration, or test the network (--net)
    Check(check::CheckArgs),
    /// Show the leader, the voters and any problems
    Status(status::StatusArgs),
    /// Print the leader's name, or exit with status 1 if there is none
    Leader(target::NamedArgs),
    /// List the cluster's members and their state
    Members(members::MembersArgs),
    /// Show a node's recent events, or follow new ones
    ///
    /// With --json, each event is printed as one JSON object per line.
    Events(events::EventsArgs),
    /// Show past leaders and why leadership changed
    ///
    /// The node merges its own records, which survive restarts, with those of the voters that respond
    /// within 2 seconds. `none` is a time without a leader, and `unknown` one that none of these nodes
    /// has observed. Times are in UTC.
    ///
    /// --json prints only the last 50 elections that this node has seen since it started.
    History(history::HistoryArgs),
    /// Restart, stop or start the leader's work
    ///
    /// The work is the command of `exec`, the `on_gain` and `on_lose` hooks, and the virtual IP.
    /// These commands can be run on any node. They do not move leadership, and do not affect locks,
    /// services, jobs, or programs that follow /leader.
    Work(work::WorkArgs),
    /// Change the configuration or the key on every machine, over SSH
    ///
    /// Logs in to each machine with your own `ssh`, under its node name, and runs `sudo -n` there
    /// unless the login is root. Map other names in ~/.ssh/config. Nothing changes unless every
    /// machine that needs the change is reachable and accepts it. If a rollout is interrupted, the
    /// cluster keeps working, and the same command finishes it.
    Rollout(rollout::RolloutArgs),
    /// Transfer leadership to the highest-ranked other voter
    ///
    /// If you name a node that is not the leader, nothing changes, and the exit status is 75.
    StepDown(operator::NodeArgs),
    /// Transfer leadership to a specific voter
    Transfer(operator::TransferArgs),
    /// Move leadership, locks and new jobs off a node until `resume`
    Drain(operator::NodeArgs),
    /// Undo a drain, and clear this node's failures as leader
    Resume(operator::ResumeArgs),
    /// Force an election; another voter takes over if one is ready
    ///
    /// Unlike `step-down`, this also works when there is no leader: the node then starts an
    /// election itself. If no other voter is ready, the current leader keeps leading.
    Trigger(operator::TriggerArgs),
    /// Run a service or hold a virtual IP under a cluster-wide lock
    ///
    /// The command runs on one machine at a time. When it exits or its machine is lost, the next
    /// waiter acquires the lock. Locks need no configuration, and any node can hold one.
    Lock(lock::LockArgs),
    /// Run a job on only one machine, even if several start it
    ///
    /// Typically started from cron on every machine. One machine runs the job. The others wait
    /// until it has finished, and one of them takes over if it is interrupted.
    Once(lock::OnceArgs),
    /// List locks with their holders and waiters
    Locks(locks::LocksArgs),
    /// Show the run history of `once` jobs
    Jobs(jobs::JobsArgs),
    /// Generate a gossip encryption key for `gossip.key_file`
    Keygen,
    /// Make a node reload its gossip key file
    ReloadKeys(operator::NodeArgs),
    /// List, add, remove or replace voters
    Voters(voters::VotersArgs),
    /// Print a bundled file: alert rules, dashboard, client or recipe
    Example(example::ExampleArgs),
    /// Print the version
    Version,
    /// Generate shell completions
    Completions(man::CompletionsArgs),
    /// Generate man pages
    Man(man::ManArgs),
}

/// Runs a command line and returns its exit status. Errors are printed to standard error.
///
/// The first argument is the name of the binary.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> Exit {
    let mut arguments = arguments.into_iter().peekable();
    if arguments.peek().is_some_and(|program_name| program_name == REAPER) {
        // The reaper lives as long as its command, so it skips clap to save memory.
        let failed = |error| Failure::unavailable(format!("cannot run the command: {error}"));
        if arguments.nth(1).is_some_and(|argument| argument == watchdog::ARGUMENT) {
            return finish(watchdog::run().map_err(failed));
        }
        return exit_with(reaper::run().map(|()| Exit::Success).map_err(failed));
    }

    match parse(orchestrator::normalize_args(arguments)) {
        Ok(arguments) => dispatch(arguments.command),
        Err(error) => {
            // clap reports `--help` and `--version` as errors. A closed output is ignored.
            let _ = error.print();
            if error.use_stderr() { Exit::Usage } else { Exit::Success }
        }
    }
}

fn dispatch(subcommand: CliCommand) -> Exit {
    let text = match subcommand {
        CliCommand::Run(args) => return exit_with(run::run(args)),
        CliCommand::Exec(args) => return exit_with(exec::run(args)),
        CliCommand::Cluster(args) => return finish(cluster::run(&args)),
        CliCommand::Setup(args) => return finish(install::setup::run(&args.into())),
        CliCommand::Invite(args) => invite::run(&args),
        CliCommand::Check(args) => return finish(check::run(&args)),
        CliCommand::Status(args) => return exit_with(status::run(&args)),
        CliCommand::Leader(args) => status::leader(&args),
        CliCommand::Lock(args) => return exit_with(lock::lock(args)),
        CliCommand::Once(args) => return exit_with(lock::once(args)),
        CliCommand::Locks(args) => locks::run(&args),
        CliCommand::Jobs(args) => jobs::run(&args),
        CliCommand::Version => {
            Ok(concat!("ringrift-p2p ", env!("CARGO_PKG_VERSION"), "\n").to_owned())
        }
        CliCommand::Members(args) => members::run(&args),
        CliCommand::Events(args) => return finish(events::run(&args)),
        CliCommand::History(args) => history::run(&args),
        CliCommand::Work(args) => work::run(&args),
        CliCommand::Rollout(args) => return finish(rollout::run(&args)),
        CliCommand::StepDown(args) => operator::step_down(&args),
        CliCommand::Transfer(args) => operator::transfer(&args),
        CliCommand::Drain(args) => operator::drain(&args),
        CliCommand::Resume(args) => operator::resume(&args),
        CliCommand::Trigger(args) => operator::trigger(&args),
        CliCommand::ReloadKeys(args) => operator::reload_keys(&args),
        CliCommand::Completions(args) => Ok(man::completions(&args, command())),
        CliCommand::Man(args) => man::man(&args, command()),
        CliCommand::Example(args) => Ok(example::run(&args)),
        CliCommand::Keygen => keygen::run(),
        CliCommand::Voters(args) => voters::run(&args),
    };
    finish(text.and_then(|text| print(&text)))
}

/// Returns the clap definition of the command line, with subcommands grouped in the help.
fn command() -> Command {
    help::with_groups(Arguments::command())
}

fn parse(arguments: Vec<OsString>) -> Result<Arguments, clap::Error> {
    Arguments::from_arg_matches(&command().try_get_matches_from(arguments)?)
}

fn finish(result: Result<(), Failure>) -> Exit {
    exit_with(result.map(|()| Exit::Success))
}

/// Prints the error, if any, and returns the exit status.
fn exit_with(result: Result<Exit, Failure>) -> Exit {
    match result {
        Ok(exit) => exit,
        Err(failure) => {
            let message = format!("{ERROR_PREFIX}{failure}");
            // Wrap only for a terminal, because scripts expect one line per error. A message with
            // several lines has its own layout, and may set commands apart without backticks.
            let should_wrap = io::stderr().is_terminal() && !message.contains('\n');
            let message = if should_wrap { text::wrap(&message, 0) } else { message };
            write_with_timeout(&format!("{message}\n"));
            failure.exit
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit_of(line: &str) -> u8 {
        main(line.split(' ').map(OsString::from)).code()
    }

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn help_lists_each_subcommand_in_exactly_one_group() {
        let mut command = command();
        command.build();
        let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        let mut expected: Vec<String> = visible.map(|sub| sub.get_name().to_owned()).collect();
        expected.sort_unstable();
        for help in [command.render_help().to_string(), command.render_long_help().to_string()] {
            // Read the list the way scripts do.
            let (_, list) = help.split_once("\nCommands:\n").unwrap();
            let rows: Vec<&str> = list.lines().map_while(|line| line.strip_prefix("  ")).collect();
            let mut listed: Vec<&str> = rows
                .iter()
                .filter(|row| row.starts_with(char::is_lowercase))
                .filter_map(|row| row.split(' ').next())
                .collect();
            listed.sort_unstable();
            assert_eq!(listed, expected);
            assert!(rows.iter().all(|row| row.len() <= 78), "clap does not wrap the list:\n{help}");
        }
    }

    #[test]
    fn usage_errors_exit_64_and_help_exits_0() {
        assert_eq!(exit_of("ringrift-p2p --help"), 0);
        assert_eq!(exit_of("ringrift-p2p --version"), 0);
        assert_eq!(exit_of("ringrift-p2p help check"), 0);
        assert_eq!(exit_of("ringrift-p2p"), 64);
        assert_eq!(exit_of("ringrift-p2p runn"), 64);
        assert_eq!(exit_of("ringrift-p2p check --what"), 64);
        assert_eq!(exit_of("ringrift-p2p check --config /nowhere/at.yaml"), 64);
    }

    #[test]
    fn every_argument_has_help() {
        for command in Arguments::command().get_subcommands() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{argument}");
            }
        }
    }
}
