//! Remembers how the programs of recent holders have fared. A *tenure* is the time for which one
//! client holds a lock.
//!
//! A new leader starts without this record. It assumes that an inherited holder has passed its
//! check, so that holder yields anyway if it fails, and a program that keeps failing soon shows again.

use core::time::Duration;
use ringrift_wire::{LockName, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{FAILURE_MEMORY, MAX_LOCKS};
use crate::latest::push_bounded;
use crate::time::Instant;

/// A program keeps failing on a machine if it has failed there this often within [`CRASH_WINDOW`], or
/// if the machine is part of a [`Streak`] of this length.
const CRASH_COUNT: usize = 3;
const CRASH_WINDOW: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Tenures {
    records: BTreeMap<(LockName, NodeId), Record>,
    streaks: BTreeMap<LockName, Streak>,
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

/// Consecutive tenures of one lock, each of which has failed within [`CRASH_WINDOW`]. With many
/// machines or slow crashes, no single machine fails often enough for its [`Record`] to show that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Streak {
    length: usize,
    nodes: BTreeSet<NodeId>,
    ended_at: Instant,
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
    pub(super) fn update_streak(
        &mut self,
        now: Instant,
        lock: LockName,
        node: NodeId,
        since: Instant,
        has_failed: bool,
    ) {
        let earlier = self.streaks.remove(&lock).filter(|streak| streak.is_unbroken(now, since));
        if !has_failed || now.since(since) >= CRASH_WINDOW {
            return;
        }
        let mut streak = earlier.unwrap_or_default();
        streak.length += 1;
        streak.nodes.insert(node);
        streak.ended_at = now;
        self.streaks.retain(|_, streak| now.since(streak.ended_at) < CRASH_WINDOW * 2);
        if self.streaks.len() < MAX_LOCKS {
            self.streaks.insert(lock, streak);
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
        failing
    }
}
