//! Leadership transfer, the leader's side.
//!
//! Step-down, transfer, forced election, drain, preemption, a stop and failed work all move
//! leadership in the same way:
//!
//! ```text
//! leader                                  target                  the others
//!   |-- TransferRequest ------------------->|-- would you vote? ----->|
//!   |<------------------ TransferReply -----|<------------------------|
//!   | its work ends, it releases the term
//!   |-- TimeoutNow ------------------------>|-- VoteRequest --------->|
//! ```
//!
//! That no two lead at once is up to [`super::safety`]: TimeoutNow leaves when the leader has
//! resigned, and frees no more than RELEASE does.
//!
//! 1. Until a voter is ready nothing changes: the leader leads on, and renews its lease. Only where
//!    leading has to end anyway (a stop, failed work) does it end without a successor.
//! 2. The leader's work is told to end before the term is released, and is given no longer than the
//!    lease.
//! 3. A leader that has told its work to end leads no longer than its lease, whatever happens. It
//!    releases the term when the work has ended; once the time for that is over, it does not renew
//!    the lease either.

use ::core::time::Duration;
use ringrift_wire::{
    Eligibility, Message, NodeId, TimeoutNow, TransferRejection, TransferReply, TransferRequest,
};
use std::collections::BTreeMap;

pub(super) mod target;

use super::context::Context;
use super::leader_state::LeaderState;
use super::retry::Backoff;
use super::{Event, LossCause, Output, PeerHealth, Refused, Reply, Targets, TransferOutcome};
use crate::time::Instant;

/// How long one voter is given to get ready.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long all of them are given, and how long a successor is waited for.
const MAX_SEARCH: Duration = Duration::from_secs(4);
/// How long a stopping leader looks for a successor.
const STOP_SEARCH: Duration = Duration::from_millis(100);
/// How long the work of a stopping leader may take to end.
const STOP_WORK: Duration = Duration::from_millis(700);
/// How long others leave a successor alone beyond two round trips to a quorum and back: time for
/// its disk.
const HEAD_START: Duration = Duration::from_millis(100);
/// Between two searches of a leader that should not lead and found no voter ready, unless a
/// heartbeat interval is longer.
const SEARCH_AGAIN: Duration = Duration::from_secs(1);

/// A search for a successor, or the end of the work before leadership moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) cause: LossCause,
    /// The term that ends.
    pub(super) term: u64,
    /// The command that asked for it.
    pub(super) reply_to: Option<u64>,
    /// Only this voter will do.
    pub(super) named: Option<NodeId>,
    /// The voters that were asked, and why they are not ready; `None` for no answer.
    tried: BTreeMap<NodeId, Option<TransferRejection>>,
    /// No further voter is asked after this.
    search_ends: Instant,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A voter is asked whether it is ready.
    Requesting { to: NodeId, number: u64, retry: Backoff, until: Instant },
    /// The work of the leader is ending.
    EndingWork { to: Option<NodeId>, by: Instant },
    /// The time for that is over, and it has not ended.
    Overdue { to: Option<NodeId> },
}

/// What a step of a transfer means for leadership.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    LeadOn,
    /// The work has ended, or there is none: release the term.
    Resign,
}

impl Transfer {
    /// Whether the time for the work to end is over: the lease is not renewed any more.
    pub(super) const fn is_overdue(&self) -> bool {
        matches!(self.stage, Stage::Overdue { .. })
    }

    /// Who is to lead next, once the term is released.
    pub(super) const fn successor(&self) -> Option<NodeId> {
        match self.stage {
            Stage::Requesting { .. } => None,
            Stage::EndingWork { to, .. } | Stage::Overdue { to } => to,
        }
    }

    /// Replaces a successor that was ready, and has failed or become unhealthy while the work ended:
    /// by the best of the others, which has not been asked. One that an operator has named stays.
    pub(super) fn replace_unfit_successor(&mut self, now: Instant, cx: &Context) {
        if let Stage::EndingWork { to: Some(to), .. } | Stage::Overdue { to: Some(to) } =
            &mut self.stage
            && self.named.is_none()
        {
            let healthy = cx.healthy_targets(now);
            let fit = if healthy.is_empty() { cx.transfer_targets(now) } else { healthy };
            if let Some(&best) = fit.first()
                && !fit.contains(to)
            {
                *to = best;
            }
        }
    }

    /// Answers the command that asked for this transfer, if there was one.
    pub(super) fn answer(&mut self, cx: &mut Context, reply: Reply) {
        if let Some(number) = self.reply_to.take() {
            cx.out.reply(number, reply);
        }
    }

