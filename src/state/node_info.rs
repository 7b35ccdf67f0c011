//! Information about the local node that is not part of the protocol's status.
//!
//! The configuration and the tokens are fixed at startup. The driver updates the address and the
//! `ArcSwap` fields.

use arc_swap::{ArcSwap, ArcSwapOption};
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::Ordering;
use core::time::Duration;
use ringrift_client::api::GossipKeys;
use ringrift_client::api::summary::{LocalFaults, WorkSetup};
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::Installation;
use super::history::LocalHistory;
use super::rejected::{Strangers, UnreadablePeers};
use super::shadow::Shadow;
use super::shared_names::SharedNames;
use super::summary::{SummaryFeed, SummaryResponse, stall_report, truncate};
use crate::config::local_addrs::OwnAddress;
use crate::config::token::Token;
use crate::config::{Address, Config, HostPriority};
use crate::net::encryption::PlaintextPolicy;
use crate::net::encryption::keyring::Keyring;
use crate::telemetry::tailscale::TailscaleHealth;
use crate::telemetry::work::{Unhealthy, WorkStatus};

/// The local node's configuration and runtime state.
#[derive(Debug)]
pub struct NodeInfo {
    pub node: NodeId,
    pub config: Arc<Config>,
    /// The configuration that the file specifies, if this node is a shadow, which overrides part of it.
    pub file_config: Option<Arc<Config>>,
    /// The advertised gossip address.
    pub address: OwnAddress,
    /// The IP address that the node advertised when it started.
    pub initial_ip: IpAddr,
    /// Why that address is doubtful. It is reported only while the node still advertises it.
    pub initial_ip_warning: Option<String>,
    /// The advertised HTTP port.
    pub http_port: u16,
    /// The data directory, whose disk usage `/health` reports.
    pub data_dir: PathBuf,
    pub installation: Installation,
    /// The state of leader work.
    pub work: ArcSwap<WorkStatus>,
    /// Why this node is unhealthy; `None` while it is healthy.
    pub unhealthy: ArcSwapOption<Unhealthy>,
    /// Why the lock table cannot be written; `None` while it can.
    pub lock_table_error: ArcSwapOption<String>,
    /// Why programs that a leader needs cannot be executed, one clause each.
    pub broken_programs: ArcSwap<Vec<String>>,
    /// The state of the work in the whole cluster, according to the leader.
    pub summary: SummaryFeed,
    /// The leaderships that this node has seen, as of a few seconds ago.
    pub history: ArcSwap<LocalHistory>,
    /// The state of Tailscale, updated by its monitor.
    pub tailscale: ArcSwap<TailscaleHealth>,
    /// The PID of the supervisor process, if there is one.
    pub supervisor_pid: Option<u32>,
    /// Startup warnings, one sentence each.
    pub warnings: Vec<String>,
    /// The gossip encryption keys in use.
    pub keys: ArcSwap<ActiveKeys>,
    /// The peers whose gossip cannot be decoded.
    pub unreadable: ArcSwap<UnreadablePeers>,
    /// The public senders that this node ignores because it has no key.
    pub strangers: ArcSwap<Strangers>,
    /// When `forward` last reached its connection limit.
    pub forward_limit: ArcSwapOption<ForwardLimit>,
    /// The job names under which a command has been refused.
    pub shared_names: SharedNames,
    /// The admin token. Without one, local processes may send commands.
    pub token: Option<Token>,
    /// Whether the admin token is configured, but empty. That restricts commands like a token that
    /// nobody knows.
    pub has_empty_token: bool,
    /// The token that grants read access from anywhere.
    pub read_token: Option<Token>,
    /// The peers that are currently reached over TCP.
    pub tcp_peers: Arc<ArcSwap<BTreeSet<SocketAddr>>>,
    /// In shadow mode, the latest comparison with the process that this node will replace.
    pub shadow: Option<Arc<ArcSwap<Shadow>>>,
}

/// The `gossip` settings and keys of the last successful reload. Those in [`NodeInfo::config`] date
/// from startup.
#[derive(Clone, Debug, Default)]
pub struct ActiveKeys {
    /// The IDs and the policy, as `/status` shows them.
    pub public: GossipKeys,
    pub file: Option<PathBuf>,
    /// The keys, if gossip must be encrypted. Only then does a join token restrict anything.
    pub required: Option<Arc<Keyring>>,
}

/// The connection limit of `forward`, and when a connection last ran into it.
#[derive(Clone, Copy, Debug)]
pub struct ForwardLimit {
    pub connections: usize,
    pub reached_at: Instant,
}

impl ForwardLimit {
    /// Returns whether the limit still counts as a problem. A minute is long enough for Prometheus
    /// to scrape it.
    #[must_use]
    pub fn is_recent(self, now: Instant) -> bool {
        now.since(self.reached_at) < Duration::from_secs(60)
    }
}

