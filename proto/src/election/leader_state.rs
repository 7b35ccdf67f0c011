//! The leader role: heartbeats, re-elections and the steps of a leadership transfer.
//!
//! A heartbeat renews the lease once a quorum has acknowledged it. A voter in a higher term cannot
//! acknowledge it. A Raft leader would step down at that point; here the leader seeks re-election
//! above that term and remains leader for as long as its lease holds.

use core::time::Duration;
use ringrift_wire::{Eligibility, HeartbeatReply, NodeId, Refusal, TransferReply};
use std::collections::BTreeSet;

use super::context::Context;
use super::preemption::{Challengers, Preemption, Tenure};
use super::retry::Backoff;
use super::safety::ReplyOutcome;
use super::transfer::{SHUTDOWN_WORK_TIMEOUT, Stage, Step, Timeouts, Transfer, send_request};
use super::voter_change::VoterChanger;
use super::work_control::WorkControl;
use super::{
    Event, LossCause, Output, PeerHealth, Refused, Reply, Targets, TransferOutcome, VoterChange,
    WorkOperation,
};
use crate::sender::Sender;
use crate::time::Instant;

/// The delay before a failed automatic transfer is retried, or one heartbeat interval if that is
/// longer.
const SEARCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a new leader ignores being unhealthy. Its health status dates from its time as a
/// follower, and the driver needs a moment to update it.
const HEALTH_GRACE: Duration = Duration::from_secs(1);
/// How long a leader that cannot commit changes to the lock table waits before it transfers
/// leadership. A successor that cannot commit either would not even renew the locks.
const MAX_COMMIT_STALL: Duration = Duration::from_secs(10);

/// State that exists only while this voter leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderState {
    pub(super) since: Instant,
    /// The term most recently announced in an event.
    pub(super) term: u64,
    pub(super) last_heartbeat: Instant,
    next_heartbeat: Instant,
    /// The safety core's anchor as of the last tick, which outlives the leadership.
    pub(super) anchor: Instant,
    /// The schedule for resending the last heartbeat to the `unacknowledged` voters.
    retry: Backoff,
    unacknowledged: BTreeSet<NodeId>,
    reelection: Option<Reelection>,
    challengers: Challengers,
    pub(super) transfer: Option<Transfer>,
    /// The earliest time for the next automatic transfer.
    no_transfer_before: Instant,
    /// When a forced election last failed to find a ready successor.
    pub(super) no_target_at: Option<Instant>,
    pub(super) voter_changer: VoterChanger,
    pub(super) work: WorkControl,
    /// The voters that have not caught up with the lock table, or cannot write it.
    pub(super) lagging: BTreeSet<NodeId>,
    /// Since when the other voters have been too few for a quorum.
    stalled_since: Option<Instant>,
}

/// A pending or running re-election, needed because a voter's term exceeds the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reelection {
    /// The new term must exceed this one.
    above_term: u64,
    /// When the current round times out.
    deadline: Instant,
    /// When to resend vote requests, or to start the next round.
    next_at: Instant,
}

impl LeaderState {
    pub(super) fn new(now: Instant, term: u64) -> Self {
        let work = WorkControl::new(term);
        Self { since: now, term, last_heartbeat: now, next_heartbeat: now, work, ..Self::default() }
    }

    /// Renews the lease and keeps the term current. Transfers are driven by
    /// [`LeaderState::tick_transfer`].
    pub(super) fn tick(&mut self, now: Instant, cx: &mut Context) {
        if let Some(lease) = cx.safety.lease() {
            cx.out.wake_at(lease.ends_at, "lease end");
        }
        self.anchor = cx.safety.anchor().unwrap_or(self.anchor);

        if self.transfer.as_ref().is_some_and(Transfer::is_overdue) {
            // Let the lease expire.
            return;
        }

        self.adopt_won_term(now, cx);
        self.tick_reelection(now, cx);
        // A sole voter wins as soon as it requests votes.
        self.adopt_won_term(now, cx);
        self.work.tick(now, cx, self.is_resigning());

        // A successor has verified its quorum against the current set, so leave it unchanged.
        if self.transfer.is_none() {
            self.voter_changer.tick(now, cx, self.term);
        }
        self.send_heartbeats(now, cx);
    }

