//! Decides what a running node needs in order to apply another configuration.

use ringrift_client::api::GossipKeys;
use ringrift_wire::NodeId;
use std::path::PathBuf;

use super::{Config, GossipConfig, HealthCheck, PlaintextPolicy};

/// What a node needs in order to apply a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activation {
    /// The node would behave as it does now.
    Nothing,
    /// `reload-keys` is enough.
    Reload,
    Restart,
}

/// The settings that concern a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All of them, for a node that votes or may come to.
    Voter,
    /// All but the leader's work and the ranks of the voters.
    Worker,
}

impl Config {
    /// Returns this configuration with the gossip settings that its node is using. A reload may have
    /// changed them since it started.
    #[must_use]
    pub fn with_active_keys(&self, keys: &GossipKeys) -> Self {
        let plaintext = keys.plaintext.as_deref().and_then(PlaintextPolicy::from_keyword);
        let gossip = GossipConfig {
            key_file: keys.key_file.as_ref().map(PathBuf::from),
            plaintext: plaintext.unwrap_or(self.gossip.plaintext),
        };
        Self { gossip, ..self.clone() }
    }

    /// Returns what a node that is running with this configuration needs in order to apply `new`.
    #[must_use]
    pub fn activation(&self, new: &Self, scope: Scope) -> Activation {
        // This takes on each difference that needs no restart. The hash covers comments too.
        let mut equivalent =
            Self { path: new.path.clone(), hash: new.hash.clone(), ..self.clone() };

        // The cluster stores its own voter set, but the order of the list still ranks the voters.
        if scope == Scope::Worker || self.ranks_in_order(&new.voters) {
            equivalent.voters.clone_from(&new.voters);
        }

        if scope == Scope::Worker {
            equivalent.hooks.on_gain.clone_from(&new.hooks.on_gain);
            equivalent.hooks.on_lose.clone_from(&new.hooks.on_lose);
            equivalent.hooks.kill_mode = new.hooks.kill_mode;
            if !self.health.iter().chain(&new.health).any(HealthCheck::runs_on_workers) {
                equivalent.health.clone_from(&new.health);
            }
        }
        if equivalent == *new {
            return Activation::Nothing;
        }

        // Requiring the key also changes whom a node admits, which it decides when it starts.
        if !self.gossip.requires_key() && !new.gossip.requires_key() {
            equivalent.gossip.plaintext = new.gossip.plaintext;
        }
        if equivalent == *new { Activation::Reload } else { Activation::Restart }
    }

    /// Returns whether `voters` are in the order that this configuration gives them. Hosts that it does
    /// not list as voters follow those that it does.
    fn ranks_in_order(&self, voters: &[NodeId]) -> bool {
        let position =
            |voter| self.voters.iter().chain(self.hosts.keys()).position(|id| id == voter);
        voters.iter().is_sorted_by_key(position)
    }
}

#[cfg(test)]
mod tests {
    use super::Activation::{Nothing, Reload, Restart};
    use super::*;
    use crate::config::parse;

    fn config(voters: &str, settings: &str) -> Config {
        let hosts = "hosts: {a: 10.0.0.1, b: 10.0.0.2, c: 10.0.0.3, d: 10.0.0.4}";
        parse(&format!("voters: [{voters}]\n{hosts}\n{settings}")).unwrap().config
    }

    #[test]
    fn only_changes_that_concern_a_node_restart_it() {
        for (voters, settings, voter, worker) in [
            ("a, b, c", "# a comment", Nothing, Nothing),
            ("a, c, d", "", Nothing, Nothing),
            ("c, b, a", "", Restart, Nothing),
            ("d, a, b", "", Restart, Nothing),
            (
                "a, b, c",
                "health.http: http://localhost/\nhealth.only_leader: true",
                Restart,
                Nothing,
            ),
            ("a, b, c", "election.lease_memory: short", Restart, Restart),
            ("a, b, c", "election.lease_memory: long", Restart, Restart),
            ("a, b, c", "gossip: {key_file: /k, plaintext: send}", Restart, Restart),
        ] {
            let new = config(voters, settings);
            let activation = |scope| config("a, b, c", "").activation(&new, scope);
            assert_eq!(activation(Scope::Voter), voter, "{voters} {settings}");
            assert_eq!(activation(Scope::Worker), worker, "{voters} {settings}");
        }
    }

    #[test]
    fn reload_only_switches_between_send_and_accept() {
        let encrypted = |file: &str, policy: &str| {
            config("a", &format!("gossip: {{key_file: {file}, plaintext: {policy}}}"))
        };
        let keys = GossipKeys {
            key_file: Some("/k".to_owned()),
            plaintext: Some("accept".to_owned()),
            ..GossipKeys::default()
        };
        let reloaded = encrypted("/old", "send").with_active_keys(&keys);

        for (file, policy, expected) in [
            ("/k", "accept", Nothing),
            ("/k", "send", Reload),
            ("/k", "deny", Restart),
            ("/other", "accept", Restart),
        ] {
            let new = encrypted(file, policy);
            assert_eq!(reloaded.activation(&new, Scope::Voter), expected, "{file} {policy}");
        }
    }
}
