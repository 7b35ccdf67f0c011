//! Decides whether voters gossip on public addresses without a key.
//!
//! Such a cluster trusts whoever has, or can forge, a voter's address. `allow_public_plaintext`
//! accepts that, for ports that a firewall protects.

use core::net::IpAddr;
use ringrift_wire::NodeId;

use super::{Config, is_private};

impl Config {
    /// Returns those of `voters` that are at a public address, unless the configuration names a key
    /// or allows that.
    ///
    /// A key counts whatever `gossip.plaintext` says, because the cluster is then on its way to
    /// encryption.
    #[must_use]
    pub fn exposed_voters(
        &self,
        voters: impl IntoIterator<Item = (NodeId, IpAddr)>,
    ) -> Vec<(NodeId, IpAddr)> {
        if self.gossip.key_file.is_some() || self.allow_public_plaintext {
            return Vec::new();
        }
        voters.into_iter().filter(|(_, ip)| !is_private(*ip)).collect()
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
        assert_eq!(config("").exposed_voters(voters), voters[1..]);
        assert_eq!(config("allow_public_plaintext: false").exposed_voters(voters), voters[1..]);
        for remedy in [
            "allow_public_plaintext: true",
            "gossip: {key_file: /k}",
            "gossip: {key_file: /k, plaintext: send}",
        ] {
            assert_eq!(config(remedy).exposed_voters(voters), [], "{remedy}");
        }
    }

    #[test]
    fn opt_out_is_serialized_but_causes_no_drift() {
        let allowing = config("allow_public_plaintext: true");
        assert!(parse(&allowing.to_yaml()).unwrap().config.allow_public_plaintext);
        assert_eq!(allowing.settings_digests(), config("").settings_digests());
    }
}
