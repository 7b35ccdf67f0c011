//! `cluster`: runs a [demo] cluster on this machine.

use clap::Args;
use std::path::PathBuf;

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
    /// Default: five built-in voters with a heartbeat interval of 100ms and a lease of 400ms.
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory for the voters' logs and vote stores (persistent term and vote)
    ///
    /// Default: a temporary directory, which is removed on exit.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Runs the cluster until the user quits.
///
/// # Errors
/// See [`demo::run`].
pub fn run(args: &ClusterArgs) -> Result<(), Failure> {
    demo::run(args.config.as_deref(), args.data_dir.as_deref())
}