    fn send_heartbeats(&mut self, now: Instant, cx: &mut Context) {
        if self.voter_changer.take_heartbeat_request() || now >= self.next_heartbeat {
            cx.choose_lease(now);
            let interval = cx.auto_lease.heartbeat_interval();
            self.challengers.compare(now, cx);

            let mut voters = cx.peers.ids();
            voters.extend(self.voter_changer.invited().filter(|&id| !cx.voters().contains(id)));
            cx.safety.send_heartbeats(now, &voters);

            self.last_heartbeat = now;
            self.next_heartbeat = now + interval;
            self.retry = Backoff::new(now, (interval / 16).max(cx.peers.rtt_budget()), interval);
            self.retry.record_attempt(now);
            self.unacknowledged = voters.into_iter().collect();
        } else if self.retry.take_if_due(now) {
            self.unacknowledged.retain(|&id| !cx.peers.is_gone(id));
            if !self.unacknowledged.is_empty() {
                cx.choose_lease(now);
                let unacknowledged: Vec<NodeId> = self.unacknowledged.iter().copied().collect();
                cx.safety.send_heartbeats(now, &unacknowledged);
            }
        }

        cx.out.wake_at(self.next_heartbeat, "heartbeat");
        if !self.unacknowledged.is_empty() {
            cx.out.wake_at(self.retry.next_at(), "heartbeat retry");
        }
    }

    /// Handles a heartbeat reply. Returns whether a tick is needed. Usually it is not: an
    /// acknowledgement only extends the lease, which is checked again at the previous deadline.
    pub(super) fn on_heartbeat_reply(
        &mut self,
        now: Instant,
        cx: &mut Context,
        sender: Sender,
        reply: &HeartbeatReply,
    ) -> bool {
        let from = sender.id;
        self.voter_changer.record_address(from, sender.from);

        match cx.safety.on_heartbeat_reply(from, reply) {
            ReplyOutcome::Granted(grant) | ReplyOutcome::Won(grant) => {
                cx.journal.counters.heartbeats_acknowledged += 1;
                cx.report_round_trip(now, from, now.since(grant.sent_at));
                if let Some(peer) = cx.peers.get_mut(from) {
                    (peer.voted_for, peer.reports_leader) = (Some(cx.setup.id), Some(cx.setup.id));
                }
                if grant.sent_at >= self.last_heartbeat {
                    self.unacknowledged.remove(&from);
                    self.challengers.record_acknowledgement(from);
                }
            }
            ReplyOutcome::Refused(Refusal::Term) if self.term < reply.term => {
                // A voter that has voted in the running re-election refuses heartbeats of the old
                // term. That is expected.
                let reelection_term = cx.safety.tally().map_or(0, |tally| tally.term());
                if reply.term > reelection_term {
                    let due_now =
                        Reelection { above_term: 0, deadline: Instant::NEVER, next_at: now };
                    let reelection = self.reelection.get_or_insert(due_now);
                    reelection.above_term = reelection.above_term.max(reply.term);
                }
            }
            // The voter is reachable, so an immediate retry would only be refused again.
            ReplyOutcome::Refused(_) => {
                self.unacknowledged.remove(&from);
            }
            ReplyOutcome::Ignored => {}
        }

        self.unacknowledged.is_empty()
            || self.reelection.is_some()
            || self.voter_changer.is_active()
            || self.work.has_pending_command()
    }

    // ---- Re-elections -----------------------------------------------------------------------

    /// Records that a voter refused its vote in a re-election because it is already in `term`.
    pub(super) fn record_refusal(&mut self, term: u64) {
        if let Some(reelection) = &mut self.reelection {
            reelection.above_term = reelection.above_term.max(term);
        }
    }

    /// Schedules a re-election in a higher term.
    pub(super) fn raise_term(&mut self, now: Instant) {
        let due_now = Reelection { above_term: self.term, deadline: Instant::NEVER, next_at: now };
        self.reelection.get_or_insert(due_now);
    }

