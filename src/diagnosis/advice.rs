//! Builds the commands that problems suggest, adapted to this machine and cluster.

use ringrift_p2p_address::{Problem, Refusal};
use ringrift_proto::membership::Health;
use ringrift_proto::node::{RescueStatus, format_list};
use ringrift_wire::NodeId;

use crate::state::Snapshot;

/// The maximum number of nodes listed by name.
pub(super) const MAX_NAMED: usize = 5;

/// Where to read how a rebuilt machine leaves the cluster that it has founded.
const REBUILD_GUIDE: &str = "\"Another cluster contacts this node\" in docs/runbook.md";

/// Must precede any advice to match cluster names, which would let the empty cluster of a rebuilt
/// machine take over.
pub(crate) fn rebuild_remedy() -> String {
    format!("If `setup` has founded a new cluster on a rebuilt machine, see {REBUILD_GUIDE}")
}

/// Puts the machines that must not get the key before `remedy`, a clause that shares it. An expelled
/// machine would undo the rotation, and the empty cluster of a rebuilt one could take over.
pub(crate) fn share_key_remedy(remedy: &str) -> String {
    format!(
        "Never share the key with an expelled machine or another cluster. {}. Otherwise {remedy}",
        rebuild_remedy()
    )
}

/// Returns whether a node whose gossip key differs from another's should replace its own. A key that
/// works with the leader, or with a quorum that is about to elect one, is the cluster's.
pub(crate) const fn doubts_own_key(knows_leader: bool, has_quorum: bool) -> bool {
    !knows_leader && !has_quorum
}

/// Returns the remedy, as a clause, for a node that [doubts its own key](doubts_own_key).
pub(crate) fn fetch_key_remedy(file: &str) -> String {
    format!(
        "copy {file} from a node that knows the leader to this one, and run `ringrift-p2p reload-keys`. If no \
         node knows a leader, give them all the newest key file"
    )
}

/// Returns the remedy, as a clause, for `peers` that lack the cluster's key.
pub(crate) fn send_key_remedy(file: &str, peers: &str) -> String {
    format!("copy {file} from this node to {peers}, and run `ringrift-p2p reload-keys` there")
}

/// Returns how to run an admin command. With an admin group, it takes `sudo`.
pub(super) fn admin_command(context: &Snapshot<'_>, command: &str) -> String {
    if context.info.installation.is_demo {
        return format!("`ringrift-p2p {command}`");
    }
    let group = context.info.config.http.effective_admin_group(context.info.token.is_some());
    let sudo = if group.is_some() { "sudo " } else { "" };
    format!("`{sudo}ringrift-p2p {command}`")
}

/// Returns whether an admin command for `node` can be typed on this machine. Nodes forward commands
/// only if they share a gossip key or an admin token.
pub(super) fn can_administer(context: &Snapshot<'_>, node: NodeId) -> bool {
    node == context.view.status.node
        || context.info.installation.is_demo
        || context.info.token.is_some()
        || !context.info.keys.load().public.keys.is_empty()
}

/// Returns how to run an admin command against `node`.
pub(super) fn command(context: &Snapshot<'_>, node: NodeId, command: &str) -> String {
    // The demo's nodes share one machine, on which a command reaches the first by default.
    if context.info.installation.is_demo {
        return admin_command(context, &format!("{command} --url {}", context.http_address(node)));
    }
    if node != context.view.status.node && can_administer(context, node) {
        return admin_command(context, &format!("{command} --node {node}"));
    }
    on(context, node) + &admin_command(context, command)
}

/// Makes the `resume` that the protocol suggests for this node reach it in the demo too.
pub(crate) fn address_own_resume(context: &Snapshot<'_>, text: String) -> String {
    if !context.info.installation.is_demo {
        return text;
    }
    text.replace("`ringrift-p2p resume`", &command(context, context.view.status.node, "resume"))
}

/// Returns the prefix of a command that must be typed on `node`, which is empty for this node.
pub(super) fn on(context: &Snapshot<'_>, node: NodeId) -> String {
    if node == context.view.status.node { String::new() } else { format!("On {node}: ") }
}

/// Precedes every recommendation of [`rescue`].
pub(crate) const RESCUE_CONDITION: &str =
    "If the quorum is permanently lost, and no machine is merely cut off, rescue the cluster.";

