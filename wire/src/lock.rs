//! Lock requests, which a client's node sends to the leader, and their responses.
//!
//! ```text
//! node                                  leader
//!     LockRequest { Acquire }    ->
//!                                <-     LockResponse { Queued }      the lock is held
//!                                <-     LockResponse { Granted }     pushed once it is free
//!     LockRequest { Renew }      ->
//!                                <-     LockResponse { Granted }
//!     LockRequest { Release }    ->
//!                                <-     LockResponse { Free }
//! ```

use bincode::{Decode, Encode};
use core::fmt;
use core::str::FromStr;

use crate::{NodeId, NodeIdError};

/// The revision of the lock protocol. It is part of the wire format of a [`LockProbe`] and its reply,
/// but nothing depends on it.
pub const LOCK_REVISION: u8 = 4;

/// The name of a lock, such as `nightly`. It has the same character set and length limit as a
/// [`NodeId`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LockName(NodeId);

/// The error returned when parsing an invalid lock name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a lock name must be 1 to 63 letters, digits, '.', '_' or '-', and begin with a letter or digit"
)]
pub struct BadLockName;

impl LockName {
    /// The name in requests that concern no particular lock.
    pub const ANY: Self = Self(NodeId::from_literal("any"));

    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl FromStr for LockName {
    type Err = BadLockName;
    fn from_str(text: &str) -> Result<Self, BadLockName> {
        let name = text.parse().map_err(|_| BadLockName)?;
        // This keeps a name from being read as a command-line option or a relative path.
        let is_plain = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        if is_plain { Ok(Self(name)) } else { Err(BadLockName) }
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The name of the local user who runs a job. It has the same character set and length limit as a
/// [`NodeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct UserName(NodeId);

impl UserName {
    /// The superuser. Also used for callers that cannot be identified.
    pub const ROOT: Self = Self(NodeId::from_literal("root"));

    /// A caller that is neither identified nor an admin.
    pub const ANONYMOUS: Self = Self(NodeId::from_literal("anonymous"));

    /// Returns `uid-N`, the name of a user whose login is unknown.
    #[must_use]
    pub fn from_uid(uid: u32) -> Self {
        // Cannot fail: the name is short, and has only letters, digits and a hyphen.
        format!("uid-{uid}").parse().unwrap_or(Self::ANONYMOUS)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl FromStr for UserName {
    type Err = NodeIdError;
    fn from_str(text: &str) -> Result<Self, NodeIdError> {
        text.parse().map(Self)
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The local user who sent a request, as identified by that user's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Caller {
    pub user: UserName,
    /// The user ID, if the kernel reported it.
    pub uid: Option<u32>,
}

/// The rank of waiters on drained and removed nodes.
pub const LAST_RANK: u8 = u8::MAX;

/// How long a lock outlives its last renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Ttl {
    /// Chosen by the leader, so that the holder survives a failover and still has its grace period
    /// to stop.
    Auto {
        grace_ms: u32,
    },
    Fixed {
        ms: u32,
    },
}

/// Describes one invocation of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Invocation {
    pub user: UserName,
    /// When the job was invoked, in Unix milliseconds by the caller's clock.
    pub due_ms: u64,
    /// Invocations within this window count as the same run.
    pub within_ms: u32,
    /// Run even if the job has already run in this window.
    pub force: bool,
    /// Whether a run that did not finish may be repeated.
    pub retry: bool,
}

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Outcome {
    Running,
    /// The command exited on its own while the lock was valid, with any status.
    Finished,
    /// The command was stopped by a shutdown or by the loss of its lock.
    Interrupted,
    /// The command could not be executed.
    NotStarted,
    /// The lock expired without a report.
    Lost,
}

impl Outcome {
    /// Returns the name used in the HTTP API, events and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Interrupted => "interrupted",
            Self::NotStarted => "not_started",
            Self::Lost => "lost",
        }
    }

    /// Returns whether a run that has ended like this has succeeded. A client need not report a status.
    #[must_use]
    pub const fn is_success(self, exit_status: Option<u8>) -> bool {
        matches!((self, exit_status), (Self::Finished, None | Some(0)))
    }
}

/// A client's report of how its job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Report {
    pub outcome: Outcome,
    pub exit_status: Option<u8>,
    pub duration_ms: u64,
}

/// One recorded run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Run {
    /// The fencing token of its lock, which also orders the runs.
    pub token: u64,
    pub node: NodeId,
    /// The ID of the acquisition, as in [`LockRequest::attempt`].
    pub attempt: u64,
    pub invocation: Invocation,
    /// When the lock was granted, in Unix milliseconds by the caller's clock.
    pub started_ms: u64,
    pub outcome: Outcome,
    pub exit_status: Option<u8>,
    /// `None` while the job is running, and if the run was lost.
    pub duration_ms: Option<u64>,
}

impl Run {
    /// See [`Outcome::is_success`].
    #[must_use]
    pub const fn has_succeeded(&self) -> bool {
        self.outcome.is_success(self.exit_status)
    }
}

