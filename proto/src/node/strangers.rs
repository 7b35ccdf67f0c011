//! Keeps the internet out of a private cluster that has no gossip key.
//!
//! A node listens on every address, because its private one may appear late, or may not be on any
//! interface. Without a key, any host that answers a ping could therefore take the name of a silent
//! member. So the node judges by source, as Redis does in protected mode. A *stranger* sends from a
//! public address that the configuration, a host name, the voter set and the operators have not
//! given. This does not stop a datagram with a forged source.
//!
//! # Which address counts
//!
//! Four decisions depend on an address. Their rules differ, because a mistake costs each of them
//! something else. An address is *private* if [`is_private`] says so, and *declared* if the
//! configuration, a host name, the voter set or an operator gives it.
//!
//! | decision | addresses that count | all addresses count | decided in |
//! |---|---|---|---|
//! | gossip | private ones, and those declared for any host | with a key, on a node at a public address, or behind NAT in a public cluster | this module |
//! | HTTP reads | loopback, those at which members are known, and `http.readers`, by default the private ones and the machine's own | with a token, or `http.readers: all`; a key makes no difference | the daemon's `http::access` |
//! | promotion | private ones, and those declared for that node | with a key, or `allow_public_plaintext` | `standbys`, rule 9 |
//! | bootstrap | private ones: each voter's first IP address, the address that the new voter set would record, and for `setup` and `check` also any address of one voter's host name | with a key, `allow_public_plaintext` or `voters init` | `bootstrap`, rule 7, and the daemon's `config::exposure` and `startup::exposure` |

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeSet;

use super::Node;
use crate::membership::Member;
use crate::private_ranges::is_private;
use crate::transport_choice::is_stream_address;

/// Decides whose traffic a node ignores, unless a key authenticates it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceFilter {
    /// The only public addresses that count, or `None` if all do.
    declared: Option<BTreeSet<IpAddr>>,
}

impl SourceFilter {
    /// Returns whether `source` is a stranger's address.
    #[must_use]
    pub fn ignores(&self, source: IpAddr) -> bool {
        let Some(declared) = &self.declared else { return false };
        !is_private(source) && !declared.contains(&source.to_canonical())
    }
}

impl Node {
    /// Returns the filter that the driver must apply to datagrams and streams.
    #[must_use]
    pub fn source_filter(&self) -> SourceFilter {
        let setup = self.setup();
        if setup.has_key || !self.has_private_address() || self.is_behind_nat() {
            return SourceFilter::default();
        }

        let addresses = self.membership.members().flat_map(Member::declared_addresses);
        let ips = addresses.map(|address| address.ip()).chain(setup.listed_ips.iter().copied());
        let declared = ips.filter(|ip| !is_private(*ip)).map(|ip| ip.to_canonical()).collect();
        SourceFilter { declared: Some(declared) }
    }

    /// Returns whether this node advertises a private address, or is a voter at one. The two differ if
    /// a provider's `/etc/hosts` maps the machine's own name to its public address.
    fn has_private_address(&self) -> bool {
        let setup = self.setup();
        let voter = self.core().voters().get(setup.id);
        let is_private_voter = voter.is_some_and(|voter| {
            !is_stream_address(voter.address) && is_private(voter.address.ip())
        });

        // An address that is not known yet counts as private, as while Tailscale is starting.
        is_private(setup.address.ip()) || is_private_voter
    }

    /// Returns whether this node has merely detected its private address, in a cluster whose other
    /// voters are all on the internet. The members then know it by the address of its router.
    fn is_behind_nat(&self) -> bool {
        let setup = self.setup();
        if setup.listed_ips.contains(&setup.address.ip()) {
            return false;
        }

        let voters = self.membership.members().filter(|member| member.voter);
        let addresses = voters.filter_map(Member::address).filter(|addr| !is_stream_address(*addr));
        let mut addresses = addresses.peekable();
        addresses.peek().is_some() && addresses.all(|address| !is_private(address.ip()))
    }
}

/// Returns the sentence that must precede any advice to admit `id` at the undeclared `address`, if
/// that is a public one.
#[must_use]
pub fn stranger_warning(id: &str, address: SocketAddr) -> Option<String> {
    let ip = address.ip();
    if is_private(ip) || is_stream_address(address) {
        return None;
    }
    Some(format!(
        "{ip} is a public address that this cluster was not told about, and without a gossip key \
         any machine can call itself {id}"
    ))
}
