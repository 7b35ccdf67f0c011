//! `work`: restarts, stops and starts the leader's work.

use clap::{Args, Subcommand};
use core::time::Duration;
use ringrift_client::api::{ErrorCode, OperatorResponse};
use serde::Serialize;

use super::duration::parse_duration;
use crate::exit::Failure;
use crate::node_client::admin;
use crate::node_client::target::Target;
use crate::node_client::work::{wait_for_run, wait_for_summary};

/// The arguments of `work`.
#[derive(Debug, Args)]
pub struct WorkArgs {
    /// The action to take.
    #[command(subcommand)]
    pub command: WorkCommand,
    /// Address of the node to contact, such as 10.0.0.2 (default: the node on this machine)
    ///
    /// The node forwards the command to the leader, which requires a gossip key or an admin token.
    #[arg(long, value_name = "URL", global = true)]
    pub url: Option<String>,
    /// Print the leader's final response as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// An action on the leader's work.
#[derive(Debug, Subcommand)]
pub enum WorkCommand {
    /// Restart the work on the current leader, and wait until it serves
    ///
    /// The leader takes a new term, stops the work with the planned grace period, and starts it
    /// again. Every voter forgets its earlier failures as leader.
    ///
    /// The command exits with status 0 once the new run has passed its health check. A program that no
    /// check tests must have run for 10 seconds. The status is 1 if the program exits, a hook fails, the
    /// check's start period ends, or leadership moves.
    Restart(WaitArgs),
}

/// The arguments of the commands that wait for a run.
#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Stop waiting after this long, with status 69 (default: the time that a failover may take)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Runs a `work` command, and returns the text to print. Progress goes to standard error.
///
/// # Errors
/// Exit status 1 if the new run fails, 69 if the outcome is not known, and 75 if the command is refused.
pub fn run(args: &WorkArgs) -> Result<String, Failure> {
    let target = Target { url: args.url.as_deref(), ..Target::default() };
    let WorkCommand::Restart(wait) = &args.command;
    let (_, response) = post(target, "/work/restart", &())?;

    let node = target.find()?;
    let OperatorResponse { node_id: leader, term, note, .. } = response;
    if let Some(note) = note {
        eprintln!("note: {note}");
    }
    let show_progress = |step: &str| eprintln!("{leader}, term {term}: {step}");
    let (json, run) = wait_for_run(&node, &leader, term, wait.timeout, show_progress)?;
    wait_for_summary(&node, term);

    if args.json {
        return Ok(json);
    }
    Ok(format!("the work serves on {leader} in term {term}: {}\n", run.detail))
}

fn post(
    target: Target<'_>,
    path: &str,
    body: &impl Serialize,
) -> Result<(String, OperatorResponse), Failure> {
    match admin::post(target, path, body) {
        Err(failure) if failure.has_code(ErrorCode::NotFound) => Err(Failure::refused(
            "this node or the leader runs a release without `work`: upgrade it to 1.1.0 or later. \
             Nothing has changed",
        )),
        result => result,
    }
}
