//! Decides which address of a host name a node uses, if the name has private and public ones.
//!
//! The system resolver lists a global IPv6 address before a private IPv4 one. Followed blindly, it
//! would put a cluster without a key on the internet, although its machines share a private network.

use core::net::IpAddr;
use ringrift_wire::VoterSet;

use crate::config::{Config, is_private};

/// The order in which a node tries the addresses of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressOrder {
    #[default]
    System,
    PrivateFirst,
}

impl AddressOrder {
    /// Returns the order for a node that has stored `voters`, which is empty at its first start. A
    /// cluster without a key is founded on private addresses and stays on them, but one that already
    /// has public voters must not move.
    #[must_use]
    pub fn choose(config: &Config, voters: &VoterSet) -> Self {
        let has_public_voter = voters.voters().iter().any(|voter| !is_private(voter.address.ip()));
        if config.forbids_public_voters() && !has_public_voter {
            Self::PrivateFirst
        } else {
            Self::System
        }
    }

    /// Sorts the addresses of another node's name.
    pub(super) fn sort<T>(self, addresses: &mut [T], ip: impl Fn(&T) -> IpAddr) {
        if self.has_choice(addresses.iter().map(&ip)) {
            addresses.sort_by_key(|address| !is_on_private_network(ip(address)));
        }
    }

    /// Sorts the addresses of this node's own name, which may include those of all its interfaces,
    /// such as Docker's bridge. `source` returns the one from which it reaches the other nodes.
    pub(super) fn sort_own(self, ips: &mut [IpAddr], source: impl FnOnce() -> Option<IpAddr>) {
        if !self.has_choice(ips.iter().copied()) {
            return;
        }
        let source = source();
        if source.is_none_or(is_private) {
            ips.sort_by_key(|&ip| (!is_on_private_network(ip), Some(ip) != source));
        }
    }

    fn has_choice(self, mut ips: impl Iterator<Item = IpAddr> + Clone) -> bool {
        self == Self::PrivateFirst
            && ips.clone().any(is_on_private_network)
            && ips.any(|ip| !is_private(ip))
    }
}

/// Returns whether `ip` is private, and other machines can use it without naming an interface.
const fn is_on_private_network(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_private(ip) && !is_link_local && !ip.is_loopback() && !ip.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::AddressOrder::{PrivateFirst, System};
    use super::*;
    use ringrift_wire::{Voter, VoterSetId};

    const PUBLIC: &str = "2001:db8::1";

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn only_a_keyless_cluster_without_public_voters_prefers_private_addresses() {
        for (settings, stored, expected) in [
            ("", None, PrivateFirst),
            ("", Some("10.0.0.1"), PrivateFirst),
            ("", Some(PUBLIC), System),
            ("gossip.key_file: /k", None, System),
            ("allow_public_plaintext: true", None, System),
        ] {
            let config = crate::config::parse(&format!("voters: [a]\n{settings}")).unwrap().config;
            let id = config.voters[0];
            let voter = stored.map(|text| Voter { id, store: 1, address: (ip(text), 1).into() });
            let voters = VoterSet::new(VoterSetId::default(), voter);
            assert_eq!(AddressOrder::choose(&config, &voters), expected, "{settings} {stored:?}");
        }
    }

    #[test]
    fn loopback_and_link_local_addresses_are_not_preferred() {
        for (order, other, expected) in [
            (PrivateFirst, "10.0.0.1", "10.0.0.1"),
            (PrivateFirst, "127.0.1.1", PUBLIC),
            (PrivateFirst, "fe80::1", PUBLIC),
            (System, "10.0.0.1", PUBLIC),
        ] {
            let mut ips = [PUBLIC, other].map(ip);
            order.sort(&mut ips, |ip| *ip);
            assert_eq!(ips[0], ip(expected), "{order:?} {other}");
        }
    }

    #[test]
    fn own_address_is_one_that_leads_to_the_other_nodes() {
        for (source, expected) in
            [(Some("10.0.0.1"), "10.0.0.1"), (Some(PUBLIC), PUBLIC), (None, "172.17.0.1")]
        {
            let mut ips = [PUBLIC, "172.17.0.1", "10.0.0.1"].map(ip);
            PrivateFirst.sort_own(&mut ips, || source.map(ip));
            assert_eq!(ips[0], ip(expected), "{source:?}");
        }
    }
}