    /// The voter is resumed; returns whether that concerns this transfer.
    fn answer_resumed(&mut self, cx: &mut Context) -> bool {
        let drains = self.cause == LossCause::Drained;
        if drains {
            self.answer(cx, Reply::Refused(Refused::Resumed));
        }
        drains
    }

    /// Reports how it ended.
    pub(super) fn report(&self, cx: &mut Context, outcome: TransferOutcome) {
        let to = self.successor().filter(|_| outcome == TransferOutcome::Handed);
        cx.out.notify(Event::TransferEnded { term: self.term, cause: self.cause, to, outcome });
    }

    /// The voters that were not asked or not ready, in words.
    fn why_not_ready(&self, now: Instant, cx: &Context) -> String {
        let others = cx.peers.iter().filter(|(id, _)| self.named.is_none_or(|it| it == *id));
        let reasons = others.map(|(id, peer)| {
            let why = match (self.tried.get(&id), peer.health) {
                (Some(Some(why)), _) => why.as_str(),
                (Some(None), _) => "no answer",
                (None, PeerHealth::Suspected(_) | PeerHealth::Gone(_)) => "unreachable",
                (None, _) => match cx.priority_of(now, id).eligibility {
                    Eligibility::Drained => "drained: `ringrift-p2p resume` there",
                    Eligibility::NeverLeads => "configured never to lead",
                    Eligibility::WorkFailed => "its work failed",
                    Eligibility::Unhealthy => "unhealthy, too",
                    Eligibility::Eligible => "not asked",
                },
            };
            format!("{id} ({why})")
        });
        let reasons: Vec<String> = reasons.collect();
        if reasons.is_empty() { "there is no other voter".to_owned() } else { reasons.join(", ") }
    }
}

impl LeaderState {
    /// Starts to look for a successor; only `named` is asked where there is one.
    pub(super) fn start_transfer(
        &mut self,
        now: Instant,
        cx: &mut Context,
        cause: LossCause,
        named: Option<NodeId>,
        reply_to: Option<u64>,
    ) -> Step {
        let stops = cause == LossCause::Stopped;
        if let Some(before) = &mut self.transfer {
            match &mut before.stage {
                Stage::EndingWork { by, .. } if stops => *by = (*by).min(now + STOP_WORK),
                Stage::EndingWork { .. } | Stage::Overdue { .. } => {}
                // A process that ends looks for a successor once.
                Stage::Requesting { .. } if before.cause == LossCause::Stopped => {}
                Stage::Requesting { .. } => {
                    let why = Refused::OtherCause { cause: cause.as_str() };
                    before.answer(cx, Reply::Refused(why));
                    self.transfer = None;
                }
            }
        }
        if self.transfer.is_some() {
            return Step::LeadOn;
        }
        self.transfer = Some(Transfer {
            cause,
            term: self.term,
            reply_to,
            named,
            tried: BTreeMap::new(),
            search_ends: now + if stops { STOP_SEARCH } else { MAX_SEARCH },
            stage: Stage::EndingWork { to: None, by: now },
        });
        self.request_next(now, cx)
    }

    /// Asks the next best voter whether it is ready.
    fn request_next(&mut self, now: Instant, cx: &mut Context) -> Step {
        let Some(transfer) = &self.transfer else { return Step::LeadOn };
        let targets = match transfer.cause.consequences().targets {
            Targets::Better => self.preemption_targets(now, cx),
            Targets::Healthy => cx.healthy_targets(now),
            Targets::Any => cx.transfer_targets(now),
        };
        let Some(transfer) = &mut self.transfer else { return Step::LeadOn };
        let is_open = |id: &NodeId| {
            !transfer.tried.contains_key(id) && transfer.named.is_none_or(|named| named == *id)
        };
        let next = targets.into_iter().find(is_open).filter(|_| now < transfer.search_ends);
        let Some(to) = next else { return self.end_search(now, cx) };
        transfer.tried.insert(to, None);
        let number = cx.out.next_number();
        let mut retry = Backoff::new(now, cx.peers.rtt_budget(), PATIENCE);
        retry.wait(now);
        let until = (now + PATIENCE).min(transfer.search_ends);
        transfer.stage = Stage::Requesting { to, number, retry, until };
        ask(cx, to, number, transfer.term);
        Step::LeadOn
    }

