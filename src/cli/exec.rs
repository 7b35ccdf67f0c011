//! `exec`: runs a node, and runs a command while that node is the leader.
//!
//! The node runs the command itself because leadership can move within milliseconds, and only the
//! node can delay releasing its lease until the command has exited. A separate program that polled
//! for the leader would learn of a transfer too late.

use clap::Args;

use super::run::{RunArgs, run_with};
use crate::config::programs::why_not_executable;
use crate::exit::{Exit, Failure};
use crate::system::systemd;
use crate::work::{RestartPolicy, WorkCommand};

/// The arguments of `exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// The arguments of the node.
    #[command(flatten)]
    pub run: RunArgs,
    /// When to restart COMMAND if it exits while this node is the leader
    ///
    /// The delay between restarts begins at 250ms and doubles each time, up to 30s. If the command
    /// is not restarted, the node transfers leadership and exits with the command's exit status.
    #[arg(long, value_name = "WHEN", value_enum, default_value_t = RestartPolicy::Always)]
    pub restart: RestartPolicy,
    /// The command and its arguments, after `--`
    ///
    /// The command starts when this node becomes leader, with RINGRIFT_TERM (the fencing token),
    /// RINGRIFT_NODE_ID, RINGRIFT_LEADER and RINGRIFT_PREVIOUS_LEADER in its environment. Before
    /// this node loses leadership, the command's process group receives SIGTERM. Any descendant that
    /// does not exit in time receives SIGKILL. They have all exited before another node becomes
    /// leader, unless this machine freezes or the node may not kill one of them, as under sudo.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Runs the node, and runs the command while the node is the leader.
///
/// # Errors
/// See [`Exit`].
pub fn run(args: ExecArgs) -> Result<Exit, Failure> {
    // On the command line, a missing program is probably a typo. A service starts regardless: its
    // program may be in the middle of a deployment, and its vote counts towards the quorum.
    if !args.run.supervised
        && !systemd::is_service()
        && let Some(program) = args.command.first()
        && let Some(problem) = why_not_executable(program)
    {
        return Err(Failure::usage(format!("cannot run the command: {problem}")));
    }
    run_with(args.run, Some(WorkCommand { argv: args.command, restart: args.restart }))
}
