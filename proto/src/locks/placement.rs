//! Decides which client should have a lock: the order of its waiters, and when its holder should
//! yield.
//!
//! Drain outranks health, which outranks being [stranded](crate::path_monitor), which outranks
//! preference. None of this affects safety, because a holder that is asked to yield keeps the lock
//! until it releases it or the grant expires.

use core::time::Duration;
use ringrift_wire::{Candidate, Health, LAST_RANK, LockName, LockOp, NodeId};
use std::collections::BTreeMap;

use super::waiters::Request;
use super::{MAX_LOCKS, from_millis};
use crate::time::Instant;

/// How long a preferred machine must have been healthy before the lock returns to it.
pub const FAILBACK_DELAY: Duration = Duration::from_secs(60);

/// How long an unchecked waiter is not preferred after its machine has failed as the holder.
pub const FAILURE_MEMORY: Duration = Duration::from_secs(600);

/// What makes one client strictly worse than another, most important first. The lowest is best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Fitness {
    pub(super) is_unable: bool,
    pub(super) is_drained: bool,
    condition: Condition,
}

/// How likely a client is to provide the service. The lowest is best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Condition {
    #[default]
    Healthy,
    /// Its server works, and the provider that refused its claim may have recovered.
    Penalized,
    Failing,
}

impl Condition {
    fn of(candidate: &Candidate) -> Self {
        match (candidate.health, candidate.evidence) {
            (Health::Failing, Some(evidence)) if evidence.is_penalized => Self::Penalized,
            (Health::Failing, _) => Self::Failing,
            _ => Self::Healthy,
        }
    }
}

/// A client's claim to a lock. The lowest is served first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Standing {
    pub(super) fitness: Fitness,
    failed_recently: bool,
    is_stranded: bool,
    pub(super) rank: u8,
}

impl Standing {
    pub(super) fn of(request: &Request) -> Self {
        let candidate = request.from.candidate.as_ref();
        let (rank, is_drained) = match request.op {
            LockOp::Acquire { rank, .. } => (rank, rank == LAST_RANK),
            LockOp::Renew { yields, .. } => (0, yields),
            _ => (0, false),
        };
        let health = candidate.map_or(Health::Unchecked, |candidate| candidate.health);

        Self {
            fitness: Fitness {
                is_unable: health == Health::Unable,
                is_drained,
                condition: candidate.map(Condition::of).unwrap_or_default(),
            },
            failed_recently: candidate.is_some_and(|candidate| candidate.failed_recently),
            is_stranded: is_stranded(request),
            rank: preference(request).unwrap_or(rank),
        }
    }
}

/// Returns whether clients cannot reach the requester. A virtual IP does not depend on Tailscale.
fn is_stranded(request: &Request) -> bool {
    request.from.stranded_since.is_some()
        && request.from.candidate.is_none_or(|candidate| candidate.addresses.is_empty())
}

fn preference(request: &Request) -> Option<u8> {
    request.from.candidate.as_ref()?.preference
}

/// Returns whether a candidate has been healthy for long enough to be preferred.
pub(super) fn is_settled(now: Instant, request: &Request) -> bool {
    request.from.candidate.as_ref().is_some_and(|candidate| {
        let healthy_for = from_millis(candidate.healthy_ms) + now.since(request.sent_at);
        candidate.health.is_healthy() && !candidate.failed_recently && healthy_for >= FAILBACK_DELAY
    })
}

/// Returns whether an operator may move the lock from `holder` to `waiter`. A move to a drained,
/// stranded or less healthy machine would only be reversed.
pub(super) fn can_move(holder: Option<&Request>, waiter: &Request) -> bool {
    if is_stranded(waiter) {
        return false;
    }
    let holder = holder.map(Standing::of).unwrap_or_default().fitness;
    let waiter = Standing::of(waiter).fitness;
    if waiter.is_unable || waiter.is_drained {
        return false;
    }
    waiter.condition <= holder.condition || holder.is_unable
}

/// Returns whether the holder that has sent the request `holder` should hand over to one of
/// `waiters`, which are in queue order. `has_passed` is whether the holder has ever passed its
/// check, and `successor` is the target of an operator's move.
pub(super) fn should_yield<'a>(
    now: Instant,
    holder: &Request,
    has_passed: bool,
    successor: Option<NodeId>,
    mut waiters: impl Iterator<Item = &'a Request> + Clone,
) -> bool {
    if let Some(successor) = successor
        && waiters
            .clone()
            .any(|waiter| waiter.from.node == successor && can_move(Some(holder), waiter))
    {
        return true;
    }

    let own = Standing::of(holder);
    // A client that has only just been given the lock starts its work first, and a holder with the
    // best standing has no reason to look at the queue.
    if holder.is_acquire() || own == Standing::default() {
        return false;
    }

    // Only the first waiter matters, because it is the one that would get the lock. Otherwise a
    // settled machine could hand the lock to a more preferred one that has only just recovered.
    let Some(next) = waiters.find(|waiter| waiter.from.node != holder.from.node) else {
        return false;
    };

    let Standing { mut fitness, failed_recently, .. } = Standing::of(next);
    // The holder may just be slow to start, as the waiter was. Moving back and forth would keep
    // both from ever finishing.
    if failed_recently && own.fitness.condition == Condition::Failing && !has_passed {
        fitness.condition = Condition::Failing;
    }

    if fitness.is_unable {
        return false;
    }
    if fitness != own.fitness {
        return fitness < own.fitness;
    }

    if is_stranded(next) {
        return false;
    }
    if own.is_stranded && fitness == Fitness::default() && !failed_recently {
        return true;
    }

    let is_preferred = preference(next).zip(preference(holder)).is_some_and(|(new, old)| new < old);
    is_preferred && is_settled(now, next)
}

/// The services that have recently failed on this node while it held their lock.
///
/// The node remembers this because `lock` exits when it hands over a program. A restart of the node
/// forgets it, which at worst brings a lock back early.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentFailures(BTreeMap<LockName, Instant>);

impl RecentFailures {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Records the failure of a holder, or marks an unchecked candidate whose machine has failed recently.
    pub(super) fn apply(
        &mut self,
        now: Instant,
        lock: LockName,
        op: LockOp,
        candidate: &mut Candidate,
    ) {
        match (op, candidate.health) {
            (_, Health::Unchecked) => {
                candidate.failed_recently = self.0.get(&lock).is_some_and(|&until| now < until);
            }
            (LockOp::Renew { .. } | LockOp::Release { .. }, Health::Failing)
                if candidate.has_program =>
            {
                self.0.retain(|_, until| now < *until);
                if self.0.len() < MAX_LOCKS {
                    self.0.insert(lock, now + FAILURE_MEMORY);
                }
            }
            _ => {}
        }
    }
}