    /// No voter is ready.
    fn end_search(&mut self, now: Instant, cx: &mut Context) -> Step {
        if self.transfer.as_ref().is_some_and(|it| it.cause.consequences().is_certain) {
            return self.end_work(now, cx, None);
        }
        let Some(mut transfer) = self.transfer.take() else { return Step::LeadOn };
        if transfer.cause == LossCause::Triggered {
            self.no_target_at = Some(now);
        }
        self.no_transfer_before = now + SEARCH_AGAIN.max(cx.params.heartbeat_interval);
        transfer.report(cx, TransferOutcome::NoTarget);
        let why = transfer.why_not_ready(now, cx);
        let reply = if transfer.cause == LossCause::Drained {
            let note = format!(
                "drained, and still leading because nobody else is ready: {why}; it hands over as soon as \
                 somebody is"
            );
            Reply::Done { leader: Some(cx.setup.id), term: self.term, note: Some(note) }
        } else if transfer.named.is_some() {
            Reply::Refused(Refused::NamedIsNotReady { why })
        } else {
            Reply::Refused(Refused::NobodyIsReady { why })
        };
        transfer.answer(cx, reply);
        Step::LeadOn
    }

    /// The voter that was asked answers.
    pub(super) fn on_transfer_reply(
        &mut self,
        now: Instant,
        cx: &mut Context,
        from: NodeId,
        reply: &TransferReply,
    ) -> Step {
        let Some(transfer) = &mut self.transfer else { return Step::LeadOn };
        match (transfer.stage, reply.unready) {
            (Stage::Requesting { to, number, .. }, unready)
                if (to, number) == (from, reply.number) =>
            {
                if unready.is_none() {
                    // A quorum of other voters would not do. It is asked again.
                    let counts = reply.set == cx.voters().id;
                    return if counts { self.end_work(now, cx, Some(to)) } else { Step::LeadOn };
                }
                transfer.tried.insert(to, unready);
                self.request_next(now, cx)
            }
            _ => Step::LeadOn,
        }
    }

    /// Tells the leader's work to end, where there is any.
    fn end_work(&mut self, now: Instant, cx: &mut Context, to: Option<NodeId>) -> Step {
        let Some(transfer) = &mut self.transfer else { return Step::LeadOn };
        let grace = cx.params.work_grace;
        let most = if transfer.cause == LossCause::Stopped { STOP_WORK } else { grace };
        let lease_end = cx.safety.lease().map_or(now, |lease| lease.ends_at);
        let planned = cx.params.planned_grace;
        let by = if transfer.cause.consequences().is_planned && planned > grace {
            now + planned
        } else {
            (now + grace.min(most)).min(lease_end)
        };
        transfer.stage = Stage::EndingWork { to, by };
        if grace.is_zero() {
            return Step::Resign;
        }
        cx.out.push(Output::EndWork { term: transfer.term, cause: transfer.cause, by });
        Step::LeadOn
    }

    /// The leader's work of that term has ended.
    pub(super) fn work_ended(&self, term: u64) -> Step {
        match &self.transfer {
            Some(Transfer { stage: Stage::Requesting { .. }, .. }) | None => Step::LeadOn,
            Some(transfer) if transfer.term == term => Step::Resign,
            Some(_) => Step::LeadOn,
        }
    }

    /// Notices that the work was to have ended by now.
    pub(super) fn check_work(&mut self, now: Instant, cx: &mut Context) {
        if let Some(transfer) = &mut self.transfer
            && let Stage::EndingWork { to, by } = transfer.stage
            && now >= by
        {
            transfer.stage = Stage::Overdue { to };
            // The votes of a re-election that is under way would renew the lease.
            cx.safety.give_up();
        }
    }

    /// Does what is due of a transfer; without one, looks for a reason to start one unless
    /// `is_busy`.
    pub(super) fn tick_transfer(&mut self, now: Instant, cx: &mut Context, is_busy: bool) -> Step {
        let mut next = Step::LeadOn;
        if let Some(transfer) = &mut self.transfer {
            if let Stage::Requesting { to, number, retry, until } = &mut transfer.stage {
                if transfer.term != self.term {
                    // The voters were asked about the term before.
                    transfer.term = self.term;
                    transfer.tried.clear();
                    next = self.request_next(now, cx);
                } else if now >= *until || cx.peers.is_gone(*to) {
                    next = self.request_next(now, cx);
                } else if retry.take(now) {
                    ask(cx, *to, *number, transfer.term);
                }
            }
        } else if !is_busy && let Some(cause) = self.reason_to_transfer(now, cx) {
            next = self.start_transfer(now, cx, cause, None, None);
        }
        match self.transfer.as_ref().map(|transfer| transfer.stage) {
            Some(Stage::Requesting { retry, until, .. }) => {
                cx.out.wake_at(retry.next_at().min(until), "transfer");
            }
            Some(Stage::EndingWork { by, .. }) => cx.out.wake_at(by, "transfer"),
            // The lease ends of its own accord.
            Some(Stage::Overdue { .. }) | None => {}
        }
        next
    }