/// Returns a warning if the node still accepts plaintext gossip.
#[must_use]
pub fn plaintext_warning(keys: &GossipKeys) -> Option<String> {
    let mode = keys.plaintext.as_deref()?;
    if mode == PlaintextPolicy::Deny.as_str() {
        return None;
    }
    Some(format!(
        "gossip.plaintext is `{mode}`: anyone who can reach the port can forge messages until it is set to `deny`"
    ))
}

impl NodeInfo {
    /// Returns what the leader collects from this node.
    pub fn local_report(&self, status: &Status) -> SummaryResponse {
        let enabled_locks = Vec::clone(&self.summary.enabled_locks.load());
        SummaryResponse {
            faults: self.local_faults(status),
            enabled_locks,
            work: Some(self.work_setup()),
            ..SummaryResponse::default()
        }
    }

    /// Returns whether the node has a gossip key, but does not insist on it.
    pub(crate) fn accepts_plaintext(&self) -> bool {
        plaintext_warning(&self.keys.load().public).is_some()
    }

    pub(crate) fn work_setup(&self) -> WorkSetup {
        let host = self.config.hosts.get(&self.node);
        WorkSetup {
            has_exec: self.work.load().command.is_some(),
            has_on_gain: self.config.hooks.on_gain.is_some(),
            never_leads: host.is_some_and(|host| host.priority == HostPriority::Never),
        }
    }

    pub(crate) fn local_faults(&self, status: &Status) -> LocalFaults {
        LocalFaults {
            broken_programs: self.broken_programs.load().iter().map(truncate).collect(),
            unhealthy: self.unhealthy.load().as_deref().map(|why| truncate(why.to_string())),
            is_last_resort: self.summary.is_last_resort.load(Ordering::Relaxed),
            lock_table_error: self.lock_table_error.load().as_deref().map(truncate),
            store_error: status.election.store_problem.as_ref().map(truncate),
            accepts_plaintext: self.accepts_plaintext(),
            token_refused_by: Vec::clone(&self.summary.token_refused_by.load()),
            stalls: status.stalls.iter().map(stall_report).collect(),
        }
    }

    /// Returns a node's address in the configuration, unless it is the one that this node has moved
    /// away from. The configuration includes the address that `setup` detected.
    fn configured_address(&self, id: NodeId) -> Option<&Address> {
        let has_moved = id == self.node && self.address.ip() != self.initial_ip;
        self.config.address_of(id).filter(|address| !has_moved || address.ip().is_none())
    }

    /// Returns the configured IP address or host name of a node.
    pub(crate) fn host(&self, id: NodeId) -> Option<String> {
        self.configured_address(id).map(ToString::to_string)
    }

    /// Returns a node's HTTP port. For an unconfigured node this is its gossip port, since the two
    /// are equal by default.
    pub(crate) fn http_port_of(&self, id: NodeId, gossip_address: SocketAddr) -> u16 {
        if id == self.node {
            return self.http_port;
        }
        self.config.hosts.get(&id).map_or(gossip_address.port(), |host| host.http_port)
    }

    /// Returns the address of a node's HTTP server as `host:port`.
    pub(crate) fn http_address(&self, id: NodeId, gossip_address: SocketAddr) -> String {
        let port = self.http_port_of(id, gossip_address);
        match self.configured_address(id) {
            Some(address) => address.with_port(port),
            None => SocketAddr::new(gossip_address.ip(), port).to_string(),
        }
    }

    /// Returns whether `address` is this node's advertised or configured address.
    pub(crate) fn is_own_address(&self, address: IpAddr) -> bool {
        let configured = self.config.hosts.get(&self.node).map(|host| &host.address);
        address == self.address.ip().to_canonical()
            || matches!(configured, Some(Address::Ip(own)) if own.to_canonical() == address)
    }

    /// Returns whether `name` is this node's name, its configured host name or its MagicDNS name.
    pub(crate) fn is_own_name(&self, name: &str) -> bool {
        let tailscale = self.tailscale.load();
        self.is_name_of(self.node, name)
            || tailscale.dns_name.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name))
    }

    /// Returns whether `name` is the node name or host name of any configured node.
    pub(crate) fn is_configured_name(&self, name: &str) -> bool {
        self.is_own_name(name) || self.config.hosts.keys().any(|&id| self.is_name_of(id, name))
    }

    fn is_name_of(&self, id: NodeId, name: &str) -> bool {
        let configured = self.config.hosts.get(&id).map(|host| &host.address);
        name.eq_ignore_ascii_case(id.as_str())
            || matches!(configured, Some(Address::Name(host_name)) if host_name.eq_ignore_ascii_case(name))
    }
}
