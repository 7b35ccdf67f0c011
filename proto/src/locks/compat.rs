//! Compatibility with nodes of earlier releases: tracks which release each voter runs, and
//! translates lock messages.
//!
//! In the 0.2.0 protocol, a request is a [`LockClaim`] and its result is a [`LockState`].

use core::time::Duration;
use ringrift_wire::{
    Invocation, LOCK_REVISION, LegacyLockOp, Limit, LockClaim, LockName, LockOp, LockRequest,
    LockResult, LockState, NodeId, Outcome, Report, TableSync, Ttl, UserName, VoterSet,
};
use std::collections::BTreeMap;

use super::{DEFAULT_GRACE, millis};
use crate::time::Instant;

/// A 0.2.0 grant ends this long after the lease of its leader.
pub const BEYOND_LEASE: Duration = Duration::from_secs(3);

/// The maximum remaining lease that a 0.2.0 leader counts towards the duration of a grant.
pub const LONGEST_LEASE: Duration = Duration::from_secs(10);

/// The longest wait at a 0.2.0 leader. Its grants last only a few seconds, and the client counts
/// that time from when it sent the request, so a longer wait would use most of it up.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The attempt ID that marks a claim as a [`probe`]. A 0.2.0 leader sends the same claim with
/// attempt ID 0.
const PROBE_ATTEMPT: u64 = 1;

/// Returns the longest grant that a 0.2.0 successor would wait for.
pub(super) fn longest_grant(now: Instant, lease_end: Instant) -> Duration {
    now.until(lease_end).min(LONGEST_LEASE) + BEYOND_LEASE
}

/// The lock support of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Capability {
    /// Releases before 0.2.0.
    NoLocks,
    /// 0.2.0, whose leader keeps grants in memory.
    InMemory,
    /// Later releases, which replicate the lock table.
    Table,
}

/// The capability of each voter's latest process, where it is known, together with that process's
/// nonce.
///
/// Earlier releases count datagrams of unknown kinds as errors, so new kinds are sent only to nodes
/// that are listed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Releases(BTreeMap<NodeId, (u64, Capability)>);

impl Releases {
    /// Records the capability of the process `nonce` of a voter.
    pub fn set(&mut self, voter: NodeId, nonce: u64, capability: Capability) {
        self.0.insert(voter, (nonce, capability));
    }

    /// Records a message from the process `nonce`, which invalidates what is known about any other
    /// process of that voter.
    pub fn on_message(&mut self, voter: NodeId, nonce: u64) {
        if self.0.get(&voter).is_some_and(|&(known_nonce, _)| known_nonce != nonce) {
            self.0.remove(&voter);
        }
    }

    pub fn retain(&mut self, voters: &VoterSet) {
        self.0.retain(|&id, _| voters.contains(id));
    }

    #[must_use]
    pub fn of_process(&self, voter: NodeId, nonce: u64) -> Option<Capability> {
        self.0
            .get(&voter)
            .filter(|&&(known_nonce, _)| known_nonce == nonce)
            .map(|&(_, capability)| capability)
    }

    #[must_use]
    pub fn latest(&self, voter: NodeId) -> Option<Capability> {
        self.0.get(&voter).map(|&(_, capability)| capability)
    }

    /// Returns the nonce of a voter's latest process, if it is known to keep a lock table.
    #[must_use]
    pub fn process_with_table(&self, voter: NodeId) -> Option<u64> {
        let &(nonce, capability) = self.0.get(&voter)?;
        (capability == Capability::Table).then_some(nonce)
    }

    /// Returns whether a voter is known to run an earlier release.
    #[must_use]
    pub fn lacks_table(&self, voter: NodeId) -> bool {
        self.latest(voter).is_some_and(|capability| capability != Capability::Table)
    }

    /// Returns a voter that is known to run an earlier release.
    #[must_use]
    pub fn any_without_table(&self) -> Option<NodeId> {
        self.0.keys().copied().find(|&voter| self.lacks_table(voter))
    }

    /// Returns a voter that is known to run a release without locks.
    #[must_use]
    pub fn any_without_locks(&self) -> Option<NodeId> {
        self.0.keys().copied().find(|&voter| self.latest(voter) == Some(Capability::NoLocks))
    }
}

/// Returns a claim that reveals the recipient's release: 0.2.0 responds with a `LockReply`, and
/// later releases with [`probe_reply`].
#[must_use]
pub const fn probe(id: u64) -> LockClaim {
    LockClaim {
        // Earlier releases ignore the term of a probe, so it can carry the sender's revision.
        term: LOCK_REVISION as u64,
        request_id: id,
        lock: LockName::ANY,
        attempt: PROBE_ATTEMPT,
        op: LegacyLockOp::Settle,
    }
}

#[must_use]
pub fn is_probe(claim: &LockClaim) -> bool {
    claim.op == LegacyLockOp::Settle && claim.attempt == PROBE_ATTEMPT
}

/// Returns the revision of a probe's sender.
pub(super) fn probe_revision(probe: &LockClaim) -> u8 {
    u8::try_from(probe.term).unwrap_or(0)
}

/// Returns the reply to a probe, in a form that its sender understands.
#[must_use]
pub const fn probe_reply(probe: &LockClaim) -> TableSync {
    if probe.term == 0 { TableSync::Hello } else { TableSync::Revision(LOCK_REVISION) }
}

/// Returns the reply to a new 0.2.0 leader that asks how long earlier leases may run. The reply
/// gives the longest time that a 0.2.0 leader accepts.
#[must_use]
pub fn settle_reply() -> LockState {
    LockState::Unsettled { for_ms: millis(LONGEST_LEASE) }
}