/// Follows the advice to wipe the lost voters, in the output of every rescue and restore.
pub(crate) const LOST_VOTERS_RISK: &str = "If they boot with their data and reach each other, they can \
    elect a second leader, even if they are cut off from this cluster. If you cannot wipe them, see \
    docs/recovery.md.";

/// Returns the command that recovers from permanent quorum loss, if there is no quorum.
pub(crate) fn rescue(context: &Snapshot<'_>) -> Option<String> {
    let (run_on, lost) = context.view.rescue()?;
    let prefix = if context.view.is_witness(run_on) && context.info.config.local.is_some() {
        format!(
            "A witness cannot lead. On {run_on}, run `sudo ringrift-p2p setup --witness=false`, \
             which still finds no leader, and then: "
        )
    } else if context.view.is_witness(run_on) {
        format!(
            "A witness cannot lead. Remove `priority: never` for {run_on}, restart it, and run there: "
        )
    } else {
        on(context, run_on)
    };

    // A voter that runs without its vote store need not be named, and must not be powered off.
    let view = context.view;
    let workers = view.lost_workers();
    let mut names = Vec::new();
    for id in &lost {
        if *id != view.status.node && !view.is_reachable(*id) && !workers.contains(id) {
            names.push(id.as_str());
        }
    }

    let mut command = "voters rescue".to_owned();
    if !names.is_empty() {
        command += &format!(" --lost {}", names.join(","));
    }
    if !workers.is_empty() {
        command += " --lost-workers";
    }
    if context.info.installation.is_demo {
        return Some(self::command(context, run_on, &command));
    }
    Some(prefix + &admin_command(context, &command))
}

/// Returns [`rescue`] with the condition under which it is safe, unless something else comes first.
pub(super) fn rescue_remedy(context: &Snapshot<'_>) -> Option<String> {
    let status = context.view.status;
    let is_rescuing = matches!(status.rescue, Some(RescueStatus::InProgress(_)));
    // This node may be the one that has another cluster's data.
    if is_rescuing || !status.election.foreign.is_empty() {
        return None;
    }
    Some(format!("{RESCUE_CONDITION} {}", rescue(context)?))
}

/// Returns a sentence to append if one of `reasons` says that the virtual IP is already in use.
pub(super) fn keepalived_hint<'a>(mut reasons: impl Iterator<Item = &'a str>) -> &'static str {
    if reasons.any(is_address_in_use) {
        ". A leftover keepalived is a likely cause: `sudo systemctl disable --now keepalived` on \
         the host that has the address"
    } else {
        ""
    }
}

fn is_address_in_use(reason: &str) -> bool {
    let refusal = Problem::parse(reason).map(|problem| problem.refusal);
    matches!(refusal, Some(Refusal::Duplicate { .. } | Refusal::AlreadyAssigned(_)))
}

/// Capitalizes `text`, unless it starts with a node name or a configuration key.
pub(super) fn sentence(context: &Snapshot<'_>, text: &str) -> String {
    let first_word = text.split(' ').next().unwrap_or_default();
    let is_word = first_word.bytes().all(|byte| byte.is_ascii_lowercase());
    let hosts = &context.info.config.hosts;
    let is_name = first_word.parse().is_ok_and(|id: NodeId| hosts.contains_key(&id));

    let mut text = text.to_owned();
    if is_word
        && !is_name
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    text
}

/// Returns the remedy for unreachable nodes.
pub(super) fn unreachable_remedy(context: &Snapshot<'_>, ids: &[NodeId]) -> String {
    let installation = &context.info.installation;
    if installation.is_demo {
        let commands: Vec<String> = ids.iter().map(|id| format!("`restart {id}`")).collect();
        return format!("Type {} at the `ringrift-p2p cluster` prompt", commands.join(" and "));
    }

    let (stopped, silent): (Vec<NodeId>, Vec<NodeId>) =
        ids.iter().partition(|&&id| context.view.health_of(id) == Health::Left);
    let mut remedy = String::new();
    if !stopped.is_empty() {
        let were = if stopped.len() == 1 { "was" } else { "were" };
        remedy += &format!("{} {were} stopped or shut down. ", format_list(&stopped));
    }
    if silent.is_empty() {
        remedy += "Start the node there";
    } else {
        let have = if silent.len() == 1 { "has" } else { "have" };
        let place = if stopped.is_empty() { "there" } else { "on each machine" };
        remedy += &format!(
            "Check that {} {have} power and network, then start the node {place}",
            format_list(&silent)
        );
    }

    let log_hint = if installation.is_service {
        ". If it exits again, see `sudo journalctl -u ringrift-p2p`"
    } else {
        ""
    };
    format!("{remedy}: `{}`{log_hint}", installation.start_command)
}

