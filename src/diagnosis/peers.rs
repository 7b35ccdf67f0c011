//! Reports peers that do not fit this node: their name is taken, or their settings, key, release or
//! cluster differ.

use core::net::IpAddr;
use ringrift_proto::membership::Event as MemberEvent;
use ringrift_proto::node::status::MemberStatus;
use ringrift_proto::node::{Event, format_list};
use ringrift_wire::{DecodeError, NodeId};
use std::collections::BTreeSet;

use super::advice::{
    MAX_NAMED, doubts_own_key, fetch_key_remedy, rebuild_remedy, send_key_remedy, sentence,
    share_key_remedy,
};
use super::{Kind, PERSISTENCE_THRESHOLD, Problems};
use crate::config::settings::{SECTIONS, drifted_section};
use crate::state::succession::is_worker;
use crate::telemetry::events;

/// The maximum number of foreign senders that are listed.
const MAX_SENDERS: usize = 5;

impl Problems<'_> {
    pub(super) fn check_peers(&mut self) {
        let context = self.context;
        for member in &self.view.status.members {
            if let Some(text) = conflict(member) {
                self.add(Kind::NameTaken, sentence(context, &text), conflict_remedy(member));
            }
            if let Some(text) = address_refused(member) {
                self.add(Kind::AddressRefused, sentence(context, &text), None);
            }
        }

        if let Some(limit) = self.view.status.exceeded_member_limit {
            let text = format!(
                "A node cannot join, because this node has reached its limit of {limit} members"
            );
            let fix =
                "Raise `membership.max_members` on every node, and restart them one at a time";
            self.add(Kind::MembersFull, text, fix.to_owned());
        }

        self.check_settings();
        self.check_key_mismatch();
        self.check_version_mismatch();
        self.check_cluster_mismatch();
        self.check_foreign_gossip();
        self.check_strangers();
    }

    fn check_settings(&mut self) {
        let status = self.view.status;
        let config = &self.context.info.config;
        let mut drifted = BTreeSet::new();
        let mut indices = BTreeSet::new();
        for mismatch in &status.settings_mismatches {
            let involves_worker =
                is_worker(status, config, status.node) || is_worker(status, config, mismatch.id);
            for &position in &mismatch.sections {
                if let Some(index) = drifted_section(position, involves_worker) {
                    drifted.insert(mismatch.id);
                    indices.insert(index);
                }
            }
        }
        if drifted.is_empty() {
            return;
        }

        let mut nodes: Vec<String> =
            drifted.iter().take(MAX_NAMED).map(ToString::to_string).collect();
        if drifted.len() > MAX_NAMED {
            nodes.push(format!("{} more", drifted.len() - MAX_NAMED));
        }
        let sections: Vec<String> =
            indices.into_iter().map(|index| format!("`{}`", SECTIONS[index])).collect();

        let text = format!(
            "The settings of {} differ from those of {} in {}",
            nodes.join(", "),
            status.node,
            sections.join(", ")
        );
        let fix = "Give every machine the same configuration file, with `ringrift-p2p rollout config FILE`";
        self.add(Kind::Configuration, text, fix.to_owned());
    }

    /// Returns the members whose datagrams cannot be decoded, each with its error.
    fn unreadable(&self) -> Vec<(NodeId, DecodeError)> {
        let view = self.view;
        let unreadable = self.context.info.unreadable.load();

        let mut failures = Vec::new();
        for member in &view.status.members {
            let Some(address) = self.context.gossip_address(member.id) else { continue };
            let Some(peer) = unreadable.get(&address.ip().to_canonical()) else { continue };
            // A member on another release may still look reachable, because pings have barely
            // changed between releases.
            let is_affected =
                !member.is_reachable() || matches!(peer.latest, DecodeError::Version(_));
            if is_affected && peer.is_recent(view.now) {
                failures.push((member.id, peer.latest));
            }
        }
        failures
    }

    fn unreadable_matching(&self, matches: impl Fn(DecodeError) -> bool) -> Vec<NodeId> {
        self.unreadable()
            .into_iter()
            .filter(|(_, error)| matches(*error))
            .map(|(id, _)| id)
            .collect()
    }

    /// Filters out nodes whose gossip arrives but cannot be decoded, since a more specific problem
    /// covers them.
    pub(super) fn without_unreadable(&self, mut unresponsive: Vec<NodeId>) -> Vec<NodeId> {
        let unreadable = self.unreadable();
        unresponsive.retain(|id| unreadable.iter().all(|(member, _)| member != id));
        unresponsive
    }

    fn check_key_mismatch(&mut self) {
        for error in [DecodeError::Sealed, DecodeError::Plaintext, DecodeError::Seal] {
            let ids = self.unreadable_matching(|found| found == error);
            if !ids.is_empty() {
                self.report_key_mismatch(error, &ids);
            }
        }
    }

    fn report_key_mismatch(&mut self, error: DecodeError, ids: &[NodeId]) {
        let view = self.view;
        let peers = format_list(ids);
        let file = match &self.context.info.keys.load().file {
            Some(file) => file.display().to_string(),
            None => "the key file".to_owned(),
        };

        let is_own_key_suspect = doubts_own_key(view.leader.is_some(), view.quorum_ok);
        let (text, fix) = match error {
            DecodeError::Sealed => (
                format!("Gossip from {peers} is encrypted, but this node has no key"),
                "set gossip.key_file on this node as on the others, and restart it".to_owned(),
            ),
            DecodeError::Plaintext => (
                format!("Gossip from {peers} is not encrypted, but this node requires encryption"),
                format!(
                    "set gossip.key_file on {peers} as on this node, and restart ringrift-p2p there"
                ),
            ),
            _ if is_own_key_suspect => (
                format!("This node's gossip key differs from the key on {peers}"),
                fetch_key_remedy(&file),
            ),
            _ => (
                format!("Gossip from {peers} is encrypted with a different key"),
                send_key_remedy(&file, &peers),
            ),
        };

        self.add(Kind::OtherKey, text + self.bare_quorum_warning(), share_key_remedy(&fix));
    }

    fn check_version_mismatch(&mut self) {
        let newer_nodes =
            self.unreadable_matching(|error| matches!(error, DecodeError::Version(1..)));

        if !newer_nodes.is_empty() {
            let text = format!(
                "This node cannot decode gossip from the newer release on {}",
                format_list(&newer_nodes)
            );
            self.add(Kind::OtherRelease, text, "Upgrade this node".to_owned());
        }
    }

    fn check_cluster_mismatch(&mut self) {
        let ids = self.unreadable_matching(|error| error == DecodeError::Cluster);
        if ids.is_empty() {
            return;
        }

        let peers = format_list(&ids);
        let own_cluster = &self.context.info.config.cluster;
        let text = format!(
            "Gossip from {peers} belongs to a different cluster; this node is in `{own_cluster}`"
        );
        let fix = format!(
            "{}. Otherwise give all nodes the same configuration file: `cluster` must match",
            rebuild_remedy()
        );
        self.add(Kind::OtherCluster, text + self.bare_quorum_warning(), fix);
    }

    /// Reports hosts that are not members, but keep sending gossip, as a cluster does to the address
    /// of a member that it has lost.
    fn check_foreign_gossip(&mut self) {
        let unreadable = self.context.info.unreadable.load();
        let (senders, errors): (Vec<String>, Vec<DecodeError>) = unreadable
            .iter()
            .filter(|(_, peer)| peer.has_lasted(PERSISTENCE_THRESHOLD, self.view.now))
            .filter(|(ip, _)| !self.is_member_address(**ip))
            .take(MAX_SENDERS)
            .map(|(ip, peer)| (ip.to_string(), peer.latest))
            .unzip();
        if senders.is_empty() {
            return;
        }

        let text = format!(
            "Gossip of another cluster keeps arriving from {}. If both clusters run the same work, it runs twice",
            senders.join(", ")
        );

        // A worker that has missed a rotation is a stranger once this node has restarted. A sole voter
        // is more likely to be the rebuilt machine itself.
        let view = self.view;
        let inspection = "run `ringrift-p2p status` on the sender, which is misconfigured or still \
            lists a former node at this address";
        let fix = if !errors.contains(&DecodeError::Seal) || view.status.voter_set.len() <= 1 {
            format!("{}. Otherwise {inspection}", rebuild_remedy())
        } else {
            let copy = if doubts_own_key(view.leader.is_some(), view.quorum_ok) {
                fetch_key_remedy("the key file")
            } else {
                send_key_remedy("the key file", "the sender")
            };
            share_key_remedy(&format!("{inspection}. After a missed key rotation, {copy}"))
        };
        self.add(Kind::OtherCluster, text, fix);
    }

    /// Reports the public senders that this node keeps ignoring because it has no key.
    fn check_strangers(&mut self) {
        let strangers = self.context.info.strangers.load();
        let senders: Vec<String> = strangers
            .iter()
            .filter(|(_, series)| series.has_lasted(PERSISTENCE_THRESHOLD, self.view.now))
            // A member with a private path loses nothing if it also tries a public one.
            .filter(|(_, series)| !series.latest.is_some_and(|name| self.view.is_reachable(name)))
            .take(MAX_SENDERS)
            .map(|(ip, series)| match series.latest {
                Some(name) => format!("{ip}, which calls itself {name}"),
                None => ip.to_string(),
            })
            .collect();
        if senders.is_empty() {
            return;
        }

        let text = format!(
            "This node ignores gossip from {}. It was not told about that public address, and \
             without a gossip key any machine can claim any name",
            senders.join(", and from ")
        );
        let fix = "If the machine is no longer yours, block it in the firewall. If it is, connect it \
                   over your private network, or give all nodes a key. If a firewall protects it, you \
                   can instead list its address under `hosts` on every node, with `standby: false` \
                   unless it may become a voter, and set `allow_public_plaintext: true`";
        self.add(Kind::StrangerIgnored, text, fix.to_owned());
    }

    fn is_member_address(&self, ip: IpAddr) -> bool {
        let members = &self.view.status.members;
        members
            .iter()
            .filter_map(|member| self.context.gossip_address(member.id))
            .any(|address| address.ip().to_canonical() == ip)
    }
}

