//! Anti-entropy: detects diverged member tables by digest and repairs them.
//!
//! Gossip can miss a node, so pings and acks carry a digest of the sender's table. If two nodes'
//! digests keep differing, each pulls the other's table in chunks. One such transfer is called a
//! *sync*.
//!
//! ```text
//! A -- ping (digest of A) --> B      the digests differ
//! A <-- ack (digest of B) --- B
//! A <-- pull ---------------- B      and A pulls from B in the same way
//! A -- gossip (a .. m) -----> B
//! A -- gossip (recent) -----> B      A's recent updates, if more chunks follow
//! A <-- pull after m -------- B
//! A -- gossip (n .. z) -----> B      a short chunk ends the sync
//! ```
//!
//! # Invariants
//!
//! 1. A node pulls one table at a time, in chunks of one datagram each.
//! 2. A sync that changes nothing doubles the backoff for that member, up to [`MAX_BACKOFF`]
//!    intervals, so tables that cannot converge cause no steady traffic.
//! 3. At most [`MAX_PULLS`] pulls are served per interval.
//! 4. After a sync of many chunks, the node starts no sync for as many intervals. Anti-entropy
//!    therefore costs about one chunk per interval, regardless of table size and churn.
//! 5. A lost chunk is requested again, and eventually from the next member whose digest differs.
//!    The sync resumes where it stopped; if every loss restarted it, a long sync would never
//!    finish.
//! 6. During its first sync, a node serves only its own record.
//! 7. A sync ends as soon as the digests match. When a large table lacks a single update, it is
//!    almost always a recent one, which the first two chunks deliver. A node that has recently
//!    received updates waits longer before it starts a sync.

use ringrift_wire::{MAX_UPDATES, MemberState, NodeId, Pull, Update, Updates};
use std::collections::{BTreeMap, VecDeque};

use super::Member;
use super::context::Context;
use super::gossip::{MAX_UPDATE_SIZE, UPDATES_BUDGET, size_of};
use crate::latest::push_bounded;
use crate::time::Instant;

/// Maximum number of pulls served per interval.
const MAX_PULLS: u32 = 64;
/// Maximum number of chunks per sync; enough for the largest table.
const MAX_CHUNKS: u32 = 1_024;
/// Minimum number of intervals between two syncs with the same member.
const MIN_BACKOFF: u32 = 4;
/// Maximum number of intervals between two syncs with the same member.
const MAX_BACKOFF: u32 = 256;
/// Consecutive digest mismatches after which updates in flight no longer explain the difference.
const MISMATCH_THRESHOLD: u32 = 3;
/// A node with recent updates, which the peer may be about to receive, requires one mismatch per
/// chunk of its table, up to this limit.
const MAX_MISMATCH_THRESHOLD: u32 = 16;
/// Intervals for which an update counts as recent. This is longer than dissemination takes.
const RECENT_INTERVALS: u32 = 16;
/// Number of requests for a chunk before the sync may switch to another member. Retries follow
/// after a quarter of an interval, after half an interval, and then every interval, because a
/// member that has reached [`MAX_PULLS`] serves pulls again in its next interval.
const TRIES_PER_PEER: u32 = 3;
/// Intervals without a chunk after which a sync is abandoned, because the part already compared is
/// stale.
const MAX_STALL: u32 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct AntiEntropy {
    running: Option<Sync>,
    /// No sync starts before this time.
    next_sync_at: Instant,
    /// Number of consecutive digest mismatches.
    mismatches: u32,
    /// Whether a sync has ever finished or a digest has ever matched. Until then, a single mismatch
    /// starts a sync.
    has_synced: bool,
    /// The arrival time and subject of the most recent updates.
    recent: VecDeque<(Instant, NodeId)>,
    pulls_served: u32,
    backoffs: BTreeMap<NodeId, Backoff>,
}

