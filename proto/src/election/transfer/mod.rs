//! Leadership transfer: the protocol, and the state that the leader keeps during and after it.
//!
//! Step-down, transfer, forced election, drain, preemption, shutdown and failed leader work all
//! move leadership with the same exchange:
//!
//! ```text
//! leader                                  target               other voters
//!   |-- TransferRequest ------------------->|-- PreVote ------------->|
//!   |<------------------------ PreVote -----|                         |
//!   |-- PreVoteReply ---------------------->|<-------- PreVoteReply --|
//!   |<------------------ TransferReply -----|                         |
//!   | stops its work, releases the term     |                         |
//!   |-- TimeoutNow ------------------------>|-- VoteRequest --------->|
//! ```
//!
//! `TimeoutNow` comes from Raft's leadership transfer. As in Raft, the leader waits for the target
//! to catch up, here with the lock table. It also asks the target to verify that it could win.
//! Unlike in Raft, the leader resigns *before* sending `TimeoutNow`, and sends it to every voter.
//! The message frees no more promises than a `Release` does, so a transfer cannot undermine
//! [`super::safety`].
//!
//! # Invariants
//!
//! 1. Nothing changes until a successor is ready: the leader remains leader and renews its lease.
//!    It resigns without a successor only if it has to anyway (on shutdown, or when its work has
//!    failed).
//! 2. Leader work is asked to stop before the term is released. Its deadline lies within the
//!    current lease, unless the transfer is planned and the lease is renewed meanwhile.
//! 3. A leader that has asked its work to stop never outlives its lease. It releases the term once
//!    the work has stopped, and stops renewing the lease once the work is overdue.
//! 4. A leader that can stay does not hand over to a *lagging* voter, one that has not caught up
//!    with the lock table or cannot write it, nor to anyone while a majority is lagging. The new
//!    leader would renew no lock until it had fetched the table and committed a change. A leader
//!    that is stopping or has a fault of its own merely prefers the other voters.

use core::time::Duration;
use ringrift_wire::{Eligibility, Message, NodeId, TimeoutNow, TransferRejection, TransferRequest};
use std::collections::{BTreeMap, BTreeSet};

pub(super) mod target;

use super::context::Context;
use super::peers::MAX_RTT;
use super::retry::Backoff;
use super::{Event, LossCause, PeerHealth, Refused, Reply, TransferOutcome};
use crate::time::Instant;

/// The longest time from a command that moves leadership to its reply, not counting the time that
/// leader work takes to stop.
pub const MAX_TRANSFER_DURATION: Duration = Timeouts { rtt: MAX_RTT }.forwarded();
/// Bounds the search for a successor during shutdown. See [`Timeouts::shutdown_search`].
const SHUTDOWN_SEARCH_TIMEOUT: Duration = Duration::from_millis(100);
/// How long leader work has to stop during a shutdown that is not planned.
pub const SHUTDOWN_WORK_TIMEOUT: Duration = Duration::from_millis(700);
/// The part of a successor's head start that covers its disk writes. See [`head_start`].
const HEAD_START: Duration = Duration::from_millis(100);

/// The timeouts of a transfer. Each is a fixed allowance for disks and scheduling, plus the round
/// trips of its step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    rtt: Duration,
}

impl Timeouts {
    pub(super) fn of(cx: &Context) -> Self {
        Self { rtt: cx.peers.slowest_rtt() }
    }

    const fn with_round_trips(self, fixed_ms: u64, count: u32) -> Duration {
        Duration::from_millis(fixed_ms).saturating_add(self.rtt.saturating_mul(count))
    }

    /// How long the target polls for a quorum: a pre-vote and one retry. This ends before
    /// [`Timeouts::ready`], so that the leader receives the reason for a failure.
    const fn quorum(self) -> Duration {
        self.with_round_trips(450, 2)
    }

    /// How long one target has to report that it is ready.
    pub(super) const fn ready(self) -> Duration {
        self.with_round_trips(500, 3)
    }

