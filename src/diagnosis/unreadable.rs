//! Reports peers whose datagrams arrive but cannot be decoded, because of a different key, cluster
//! name or release.

use ringrift_proto::node::format_list;
use ringrift_proto::node::status::MemberStatus;
use ringrift_wire::{DecodeError, NodeId};
use std::time::Duration;

use super::{Kind, Problems};

/// How long a peer counts as unreadable after its last datagram.
const UNREADABLE_TTL: Duration = Duration::from_secs(30);

impl Problems<'_> {
    /// Returns the members whose datagrams cannot be decoded, each with its error.
    pub(super) fn unreadable(&self) -> Vec<(NodeId, DecodeError)> {
        let (context, view) = (self.context, self.context.view);
        let unreadable = context.info.unreadable.load();
        let recent_error = |id: NodeId| {
            let ip = context.gossip_address(id)?.ip().to_canonical();
            let (error, failed_at) = unreadable.get(&ip)?;
            (view.now.since(*failed_at) < UNREADABLE_TTL).then_some(*error)
        };
        let failures = view
            .status
            .members
            .iter()
            .filter_map(|member| Some((member, recent_error(member.id)?)));
        // A member on another release may still look reachable, because pings have barely changed
        // between releases.
        let is_affected = |(member, error): &(&MemberStatus, DecodeError)| {
            !member.is_reachable() || matches!(error, DecodeError::Version(_))
        };
        failures.filter(is_affected).map(|(member, error)| (member.id, error)).collect()
    }

    fn unreadable_matching(&self, matches: impl Fn(DecodeError) -> bool) -> Vec<NodeId> {
        self.unreadable()
            .into_iter()
            .filter(|(_, error)| matches(*error))
            .map(|(id, _)| id)
            .collect()
    }

    pub(super) fn check_version_mismatch(&mut self) {
        let older_nodes = self.unreadable_matching(|error| error == DecodeError::Version(0));
        let newer_nodes =
            self.unreadable_matching(|error| matches!(error, DecodeError::Version(1..)));
        if !older_nodes.is_empty() {
            let text = format!(
                "This release is incompatible with the first 0.1.0 release, found on {}",
                format_list(&older_nodes)
            );
            let fix = "Stop all nodes, upgrade them, then start them again";
            self.add(Kind::OtherRelease, text, fix.to_owned());
        }
        if !newer_nodes.is_empty() {
            let text = format!(
                "This node cannot decode gossip from the newer release on {}",
                format_list(&newer_nodes)
            );
            self.add(Kind::OtherRelease, text, "Upgrade this node".to_owned());
        }
    }

    pub(super) fn check_cluster_mismatch(&mut self) {
        let ids = self.unreadable_matching(|error| error == DecodeError::Cluster);
        if ids.is_empty() {
            return;
        }
        let peers = format_list(&ids);
        let own_cluster = &self.context.info.config.cluster;
        let text = format!(
            "Gossip from {peers} belongs to a different cluster; this node is in `{own_cluster}`"
        );
        let fix = "Give all nodes the same configuration file: `cluster` must match";
        self.add(Kind::OtherCluster, text + self.bare_quorum_warning(), fix.to_owned());
    }

    pub(super) fn check_key_mismatch(&mut self) {
        let (view, mut failures) = (self.context.view, self.unreadable());
        failures
            .retain(|(_, error)| !matches!(error, DecodeError::Version(_) | DecodeError::Cluster));
        let ids: Vec<NodeId> = failures.iter().map(|(id, _)| *id).collect();
        let Some((_, error)) = failures.first() else { return };
        let peers = format_list(&ids);
        let file = self.context.info.keys.load().file.clone();
        let file =
            file.map_or_else(|| "the key file".to_owned(), |file| file.display().to_string());
        // If this node disagrees with several others and reaches none, its own key is the wrong
        // one.
        let is_own_key_wrong = ids.len() > 1 && view.peers.reachable() == 0;
        let (text, fix) = match error {
            DecodeError::Sealed => (
                format!("Gossip from {peers} is encrypted, but this node has no key"),
                "Set gossip.key_file on this node as on the others, and restart it".to_owned(),
            ),
            DecodeError::Plaintext => (
                format!("Gossip from {peers} is not encrypted, but this node requires encryption"),
                format!(
                    "Set gossip.key_file on {peers} as on this node, and restart ringrift-p2p there"
                ),
            ),
            _ if is_own_key_wrong => (
                format!("This node's gossip key differs from the key on {peers}"),
                format!(
                    "Copy {file} from another node to this one, and run `ringrift-p2p reload-keys`"
                ),
            ),
            _ => (
                format!("Gossip from {peers} is encrypted with a different key"),
                format!(
                    "Copy {file} from this node to {peers}, and run `ringrift-p2p reload-keys` there"
                ),
            ),
        };
        self.add(Kind::OtherKey, text + self.bare_quorum_warning(), fix);
    }
}
