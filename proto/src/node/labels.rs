//! Fetches the labels of the other members.
//!
//! A process never changes its labels, and membership already tells every node about each new
//! process. A node therefore requests the labels of a process once, and then sends nothing more.
//!
//! # Rules
//!
//! 1. A node starts fetching when it has labels of its own or receives a request. One node with
//!    labels thus activates all the others, and a cluster without labels sends nothing.
//! 2. Labels are sent only in response to a request.
//! 3. The first request goes to the member itself. Retries also go to a relay, which responds from
//!    its own records, because the member may be down or have no direct path to this node.
//! 4. A restarted member keeps its previous labels until the new ones arrive. It loses them if it is
//!    reachable but does not respond, as after a rollback.
//! 5. Retries back off and end. They start over when the member restarts or its reachability
//!    changes.

use core::time::Duration;
use ringrift_wire::{Boot, Labels, MemberLabels, Message, NodeId};
use std::collections::{BTreeMap, BTreeSet};

use super::{Deadline, Node, Output};
use crate::membership::{Member, Sender};
use crate::time::Instant;

/// The delay before the first retry. It doubles with each attempt.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Unanswered attempts after which a previous process's labels are dropped. They take 16 s.
const STALE_AFTER_ATTEMPTS: u8 = 6;
/// The last attempt is made after 17 minutes.
const MAX_ATTEMPTS: u8 = 13;
/// Requests are paced, so that the responses cannot overflow the socket of a node that has just
/// joined a large cluster.
const BATCH_SIZE: usize = 16;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Number of relays among which the retries rotate.
const MAX_RELAYS: usize = 5;

/// The known labels, and the progress of fetching the missing ones.
#[derive(Clone, Debug, Default)]
pub(super) struct LabelDirectory {
    own: Labels,
    /// Whether the cluster is known to use labels (rule 1).
    is_active: bool,
    /// The latest labels of each member, with the process that they belong to.
    records: BTreeMap<NodeId, (Boot, Labels)>,
    /// The unanswered fetches, including those that have run out of attempts.
    fetches: BTreeMap<NodeId, Fetch>,
    /// The next attempt of each fetch that has one left.
    queue: BTreeSet<(Instant, NodeId)>,
    next_batch_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Fetch {
    /// The member's boot sequence and reachability when the fetch started (rule 5).
    sequence: u64,
    is_reachable: bool,
    attempts: u8,
    due_at: Instant,
}

impl LabelDirectory {
    /// Returns whether the labels of the member's current process are known.
    fn is_current(&self, member: &Member) -> bool {
        self.records.get(&member.id).is_some_and(|(boot, _)| member.is_boot(*boot))
    }

    /// Starts fetching the labels of `member`, unless they are known or already being fetched.
    fn fetch(&mut self, now: Instant, member: &Member) {
        let Some(sequence) = member.sequence else { return };
        if !self.is_active || self.is_current(member) {
            return;
        }

        let is_reachable = member.health.is_reachable();
        if let Some(fetch) = self.fetches.get(&member.id)
            && fetch.sequence == sequence
            && fetch.is_reachable == is_reachable
        {
            return;
        }

        self.end_fetch(member.id);
        self.fetches.insert(member.id, Fetch { sequence, is_reachable, attempts: 0, due_at: now });
        self.queue.insert((now, member.id));
    }

    fn end_fetch(&mut self, id: NodeId) {
        if let Some(fetch) = self.fetches.remove(&id) {
            self.queue.remove(&(fetch.due_at, id));
        }
    }

    /// Takes the next attempt that is due, and schedules its retry. Returns the member and the
    /// number of earlier attempts.
    fn take_attempt(&mut self, now: Instant) -> Option<(NodeId, u8)> {
        let &(_, id) = self.queue.first().filter(|(due_at, _)| *due_at <= now)?;
        self.queue.pop_first();
        let fetch = self.fetches.get_mut(&id)?;
        let earlier_attempts = fetch.attempts;
        fetch.attempts += 1;
        if fetch.attempts < MAX_ATTEMPTS {
            fetch.due_at = now + RETRY_DELAY * (1 << earlier_attempts);
            self.queue.insert((fetch.due_at, id));
        }
        Some((id, earlier_attempts))
    }
}

impl Node {
    /// Sets this node's labels. Call this at startup.
    pub fn set_labels(&mut self, labels: Labels) {
        if !labels.is_empty() {
            self.activate_labels();
        }
        self.labels.own = labels;
    }

