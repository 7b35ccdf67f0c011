//! Hosts on one Ethernet segment, with controllable links between them.
//!
//! Each host is a namespace with one link to a bridge, which has its own namespace. Packets are
//! dropped at the receiver, because an egress rule would report an error to the sender, unlike a
//! real network. The watch uses each host's loopback interface, so partitions never affect it.

use core::ops::Range;
use core::time::Duration;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::bridge::Bridge;
use crate::cluster::{Cluster, Host, PORT, Timing};
use crate::delay::PacketDelay;
use crate::harness::needs;
use crate::net::Net;

/// The hosts and the bridge between them.
pub struct Network {
    hosts: Vec<Arc<Net>>,
    packet_delay: Option<PacketDelay>,
    bridge: Bridge,
}

/// A description of which packets are dropped.
#[derive(Clone, Debug)]
pub struct Links {
    hosts: usize,
    /// The links that drop everything, as (receiver, sender).
    cut: BTreeSet<(usize, usize)>,
    loss_percent: u8,
    /// A host and the percentage of its outbound packets that are lost.
    outbound_loss: Option<(usize, u8)>,
    /// Hosts whose firewalls block UDP.
    without_udp: BTreeSet<usize>,
    /// Hosts that also refuse inbound TCP connections.
    behind_nat: BTreeSet<usize>,
    /// A host whose first address is unreachable in both directions.
    blocked_first_address: Option<usize>,
}

impl Links {
    /// Connects all hosts.
    pub const fn full_mesh(hosts: usize) -> Self {
        Self {
            hosts,
            cut: BTreeSet::new(),
            loss_percent: 0,
            outbound_loss: None,
            without_udp: BTreeSet::new(),
            behind_nat: BTreeSet::new(),
            blocked_first_address: None,
        }
    }

    /// Connects only these pairs.
    pub fn only(hosts: usize, pairs: &[(usize, usize)]) -> Self {
        let linked = |a, b| pairs.contains(&(a, b)) || pairs.contains(&(b, a));
        Self::full_mesh(hosts).except(|receiver, sender| !linked(receiver, sender))
    }

    /// Partitions the hosts into these groups.
    pub fn groups(groups: &[&[usize]]) -> Self {
        let hosts = groups.iter().map(|group| group.len()).sum();
        let group = |host| groups.iter().position(|group| group.contains(&host));
        Self::full_mesh(hosts).except(|receiver, sender| group(receiver) != group(sender))
    }

    /// Cuts each link for which `cut(receiver, sender)` returns true.
    pub fn except(mut self, cut: impl Fn(usize, usize) -> bool) -> Self {
        let all = (0..self.hosts)
            .flat_map(|receiver| (0..self.hosts).map(move |sender| (receiver, sender)));
        self.cut
            .extend(all.filter(|&(receiver, sender)| receiver != sender && cut(receiver, sender)));
        self
    }

    /// Drops this percentage of the packets on every link.
    pub fn lossy(mut self, percent: u8) -> Self {
        self.loss_percent = percent;
        self
    }

    /// Blocks UDP to and from these hosts.
    pub fn without_udp(mut self, hosts: &[usize]) -> Self {
        self.without_udp.extend(hosts);
        self
    }

    /// Limits this host to the TCP connections that it opens itself.
    pub fn behind_nat(mut self, host: usize) -> Self {
        self.without_udp.insert(host);
        self.behind_nat.insert(host);
        self
    }

    /// Blocks this host's first address, as when its VPN login has expired.
    pub fn without_first_address(mut self, host: usize) -> Self {
        self.blocked_first_address = Some(host);
        self
    }

    /// Drops this percentage of the packets that `host` sends.
    pub fn lossy_from(mut self, host: usize, percent: u8) -> Self {
        self.outbound_loss = Some((host, percent));
        self
    }
}

impl Network {
    /// Creates `hosts` hosts on one bridge.
    pub fn new(hosts: usize) -> Self {
        needs(&["ip", "nft"]);
        let bridge = Bridge::new();
        let hosts = (0..hosts).map(|host| Arc::new(bridge.add_host(host, address(host)))).collect();
        Self { hosts, packet_delay: None, bridge }
    }

    pub fn hosts(&self) -> &[Arc<Net>] {
        &self.hosts
    }

    /// Returns the bridge, which has host N on port N.
    pub const fn bridge(&self) -> &Bridge {
        &self.bridge
    }

    /// Like [`Self::new`], with a random `delay` for each packet.
    pub fn slow(hosts: usize, delay: Range<Duration>) -> Self {
        let mut network = Self::new(hosts);
        network.packet_delay =
            Some(PacketDelay::start(network.hosts.iter().map(AsRef::as_ref), delay));
        network
    }

    /// Changes the delay of a network created with [`Self::slow`].
    pub fn set_delay(&self, delay: Range<Duration>) {
        self.packet_delay
            .as_ref()
            .expect("expected a network created with Network::slow")
            .set_delay(delay);
    }

    /// Gives each host the address 10.78.0.N in addition to 10.77.0.N.
    pub fn add_addresses(&self) {
        for (host, net) in self.hosts.iter().enumerate() {
            net.ip(&format!("address add 10.78.0.{}/24 dev eth0", host + 1));
        }
    }

    /// Creates one voter per host, without starting any.
    pub fn cluster(&self, timing: Timing) -> Cluster {
        let http = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT);
        let host = |(host, net): (usize, &Arc<Net>)| Host {
            net: Arc::clone(net),
            address: address(host),
            http,
        };
        Cluster::new(timing, self.hosts.iter().enumerate().map(host).collect())
    }

    /// Replaces the firewall rules of all hosts according to `links`.
    pub fn set(&self, links: &Links) {
        for (receiver, net) in self.hosts.iter().enumerate() {
            let mut rules = String::from(
                "add table inet cut\nadd chain inet cut input { type filter hook input priority 0; }\n\
                 flush chain inet cut input\n",
            );
            let mut add = |rule: &str| {
                rules.push_str("add rule inet cut input ");
                rules.push_str(rule);
                rules.push('\n');
            };
            for &(_, sender) in links.cut.iter().filter(|cut| cut.0 == receiver) {
                add(&format!("ip saddr {} drop", address(sender)));
            }
            if let Some((sender, percent)) =
                links.outbound_loss.filter(|&(host, _)| host != receiver)
            {
                add(&format!(
                    "ip saddr {} numgen random mod 100 < {percent} drop",
                    address(sender)
                ));
            }
            for &host in &links.without_udp {
                let source = if host == receiver {
                    "iif eth0".into()
                } else {
                    format!("ip saddr {}", address(host))
                };
                add(&format!("{source} meta l4proto udp drop"));
            }
            if let Some(host) = links.blocked_first_address {
                add(&format!("iif eth0 ip saddr {} drop", address(host)));
                add(&format!("iif eth0 ip daddr {} drop", address(host)));
            }
            if links.behind_nat.contains(&receiver) {
                add("iif eth0 tcp flags & (syn | ack) == syn drop");
            }
            if links.loss_percent > 0 {
                add(&format!("iif eth0 numgen random mod 100 < {} drop", links.loss_percent));
            }
            net.nft(&rules);
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.set(&Links::full_mesh(self.hosts.len()));
    }

    /// Sets a host's interface `up` or `down`.
    pub fn link(&self, host: usize, state: &str) {
        self.hosts[host].ip(&format!("link set eth0 {state}"));
    }
}

/// Returns the first address of `host`.
pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(host + 1).expect("fewer than 255 hosts"))
}