/// A sync in progress.
#[derive(Clone, Copy, Debug)]
struct Sync {
    peer: NodeId,
    digest: u32,
    /// The last node ID received so far.
    after: Option<NodeId>,
    /// When the current chunk was first requested.
    since: Instant,
    /// Number of requests for the current chunk sent to `peer`.
    tries: u32,
    /// When to retry the request.
    next_at: Instant,
    /// Whether a chunk has arrived that appears to be the last one.
    saw_final_chunk: bool,
    chunks: u32,
    /// Whether the sync has changed nothing so far.
    changed_nothing: bool,
}

/// The backoff between syncs with one member.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    until: Instant,
    /// Number of consecutive syncs that changed nothing.
    useless_syncs: u32,
}

impl AntiEntropy {
    /// Resets the pull budget at the start of an interval.
    pub(super) const fn refill(&mut self) {
        self.pulls_served = 0;
    }

    /// Drops the state of a member that was removed from the table.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.backoffs.remove(&id);
    }

    /// Records an update that is being disseminated. Suspicions are skipped because they do not
    /// affect the digest.
    pub(super) fn note_recent(&mut self, update: &Update, now: Instant) {
        if matches!(update.state, MemberState::Suspect { .. }) {
            return;
        }
        self.recent.retain(|(_, member)| *member != update.member);
        push_bounded(&mut self.recent, MAX_UPDATES, (now, update.member));
    }

    /// Records that an update changed the table.
    pub(super) const fn note_applied(&mut self) {
        if let Some(running) = &mut self.running {
            running.changed_nothing = false;
        }
    }

    /// Compares a peer's digest with the local one, and returns a pull request if a sync is due.
    /// `is_gossip_idle` means that the local gossip queue is empty.
    pub(super) fn compare(
        &mut self,
        peer: &Member,
        digest: u32,
        is_gossip_idle: bool,
        cx: &Context,
    ) -> Option<(NodeId, Pull)> {
        let now = cx.now;
        let backoff = self.backoffs.entry(peer.id).or_default();
        if digest == cx.digest() {
            backoff.useless_syncs = 0;
            self.mismatches = 0;
            self.has_synced = true;
            return None;
        }

        let is_allowed = now >= self.next_sync_at.max(backoff.until) && peer.health.is_reachable();
        self.mismatches = self.mismatches.saturating_add(1);
        let chunks = u32::try_from(cx.table.len() / MAX_UPDATES).unwrap_or(u32::MAX);
        let recent_threshold =
            self.recent_updates(cx).next().map_or(0, |_| chunks.min(MAX_MISMATCH_THRESHOLD));
        let required_mismatches =
            recent_threshold.max(if is_gossip_idle { 1 } else { MISMATCH_THRESHOLD });
        let is_persistent = !self.has_synced || self.mismatches >= required_mismatches;
        let is_busy = self.running.is_some_and(|running| running.tries <= TRIES_PER_PEER);
        if !is_persistent || is_busy || !is_allowed {
            return None;
        }

        // Back off now, in case the sync never finishes.
        self.backoffs.entry(peer.id).or_default().until = now + cx.interval() * MIN_BACKOFF;
        let new_sync = Sync {
            peer: peer.id,
            digest,
            after: None,
            since: now,
            tries: 0,
            next_at: now,
            saw_final_chunk: false,
            chunks: 0,
            changed_nothing: true,
        };

        // A stalled sync resumes where it stopped.
        let running = self.running.unwrap_or(new_sync);
        Some(
            self.pull(
                Sync { peer: peer.id, digest, tries: 0, saw_final_chunk: false, ..running },
                cx,
            ),
        )
    }

    fn pull(&mut self, mut running: Sync, cx: &Context) -> (NodeId, Pull) {
        running.next_at = cx.now + cx.interval() * (1 << running.tries.min(2)) / 4;
        running.tries += 1;
        self.running = Some(running);
        (running.peer, Pull { after: running.after })
    }

    /// Returns whether the first sync has yet to start.
    pub(super) const fn awaits_first(&self) -> bool {
        !self.has_synced && self.running.is_none()
    }

    /// Returns when the outstanding pull is retried.
    pub(super) fn next_pull(&self) -> Option<Instant> {
        self.running.map(|running| running.next_at)
    }

    /// Returns the outstanding pull if a retry is due (invariant 5).
    pub(super) fn due(&mut self, cx: &Context) -> Option<(NodeId, Pull)> {
        let running = self.running.filter(|running| running.next_at <= cx.now)?;
        if cx.since(running.since) < cx.interval() * MAX_STALL {
            return Some(self.pull(running, cx));
        }
        self.running = None;
        None
    }

    /// Returns the subjects of recent updates, newest first.
    fn recent_updates(&self, cx: &Context) -> impl Iterator<Item = NodeId> {
        let now = cx.now;
        let window = cx.interval() * RECENT_INTERVALS;
        let is_recent = move |(at, _): &&(Instant, NodeId)| now.since(*at) < window;
        self.recent.iter().rev().filter(is_recent).map(|(_, member)| *member)
    }

    /// Returns the chunks that respond to a pull, or none if this interval's budget is spent.
    pub(super) fn serve_pull(&mut self, after: Option<NodeId>, cx: &Context) -> Vec<Updates> {
        if self.pulls_served >= MAX_PULLS {
            return Vec::new();
        }
        self.pulls_served += 1;

        // During the first sync, serve only this node's own record (invariant 6). Every member that
        // a new node contacts would otherwise pull its incomplete table.
        let is_first_sync = self.running.is_some() && !self.has_synced;
        let members = cx.table.after(after).take(if is_first_sync { 0 } else { usize::MAX });
        let chunk = chunk(after, cx.own_update(), members);
        if after.is_some() || !is_full(&chunk) {
            return vec![chunk];
        }

        // Skip updates that the chunk already contains.
        let last = chunk.last().map(|update| update.member);
        let recent = self.recent_updates(cx).filter(|member| Some(*member) > last);
        let mut recent: Updates = recent.filter_map(|member| cx.update_of(member)).collect();
        recent.truncate(count_fitting(&recent));
        if recent.is_empty() { vec![chunk] } else { vec![chunk, recent] }
    }

    /// Handles gossip that may be the next chunk of the running sync. Returns the next pull, if
    /// any.
    pub(super) fn on_chunk(
        &mut self,
        sender: NodeId,
        updates: &[Update],
        cx: &Context,
    ) -> Option<(NodeId, Pull)> {
        let now = cx.now;
        let running = self.running.filter(|running| running.peer == sender)?;
        let names = || updates.iter().map(|update| Some(update.member));
        let mut in_order = core::iter::once(running.after).chain(names()).zip(names());
        if !in_order.all(|(previous, next)| previous < next) {
            return None;
        }

        let chunks = running.chunks + 1;
        let digests_match = cx.digest() == running.digest;
        if is_full(updates) && chunks < MAX_CHUNKS && !digests_match {
            let after = updates.last().map(|update| update.member);
            let next =
                Sync { after, since: now, tries: 0, saw_final_chunk: false, chunks, ..running };
            return Some(self.pull(next, cx));
        }

        if running.after.is_some() && !running.saw_final_chunk && !digests_match {
            // In a multi-chunk sync, request the final chunk twice, because ordinary gossip from
            // the peer looks the same.
            return Some(
                self.pull(Sync { since: now, tries: 0, saw_final_chunk: true, ..running }, cx),
            );
        }

        self.running = None;
        self.has_synced = true;
        if chunks > MIN_BACKOFF {
            self.next_sync_at = now + cx.interval() * chunks;
        }

        let backoff = self.backoffs.entry(sender).or_default();
        backoff.useless_syncs =
            if running.changed_nothing { backoff.useless_syncs.saturating_add(1) } else { 0 };
        let doubled = MIN_BACKOFF << backoff.useless_syncs.min(6);
        backoff.until = now + cx.interval() * doubled.min(MAX_BACKOFF);
        None
    }
}

