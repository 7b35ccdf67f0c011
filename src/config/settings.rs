//! Digests of the settings that should be equal on every node, so that nodes can notice when they
//! are not.
//!
//! Addresses, host ports, local paths and the bootstrap voters are excluded, because they may
//! differ without harm. So are the settings that `reload-keys` can change at run time.

use ringrift_proto::hash::fnv1a;
use serde_json::{Map, Value};

use super::{Config, parse};

/// The compared sections. Their positions are part of the protocol, so append new ones.
pub const SECTIONS: [&str; 11] = [
    "standbys",
    "voters_replace_after",
    "election",
    "membership",
    "http",
    "hooks",
    "health",
    "forward",
    "address",
    "scheduling",
    "hosts",
];

/// The keys of a host that affect the decisions of other nodes.
const HOST_KEYS: [&str; 4] = ["priority", "standby", "zone", "gpu"];

impl Config {
    /// Returns one digest for each of [`SECTIONS`].
    #[must_use]
    pub fn settings_digests(&self) -> Vec<u32> {
        let defaults = parse("voters: [x]").map(|loaded| loaded.config.to_map());
        let (defaults, mut settings) = (defaults.unwrap_or_default(), self.to_map());
        let digest = |section: &str| {
            let mut value = settings.remove(section).unwrap_or_default();
            if let Value::Object(keys) = &mut value {
                match section {
                    "hosts" => keep_host_keys(keys),
                    "election" if !self.explicit_keys.lease_memory => {
                        keys.shift_remove("lease_memory");
                    }
                    "membership" => drop(keys.shift_remove("open")),
                    _ => {}
                }
                // Drop keys that have their default, so that a key added by a later release changes
                // the digest only once it is set.
                let default = |key: &str| defaults.get(section)?.get(key);
                keys.retain(|key, value| default(key) != Some(value));
                if keys.is_empty() {
                    value = Value::Null;
                }
            }
            value.sort_all_objects();
            let hash = fnv1a(value.to_string().bytes());
            (hash ^ (hash >> 32)) as u32
        };
        SECTIONS.map(digest).to_vec()
    }
}

fn keep_host_keys(hosts: &mut Map<String, Value>) {
    hosts.retain(|_, host| {
        host.as_object_mut().is_some_and(|keys| {
            keys.retain(|key, _| HOST_KEYS.contains(&key.as_str()));
            !keys.is_empty()
        })
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differing_sections(left: &str, right: &str) -> Vec<&'static str> {
        let [left, right] =
            [left, right].map(|text| parse(text).unwrap().config.settings_digests());
        (0..SECTIONS.len())
            .filter(|&index| left[index] != right[index])
            .map(|index| SECTIONS[index])
            .collect()
    }

    #[test]
    fn only_differences_in_behaviour_count() {
        let original = "voters: [a]\nhosts: {a: 10.0.0.1}\ngossip: {key_file: /k}\n";
        let equivalent = "# A comment.\nvoters: [a]\nhosts: {a: 10.0.0.9, c: 10.0.0.3}\n\
                     election: {lease: auto}\ngossip: {key_file: /home/k, plaintext: accept}\n";
        assert_eq!(differing_sections(original, equivalent), [""; 0]);
        let edited = "voters: [a]\nhosts: {a: {address: 10.0.0.1, zone: x}}\n\
                      election: {preempt_delay: 5m}\nforward: {16379: 6379}\n";
        assert_eq!(differing_sections(original, edited), ["election", "forward", "hosts"]);
    }
}
