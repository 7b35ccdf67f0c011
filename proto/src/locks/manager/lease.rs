//! What the leader knows about a grant beyond its record in the table.

use core::time::Duration;
use ringrift_wire::{Change, NodeId};

use crate::locks::congestion::HolderLatency;
use crate::locks::io::LeaderContext;
use crate::locks::replica::Replica;
use crate::time::Instant;

/// The in-memory part of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    pub(super) since: Instant,
    /// When the holder last sent a request, or else when this leader began to track the grant.
    pub(super) renewed_at: Instant,
    pub(super) expires: Instant,
    /// `None` until this leader has worked out the TTL of an inherited grant.
    pub(super) ttl: Option<Duration>,
    /// The response to the holder waits until this index is committed.
    pub(super) index: u64,
    /// The raises of the bound that responses do not wait for. Some may have been committed since.
    pub(super) raises: Vec<Raise>,
    /// Since when the holder's requests have needed less than the recorded bound.
    pub(super) oversized_since: Option<Instant>,
    pub(super) latency: HolderLatency,
    /// The ID of the holder's latest request.
    pub(super) last_request: Option<u64>,
    /// Whether an acquire with the holder's attempt ID is treated as a retry. This is false after
    /// the first renewal: the holder no longer retries then, so a matching ID is a collision with
    /// another client. It is also false if the recovered table may be missing a later grant.
    pub(super) accepts_retry: bool,
    /// Whether the holder has reported that its job has finished.
    pub(super) is_done: bool,
    /// The node that an operator has asked to hand the lock to.
    pub(super) successor: Option<NodeId>,
    /// The index of a change that was made to prove that the table can be written, before a handover
    /// or a checkpoint.
    pub(super) trial_index: Option<u64>,
    /// Whether the holder has passed its health check. That is assumed of an inherited grant.
    pub(super) has_passed: bool,
}

/// A change that raises a grant's bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Raise {
    pub(super) index: u64,
    /// The bound that the next leader may recover until `index` is committed.
    pub(super) previous_ms: u32,
}

impl Lease {
    pub(super) fn new(since: Instant, expires: Instant, index: u64, accepts_retry: bool) -> Self {
        Self {
            since,
            renewed_at: since,
            expires,
            ttl: None,
            index,
            raises: Vec::new(),
            oversized_since: None,
            latency: HolderLatency::default(),
            last_request: None,
            accepts_retry,
            is_done: false,
            successor: None,
            trial_index: None,
            has_passed: false,
        }
    }

    /// Returns the lowest bound that the next leader might recover, given the latest recorded one.
    /// That holds once [`Lease::index`] is committed, which covers the raises that responses wait for.
    pub(super) fn safe_bound_ms(&self, cx: LeaderContext, recorded_ms: u32) -> u32 {
        let pending = self.raises.iter().filter(|raise| raise.index > cx.commit_index);
        pending.map(|raise| raise.previous_ms).fold(recorded_ms, u32::min)
    }

    /// Returns whether the grant and every raise of its bound are committed.
    pub(super) fn is_committed(&self, cx: LeaderContext) -> bool {
        self.index <= cx.commit_index
            && self.raises.iter().all(|raise| raise.index <= cx.commit_index)
    }

    /// Appends a trial change unless there is one already, and returns its index.
    pub(super) fn ensure_trial_write(&mut self, cx: LeaderContext, replica: &mut Replica) -> u64 {
        *self.trial_index.get_or_insert_with(|| append_no_op(cx, replica))
    }
}

/// Appends a change that changes nothing, and returns its index.
pub(super) fn append_no_op(cx: LeaderContext, replica: &mut Replica) -> u64 {
    replica.append(cx.term, Change::Flags(replica.table().flags()))
}
