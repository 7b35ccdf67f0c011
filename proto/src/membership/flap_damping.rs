//! Flap damping: keeps a member that repeatedly fails and returns marked as dead until it has been
//! stable for a while.
//!
//! BGP damps routes in the same way [RFC 2439]. A member's first return is accepted immediately, so
//! a healed partition converges within a round trip. A member that dies again soon afterwards must
//! respond without interruption for exponentially longer periods. A restarted process is always
//! accepted.
//!
//! # Invariants
//!
//! 1. [`UNSUPPRESSED_RETURNS`] returns within [`FORGET_INTERVALS`] are accepted immediately. Each
//!    further one is suppressed for twice as long as the previous one, from [`MIN_SUPPRESSION`] up
//!    to [`MAX_SUPPRESSION`] intervals.
//! 2. Members that return together, or were lost together, are not flapping, because the cause is
//!    the network or this node.
//! 3. Suppression is never permanent: a member that responds for the whole period is accepted.
//! 4. The period restarts only after a silence in which a live member would have been declared
//!    dead. A few lost pings are too short for that, and this node's own pauses do not count.

use core::time::Duration;
use ringrift_wire::{NodeId, Update};
use std::collections::BTreeMap;

use super::context::Context;
use super::precedence::{Precedence, compare};
use super::suspicion::TAILSCALE_SILENCE;
use super::{Health, Member};
use crate::rng::Rng;
use crate::time::Instant;

/// Number of returns that are accepted immediately.
const UNSUPPRESSED_RETURNS: u32 = 1;
/// Intervals after which a return is forgotten.
const FORGET_INTERVALS: u32 = 120;
/// Length of the first suppression, in intervals.
const MIN_SUPPRESSION: u32 = 8;
/// Maximum length of a suppression, in intervals.
const MAX_SUPPRESSION: u32 = 128;
/// Silence, in half intervals, that restarts the suppression period. A suppressed member is pinged
/// every interval, so it has then missed three pings, and a lost member is usually dead by then.
const MAX_SILENCE: u32 = 7;
/// Returns within this many intervals count as simultaneous.
const SIMULTANEOUS_RETURN_INTERVALS: u32 = 2;
/// Deaths within this many intervals count as simultaneous.
const SIMULTANEOUS_DEATH_INTERVALS: u32 = 8;
/// Maximum number of suppressed members that are pinged per interval.
const MAX_PINGED: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Suppressed {
    /// The member's latest update, which is applied when the suppression ends.
    update: Update,
    /// When the member's current run of uninterrupted responses started.
    since: Instant,
    /// The start of the current silence. It moves forward when this process is paused.
    last_heard: Instant,
    duration: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct ReturnHistory {
    count: u32,
    last: Option<Instant>,
    /// Whether the member was last lost together with others.
    lost_together: bool,
    suppressed: Option<Suppressed>,
}

/// The decision on a dead member's return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Return {
    Accepted,
    /// Suppression starts now and lasts for this duration.
    Suppressed(Duration),
    StillSuppressed,
}

/// Decides when a dead member is accepted as alive again.
#[derive(Clone, Debug, Default)]
pub(super) struct FlapDamping {
    /// The history of each member that has died at least once.
    returns: BTreeMap<NodeId, ReturnHistory>,
    /// When a return was last accepted immediately.
    last_accepted: Option<Instant>,
}

impl FlapDamping {
    /// Returns when a member's suppression ends, provided that it keeps responding.
    pub(super) fn suppressed_until(&self, id: NodeId) -> Option<Instant> {
        let suppressed = self.returns.get(&id)?.suppressed?;
        Some(suppressed.since + suppressed.duration)
    }

    /// Returns whether a member is suppressed and has replied to one of its last three pings.
    pub(super) fn is_responding(&self, id: NodeId, cx: &Context) -> bool {
        let suppressed = self.returns.get(&id).and_then(|returns| returns.suppressed);
        suppressed.is_some_and(|suppressed| cx.since(suppressed.last_heard) < cx.interval() * 3)
    }

    fn all_suppressed(&self) -> impl Iterator<Item = NodeId> {
        self.returns.iter().filter(|(_, returns)| returns.suppressed.is_some()).map(|(&id, _)| id)
    }