    /// Why this leader should look for a successor of its own accord.
    fn reason_to_transfer(&self, now: Instant, cx: &Context) -> Option<LossCause> {
        if cx.stopping || now < self.no_transfer_before {
            None
        } else if cx.own_priority(now).eligibility.is_excluded() {
            Some(LossCause::Drained)
        } else if cx.voters().next == Some(cx.setup.id) && cx.safety.is_confirmed() {
            // The next leader removes this one from the voters.
            Some(LossCause::SteppedDown)
        } else if cx.store_failed_long_ago(now) {
            Some(LossCause::StoreFailed)
        } else if self.change.is_some() {
            None
        } else if cx.own_priority(now).eligibility == Eligibility::Unhealthy
            && !cx.healthy_targets(now).is_empty()
        {
            Some(LossCause::Unhealthy)
        } else {
            (!self.preemption_targets(now, cx).is_empty()).then_some(LossCause::Preempted)
        }
    }

    /// A drained voter is resumed: a drain that has not ended yet is cancelled, or, where
    /// leadership ends in any case, no longer called done.
    pub(super) fn cancel_drain(&mut self, cx: &mut Context) {
        if let Some(transfer) = &mut self.transfer
            && transfer.answer_resumed(cx)
            && let Stage::Requesting { .. } = transfer.stage
        {
            transfer.report(cx, TransferOutcome::NoTarget);
            self.transfer = None;
        }
    }
}

// ---- After the transfer -------------------------------------------------------------------------

/// The successor that a former leader waits for: it is told again, and the operator gets an answer
/// once it leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AwaitedSuccessor {
    transfer: Transfer,
    retry: Backoff,
    until: Instant,
}

impl AwaitedSuccessor {
    /// `transfer` has ended this node's leadership.
    pub(super) fn new(now: Instant, cx: &Context, transfer: Transfer) -> Self {
        let mut retry = Backoff::new(now, cx.peers.rtt_budget(), MAX_SEARCH);
        retry.wait(now);
        Self { transfer, retry, until: now + MAX_SEARCH }
    }

    pub(super) fn cancel_drain(&mut self, cx: &mut Context) {
        self.transfer.answer_resumed(cx);
    }

    /// Returns whether it is over.
    pub(super) fn tick(&mut self, now: Instant, cx: &mut Context) -> bool {
        let Self { transfer, retry, until } = self;
        let leader = cx.leader_and_term(now).filter(|&(_, term)| term > transfer.term);
        if leader.is_some() || now >= *until {
            let (leader, term) =
                leader.map_or((None, transfer.term), |(id, term)| (Some(id), term));
            let note = outcome_note(leader, transfer.named);
            transfer.answer(cx, Reply::Done { leader, term, note });
            return true;
        }
        if retry.take(now)
            && let Some(successor) = transfer.successor()
        {
            let preemption = transfer.cause == LossCause::Preempted;
            send_timeout_now(cx, transfer.term, successor, preemption);
        }
        cx.out.wake_at(retry.next_at().min(*until), "transfer");
        false
    }
}

/// Asks a voter whether it could lead next.
fn ask(cx: &mut Context, to: NodeId, number: u64, term: u64) {
    let set = cx.voters().id;
    cx.out.send(to, Message::TransferRequest(TransferRequest { set, number, term }));
}

/// How long others leave a successor alone.
pub(super) fn head_start(cx: &Context) -> Duration {
    (HEAD_START + cx.peers.rtt_budget() * 4).min(cx.lease() / 2)
}

/// To all voters: one that has not heard of the release cannot vote.
pub(super) fn send_timeout_now(cx: &mut Context, term: u64, successor: NodeId, preemption: bool) {
    let set = cx.voters().id;
    for to in cx.peers.ids() {
        let message = TimeoutNow { set, term, successor, preemption };
        cx.out.send(to, Message::TimeoutNow(message));
    }
}

/// What there is to say beside who leads now: where that is not the chosen voter.
fn outcome_note(leader: Option<NodeId>, chosen: Option<NodeId>) -> Option<String> {
    if leader.is_none() {
        return Some("the leader resigned, and no new leader is known yet".to_owned());
    }
    chosen.filter(|_| leader != chosen).map(|chosen| {
        format!("{chosen} was ready and told to lead, and did not win in time: another voter did")
    })
}

#[cfg(test)]
mod tests;
