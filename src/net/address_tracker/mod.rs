//! Decides when this node's address has changed, and what the cluster is told.
//!
//! 1. The address that `setup` saved, or that the configuration gives, applies whenever the machine
//!    has it.
//! 2. Any other address is kept while the machine has it, unless no voter and no reachable peer is
//!    routed from it. Any IPv6 source address in its prefix counts, because the kernel prefers the
//!    newest one, which may be temporary or belong to a service.
//! 3. A Tailscale address is replaced only by one that Tailscale confirms. While `tailscaled`
//!    restarts, and always in userspace mode, the route to the tailnet is the default route, whose
//!    source address no peer can reach.
//! 4. The same goes for the route of any tunnel that is down. An address in another network is
//!    therefore adopted only once a peer has responded over its route, or if there are no peers.
//! 5. An address that the machine has never had may belong to a NAT router, and is kept, unless it is
//!    in the machine's own network.
//! 6. While the address in the voter set still works, a move away from it is only *planned*.
//!
//! The other nodes decide for themselves whether votes from a new address count.

mod observer;
#[cfg(test)]
mod tests;

use core::net::{IpAddr, SocketAddr};
use ringrift_wire::NodeId;
use std::collections::BTreeSet;

pub use self::observer::Observer;
use crate::config::shared_range::may_be_own_tailscale_address;
use crate::config::{Address, Config, Host, in_tailscale_range};

/// Where a node's address comes from, which determines whether it may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The address is translated, bound, or given with `--address`.
    Fixed,
    /// The node keeps advertising this configured address. Only its entry in the voter set follows
    /// the machine, so that other nodes can still find a leader that has moved.
    Configured(IpAddr),
    /// The node's address list starts with this Tailscale address. If it is wrong, the second path
    /// hides that from the peers, so the node has to tell them.
    TailscaleList(IpAddr),
    /// The node's host name resolved to this address at startup.
    Resolved(IpAddr),
    /// `setup` has saved this address.
    Saved(IpAddr),
    /// The address is a guess from the routes at startup.
    Guessed,
}

impl Origin {
    /// Returns the origin of `ip`, with which the node `me` starts. `saved_ip` is the address in
    /// `node.json`.
    #[must_use]
    pub fn of(config: &Config, me: NodeId, ip: IpAddr, saved_ip: Option<IpAddr>) -> Self {
        let has_list = config.hosts.get(&me).is_some_and(Host::has_address_list);
        match Self::of_first_address(config, me, ip, saved_ip) {
            Self::Configured(ip) | Self::Saved(ip)
                if has_list && may_be_own_tailscale_address(ip) =>
            {
                Self::TailscaleList(ip)
            }
            origin => origin,
        }
    }

    fn of_first_address(config: &Config, me: NodeId, ip: IpAddr, saved_ip: Option<IpAddr>) -> Self {
        if let Some(local) = &config.local
            && local.address == ip
        {
            // `setup` also marks an address in userspace mode as translated.
            let is_userspace = local.proxy.is_some() && in_tailscale_range(ip);
            return if local.nat && !is_userspace {
                Self::Fixed
            } else {
                Self::Saved(saved_ip.unwrap_or(ip))
            };
        }

        match config.hosts.get(&me).map(|host| &host.address) {
            Some(Address::Ip(_)) => Self::Configured(ip),
            Some(Address::Name(_)) => Self::Resolved(ip),
            None => Self::Guessed,
        }
    }
}

/// The route to a voter or a reachable peer.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    source: IpAddr,
    is_voter: bool,
    /// Whether the peer has been heard from since the route got this source address.
    is_confirmed: bool,
}

impl Route {
    fn is_from(&self, ip: IpAddr) -> bool {
        self.source == ip || (ip.is_ipv6() && is_same_network(self.source, ip))
    }
}

/// The facts that the tracker may need. It requests them one by one, because some are expensive.
pub trait Machine {
    fn has(&self, ip: IpAddr) -> bool;
    /// Returns whether `own_ip`, which the machine may have lost, may belong to Tailscale.
    fn may_be_tailscale(&self, own_ip: IpAddr) -> bool;
    /// Returns the address that Tailscale has assigned, in the address family of `like`.
    fn tailscale_ip(&mut self, like: IpAddr) -> Option<IpAddr>;
    fn routes(&mut self) -> Vec<Route>;
    /// Guesses which address has replaced `old`, without help from a peer.
    fn likely_successor(&self, old: IpAddr) -> Option<IpAddr>;
    fn has_peers(&self) -> bool;
}

/// A new address for the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub address: SocketAddr,
    /// Whether the voter set should keep the old address until all voters reach this one.
    pub is_planned: bool,
}

/// Follows the address at which this node is reached.
#[derive(Debug)]
pub struct AddressTracker {
    origin: Origin,
    current: SocketAddr,
    /// Whether `current` was a Tailscale address when the machine had it; `None` if it never has.
    was_tailscale: Option<bool>,
    /// The addresses that this node has moved away from.
    former: BTreeSet<IpAddr>,
    /// The address that the protocol was last given.
    announced: Option<Announcement>,
}

impl AddressTracker {
    /// Creates a tracker. `former` is the node's address in the voter set, if that is known to be
    /// outdated.
    #[must_use]
    pub fn new(origin: Origin, current: SocketAddr, former: Option<IpAddr>) -> Self {
        Self {
            origin,
            current,
            was_tailscale: None,
            former: BTreeSet::from_iter(former),
            announced: None,
        }
    }

