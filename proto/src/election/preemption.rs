//! Preemption: moving leadership to a higher-priority voter, with hysteresis.
//!
//! Raft has no priorities. Here the leader compares itself with the other voters at every
//! heartbeat, and starts an ordinary leadership transfer once no [`PreemptionBlock`] remains.
//! Setting `failback` to false disables preemption.
//!
//! # Invariants
//!
//! 1. Preemptions are at least `preempt_min_interval` apart. The interval doubles, up to an hour,
//!    after each preemption that does not last.
//! 2. A voter that misses a heartbeat, or stops outranking the leader, starts its waiting period
//!    again.
//! 3. A voter that cannot take over does not block the others: the next in priority is tried if a
//!    higher-priority voter is not ready or misses heartbeats. The next in priority does wait for a
//!    higher-priority voter that is only waiting out its delay.
//! 4. A voter does not preempt while it is ahead of the leader, or of another voter that could
//!    preempt, only because that one is still warming up. It would have to give leadership back.

use ringrift_wire::{NodeId, Priority};
use std::collections::BTreeMap;

use super::context::Context;
use super::peers::Successor;
use super::ranking::{outranks_only_by_uptime, rank, settled};
use crate::time::Instant;

/// How many consecutive heartbeats a voter must acknowledge before it can preempt.
const REQUIRED_HEARTBEATS: u32 = 10;

/// The leader's own timestamps, which constrain when it may be preempted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    pub(super) since: Instant,
    pub(super) next_heartbeat: Instant,
    pub(super) no_transfer_before: Instant,
}

/// Tracks how long each other voter has outranked this leader and acknowledged its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Challengers(BTreeMap<NodeId, Challenger>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Challenger {
    outranks_since: Option<Instant>,
    /// Consecutive heartbeats acknowledged.
    acknowledged: u32,
    acknowledged_current: bool,
}

/// The condition that delays a preemption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreemptionBlock {
    /// The voter is suspected, or does not acknowledge heartbeats.
    Unreachable,
    /// The voter must acknowledge this many more heartbeats to reach ten in a row.
    Heartbeats(u32),
    /// The voter has not outranked the leader for long enough.
    DelayNotElapsed,
    /// The leader has not led for long enough.
    LeaderTooNew,
    /// The last preemption is too recent.
    RateLimited,
    /// The voter was not ready when it was offered leadership.
    NotReady,
    /// The voter started or stepped down too recently.
    Unsettled,
    /// Nothing delays it: the transfer is in progress.
    InProgress,
}

impl PreemptionBlock {
    /// Returns the identifier used in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Heartbeats(_) => "heartbeats",
            Self::DelayNotElapsed => "better_too_briefly",
            Self::LeaderTooNew => "leader_too_new",
            Self::RateLimited => "rate",
            Self::NotReady => "not_ready",
            Self::Unsettled => "unsettled",
            Self::InProgress => "under_way",
        }
    }
}

/// A pending preemption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preemption {
    /// The highest-ranked voter that outranks the leader.
    pub candidate: NodeId,
    /// The blocking condition that will clear last.
    pub blocked_by: PreemptionBlock,
    /// When that condition clears, if known.
    pub until: Option<Instant>,
}

impl Preemption {
    /// Returns the candidate as the expected successor, unless it is unreachable.
    pub(super) fn successor(self) -> Option<Successor> {
        (self.blocked_by != PreemptionBlock::Unreachable)
            .then_some(Successor { id: self.candidate, at: self.until })
    }
}

impl Challengers {
    /// Records that `id` acknowledged the current heartbeat.
    pub(super) fn record_acknowledgement(&mut self, id: NodeId) {
        self.0.entry(id).or_default().acknowledged_current = true;
    }

    /// Compares each voter with this leader. Called once per heartbeat, before it is sent.
    pub(super) fn compare(&mut self, now: Instant, cx: &Context) {
        let contenders = contenders(now, cx);
        for id in cx.peers.ids() {
            let challenger = self.0.entry(id).or_default();
            challenger.acknowledged = if challenger.acknowledged_current {
                challenger.acknowledged.saturating_add(1)
            } else {
                0
            };
            challenger.acknowledged_current = false;

            // An unresponsive voter never counts as outranking the leader.
            let outranks_leader = challenger.acknowledged > 0
                && contenders.iter().any(|&(contender, _)| contender == id);
            challenger.outranks_since =
                outranks_leader.then(|| challenger.outranks_since.unwrap_or(now));
        }
    }

