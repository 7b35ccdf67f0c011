//! `GET /locks` and `POST /locks/NAME`.

use serde::{Deserialize, Serialize};

use super::{ErrorCode, LockState, MemberState};

/// The body of `POST /locks/NAME`. An empty request acquires the lock if it is free.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LockRequest {
    /// A random ID below 2^53 that identifies one acquisition, from its first request to its
    /// release. The node generates one if it is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    /// How long to wait for the lock before responding; at most 10, or 60 with `timeout_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<f64>,
    /// How long this attempt has already been waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waited_seconds: Option<f64>,
    /// The waiter with the lowest rank is served first. Waiters of equal rank are served in order
    /// of waiting time.
    #[serde(skip_serializing_if = "is_zero")]
    pub rank: u8,
    /// Moves the lock to this node, which must already be waiting for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_to: Option<String>,
    /// Treats the lock as a job. It is not acquired if a completed run of that job started after
    /// this attempt began waiting, or up to this many seconds earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once_within_seconds: Option<f64>,
    /// The fencing token of this attempt's grant. Setting it renews the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// With `token`: the term from the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// With `token`: how long the holder has been working.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worked_seconds: Option<f64>,
    /// With `token`: the job has finished, so other machines that request the same run can skip it.
    #[serde(skip_serializing_if = "is_false")]
    pub done: bool,
    /// Releases the lock. All work under this attempt must have stopped.
    #[serde(skip_serializing_if = "is_false")]
    pub ended: bool,
    /// How long the lock outlives its last renewal, from 2 to 3600. By default the leader chooses
    /// one that covers a failover and the grace period, normally 15.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<f64>,
    /// How long the holder needs to stop its work; 2 by default. It must be shorter than
    /// `ttl_seconds`, and without `ttl_seconds` it extends the default TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<f64>,
    /// How long the node keeps trying to reach a leader, in addition to `wait_seconds`; at most 60.
    ///
    /// Setting it also raises the limit of `wait_seconds` from 10 to 60, and makes the node
    /// withdraw a waiting request when the connection closes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<f64>,
    /// With `once_within_seconds`: when the job was invoked, by the caller's wall clock, in seconds
    /// since the Unix epoch. Defaults to the current time less `waited_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_unix: Option<f64>,
    /// With `once_within_seconds`: run the job even if it has already run in this window.
    #[serde(skip_serializing_if = "is_false")]
    pub force: bool,
    /// With `once_within_seconds`: do not repeat a run that was interrupted, lost or could not
    /// start.
    #[serde(skip_serializing_if = "is_false")]
    pub no_retry: bool,
    /// With `once_within_seconds`: a digest of the job's command, as up to 16 hexadecimal digits.
    ///
    /// Unless it sets `force`, a waiting invocation then ends with the code `SUPERSEDED` once the
    /// node receives a later one that is outside its window and has the same user, name and digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_digest: Option<String>,
    /// With `command_digest`: another digest means other work. A slot then covers only the same
    /// digest, and a request fails with the code `SHARED_NAME` rather than be skipped for another
    /// command of this node and user.
    #[serde(skip_serializing_if = "is_false")]
    pub distinct_commands: bool,
    /// With `once_within_seconds`: the slot for which a scheduler has started the caller, in seconds
    /// since the Unix epoch. A successful run of the same slot then covers the invocation even outside
    /// its window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot_unix: Option<f64>,
    /// With `token` or `ended`: how this attempt's job ended, one of `finished`, `interrupted` and
    /// `not_started`. Reporting an outcome never acquires a lock. `done` alone means `finished`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// With `outcome`: the command's exit status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_status: Option<u8>,
    /// Set if the lock guards a service. Send it with every request, and send a new request
    /// whenever the health changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<super::ServiceReport>,
    /// This attempt's last grant arrived too late to be used. A `yours` response then has `yields`
    /// set if another client is waiting. It has no effect on jobs.
    #[serde(skip_serializing_if = "is_false")]
    pub late: bool,
    /// With `service`: whether the client provides it. Without this, a healthy holder is assumed to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evidence: Option<super::Evidence>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_false(flag: &bool) -> bool {
    !*flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(rank: &u8) -> bool {
    *rank == 0
}

/// The response to `POST /locks/NAME`, with status 200, or 409 if another attempt holds the lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LockResponse {
    /// The name of the lock.
    pub lock: String,
    /// The result:
    ///
    /// - `yours`: this attempt holds the lock.
    /// - `held`: another attempt holds it.
    /// - `unsettled`: a new leader is waiting for existing holders to renew.
    /// - `done`: the job has already run.
    /// - `free`: this attempt does not hold the lock.
    /// - `new_leader`: repeat the request with the returned `term`.
    pub state: String,
    /// The attempt ID.
    pub attempt: u64,
    /// The term of the leader that grants locks.
    pub term: u64,
    /// The holder's fencing token, which is higher than that of every earlier holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// With `yours`: how long the grant is valid unless renewed, counted from when the request was
    /// sent. With `unsettled`: the longest that this state can last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<f64>,
    /// With `yours`: the holder should stop its work and release the lock, so that another node can
    /// have it.
    #[serde(skip_serializing_if = "is_false")]
    pub yields: bool,
    /// The node of the attempt that holds the lock instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// How long that attempt has held the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_seconds: Option<f64>,
    /// With status 409: a machine-readable code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
    /// With status 409: a human-readable message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// With `yours`: the TTL in effect. `seconds_left` differs from it, because it includes the
    /// time that the request waited and excludes an allowance for clock drift.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<f64>,
    /// With `done`: the run that makes this one unnecessary. Its outcome is `finished` unless
    /// `no_retry` applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<super::JobRun>,
    /// With `done`: this node has already requested the same run, which suggests that the window is
    /// too wide.
    #[serde(skip_serializing_if = "is_false")]
    pub repeated: bool,
    /// With `done`: the run is outside the window, but had the same `slot_unix`. With `yours`: the slot
    /// has already had a run, with another `command_digest`.
    #[serde(skip_serializing_if = "is_false")]
    pub same_slot: bool,
    /// The node has understood the `service` of the request.
    #[serde(skip_serializing_if = "is_false")]
    pub is_service: bool,
}