    /// Bounds the whole search for a successor. Even at [`MAX_RTT`], a second target can be tried
    /// if the first does not respond.
    const fn search(self) -> Duration {
        self.with_round_trips(4_000, 3)
    }

    /// Bounds the search during shutdown. It allows for the target's poll, as far as the process can
    /// still exit within a second.
    fn shutdown_search(self) -> Duration {
        SHUTDOWN_SEARCH_TIMEOUT + self.rtt.min(SHUTDOWN_SEARCH_TIMEOUT)
    }

    /// How long the former leader waits for the successor's election and first heartbeat.
    const fn election(self) -> Duration {
        self.with_round_trips(4_000, 2)
    }

    /// How long a follower waits for the leader to carry out a forced election.
    pub(super) const fn forwarded(self) -> Duration {
        self.search()
            .saturating_add(self.election())
            .saturating_add(self.with_round_trips(1_000, 1))
    }
}

/// A leadership transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) cause: LossCause,
    /// The term being given up.
    pub(super) term: u64,
    /// The ID of the command that started the transfer.
    pub(super) reply_to: Option<u64>,
    /// The only acceptable successor, if the operator named one.
    pub(super) named_target: Option<NodeId>,
    /// The targets tried so far and why each declined; `None` if it did not reply.
    pub(super) attempted: BTreeMap<NodeId, Option<TransferRejection>>,
    /// No further target is tried after this time.
    pub(super) search_deadline: Instant,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for a lagging target to catch up.
    CatchingUp { until: Instant },
    /// Waiting for a target to report that it is ready.
    Requesting { to: NodeId, request_id: u64, retry: Backoff, until: Instant },
    /// Waiting for leader work to stop by the deadline `by`. `to` is the successor, if there is
    /// one.
    StoppingWork { to: Option<NodeId>, by: Instant },
    /// Leader work has missed its deadline and is still running.
    Overdue { to: Option<NodeId> },
}

/// The effect of a transfer step on leadership.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Continue,
    /// Leader work has stopped, or there is none: release the term.
    Resign,
}

impl Transfer {
    /// Creates a transfer that has not tried any target yet.
    pub(super) fn new(
        now: Instant,
        cx: &Context,
        cause: LossCause,
        term: u64,
        named: Option<NodeId>,
        reply_to: Option<u64>,
    ) -> Self {
        let search_timeout = if cause == LossCause::Stopped {
            Timeouts::of(cx).shutdown_search()
        } else {
            Timeouts::of(cx).search()
        };

        Self {
            cause,
            term,
            reply_to,
            named_target: named,
            attempted: BTreeMap::new(),
            search_deadline: now + search_timeout,
            stage: Stage::StoppingWork { to: None, by: now },
        }
    }

    /// Returns whether leader work has missed its deadline, after which the lease is no longer
    /// renewed.
    pub(super) const fn is_overdue(&self) -> bool {
        matches!(self.stage, Stage::Overdue { .. })
    }

    /// Returns whether no successor has been chosen yet, so that nothing has changed.
    pub(super) const fn is_searching(&self) -> bool {
        matches!(self.stage, Stage::CatchingUp { .. } | Stage::Requesting { .. })
    }

    /// Returns whether `target` may not take over while the voters in `lagging` are (invariant 4).
    pub(super) fn is_held_back(
        &self,
        cx: &Context,
        lagging: &BTreeSet<NodeId>,
        target: NodeId,
    ) -> bool {
        let consequences = self.cause.consequences();
        let leader_can_stay = consequences.is_planned && !consequences.is_abnormal;
        let current_count = cx.voters().ids().filter(|id| !lagging.contains(id)).count();
        leader_can_stay && (lagging.contains(&target) || current_count < cx.voters().quorum())
    }

