//! Infection-style dissemination [SWIM §4.1]: the queue of updates to piggyback on outgoing
//! messages.
//!
//! Pings and acks have space for a few updates, so a change reaches every node after a few protocol
//! periods without extra datagrams. The queue chooses which updates a message carries, counts
//! retransmissions, and rate-limits dedicated gossip datagrams.
//!
//! # Invariants
//!
//! 1. A message carries at most [`MAX_UPDATES`] updates and at most [`UPDATES_BUDGET`] bytes of
//!    them.
//! 2. Updates about the recipient go first, followed by those transmitted least often.
//! 3. Each update is transmitted at most `RETRANSMIT_MULTIPLIER * ceil(log10(n + 1))` times. At
//!    most [`MAX_QUEUED`] updates are queued.
//! 4. Joins are not queued while the queue holds [`BACKLOG_THRESHOLD`] updates. When hundreds of
//!    members join together, anti-entropy spreads them with a sixteenth of the bytes.

use ringrift_wire::{MAX_UPDATES, MemberState, NodeId, Update, Updates};
use std::collections::BTreeMap;

use super::Health;
use super::context::Context;
use crate::time::Instant;

/// Multiplier of the retransmit limit [SWIM §4.1].
const RETRANSMIT_MULTIPLIER: u32 = 4;
const MAX_QUEUED: usize = 1_024;
/// Queue length at which joins are left to anti-entropy.
const BACKLOG_THRESHOLD: usize = 48;
/// Maximum number of dedicated gossip datagrams per probe interval.
const MAX_IMMEDIATE: u32 = 24;

/// Bytes available for updates in a datagram: 1,200 minus the largest header, encryption overhead,
/// beacon and fixed fields of any message that carries updates.
/// It leaves no room for a voter's notice in the largest ack, which the node trims.
pub(crate) const UPDATES_BUDGET: usize = 900;
/// Size of the largest update: two node IDs, an IPv6 address, a sequence and an incarnation.
pub(super) const MAX_UPDATE_SIZE: usize = update_size(63, 63);

/// Returns an upper bound on the encoded size of an update.
pub(super) fn size_of(update: &Update) -> usize {
    let accuser_len = match &update.state {
        MemberState::Suspect { by } | MemberState::Dead { by } => by.as_bytes().len(),
        MemberState::Alive | MemberState::Left => 0,
    };
    update_size(update.member.as_bytes().len(), accuser_len)
}

/// Adds up the node ID, accuser, address (1 + 16 + 3), sequence (9), incarnation (5) and state (1).
const fn update_size(name_len: usize, accuser_len: usize) -> usize {
    (1 + name_len) + (1 + accuser_len) + 20 + 9 + 5 + 1
}

/// The member and, for a suspicion, the accuser. An update replaces earlier ones about the same
/// member, except that suspicions by different accusers are all kept.
type Key = (NodeId, Option<NodeId>);

#[derive(Clone, Debug)]
struct QueuedUpdate {
    update: Update,
    transmits: u32,
    /// Insertion counter, which breaks ties in favor of the newest update.
    order: u64,
}

/// The updates that are waiting to be disseminated.
#[derive(Clone, Debug, Default)]
pub(super) struct GossipQueue {
    queued: BTreeMap<Key, QueuedUpdate>,
    next_order: u64,
    /// Number of dedicated gossip datagrams sent in this interval.
    immediate_sends: u32,
    /// When each suspect or dead member that is still sending was last notified of its state.
    accused_notified_at: BTreeMap<NodeId, Instant>,
}

impl GossipQueue {
    /// Resets the datagram budget at the start of an interval.
    pub(super) const fn refill(&mut self) {
        self.immediate_sends = 0;
    }

    /// Takes one dedicated gossip datagram from the budget. Returns `false` if the budget is spent.
    pub(super) const fn take_send_budget(&mut self) -> bool {
        let is_allowed = self.immediate_sends < MAX_IMMEDIATE;
        self.immediate_sends += is_allowed as u32;
        is_allowed
    }

