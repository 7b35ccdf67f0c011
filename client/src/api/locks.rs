//! `GET /locks` and `POST /locks/NAME`.

use serde::{Deserialize, Serialize};

/// The body of `POST /locks/NAME`. Without any field it takes the lock if it is free.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockRequest {
    /// A random number below 2^53: one try of one process to hold the lock, from its first request to its end. The node
    /// draws one if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    /// How long the answer may wait for the lock; at most 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<f64>,
    /// For how long this attempt has wanted the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waited_seconds: Option<f64>,
    /// Of those who wait, the lowest rank is next; among equals, who has waited for longest.
    #[serde(skip_serializing_if = "is_zero")]
    pub rank: u8,
    /// An operator wants this node to hold the lock. It has to wait for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_to: Option<String>,
    /// Take it only if no job of this name has begun since this attempt wants the lock, or in so many seconds before, and
    /// has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once_within_seconds: Option<f64>,
    /// The token of this attempt, which holds the lock and wants to hold it on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// With `token`: the term in the answer before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// With `token`: how long the work has taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worked_seconds: Option<f64>,
    /// With `token`: the job has run; a machine that asks for the same one need not run it.
    #[serde(skip_serializing_if = "is_false")]
    pub done: bool,
    /// Nothing of the work of this attempt is left: the lock is free.
    #[serde(skip_serializing_if = "is_false")]
    pub ended: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
const fn is_false(flag: &bool) -> bool {
    !*flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
const fn is_zero(rank: &u8) -> bool {
    *rank == 0
}

/// The answer to it: with status 200, or 409 where another one holds the lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockResponse {
    /// The name of the lock.
    pub lock: String,
    /// `yours`, `held` by another attempt, `unsettled` while a new leader waits for holders, `done` if the job has run,
    /// `free` where this attempt does not hold it, or `new_leader`: ask again with this term.
    pub state: String,
    /// The attempt.
    pub attempt: u64,
    /// The term of the leader that lends the locks.
    pub term: u64,
    /// The fencing token of the holder, which rises with each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// `yours`: for so long from when the request was sent, unless it is renewed. `unsettled`: for so long at most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<f64>,
    /// `yours`: end the work now, and then the lock. It is another node's turn.
    #[serde(skip_serializing_if = "is_false")]
    pub yields: bool,
    /// The node of the other holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// For how long that one has held it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_seconds: Option<f64>,
    /// With 409: a word for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
    /// With 409: a sentence for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The answer to `GET /locks`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocksResponse {
    /// The leader, which lends the locks.
    pub leader_id: String,
    /// Its term.
    pub term: u64,
    /// Those that are held, in the order of names.
    pub locks: Vec<LockInfo>,
}

/// A lock that is held.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LockInfo {
    /// Its name.
    pub lock: String,
    /// The node of the holder.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// For how long the work has run.
    pub since_seconds: f64,
    /// Unless the holder renews it, it is free after this time.
    pub seconds_left: f64,
    /// The job has run, and the others are being told.
    pub done: bool,
    /// The nodes that wait for it, the first in turn first.
    pub waiting: Vec<String>,
}

/// The body of `POST /locks/NAME`: a [`LockRequest`] with the fields added after 0.2.0, which a 0.2.0 node ignores.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExtendedLockRequest {
    /// The fields that every release understands.
    #[serde(flatten)]
    pub base: LockRequest,
    /// How long the lock outlives its last renewal, from 2 to 3600. By default the leader chooses 13 s plus the grace
    /// period, or more if its lease is so long that a failover would take longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<f64>,
    /// How long the holder needs to stop its work; 2 by default. It must be shorter than `ttl_seconds`, and without
    /// `ttl_seconds` it extends the default TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<f64>,
    /// How long the node keeps trying to reach a leader, in addition to `wait_seconds`; at most 60.
    ///
    /// Setting it also raises the limit of `wait_seconds` from 10 to 60, and makes the node withdraw a waiting request
    /// when the connection closes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<f64>,
    /// With `once_within_seconds`: when the job was invoked, by the caller's wall clock, in seconds since the Unix
    /// epoch. Defaults to the current time less `waited_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_unix: Option<f64>,
    /// With `once_within_seconds`: run the job even if it has already run in this window.
    #[serde(skip_serializing_if = "is_false")]
    pub force: bool,
    /// With `once_within_seconds`: do not repeat a run that was interrupted, lost or could not start.
    #[serde(skip_serializing_if = "is_false")]
    pub no_retry: bool,
    /// With `token` or `ended`: how this attempt's job ended, one of `finished`, `interrupted` and `not_started`.
    /// Reporting an outcome never acquires a lock. `done` alone means `finished`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// With `outcome`: the command's exit status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_status: Option<u8>,
}

/// The response to `POST /locks/NAME`: a [`LockResponse`] with the fields added after 0.2.0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExtendedLockResponse {
    /// The fields that every release sends.
    #[serde(flatten)]
    pub base: LockResponse,
    /// With `yours`: the TTL in effect. `seconds_left` differs from it, because it includes the time that the request
    /// waited and excludes an allowance for clock drift. Absent if the node runs 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<f64>,
    /// With `yours`: a voter that runs 0.2.0, which limits the TTL to the leader's lease plus 3 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limited_by: Option<String>,
    /// With `done`: the run that makes this one unnecessary. Its outcome is `finished` unless `no_retry` applies. Absent
    /// if the node or the leader runs 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<super::JobRun>,
    /// With `done`: this node has already asked for the same run, which suggests that the window is too wide.
    #[serde(skip_serializing_if = "is_false")]
    pub repeated: bool,
}

/// The response to `GET /locks`: a [`LocksResponse`] with the fields added after 0.2.0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedLocksResponse {
    /// The leader that answered.
    pub leader_id: String,
    /// The leader's term.
    pub term: u64,
    /// The locks that are held, sorted by name.
    pub locks: Vec<ExtendedLockInfo>,
    /// For this long no lock is granted, and `locks` may be incomplete, because a 0.2.0 leader may have left grants that
    /// are not recorded.
    pub settling_seconds: Option<f64>,
    /// The same after `voters rescue`, or when too many copies of the table were lost. See [`LocksRequest`].
    pub quarantine_seconds: Option<f64>,
    /// A voter that runs 0.2.0, which limits every TTL to the leader's lease plus 3 s.
    pub limited_by: Option<String>,
    /// When the last grant expires that a 0.2.0 leader would not wait for, unless it is renewed. Such grants are not
    /// renewed while `limited_by` is set, so a rollback waits until this is `None`.
    pub long_grants_seconds: Option<f64>,
}

/// A lock that is held: a [`LockInfo`] with the fields added after 0.2.0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedLockInfo {
    /// The fields that every release sends.
    #[serde(flatten)]
    pub base: LockInfo,
    /// How long the lock outlives its last renewal. `None` if a 0.2.0 voter limits it to the leader's lease plus 3 s.
    pub ttl_seconds: Option<f64>,
}

impl From<LockInfo> for ExtendedLockInfo {
    fn from(base: LockInfo) -> Self {
        Self { base, ttl_seconds: None }
    }
}

/// The body of `POST /locks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LocksRequest {
    /// Grant locks again before the quarantine is over. Safe only if all earlier lock holders have stopped.
    pub end_quarantine: bool,
}