    /// Returns until when to wait for a lagging target, which then still has time to get ready.
    ///
    /// Only a command waits. An automatic transfer is retried anyway, and would meanwhile block the
    /// voter change that replaces a voter with a failed disk.
    pub(super) fn catch_up_deadline(&self, cx: &Context) -> Option<Instant> {
        let is_requested = self.reply_to.is_some() || self.cause == LossCause::Triggered;
        is_requested.then(|| self.search_deadline - Timeouts::of(cx).ready())
    }

    /// Returns the chosen successor, if any.
    pub(super) const fn successor(&self) -> Option<NodeId> {
        match self.stage {
            Stage::CatchingUp { .. } | Stage::Requesting { .. } => None,
            Stage::StoppingWork { to, .. } | Stage::Overdue { to } => to,
        }
    }

    /// Replaces a successor that failed or became unhealthy while leader work was stopping. The
    /// highest-ranked remaining voter takes its place without a readiness check, preferably one
    /// that is not lagging. A successor named by the operator is never replaced.
    pub(super) fn replace_ineligible_successor(
        &mut self,
        now: Instant,
        cx: &Context,
        lagging: &BTreeSet<NodeId>,
    ) {
        if let Stage::StoppingWork { to: Some(to), .. } | Stage::Overdue { to: Some(to) } =
            &mut self.stage
            && self.named_target.is_none()
        {
            let mut eligible = cx.relief_targets(now);
            if self.cause == LossCause::Unhealthy {
                eligible.extend(cx.last_resorts(now));
            }
            if eligible.is_empty() {
                eligible = cx.transfer_targets(now);
                if eligible.iter().any(|&id| cx.succession.allows(id)) {
                    eligible.retain(|&id| cx.succession.allows(id));
                }
            }
            if let Some(&best) = eligible.iter().min_by_key(|id| lagging.contains(id))
                && !eligible.contains(to)
            {
                *to = best;
            }
        }
    }

    /// Replies to the command that started this transfer, if any.
    pub(super) fn reply(&mut self, cx: &mut Context, reply: Reply) {
        if let Some(command_id) = self.reply_to.take() {
            cx.out.reply(command_id, reply);
        }
    }

    /// Fails the command because this transfer cannot continue. `refusal` is the reply if nothing
    /// has changed yet, which is never true of a drain: it is stored before its transfer begins.
    pub(super) fn reply_interrupted(&mut self, cx: &mut Context, refusal: Reply) {
        let reply = if self.cause == LossCause::Drained {
            Reply::Refused(Refused::DrainUnconfirmed)
        } else if self.is_searching() {
            refusal
        } else {
            Reply::Refused(Refused::TransferUnconfirmed)
        };
        self.reply(cx, reply);
    }

    /// Fails the pending `drain` command because the voter was resumed. Returns whether this
    /// transfer is a drain.
    pub(super) fn reply_resumed(&mut self, cx: &mut Context) -> bool {
        let is_drain = self.cause == LossCause::Drained;
        if is_drain {
            self.reply(cx, Reply::Refused(Refused::Resumed));
        }
        is_drain
    }

    /// Emits [`Event::TransferEnded`].
    pub(super) fn report(&self, cx: &mut Context, outcome: TransferOutcome) {
        let to = self.successor().filter(|_| outcome == TransferOutcome::HandedOver);
        cx.out.notify(Event::TransferEnded { term: self.term, cause: self.cause, to, outcome });
    }

