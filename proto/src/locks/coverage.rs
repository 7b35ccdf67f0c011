//! The client's node: decides which recorded run covers an invocation of a job.
//!
//! The leader only compares times with a window. The invoking node builds two more rules on that, by
//! choosing the window of each query and by asking again:
//!
//! 1. An invocation that belongs to a *slot* of a schedule is covered by the slot's run of the same
//!    command, even outside the plain window. Its first query has a window that reaches back to the
//!    slot. A run stores that window, so the start of the window identifies its slot.
//! 2. An invocation is refused rather than skipped if this machine has another command under its name.
//!
//! Both rules need a run's command, for which the stored format has no field. The plain window is
//! therefore shortened by a *mark*, the command's digest modulo 1,000 ms, or modulo a thirtieth of a
//! window under 30 s. Two commands have the same mark once in that many cases, and then pass for one.
//! All releases must derive the same mark, or a late machine repeats its slot.
//!
//! A skipped run is worse than a repeated one. Whenever this node lacks a fact, as after a restart,
//! the plain window decides alone.

use core::time::Duration;
use ringrift_wire::{Invocation, JobKey, LockResult, Run, UserName};
use std::collections::BTreeMap;

use super::MAX_JOBS;
use crate::time::Instant;

/// A machine's invocations count as one if they are this close, as with a duplicated cron line.
const SIMULTANEOUS: Duration = Duration::from_secs(2);

/// An invocation of a job, as its node sees it.
#[derive(Clone, Copy, Debug)]
pub struct JobCall {
    /// The job's name, and the local user.
    pub job: JobKey,
    /// The invocation with its plain window, before the mark is subtracted.
    pub invocation: Invocation,
    pub invoked_at: Instant,
    /// The slot for which a scheduler has started the caller, in Unix milliseconds.
    pub slot_ms: Option<u64>,
    pub command_digest: Option<u64>,
    /// Whether another digest means other work. Without this, a call is neither marked nor refused.
    pub distinct_commands: bool,
}

/// An acquisition to send to the leader on behalf of a [`JobCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query {
    purpose: Purpose,
    pub invocation: Invocation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Looks for a run since the slot.
    Slot,
    /// Looks for a run within the plain window.
    Window,
    /// Like `Window`, because the slot's run has had another command.
    RepeatSlot,
}

/// What follows the leader's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    Ask(Query),
    /// Give the result to the client.
    Answer,
    /// Like `Answer`, but the slot has had a run outside the window. That run explains a skip, or else
    /// had another command.
    AnswerWithSlot,
    /// Fail the call, which would be skipped for what is probably the run of another command.
    RefuseSharedName,
}

/// What this node remembers of its clients' jobs.
#[derive(Debug, Default)]
pub struct Coverage {
    jobs: BTreeMap<JobKey, JobMemory>,
}

/// A refused call is not remembered, so that it is refused again.
#[derive(Debug, Default)]
struct JobMemory {
    /// The token of the run with which the latest call was answered.
    latest_token: u64,
    /// The latest answered call that had a digest, and the token of its run.
    latest_command: Option<(JobCall, u64)>,
    /// The first answered call of the latest slot. The leader reports a repeated call too, but forgets
    /// it at a failover.
    first_call: Option<JobCall>,
}

impl JobCall {
    /// Returns the query with which every request of this call begins.
    #[must_use]
    pub fn first_query(&self) -> Query {
        match self.slot_window(self.invocation.due_ms, self.mark()) {
            Some(within_ms) => Query {
                purpose: Purpose::Slot,
                invocation: Invocation { within_ms, ..self.invocation },
            },
            None => self.plain_query(Purpose::Window),
        }
    }

    fn plain_query(&self, purpose: Purpose) -> Query {
        let within_ms = self.plain_window(self.mark());
        Query { purpose, invocation: Invocation { within_ms, ..self.invocation } }
    }

    fn mark_count(&self) -> u32 {
        (self.invocation.within_ms / 30).clamp(1, 1_000)
    }

    fn mark(&self) -> u32 {
        match self.command_digest {
            Some(digest) if self.distinct_commands => {
                (digest % u64::from(self.mark_count())) as u32
            }
            _ => 0,
        }
    }

    const fn plain_window(&self, mark: u32) -> u32 {
        self.invocation.within_ms - mark
    }

    /// Returns the window that reaches from `due_ms` back to this call's slot, if it can be stored.
    fn slot_window(&self, due_ms: u64, mark: u32) -> Option<u32> {
        let delay_ms = u32::try_from(due_ms.checked_sub(self.slot_ms?)?).ok()?;
        self.plain_window(mark).checked_add(delay_ms)
    }