    /// Returns whether to notify a member that it is considered suspect or dead. This happens at
    /// most four times per interval.
    pub(super) fn should_notify_accused(&mut self, id: NodeId, cx: &Context) -> bool {
        let health = cx.table.get(id).map(|member| member.health);
        if !matches!(health, Some(Health::Suspect | Health::Dead)) {
            return false;
        }
        self.accused_notified_at
            .retain(|_, notified_at| cx.since(*notified_at) < cx.interval() / 4);
        let is_due = !self.accused_notified_at.contains_key(&id);
        if is_due {
            self.accused_notified_at.insert(id, cx.now);
        }
        is_due
    }

    /// Queues an update. Returns `false` if another update was evicted to make space.
    pub(super) fn enqueue(&mut self, update: Update) -> bool {
        let accuser = match update.state {
            MemberState::Suspect { by } => Some(by),
            MemberState::Alive | MemberState::Dead { .. } | MemberState::Left => None,
        };
        let version = (update.sequence, update.incarnation);

        let mut superseded = Vec::new();
        let from_member = self.queued.range((update.member, None)..);
        for (&(member, by), queued) in from_member.take_while(|(key, _)| key.0 == update.member) {
            let is_other_accusation = accuser.is_some()
                && by.is_some()
                && (queued.update.sequence, queued.update.incarnation) == version;
            if !is_other_accusation {
                superseded.push((member, by));
            }
        }
        for key in superseded {
            self.queued.remove(&key);
        }

        let has_capacity = self.queued.len() < MAX_QUEUED;
        if !has_capacity {
            let most_transmitted = self.queued.iter().max_by_key(|(_, queued)| queued.transmits);
            if let Some(key) = most_transmitted.map(|(&key, _)| key) {
                self.queued.remove(&key);
            }
        }

        self.next_order += 1;
        let queued = QueuedUpdate { update, transmits: 0, order: self.next_order };
        self.queued.insert((update.member, accuser), queued);
        has_capacity
    }

    /// Returns whether joins should be left to anti-entropy (invariant 4).
    pub(super) fn is_backlogged(&self) -> bool {
        self.queued.len() >= BACKLOG_THRESHOLD
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queued.is_empty()
    }

    /// Selects the updates for a message to `to`, starting with `first`. `members` is the cluster
    /// size.
    pub(super) fn fill(&mut self, to: NodeId, first: Option<Update>, members: usize) -> Updates {
        let mut updates = Updates::new();
        let mut remaining = UPDATES_BUDGET;
        if let Some(update) = first {
            remaining = remaining.saturating_sub(size_of(&update));
            updates.push(update);
        }

        if self.queued.is_empty() {
            return updates;
        }

        let limit = retransmit_limit(members);
        for key in self.most_urgent(to) {
            let Some(queued) = self.queued.get_mut(&key) else { continue };
            let size = size_of(&queued.update);
            if updates.len() >= MAX_UPDATES || size > remaining {
                break;
            }
            if Some(queued.update) == first {
                continue;
            }

            remaining -= size;
            updates.push(queued.update);
            queued.transmits += 1;
            if queued.transmits >= limit {
                self.queued.remove(&key);
            }
        }

        updates
    }

    /// Returns as many queued updates as a message to `to` could carry, in the order of invariant 2.
    fn most_urgent(&self, to: NodeId) -> Vec<Key> {
        let queued = self.queued.iter();
        let mut ranked: Vec<_> = queued
            .map(|(key, queued)| (key.0 != to, queued.transmits, u64::MAX - queued.order, key))
            .collect();
        if ranked.len() > MAX_UPDATES {
            ranked.select_nth_unstable(MAX_UPDATES);
            ranked.truncate(MAX_UPDATES);
        }
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., key)| *key).collect()
    }
}

