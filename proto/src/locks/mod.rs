//! Named locks and the history of jobs.
//!
//! The voters keep one small [`Table`] on disk, with the current grant of each lock and the recent
//! runs of each job. The leader makes all changes and replicates them. Renewals are not written, so
//! a new leader waits out each recorded grant's bound, as etcd does. All other locks can be granted
//! immediately.
//!
//! The rules below are numbered so that comments elsewhere can cite them.
//!
//! | module | responsibility |
//! |---|---|
//! | `service` | the component's inputs and outputs, and the routing between the other modules |
//! | `table` | the replicated state |
//! | `replica`, `fetch` | one node's copy: its version, its disk writes, and transfers to and from other copies |
//! | `leader` | the state of one leadership, which drives `replication` and `manager` |
//! | `replication` | recovers the table after an election, and tracks what is committed |
//! | `quarantine`, `rescue` | recovery from lost tables, and from lost voters |
//! | `manager`, `io` | grants, renewals and expiry |
//! | `waiters`, `ttl`, `jobs` | parts of the manager: wait queues, grant durations and job runs |
//! | `anchor` | lets a TTL run on through an election |
//! | `congestion` | measures the delays that TTLs and bounds allow for |
//! | `placement` | the order of waiters, and when a holder yields to one |
//! | `tenures` | how the programs of recent holders have fared |
//! | `requests` | the client's node: retransmits requests until a leader responds |
//! | `coverage` | the client's node: which run covers a late invocation, and when a job name is shared |
//! | `interruptions` | the client's node: notices when late renewals interrupt a virtual IP |
//!
//! # Replication
//!
//! This is Raft's log matching and snapshotting with one difference: elections ignore the table, so
//! a new leader first fetches the newest copy, as in Viewstamped Replication.
//!
//! 1. A replica's version only rises. A change is committed once a majority of the voters has it on
//!    disk, in a version of the current leadership.
//! 2. A new leader adopts the newest table of a majority, and commits a change of its own before it
//!    relies on it.
//! 3. The voters change only after a majority of the current voters has everything that was
//!    committed.
//! 4. A replica that was lost counts as unknown, never as empty. If grants may be missing as a
//!    result, or after a rescue, no lock is granted for [`MAX_TTL`]. This is the *quarantine*. It
//!    ends early only if the leader that began it goes on to read a majority of intact tables, each
//!    before overwriting it, and has merged the newest with a full TTL for each grant.
//!
//! # Grants
//!
//! 5. The leader responds only while it holds its lease, and only once the grant is committed.
//! 6. A grant belongs to a node and an *attempt*, which is a random ID that the client picks for
//!    each acquisition. Only that pair can renew or release the grant.
//! 7. A grant expires no earlier than any deadline that its holder was given, by this leader or an
//!    earlier one. The recorded [`bound_ms`](ringrift_wire::Grant::bound_ms) is raised before a
//!    longer deadline is given out. Until the raise is committed, deadlines stay within every
//!    bound that the next leader might recover. The only exception is an operator's `Break`.
//! 8. A report of a job's outcome never creates a grant.
//! 9. Fencing tokens increase within a term and across terms.
//!
//! The client (`ringrift_client`) counts its deadline from when it sent the request, never revives
//! an attempt that has lapsed, and releases a lock only once its work has stopped.
//!
//! # Incomplete tables
//!
//! 10. A leader that has read fewer than a majority of intact tables cannot rule out unrecorded
//!     grants. It grants nothing during a grace period after the failover, called the *settling
//!     period* ([`SETTLING`]). Meanwhile it adopts holders that renew in its own term, because they
//!     still held their lock when its leadership began.
//!
//! # Elections
//!
//! A new leader counts a bound from its election, unless it can prove that an earlier start is safe.
//!
//! 11. If a bound is short, no deadline lies further than that bound beyond the leader's *anchor*:
//!     the time at which it sent the latest request that a majority acknowledged.
//! 12. Each voter tells a new leader how long ago it last made a promise to an earlier leadership,
//!     provided that it has not restarted since. If a majority reports, short bounds count from the
//!     latest of its promises. This does not apply to a running job, or during a settling period or
//!     a quarantine.
//! 13. A bound is lowered only as far as it still covers every deadline when counted from the
//!     anchor. While a lock has a waiter, a silent holder's long bound is lowered every few seconds.
//!
//! `tests/model` checks these rules, and shows what breaks without each of them.