/// Translates the claim of a 0.2.0 node. `unix_ms` is the leader's wall clock, which stands in for
/// the caller's.
#[must_use]
pub fn request_from_claim(claim: &LockClaim, unix_ms: u64) -> Option<LockRequest> {
    let op = match claim.op {
        LegacyLockOp::Acquire { waited_ms, once_within_ms, wait_ms, rank } => {
            let due_ms = unix_ms.saturating_sub(waited_ms);
            let invocation = |within_ms| Invocation {
                user: UserName::ROOT,
                due_ms,
                within_ms,
                force: false,
                retry: true,
            };
            let ttl = Ttl::Auto { grace_ms: millis(DEFAULT_GRACE) };
            LockOp::Acquire { ttl, rank, waited_ms, wait_ms, job: once_within_ms.map(invocation) }
        }
        LegacyLockOp::Renew { token, worked_ms, is_done, yields } => {
            let finished_report =
                Report { outcome: Outcome::Finished, exit_status: None, duration_ms: worked_ms };
            LockOp::Renew {
                token,
                ttl: None,
                worked_ms,
                yields,
                report: is_done.then_some(finished_report),
            }
        }
        LegacyLockOp::Release => LockOp::Release { report: None },
        LegacyLockOp::Move { to } => LockOp::Move { to },
        LegacyLockOp::Settle => return None,
    };

    Some(LockRequest {
        term: claim.term,
        id: claim.request_id,
        age_ms: 0,
        lock: claim.lock,
        attempt: claim.attempt,
        op,
    })
}

/// Translates a result for a 0.2.0 node. `Queued` is dropped, because such a node expects exactly
/// one reply, and so are the results of operations that it lacks.
#[must_use]
pub fn state_from_result(result: &LockResult) -> Option<LockState> {
    Some(match *result {
        LockResult::Granted { token, valid_ms: for_ms, yields: false, .. } => {
            LockState::Granted { token, for_ms }
        }
        LockResult::Granted { token, valid_ms: for_ms, yields: true, .. } => {
            LockState::Yields { token, for_ms }
        }
        LockResult::Queued
        | LockResult::Broken
        | LockResult::CommitsStalled
        | LockResult::Drained
        | LockResult::HolderAlive { .. }
        | LockResult::RecentlyRenewed { .. } => return None,
        LockResult::Held { by, token, since_ms, .. } => LockState::Held { by, token, since_ms },
        LockResult::Unsettled { for_ms } | LockResult::Quarantined { for_ms } => {
            LockState::Unsettled { for_ms }
        }
        LockResult::Done { .. } | LockResult::TooOld => LockState::Done,
        LockResult::Free => LockState::Free,
        LockResult::Moving => LockState::Granted { token: 0, for_ms: 0 },
        LockResult::TooMany(_) => LockState::TooMany,
        LockResult::LegacyVoter(voter) => LockState::LegacyVoter(voter),
    })
}

/// Translates a request for a 0.2.0 leader. Returns `None` for an operation that 0.2.0 lacks.
#[must_use]
pub fn claim_from_request(request: &LockRequest) -> Option<LockClaim> {
    let age_ms = request.age_ms;
    let legacy_op = match request.op {
        LockOp::Acquire { rank, waited_ms, wait_ms, job, .. } => LegacyLockOp::Acquire {
            waited_ms: waited_ms.saturating_add(age_ms.into()),
            once_within_ms: job.filter(|job| !job.force).map(|job| job.within_ms),
            wait_ms: wait_ms.min(millis(LONGEST_WAIT)).saturating_sub(age_ms),
            rank,
        },
        LockOp::Renew { token, worked_ms, yields, report, .. } => {
            let is_done = report.is_some_and(|report| report.outcome == Outcome::Finished);
            LegacyLockOp::Renew {
                token,
                worked_ms: worked_ms.saturating_add(age_ms.into()),
                is_done,
                yields,
            }
        }
        LockOp::Release { .. } => LegacyLockOp::Release,
        LockOp::Move { to } => LegacyLockOp::Move { to },
        LockOp::Withdraw
        | LockOp::Watch { .. }
        | LockOp::EndQuarantine
        | LockOp::Handover { .. }
        | LockOp::Reacquire { .. }
        | LockOp::Break { .. }
        | LockOp::ForgetJob { .. } => return None,
    };

    Some(LockClaim {
        term: request.term,
        request_id: request.id,
        lock: request.lock,
        attempt: request.attempt,
        op: legacy_op,
    })
}

/// Translates the reply of the 0.2.0 `leader` to `op`.
#[must_use]
pub fn result_from_state(state: LockState, op: &LockOp, leader: NodeId) -> LockResult {
    match state {
        LockState::Granted { .. } if matches!(op, LockOp::Move { .. }) => LockResult::Moving,
        LockState::Granted { token, for_ms } | LockState::Yields { token, for_ms } => {
            let yields = matches!(state, LockState::Yields { .. });
            LockResult::Granted {
                token,
                valid_ms: for_ms,
                ttl_ms: for_ms,
                yields,
                limited_by: Some(leader),
            }
        }
        LockState::Held { by, token, since_ms } => {
            LockResult::Held { by, token, since_ms, left_ms: 0 }
        }
        LockState::Unsettled { for_ms } => LockResult::Unsettled { for_ms },
        LockState::Done => LockResult::Done { run: None, repeated: false },
        LockState::Free => LockResult::Free,
        LockState::TooMany => LockResult::TooMany(Limit::Locks),
        LockState::LegacyVoter(voter) => LockResult::LegacyVoter(voter),
    }
}