/// Describes a second live process that uses the member's name, in the words of the corresponding
/// event.
pub(crate) fn conflict(member: &MemberStatus) -> Option<String> {
    let second = member.duplicate?;
    let address = member.address.unwrap_or(second);
    let event = MemberEvent::NameInConflict { member: member.id, address, second };
    Some(events::sentence(&Event::Member(event)))
}

/// Returns the remedy for a [`conflict`]. The rejected process may be the original, if a copy has
/// taken its place while it was down.
fn conflict_remedy(member: &MemberStatus) -> String {
    let machines = match (member.address, member.duplicate) {
        (Some(first), Some(second)) => format!("The machine at {first} or {second}"),
        _ => "One of the two machines".to_owned(),
    };
    format!(
        "{machines} may be a clone, or one that was replaced. Find out which should not have the \
         name, and uninstall its node or rename it with `--node`"
    )
}

/// Describes an advertised address that this node rejected, in the words of the corresponding
/// event.
pub(crate) fn address_refused(member: &MemberStatus) -> Option<String> {
    let (address, why) = member.unroutable_address?;
    let event = MemberEvent::AddressRefused { member: member.id, address, why };
    Some(events::sentence(&Event::Member(event)))
}

#[cfg(test)]
mod tests {
    use core::time::Duration;
    use ringrift_client::api::Problem;
    use ringrift_proto::membership::Health;
    use ringrift_proto::node::status::VoteProblem;
    use std::sync::Arc;

