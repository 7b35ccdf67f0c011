//! The arguments of `check --net`.

use clap::Args;
use core::time::Duration;

use crate::netcheck::Options;
use crate::terminal::ColorMode;

/// The arguments of `check` that concern the network.
#[derive(Debug, Args)]
pub struct NetArgs {
    /// Test connectivity to every other voter, and compare gossip keys
    ///
    /// Each voter must be running one of: `run`, `check --net` or `check --net --listen`. Start
    /// `check --net` on several machines at the same time, or start it with --listen on the others
    /// first. Any problems are listed with their remedies, and the exit status is then 69.
    #[arg(long)]
    pub net: bool,
    /// Only respond to `check --net` on other machines, until interrupted
    #[arg(long, requires = "net")]
    pub listen: bool,
    /// UDP and TCP port for the network test; must be the same on every machine
    ///
    /// Default: each host's configured ports. Choose a free port if those are in use by the node or
    /// by its predecessor, p2p_orchestrator.py.
    #[arg(long, value_name = "PORT", requires = "net", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// How long to wait for `check --net` to start on the other machines, in seconds
    #[arg(long, value_name = "SECONDS", requires = "net", default_value_t = 5,
          value_parser = clap::value_parser!(u16).range(0..=3_600))]
    pub wait: u16,
    /// Print the results as JSON
    #[arg(long, requires = "net", conflicts_with = "listen")]
    pub json: bool,
    /// When to use color
    #[arg(long, value_enum, value_name = "WHEN", requires = "net", default_value_t)]
    pub color: ColorMode,
}

impl NetArgs {
    pub(super) fn options(&self) -> Options {
        let Self { listen, port, wait, json, color, .. } = *self;
        Options { listen, port, wait: Duration::from_secs(u64::from(wait)), json, color }
    }
}