/// Lists nodes, of which a large cluster may have too many to name.
pub(super) fn list_nodes(nodes: &[String]) -> String {
    join(&nodes[..nodes.len().min(MAX_NAMED)], nodes.len())
}

/// Lists the first names of `total`, for example `a, b and 3 more`.
pub(super) fn join(names: &[impl AsRef<str>], total: usize) -> String {
    let mut parts: Vec<String> = names.iter().map(|name| name.as_ref().to_owned()).collect();
    if total > names.len() {
        parts.push(format!("{} more", total - names.len()));
    }
    match parts.split_last() {
        Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => parts.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context_at, info};
    use crate::telemetry::fixtures::{self, NOW, id};
    use std::sync::Arc;

    #[test]
    fn node_option_requires_shared_secret() {
        let (status, info) = (fixtures::leader(), info());
        let context = context_at(&status, &info, NOW);
        let other = id("hetzner-cpu1");
        assert_eq!(command(&context, status.node, "resume"), "`sudo ringrift-p2p resume`");
        assert_eq!(
            command(&context, other, "resume"),
            "On hetzner-cpu1: `sudo ringrift-p2p resume`"
        );
        let keys = vec!["0badcafe".to_owned()];
        let public = ringrift_client::api::GossipKeys { keys, ..Default::default() };
        info.keys.store(Arc::new(crate::state::ActiveKeys { public, ..Default::default() }));
        let advice = command(&context, other, "resume");
        assert_eq!(advice, "`sudo ringrift-p2p resume --node hetzner-cpu1`");
    }

    #[test]
    fn demo_addresses_even_its_own_node() {
        let (status, mut info) = (fixtures::leader(), info());
        info.installation.is_demo = true;
        let context = context_at(&status, &info, NOW);
        for node in [status.node, id("hetzner-cpu1")] {
            let expected = format!("`ringrift-p2p resume --url {}`", context.http_address(node));
            assert_eq!(command(&context, node, "resume"), expected);
        }
    }

    #[test]
    fn stopped_node_is_not_suspected_of_a_power_cut() {
        let (mut status, info) = (fixtures::leader(), info());
        status.members[0].health = Health::Left;
        status.members[1].health = Health::Dead;
        let ids @ [left, dead] = [status.members[0].id, status.members[1].id];
        let context = context_at(&status, &info, NOW);

        assert!(!unreachable_remedy(&context, &[left]).contains("power"));
        let remedy = unreachable_remedy(&context, &ids);
        assert!(remedy.starts_with(&format!("{left} was stopped")), "{remedy}");
        assert!(remedy.contains(&format!("Check that {dead} has power")), "{remedy}");
    }

    #[test]
    fn keepalived_is_suspected_only_if_the_address_is_in_use() {
        let ip = [10, 0, 0, 100].into();
        let hint =
            |refusal| keepalived_hint([Problem { ip, refusal }.to_string().as_str()].into_iter());
        assert_ne!(hint(Refusal::Duplicate { ip, details: String::new() }), "");
        assert_ne!(hint(Refusal::AlreadyAssigned(ip)), "");
        assert_eq!(hint(Refusal::Broadcast(ip)), "");
    }

    #[test]
    fn names_and_keys_are_not_capitalized() {
        let (status, info) = (fixtures::leader(), info());
        let context = context_at(&status, &info, NOW);
        for (text, expected) in [
            ("gossip is not encrypted", "Gossip is not encrypted"),
            ("gossip.plaintext is `send`", "gossip.plaintext is `send`"),
            ("hetzner-cpu1 is a voter", "hetzner-cpu1 is a voter"),
            ("voters_version: gone", "voters_version: gone"),
            ("", ""),
        ] {
            assert_eq!(sentence(&context, text), expected);
        }
    }
}
