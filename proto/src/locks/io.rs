//! The inputs and outputs of the [`LockManager`](super::LockManager), and the status of locks.

use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::{Caller, Candidate, Grant, JobKey, LockName, LockResult, NodeId, Outcome};

use super::{Jobs, QuarantineCause, TtlCause};
use crate::time::Instant;

/// The leader's state at the time of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderContext {
    pub now: Instant,
    /// The leader's estimate of the wall clock, in Unix milliseconds.
    pub unix_ms: u64,
    pub term: u64,
    /// The end of the leader's lease. It must be later than `now`, because only a leader with a
    /// valid lease may respond.
    pub lease_end: Instant,
    /// When the leader sent the latest request that a majority has acknowledged.
    pub anchor: Instant,
    /// The interval at which the anchor advances.
    pub heartbeat_interval: Duration,
    /// The lease duration that default TTLs must outlast.
    pub lease: Duration,
    /// The longest round-trip time to another voter that default TTLs allow for.
    pub round_trip: Duration,
    /// The round-trip time to the quorum, including any recent congestion.
    pub quorum_round_trip: Duration,
    /// The commit index of the table.
    pub commit_index: u64,
    /// Whether a change has been waiting for a majority for too long.
    pub is_stalled: bool,
}

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Requester {
    pub node: NodeId,
    /// `None` for the leader's own clients.
    pub address: Option<SocketAddr>,
    /// Whether the requester retransmits queued requests, as a node does. Otherwise they stay queued
    /// until their deadline, which lets the models skip ahead in time.
    pub retransmits: bool,
    /// The user behind a request for a job.
    pub caller: Option<Caller>,
    /// Set if the lock guards a service.
    pub candidate: Option<Candidate>,
    /// The round-trip time between the leader and the node.
    pub round_trip: Duration,
    /// The shortest lease that default TTLs assume for the node.
    pub min_lease: Duration,
    /// Since when the node has been [stranded](crate::path_monitor).
    pub stranded_since: Option<Instant>,
}

impl Requester {
    /// Returns an unidentified client on `node`, whose responses are not sent over the network.
    #[must_use]
    pub const fn local(node: NodeId) -> Self {
        Self {
            node,
            address: None,
            retransmits: false,
            caller: None,
            candidate: None,
            round_trip: Duration::ZERO,
            min_lease: Duration::ZERO,
            stranded_since: None,
        }
    }
}

/// A response that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Response {
    pub to: Requester,
    /// The ID of the request.
    pub id: u64,
    pub result: LockResult,
    /// Whether the request had been queued. Its node then retransmits it rarely, so the leader
    /// repeats the response in case it is lost.
    pub was_queued: bool,
}

/// A change in the state of a lock or a job. Only the leader emits these.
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
    /// A run has ended. If it was lost or released without a report, this is emitted again when the
    /// report arrives late.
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
    pub ttl: Duration,
    /// When the holder's work began.
    pub since: Instant,
    /// When the holder last sent this leader a request. Until it has, the time of the grant or of
    /// the election.
    pub renewed_at: Instant,
    /// When the grant expires unless it is renewed.
    pub expires: Instant,
    /// Whether the job has finished although the lock is still held, because its client has reported
    /// the result in a renewal.
    pub job_finished: bool,
    /// Whether an operator has removed the holder's node.
    pub holder_removed: bool,
    /// The reachable nodes that are waiting, in queue order.
    pub waiting: Vec<NodeId>,
}

/// A lock with virtual IPs, a health check or preferred machines, which is held or waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceStatus {
    pub lock: LockName,
    pub holder: Option<NodeId>,
    /// The holder, if it has reported to this leader, and then the reachable waiters in queue
    /// order.
    pub candidates: Vec<CandidateStatus>,
    /// The holder's TTL.
    pub ttl: Option<Duration>,
    /// Why the default TTL of a virtual IP exceeds its minimum.
    pub ttl_cause: Option<TtlCause>,
    /// When a program last ended a tenure successfully. A short one appears in no other status.
    pub completed_at: Option<Instant>,
}

/// A client of a service, as of its latest request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandidateStatus {
    pub node: NodeId,
    pub is_holder: bool,
    pub is_drained: bool,
    /// Whether it has been healthy for long enough to be preferred.
    pub is_settled: bool,
    pub rank: u8,
    /// The default, if the client has none of the options of a service.
    pub candidate: Candidate,
}

/// The lock table, as the leader knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockTableStatus {
    pub jobs: Jobs,
    /// Sorted by name.
    pub services: Vec<ServiceStatus>,
    /// The locks whose program keeps failing on every machine that runs it.
    pub crash_loops: Vec<LockName>,
    /// No lock is granted before this, because the table may lack grants of an earlier leader.
    pub settling_until: Option<Instant>,
    /// No lock is granted before this, because recorded grants may have been lost.
    pub quarantined_until: Option<Instant>,
    pub quarantine_cause: Option<QuarantineCause>,
}

/// A change to the table, or its recovery, that is waiting for a majority. This is also the case
/// during every ordinary commit, so it is a fault only once it has lasted a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitStall {
    pub since: Instant,
    /// The voters that it is waiting for.
    pub voters: Vec<NodeId>,
}