    /// Returns whether `run` was invoked with this mark, either for this call's slot or without one.
    fn has_mark(&self, run: &Run, mark: u32) -> bool {
        let Invocation { due_ms, within_ms, .. } = run.invocation;
        within_ms == self.plain_window(mark) || self.slot_window(due_ms, mark) == Some(within_ms)
    }

    /// Returns why the window must decide, or `None` if `run` is the slot's run of this command.
    fn fallback_for(&self, run: &Run) -> Option<Purpose> {
        let Invocation { user, due_ms, within_ms, .. } = run.invocation;
        // The leader offers only the caller's own runs, under any of its names, and root's.
        let has_same_user = user != UserName::ROOT || self.invocation.user == UserName::ROOT;
        if !has_same_user || !run.has_succeeded() {
            return Some(Purpose::Window);
        }
        if self.slot_window(due_ms, self.mark()) == Some(within_ms) {
            return None;
        }

        // A run without a mark may have had any command.
        let has_other_command = self.distinct_commands
            && Some(due_ms) >= self.slot_ms
            && !self.has_mark(run, self.mark())
            && (1..self.mark_count()).any(|mark| self.has_mark(run, mark));
        Some(if has_other_command { Purpose::RepeatSlot } else { Purpose::Window })
    }

    fn is_in_plain_window(&self, run: &Run) -> bool {
        let distance_ms = run.invocation.due_ms.abs_diff(self.invocation.due_ms);
        distance_ms <= self.plain_window(self.mark()).into()
    }
}

impl Coverage {
    /// Decides what follows the leader's `result` for `query`.
    pub fn on_result(&mut self, call: &JobCall, query: Query, result: &LockResult) -> NextStep {
        match result {
            LockResult::Granted { token, .. } => {
                self.memory(call.job).record_answer(call, *token);
                match query.purpose {
                    Purpose::RepeatSlot => NextStep::AnswerWithSlot,
                    Purpose::Slot | Purpose::Window => NextStep::Answer,
                }
            }
            LockResult::Done { run: Some(run), repeated } => {
                self.memory(call.job).on_skipped(call, query, run, *repeated)
            }
            _ => NextStep::Answer,
        }
    }

    fn memory(&mut self, job: JobKey) -> &mut JobMemory {
        if self.jobs.len() >= MAX_JOBS
            && !self.jobs.contains_key(&job)
            && let Some((&oldest, _)) = self.jobs.iter().min_by_key(|(_, job)| job.latest_token)
        {
            self.jobs.remove(&oldest);
        }
        self.jobs.entry(job).or_default()
    }
}

impl JobMemory {
    fn record_answer(&mut self, call: &JobCall, token: u64) {
        self.latest_token = token;
        if call.command_digest.is_some() {
            self.latest_command = Some((*call, token));
        }
        if call.slot_ms > self.first_call.and_then(|first| first.slot_ms) {
            self.first_call = Some(*call);
        }
    }

    fn on_skipped(&mut self, call: &JobCall, query: Query, run: &Run, repeated: bool) -> NextStep {
        let needs_slot = query.purpose == Purpose::Slot && !call.is_in_plain_window(run);
        if needs_slot {
            if !self.is_first_in_slot(call, repeated) {
                return NextStep::Ask(call.plain_query(Purpose::Window));
            }
            if let Some(purpose) = call.fallback_for(run) {
                return NextStep::Ask(call.plain_query(purpose));
            }
        }
        if call.distinct_commands && self.shares_name(call, run) {
            return NextStep::RefuseSharedName;
        }

        self.record_answer(call, run.token);
        if needs_slot { NextStep::AnswerWithSlot } else { NextStep::Answer }
    }

    /// Returns whether `call` counts as this machine's first in its slot. A script's later call is new
    /// work.
    fn is_first_in_slot(&self, call: &JobCall, repeated: bool) -> bool {
        match self.first_call {
            Some(first) if first.slot_ms == call.slot_ms => {
                first.command_digest == call.command_digest
                    && call.invoked_at.since(first.invoked_at) <= SIMULTANEOUS
            }
            // The calls of an earlier slot have been forgotten.
            Some(first) if first.slot_ms > call.slot_ms => false,
            _ => !repeated,
        }
    }

    /// Returns whether skipping `call` for `run` may drop one of this machine's commands.
    ///
    /// A run of another command alone does not show that, because arguments may name the machine.
    fn shares_name(&self, call: &JobCall, run: &Run) -> bool {
        let Some((previous, token)) = self.latest_command else { return false };
        if previous.command_digest == call.command_digest {
            return false;
        }

        // A later step of a script may be covered by another machine's run of that very step.
        let has_same_slot = call.slot_ms.is_some() && call.slot_ms == previous.slot_ms;
        token == run.token || (has_same_slot && !call.has_mark(run, call.mark()))
    }
}
