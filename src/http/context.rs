//! What a response is made from: the node's status at this moment, and the configuration.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_wire::NodeId;
use std::time::{SystemTime, UNIX_EPOCH};

use super::Shared;
use super::host_metrics::HostUsage;
use super::node_info::NodeInfo;
use crate::config::Address;
use crate::telemetry::View;
use ringrift_proto::node::status::VoterStatus;
use ringrift_proto::time::Instant;

/// What is known when a request is answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestContext<'a> {
    pub(super) view: View<'a>,
    /// The wall clock, for people.
    pub(super) wall: SystemTime,
    pub(super) info: &'a NodeInfo,
    pub(super) usage: HostUsage,
}

impl Shared {
    /// Calls `make` with the current context, without the machine's usage.
    pub(super) fn with_context<T>(&self, make: impl FnOnce(&RequestContext<'_>) -> T) -> T {
        self.with_usage(HostUsage::default(), make)
    }

    /// Makes something from what is known now, where this much of the machine is in use.
    pub(super) fn with_usage<T>(
        &self,
        usage: HostUsage,
        make: impl FnOnce(&RequestContext<'_>) -> T,
    ) -> T {
        let status = self.status.load();
        let view = View::new(&status, (self.now)());
        make(&RequestContext { view, wall: (self.wall)(), info: &self.info, usage })
    }
}

impl<'a> RequestContext<'a> {
    /// The name of this node.
    pub(super) fn node_id(&self) -> String {
        self.view.status.node.to_string()
    }

    /// Every voter: those of the configuration in its order, and then the others.
    pub(super) fn voters(&self) -> impl Iterator<Item = &'a VoterStatus> + use<'a> {
        let (view, config) = (self.view, &self.info.config);
        let named = config.voters.iter().filter_map(move |&id| view.voter(id));
        let others = view.status.voters.iter().filter(|it| !config.voters.contains(&it.id));
        named.chain(others)
    }

    /// Where a node takes datagrams; `None` until its name is resolved.
    pub(super) fn gossip_address(&self, id: NodeId) -> Option<SocketAddr> {
        if id == self.view.status.node {
            return Some(self.info.address);
        }
        self.view.status.member(id).and_then(|member| member.address)
    }

    /// Where a voter is that was given another address than the configuration has, and answers there.
    fn moved_to(&self, id: NodeId) -> Option<IpAddr> {
        let host = self.info.config.hosts.get(&id)?;
        let Address::Ip(configured) = host.address else { return None };
        let now = self.view.status.voter_set.get(id)?.address.ip();
        let answers = self.gossip_address(id).is_some_and(|address| address.ip() == now);
        (answers && now != configured && !host.more_addresses.contains(&now)).then_some(now)
    }

    /// The configured address or name of a node; else the address that it was heard from, empty without one.
    pub(super) fn host_of(&self, id: NodeId) -> String {
        let moved = self.moved_to(id).map(|ip| ip.to_string());
        let heard = || self.gossip_address(id).map(|address| address.ip().to_string());
        moved.or_else(|| self.info.host(id)).or_else(heard).unwrap_or_default()
    }

    /// The port of a node's HTTP server.
    pub(super) fn http_port_of(&self, id: NodeId) -> u16 {
        self.info.http_port_of(id, self.gossip_address(id).unwrap_or(self.info.address))
    }

    /// Where a node's HTTP server is, `host:port`.
    pub(super) fn http_address(&self, id: NodeId) -> String {
        if let Some(ip) = self.moved_to(id) {
            return SocketAddr::new(ip, self.http_port_of(id)).to_string();
        }
        self.info.http_address(id, self.gossip_address(id).unwrap_or(self.info.address))
    }

    /// Where the leader's HTTP server is; `None` without a leader.
    pub(super) fn leader_address(&self) -> Option<String> {
        self.view.leader.map(|leader| self.http_address(leader))
    }

    /// Why there is no leader; `None` while there is one.
    pub(super) fn no_leader_reason(&self) -> Option<String> {
        let reason = &self.view.status.no_leader_reason;
        match self.view.leader {
            Some(_) => None,
            None if reason.is_empty() => Some("no leader is known yet".to_owned()),
            None => Some(reason.clone()),
        }
    }

    /// The present in RFC 3339, UTC.
    pub(super) fn timestamp(&self) -> String {
        rfc3339(self.wall)
    }

    /// A past moment in RFC 3339, UTC.
    pub(super) fn timestamp_of(&self, moment: Instant) -> String {
        let ago = self.view.now.since(moment);
        rfc3339(self.wall.checked_sub(ago).unwrap_or(UNIX_EPOCH))
    }

    /// A past moment in Unix seconds.
    pub(super) fn unix(&self, moment: Instant) -> f64 {
        let now = self.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        seconds(now.saturating_sub(self.view.now.since(moment)))
    }

    /// How long ago a moment was, in seconds.
    pub(super) fn seconds_since(&self, moment: Instant) -> f64 {
        seconds(self.view.now.since(moment))
    }

    /// How far ahead a moment is, in seconds; 0 for a past one.
    pub(super) fn seconds_until(&self, moment: Instant) -> f64 {
        seconds(self.view.now.until(moment))
    }
}

fn rfc3339(moment: SystemTime) -> String {
    // Beyond these years there is no way to write it, and a clock that says so is wrong.
    let latest = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_millis(moment.clamp(UNIX_EPOCH, latest)).to_string()
}

/// Seconds, rounded down to microseconds, so that no lease looks longer than it is.
pub(super) fn seconds(length: Duration) -> f64 {
    length.as_micros() as f64 / 1e6
}

/// Milliseconds, rounded down to microseconds.
pub(super) fn millis(length: Duration) -> f64 {
    length.as_micros() as f64 / 1e3
}

pub(super) fn name(id: Option<NodeId>) -> Option<String> {
    id.map(|id| id.to_string())
}

/// A list of names.
pub(super) fn names(ids: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    ids.into_iter().map(|id| id.to_string()).collect()
}