/// Builds a chunk from `own` and `members`: as many records after `after` as fit, sorted by node
/// ID.
fn chunk<'a>(
    after: Option<NodeId>,
    own: Update,
    members: impl Iterator<Item = &'a Member>,
) -> Updates {
    let mut own = Some(own).filter(|own| after < Some(own.member));
    let mut updates = Updates::new();
    for member in members {
        updates.extend(own.take_if(|own| own.member < member.id));
        updates.extend(member.update());
        // That is already more than one datagram can carry.
        if updates.len() > MAX_UPDATES {
            break;
        }
    }

    updates.extend(own);
    updates.truncate(count_fitting(&updates));
    updates
}

/// Returns how many of `updates` fit in one datagram.
fn count_fitting(updates: &[Update]) -> usize {
    let mut remaining = UPDATES_BUDGET;
    let fits = updates.iter().take_while(|update| {
        let size = size_of(update);
        let fits = size <= remaining;
        remaining = remaining.saturating_sub(size);
        fits
    });
    fits.count().min(MAX_UPDATES)
}

/// Returns whether a chunk has no space for a maximum-size update, so that more chunks may follow.
fn is_full(updates: &[Update]) -> bool {
    let size: usize = updates.iter().map(size_of).sum();
    updates.len() >= MAX_UPDATES || size + MAX_UPDATE_SIZE > UPDATES_BUDGET
}

