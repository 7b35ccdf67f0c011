//! Beacons, which tell nodes that receive no heartbeats who the leader is.
//!
//! Beacons are piggybacked on membership messages. A node whose beacon is missing or stale requests
//! one with its next ping, and after a leader change every node attaches its beacon for a while.
//! Beacons therefore cost nothing while every node knows the leader. In a large cluster few pings
//! go to voters, so a node without news of the leader for half a lease pings voters directly.
//!
//! A beacon's age excludes its time in transit, so its validity is counted from when it was
//! requested, never from when it arrived. Unless the leader itself sent it, an unsolicited beacon
//! is therefore only a *hint*: the recipient follows it by pinging the sender for a fresh one.

use core::time::Duration;
use ringrift_wire::{Beacon, Gossip, Message, NodeId};
use std::collections::VecDeque;

use crate::latest::push_bounded;
use crate::time::Instant;

/// Maximum number of members that a new leader notifies directly. The others learn of it through
/// gossip.
pub(super) const MAX_DIRECT_NOTICES: usize = 64;
/// Maximum number of hints followed per probe interval.
const HINTS_PER_INTERVAL: u32 = 8;
/// Number of voters that a node pings when its beacon is stale.
pub(super) const VOTERS_PER_POLL: usize = 2;
/// Maximum number of pings whose send time is remembered.
const MAX_PINGS: usize = 64;

/// Decides which messages carry a beacon, and which nodes to request one from.
#[derive(Clone, Debug, Default)]
pub(super) struct Beacons {
    /// Number of further messages that carry the beacon because the leader has changed.
    announcements_left: usize,
    /// The sender of the last datagram, if it requested a beacon in the ack.
    pub(super) requester: Option<NodeId>,
    /// No hint is followed before this time.
    next_hint_at: Instant,
    /// No voter is pinged before this time.
    next_poll_at: Instant,
    /// The round-robin position among the voters.
    next_voter: usize,
    /// The request ID, recipient and send time of recent pings.
    pings: VecDeque<(u32, NodeId, Instant)>,
}

impl Beacons {
    /// Attaches the beacon to the next messages: three per member, capped at a multiple of the
    /// logarithm of the cluster size.
    pub(super) fn on_leader_change(&mut self, members: usize) {
        let log2_members = usize::BITS - members.leading_zeros();
        self.announcements_left = (3 * members).min(32 * log2_members as usize).max(1);
    }

    /// Returns whether the rate limit allows following a hint now.
    pub(super) fn allow_hint(&mut self, now: Instant, interval: Duration) -> bool {
        let is_allowed = now >= self.next_hint_at;
        if is_allowed {
            self.next_hint_at = now + interval / HINTS_PER_INTERVAL;
        }
        is_allowed
    }

    /// Returns the voters to ping now. Returns none until `min_interval` has passed since the last
    /// time.
    pub(super) fn voters_to_poll(
        &mut self,
        now: Instant,
        min_interval: Duration,
        voters: &[NodeId],
    ) -> Vec<NodeId> {
        if now < self.next_poll_at {
            return Vec::new();
        }

        self.next_poll_at = now + min_interval;
        let next_voter = self.next_voter;
        self.next_voter = next_voter.wrapping_add(VOTERS_PER_POLL);

        let count = voters.len();
        let chosen =
            (0..VOTERS_PER_POLL.min(count)).map(|step| next_voter.wrapping_add(step) % count);
        chosen.filter_map(|index| voters.get(index).copied()).collect()
    }

    /// Returns the send time of the ping that `message` acknowledges.
    pub(super) fn ping_sent_at(&self, sender: NodeId, message: &Message) -> Option<Instant> {
        let Message::Ack(ack) = message else { return None };
        let ping = self
            .pings
            .iter()
            .find(|&&(request_id, to, _)| (request_id, to) == (ack.request_id, sender));
        ping.map(|(_, _, sent_at)| *sent_at)
    }

    /// Attaches the beacon, or a request for one, to an outgoing message.
    pub(super) fn attach(
        &mut self,
        now: Instant,
        member: NodeId,
        message: &mut Message,
        wants_beacon: bool,
        beacon: Option<Beacon>,
    ) {
        let is_ack = matches!(message, Message::Ack(_));
        let slot = match message {
            Message::Ping(ping) => {
                push_bounded(&mut self.pings, MAX_PINGS, (ping.request_id, member, now));
                ping.wants_beacon = wants_beacon;
                &mut ping.beacon
            }
            Message::Ack(ack) => &mut ack.beacon,
            Message::Gossip(gossip) => &mut gossip.beacon,
            _ => return,
        };

        let is_requested = is_ack && self.requester == Some(member);
        if (is_requested || self.announcements_left > 0) && beacon.is_some() {
            if !is_requested {
                self.announcements_left -= 1;
            }
            *slot = beacon;
        }
    }
}

/// Returns a message that carries only a beacon.
pub(super) const fn gossip(beacon: Beacon) -> Message {
    Message::Gossip(Gossip { beacon: Some(beacon), updates: Vec::new() })
}
