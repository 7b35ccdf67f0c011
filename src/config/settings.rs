//! Digests of the settings that should be equal on every node, so that nodes can notice when they
//! are not.
//!
//! Addresses, host ports, local paths and the bootstrap voters are excluded, because they may
//! differ without harm. So are the settings that `reload-keys` can change at run time.

use ringrift_proto::hash::fnv1a;
use serde_json::{Map, Value, json};

use super::{Config, parse};

/// The compared sections. Their positions are part of the protocol, and so is the next one,
/// [`WORKER_HOOKS`].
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

/// The position of [`Config::worker_hooks_digest`], which follows the digests of the sections.
const WORKER_HOOKS: usize = SECTIONS.len();

/// The positions of the sections that configure the leader's work.
const HOOKS: usize = 5;
const HEALTH: usize = 6;

/// Returns the section to report if two nodes' digests differ at `position`, unless that does no harm.
/// `involves_worker` is whether either node is neither a voter nor a standby.
pub fn drifted_section(position: usize, involves_worker: bool) -> Option<usize> {
    match position {
        HOOKS | HEALTH if involves_worker => None,
        WORKER_HOOKS => Some(HOOKS),
        _ => (position < SECTIONS.len()).then_some(position),
    }
}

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

            digests.push(digest(value));
        }
        digests
    }

    /// Returns the digest of the part of `hooks` that a worker uses too. The grace period bounds the leases
    /// that it accepts.
    pub(crate) fn worker_hooks_digest(&self) -> u32 {
        let hooks = &self.hooks;
        let on_leader_change =
            hooks.on_leader_change.as_ref().map(|argv| (argv, hooks.deadline.as_millis()));
        digest(json!([on_leader_change, hooks.grace.as_millis()]))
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

fn digest(mut value: Value) -> u32 {
    value.sort_all_objects();
    let hash = fnv1a(value.to_string().bytes());
    (hash ^ (hash >> 32)) as u32
}

fn keep_host_keys(hosts: &mut Map<String, Value>) {
    hosts.retain(|_, host| {
        let Value::Object(keys) = host else { return false };
        keys.retain(|key, _| HOST_KEYS.contains(&key.as_str()));
        // This only overrides `is_ephemeral`, which the digest does not cover.
        if keys.get("standby") == Some(&Value::Bool(true)) {
            keys.shift_remove("standby");
        }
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
    fn workers_drift_only_in_the_settings_that_they_use() {
        for (setting, section, concerns_workers) in [
            ("health.command: [x]", "health", false),
            ("hooks: {on_gain: [x], on_lose: [x], deadline: 1m, kill_mode: mixed}", "hooks", false),
            ("hooks.on_leader_change: [x]", "hooks", true),
            ("hooks.grace: 2s", "hooks", true),
            ("election.failback: false", "election", true),
        ] {
            let [original, edited] = ["", setting].map(|setting| {
                let config = parse(&format!("voters: [a]\n{setting}\n")).unwrap().config;
                [config.settings_digests(), vec![config.worker_hooks_digest()]].concat()
            });
            for involves_worker in [false, true] {
                let drifted = (0..original.len())
                    .filter(|&position| original[position] != edited[position])
                    .find_map(|position| drifted_section(position, involves_worker));
                let expected = (concerns_workers || !involves_worker).then_some(section);
                assert_eq!(drifted.map(|index| SECTIONS[index]), expected, "{setting}");
            }
        }
    }

    /// Nodes of different releases compare these digests, so they must not change.
    #[test]
    fn access_settings_count_as_written() {
        const HTTP: usize = 4;
        let http_digest = |text: &str| parse(text).unwrap().config.settings_digests()[HTTP];
        assert_eq!(http_digest("voters: [a]"), digest(Value::Null));
        assert_eq!(
            http_digest("voters: [a]\nhttp: {readers: [private], admin_group: ringrift-admin}"),
            digest(json!({ "readers": ["private"], "admin_group": "ringrift-admin" }))
        );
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