#[cfg(test)]
mod tests {
    use super::super::addresses::Addresses;
    use super::super::{Health, Membership, Output, Params};
    use super::*;
    use crate::membership::tests::network::{Network, SECOND, address, gossip, name, params};
    use ringrift_wire::{Boot, Message};

    /// Creates two nodes that know `others` further members, and a freshly started third node that
    /// has all of them in its configuration.
    fn joining_node_among(others: usize, loss: u64) -> Network {
        let params = Params { max_members: 10_000, ..params() };
        let mut network = Network::new(3, 2, params, 3);
        network.kill(2);
        let boot = |index| Boot { sequence: 1_000, nonce: index as u64 };
        let other_indexes = || 10..10 + others;
        let configure = |node: &mut Membership, now| {
            for index in other_indexes() {
                let addrs = Addresses::configured(Some(address(index)));
                node.cx.table.insert(Member::new(name(index), addrs, now));
            }
        };
        for (index, sender) in [(0, 1), (1, 0)] {
            network.with(index, configure);
            for other in other_indexes() {
                let sequence = 1_000;
                let incarnation = 0;
                let state = MemberState::Alive;
                let member = name(other);
                let address = address(other);
                let alive = gossip(Update { member, address, sequence, incarnation, state });
                network.with(index, |node, now| {
                    node.handle_message(
                        now,
                        self::address(sender),
                        name(sender),
                        boot(sender),
                        &alive,
                    );
                });
            }
        }
        network.run_until(SECOND * 60, |network| {
            network.node(0).sync.has_synced && network.node(1).sync.has_synced
        });
        network.restart(2, boot(2));
        network.with(2, configure);
        network.loss = loss;
        network
    }

    fn known_members(network: &Network) -> usize {
        network.node(2).members().filter(|member| member.health != Health::Unknown).count()
    }

    /// Invariant 5: the sync must resume after the peer has hit [`MAX_PULLS`].
    #[test]
    fn large_table_syncs_within_seconds() {
        let mut network = joining_node_among(3_000, 0);
        let took = network.run_until(SECOND * 60, |network| known_members(network) == 3_002);
        assert!(
            took.is_some_and(|after| after < SECOND * 8),
            "{took:?}, {} known",
            known_members(&network)
        );
    }