    use super::*;
    use crate::diagnosis::problems;
    use crate::http::fixtures::{context_at, info};
    use crate::state::{Series, UnreadablePeers};
    use crate::telemetry::fixtures::{self, NOW};

    /// Returns the mismatches after a dead member or a stranger has sent undecodable gossip for
    /// `length` seconds, and then been silent for `silence` seconds.
    fn mismatches(is_member: bool, error: DecodeError, length: u64, silence: u64) -> Vec<Problem> {
        let (mut status, info) = (fixtures::leader(), info());
        let member = status.members.iter_mut().find(|member| member.id != status.node).unwrap();
        member.health = Health::Dead;
        let id = member.id;
        let last_at = NOW + Duration::from_secs(length);
        let context = context_at(&status, &info, last_at + Duration::from_secs(silence));
        let ip = if is_member {
            context.gossip_address(id).unwrap().ip()
        } else {
            [192, 0, 2, 9].into()
        };
        let peer = Series { latest: error, first_at: NOW, last_at };
        info.unreadable.store(Arc::new([(ip, peer)].into()));
        problems(&context)
            .into_iter()
            .filter(|problem| problem.code.starts_with("other_"))
            .collect()
    }

    #[test]
    fn each_peer_is_reported_with_its_own_key_error() {
        let (mut status, info) = (fixtures::leader(), info());
        let mut ids = Vec::new();
        for member in status.members.iter_mut().filter(|member| member.id != status.node).take(2) {
            member.health = Health::Dead;
            ids.push(member.id);
        }
        let context = context_at(&status, &info, NOW);
        let peers =
            ids.iter().zip([DecodeError::Plaintext, DecodeError::Seal]).map(|(&id, latest)| {
                let ip = context.gossip_address(id).unwrap().ip();
                (ip, Series { latest, first_at: NOW, last_at: NOW })
            });
        info.unreadable.store(Arc::new(peers.collect()));

        let mut problems = problems(&context);
        problems.retain(|problem| problem.code == "other_key");
        let named =
            |problem: &Problem| ids.iter().map(|id| problem.text.contains(id.as_str())).collect();
        assert_eq!(
            problems.iter().map(named).collect::<Vec<Vec<_>>>(),
            [[true, false], [false, true]]
        );
        assert!(problems[0].text.contains("is not encrypted"), "{problems:?}");
    }

