//! Loads and validates the cluster configuration.
//!
//! The YAML file is first parsed into a lossless tree, and then converted in a single pass that
//! collects every error, so that three mistakes do not take three restarts to find. The rest of the
//! daemon sees only the validated [`Config`].
//!
//! | file | purpose |
//! |---|---|
//! | `raw.rs`, `section.rs`, `scalar.rs` | the YAML tree, typed access to its mappings, and lenient parsing of scalars |
//! | `group.rs`, `keys.rs`, `schema.rs` | the macro that declares a section, suggestions for unknown keys, and the list of all keys |
//! | `election.rs`, `membership.rs`, `gossip.rs`, `http.rs`, `hooks.rs`, `health.rs`, `scheduling.rs` | one section each; a new key is one entry in its section |
//! | `convert.rs`, `hosts.rs`, `cross_checks.rs` | the top level, the `hosts` section, and constraints between hosts |
//! | `address.rs`, `bind.rs`, `duration.rs`, `forward.rs`, `health_url.rs`, `lease_memory.rs`, `virtual_ip.rs`, `readers.rs` | individual values |
//! | `address_lists.rs` | what follows from the hosts whose `address` is a list |
//! | `exposure.rs` | whether voters gossip on public addresses without a key |
//! | `dotted_keys.rs` | dotted keys such as `election.lease` |
//! | `error.rs`, `diagnostics.rs` | errors and warnings with their positions |
//! | `file.rs`, `watch.rs`, `change.rs` | locating the file and the data directory, detecting changes, and whether they need a reload or a restart |
//! | `identity.rs`, `local.rs`, `local_addrs.rs` | the local node's name, `node.json` and IP addresses |
//! | `shared_range.rs` | whether an address in 100.64.0.0/10 is on a LAN or on a tailnet |
//! | `member_options.rs` | `member.json`: the local node's labels, and whether it is non-voting |
//! | `recorded_port.rs` | the local node's port, for users who cannot read the file |
//! | `token.rs`, `programs.rs` | API tokens, and checks that hooks are executable |
//! | `service_account.rs` | the service's user and state directory |
//! | `params.rs`, `settings.rs` | protocol parameters, and digests for comparing configurations between nodes |
//! | `yaml.rs`, `serialize.rs`, `generate.rs`, `loopback.rs` | serialization, the files that `setup` generates, and single-machine clusters |
//!
//! # Invariants
//!
//! 1. All errors in a file are reported together, each with its key, position and remedy.
//! 2. A key that resembles one of ours, but is misspelt or misplaced, is an error inside our own
//!    sections. At the top level and under a host it is only a warning, because other programs
//!    share the file. An unknown key that resembles no known key is ignored, since it may belong to
//!    another program or a later release.
//! 3. The output of [`Config::to_yaml`] parses back to the same configuration.

mod address;
mod address_lists;
mod bind;
mod change;
mod convert;
mod cross_checks;
mod diagnostics;
mod dotted_keys;
mod duration;
mod election;
pub(crate) mod error;
mod exposure;
mod file;
mod forward;
pub mod generate;
mod gossip;
mod group;
mod health;
mod health_url;
mod hooks;
mod hosts;
mod http;
pub mod identity;
mod keys;
mod lease_memory;
pub mod local;
pub mod local_addrs;
mod loopback;
pub mod member_options;
mod membership;
pub mod name_owner;
mod params;
pub mod programs;
pub(crate) mod raw;
mod readers;
pub mod recorded_port;
pub mod scalar;
mod scheduling;
mod schema;
mod section;
mod serialize;
mod service_account;
pub mod settings;
pub mod shared_range;
mod standbys;
pub mod token;
mod virtual_ip;
mod watch;
pub mod yaml;

