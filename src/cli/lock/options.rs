//! The options that make a lock a service: `--address`, `--health` and `--prefer`.

use clap::Args;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;

use super::parse_duration;

/// The options of a service.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Service options")]
pub struct ServiceArgs {
    /// Hold this virtual IP together with the lock; can be repeated
    ///
    /// The command is then optional. Without one, `lock` runs until it is stopped, and waits again
    /// whenever the lock moves. This requires root, or CAP_NET_ADMIN and CAP_NET_RAW.
    #[arg(long = "address", value_name = "IP")]
    pub addresses: Vec<IpAddr>,
    /// Hand the lock to a healthy machine when this http:// URL or shell command fails
    ///
    /// A URL must respond with a status below 400, and a command must exit with status 0. Three
    /// failures in a row make a machine unhealthy, and two successes make it healthy again. If the
    /// lock runs a command, only the holder is checked, and it has a minute to pass for the first
    /// time.
    #[arg(long, value_name = "CHECK")]
    pub health: Option<String>,
    /// Interval between health checks, and the timeout of each (default: 1s)
    #[arg(long, value_name = "DURATION", requires = "health", value_parser = parse_duration)]
    pub health_interval: Option<Duration>,
    /// Machines in order of preference, separated by commas
    ///
    /// The lock returns to a preferred machine once that has been healthy for a minute. Unlisted
    /// machines come last. Use the same list on every machine.
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "rank")]
    pub prefer: Vec<NodeId>,
}