    #[test]
    fn foreign_gossip_is_reported_only_while_it_persists() {
        for (length, silence, expected) in [(0, 20, 0), (9, 0, 0), (10, 0, 1), (10, 30, 0)] {
            let problems = mismatches(false, DecodeError::Seal, length, silence);
            assert_eq!(problems.len(), expected, "{length} s, {silence} s ago");
        }
    }

    #[test]
    fn stranger_is_named_only_while_it_persists() {
        for (length, silence, is_reported) in [(9, 0, false), (10, 0, true), (10, 30, false)] {
            let (status, info) = (fixtures::leader(), info());
            let last_at = NOW + Duration::from_secs(length);
            let series = Series { latest: Some(fixtures::id("d")), first_at: NOW, last_at };
            info.strangers.store(Arc::new([([203, 0, 113, 4].into(), series)].into()));

            let now = last_at + Duration::from_secs(silence);
            let problems = problems(&context_at(&status, &info, now));
            let problem = problems.iter().find(|problem| problem.code == "stranger_ignored");
            let text = problem.map_or("", |problem| &problem.text);
            assert_eq!(text.contains("203.0.113.4, which calls itself d"), is_reported, "{text}");
        }
    }

    #[test]
    fn advice_to_admit_a_public_address_says_what_it_is() {
        for (address, is_stranger) in [("203.0.113.5:8770", true), ("10.0.0.5:8770", false)] {
            let (mut status, info) = (fixtures::leader(), info());
            let voter = status.voters.iter_mut().find(|voter| !voter.is_self).unwrap();
            voter.problem = Some(VoteProblem::Moved);
            let member = status.members.iter_mut().find(|member| member.id == voter.id).unwrap();
            member.address = address.parse().ok();

            let problems = problems(&context_at(&status, &info, NOW));
            let problem = problems.iter().find(|problem| problem.code == "vote_not_counted");
            let fix = problem.unwrap().fix.as_ref().unwrap();
            assert!(fix.contains(address), "{fix}");
            assert_eq!(fix.contains("any machine can call itself"), is_stranger, "{fix}");
        }
    }

