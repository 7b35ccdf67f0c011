//! What goes into the [`LockManager`](super::LockManager) and what comes out of it.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Grant, JobKey, LockName, LockResult, NodeId, Outcome};

use crate::time::Instant;

/// The leader's circumstances at the moment of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    pub now: Instant,
    /// The leader's estimate of the wall clock, in Unix milliseconds.
    pub unix_ms: u64,
    pub term: u64,
    /// The end of its lease, which must be later than `now` (rule 5).
    pub lease_end: Instant,
    /// The length of the lease that it currently asks for.
    pub lease: Duration,
    /// The highest index of the table that is committed.
    pub committed: u64,
    /// A voter that runs an earlier release, if there is one (rule 10).
    pub legacy_voter: Option<NodeId>,
}

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Requester {
    pub node: NodeId,
    /// `None` for the leader's own clients.
    pub address: Option<SocketAddr>,
    /// Whether it expects the reply of 0.2.0.
    pub is_legacy: bool,
}

/// A response that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Answer {
    pub to: Requester,
    /// The ID of the request.
    pub id: u64,
    pub result: LockResult,
    /// The request had been queued, so its node no longer retransmits it.
    pub is_pushed: bool,
}

/// Something that happened to a lock or a job. Only the leader emits these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockEvent {
    Acquired {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    Released {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    Expired {
        lock: LockName,
        holder: NodeId,
        token: u64,
    },
    JobStarted {
        job: JobKey,
        node: NodeId,
        token: u64,
    },
    /// A run that was lost, or released without a report, ends a second time if its report arrives after all.
    JobEnded {
        job: JobKey,
        node: NodeId,
        token: u64,
        outcome: Outcome,
        exit_status: Option<u8>,
        duration_ms: Option<u64>,
    },
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    pub lock: LockName,
    pub grant: Grant,
    /// When the holder's work began.
    pub since: Instant,
    /// When the grant expires unless it is renewed.
    pub expires: Instant,
    /// Its job has finished, and a 0.2.0 client is still holding the lock.
    pub is_done: bool,
    /// The nodes that are waiting, the next holder first.
    pub waiting: Vec<NodeId>,
}
