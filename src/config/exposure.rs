//! Decides whether nodes gossip on public addresses without a key.
//!
//! Such a cluster trusts whoever has, or can forge, a voter's address. `allow_public_plaintext`
//! accepts that, for ports that a firewall protects.

use core::net::IpAddr;
use ringrift_wire::NodeId;

use super::{Config, is_private};

impl Config {
    /// Returns whether the configuration has neither a key nor `allow_public_plaintext`.
    ///
    /// A key counts whatever `gossip.plaintext` says, because the cluster is then on its way to
    /// encryption.
    #[must_use]
    pub const fn forbids_public_voters(&self) -> bool {
        self.gossip.key_file.is_none() && !self.allow_public_plaintext
    }

    /// Returns those of `nodes` that are at a public address, if the configuration forbids that.
    #[must_use]
    pub fn exposed_nodes(
        &self,
        nodes: impl IntoIterator<Item = (NodeId, IpAddr)>,
    ) -> Vec<(NodeId, IpAddr)> {
        if !self.forbids_public_voters() {
            return Vec::new();
        }
        nodes.into_iter().filter(|(_, ip)| !is_private(*ip)).collect()
    }

    /// Like [`Self::exposed_nodes`], for the voters in the file whose first address is an IP address.
    #[must_use]
    pub fn exposed_listed_voters(&self) -> Vec<(NodeId, IpAddr)> {
        let first_address = |id: &NodeId| Some((*id, self.hosts.get(id)?.address.ip()?));
        self.exposed_nodes(self.voters.iter().filter_map(first_address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    fn config(settings: &str) -> Config {
        parse(&format!("voters: [a]\n{settings}\n")).unwrap().config
    }

    #[test]
    fn public_voters_are_exposed_without_a_key_or_the_opt_out() {
        let voters = [("a", "100.64.0.1"), ("b", "203.0.113.2"), ("c", "2001:db8::3")];
        let voters = voters.map(|(id, ip)| (id.parse().unwrap(), ip.parse().unwrap()));
        assert_eq!(config("").exposed_nodes(voters), voters[1..]);
        assert_eq!(config("allow_public_plaintext: false").exposed_nodes(voters), voters[1..]);
        for remedy in [
            "allow_public_plaintext: true",
            "gossip: {key_file: /k}",
            "gossip: {key_file: /k, plaintext: send}",
        ] {
            assert_eq!(config(remedy).exposed_nodes(voters), [], "{remedy}");
        }
    }

    #[test]
    fn only_the_first_address_of_a_voter_counts() {
        for (hosts, is_exposed) in [
            ("a: 203.0.113.1", true),
            ("a: {address: [203.0.113.1, 100.64.0.1]}", true),
            ("a: {address: [100.64.0.1, 203.0.113.1]}", false),
            ("a: {tailscale_ip: 100.64.0.1, ssh_host: 203.0.113.1}", false),
            ("a: a.example, worker: 203.0.113.2", false),
        ] {
            let exposed = config(&format!("hosts: {{{hosts}}}")).exposed_listed_voters();
            assert_eq!(!exposed.is_empty(), is_exposed, "{hosts}");
        }
    }

    #[test]
    fn opt_out_is_serialized_but_causes_no_drift() {
        let allowing = config("allow_public_plaintext: true");
        assert!(parse(&allowing.to_yaml()).unwrap().config.allow_public_plaintext);
        assert_eq!(allowing.settings_digests(), config("").settings_digests());
    }
}
