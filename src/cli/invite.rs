//! `invite`: prints a token with which another machine can join the cluster.

use clap::Args;
use core::time::Duration;
use std::path::PathBuf;

use super::duration::parse_duration;
use crate::exit::Failure;
use crate::install::setup::join_token::{closed_cluster_warning, for_local_node, instructions};
use crate::peer::invitation::MAX_TTL;

/// The arguments of `invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// Configuration file of the node on this machine
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print only the token
    #[arg(long)]
    pub quiet: bool,
    /// How long the token is valid, from 1m to 1h
    ///
    /// The expiry time is rounded up to a whole minute. Until then, any number of machines can use
    /// the token.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_ttl)]
    pub ttl: Duration,
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_duration(text)?;
    if !(Duration::from_secs(60)..=MAX_TTL).contains(&ttl) {
        return Err("expected a duration from 1m to 1h".to_owned());
    }
    Ok(ttl)
}

/// Creates a join token and returns the text to print.
///
/// # Errors
/// Exit status 64 if the cluster has no gossip key or this user cannot read it, and 69 if no node
/// is running on this machine.
pub fn run(args: &InviteArgs) -> Result<String, Failure> {
    let token = for_local_node(args.config.as_deref(), args.ttl)?;
    if let Some(warning) = closed_cluster_warning(args.config.as_deref()) {
        eprintln!("warning: {warning}");
    }

    Ok(if args.quiet {
        format!("{token}\n")
    } else {
        format!("To add a machine, {}", instructions(&token, args.ttl))
    })
}
