//! The addresses of the configured hosts.
//!
//! A host may have several addresses, any of which can fail. The protocol only sees the first,
//! canonical one. The transport decides which address a datagram actually uses.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::{Address, Config, Host};

/// The configured hosts, indexed by each of their gossip addresses.
#[derive(Clone, Debug, Default)]
pub struct KnownHosts(BTreeMap<SocketAddr, Arc<KnownHost>>);

#[derive(Debug)]
struct KnownHost {
    /// In order of preference.
    addresses: Vec<SocketAddr>,
    http_port: u16,
}

impl KnownHosts {
    /// Collects the hosts that are configured with IP addresses rather than host names.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let mut hosts = BTreeMap::new();
        for host in config.hosts.values() {
            let addresses = addresses(host);
            let known_host = Arc::new(KnownHost { addresses, http_port: host.http_port });
            for &address in &known_host.addresses {
                hosts.insert(address, Arc::clone(&known_host));
            }
        }
        Self(hosts)
    }

    /// Returns whether a configured host has this address.
    #[must_use]
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.0.contains_key(&address)
    }

    /// Returns all addresses of the host that has `address`.
    #[must_use]
    pub fn addresses_of(&self, address: SocketAddr) -> Vec<SocketAddr> {
        self.0.get(&address).map_or_else(|| vec![address], |host| host.addresses.clone())
    }

    /// Returns the canonical address of the host that has `address`.
    #[must_use]
    pub fn canonical(&self, address: SocketAddr) -> SocketAddr {
        self.0.get(&address).and_then(|host| host.addresses.first()).copied().unwrap_or(address)
    }

    /// Returns the HTTP address of the node with this gossip address.
    #[must_use]
    pub fn http_address(&self, address: SocketAddr) -> SocketAddr {
        let port = self.0.get(&address).map_or(address.port(), |host| host.http_port);
        SocketAddr::new(address.ip(), port)
    }
}

/// Returns a host's gossip addresses in order of preference, or none if it has a host name.
fn addresses(host: &Host) -> Vec<SocketAddr> {
    let Address::Ip(first) = host.address else { return Vec::new() };
    let mut addresses = vec![SocketAddr::new(first, host.port)];
    addresses.extend(host.more_addresses.iter().map(|&ip| SocketAddr::new(ip, host.port)));
    addresses
}
