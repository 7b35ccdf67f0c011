//! `cluster`: runs a [demo] cluster on this machine.

use clap::Args;
use std::path::PathBuf;

use crate::config::programs::why_not_executable;
use crate::demo;
use crate::exit::Failure;

/// The arguments of `cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Configuration file with the voters
    ///
    /// Addresses are replaced with 127.0.0.1, 127.0.0.2, ... in the order of the voter list. Timing
    /// settings are kept.
    ///
    /// Default: five built-in voters with a heartbeat interval of 100ms and a lease of 400ms, or of
    /// 2s with a command.
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory for the voters' logs and vote stores (persistent term and vote)
    ///
    /// Default: a temporary directory, which is removed on exit.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// A command to run on the leader, with its arguments, after `--`
    ///
    /// Each line of its output is shown with the name of its node. If you kill the leader, the
    /// command stops there and then starts on the next leader, as under `exec`.
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Runs the cluster until the user quits.
///
/// # Errors
/// See [`demo::run`].
pub fn run(args: &ClusterArgs) -> Result<(), Failure> {
    if let Some(program) = args.command.first()
        && let Some(problem) = why_not_executable(program)
    {
        return Err(Failure::usage(format!("cannot run the command: {problem}")));
    }
    demo::run(args.config.as_deref(), args.data_dir.as_deref(), &args.command)
}