    /// Explains, for each possible target, why it did not take over.
    pub(super) fn why_not_ready(
        &self,
        now: Instant,
        cx: &Context,
        lagging: &BTreeSet<NodeId>,
    ) -> String {
        let others =
            cx.peers.iter().filter(|(id, _)| self.named_target.is_none_or(|named| named == *id));
        let reasons = others.map(|(id, peer)| {
            let reason = match (self.attempted.get(&id), peer.health) {
                (Some(Some(reason)), _) => reason.as_str(),
                (Some(None), _) => "no response",
                (None, PeerHealth::Suspected(_) | PeerHealth::Gone(_)) => "unreachable",
                (None, _) => match cx.priority_of(now, id).eligibility {
                    Eligibility::Drained => "drained; run `ringrift-p2p resume` on it",
                    Eligibility::NeverLeads => "configured never to lead",
                    Eligibility::WorkFailed => "its leader work failed",
                    Eligibility::Eligible | Eligibility::Unhealthy if lagging.contains(&id) => {
                        "it has not caught up with the lock table, or cannot write it"
                    }
                    Eligibility::Eligible | Eligibility::Unhealthy
                        if self.is_held_back(cx, lagging, id) =>
                    {
                        "a majority of the voters has not stored the lock table"
                    }
                    Eligibility::Unhealthy => "also unhealthy",
                    Eligibility::Eligible => "not tried",
                },
            };
            format!("{id} ({reason})")
        });

        let reasons: Vec<String> = reasons.collect();
        if reasons.is_empty() { "there is no other voter".to_owned() } else { reasons.join(", ") }
    }
}

/// A former leader's wait for its successor. It resends `TimeoutNow`, and replies to the operator
/// once a new leader is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AwaitedSuccessor {
    transfer: Transfer,
    retry: Backoff,
    until: Instant,
}

impl AwaitedSuccessor {
    /// Starts waiting after `transfer` has ended this node's leadership.
    pub(super) fn new(now: Instant, cx: &Context, transfer: Transfer) -> Self {
        let timeout = Timeouts::of(cx).election();
        let mut retry = Backoff::new(now, cx.peers.rtt_budget(), timeout);
        retry.record_attempt(now);
        Self { transfer, retry, until: now + timeout }
    }

    pub(super) fn cancel_drain(&mut self, cx: &mut Context) {
        self.transfer.reply_resumed(cx);
    }

    /// Resends `TimeoutNow` when due. Returns whether the wait is over.
    pub(super) fn tick(&mut self, now: Instant, cx: &mut Context) -> bool {
        let Self { transfer, retry, until } = self;
        let leader = cx.leader_and_term(now).filter(|&(_, term)| term > transfer.term);
        if leader.is_some() || now >= *until {
            let (leader, term) =
                leader.map_or((None, transfer.term), |(id, term)| (Some(id), term));
            let note = outcome_note(leader, transfer.named_target);
            transfer.reply(cx, Reply::Done { leader, term, note });
            return true;
        }

        if retry.take_if_due(now)
            && let Some(successor) = transfer.successor()
        {
            let preemption = transfer.cause == LossCause::Preempted;
            send_timeout_now(cx, transfer.term, successor, preemption);
        }

        cx.out.wake_at(retry.next_at().min(*until), "transfer");
        false
    }
}

pub(super) fn send_request(cx: &mut Context, to: NodeId, request_id: u64, term: u64) {
    let set = cx.voters().id;
    cx.out.send(to, Message::TransferRequest(TransferRequest { set, request_id, term }));
}

/// Returns how long the other voters refrain from campaigning after a successor has been named.
pub(super) fn head_start(cx: &Context) -> Duration {
    (HEAD_START + cx.peers.rtt_budget() * 4).min(cx.lease() / 2)
}

/// Sends `TimeoutNow` to every voter, because a voter that has not seen the release cannot vote.
pub(super) fn send_timeout_now(cx: &mut Context, term: u64, successor: NodeId, preemption: bool) {
    let set = cx.voters().id;
    for to in cx.peers.ids() {
        let message = TimeoutNow { set, term, successor, preemption };
        cx.out.send(to, Message::TimeoutNow(message));
    }
}

/// Returns a note for the operator if the transfer did not end as requested.
fn outcome_note(leader: Option<NodeId>, chosen: Option<NodeId>) -> Option<String> {
    if leader.is_none() {
        return Some("the leader resigned, and no new leader is known yet".to_owned());
    }
    chosen.filter(|_| leader != chosen).map(|chosen| {
        format!("{chosen} was ready but did not win the election in time; another voter did")
    })
}

#[cfg(test)]
mod tests;
