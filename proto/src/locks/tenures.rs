//! Remembers how the programs of recent holders have fared. A *tenure* is the time for which one
//! client holds a lock.
//!
//! A new leader starts without this record. It assumes that an inherited holder has passed its
//! check, so that holder yields anyway if it fails, and a program that keeps failing soon shows again.

use core::time::Duration;
use ringrift_wire::{LockName, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::placement::Standing;
use super::{FAILURE_MEMORY, MAX_LOCKS};
use crate::latest::push_bounded;
use crate::time::Instant;

/// A program keeps failing on a machine if it has failed there this often within [`CRASH_WINDOW`], or
/// if the machine is part of a [`Streak`] of this length.
const CRASH_COUNT: usize = 3;

/// A run that has lasted this long is not part of a crash loop, however it ends.
pub const CRASH_WINDOW: Duration = Duration::from_secs(300);

const MIN_RECOVERY_TIME: Duration = Duration::from_secs(45);

/// Returns how long a run must last to show that a program has recovered from a failed run of this
/// length.
#[must_use]
pub fn recovery_time(failed_run: Duration, minimum: Duration) -> Duration {
    failed_run.saturating_mul(2).max(minimum).min(CRASH_WINDOW)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Tenures {
    records: BTreeMap<(LockName, NodeId), Record>,
    streaks: BTreeMap<LockName, Streak>,
    /// The latest failure of each lock's program, unless a tenure has ended after recovering from it.
    last_failures: BTreeMap<LockName, Failure>,
    /// When a program last released each lock while it was serving.
    completions: BTreeMap<LockName, Instant>,
    /// When each lock last returned to a machine because its program had worked there.
    returns: BTreeMap<LockName, Instant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Record {
    ended_at: Instant,
    has_passed: bool,
    /// The latest failures, oldest first.
    failures: VecDeque<Instant>,
}

impl Record {
    fn keeps_failing(&self, now: Instant) -> bool {
        self.failures.iter().filter(|&&at| now.since(at) < CRASH_WINDOW).count() >= CRASH_COUNT
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Failure {
    at: Instant,
    recovery_time: Duration,
}

impl Failure {
    /// Returns whether a tenure that has lasted from `since` until `now` is a recovery.
    fn is_overcome(self, now: Instant, since: Instant) -> bool {
        // `since` is derived from the holder's clock, and may drift to before the previous tenure's end.
        now.since(since.max(self.at)) >= self.recovery_time
    }
}

/// Consecutive tenures of one lock, each of which has failed within [`CRASH_WINDOW`]. With many
/// machines or slow crashes, no single machine fails often enough for its [`Record`] to show that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Streak {
    length: usize,
    nodes: BTreeSet<NodeId>,
    ended_at: Instant,
    /// The standing of the first waiter at each of the last two failures.
    successors: [Option<Standing>; 2],
}

impl Streak {
    /// Returns whether a tenure that has lasted from `since` until `now` can still extend the streak.
    /// A long gap before it means that the program was stopped, or that it worked until its machine
    /// was lost.
    fn is_unbroken(&self, now: Instant, since: Instant) -> bool {
        since.since(self.ended_at) < CRASH_WINDOW && now.since(since) < CRASH_WINDOW
    }
}

impl Tenures {
    /// Extends or ends the streak of `lock`, whose holder since `since` has just released it.
    /// `successor` is the standing of the first waiter.
    pub(super) fn update_streak(
        &mut self,
        now: Instant,
        lock: LockName,
        node: NodeId,
        since: Instant,
        has_failed: bool,
        successor: Option<Standing>,
    ) {
        if has_failed {
            self.record_failure(now, lock, now.since(since));
        }

        let earlier = self.streaks.remove(&lock).filter(|streak| streak.is_unbroken(now, since));
        if !has_failed || now.since(since) >= CRASH_WINDOW {
            return;
        }

        let mut streak = earlier.unwrap_or_default();
        streak.length += 1;
        streak.nodes.insert(node);
        streak.ended_at = now;
        streak.successors = [streak.successors[1], successor];

        self.streaks.retain(|_, streak| now.since(streak.ended_at) < CRASH_WINDOW * 2);
        if self.streaks.len() < MAX_LOCKS {
            self.streaks.insert(lock, streak);
        }
    }

    fn record_failure(&mut self, now: Instant, lock: LockName, run_time: Duration) {
        self.last_failures
            .retain(|&other, failure| other != lock && now.since(failure.at) < CRASH_WINDOW * 2);
        if self.last_failures.len() < MAX_LOCKS {
            let recovery_time = recovery_time(run_time, MIN_RECOVERY_TIME);
            self.last_failures.insert(lock, Failure { at: now, recovery_time });
        }
    }

    /// Makes a recovery outlast the tenure that began at `since` and has just ended, so that moving a
    /// recovered program does not report it again.
    pub(super) fn keep_recovery(&mut self, now: Instant, lock: LockName, since: Instant) {
        if self.has_recovered(now, lock, since) {
            self.last_failures.remove(&lock);
        }
    }

    fn has_recovered(&self, now: Instant, lock: LockName, since: Instant) -> bool {
        self.last_failures.get(&lock).is_none_or(|failure| failure.is_overcome(now, since))
    }

    /// Returns whether a waiter would get `lock` if its program went on failing.
    ///
    /// A client is not in the queue when it fails, so the best one gets at most every other turn. A
    /// waiter is passed over only if it ranks below two successors in a row.
    pub(super) fn gets_a_turn(&self, lock: LockName, waiter: Standing) -> bool {
        if waiter.fitness.is_unable {
            return false;
        }
        match self.streaks.get(&lock).map(|streak| streak.successors) {
            Some([Some(earlier), Some(later)]) => waiter <= earlier.max(later),
            _ => true,
        }
    }

    /// Records the end of a tenure. A program may have passed its check first, and failed later.
    pub(super) fn record_end(
        &mut self,
        now: Instant,
        lock: LockName,
        node: NodeId,
        has_passed: bool,
        has_failed: bool,
    ) {
        self.records.retain(|_, record| now.since(record.ended_at) < FAILURE_MEMORY);
        let earlier = self.records.remove(&(lock, node));
        let mut failures = earlier.map(|record| record.failures).unwrap_or_default();
        if has_failed {
            push_bounded(&mut failures, CRASH_COUNT, now);
        }

        if !failures.is_empty() && self.records.len() < MAX_LOCKS {
            self.records.insert((lock, node), Record { ended_at: now, has_passed, failures });
        }
    }

    /// Returns whether a holder that has never passed its check should give `lock` back to `node`.
    /// The rate is limited, so that a program that is slow to start everywhere gets to finish.
    pub(super) fn may_return(&self, now: Instant, lock: LockName, node: NodeId) -> bool {
        if self.returns.get(&lock).is_some_and(|&at| now.since(at) < FAILURE_MEMORY) {
            return false;
        }
        self.records.get(&(lock, node)).is_some_and(|record| record.has_passed)
    }

    pub(super) fn record_completion(&mut self, now: Instant, lock: LockName) {
        self.completions.retain(|&other, at| other != lock && now.since(*at) < FAILURE_MEMORY);
        if self.completions.len() < MAX_LOCKS {
            self.completions.insert(lock, now);
        }
    }

    pub(super) fn completed_at(&self, lock: LockName) -> Option<Instant> {
        self.completions.get(&lock).copied()
    }

    pub(super) fn record_return(&mut self, now: Instant, lock: LockName) {
        self.returns.retain(|_, at| now.since(*at) < FAILURE_MEMORY);
        self.returns.insert(lock, now);
    }

    /// Returns the machines on which each lock's program keeps failing. `held_since` returns when a
    /// lock's current tenure began.
    pub(super) fn failing_nodes(
        &self,
        now: Instant,
        held_since: impl Fn(LockName) -> Option<Instant>,
    ) -> BTreeMap<LockName, Vec<NodeId>> {
        let mut failing: BTreeMap<LockName, Vec<NodeId>> = BTreeMap::new();
        for (&(lock, node), record) in &self.records {
            if record.keeps_failing(now) {
                failing.entry(lock).or_default().push(node);
            }
        }

        for (&lock, streak) in &self.streaks {
            let since = held_since(lock).unwrap_or(now);
            if streak.length >= CRASH_COUNT && streak.is_unbroken(now, since) {
                failing.entry(lock).or_default().extend(&streak.nodes);
            }
        }

        failing.retain(|&lock, _| !self.has_recovered(now, lock, held_since(lock).unwrap_or(now)));
        failing
    }
}
