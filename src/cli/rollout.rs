//! `rollout config` and `rollout key`: change every machine of a running cluster.

use clap::{Args, Subcommand};
use ringrift_wire::NodeId;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::config::recorded_port;
use crate::exit::Failure;
use crate::rollout::config::{NewFile, Overrides};
use crate::rollout::key::NewKey;
use crate::rollout::{self, Options, Ssh};
use crate::terminal::text::shell_quoted;

/// The arguments of `rollout`.
#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// What to change.
    #[command(subcommand)]
    pub change: Change,
}

/// A change to every machine.
#[derive(Debug, Subcommand)]
pub enum Change {
    /// Install a configuration file, and restart the nodes that need it
    ///
    /// Shows how FILE differs from the installed files, and has each machine check it. The voters
    /// then restart one at a time, the leader last, and the other nodes in parallel. If a node does
    /// not return, or work that was healthy no longer is, the previous file is put back.
    Config {
        /// The complete new configuration
        file: PathBuf,
        /// Proceed although the installed files differ, the new health check fails, the file removes
        /// the work or the virtual IP, or the work is still starting
        #[arg(long)]
        force: bool,
        /// Proceed although there is no leader, the cluster cannot spare a voter, or the next leader
        /// lacks the program
        #[arg(long)]
        allow_outage: bool,
        /// The options of both subcommands.
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Rotate the gossip key, without a partition or a restart
    ///
    /// Every node first accepts the new key, then encrypts with it, and finally drops the old one.
    /// In a cluster without a key, this only installs the file, and prints the next steps.
    Key {
        /// The new key, from `keygen`
        file: PathBuf,
        /// The machines that get the key
        ///
        /// Default: the voters and the live members, after you have confirmed the list. Anyone with
        /// the old key can join under any name, so a script must name the machines.
        #[arg(value_name = "NODE")]
        nodes: Vec<NodeId>,
        /// The options of both subcommands.
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The options of both subcommands.
#[derive(Debug, Args)]
pub struct CommonArgs {
    /// SSH destination of any node, not a virtual IP (default: the node on this machine)
    #[arg(long, value_name = "HOST")]
    pub via: Option<String>,
    /// Leave a machine out; may be repeated
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub without: Vec<NodeId>,
    /// Run the checks and show the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl CommonArgs {
    fn options(&self) -> Options {
        Options { via: self.via.clone(), without: self.without.clone(), dry_run: self.dry_run }
    }
}

/// Runs a rollout.
///
/// # Errors
/// Exit status 64 if the file or an argument is invalid, 75 if nothing has changed, and 69 if the
/// rollout is unfinished or has been undone.
pub fn run(args: &RolloutArgs) -> Result<(), Failure> {
    match &args.change {
        Change::Config { file, force, allow_outage, common } => {
            let is_private = recorded_port::is_private_source(file);
            let new_file = NewFile::parse(file, read(file)?, is_private)?;
            let overrides = Overrides { force: *force, allow_outage: *allow_outage };
            rollout::config::run(&Ssh::start(), &common.options(), &new_file, overrides)
        }
        Change::Key { file, nodes, common } => {
            let new_key = NewKey::parse(file, &read(file)?)?;
            check_key_mode(file)?;
            rollout::key::run(&Ssh::start(), &common.options(), &new_key, nodes)
        }
    }
}

/// Reads a file, which may be a pipe.
fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
}

/// Fails if other users could have read the new key.
fn check_key_mode(path: &Path) -> Result<(), Failure> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.mode() & 0o077 == 0 {
        return Ok(());
    }

    let path = shell_quoted(&path.to_string_lossy());
    Err(Failure::usage(format!(
        "other users can read or modify {path}. Generate another key with \
         `rm {path}; (umask 077; ringrift-p2p keygen >{path})`"
    )))
}
