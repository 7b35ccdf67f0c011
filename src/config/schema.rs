//! The list of all configuration keys.

use super::group::Key;
use super::keys::{HOST, Schema, TOP};
use super::{
    ElectionConfig, GossipConfig, HealthCheck, Hooks, Host, HttpConfig, MembershipConfig,
    Scheduling, health,
};

pub(super) static SCHEMA: Schema = Schema { groups: &GROUPS, custom_keys: &CUSTOM_KEYS };

/// The sections that are declared with `group!`.
const GROUPS: [(&str, &[Key]); 8] = [
    ElectionConfig::GROUP,
    MembershipConfig::GROUP,
    GossipConfig::GROUP,
    HttpConfig::GROUP,
    Hooks::GROUP,
    HealthCheck::GROUP,
    Scheduling::GROUP,
    Host::GROUP,
];

/// The keys that have hand-written parsers. Add new keys to a section instead, since the top level
/// and the host entries are shared with other programs.
const CUSTOM_KEYS: [(&str, &[&str]); 4] = [
    (
        TOP,
        &[
            "cluster",
            "voters",
            "p2p_voters",
            "standbys",
            "voters_replace_after",
            "allow_public_plaintext",
            "hosts",
            "data_dir",
            "forward",
            "address",
        ],
    ),
    ("health", &health::PROBE_KEYS),
    ("forward", &["wait"]),
    (HOST, &["address", "bind_wait", "http", "priority", "tailscale_ip"]),
];

/// Returns the full paths of all keys and sections.
pub fn known_keys() -> impl Iterator<Item = String> {
    SCHEMA.all_keys().map(|(group, key)| match group {
        TOP => key.to_owned(),
        group => format!("{group}.{key}"),
    })
}

/// Returns the rows of the key table in docs/reference/configuration.md: key, default and description.
pub fn documented_keys() -> impl Iterator<Item = [String; 3]> {
    GROUPS.into_iter().flat_map(|(group, keys)| {
        keys.iter().map(move |key| {
            let doc = key.doc.concat().trim().to_owned();
            [format!("`{group}.{}`", key.name), (key.default)(), doc]
        })
    })
}