    /// Records that a member has been declared dead.
    pub(super) fn note_loss(&mut self, id: NodeId, cx: &Context) {
        let window = cx.interval() * SIMULTANEOUS_DEATH_INTERVALS;
        let mut others = cx.table.dead_or_unknown().iter().filter(|&&other| other != id);
        let other = others.find(|&&other| {
            cx.table.get(other).is_some_and(|member| {
                member.health == Health::Dead && cx.since(member.since) < window
            })
        });
        for &member in other.into_iter().chain([&id]) {
            self.returns.entry(member).or_default().lost_together = other.is_some();
        }
    }

    /// Handles an update that reports a dead member as alive.
    pub(super) fn on_return(&mut self, update: &Update, cx: &Context) -> Return {
        let now = cx.now;
        let interval = cx.interval();
        let is_recent = |then| now.since(then) < interval * SIMULTANEOUS_RETURN_INTERVALS;
        let returns_with_others = self.last_accepted.is_some_and(is_recent)
            || cx.table.dead_or_unknown().len() > cx.table.reachable();

        let returns = self.returns.entry(update.member).or_default();
        if let Some(suppressed) = &mut returns.suppressed {
            if compare((&suppressed.update).into(), update.into()) == Precedence::Wins {
                suppressed.update = *update;
            }
            return Return::StillSuppressed;
        }

        if returns.last.is_none_or(|last| now.since(last) >= interval * FORGET_INTERVALS) {
            returns.count = 0;
        }
        returns.last = Some(now);

        if !returns_with_others && !returns.lost_together {
            returns.count = returns.count.saturating_add(1);
            if let Some(doublings) = returns.count.checked_sub(UNSUPPRESSED_RETURNS + 1) {
                let duration =
                    interval * (MIN_SUPPRESSION << doublings.min(8)).min(MAX_SUPPRESSION);
                let suppressed =
                    Suppressed { update: *update, since: now, last_heard: now, duration };
                returns.suppressed = Some(suppressed);
                return Return::Suppressed(duration);
            }
        }

        self.last_accepted = Some(now);
        Return::Accepted
    }

    /// Records a datagram from a member. If this ends its suppression, returns the update that was
    /// held back.
    pub(super) fn note_contact(&mut self, id: NodeId, cx: &Context) -> Option<Update> {
        self.returns.get(&id)?.suppressed?;
        let max_silence = self.max_silence(cx.table.get(id)?, cx);

        let returns = self.returns.get_mut(&id)?;
        let suppressed = returns.suppressed.as_mut()?;
        if cx.since(suppressed.last_heard) > max_silence {
            suppressed.since = cx.now;
        }
        suppressed.last_heard = cx.now;

        if cx.now < suppressed.since + suppressed.duration {
            return None;
        }
        returns.last = Some(cx.now);
        returns.suppressed.take().map(|suppressed| suppressed.update)
    }

    /// Returns how long a suppressed member may be silent before its period restarts (invariant 4).
    fn max_silence(&self, member: &Member, cx: &Context) -> Duration {
        // With many suppressed members, it takes several intervals to ping them all.
        let turns = self.all_suppressed().count().div_ceil(MAX_PINGED);
        let turns = u32::try_from(turns).unwrap_or(u32::MAX);
        let silence = cx.interval() / 2 * MAX_SILENCE.saturating_mul(turns);

        if member.may_be_changing_path(&cx.shared_lan) {
            return silence.max(TAILSCALE_SILENCE.min(cx.params.peer_timeout));
        }
        silence
    }

    /// Deducts a pause of this process from each silence, because it has sent no pings meanwhile.
    pub(super) fn note_pause(&mut self, pause: Duration) {
        for returns in self.returns.values_mut() {
            if let Some(suppressed) = &mut returns.suppressed {
                suppressed.last_heard = suppressed.last_heard + pause;
            }
        }
    }

    /// Ends the suppression of a member that has restarted or left.
    pub(super) fn end_suppression(&mut self, id: NodeId) {
        if let Some(returns) = self.returns.get_mut(&id) {
            returns.suppressed = None;
        }
    }

    /// Drops the state of a member that was removed from the table.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.returns.remove(&id);
    }

    /// Returns the suppressed members to ping in this interval, so that they can show that they are
    /// stable.
    pub(super) fn to_ping(&self, rng: &mut Rng) -> Vec<NodeId> {
        let suppressed: Vec<NodeId> = self.all_suppressed().collect();
        if suppressed.len() <= MAX_PINGED {
            return suppressed;
        }
        let start = rng.below(suppressed.len() as u64) as usize;
        suppressed.iter().chain(&suppressed).copied().skip(start).take(MAX_PINGED).collect()
    }
}