use core::net::IpAddr;
use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub use bind::Bind;
pub use change::{Activation, Scope};
pub use convert::parse;
pub use duration::format_duration;
pub use election::ElectionConfig;
pub use error::{ConfigErrors, Position, Warning};
pub use file::{
    BOOTSTRAP_MARKER, Env, MAX_FILE_BYTES, SEARCH_PATHS, data_dir, foreign_owner, hidden_by, load,
    open, open_for, parse_file, promise_file, read,
};
pub use forward::{Forward, Service};
pub use gossip::{GossipConfig, PlaintextPolicy};
pub(crate) use health::check_port;
pub use health::{HealthCheck, Probe, missing_scheme};
pub use health_url::HealthUrl;
pub(crate) use hooks::MAX_GRACE;
pub use hooks::{Hooks, KillMode};
pub use hosts::{Host, names_a_gpu};
pub use http::{ADMIN_GROUP, HttpConfig};
pub use lease_memory::ExplicitKeys;
pub use local::add_seeds;
pub(crate) use loopback::loopback_for_work;
pub use loopback::{Layout, loopback, on_loopback};
pub use membership::MembershipConfig;
pub use params::{derived_params, node_params, static_ranks};
pub use ringrift_client::DEFAULT_PORT;
pub use ringrift_client::text;
pub use ringrift_proto::private_ranges::is_private;
pub use ringrift_proto::tailscale::in_tailscale_range;
pub use scheduling::Scheduling;
pub use schema::{documented_keys, known_keys};
pub use service_account::{SERVICE_USER, STATE_DIRECTORY};
pub use shared_range::is_tailscale;
pub use virtual_ip::{ignores_virtual_ip, parse_virtual_ip, tailnet_virtual_ip_error};
pub use watch::{FileState, FileWatch};

/// A validated configuration and the diagnostics from loading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedConfig {
    pub config: Config,
    pub warnings: Vec<Warning>,
    /// Keys that belong to other programs, in file order.
    pub unknown_keys: Vec<String>,
}

/// The validated configuration of a cluster, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The source file, or `None` for the built-in configuration.
    pub path: Option<PathBuf>,
    /// The `node.json` next to that file; see [`Config::merge_local_node`].
    pub local: Option<local::LocalNode>,
    /// Whether this node's entry in `hosts` comes from `node.json` rather than the shared file, in
    /// which case the other nodes do not have it.
    pub is_unlisted: bool,
    /// Hash of the file's contents as 16 hex digits, shown in `/status`.
    pub hash: String,
    /// The cluster name. Every datagram carries its hash, so that clusters ignore each other.
    pub cluster: String,
    /// The voters that bootstrap the cluster, in file order. The current voters are in the vote
    /// store, and after `setup` this list only ever names the first machine.
    pub voters: Vec<NodeId>,
    pub standbys: StandbyConfig,
    pub election: ElectionConfig,
    /// What the default of `election.lease_memory` depends on, besides the values in the file.
    pub explicit_keys: ExplicitKeys,
    pub membership: MembershipConfig,
    pub gossip: GossipConfig,
    /// Whether nodes may have public addresses although there is no gossip key.
    pub allow_public_plaintext: bool,
    /// Defaults for each host's HTTP server.
    pub http: HttpConfig,
    /// All configured hosts and voters. A voter without a `hosts` entry uses its name as its
    /// address, and the default port.
    pub hosts: BTreeMap<NodeId, Host>,
    /// Hosts that the file marks as out of service. They are excluded from the cluster.
    pub retired: Vec<NodeId>,
    /// The parent of each node's data directory (`<data_dir>/<id>`), or `None` for the default. See
    /// `data_dir`.
    pub data_dir: Option<PathBuf>,
    /// Programs to run when leadership changes.
    pub hooks: Hooks,
    /// The health check that a voter must pass to lead.
    pub health: Option<HealthCheck>,
    /// Local ports that are proxied to the leader or to a lock holder.
    pub forward: Forward,
    /// The virtual IP, which is assigned to the leader's machine.
    pub virtual_ip: Option<IpAddr>,
    pub scheduling: Scheduling,
}

/// Controls the automatic replacement of dead voters by standbys. A standby is a node that does not
/// vote, but may be promoted to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyConfig {
    /// Whether nodes that are not listed in `hosts` may be standbys too.
    pub allow_unlisted: bool,
    /// How long a voter must be dead before it is replaced. Zero disables replacement.
    pub replace_after: Duration,
}

/// The address of a host, from `address` or else `tailscale_ip`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Ip(IpAddr),
    /// A host name, resolved at run time.
    Name(String),
}

/// The configured priority of a voter, or of a host that may become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostPriority {
    /// An explicit priority; 1 is the highest.
    Order(u16),
    /// Ranks after all explicit priorities, in list order.
    Unnumbered,
    /// Votes but never leads.
    Never,
}

impl HostPriority {
    /// Returns the priority of a node, given its entry in `hosts` if it has one.
    const fn of(host: Option<&Host>) -> Self {
        match host {
            Some(host) => host.priority,
            None => Self::Unnumbered,
        }
    }
}
