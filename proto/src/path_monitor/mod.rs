//! Monitors the *paths* between hosts whose `address` is a list: one for each address.
//!
//! The driver sends the probes and reports the replies. Nothing here affects safety, and only
//! rule 6 stops a datagram that [`crate::transport_choice`] would send.
//!
//! # Rules
//!
//! 1. Two such hosts probe each other's addresses once per [`ROUND`], if either is a voter. Time is
//!    counted in rounds, so that a pause of this process is not mistaken for an outage.
//! 2. An address gets a copy of every datagram once the host has confirmed, with the gossip key,
//!    that it knows the source address. A copy from an unknown source would use up the datagram's
//!    counter, and the original would then be dropped as a replay.
//! 3. A host with such a path outside Tailscale has a *second path*. Tailscale's routine outages do
//!    not interrupt it, so it needs no long lease.
//! 4. A node whose first address is Tailscale's is *stranded* if it reaches nobody over Tailscale,
//!    although a peer reaches somebody. If the whole tailnet fails, nobody is stranded. Only the
//!    node itself decides this, and TCP counts, because userspace mode has no UDP.
//! 5. A path is down only while its host is alive.
//! 6. With a key, voters on the tailnet bypass Tailscale only over paths that are confirmed as in
//!    rule 2. Any other path would renew the lease of a leader that gets no answers, and so cannot
//!    tell that it is stranded.
//! 7. A list is *outdated* if it starts with a Tailscale address other than its host's. Such a voter
//!    counts as having no list, or its second path would make the dead address seem alive.
//! 8. A voter without a list is probed at its Tailscale address, because it may be the only one that
//!    a peer can reach in rule 4.
//!
//! A verdict takes ten seconds of failure, and ends after ten seconds of steady replies.

mod host;
mod lists;
mod outage;
#[cfg(test)]
mod tests;

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};

use self::host::{Host, Path};
pub use self::lists::ClusterView;
use self::lists::Lists;
use self::outage::Outage;
use crate::tailscale::SharedLan;
use crate::time::Instant;

pub const ROUND: Duration = Duration::from_millis(500);

/// For this many rounds, a reply shows that its host is alive.
const RECENT: u32 = 4;

/// An outage of this many rounds is longer than Tailscale's routine ones.
const LASTING: u32 = 20;

/// What a host reports to a prober whose source address it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Whether the driver has verified the answer with the gossip key.
    pub is_authentic: bool,
    /// The source of the probe was a Tailscale address.
    pub came_over_tailscale: bool,
    /// The host reaches somebody over Tailscale.
    pub is_on_tailnet: bool,
    /// The host has connected to the prober's first address.
    pub reaches_you_over_tcp: bool,
    pub is_stranded: bool,
}

/// The reply to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The host does not know the source address.
    Echo,
    Answer(Answer),
}

/// An action for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a probe, and pass its reply to [`PathMonitor::on_reply`].
    Probe { to: SocketAddr, nonce: u64 },
    /// Connect to exactly this address, and call [`PathMonitor::on_connected`] on success.
    Connect { host: NodeId, at: SocketAddr },
}

/// An address at which a live host cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DownPath {
    pub host: NodeId,
    pub address: SocketAddr,
    /// Whether probes arrive, but from an address that the host does not know.
    pub is_source_unknown: bool,
}

/// The monitor's verdicts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathReport {
    /// The hosts that have a second path, or had one when they were lost.
    pub second_paths: BTreeSet<NodeId>,
    /// The stranded hosts, which may include this one, and when each became known as such.
    pub stranded: BTreeMap<NodeId, Instant>,
    pub down: Vec<DownPath>,
    /// Whether a path over Tailscale is down, and none works.
    pub is_off_tailnet: bool,
    /// The real Tailscale address of each host whose list is outdated, which may include this one.
    pub outdated: BTreeMap<NodeId, IpAddr>,
    /// The addresses that get datagrams only while they are confirmed (rule 6).
    pub restricted: BTreeSet<SocketAddr>,
}

/// The paths from this node to the other hosts that have an address list.
#[derive(Clone, Debug)]
pub struct PathMonitor {
    me: NodeId,
    lists: Lists,
    /// The addresses of each recognized host. Empty unless this node has a usable list itself.
    in_effect: BTreeMap<NodeId, Vec<SocketAddr>>,
    owners: BTreeMap<SocketAddr, NodeId>,
    /// The hosts that are being probed.
    hosts: BTreeMap<NodeId, Host>,
    lan: SharedLan,
    tailnet: Outage,
    report: PathReport,
    round: u32,
    next_round_at: Instant,
}