pub mod anchor;
mod congestion;
mod coverage;
mod fetch;
mod interruptions;
mod io;
mod jobs;
mod leader;
mod manager;
mod placement;
mod quarantine;
mod replica;
mod replication;
mod requests;
mod rescue;
mod service;
mod table;
mod tenures;
mod ttl;
mod waiters;

use core::time::Duration;

use crate::time::{millis_u32 as millis, millis_u64};

pub use coverage::{Coverage, JobCall, NextStep, Query};
pub use interruptions::MIN_USABLE_GRANT;
pub use io::{
    CandidateStatus, CommitStall, LeaderContext, LockEvent, LockStatus, LockTableStatus, Requester,
    Response, ServiceStatus,
};
pub use manager::LockManager;
pub use placement::{FAILBACK_DELAY, FAILURE_MEMORY};
pub use quarantine::{MissedChanges, QuarantineCause};
pub use replica::{Replica, StoredTable, TableWrite};
pub use replication::{Quorum, Replication};
pub use requests::{Availability, CommandResult, Failure, LockCommand, RETRANSMIT_INTERVAL};
pub use rescue::RescueFetch;
pub use service::{
    Context, Destination, ElectionOutput, Input, LastLeader, LockService, LockServiceStatus,
    Members, Output, OwnLease, RescueProgress,
};
pub use table::{Job, Jobs, Table};
pub use tenures::{CRASH_WINDOW, recovery_time};
pub use ttl::{ADDRESS_MARGIN, TtlCause, takeover_time};

/// The shortest TTL.
pub const MIN_TTL: Duration = Duration::from_secs(2);

/// The longest TTL.
pub const MAX_TTL: Duration = Duration::from_secs(3_600);

/// The grace period that the default TTL allows for, unless the client specifies another.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(2);

/// The maximum initial TTL for a request that was queued. The requester may have failed while it
/// waited, and must not block the lock for a long TTL. The holder gets the full TTL with its next
/// request.
pub const UNCONFIRMED_TTL: Duration = Duration::from_secs(15);

/// How long a holder must have gone without a renewal before it counts as stale. Only then can an
/// operator break its lock.
pub const STALE_AFTER: Duration = Duration::from_secs(15);

/// The longest that a request may wait at the leader.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

/// The length of the settling period, in which holders that the table lacks can make themselves
/// known.
pub const SETTLING: Duration = Duration::from_secs(13);

/// The maximum number of locks held at the same time.
pub const MAX_LOCKS: usize = 4_096;

/// The maximum number of requests waiting at the leader, for a lock or for a change of its holder.
pub const MAX_WAITERS: usize = 4_096;

/// The maximum number of jobs whose history is kept.
pub const MAX_JOBS: usize = 1_024;

/// The maximum number of jobs in the history of any one user, including root.
pub const MAX_JOBS_PER_USER: usize = 768;

/// The maximum number of jobs of all users other than root. One person can have several
/// identities, such as `anonymous` over TCP, and must not be able to shut out root.
pub const MAX_UNPRIVILEGED_JOBS: usize = 896;

/// The number of runs that are kept for each job.
pub const MAX_RUNS: usize = 10;

/// The maximum number of outstanding client requests per node.
pub const MAX_PENDING: usize = MAX_LOCKS + MAX_WAITERS;

/// The exclusive upper bound on attempt IDs, so that JSON clients can represent them exactly.
pub const MAX_ATTEMPT: u64 = 1 << 53;

/// Converts an instant to signed milliseconds, so that subtracting a long wait cannot underflow.
const fn clock_ms(now: crate::time::Instant) -> i64 {
    (now.as_nanos() / 1_000_000).cast_signed()
}

fn from_millis(ms: impl Into<u64>) -> Duration {
    Duration::from_millis(ms.into())
}

#[cfg(test)]
mod tests;
