//! The requests that wait at the leader, for a lock or for a change of its holder.

use core::time::Duration;
use ringrift_wire::{LockName, LockOp, LockRequest, NodeId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::io::Requester;
use super::placement::Standing;
use super::requests::queued_retransmit_interval;
use super::{MAX_WAIT, MAX_WAITERS, UNCONFIRMED_TTL, clock_ms, from_millis};
use crate::latest::push_bounded;
use crate::time::Instant;

/// How many ended attempts are remembered, in order to ignore their delayed requests.
const MAX_ENDED_ATTEMPTS: usize = 256;

/// A waiter is dropped once two retransmissions in a row are overdue by this much. Membership may
/// never notice a link that fails only between its node and the leader.
const RETRANSMIT_MARGIN: Duration = Duration::from_secs(1);

/// Identifies a request by its node and its ID.
pub(super) type RequestKey = (NodeId, u64);

/// Orders the waiters of a lock: by standing, and then by age. Watchers come last, so that they see
/// the new holder rather than a lock that is briefly free.
type QueuePosition = (bool, Standing, i64, RequestKey);

/// The lock, node, attempt ID and request ID of an acquire.
type AttemptKey = (LockName, NodeId, u64, u64);

/// A request, with the times that it implies on the leader's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) from: Requester,
    pub(super) id: u64,
    pub(super) lock: LockName,
    pub(super) attempt: u64,
    /// A [`LockOp::Reacquire`] is stored as an `Acquire` with `is_late` set.
    pub(super) op: LockOp,
    /// Whether the client's last grant arrived too late to be used.
    pub(super) is_late: bool,
    received_at: Instant,
    /// When the request leaves the queue, unless it is retransmitted.
    queued_until: Instant,
    /// An upper bound on when the client sent the request.
    pub(super) sent_at: Instant,
    /// When the client began to wait, in milliseconds on the leader's clock. It can be negative:
    /// the client may have waited since before this machine booted.
    pub(super) invoked_ms: i64,
    pub(super) was_queued: bool,
}

impl Request {
    pub(super) fn new(now: Instant, from: Requester, request: &LockRequest) -> Self {
        let LockRequest { id, age_ms, lock, attempt, op, .. } = *request;
        let (op, is_late) = match op {
            LockOp::Reacquire { ttl, rank, waited_ms, wait_ms } => {
                (LockOp::Acquire { ttl, rank, waited_ms, wait_ms, job: None }, true)
            }
            op => (op, false),
        };

        let waited_ms = if let LockOp::Acquire { waited_ms, .. } = op { waited_ms } else { 0 };
        let invoked_ms =
            clock_ms(now).saturating_sub_unsigned(waited_ms.saturating_add(age_ms.into()));

        Self {
            from,
            id,
            lock,
            attempt,
            op,
            is_late,
            received_at: now,
            queued_until: now,
            sent_at: now - from_millis(age_ms),
            invoked_ms,
            was_queued: false,
        }
    }

    /// Returns when the request stops waiting.
    pub(super) fn deadline(&self) -> Instant {
        match self.op {
            LockOp::Acquire { wait_ms, .. } | LockOp::Watch { wait_ms, .. } => {
                self.sent_at + from_millis(wait_ms).min(MAX_WAIT)
            }
            _ => self.sent_at,
        }
    }

    /// Returns how long a grant with this TTL lasts, counted from the response to this request.
    pub(super) fn grant_length(&self, ttl: Duration) -> Duration {
        if self.was_queued { ttl.min(UNCONFIRMED_TTL) } else { ttl }
    }

    pub(super) const fn is_acquire(&self) -> bool {
        matches!(self.op, LockOp::Acquire { .. })
    }

    pub(super) const fn key(&self) -> RequestKey {
        (self.from.node, self.id)
    }

    fn queue_position(&self) -> QueuePosition {
        (!self.is_acquire(), Standing::of(self), self.invoked_ms, self.key())
    }

    const fn attempt_key(&self) -> AttemptKey {
        (self.lock, self.from.node, self.attempt, self.id)
    }

    pub(super) fn is_from(&self, node: NodeId, attempt: u64) -> bool {
        self.attempt == attempt && self.from.node == node
    }

    /// Returns whether the same node process sent this request before the request `id`.
    pub(super) const fn precedes(&self, id: u64) -> bool {
        matches!(id.wrapping_sub(self.id), 1..=0xffff_ffff)
    }
}

/// The wait queues of all locks. They are indexed so that adding or removing one waiter does not
/// visit the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Waiters {
    requests: BTreeMap<RequestKey, Request>,
    /// The non-empty queues.
    queues: BTreeMap<LockName, BTreeSet<QueuePosition>>,
    attempts: BTreeSet<AttemptKey>,
    deadlines: BTreeSet<(Instant, RequestKey)>,
    /// Nodes whose waiters are skipped, because a grant to a dead machine would block the lock
    /// until it expires.
    unreachable: BTreeSet<NodeId>,
    /// The node, attempt ID and request ID of recent releases and withdrawals.
    ended_attempts: VecDeque<(NodeId, u64, u64)>,
}

