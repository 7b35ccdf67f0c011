//! What the leader knows about a grant beyond its record in the table.

use core::time::Duration;
use ringrift_wire::{Change, NodeId};

use crate::locks::io::LeaderContext;
use crate::locks::replica::Replica;
use crate::time::Instant;

/// The in-memory part of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    pub(super) since: Instant,
    /// When the holder last sent a request, or else when this leader began to track the grant.
    pub(super) renewed_at: Instant,
    pub(super) expires: Instant,
    /// `None` until this leader has worked out the TTL of an inherited grant.
    pub(super) ttl: Option<Duration>,
    /// The response to the holder waits until this index is committed.
    pub(super) index: u64,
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

impl Lease {
    pub(super) const fn new(
        since: Instant,
        expires: Instant,
        index: u64,
        accepts_retry: bool,
    ) -> Self {
        Self {
            since,
            renewed_at: since,
            expires,
            ttl: None,
            index,
            last_request: None,
            accepts_retry,
            is_done: false,
            successor: None,
            trial_index: None,
            has_passed: false,
        }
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