/// An operation on a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum LockOp {
    /// Acquires the lock, waiting up to `wait_ms` for it.
    Acquire {
        ttl: Ttl,
        /// The waiter with the lowest rank is next, and among equals the one that has waited
        /// longest.
        rank: u8,
        /// How long the client had been waiting before it sent this request.
        waited_ms: u64,
        wait_ms: u32,
        /// Set if the lock guards a job, which is skipped if it has already run.
        job: Option<Invocation>,
    },
    /// Extends the grant with this token by its TTL.
    Renew {
        token: u64,
        /// `None` keeps the TTL of the grant.
        ttl: Option<Ttl>,
        /// How long the holder has been working; 0 if unknown.
        worked_ms: u64,
        /// The holder's node is drained, so it should yield to any waiter.
        yields: bool,
        report: Option<Report>,
    },
    /// Releases the lock, or stops waiting for it. The report is accepted even if the grant has
    /// expired.
    Release { report: Option<Report> },
    /// Stops waiting for the lock, without releasing it.
    Withdraw,
    /// Never sent. It keeps the later variants at their positions on the wire.
    Reserved,
    /// Returns the holder as soon as its token differs from `token` (0 for none), or after
    /// `wait_ms`.
    Watch { token: u64, wait_ms: u32 },
    /// Ends the quarantine. It applies to all locks, whichever one the request names.
    EndQuarantine,
    /// Expires the grant with this token, because its machine is gone.
    Break { token: u64 },
    /// Removes the job's history for one user, or for all.
    ForgetJob { user: Option<UserName> },
    /// Asks the holder to yield to a waiter on the node `to`.
    Handover { to: NodeId },
    /// Like `Acquire`, from a client whose last grant arrived too late to be used. The response has
    /// `yields` set if another client is waiting.
    Reacquire { ttl: Ttl, rank: u8, waited_ms: u64, wait_ms: u32 },
}

/// A request from a client's node to the leader. It is retransmitted until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LockRequest {
    /// The term of the leader that the request is addressed to.
    pub term: u64,
    /// Echoed by the response. A node process numbers its requests consecutively from a random
    /// start.
    pub id: u64,
    /// How long ago the node received the request from its client.
    pub age_ms: u32,
    pub lock: LockName,
    /// A random number that identifies one acquisition by one client.
    pub attempt: u64,
    pub op: LockOp,
}

/// A request that starts a job or reports its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct JobRequest {
    pub caller: Caller,
    pub request: LockRequest,
}

/// Asks a node's lock service for a sign of life. The reply is a
/// [`TableSync::Revision`](crate::TableSync::Revision).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LockProbe {
    /// The sender's [`LOCK_REVISION`].
    revision: u8,
    /// The remaining fields carry no information, but are part of the wire format.
    filler: (u64, LockName, u8, u8),
}

impl LockProbe {
    /// The probe that this release sends.
    pub const CURRENT: Self = Self { revision: LOCK_REVISION, filler: (0, LockName::ANY, 1, 4) };
}

/// A limit of the lock service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Limit {
    Locks,
    Waiters,
    Jobs,
}

/// The result of a [`LockOp`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum LockResult {
    /// The attempt holds the lock.
    Granted {
        /// Higher than the token of every earlier holder.
        token: u64,
        /// How long the grant is valid, counted from when the client sent its request.
        valid_ms: u32,
        ttl_ms: u32,
        /// The holder should stop its work and release the lock.
        yields: bool,
        /// Always `None`. The field is part of the wire format.
        reserved: Option<NodeId>,
    },
    /// The request is waiting at the leader, and a final response will follow.
    Queued,
    /// Another attempt, on the node `by`, has held the lock for `since_ms`. Its grant expires in
    /// `left_ms` unless it is renewed.
    Held {
        by: NodeId,
        token: u64,
        since_ms: u64,
        left_ms: u32,
    },
    /// For at most `for_ms`, the lock may have a holder that the table does not record.
    Unsettled {
        for_ms: u32,
    },
    /// For at most `for_ms`, the lock may have a holder whose record was lost.
    Quarantined {
        for_ms: u32,
    },
    /// The job is to be skipped.
    Done {
        /// The run that covers this invocation.
        run: Option<Box<Run>>,
        /// The same node has already requested this run.
        repeated: bool,
    },
    /// The invocation is older than the recorded history, so it is unknown whether it has run.
    TooOld,
    /// The attempt does not hold the lock. In response to `Watch` and `Handover`, the lock has
    /// no holder.
    Free,
    /// The holder is being asked to yield.
    Moving,
    TooMany(Limit),
    /// Never sent. It keeps the later variants at their positions on the wire.
    Reserved,
    /// The grant was expired by [`LockOp::Break`].
    Broken,
    /// The lock was not broken, because the node `by` is still a reachable member.
    HolderAlive {
        by: NodeId,
    },
    /// The lock was not broken, because it was renewed, or the leader was elected, only `ago_ms`
    /// ago.
    RecentlyRenewed {
        by: NodeId,
        ago_ms: u32,
    },
    /// The [`LockOp::Handover`] was refused, because a majority is not storing changes.
    CommitsStalled,
    /// The [`LockOp::Handover`] was refused, because its target is drained or removed.
    Drained,
    /// The cluster has no gossip key, and the leader's configuration does not list the requester.
    NotListed,
}

/// The response to a [`LockRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LockResponse {
    /// The leader's term.
    pub term: u64,
    pub id: u64,
    pub result: LockResult,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_name_rejects_options_and_paths() {
        for good in ["nightly", "a", "db.main_2-x", "9"] {
            assert_eq!(good.parse::<LockName>().map(|name| name.to_string()), Ok(good.to_owned()));
        }
        for bad in ["", "-n", "..", ".x", "_x", "a/b", "a b", "é", &"x".repeat(64)] {
            assert_eq!(bad.parse::<LockName>(), Err(BadLockName), "{bad}");
        }
    }
}