impl PathMonitor {
    /// Creates the monitor of the node `me`, given the addresses of all hosts that have a list.
    #[must_use]
    pub fn new(me: NodeId, configured: BTreeMap<NodeId, Vec<SocketAddr>>) -> Self {
        Self {
            me,
            lists: Lists { me, configured },
            in_effect: BTreeMap::new(),
            owners: BTreeMap::new(),
            hosts: BTreeMap::new(),
            lan: SharedLan::default(),
            tailnet: Outage::default(),
            report: PathReport::default(),
            round: 0,
            next_round_at: Instant::ZERO,
        }
    }

    /// Returns the verdicts of the latest round.
    #[must_use]
    pub const fn report(&self) -> &PathReport {
        &self.report
    }

    /// Returns when [`PathMonitor::next_round`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        (!self.lists.configured.is_empty()).then_some(self.next_round_at)
    }

    /// Ends the current round, and returns the actions of the next. `nonce` must be unpredictable.
    pub fn next_round(
        &mut self,
        now: Instant,
        cluster: &ClusterView,
        mut nonce: impl FnMut() -> u64,
    ) -> Vec<Action> {
        self.next_round_at = now + ROUND;
        self.round = self.round.wrapping_add(1);
        self.lan = cluster.lan.clone();
        self.select_hosts(cluster);
        self.hosts.values_mut().for_each(|host| host.end_round(now));
        self.tailnet.record(!self.is_cut_off());
        self.report = self.compile_report(now, cluster);

        let mut actions = Vec::new();
        for (&id, host) in &mut self.hosts {
            if self.round.is_multiple_of(RECENT)
                && let Some(at) = host.address_to_connect()
            {
                actions.push(Action::Connect { host: id, at });
            }

            host.begin_round();
            for path in &mut host.paths {
                let nonce = nonce();
                path.is_tailscale = cluster.lan.is_tailscale(path.address.ip());
                path.on_probe_sent(nonce);
                actions.push(Action::Probe { to: path.address, nonce });
            }
        }
        actions
    }

    /// Returns the host that has sent a probe from `source`, and the answer for it. A probe from any
    /// other source is only echoed.
    #[must_use]
    pub fn answer(&self, source: SocketAddr) -> Option<(NodeId, Answer)> {
        let id = *self.owners.get(&source)?;
        if !self.has_list(id) {
            return None;
        }

        let answer = Answer {
            is_authentic: false,
            came_over_tailscale: self.lan.is_tailscale(source.ip()),
            is_on_tailnet: self.is_on_tailnet(),
            reaches_you_over_tcp: self.hosts.get(&id).is_some_and(Host::is_reached_over_tcp),
            is_stranded: self.tailnet.is_lasting(),
        };
        Some((id, answer))
    }

    /// Returns the host that has the address `source`, if it has yet to answer the probe `nonce`.
    #[must_use]
    pub fn awaited_host(&self, source: SocketAddr, nonce: u64) -> Option<NodeId> {
        let id = *self.owners.get(&source)?;
        self.hosts.get(&id)?.paths.iter().any(|path| path.nonces.contains(&nonce)).then_some(id)
    }

    /// Records a reply. The nonce identifies the path, because a host may reply from another address.
    pub fn on_reply(&mut self, host: NodeId, nonce: u64, reply: Reply) {
        // A host may have a list in its own file only.
        let reply = if self.has_list(host) { reply } else { Reply::Echo };
        if let Some(host) = self.hosts.get_mut(&host) {
            host.paths.iter_mut().for_each(|path| path.on_reply(nonce, reply));
        }
    }

    /// Records the success of an [`Action::Connect`].
    pub fn on_connected(&mut self, host: NodeId) {
        if let Some(host) = self.hosts.get_mut(&host) {
            host.tcp_age = 0;
        }
    }

    /// Records a valid datagram, which shows that its host is alive.
    pub fn on_datagram(&mut self, from: SocketAddr) {
        if let Some(host) = self.owners.get(&from).and_then(|id| self.hosts.get_mut(id)) {
            host.on_datagram(from);
        }
    }

    /// Returns whether `address` gets a copy of every datagram for its host (rule 2).
    #[must_use]
    pub fn takes_copies(&self, address: SocketAddr) -> bool {
        self.path(address).is_some_and(Path::takes_copies)
    }

    /// Returns whether datagrams may be sent to `address` (rule 6).
    #[must_use]
    pub fn allows(&self, address: SocketAddr) -> bool {
        !self.report.restricted.contains(&address) || self.takes_copies(address)
    }

    /// Returns a host's real Tailscale address, if `source` is a later address of its outdated list.
    #[must_use]
    pub fn corrected_address(&self, source: SocketAddr) -> Option<SocketAddr> {
        for (id, &ip) in &self.report.outdated {
            if let Some((_, later)) = self.lists.configured.get(id)?.split_first()
                && later.contains(&source)
            {
                return Some(SocketAddr::new(ip, source.port()));
            }
        }
        None
    }

    /// Returns whether the latest probes of `address` have been answered.
    #[must_use]
    pub fn is_answering(&self, address: SocketAddr) -> bool {
        self.path(address).is_some_and(Path::is_answering)
    }

    fn path(&self, address: SocketAddr) -> Option<&Path> {
        let host = self.hosts.get(self.owners.get(&address)?)?;
        host.paths.iter().find(|path| path.address == address)
    }

    fn has_list(&self, id: NodeId) -> bool {
        self.in_effect.get(&id).is_some_and(|addresses| addresses.len() > 1)
    }

    fn is_on_tailnet(&self) -> bool {
        self.hosts.values().any(|host| host.is_on_tailnet(RECENT))
    }

    /// Applies rule 1, and forgets the hosts whose addresses have changed.
    fn select_hosts(&mut self, cluster: &ClusterView) {
        let in_effect = self.lists.in_effect(cluster);
        self.hosts.retain(|id, _| in_effect.get(id) == self.in_effect.get(id));
        self.in_effect = in_effect;

        self.owners.clear();
        let is_voter = cluster.voters.contains_key(&self.me);
        for (&id, addresses) in &self.in_effect {
            self.owners.extend(addresses.iter().map(|&address| (address, id)));
            if id != self.me && (is_voter || cluster.voters.contains_key(&id)) {
                self.hosts.entry(id).or_insert_with(|| Host::new(addresses));
            } else {
                self.hosts.remove(&id);
            }
        }
    }

    /// Returns whether the current round is evidence that this node is stranded (rule 4).
    fn is_cut_off(&self) -> bool {
        let own_address = self.in_effect.get(&self.me).and_then(|list| list.first());
        if !own_address.is_some_and(|address| self.lan.is_tailscale(address.ip())) {
            return false;
        }
        if self.hosts.values().any(|host| host.is_on_tailnet(1) || host.connects_over_tcp()) {
            return false;
        }

        // An echo may be forged, so on its own it can keep work in place, but cannot bring it back.
        if !self.tailnet.is_lasting() && self.hosts.values().any(Host::echoes_on_tailnet) {
            return false;
        }

        self.hosts
            .values()
            .filter_map(|host| host.answer(RECENT))
            .any(|answer| answer.is_on_tailnet)
    }

    fn compile_report(&self, now: Instant, cluster: &ClusterView) -> PathReport {
        let mut report = PathReport {
            outdated: self.lists.outdated(cluster),
            restricted: self.lists.restricted(cluster),
            ..PathReport::default()
        };
        if self.tailnet.is_lasting() {
            let since = self.report.stranded.get(&self.me).copied().unwrap_or(now);
            report.stranded.insert(self.me, since);
        }

        for (&id, host) in &self.hosts {
            if host.has_second_path() {
                report.second_paths.insert(id);
            }
            if let Some(since) = host.stranded_since {
                report.stranded.insert(id, since);
            }
            if host.answer(RECENT).is_some() {
                for path in host.paths.iter().filter(|path| path.is_down()) {
                    let is_source_unknown = path.only_echoes();
                    report.down.push(DownPath {
                        host: id,
                        address: path.address,
                        is_source_unknown,
                    });
                }
            }
        }

        report.is_off_tailnet = !self.is_on_tailnet()
            && report.down.iter().any(|path| self.lan.is_tailscale(path.address.ip()));
        report
    }
}
