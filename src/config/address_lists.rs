//! What follows from the hosts whose `address` is a list.

use core::net::SocketAddr;
use ringrift_proto::election::auto_lease::LeaseMemory;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::{Bind, Config, Host, is_tailscale};

impl Config {
    /// Returns the gossip addresses of each host that has a list.
    #[must_use]
    pub fn address_lists(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        let mut lists: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (&id, host) in &self.hosts {
            for ip in host.address_list() {
                lists.entry(id).or_default().push(SocketAddr::new(ip, host.port));
            }
        }
        lists
    }

    /// Returns whether the file asks for Tailscale's long lease even if there are second paths.
    #[must_use]
    pub fn keeps_long_lease(&self) -> bool {
        self.explicit_keys.lease_memory && self.election.lease_memory == LeaseMemory::Long
    }

    /// Returns whether the voters get the lease of a LAN while all their paths work.
    pub(super) fn expects_second_paths(&self) -> bool {
        self.gossip.requires_key()
            && !self.keeps_long_lease()
            && self.voters.iter().all(|id| self.hosts.get(id).is_some_and(Host::has_second_path))
    }

    /// Returns a clause that names those of `voters` that have no list, if others have one.
    #[must_use]
    pub fn describe_missing_lists(&self, voters: &[NodeId]) -> Option<String> {
        let mut missing = voters.to_vec();
        missing.retain(|id| !self.hosts.get(id).is_some_and(Host::has_address_list));
        if missing.is_empty() || missing.len() == voters.len() {
            return None;
        }

        let verb = if missing.len() == 1 { "has" } else { "have" };
        Some(format!("{} {verb} no address list", format_list(&missing)))
    }

    /// Returns warnings about settings that defeat the lists, given the current `voters`.
    #[must_use]
    pub fn address_list_warnings(&self, voters: &[NodeId]) -> Vec<String> {
        let mut warnings = Vec::new();
        let lists = self.address_lists();
        if !lists.is_empty() && !self.gossip.requires_key() {
            warnings.push(
                "without a gossip key, nodes use one address of a list at a time, so the loss of \
                 a network can depose the leader; set `gossip.key_file`"
                    .to_owned(),
            );
        }

        if let Some(missing) = self.describe_missing_lists(voters) {
            warnings.push(format!(
                "{missing}, unlike the other voters. Such a voter depends on one network, and on \
                 Tailscale it keeps the lease long; unless that is intended, check the names and \
                 brackets under `hosts`"
            ));
        }

        for (id, host) in &self.hosts {
            if lists.contains_key(id) && host.binds_one_address() {
                warnings.push(format!(
                    "hosts.{id}: `bind` makes the node listen on only one address of its list; remove `bind`"
                ));
            }
        }
        warnings
    }

    /// Returns whether the leader rides out a Tailscale outage for longer than a service's default
    /// TTL, so that a holder without a second path loses its lock.
    #[must_use]
    pub fn has_short_worker_ttls(&self, runs_exec: bool) -> bool {
        let has_work = runs_exec || self.hooks.has_work() || self.virtual_ip.is_some();
        let mut addresses = self.voters.iter().filter_map(|id| self.hosts.get(id)?.address.ip());
        self.expects_second_paths()
            && !has_work
            && !self.wants_long_lease_on_tailscale()
            && addresses.any(is_tailscale)
    }
}

impl Host {
    fn binds_one_address(&self) -> bool {
        match self.bind {
            Some(Bind::Ip(ip)) => !ip.is_unspecified(),
            Some(Bind::Tailscale) => true,
            None => false,
        }
    }

    fn has_second_path(&self) -> bool {
        !self.binds_one_address() && !self.address_list().into_iter().all(is_tailscale)
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, derived_params, parse};

    const KEY: &str = "gossip: {key_file: /k}";
    const LIST: &str = "address: [100.64.0.2, 198.18.0.2]";

    fn config(host: &str, settings: &str) -> Config {
        let hosts = format!("{{a: {{address: [100.64.0.1, 198.18.0.1]}}, b: {{{host}}}}}");
        parse(&format!("voters: [a, b]\nhosts: {hosts}\n{settings}")).unwrap().config
    }

    #[test]
    fn short_lease_needs_a_key_and_a_usable_list_on_every_voter() {
        for (host, settings, lease_ms, warnings) in [
            (LIST, KEY, 3_800, 0),
            (LIST, "", 11_000, 1),
            (LIST, &format!("{KEY}\nelection: {{lease_memory: long}}"), 11_000, 0),
            (&format!("{LIST}, bind: tailscale"), KEY, 11_000, 1),
            ("address: 198.18.0.2, tailscale_ip: 100.64.0.2", KEY, 11_000, 1),
            ("address: 100.64.0.2, 198.18.0.2", KEY, 11_000, 1),
        ] {
            let config = config(host, settings);
            assert_eq!(derived_params(&config, true).lease.min.as_millis(), lease_ms, "{host}");
            assert_eq!(config.address_list_warnings(&config.voters).len(), warnings, "{host}");
        }
    }

    #[test]
    fn voter_that_is_not_under_hosts_is_named_and_keeps_the_lease_long() {
        let mut config = config(LIST, KEY);
        config.voters.push("c".parse().unwrap());
        assert_eq!(derived_params(&config, true).lease.min.as_secs(), 11);
        assert!(config.describe_missing_lists(&config.voters).unwrap().starts_with("c has"));
        assert_eq!(config.describe_missing_lists(&config.voters[..1]), None, "b has yet to join");
        assert_eq!(config.describe_missing_lists(&config.voters[2..]), None, "no voter has a list");
    }

    #[test]
    fn workers_have_short_ttls_unless_the_leader_has_work() {
        assert!(config(LIST, KEY).has_short_worker_ttls(false));
        assert!(!config(LIST, KEY).has_short_worker_ttls(true));
    }
}