    #[test]
    fn key_advice_depends_only_on_the_reported_senders() {
        for (error, advises_key) in [(DecodeError::Seal, true), (DecodeError::Cluster, false)] {
            let now = NOW + PERSISTENCE_THRESHOLD;
            let persistent = Series { latest: error, first_at: NOW, last_at: now };
            let stray = Series { latest: DecodeError::Seal, first_at: now, last_at: now };
            let mut senders = UnreadablePeers::default();
            senders.insert(IpAddr::from([192, 0, 2, 201]), persistent);
            senders.insert(IpAddr::from([192, 0, 2, 202]), stray);
            let info = info();
            info.unreadable.store(Arc::new(senders));

            let status = fixtures::follower();
            let problems = problems(&context_at(&status, &info, now));
            let problem = problems.iter().find(|problem| problem.code == "other_cluster").unwrap();
            let fix = problem.fix.as_ref().unwrap();
            assert_eq!(fix.contains("reload-keys"), advises_key, "{fix}");
            assert_eq!(fix.contains("from this node to the sender"), advises_key, "{fix}");
        }
    }

    /// Two voters that have both missed a rotation reach each other, but no leader.
    #[test]
    fn minority_without_a_leader_doubts_its_own_key() {
        for (lost, has_leader, expected) in
            [(3, false, "to this one"), (2, true, "from this node"), (2, false, "from this node")]
        {
            let mut status = fixtures::follower();
            if !has_leader {
                status.follows = None;
            }

            let mut senders = UnreadablePeers::default();
            let voters = Arc::clone(&status.voter_set);
            for member in status.members.iter_mut().filter(|m| voters.contains(m.id)).take(lost) {
                member.health = Health::Dead;
                let peer = Series { latest: DecodeError::Seal, first_at: NOW, last_at: NOW };
                senders.insert(member.address.unwrap().ip(), peer);
            }
            let info = info();
            info.unreadable.store(Arc::new(senders));

            let problems = problems(&context_at(&status, &info, NOW));
            let problem = problems.iter().find(|problem| problem.code == "other_key").unwrap();
            assert!(problem.fix.as_ref().unwrap().contains(expected), "{lost}: {problem:?}");
        }
    }

    #[test]
    fn each_mismatch_is_one_problem_whose_remedy_begins_with_the_exceptions() {
        use DecodeError::{Cluster, Plaintext, Seal, Sealed};
        for error in [Seal, Sealed, Plaintext, Cluster] {
            for is_member in [true, false] {
                let problems = mismatches(is_member, error, 60, 0);
                assert_eq!(problems.len(), 1, "{problems:?}");
                let fix = problems[0].fix.as_ref().unwrap();
                let (exceptions, remedy) = fix.split_once("Otherwise").unwrap();

                let shares_key = error == Seal || (is_member && error != Cluster);
                assert_eq!(remedy.contains("key"), shares_key, "{fix}");
                assert_eq!(exceptions.contains("expelled"), shares_key, "{fix}");
                assert!(
                    exceptions.contains("docs/runbook.md") && !fix.contains("--purge"),
                    "{fix}"
                );
            }
        }
    }

    #[test]
    fn name_conflict_blames_neither_machine() {
        let (mut status, info) = (fixtures::leader(), info());
        let member = status.members.iter_mut().find(|member| member.address.is_some()).unwrap();
        let (first, second) = (member.address.unwrap(), "192.0.2.9:8770".parse().unwrap());
        member.duplicate = Some(second);

        let problems = problems(&context_at(&status, &info, NOW));
        let problem = problems.iter().find(|problem| problem.code == "name_taken").unwrap();
        let fix = problem.fix.as_ref().unwrap();
        assert!(fix.contains(&format!("{first} or {second}")), "{fix}");
    }
}
