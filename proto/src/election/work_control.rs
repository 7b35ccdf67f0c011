//! When a leader starts its work, and how it restarts that work without giving up leadership.
//!
//! ```text
//! command --> re-election --> the old run stops --> the new run starts in the new term
//! ```
//!
//! # Invariants
//!
//! 1. A run starts only after the previous one has ended, and in a higher term. Hooks rely on that:
//!    the term is their fencing token, and `on_lose` may have sealed what its term has written.
//! 2. The work is not touched before the re-election is won, so a command that fails until then
//!    has changed nothing.
//! 3. Once the leader is giving up leadership, the transfer alone stops the work.

use core::time::Duration;

use super::context::Context;
use super::{Event, Output, Refused, Reply, StopCause, WorkCause};
use crate::time::Instant;

/// How long a command waits for the re-election. It must not take effect long after the operator
/// has given up, as it would once a hung disk responds again.
const REELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after its deadline a run that is being stopped counts as stuck. The leader then gives up
/// leadership, as it could not start another run.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The state of the work, as far as the driver has been told and has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Run {
    #[default]
    Idle,
    Started,
    /// Waiting for [`Fact::WorkEnded`](super::Fact::WorkEnded) with this term.
    Stopping {
        term: u64,
        stuck_at: Instant,
    },
}

/// A command that is waiting for the re-election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingCommand {
    cause: WorkCause,
    /// The ID of the operator's command; `None` if the driver has asked.
    reply_to: Option<u64>,
    until: Instant,
}

/// Starts and stops the work of one leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WorkControl {
    run: Run,
    /// The term of the run that should be running.
    term: u64,
    /// Why that term replaced the previous one; `None` if the leadership began with it.
    cause: Option<WorkCause>,
    /// Whether the current run belongs to an earlier term.
    is_run_outdated: bool,
    pending: Option<PendingCommand>,
}

impl WorkControl {
    pub(super) fn new(term: u64) -> Self {
        Self { term, ..Self::default() }
    }

    /// Accepts a command. The caller must then start a re-election.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing. Nothing has changed in that case.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        cx: &Context,
        cause: WorkCause,
        reply_to: Option<u64>,
    ) -> Result<(), Refused> {
        if self.pending.is_some() {
            return Err(Refused::WorkCommandInProgress);
        }
        if !cx.has_work() {
            return Err(Refused::NoWork { leader: cx.setup.id });
        }
        // A voter whose write fails stops acknowledging heartbeats, which could cost the lease.
        if !cx.store_works() {
            return Err(Refused::CannotRaiseTerm);
        }

        self.pending = Some(PendingCommand { cause, reply_to, until: now + REELECTION_TIMEOUT });
        Ok(())
    }

    /// Applies the pending command, if there is one, now that the leader has won `term`. Returns its
    /// cause.
    pub(super) fn on_reelected(&mut self, cx: &mut Context, term: u64) -> Option<WorkCause> {
        let PendingCommand { cause, reply_to, .. } = self.pending.take()?;
        self.term = term;
        self.cause = Some(cause);
        self.is_run_outdated = self.run == Run::Started;

        cx.out.notify(Event::WorkRestarting { term, cause });
        if let Some(command_id) = reply_to {
            cx.out.reply(command_id, Reply::Done { leader: Some(cx.setup.id), term, note: None });
        }
        Some(cause)
    }

    /// Records that the work which was told to stop in `term` has ended.
    pub(super) fn on_work_ended(&mut self, term: u64) {
        if matches!(self.run, Run::Stopping { term: stopping, .. } if stopping == term) {
            self.run = Run::Idle;
        }
    }

    /// Returns whether an outdated run has outlasted its deadline by [`STUCK_AFTER`].
    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        matches!(self.run, Run::Stopping { stuck_at, .. } if now >= stuck_at)
    }

    /// Stops an outdated run, and starts the current one when that is safe. `is_resigning` means
    /// that leadership is about to end (invariant 3).
    pub(super) fn tick(&mut self, now: Instant, cx: &mut Context, is_resigning: bool) {
        self.expire_command(now, cx);
        if is_resigning || !cx.has_work() {
            return;
        }

        if let Some(cause) = self.cause
            && core::mem::take(&mut self.is_run_outdated)
        {
            let term = self.term;
            let by = cx.work_deadline(now, cx.params.planned_grace, cx.params.work_grace);
            cx.out.push(Output::StopWork { term, cause: StopCause::InPlace(cause), by });
            self.run = Run::Stopping { term, stuck_at: by + STUCK_AFTER };
        }

        if self.run == Run::Idle {
            cx.out.push(Output::StartWork { term: self.term, is_in_place: self.cause.is_some() });
            self.run = Run::Started;
        }
    }

    fn expire_command(&mut self, now: Instant, cx: &mut Context) {
        let Some(pending) = self.pending else { return };
        if now < pending.until {
            cx.out.wake_at(pending.until, "work command");
        } else {
            self.abandon_command(cx, Refused::NotReelected);
        }
    }

    /// Refuses the pending command, because leadership has ended.
    pub(super) fn on_leadership_lost(&mut self, cx: &mut Context) {
        self.abandon_command(cx, Refused::NotReelected);
    }

    fn abandon_command(&mut self, cx: &mut Context, why: Refused) {
        if let Some(command_id) = self.pending.take().and_then(|pending| pending.reply_to) {
            cx.out.reply(command_id, Reply::Refused(why));
        }
    }
}

#[cfg(test)]
mod tests;
