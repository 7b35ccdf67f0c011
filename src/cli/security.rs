//! The line of `status` on encryption, readers and admins.

use ringrift_client::api::{AccessInfo, GossipKeys};

use crate::config::PlaintextPolicy;

/// Describes how a node is protected.
pub(super) fn describe(gossip: &GossipKeys, access: &AccessInfo) -> String {
    let encryption = match gossip.plaintext.as_deref().and_then(PlaintextPolicy::from_keyword) {
        Some(PlaintextPolicy::Deny) => "gossip encrypted",
        Some(PlaintextPolicy::Accept) => "gossip encrypted, but plaintext accepted",
        Some(PlaintextPolicy::Send) | None => "gossip not encrypted",
    };

    let mut readers = vec!["members"];
    readers.extend(access.readers.iter().map(String::as_str));
    if access.read_token {
        readers.push("the read token");
    }
    if readers.contains(&"all") {
        readers = vec!["anyone"];
    }

    let mut admins = Vec::new();
    for admin in &access.admins {
        admins.push(match admin.as_str() {
            "all" => "any local user",
            "node_user" => "the node's user",
            other => other.strip_prefix("group:").unwrap_or(other),
        });
    }
    if access.admin_token {
        admins.push("the admin token");
    }

    format!("{encryption}; readers: {}; admins: {}", readers.join(", "), admins.join(", "))
}
