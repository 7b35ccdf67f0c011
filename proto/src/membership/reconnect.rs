//! Pings unreachable members, so that a partition heals automatically. At startup this covers all
//! configured members, and later the dead ones.
//!
//! # Invariants
//!
//! 1. At most one dead or unknown member is pinged per interval, or two while most members are
//!    dead. Each is pinged at most once every [`MAX_SPACING_INTERVALS`] intervals, or more often in
//!    small clusters. Configured members that have left are pinged only when no dead member is due,
//!    and [`LEFT_SPACING_FACTOR`] times less often. Unconfigured members that have left are never
//!    pinged.
//! 2. Local health does not slow reconnection. A partitioned node has the worst score, but should
//!    be the first to notice that the partition has healed.

use core::ops::Bound;
use core::time::Duration;
use ringrift_wire::NodeId;

use super::context::Context;
use super::flap_damping::FlapDamping;
use super::{Health, Member};
use crate::time::Instant;

/// Upper bound, in intervals, on the spacing between pings to one dead member.
const MAX_SPACING_INTERVALS: u32 = 4;
/// Spacing multiplier for a configured member that has left. Pinging it is rarely necessary: it
/// pings the voters itself when it returns, which fails only if all of them were down too.
const LEFT_SPACING_FACTOR: u32 = 4;
/// Maximum number of dead members examined per attempt.
const MAX_CONSIDERED: usize = 32;
/// Number of dead members to ping immediately when one of them returns.
const PINGS_AFTER_RETURN: usize = 8;
/// Maximum number of configured non-voters that are pinged in the first interval.
const MAX_JOIN_PINGS: usize = 64;

/// Schedules pings to unreachable members.
#[derive(Clone, Debug)]
pub(super) struct Reconnect {
    /// The pings of the first interval, with the earliest last.
    join_pings: Vec<(Instant, NodeId)>,
    next_attempt: Instant,
    /// The dead member that was examined last.
    cursor: Option<NodeId>,
}

impl Reconnect {
    /// Schedules the startup pings. Voters are pinged immediately, and twice more in the first
    /// interval unless they respond. Other members are pinged once, at a random time in that
    /// interval.
    pub(super) fn new(cx: &mut Context) -> Self {
        let now = cx.now;
        let interval = cx.interval();
        let (voters, others): (Vec<_>, Vec<_>) = cx.table.iter().partition(|member| member.voter);
        let times = [now, now + interval / 4, now + interval / 2];
        let voters = voters.iter().flat_map(|voter| times.map(|at| (at, voter.id)));
        let mut join_pings: Vec<_> = voters.collect();
        let mut others: Vec<NodeId> = others.iter().map(|member| member.id).collect();
        cx.rng.shuffle(&mut others);
        let others = others.into_iter().take(MAX_JOIN_PINGS);
        join_pings.extend(others.map(|other| (now + cx.rng.duration_below(interval), other)));
        join_pings.sort_unstable_by(|left, right| right.cmp(left));
        Self { join_pings, next_attempt: now, cursor: None }
    }

    pub(super) fn next_join_ping(&self) -> Option<Instant> {
        self.join_pings.last().map(|ping| ping.0)
    }

    /// Returns the next member whose startup ping is due.
    pub(super) fn take_join_ping(&mut self, now: Instant) -> Option<NodeId> {
        self.join_pings.pop_if(|(at, _)| *at <= now).map(|ping| ping.1)
    }

    /// Returns when the next attempt is due, or `None` if all members are reachable.
    pub(super) fn next_attempt(&self, cx: &Context) -> Option<Instant> {
        let all_reachable =
            cx.table.dead_or_unknown().is_empty() && cx.table.left_but_configured().is_empty();
        (!all_reachable).then_some(self.next_attempt)
    }

    /// Returns the members to ping now.
    pub(super) fn due(&mut self, damping: &FlapDamping, cx: &mut Context) -> Vec<NodeId> {
        if self.next_attempt(cx).is_none_or(|at| cx.now < at) {
            return Vec::new();
        }

        let interval = cx.interval();
        let reachable = cx.table.reachable();
        let most_are_lost = cx.table.dead_or_unknown().len() > reachable;
        self.next_attempt = cx.now + interval / if most_are_lost { 2 } else { 1 };

        let mut due = damping.to_ping(&mut cx.rng);
        due.retain(|&id| attempt(id, interval / 2, damping, cx));

        // The fewer nodes remain reachable, the more often each of them pings a dead member.
        let spacing = interval * (reachable / 4).clamp(1, MAX_SPACING_INTERVALS as usize) as u32;
        let dead = self.due_dead_members(1, spacing, damping, cx);
        if dead.is_empty() {
            let spacing = spacing * LEFT_SPACING_FACTOR;
            let departed = cx.table.left_but_configured().iter().filter_map(|&id| cx.table.get(id));
            let oldest = departed.min_by_key(|member| member.last_attempt.max(Some(member.since)));
            let oldest =
                oldest.filter(|member| cx.since(member.since) >= spacing).map(|member| member.id);
            due.extend(oldest.filter(|&id| attempt(id, spacing, damping, cx)));
        }

        due.extend(dead);
        due
    }

    /// Returns the members to ping after a dead member has returned, since others may be back too.
    pub(super) fn after_return(&mut self, damping: &FlapDamping, cx: &mut Context) -> Vec<NodeId> {
        self.due_dead_members(PINGS_AFTER_RETURN, cx.interval() / 8, damping, cx)
    }

    /// Returns up to `count` dead or unknown members that are due for a ping.
    fn due_dead_members(
        &mut self,
        count: usize,
        spacing: Duration,
        damping: &FlapDamping,
        cx: &mut Context,
    ) -> Vec<NodeId> {
        let lost = cx.table.dead_or_unknown();
        let after = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let rotated = lost.range((after, Bound::Unbounded)).chain(lost);
        let considered: Vec<_> = rotated.copied().take(MAX_CONSIDERED.min(lost.len())).collect();
        let considered = considered.into_iter().inspect(|&id| self.cursor = Some(id));
        considered.filter(|&id| attempt(id, spacing, damping, cx)).take(count).collect()
    }
}

/// Records a reconnection attempt and returns `true` if the member is unreachable and the last
/// attempt was at least `gap` ago.
pub(super) fn attempt(id: NodeId, gap: Duration, damping: &FlapDamping, cx: &mut Context) -> bool {
    let now = cx.now;
    let is_due = |member: &Member| {
        (matches!(member.health, Health::Unknown | Health::Dead) || member.is_away())
            && member.address().is_some()
            && member.last_attempt.is_none_or(|last| now.since(last) >= gap)
    };
    if !cx.table.get(id).is_some_and(is_due) {
        return false;
    }

    cx.table.edit(id, |member| {
        // Rotate through the addresses, unless the member responds and is only suppressed by flap
        // damping.
        if member.last_attempt.is_some() && damping.suppressed_until(id).is_none() {
            member.addrs.try_next();
        }
        member.last_attempt = Some(now);
    });
    true
}