    /// Adopts the term of a won re-election. The term is announced even if it is not yet high
    /// enough, because heartbeats carry it from now on.
    fn adopt_won_term(&mut self, now: Instant, cx: &mut Context) {
        let Some(term) = cx.safety.leading_term().filter(|&term| term > self.term) else { return };
        self.term = term;
        self.reelection = self.reelection.filter(|reelection| term <= reelection.above_term);
        cx.out.notify(Event::TermRaised { term });
        let work_cause = self.work.on_reelected(now, cx, term);
        if work_cause.is_some() {
            // The command waits for the voters to store the set, which heartbeats carry.
            self.next_heartbeat = now;
        }
        cx.journal.record_reelection(now, cx.setup.id, term, work_cause);
    }

    /// Drives the re-election, if one is pending.
    fn tick_reelection(&mut self, now: Instant, cx: &mut Context) {
        let Some(reelection) = &mut self.reelection else { return };
        let retry_delay = cx.peers.rtt_budget();

        if let Some(tally) = cx.safety.tally().filter(|tally| tally.term() > reelection.above_term)
        {
            if now >= reelection.deadline {
                // Remain in the old term and retry later.
                cx.safety.abandon_candidacy();
                reelection.next_at = now + retry_delay;
                reelection.deadline = Instant::NEVER;
            } else if cx.safety.can_request_votes()
                && (tally.grants().is_empty() || now >= reelection.next_at)
            {
                let (grants, refusals) = (tally.grants(), tally.refusals());
                let mut targets = cx.peers.ids();
                targets.retain(|id| !grants.contains_key(id) && !refusals.contains_key(id));
                let priority = cx.own_priority(now);
                reelection.next_at = now + retry_delay;
                cx.choose_lease_for_votes();
                cx.safety.request_votes(now, &targets, priority);
            }
        } else if now >= reelection.next_at {
            cx.safety.campaign(now, reelection.above_term);
            let timeout = cx.params.round_timeout();
            reelection.deadline = now + timeout;
            reelection.next_at = reelection.deadline;
        }

        // A refusal may have revealed that this attempt's term is too low. The attempt's deadline
        // is then ignored, so do not wake up for it.
        let is_viable = cx.safety.tally().is_some_and(|tally| tally.term() > reelection.above_term);
        let deadline = if is_viable { reelection.deadline } else { Instant::NEVER };
        cx.out.wake_at(reelection.next_at.min(deadline), "re-election");
    }

    // ---- Leader work ------------------------------------------------------------------------

    /// Begins a command for the work, usually with a re-election.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing. Nothing has changed in that case.
    #[expect(clippy::result_large_err, reason = "work commands are rare")]
    pub(super) fn control_work(
        &mut self,
        now: Instant,
        cx: &mut Context,
        operation: WorkOperation,
        reply_to: Option<u64>,
    ) -> Result<(), Refused> {
        if self.is_resigning() {
            return Err(Refused::Resigning);
        }
        if self.work.begin(now, cx, operation, reply_to)? {
            self.raise_term(now);
        }
        Ok(())
    }

