//! Resolves `election.lease_memory`, whose default depends on the rest of the configuration.
//!
//! The memory is long wherever a needless election is expensive, and in files that set
//! `election.peer_timeout`, whose authors have chosen how long a stall to tolerate.

use ringrift_proto::election::auto_lease::LeaseMemory;
use serde_json::Value as Json;

use super::Config;
use super::section::Section;
use super::yaml::ToValue;

/// The keys of the `election` section whose presence matters, whatever their value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExplicitKeys {
    pub(super) lease_memory: bool,
    pub(super) peer_timeout: bool,
}

impl Config {
    /// Returns this node's lease memory, and a clause that gives the reason. `has_work` is whether
    /// the node has leader work, which may be an `exec` command that the file does not show.
    #[must_use]
    pub fn lease_memory(&self, has_work: bool) -> (LeaseMemory, &'static str) {
        if self.explicit_keys.lease_memory {
            (self.election.lease_memory, "`election.lease_memory` is set")
        } else if has_work || self.hooks.has_work() || self.virtual_ip.is_some() {
            (LeaseMemory::Long, "the leader has work")
        } else if self.forward.ports.values().any(|service| service.lock.is_none()) {
            (LeaseMemory::Long, "ports are forwarded to the leader")
        } else if self.explicit_keys.peer_timeout {
            (LeaseMemory::Long, "`election.peer_timeout` is set")
        } else {
            (LeaseMemory::Short, "the leader has no work")
        }
    }

    /// Returns whether the file asks for a leader that survives Tailscale's routine outages.
    pub(super) fn wants_long_lease_on_tailscale(&self) -> bool {
        if self.explicit_keys.lease_memory {
            self.election.lease_memory == LeaseMemory::Long
        } else {
            self.explicit_keys.peer_timeout
        }
    }
}

impl ToValue for LeaseMemory {
    fn to_value(&self) -> Option<Json> {
        Some(self.as_str().into())
    }
}

impl Section<'_> {
    /// Takes `short` or `long`.
    pub(super) fn lease_memory(&mut self, name: &str) -> Option<LeaseMemory> {
        self.choice(name, from_keyword, "use `short` or `long`")
    }
}

fn from_keyword(word: &str) -> Option<LeaseMemory> {
    [LeaseMemory::Short, LeaseMemory::Long].into_iter().find(|memory| memory.as_str() == word)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::LeaseMemory::{Long, Short};
    use super::*;
    use crate::config::parse;

    const CASES: [(&str, LeaseMemory); 12] = [
        ("", Short),
        ("hooks: {on_leader_change: [/bin/x]}", Short),
        ("forward: {16379: 'redis:6379'}", Short),
        ("election: {lease: 4s}", Short),
        ("election: {lease_memory: short, peer_timeout: 60}", Short),
        ("election: {lease_memory: short}\nhooks: {on_gain: [/bin/x]}", Short),
        ("election: {lease_memory: LONG}", Long),
        ("election: {peer_timeout: 60}", Long),
        ("hooks: {on_gain: [/bin/x]}", Long),
        ("hooks: {on_lose: [/bin/x]}", Long),
        ("address: 10.0.0.100", Long),
        ("forward: {16379: 6379}", Long),
    ];

    fn config(settings: &str) -> Config {
        let text =
            format!("voters: [a]\nhosts: {{a: 10.0.0.1}}\ngossip: {{key_file: /k}}\n{settings}");
        parse(&text).unwrap().config
    }

    #[test]
    fn memory_is_long_where_an_election_is_expensive() {
        for (settings, expected) in CASES {
            assert_eq!(config(settings).lease_memory(false).0, expected, "{settings}");
        }
        assert_eq!(config("").lease_memory(true).0, Long);
        assert_eq!(config("election: {lease_memory: short}").lease_memory(true).0, Short);
        assert!(parse("voters: [a]\nelection: {lease_memory: 1m}").is_err());
    }

    #[test]
    fn only_an_explicit_setting_asks_for_the_long_lease() {
        let settings = CASES.map(|(settings, _)| settings).into_iter();
        let asking: Vec<_> =
            settings.filter(|text| config(text).wants_long_lease_on_tailscale()).collect();
        assert_eq!(asking, ["election: {lease_memory: LONG}", "election: {peer_timeout: 60}"]);
    }

    #[test]
    fn joining_machine_gets_the_result_of_its_inviter() {
        for (settings, _) in CASES {
            let inviter = config(settings);
            let joining = ("b".parse().unwrap(), "10.0.0.2:8770".parse().unwrap());
            let text = inviter.for_joining_node(&BTreeMap::new(), joining, "/k".as_ref());
            let joined = parse(&text).unwrap().config;
            for has_work in [false, true] {
                assert_eq!(joined.lease_memory(has_work), inviter.lease_memory(has_work), "{text}");
            }
            assert_eq!(joined.settings_digests(), inviter.settings_digests(), "{text}");
        }
    }

    /// The digest is part of the protocol, and covers `lease_memory` only if the file sets it.
    #[test]
    fn default_is_not_part_of_the_digest() {
        let digests = |settings| config(settings).settings_digests();
        assert_eq!(digests("election: {peer_timeout: 60}"), digests(""));
        assert_ne!(digests("election: {lease_memory: long}"), digests(""));
    }
}