impl LockResponse {
    /// Returns the result, or `None` if the response has none or this release does not know it.
    #[must_use]
    pub fn state(&self) -> Option<LockState> {
        LockState::from_name(&self.state)
    }

    /// Returns the error code, if it is one that [`ErrorCode`] lists.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(self.error_code.as_deref()?)
    }
}

/// The response to `GET /locks`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LocksResponse {
    /// The responding leader.
    pub leader_id: String,
    /// The leader's term.
    pub term: u64,
    /// The locks that are held, sorted by name.
    pub locks: Vec<LockInfo>,
    /// The remaining time for which a new leader grants no locks, because it cannot rule out grants
    /// that are not recorded. `locks` may be incomplete meanwhile.
    pub settling_seconds: Option<f64>,
    /// Like `settling_seconds`, but after `voters rescue`, or when too many copies of the table
    /// were lost. See [`LocksRequest`].
    pub quarantine_seconds: Option<f64>,
    /// Why locks are quarantined, as a human-readable clause.
    pub quarantine_cause: Option<String>,
    /// The services, sorted by name, including those that have no holder.
    pub services: Vec<ServiceInfo>,
}

/// A lock that is held.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LockInfo {
    /// The name of the lock.
    pub lock: String,
    /// The holder's node.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// How long the holder has been working.
    pub since_seconds: f64,
    /// The time until the lock expires, unless it is renewed.
    pub seconds_left: f64,
    /// Whether the job has finished, and the lock is only kept so that other invocations skip it.
    pub done: bool,
    /// The nodes that are waiting for the lock, in the order in which they will be served.
    pub waiting: Vec<String>,
    /// How long the lock outlives its last renewal.
    pub ttl_seconds: Option<f64>,
    /// The time since the holder's last request, or since the leader's election if that is later.
    pub renewed_seconds: Option<f64>,
    /// The leader's view of the holder's node: `alive`, `suspect`, `unresponsive`, `dead`, `left`
    /// or `unknown`.
    pub holder_state: Option<String>,
    /// Whether an operator has removed or replaced the holder's node.
    #[serde(default)]
    pub holder_removed: bool,
}

impl LockInfo {
    /// Returns the state of the holder's node, or `None` if it is absent or this release does not
    /// know it.
    #[must_use]
    pub fn holder_state(&self) -> Option<MemberState> {
        MemberState::from_name(self.holder_state.as_deref()?)
    }
}

/// A service: a lock whose clients have addresses, a health check or a preference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ServiceInfo {
    /// The name of the lock.
    pub lock: String,
    /// The virtual IPs of the first candidate.
    pub addresses: Vec<String>,
    /// The holder's node.
    pub holder: Option<String>,
    /// The holder's [health](CandidateInfo::health). `None` if there is no holder, or the leader
    /// has no recent report from it.
    pub health: Option<String>,
    /// The healthy node that could take over if the holder's machine were lost.
    pub successor: Option<String>,
    /// How long the `successor` would take to get the lock and assign the addresses, in
    /// milliseconds.
    pub failover_ms: Option<u64>,
    /// Why there is no `successor`, as a human-readable clause.
    pub no_failover_reason: Option<String>,
    /// The holder, followed by the reachable waiters in queue order. `/status` lists only a few.
    pub candidates: Vec<CandidateInfo>,
    /// The number of candidates, including any that are not listed.
    pub candidate_count: usize,
}

/// A client that holds a service or is waiting for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CandidateInfo {
    /// The client's node.
    pub node: String,
    /// `passing`, `failing`, `unchecked`, or `unable` if it cannot hold an address now.
    pub health: String,
    /// The client's own explanation of its health. Treat it as untrusted text.
    pub reason: Option<String>,
    /// Whether it is unchecked, and has failed as the holder in the last ten minutes.
    pub failed_recently: bool,
    /// Whether its node is drained.
    pub drained: bool,
    /// Its rank by `--prefer`, where the lowest is best. `None` without that option.
    pub preference: Option<u8>,
    /// The virtual IPs that it holds with the lock.
    pub addresses: Vec<String>,
    /// The virtual IPs for which it gets no reply on its link while it waits, or which it has
    /// removed as the holder because its command is stopping.
    pub unreachable: Vec<String>,
}

/// The body of `POST /locks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LocksRequest {
    /// Grant locks again before the quarantine is over. Safe only if all earlier lock holders have
    /// stopped.
    pub end_quarantine: bool,
    /// Expire this lock now. Safe only if the holder's machine is off.
    #[serde(rename = "break", skip_serializing_if = "Option::is_none")]
    pub break_lock: Option<String>,
    /// With `break`: the token to expire. Nothing changes if it no longer holds the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
}
