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
        let defaults =
            parse("voters: [x]").map(|loaded| loaded.config.to_map()).unwrap_or_default();
        let mut settings = self.to_map();

        let mut digests = Vec::new();
        for section in SECTIONS {
            let mut value = settings.remove(section).unwrap_or_default();
            if let Value::Object(keys) = &mut value {
                self.keep_compared_keys(section, keys, defaults.get(section));
                if keys.is_empty() {
                    value = Value::Null;
                }
            }

            value.sort_all_objects();
            let hash = fnv1a(value.to_string().bytes());
            digests.push((hash ^ (hash >> 32)) as u32);
        }
        digests
    }

    /// Reduces the `keys` of a section to those that its digest covers.
    fn keep_compared_keys(
        &self,
        section: &str,
        keys: &mut Map<String, Value>,
        defaults: Option<&Value>,
    ) {
        match section {
            "hosts" => keep_host_keys(keys),
            "election" if !self.explicit_keys.lease_memory => {
                keys.shift_remove("lease_memory");
            }
            "membership" => {
                keys.shift_remove("open");
            }
            _ => {}
        }

        // Drop keys that have their default, so that a key added by a later release changes the
        // digest only once it is set.
        if let Some(defaults) = defaults {
            keys.retain(|key, value| defaults.get(key) != Some(value));
        }
    }
}

fn keep_host_keys(hosts: &mut Map<String, Value>) {
    hosts.retain(|_, host| {
        let Value::Object(keys) = host else { return false };
        keys.retain(|key, _| HOST_KEYS.contains(&key.as_str()));
        !keys.is_empty()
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