    /// Returns the conditions that still block preemption by `id`, and when each clears.
    fn blocks(
        &self,
        now: Instant,
        cx: &Context,
        tenure: Tenure,
        id: NodeId,
    ) -> Vec<(Instant, PreemptionBlock)> {
        let (interval, hysteresis) = (cx.params.heartbeat_interval, cx.params.hysteresis);
        let challenger = self.0.get(&id).copied().unwrap_or_default();
        let missing = REQUIRED_HEARTBEATS.saturating_sub(challenger.acknowledged);
        let heartbeats_done_at = tenure.next_heartbeat + interval * missing.saturating_sub(1);
        let outranks_since = challenger.outranks_since.unwrap_or(tenure.next_heartbeat);

        let mut blocks = vec![
            (heartbeats_done_at, PreemptionBlock::Heartbeats(missing)),
            (outranks_since + hysteresis.preempt_delay, PreemptionBlock::DelayNotElapsed),
            (tenure.since + hysteresis.preempt_delay, PreemptionBlock::LeaderTooNew),
            (
                cx.preemptions.next_allowed_at(hysteresis.preempt_min_interval),
                PreemptionBlock::RateLimited,
            ),
            (tenure.no_transfer_before, PreemptionBlock::NotReady),
        ];

        blocks.retain(|(until, block)| match block {
            PreemptionBlock::Heartbeats(missing) => *missing > 0,
            _ => now < *until,
        });
        blocks
    }

    /// Returns the voters that may preempt this leader now, highest priority first. Voters that
    /// miss heartbeats are skipped, but any other block also holds back the voters behind it.
    pub(super) fn ready(&self, now: Instant, cx: &Context, tenure: Tenure) -> Vec<NodeId> {
        let mut targets = Vec::new();
        if !cx.params.hysteresis.failback {
            return targets;
        }

        for (id, priority) in contenders(now, cx) {
            let blocks = if cx.may_preempt(id, priority) {
                self.blocks(now, cx, tenure, id)
            } else {
                continue;
            };
            match blocks.first() {
                None => targets.push(id),
                Some((_, PreemptionBlock::Heartbeats(_))) => {}
                Some(_) => break,
            }
        }
        targets
    }

    /// Describes the pending preemption, or returns `None` if there is none.
    pub(super) fn pending(&self, now: Instant, cx: &Context, tenure: Tenure) -> Option<Preemption> {
        if !cx.params.hysteresis.failback {
            return None;
        }

        let mut outranking = contenders(now, cx);
        outranking
            .retain(|&(id, priority)| !cx.peers.is_gone(id) && cx.is_fit_to_preempt(id, priority));

        let responds = |&&(id, priority): &&(NodeId, Priority)| {
            let challenger = self.0.get(&id).copied().unwrap_or_default();
            cx.may_preempt(id, priority)
                && (challenger.acknowledged_current || challenger.acknowledged > 0)
        };
        let Some(&(candidate, _)) = outranking.iter().find(responds) else {
            let blocked_by = PreemptionBlock::Unreachable;
            let unreachable_preemption =
                |&(candidate, _): &_| Preemption { candidate, blocked_by, until: None };
            // Do not report a voter that already outranks the leader as unsettled: it takes over as
            // soon as it has been responsive for long enough.
            let is_other =
                |next: &Preemption| outranking.iter().all(|&(id, _)| id != next.candidate);
            return upcoming_preemption(now, cx)
                .filter(is_other)
                .or_else(|| outranking.first().map(unreachable_preemption));
        };

        // Report the condition that clears last.
        let last_block =
            self.blocks(now, cx, tenure, candidate).into_iter().max_by_key(|(until, _)| *until);
        let (until, blocked_by) = last_block.unzip();
        let blocked_by = blocked_by.unwrap_or(PreemptionBlock::InProgress);
        Some(Preemption { candidate, blocked_by, until })
    }
}

/// Returns the voters that outrank the leader, highest priority first, except those that invariant 4
/// excludes.
fn contenders(now: Instant, cx: &Context) -> Vec<(NodeId, Priority)> {
    let ranking = cx.ranking(now);
    let mut contenders = Vec::new();
    for &(id, priority) in &ranking {
        if id == cx.setup.id {
            break;
        }

        let will_be_overtaken = ranking.iter().any(|&(other, other_priority)| {
            (other == cx.setup.id || cx.may_preempt(other, other_priority))
                && outranks_only_by_uptime((id, priority), (other, other_priority))
        });
        if !will_be_overtaken {
            contenders.push((id, priority));
        }
    }
    contenders
}

/// Finds a voter that will outrank the leader once its recent start or step-down no longer counts
/// against it.
fn upcoming_preemption(now: Instant, cx: &Context) -> Option<Preemption> {
    let hysteresis = cx.params.hysteresis;
    let own_rank = rank(settled(cx.own_priority(now)), cx.setup.id);
    let candidate = cx.peers.iter().filter_map(|(id, peer)| {
        let priority = peer.priority.filter(|priority| cx.may_preempt(id, *priority))?;
        let rank = rank(settled(priority), id);
        (now < peer.settles_at && rank < own_rank).then_some((rank, id, peer.settles_at))
    });
    let (_, candidate, settles_at) = candidate.min()?;
    let until = (settles_at + hysteresis.preempt_delay)
        .max(cx.preemptions.next_allowed_at(hysteresis.preempt_min_interval));
    Some(Preemption { candidate, blocked_by: PreemptionBlock::Unsettled, until: Some(until) })
}

#[cfg(test)]
mod tests;