    /// Returns the address at which the machine is reached.
    #[must_use]
    pub const fn current_ip(&self) -> IpAddr {
        self.current.ip()
    }

    /// Returns the address to give in the API and in join tokens.
    #[must_use]
    pub const fn advertised_ip(&self) -> IpAddr {
        match self.origin {
            Origin::Configured(ip) => ip,
            _ => self.current.ip(),
        }
    }

    /// Checks for a change, and returns the address to give to the protocol, if there is a new one.
    /// `listed` is the node's address in the voter set.
    pub fn update(
        &mut self,
        machine: &mut impl Machine,
        listed: Option<SocketAddr>,
    ) -> Option<Announcement> {
        if let Some(ip) = self.choose(machine)
            && ip != self.current.ip()
        {
            self.former.insert(self.current.ip());
            self.current.set_ip(ip);
            self.was_tailscale = None;
        }
        if self.was_tailscale.is_none() && machine.has(self.current.ip()) {
            self.was_tailscale = Some(machine.may_be_tailscale(self.current.ip()));
        }

        let address = self.address_to_announce(machine, listed)?;
        let is_planned =
            listed.is_some_and(|old| old.ip() != address.ip() && is_in_use(machine, old.ip()));
        let announcement = Announcement { address, is_planned };
        if self.announced == Some(announcement) {
            return None;
        }

        self.announced = Some(announcement);
        Some(announcement)
    }

    /// Returns the address to use, or `None` to keep the current one.
    fn choose(&self, machine: &mut impl Machine) -> Option<IpAddr> {
        let may_be_translated = match self.origin {
            Origin::Fixed => return None,
            Origin::Configured(ip)
            | Origin::TailscaleList(ip)
            | Origin::Resolved(ip)
            | Origin::Saved(ip)
                if machine.has(ip) =>
            {
                return Some(ip);
            }
            Origin::Resolved(_) if self.was_tailscale.is_none() => return None,
            Origin::Configured(_) => self.was_tailscale.is_none(),
            Origin::TailscaleList(_) | Origin::Resolved(_) | Origin::Saved(_) | Origin::Guessed => {
                false
            }
        };

        let replacement = self.replacement(machine)?;
        if may_be_translated && !is_same_network(replacement, self.current.ip()) {
            return None;
        }
        Some(replacement)
    }

    /// Applies rules 2 to 4.
    fn replacement(&self, machine: &mut impl Machine) -> Option<IpAddr> {
        let current = self.current.ip();
        let is_assigned = machine.has(current);
        if self.was_tailscale.unwrap_or_else(|| machine.may_be_tailscale(current)) {
            return if is_assigned { None } else { machine.tailscale_ip(current) };
        }

        let routes = machine.routes();
        if is_assigned && routes.iter().any(|route| route.is_from(current)) {
            return None;
        }

        // Another member may be on a network that the voters cannot reach, such as a container bridge.
        let has_voter = routes.iter().any(|route| route.is_voter);
        let mut eligible = routes.iter().filter(|route| route.is_voter || !has_voter);
        let confirmed = eligible.find(|route| route.is_confirmed).map(|route| route.source);
        if is_assigned || confirmed.is_some() {
            return confirmed;
        }

        machine
            .likely_successor(current)
            .filter(|ip| is_same_network(*ip, current) || !machine.has_peers())
    }

    /// Returns the address that this node should write into the voter set when it leads, or `None`
    /// if it should leave its entry alone.
    fn address_to_announce(
        &self,
        machine: &mut impl Machine,
        listed: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        let current = self.current;
        let foreign = listed.filter(|listed| {
            let ip = listed.ip();
            ip != current.ip()
                && !ip.is_unspecified()
                && !self.former.contains(&ip)
                && !machine.has(ip)
        });

        match foreign {
            // The address has changed before startup.
            Some(old) if self.has_replaced(machine, old.ip()) => Some(current),
            // An earlier announcement must not overwrite a translated address.
            Some(translated) if self.announced.is_some() => Some(translated),
            None if self.announced.is_some() || !self.former.is_empty() => Some(current),
            Some(_) | None => None,
        }
    }

    /// Returns whether the current address supersedes `old`, which could otherwise be a translation
    /// of it.
    fn has_replaced(&self, machine: &mut impl Machine, old: IpAddr) -> bool {
        let current = self.current.ip();
        // Tailscale assigns addresses from its whole range.
        if matches!(self.origin, Origin::TailscaleList(_))
            && in_tailscale_range(old)
            && machine.tailscale_ip(old) == Some(current)
        {
            return true;
        }
        is_same_network(old, current) && machine.has(current)
    }
}

/// Returns whether a voter is reached from `ip`. Until one has responded, the routes alone decide.
fn is_in_use(machine: &mut impl Machine, ip: IpAddr) -> bool {
    let mut routes = machine.routes();
    routes.retain(|route| route.is_voter);
    if routes.iter().any(|route| route.is_confirmed) {
        routes.retain(|route| route.is_confirmed);
    }
    routes.iter().any(|route| route.source == ip)
}

/// Returns whether the addresses share a /16 (IPv4) or /64 (IPv6) prefix, as those of one site do.
fn is_same_network(a: IpAddr, b: IpAddr) -> bool {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => a.octets()[..2] == b.octets()[..2],
        (IpAddr::V6(a), IpAddr::V6(b)) => a.segments()[..4] == b.segments()[..4],
        _ => false,
    }
}