/// Returns how often an update is transmitted in a cluster of `members` nodes.
pub(super) fn retransmit_limit(members: usize) -> u32 {
    RETRANSMIT_MULTIPLIER * magnitude(members)
}

/// Returns `ceil(log10(members + 1))`, but at least 1.
pub(super) fn magnitude(members: usize) -> u32 {
    members.max(1).ilog10() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::from_bytes(name.as_bytes()).expect("valid node ID")
    }

    fn update(name: &str, incarnation: u32, state: MemberState) -> Update {
        let address = ([10, 0, 0, 1], 8770).into();
        Update { member: id(name), address, sequence: 1, incarnation, state }
    }

    /// An update is transmitted a limited number of times (invariant 3).
    #[test]
    fn retransmit_limit_is_enforced() {
        let mut queue = GossipQueue::default();
        queue.enqueue(update("a", 0, MemberState::Alive));
        let transmits = |queue: &mut GossipQueue| queue.fill(id("z"), None, 5).len();
        assert_eq!((0..10).map(|_| transmits(&mut queue)).sum::<usize>(), 4);
        assert!(queue.is_idle());
        let limits = [1, 9, 10, 99, 100, 1_000].map(retransmit_limit);
        assert_eq!(limits, [4, 4, 8, 8, 12, 16]);
    }

    #[test]
    fn updates_about_recipient_go_first() {
        let mut queue = GossipQueue::default();
        for name in ["a", "b", "c"] {
            queue.enqueue(update(name, 0, MemberState::Alive));
        }
        let names =
            |updates: Updates| updates.iter().map(|update| update.member).collect::<Vec<_>>();
        assert_eq!(names(queue.fill(id("b"), None, 5)), [id("b"), id("c"), id("a")]);
        queue.enqueue(update("d", 0, MemberState::Alive));
        assert_eq!(names(queue.fill(id("z"), None, 5))[0], id("d"));
        let accusation = update("z", 4, MemberState::Suspect { by: id("a") });
        assert_eq!(names(queue.fill(id("z"), Some(accusation), 5))[0], id("z"));
    }

    /// The updates of one message fit in [`UPDATES_BUDGET`] (invariant 1).
    #[test]
    fn updates_fit_budget() {
        let mut short = GossipQueue::default();
        let mut long = GossipQueue::default();
        for n in 0..100 {
            short.enqueue(update(&format!("{n}"), 0, MemberState::Alive));
            let name = format!("{n:0>63}");
            long.enqueue(update(&name, 0, MemberState::Suspect { by: id(&name) }));
        }
        let short = short.fill(id("z"), None, 5);
        let long = long.fill(id("z"), None, 5);
        assert!(short.iter().map(size_of).sum::<usize>() <= UPDATES_BUDGET);
        assert!(long.iter().map(size_of).sum::<usize>() <= UPDATES_BUDGET);
        assert!(short.len() <= MAX_UPDATES && short.len() > long.len());
        assert_eq!(size_of(&long[0]), MAX_UPDATE_SIZE);
    }

    #[test]
    fn accusations_coexist_until_refuted() {
        let mut queue = GossipQueue::default();
        queue.enqueue(update("a", 0, MemberState::Suspect { by: id("b") }));
        queue.enqueue(update("a", 0, MemberState::Suspect { by: id("c") }));
        assert_eq!(queue.clone().fill(id("z"), None, 5).len(), 2);
        queue.enqueue(update("a", 1, MemberState::Alive));
        assert_eq!(queue.fill(id("z"), None, 5), [update("a", 1, MemberState::Alive)]);
    }

    #[test]
    fn queue_is_bounded() {
        let mut queue = GossipQueue::default();
        let dropped = (0..MAX_QUEUED + 10)
            .filter(|n| !queue.enqueue(update(&format!("{n}"), 0, MemberState::Alive)))
            .count();
        assert_eq!((queue.queued.len(), dropped), (MAX_QUEUED, 10));
    }
}