    /// Invariant 5: if every loss restarted it, a sync of thirty chunks would almost never finish.
    #[test]
    fn sync_resumes_after_loss() {
        let mut network = joining_node_among(600, 200);
        let took = network.run_until(SECOND * 120, |network| known_members(network) == 602);
        assert!(
            took.is_some_and(|after| after < SECOND * 40),
            "{took:?}, {} known",
            known_members(&network)
        );
    }

    /// A node must not spread its incomplete table (invariant 6).
    #[test]
    fn first_sync_serves_only_own_record() {
        let mut network = joining_node_among(1_000, 0);
        network
            .run_until(SECOND * 10, |network| known_members(network) > 500)
            .expect("half of the table is synced");
        let boot = Boot { sequence: 1_000, nonce: 0 };
        let pull = Message::Pull(Pull { after: None });
        let served = |network: &mut Network| {
            let mut served = Vec::new();
            network.with(2, |node, now| {
                while node.poll_output().is_some() {}
                node.handle_message(now, address(0), name(0), boot, &pull);
                while let Some(output) = node.poll_output() {
                    if let Output::Send { message: Message::Gossip(gossip), .. } = output {
                        served.extend(gossip.updates.iter().map(|update| update.member));
                    }
                }
            });
            served
        };
        assert_eq!(served(&mut network), [name(2)]);
        network
            .run_until(SECOND * 60, |network| network.node(2).sync.has_synced)
            .expect("the sync finishes");
        assert!(served(&mut network).len() > 10);
    }

    /// Invariant 7: a single restart must not make every node pull a large part of the table.
    #[test]
    fn one_missing_update_costs_few_chunks() {
        let mut network = joining_node_among(2_000, 0);
        network.kill(2);
        let sequence = 1_000;
        let incarnation = 1;
        let state = MemberState::Alive;
        let member = name(1_500);
        let address = address(1_500);
        let update = Update { member, address, sequence, incarnation, state };
        let pulls = network.pulls;
        // Only node 0 gets the update, and does not gossip it.
        network.with(0, |node, now| {
            let boot = Boot { sequence: 1_000, nonce: 1 };
            node.handle_message(now, self::address(1), name(1), boot, &gossip(update));
            node.gossip = crate::membership::gossip::GossipQueue::default();
        });
        let has_update = |network: &Network| {
            network.node(1).member(member).is_some_and(|member| member.incarnation == 1)
        };
        // Compare the digests before a roll call finds that the other members do not exist.
        let digest = network.node(0).cx.digest();
        for _ in 0..MAX_MISMATCH_THRESHOLD {
            network.with(1, |node, _| _ = node.compare_tables(name(0), digest));
        }
        network.run_until(SECOND, has_update).expect("node 1 gets the update");
        network.run(SECOND);
        assert!(network.pulls - pulls <= 3, "{} pulls", network.pulls - pulls);
    }

    #[test]
    fn ordinary_gossip_does_not_end_sync() {
        let mut network = joining_node_among(1_000, 0);
        let running_sync =
            |network: &Network| network.node(2).sync.running.filter(|run| run.chunks == 3);
        network
            .run_until(SECOND * 10, |network| running_sync(network).is_some())
            .expect("a multi-chunk sync starts");
        let peer = running_sync(&network).expect("the sync is running").peer;
        let sender = usize::from(peer == name(1));
        let boot = Boot { sequence: 1_000, nonce: sender as u64 };
        let last = network
            .node(sender)
            .members()
            .last()
            .and_then(Member::update)
            .expect("the last member should be alive");
        network.with(2, |node, now| {
            node.handle_message(now, address(sender), peer, boot, &gossip(last));
            assert!(node.sync.running.is_some());
        });
        let took = network.run_until(SECOND * 60, |network| known_members(network) == 1_002);
        assert!(
            took.is_some_and(|after| after < SECOND * 4),
            "{took:?}, {} known",
            known_members(&network)
        );
    }
}