    fn activate_labels(&mut self) {
        if self.labels.is_active {
            return;
        }
        self.labels.is_active = true;
        for member in self.membership.members() {
            self.labels.fetch(self.now, member);
        }
    }

    /// Returns the labels of all nodes that have any, including this one.
    pub(super) fn known_labels(&self) -> BTreeMap<NodeId, Labels> {
        let others = self.labels.records.iter().map(|(id, (_, labels))| (*id, labels));
        others
            .chain([(self.id, &self.labels.own)])
            .filter(|(_, labels)| !labels.is_empty())
            .map(|(id, labels)| (id, labels.clone()))
            .collect()
    }

    /// Fetches the labels of a member whose state has changed, if they may be out of date.
    pub(super) fn refresh_labels(&mut self, id: NodeId) {
        if let Some(member) = self.membership.member(id) {
            self.labels.fetch(self.now, member);
        }
    }

    /// Returns when the next batch of requests is due.
    pub(super) fn label_deadline(&self) -> Option<Deadline> {
        let &(due_at, _) = self.labels.queue.first()?;
        let at = due_at.max(self.labels.next_batch_at);
        (!self.membership.has_left()).then_some(Deadline { at, reason: "labels" })
    }

    /// Sends the next batch of requests if it is due.
    pub(super) fn tick_labels(&mut self, now: Instant) {
        if self.label_deadline().is_none_or(|deadline| now < deadline.at) {
            return;
        }
        let Self { labels, membership, .. } = self;
        labels.next_batch_at = now + BATCH_INTERVAL;
        // Every new member causes a batch, so pruning here bounds the directory.
        labels.records.retain(|id, _| membership.member(*id).is_some());
        labels.fetches.retain(|id, _| membership.member(*id).is_some());
        for _ in 0..BATCH_SIZE {
            let Some((id, earlier_attempts)) = self.labels.take_attempt(now) else { break };
            self.request_labels(id, earlier_attempts);
        }
    }

    fn request_labels(&mut self, id: NodeId, earlier_attempts: u8) {
        if self.is_reachable(id) {
            if earlier_attempts == STALE_AFTER_ATTEMPTS {
                self.labels.records.remove(&id);
            }
            self.send_to_member(id, Message::label_request(id));
        }
        if let Some(retry) = earlier_attempts.checked_sub(1)
            && let Some(relay) = self.label_relay(retry)
        {
            self.send_to_member(relay, Message::label_request(id));
        }
    }

    /// Chooses a reachable member that is known to support labels. Voters come first, because even
    /// a node behind NAT has a path to them.
    fn label_relay(&self, retry: u8) -> Option<NodeId> {
        let observers = self.labels.records.keys().copied().filter(|id| !self.voters.contains(*id));
        let members =
            self.voters.ids().chain(observers).filter_map(|id| self.membership.member(id));
        let relays: Vec<&Member> = members
            .filter(|member| member.health.is_reachable() && self.labels.is_current(member))
            .take(MAX_RELAYS)
            .collect();
        relays.iter().cycle().nth(retry.into()).map(|member| member.id)
    }

    /// Handles a request for labels or a response, and ignores any other message.
    pub(super) fn on_label_message(&mut self, sender: Sender, message: &Message) {
        if let Some(member) = message.as_label_request() {
            self.on_label_request(sender, member);
        } else if let Message::MemberLabels(response) = message {
            self.on_member_labels(sender, response);
        }
    }

    fn on_label_request(&mut self, sender: Sender, member: NodeId) {
        self.activate_labels();
        let record = if member == self.id {
            Some((self.boot, self.labels.own.clone()))
        } else {
            self.labels.records.get(&member).cloned()
        };
        if let Some((boot, labels)) = record {
            let response = MemberLabels { member, boot, labels };
            self.send_to_member(sender.id, Message::MemberLabels(response));
        }
    }

    fn on_member_labels(&mut self, sender: Sender, response: &MemberLabels) {
        let Some(member) = self.membership.member(response.member) else { return };
        // A relay may fill a gap, but not overrule what the member has said about itself.
        let is_acceptable = sender.id == member.id || self.labels.fetches.contains_key(&member.id);
        if self.labels.is_active && is_acceptable && member.is_boot(response.boot) {
            self.labels.end_fetch(member.id);
            self.labels.records.insert(member.id, (response.boot, response.labels.clone()));
        }
    }

    /// Sends a message to the member's validated address. The source address of a request may be
    /// forged, and the response is larger.
    fn send_to_member(&mut self, id: NodeId, message: Message) {
        if let Some(to) = self.membership.member(id).and_then(Member::address) {
            self.push(Output::Send { to, message });
        }
    }
}