    /// Returns whether leadership will end, whatever the current transfer finds.
    fn is_resigning(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| {
            !transfer.is_searching() || transfer.cause.consequences().is_unconditional
        })
    }

    // ---- Voter changes and preemption -------------------------------------------------------

    /// Starts a voter change. Returns the reply if the outcome is known immediately.
    pub(super) fn start_change(
        &mut self,
        now: Instant,
        cx: &Context,
        change: VoterChange,
        if_version: Option<u32>,
        reply_to: Option<u64>,
    ) -> Option<Reply> {
        if self.transfer.is_some() {
            return Some(Reply::Refused(Refused::ChangeInProgress));
        }
        self.voter_changer.start(now, cx, self.term, change, if_version, reply_to)
    }

    /// Describes the pending preemption, or returns `None` if there is none.
    pub(super) fn preemption(&self, now: Instant, cx: &Context) -> Option<Preemption> {
        self.challengers.pending(now, cx, self.tenure())
    }

    const fn tenure(&self) -> Tenure {
        let Self { since, next_heartbeat, no_transfer_before, .. } = *self;
        Tenure { since, next_heartbeat, no_transfer_before }
    }

    // ---- Leadership transfer ----------------------------------------------------------------

    /// Starts looking for a successor. If `named` is set, no other voter is tried.
    pub(super) fn start_transfer(
        &mut self,
        now: Instant,
        cx: &mut Context,
        cause: LossCause,
        named: Option<NodeId>,
        reply_to: Option<u64>,
    ) -> Step {
        let must_exit_quickly = cause == LossCause::Stopped && !cx.params.planned_shutdown;
        let exit_by = now + SHUTDOWN_WORK_TIMEOUT;
        if let Some(current) = &mut self.transfer {
            match &mut current.stage {
                Stage::StoppingWork { by, .. } if must_exit_quickly && exit_by < *by => {
                    *by = exit_by;
                    let Transfer { term, cause, .. } = *current;
                    cx.out.push(Output::StopWork { term, cause: cause.into(), by: exit_by });
                }
                Stage::StoppingWork { .. } | Stage::Overdue { .. } => {}
                // Do not restart the search of a process that is shutting down.
                Stage::Requesting { .. } if current.cause == LossCause::Stopped => {}
                Stage::CatchingUp { .. } | Stage::Requesting { .. } => {
                    let why = Refused::OtherCause { cause: cause.as_str() };
                    current.reply_interrupted(cx, Reply::Refused(why));
                    self.transfer = None;
                }
            }
        }

        if self.transfer.is_some() {
            return Step::Continue;
        }
        self.transfer = Some(Transfer::new(now, cx, cause, self.term, named, reply_to));
        self.request_next(now, cx)
    }

    /// Sends a transfer request to the best target that has not been tried, or waits for one to
    /// catch up.
    fn request_next(&mut self, now: Instant, cx: &mut Context) -> Step {
        let Some(transfer) = &self.transfer else { return Step::Continue };
        let mut targets = match transfer.cause.consequences().targets {
            Targets::Better => self.challengers.ready(now, cx, self.tenure()),
            Targets::Healthy => {
                let healthy = cx.relief_targets(now);
                let is_exhausted = healthy.iter().all(|id| transfer.attempted.contains_key(id));
                if is_exhausted { cx.last_resorts(now) } else { healthy }
            }
            Targets::Current => cx
                .transfer_targets(now)
                .into_iter()
                .filter(|id| !self.lagging.contains(id))
                .collect(),
            Targets::Any => cx.transfer_targets(now),
        };

        let Some(transfer) = &mut self.transfer else { return Step::Continue };
        targets.retain(|id| {
            !transfer.attempted.contains_key(id)
                && transfer.named_target.is_none_or(|named| named == *id)
        });
        let best = targets.into_iter().min_by_key(|id| self.lagging.contains(id));
        let Some(to) = best.filter(|_| now < transfer.search_deadline) else {
            return self.end_search(now, cx);
        };

        if transfer.is_held_back(cx, &self.lagging, to) {
            let Some(until) = transfer.catch_up_deadline(cx).filter(|until| now < *until) else {
                return self.end_search(now, cx);
            };
            transfer.stage = Stage::CatchingUp { until };
            return Step::Continue;
        }

        transfer.attempted.insert(to, None);
        let request_id = cx.out.next_request_id();
        let timeout = Timeouts::of(cx).ready();
        let mut retry = Backoff::new(now, cx.peers.rtt_budget(), timeout);
        retry.record_attempt(now);
        let until = (now + timeout).min(transfer.search_deadline);
        transfer.stage = Stage::Requesting { to, request_id, retry, until };
        send_request(cx, to, request_id, transfer.term);
        Step::Continue
    }

    /// Ends a search that found no ready successor.
    fn end_search(&mut self, now: Instant, cx: &mut Context) -> Step {
        if self
            .transfer
            .as_ref()
            .is_some_and(|transfer| transfer.cause.consequences().is_unconditional)
        {
            return self.end_work(now, cx, None);
        }

        let Some(mut transfer) = self.transfer.take() else { return Step::Continue };
        if transfer.cause == LossCause::Triggered {
            self.no_target_at = Some(now);
        }
        self.no_transfer_before = now + SEARCH_RETRY_DELAY.max(cx.params.heartbeat_interval);
        transfer.report(cx, TransferOutcome::NoTarget);

        let reasons = transfer.why_not_ready(now, cx, &self.lagging);
        let reply = if transfer.cause == LossCause::Drained {
            let note = format!(
                "drained, but still leading because no other voter is ready: {reasons}; leadership will be \
                 transferred as soon as one is"
            );
            Reply::Done { leader: Some(cx.setup.id), term: self.term, note: Some(note) }
        } else if transfer.named_target.is_some() {
            Reply::Refused(Refused::TargetNotReady { why: reasons })
        } else {
            Reply::Refused(Refused::NoTargetReady { why: reasons })
        };
        transfer.reply(cx, reply);
        Step::Continue
    }

    /// Handles a target's reply to a transfer request.
    pub(super) fn on_transfer_reply(
        &mut self,
        now: Instant,
        cx: &mut Context,
        from: NodeId,
        reply: &TransferReply,
    ) -> Step {
        let Some(transfer) = &mut self.transfer else { return Step::Continue };
        match (transfer.stage, reply.rejection) {
            (Stage::Requesting { to, request_id, .. }, rejection)
                if (to, request_id) == (from, reply.request_id) =>
            {
                if rejection.is_none() && transfer.is_held_back(cx, &self.lagging, to) {
                    // The target has fallen behind since it was asked.
                    transfer.attempted.remove(&to);
                    return self.request_next(now, cx);
                }

                if rejection.is_none() {
                    // A quorum of a different voter set proves nothing. The request will be
                    // retried.
                    let is_same_set = reply.set == cx.voters().id;
                    return if is_same_set {
                        self.end_work(now, cx, Some(to))
                    } else {
                        Step::Continue
                    };
                }

                transfer.attempted.insert(to, rejection);
                self.request_next(now, cx)
            }
            _ => Step::Continue,
        }
    }

    /// Asks leader work to stop, or resigns immediately if there is none.
    fn end_work(&mut self, now: Instant, cx: &mut Context, to: Option<NodeId>) -> Step {
        let Some(transfer) = &mut self.transfer else { return Step::Continue };

        let grace = cx.params.work_grace;
        let is_shutdown = transfer.cause == LossCause::Stopped;
        let is_planned =
            transfer.cause.consequences().is_planned || (is_shutdown && cx.params.planned_shutdown);
        let limit = if is_shutdown && !is_planned { SHUTDOWN_WORK_TIMEOUT } else { grace };
        // Workers cannot renew their locks while a stranded leader waits for its work.
        let is_urgent = cx.is_stranded && transfer.cause == LossCause::Unhealthy;
        let planned_grace =
            if is_planned && !is_urgent { cx.params.planned_grace } else { Duration::ZERO };
        let by = cx.work_deadline(now, planned_grace, grace.min(limit));

        transfer.stage = Stage::StoppingWork { to, by };
        if !cx.has_work() {
            return Step::Resign;
        }
        cx.out.push(Output::StopWork { term: transfer.term, cause: transfer.cause.into(), by });
        Step::Continue
    }

    /// Returns the next step now that the leader work of `term` has stopped.
    pub(super) fn work_ended(&mut self, term: u64) -> Step {
        self.work.on_work_ended(term);
        match &self.transfer {
            Some(transfer) if !transfer.is_searching() && transfer.term == term => Step::Resign,
            Some(_) | None => Step::Continue,
        }
    }

    /// Marks the transfer as overdue if leader work has missed its deadline.
    pub(super) fn check_work(&mut self, now: Instant, cx: &mut Context) {
        if let Some(transfer) = &mut self.transfer
            && let Stage::StoppingWork { to, by } = transfer.stage
            && now >= by
        {
            transfer.stage = Stage::Overdue { to };
            // Votes in a running re-election would renew the lease.
            cx.safety.abandon_candidacy();
        }
    }

    /// Advances the current transfer. If there is none, starts one when needed, unless `is_busy`.
    pub(super) fn tick_transfer(&mut self, now: Instant, cx: &mut Context, is_busy: bool) -> Step {
        let mut step = Step::Continue;
        if let Some(transfer) = &mut self.transfer {
            if transfer.is_searching() && transfer.term != self.term {
                // The targets were polled about the previous term.
                transfer.term = self.term;
                transfer.attempted.clear();
                step = self.request_next(now, cx);
            } else if let Stage::CatchingUp { .. } = transfer.stage {
                step = self.request_next(now, cx);
            } else if let Stage::Requesting { to, request_id, retry, until } = &mut transfer.stage {
                if now >= *until || cx.peers.is_gone(*to) {
                    step = self.request_next(now, cx);
                } else if retry.take_if_due(now) {
                    send_request(cx, *to, *request_id, transfer.term);
                }
            }
        } else if !is_busy && let Some(cause) = self.reason_to_transfer(now, cx) {
            step = self.start_transfer(now, cx, cause, None, None);
        }

        match self.transfer.as_ref().map(|transfer| transfer.stage) {
            Some(Stage::Requesting { retry, until, .. }) => {
                cx.out.wake_at(retry.next_at().min(until), "transfer");
            }
            Some(Stage::CatchingUp { until }) => cx.out.wake_at(until, "transfer"),
            Some(Stage::StoppingWork { by, .. }) => cx.out.wake_at(by, "transfer"),
            // The lease is left to expire.
            Some(Stage::Overdue { .. }) => {}
            None => {
                let grace_ends = self.since + HEALTH_GRACE;
                if now < grace_ends && cx.own_priority(now).eligibility == Eligibility::Unhealthy {
                    cx.out.wake_at(grace_ends, "transfer");
                }
            }
        }
        step
    }

    /// Returns the reason for an automatic transfer, if there is one.
    fn reason_to_transfer(&self, now: Instant, cx: &Context) -> Option<LossCause> {
        if cx.stopping || now < self.no_transfer_before {
            None
        } else if cx.own_priority(now).eligibility.is_excluded() {
            Some(LossCause::Drained)
        } else if self.work.is_stuck(now) {
            Some(LossCause::WorkFailed)
        } else if cx.voters().next == Some(cx.setup.id)
            && cx.safety.is_confirmed()
            && !self.voter_changer.is_active()
        {
            // The next leader removes this one from the voters. An active change is still checking
            // that the replacement is reachable, and has not replied to its command.
            Some(LossCause::SteppedDown)
        } else if cx.store.has_detection_delay_elapsed(now) {
            Some(LossCause::StoreFailed)
        } else if self.voter_changer.is_active() {
            None
        } else if self.could_another_commit(now, cx) {
            Some(LossCause::CommitsStalled)
        } else if cx.own_priority(now).eligibility == Eligibility::Unhealthy
            && now.since(self.since) >= HEALTH_GRACE
            && !cx.succession.is_deferred
            && (!cx.relief_targets(now).is_empty() || !cx.last_resorts(now).is_empty())
        {
            Some(LossCause::Unhealthy)
        } else {
            (!self.challengers.ready(now, cx, self.tenure()).is_empty())
                .then_some(LossCause::Preempted)
        }
    }

    pub(super) fn set_lagging(&mut self, now: Instant, cx: &Context, voters: BTreeSet<NodeId>) {
        let is_stalled =
            cx.voters().ids().filter(|id| !voters.contains(id)).count() < cx.voters().quorum();
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(now));
        self.lagging = voters;
    }

    /// Returns whether commits are stalled, but would not be with the voters that are alive and
    /// out of this leader's reach.
    fn could_another_commit(&self, now: Instant, cx: &Context) -> bool {
        let is_out_of_reach = |id| {
            cx.peers.get(id).is_some_and(|peer| {
                peer.health == PeerHealth::Alive
                    && peer.last_response.is_none_or(|(at, _)| now.since(at) >= MAX_COMMIT_STALL)
            })
        };
        let may_store = |&id: &NodeId| !self.lagging.contains(&id) || is_out_of_reach(id);
        self.stalled_since.is_some_and(|since| now.since(since) >= MAX_COMMIT_STALL)
            && cx.voters().ids().filter(may_store).count() >= cx.voters().quorum()
    }

    /// Cancels a drain because the voter was resumed. If leader work is already stopping, the
    /// transfer continues, but the `drain` command still fails.
    pub(super) fn cancel_drain(&mut self, cx: &mut Context) {
        if let Some(transfer) = &mut self.transfer
            && transfer.reply_resumed(cx)
            && transfer.is_searching()
        {
            transfer.report(cx, TransferOutcome::NoTarget);
            self.transfer = None;
        }
    }
}
