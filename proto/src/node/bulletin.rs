//! Anti-entropy for what the voter set does not carry: each node's settings, and the
//! [removals](super::removals).
//!
//! A node announces a digest of both to one member after another. A receiver whose own digest
//! differs sends its full state, which is called a [`Bulletin`], and gets the announcer's in
//! return.
//!
//! An announcement is encoded as a [`Nack`] whose target is its sender, which never occurs in an
//! indirect probe.

use ringrift_wire::{Bulletin, MAX_SECTIONS, Message, Nack, NodeId, RemovalState};
use std::collections::BTreeMap;

use super::{Node, Output};
use crate::election::VoterChange;
use crate::hash::fnv1a;
use crate::membership::{Member, Sender};
use crate::time::Instant;

/// Probe intervals between two periodic announcements.
const ANNOUNCE_INTERVALS: u32 = 5;

/// Maximum number of members that are notified of a removal directly. The others learn of it from
/// periodic announcements.
const MAX_DIRECT_NOTICES: usize = 256;

/// A member whose configuration differs from this node's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsMismatch {
    pub id: NodeId,
    /// Indexes into the digests passed to [`Node::set_settings`].
    pub sections: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Bulletins {
    /// The digest of each section of this node's configuration.
    settings: Vec<u32>,
    /// How many of those an announcement covers. See [`Node::add_subsection`].
    announced_sections: usize,
    /// The differing sections of each member, with the nonce of the process that reported them.
    mismatches: BTreeMap<NodeId, (u64, Vec<usize>)>,
    next_announcement: Instant,
    last_announced_to: Option<NodeId>,
}

impl Node {
    /// Sets the digests of this node's configuration, one per section. Call this at startup.
    pub fn set_settings(&mut self, mut digests: Vec<u32>) {
        digests.truncate(MAX_SECTIONS);
        self.bulletins.announced_sections = digests.len();
        self.bulletins.settings = digests;
    }

    /// Appends the digest of a part of a section, if this node has settings. It can differ only if its
    /// section does, so announcements leave it out.
    pub fn add_subsection(&mut self, digest: u32) {
        if (1..MAX_SECTIONS).contains(&self.bulletins.settings.len()) {
            self.bulletins.settings.push(digest);
        }
    }

    /// Records the removals that follow from an operator's successful change of the voters.
    pub(super) fn record_change(&mut self, change: VoterChange) {
        match change {
            VoterChange::Add(id) => self.set_removal(id, RemovalState::Readmitted),
            VoterChange::Replace { old, new } => {
                if old != new {
                    self.record_removal(old, RemovalState::Decommissioned);
                }
                self.set_removal(new, RemovalState::Readmitted);
            }
            VoterChange::Remove(id) if !self.is_responsive(self.now, id) => {
                self.record_removal(id, RemovalState::Decommissioned);
            }
            VoterChange::Remove(id) if !self.standbys.removals.excludes(id) => {
                self.record_removal(id, RemovalState::Demoted);
            }
            VoterChange::Remove(_) | VoterChange::Move { .. } => {}
        }
    }

    /// Records a removal only for a known node, so that a mistyped name does not bar a node that is
    /// given that name later.
    fn record_removal(&mut self, id: NodeId, state: RemovalState) {
        if id == self.id || self.membership.member(id).is_some() {
            self.set_removal(id, state);
        }
    }

    pub(super) fn set_removal(&mut self, id: NodeId, state: RemovalState) {
        if !self.standbys.removals.set(id, state) {
            return;
        }
        self.on_removals_changed();
        let reachable = self.membership.members().filter(|member| member.health.is_reachable());
        let mut voters_first: Vec<_> = reachable.map(|member| (!member.voter, member.id)).collect();
        voters_first.sort_unstable();
        for (_, member) in voters_first.into_iter().take(MAX_DIRECT_NOTICES) {
            self.announce_to(member);
        }
    }

    /// Returns whether a member was removed for good and no longer responds, in which case the
    /// status omits it. The same goes for a lost voter that this node knows only as a seed.
    pub(super) fn is_decommissioned(&self, now: Instant, id: NodeId) -> bool {
        (self.standbys.removals.is_decommissioned(id) || self.lost_voters.is_sought(id))
            && !self.voters.contains(id)
            && !self.is_responsive(now, id)
    }

