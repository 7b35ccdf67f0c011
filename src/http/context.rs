//! The inputs of a response: the node's status at the time of the request, and its configuration.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_proto::node::status::VoterStatus;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::time::{SystemTime, UNIX_EPOCH};

use super::shared::Shared;
use crate::config::Address;
use crate::state::{HostUsage, Snapshot};
use crate::system::timestamp;
use crate::telemetry::View;

/// The snapshot from which one response is built.
pub(crate) type RequestContext<'a> = Snapshot<'a>;

impl Shared {
    /// Calls `build` with the current context, leaving the host's resource usage empty.
    pub(crate) fn with_context<T>(&self, build: impl FnOnce(&RequestContext<'_>) -> T) -> T {
        self.with_usage(HostUsage::default(), build)
    }

    /// Calls `build` with the current context and the given resource usage.
    pub(crate) fn with_usage<T>(
        &self,
        usage: HostUsage,
        build: impl FnOnce(&RequestContext<'_>) -> T,
    ) -> T {
        let status = self.status.load();
        let view = View::new(&status, (self.now)());
        build(&RequestContext { view, wall: (self.wall_clock)(), info: &self.info, usage })
    }
}

impl<'a> RequestContext<'a> {
    /// Returns this node's name.
    pub(crate) fn node_id(&self) -> String {
        self.view.status.node.to_string()
    }

    /// Returns all voters: the configured ones in file order, then the rest.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &'a VoterStatus> + use<'a> {
        let view = self.view;
        let config = &self.info.config;
        let configured = config.voters.iter().filter_map(move |&id| view.voter(id));
        let others = view.status.voters.iter().filter(|voter| !config.voters.contains(&voter.id));
        configured.chain(others)
    }

    /// Returns the IP address of a voter that has moved away from its configured address and
    /// responds at the new one, or of a member that has lost its MagicDNS name.
    fn moved_to(&self, id: NodeId) -> Option<IpAddr> {
        let host = self.info.config.hosts.get(&id)?;
        let Address::Ip(configured) = host.address else {
            return self.info.tailscale.load().misnamed.get(&id).map(|member| member.address);
        };
        let current = self.view.status.voter_set.get(id)?.address.ip();
        let responds = self.gossip_address(id).is_some_and(|address| address.ip() == current);
        if !responds || current == configured || host.more_addresses.contains(&current) {
            return None;
        }
        Some(current)
    }

    /// Returns a node's configured IP address or host name, falling back to its gossip address and
    /// then to the empty string.
    pub(crate) fn host_of(&self, id: NodeId) -> String {
        if let Some(ip) = self.moved_to(id) {
            return ip.to_string();
        }
        if let Some(host) = self.info.host(id) {
            return host;
        }
        match self.gossip_address(id) {
            Some(address) => address.ip().to_string(),
            None => String::new(),
        }
    }

    /// Returns the port of a node's HTTP server.
    pub(crate) fn http_port_of(&self, id: NodeId) -> u16 {
        self.info.http_port_of(id, self.gossip_address(id).unwrap_or(self.info.address.get()))
    }

    /// Returns the address of a node's HTTP server as `host:port`.
    pub(crate) fn http_address(&self, id: NodeId) -> String {
        if let Some(ip) = self.moved_to(id) {
            return SocketAddr::new(ip, self.http_port_of(id)).to_string();
        }
        self.info.http_address(id, self.gossip_address(id).unwrap_or(self.info.address.get()))
    }

    /// Returns the address of the leader's HTTP server, if there is a leader.
    pub(crate) fn leader_address(&self) -> Option<String> {
        self.view.leader.map(|leader| self.http_address(leader))
    }

    /// Returns why there is no leader, or `None` if there is one.
    pub(crate) fn no_leader_reason(&self) -> Option<String> {
        let reason = &self.view.status.no_leader_reason;
        match self.view.leader {
            Some(_) => None,
            None if reason.is_empty() => Some("no leader is known yet".to_owned()),
            None => Some(reason.clone()),
        }
    }

    /// Returns the current time in RFC 3339 format, in UTC.
    pub(crate) fn timestamp(&self) -> String {
        rfc3339(self.wall)
    }

    /// Formats a past instant in RFC 3339 format, in UTC.
    pub(crate) fn timestamp_of(&self, instant: Instant) -> String {
        let age = self.view.now.since(instant);
        rfc3339(self.wall.checked_sub(age).unwrap_or(UNIX_EPOCH))
    }

    /// Converts a past instant to Unix seconds.
    pub(crate) fn unix_seconds(&self, instant: Instant) -> f64 {
        let now = self.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        seconds(now.saturating_sub(self.view.now.since(instant)))
    }

    /// Returns the seconds elapsed since `instant`.
    pub(crate) fn seconds_since(&self, instant: Instant) -> f64 {
        seconds(self.view.now.since(instant))
    }

    /// Returns the seconds remaining until `instant`, or 0 if it has passed.
    pub(crate) fn seconds_until(&self, instant: Instant) -> f64 {
        seconds(self.view.now.until(instant))
    }
}

fn rfc3339(time: SystemTime) -> String {
    format!("{:.3}", timestamp::from_system(time))
}

/// Converts to seconds, truncated to microseconds so that a lease never appears longer than it is.
pub(crate) fn seconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e6
}

/// Converts to milliseconds, truncated to microseconds.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

/// Converts an optional node ID to the string used in JSON.
pub(crate) fn name(id: Option<NodeId>) -> Option<String> {
    id.map(|id| id.to_string())
}

/// Converts node IDs to the strings used in JSON.
pub(crate) fn names(ids: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    ids.into_iter().map(|id| id.to_string()).collect()
}