impl Waiters {
    /// Returns the locks that have waiters.
    pub(super) fn locks(&self) -> impl Iterator<Item = LockName> {
        self.queues.keys().copied()
    }

    /// Returns the waiters of a lock on reachable nodes, in queue order.
    pub(super) fn reachable(&self, lock: LockName) -> impl Iterator<Item = &Request> + Clone {
        let keys = self.queues.get(&lock).into_iter().flatten().map(|(.., key)| key);
        keys.filter(|(node, _)| self.is_reachable(*node)).filter_map(|key| self.requests.get(key))
    }

    /// Returns the acquire requests for a lock on reachable nodes, in queue order.
    pub(super) fn acquirers(&self, lock: LockName) -> impl Iterator<Item = &Request> + Clone {
        self.reachable(lock).take_while(|waiter| waiter.is_acquire())
    }

    /// Returns when the first waiter times out.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    /// Queues a request. Returns `false` if the limit has been reached.
    pub(super) fn push(&mut self, request: Request) -> bool {
        self.take(request.key());
        if self.requests.len() >= MAX_WAITERS {
            return false;
        }

        self.queues.entry(request.lock).or_default().insert(request.queue_position());
        self.attempts.extend(request.is_acquire().then(|| request.attempt_key()));

        let mut queued_until = request.deadline();
        if request.from.retransmits {
            let interval = queued_retransmit_interval(self.requests.len() + 1);
            queued_until = queued_until.min(request.received_at + interval * 2 + RETRANSMIT_MARGIN);
        }

        self.deadlines.insert((queued_until, request.key()));
        self.requests.insert(request.key(), Request { was_queued: true, queued_until, ..request });
        true
    }

    /// Removes and returns a waiter.
    pub(super) fn take(&mut self, key: RequestKey) -> Option<Request> {
        let request = self.requests.remove(&key)?;
        if let Entry::Occupied(mut queue) = self.queues.entry(request.lock) {
            queue.get_mut().remove(&request.queue_position());
            if queue.get().is_empty() {
                queue.remove();
            }
        }
        self.attempts.remove(&request.attempt_key());
        self.deadlines.remove(&(request.queued_until, key));
        Some(request)
    }

    /// Drops the waiters whose nodes have stopped retransmitting them.
    pub(super) fn drop_silent(&mut self, now: Instant) {
        let due = self.deadlines.iter().take_while(|(until, _)| *until <= now);
        for (until, key) in due.copied().collect::<Vec<_>>() {
            // A waiter that has reached its own deadline is owed a response instead.
            if self.requests.get(&key).is_some_and(|request| until < request.deadline()) {
                self.take(key);
            }
        }
    }

    /// Removes and returns a waiter that has timed out.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Option<Request> {
        let &(_, key) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.take(key)
    }

    /// Removes the waiters that `request` repeats, replaces or cancels.
    pub(super) fn remove(&mut self, request: &Request) {
        self.take(request.key());
        if matches!(request.op, LockOp::Watch { .. }) {
            return;
        }
        let ids: Vec<u64> = self.same_attempt(request).collect();
        for id in ids.into_iter().filter(|&id| !request.precedes(id)) {
            self.take((request.from.node, id));
        }
    }

    /// Returns whether a later acquire of the same attempt is waiting.
    pub(super) fn is_replaced(&self, request: &Request) -> bool {
        self.same_attempt(request).any(|id| request.precedes(id))
    }

    /// Returns the IDs of the waiting acquires of the attempt that sent `request`.
    fn same_attempt(&self, request: &Request) -> impl Iterator<Item = u64> {
        let (lock, node, attempt, _) = request.attempt_key();
        let keys = self.attempts.range((lock, node, attempt, 0)..=(lock, node, attempt, u64::MAX));
        keys.map(|&(.., id)| id)
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        while let Some(key) = self.first_of(node) {
            self.take(key);
        }
    }

    fn first_of(&self, node: NodeId) -> Option<RequestKey> {
        self.requests.range((node, 0)..=(node, u64::MAX)).next().map(|(&key, _)| key)
    }

    /// Cancels the wait of the attempt that sent `request`, including its requests that are still
    /// in flight.
    pub(super) fn end_attempt(&mut self, request: &Request) {
        self.remove(request);
        push_bounded(
            &mut self.ended_attempts,
            MAX_ENDED_ATTEMPTS,
            (request.from.node, request.attempt, request.id),
        );
    }

    /// Returns whether the attempt has ended since it sent `request`.
    pub(super) fn has_ended(&self, request: &Request) -> bool {
        self.ended_attempts
            .iter()
            .any(|&(node, attempt, id)| request.is_from(node, attempt) && request.precedes(id))
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        !self.unreachable.contains(&node)
    }

    /// Records whether a node is alive. Returns `true` if the node has become reachable again, so
    /// that its waiters must be re-evaluated.
    pub(super) fn set_reachable(&mut self, node: NodeId, is_reachable: bool) -> bool {
        if is_reachable {
            return self.unreachable.remove(&node);
        }
        if self.first_of(node).is_some() {
            self.unreachable.insert(node);
        }
        false
    }
}