    pub(super) fn settings_mismatches(&self, now: Instant) -> Vec<SettingsMismatch> {
        let is_current = |id: NodeId, nonce: u64| {
            self.is_responsive(now, id)
                && self.membership.member(id).is_some_and(|member| member.nonce == Some(nonce))
        };
        let mismatches = self.bulletins.mismatches.iter();
        mismatches
            .filter(|(id, (nonce, _))| is_current(**id, *nonce))
            .map(|(id, (_, sections))| SettingsMismatch { id: *id, sections: sections.clone() })
            .collect()
    }

    /// Sends the periodic announcement if it is due.
    pub(super) fn tick_bulletins(&mut self, now: Instant) {
        if now < self.bulletins.next_announcement {
            return;
        }
        self.bulletins.next_announcement =
            now + self.membership.probe_interval() * ANNOUNCE_INTERVALS;
        self.tick_lost_voters(now);
        self.tick_removal_sync(now);

        let Self { bulletins, membership, .. } = self;
        bulletins.mismatches.retain(|id, _| membership.member(*id).is_some());

        // Each node starts after its own name, so that they do not all pick the same member.
        let last = bulletins.last_announced_to.unwrap_or(self.id);
        let reachable = || {
            let reachable = membership.members().filter(|member| member.health.is_reachable());
            reachable.map(|member| member.id)
        };
        bulletins.last_announced_to = reachable().find(|id| *id > last).or(reachable().next());
        if let Some(next) = bulletins.last_announced_to {
            self.announce_to(next);
        }
    }

    /// Sends an announcement to a member that has joined or restarted, unless both nodes are
    /// observers.
    pub(super) fn announce_to_new_process(&mut self, id: NodeId) {
        if self.voters.contains(id) || self.voters.contains(self.id) {
            self.announce_to(id);
        }
    }

    fn announce_to(&mut self, id: NodeId) {
        let has_content =
            !self.bulletins.settings.is_empty() || !self.standbys.removals.entries().is_empty();
        if has_content {
            self.send_announcement(id);
        }
    }

    pub(super) fn send_announcement(&mut self, id: NodeId) {
        let digest = self.bulletin_digest();
        if let Some(to) = self.membership.member(id).and_then(Member::address) {
            let message = Message::Nack(Nack { request_id: digest, target: self.id });
            self.push(Output::Send { to, message });
        }
    }

    pub(super) fn bulletin_digest(&self) -> u32 {
        let settings = self
            .bulletins
            .settings
            .iter()
            .take(self.bulletins.announced_sections)
            .map(|digest| u64::from(*digest));
        let removals = self.standbys.removals.entries().iter();
        let removals =
            removals.flat_map(|entry| [entry.name_hash, entry.revision.into(), entry.state as u64]);
        let hash = fnv1a(settings.chain(removals).flat_map(u64::to_le_bytes));
        (hash ^ (hash >> 32)) as u32
    }

    /// Handles an announcement or a bulletin, and ignores any other message.
    pub(super) fn on_bulletin_message(&mut self, sender: Sender, message: &Message) {
        match message {
            Message::Nack(Nack { request_id: digest, target }) if *target == sender.id => {
                if *digest == self.bulletin_digest() {
                    self.on_removals_synced(sender.id);
                    self.bulletins.mismatches.remove(&sender.id);
                } else {
                    self.send_bulletin(sender.id, true);
                }
            }
            Message::Bulletin(bulletin) => {
                let pairs = self.bulletins.settings.iter().zip(&bulletin.settings).enumerate();
                let sections: Vec<usize> = pairs
                    .filter(|(_, (own, other))| own != other)
                    .map(|(index, _)| index)
                    .collect();
                if sections.is_empty() {
                    self.bulletins.mismatches.remove(&sender.id);
                } else {
                    self.bulletins.mismatches.insert(sender.id, (sender.boot.nonce, sections));
                }

                self.on_removals(sender, &bulletin.removals);
                if bulletin.wants_reply {
                    self.send_bulletin(sender.id, false);
                }
            }
            _ => {}
        }
    }

    /// Sends the bulletin to the member's validated address, because it is larger than the datagram
    /// that requests it.
    pub(super) fn send_bulletin(&mut self, id: NodeId, wants_reply: bool) {
        let Some(to) = self.membership.member(id).and_then(Member::address) else { return };
        let bulletin = Bulletin {
            wants_reply,
            settings: self.bulletins.settings.clone(),
            removals: self.standbys.removals.entries().to_vec(),
        };
        self.push(Output::Send { to, message: Message::Bulletin(Box::new(bulletin)) });
    }
}
