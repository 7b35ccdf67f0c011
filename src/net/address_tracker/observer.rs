//! Supplies the tracker with facts from the kernel, from Tailscale and from the node's status.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_proto::transport_choice::is_stream_address;
use std::collections::BTreeMap;

use super::{Machine, Route};
use crate::config::local_addrs::{self, machine_has, stable_source};
use crate::config::shared_range::{may_be_own_tailscale_address, tun_addresses};
use crate::config::{Config, is_tailscale};
use crate::net::tailscale::{self, Tailscale};
use crate::system::clock::{Clock as _, SystemClock};

/// The maximum number of peers whose routes are looked up.
const MAX_PEERS: usize = 16;

/// The minimum time between runs of `tailscale status`, which is needed only without a tun device.
const QUERY_INTERVAL: Duration = Duration::from_secs(15);

/// The state that is kept between observations.
#[derive(Debug, Default)]
pub struct Observer {
    /// The source address of the route to each peer, and when it was first seen.
    sources: Sources,
    /// The addresses that `tailscale status` last reported.
    reported: Vec<IpAddr>,
    queried_at: Option<Instant>,
}

type Sources = BTreeMap<SocketAddr, (IpAddr, Instant)>;

impl Observer {
    /// Returns the machine as it is now. Its methods may block.
    pub fn observe<'a>(&'a mut self, config: &'a Config, status: &'a Status) -> impl Machine {
        // A route must be observed without a gap, or a response over another could confirm it.
        let previous_sources = core::mem::take(&mut self.sources);
        Observation { observer: self, previous_sources, config, status }
    }

    fn tailscale_addresses(&mut self) -> Vec<IpAddr> {
        let assigned = tun_addresses();
        if !assigned.is_empty() {
            self.reported.clear();
            return assigned;
        }

        let now = SystemClock.now();
        if self.queried_at.is_none_or(|at| now.since(at) >= QUERY_INTERVAL) {
            let running = tailscale::query_blocking(false).filter(Tailscale::is_running);
            self.reported = running.map(|status| status.addresses).unwrap_or_default();
            self.queried_at = Some(now);
        }
        self.reported.clone()
    }
}

struct Observation<'a> {
    observer: &'a mut Observer,
    previous_sources: Sources,
    config: &'a Config,
    status: &'a Status,
}

impl Observation<'_> {
    /// Returns the address at which `peer` sees this machine, unless it runs on the same one.
    fn source_towards(&mut self, peer: SocketAddr) -> Option<IpAddr> {
        let routed = stable_source(peer.ip());
        if routed.is_some_and(|source| source.is_loopback() || source == peer.ip()) {
            return None;
        }

        // In userspace mode, traffic to the tailnet bypasses the routes. The status is cheaper to
        // consult, but lags behind a new member.
        if self.status.shared_lan.is_tailscale(peer.ip()) && is_tailscale(peer.ip()) {
            return self.tailscale_ip(peer.ip()).or(routed);
        }
        routed
    }
}

impl Machine for Observation<'_> {
    fn has(&self, ip: IpAddr) -> bool {
        machine_has(ip)
    }

    fn may_be_tailscale(&self, own_ip: IpAddr) -> bool {
        let host = self.config.hosts.get(&self.status.node);
        host.is_some_and(|host| host.declares_tailscale(own_ip))
            || may_be_own_tailscale_address(own_ip)
    }

    fn tailscale_ip(&mut self, like: IpAddr) -> Option<IpAddr> {
        // Beside a node in userspace mode, a tun device belongs to another tailscaled.
        let local = self.config.local.as_ref();
        if local.is_some_and(|local| local.nat && local.proxy.is_some())
            && !tun_addresses().is_empty()
        {
            return None;
        }
        self.observer.tailscale_addresses().into_iter().find(|ip| ip.is_ipv4() == like.is_ipv4())
    }

    fn routes(&mut self) -> Vec<Route> {
        let status = self.status;
        let mut peers: Vec<_> = status.members.iter().collect();
        // A voter that is cut off for a moment will use its route again.
        peers.retain(|peer| peer.health.is_reachable() || status.voter_set.contains(peer.id));
        peers.sort_by_key(|peer| !status.voter_set.contains(peer.id));

        let mut routes = Vec::new();
        for peer in peers.into_iter().take(MAX_PEERS) {
            let Some(address) = peer.address.filter(|address| !is_stream_address(*address)) else {
                continue;
            };
            let Some(source) = self.source_towards(address) else { continue };

            let since = match self.previous_sources.get(&address) {
                Some(&(previous, since)) if previous == source => since,
                _ => SystemClock.now(),
            };
            self.observer.sources.insert(address, (source, since));
            routes.push(Route {
                source,
                is_voter: status.voter_set.contains(peer.id),
                is_confirmed: peer.health.is_reachable()
                    && peer.last_heard.is_some_and(|at| at > since),
            });
        }
        routes
    }

    fn likely_successor(&self, old: IpAddr) -> Option<IpAddr> {
        local_addrs::likely_successor(old)
    }

    fn has_peers(&self) -> bool {
        !self.status.members.is_empty()
    }
}
