//! The client's node: decides which recorded run covers an invocation of a job.
//!
//! The leader only compares times with a window. The invoking node builds two more rules on that, by
//! choosing the window of each query and by asking again:
//!
//! 1. An invocation that belongs to a *slot* of a schedule is covered by the slot's run, however late
//!    it is. Its first query has a window that reaches back to the slot. A run stores that window, so
//!    the start of the window identifies its slot.
//! 2. An invocation is not dropped for this machine's run of another command. It is forced, and
//!    *joins* that run: it takes over its due time, so that it opens no new window.
//!
//! A skipped run is worse than a repeated one. Whenever this node lacks a fact, as after a restart,
//! the plain window decides alone.

use core::time::Duration;
use ringrift_wire::{Invocation, JobKey, LockResult, Outcome, Run, UserName};
use std::collections::{BTreeMap, VecDeque};

use super::{MAX_JOBS, from_millis, millis_u64};
use crate::latest::push_bounded;
use crate::time::Instant;

/// A machine's invocations count as one if they are this close, as with a duplicated cron line.
const SIMULTANEOUS: Duration = Duration::from_secs(2);

/// How many commands of one window are remembered. A forgotten one may run again.
const MAX_COMMANDS: usize = 100;

/// An invocation of a job, as its node sees it.
#[derive(Clone, Copy, Debug)]
pub struct JobCall {
    /// The job's name, and the local user.
    pub job: JobKey,
    /// The invocation with its plain window.
    pub invocation: Invocation,
    pub invoked_at: Instant,
    /// The slot for which a scheduler has started the caller, in Unix milliseconds.
    pub slot_ms: Option<u64>,
    pub command_digest: Option<u64>,
    /// Whether this machine's run of another command leaves the invocation uncovered.
    pub distinct_commands: bool,
}

/// An acquisition to send to the leader on behalf of a [`JobCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query {
    purpose: Purpose,
    pub invocation: Invocation,
    /// How much earlier than the call the invocation claims to be.
    pub lead: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Looks for a run since the slot.
    Slot,
    /// Looks for a run within the plain window.
    Window,
    /// Runs another command in the window of this machine's run.
    Join,
}

/// What follows the leader's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    Ask(Query),
    /// Wait until the grant with this token has ended, and then start again with the first query.
    AwaitRelease(u64),
    /// Give this result to the client.
    Answer(LockResult),
    /// Like `Answer`, but only the slot explains why the job is skipped.
    AnswerFromSlot(LockResult),
}

/// What this node remembers of its clients' jobs.
#[derive(Debug, Default)]
pub struct Coverage {
    jobs: BTreeMap<JobKey, JobMemory>,
}

#[derive(Debug, Default)]
struct JobMemory {
    /// The token of the latest run with which a call was answered.
    latest_token: u64,
    /// The first answered call of the latest slot. The leader reports a repeated call too, but forgets
    /// it at a failover.
    first_call: Option<JobCall>,
    /// This machine's latest run that has opened a window, followed by those that have joined it.
    own_runs: VecDeque<OwnRun>,
}

#[derive(Debug)]
struct OwnRun {
    token: u64,
    command_digest: u64,
    /// When the run that has opened the window was invoked.
    window_opened_at: Instant,
    /// The leader's record, once this node has seen that the run has finished.
    finished: Option<Box<Run>>,
}

impl JobCall {
    /// Returns the query with which every request of this call begins.
    #[must_use]
    pub fn first_query(&self) -> Query {
        match self.slot_window(self.invocation.due_ms) {
            Some(within_ms) if within_ms >= self.invocation.within_ms => Query {
                purpose: Purpose::Slot,
                invocation: Invocation { within_ms, ..self.invocation },
                lead: Duration::ZERO,
            },
            _ => self.plain_query(),
        }
    }

    const fn plain_query(&self) -> Query {
        Query { purpose: Purpose::Window, invocation: self.invocation, lead: Duration::ZERO }
    }

    /// Returns the query that joins `run`, whose window was opened at `opened_at`.
    fn join_query(&self, run: &Run, opened_at: Instant) -> Query {
        let lead = self.invoked_at.since(opened_at).min(from_millis(self.invocation.within_ms));
        let due_ms = self.invocation.due_ms.saturating_sub(millis_u64(lead));

        // A late machine sees only the latest run, which must not hide an earlier command's failure.
        let slot_window = if self.is_slots_success(run) { self.slot_window(due_ms) } else { None };
        let within_ms = slot_window.unwrap_or(self.invocation.within_ms);

        let invocation = Invocation { due_ms, within_ms, force: true, ..self.invocation };
        Query { purpose: Purpose::Join, invocation, lead }
    }

    /// Returns the start of the window of every run of this call's slot.
    fn slot_window_start(&self) -> Option<u64> {
        self.slot_ms?.checked_sub(self.invocation.within_ms.into())
    }

    /// Returns the window that marks a run that is due at `due_ms` as the slot's, if it can be stored.
    fn slot_window(&self, due_ms: u64) -> Option<u32> {
        due_ms.checked_sub(self.slot_window_start()?)?.try_into().ok()
    }

    fn is_slots_success(&self, run: &Run) -> bool {
        let Invocation { user, due_ms, within_ms, .. } = run.invocation;
        let has_same_slot = self.slot_window(due_ms) == Some(within_ms);
        // The leader offers only the caller's own runs, under any of its names, and root's.
        let has_same_user = user != UserName::ROOT || self.invocation.user == UserName::ROOT;
        let has_succeeded = run.outcome == Outcome::Finished && run.exit_status == Some(0);
        has_same_slot && has_same_user && has_succeeded
    }

    fn is_in_plain_window(&self, run: &Run) -> bool {
        run.invocation.due_ms.abs_diff(self.invocation.due_ms) <= self.invocation.within_ms.into()
    }
}

impl Query {
    /// Returns whether the query may wait in the leader's queue. The leader grants a forced one
    /// whatever runs meanwhile, which could be the same command.
    #[must_use]
    pub fn may_queue(&self) -> bool {
        self.purpose != Purpose::Join
    }
}

impl Coverage {
    /// Decides what follows the leader's `result` for `query`.
    pub fn on_result(&mut self, call: &JobCall, query: Query, result: LockResult) -> NextStep {
        match result {
            LockResult::Granted { token, .. } => {
                self.memory(call.job).record_grant(call, query, token);
                NextStep::Answer(result)
            }
            LockResult::Done { run: Some(run), repeated } => {
                self.memory(call.job).on_skipped(call, query, run, repeated)
            }
            LockResult::Held { token, .. } if !query.may_queue() => NextStep::AwaitRelease(token),
            result => NextStep::Answer(result),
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
        self.latest_token = self.latest_token.max(token);
        if call.slot_ms > self.first_call.and_then(|first| first.slot_ms) {
            self.first_call = Some(*call);
        }
    }

    fn record_grant(&mut self, call: &JobCall, query: Query, token: u64) {
        self.record_answer(call, token);

        let Some(command_digest) = call.command_digest else { return };
        // A client that has waited confirms its grant with a second request.
        if self.own_runs.iter().any(|own| own.token == token) {
            return;
        }
        if query.purpose != Purpose::Join {
            self.own_runs.clear();
        }

        let window_opened_at = call.invoked_at - query.lead;
        let own = OwnRun { token, command_digest, window_opened_at, finished: None };
        push_bounded(&mut self.own_runs, MAX_COMMANDS, own);
    }

    fn on_skipped(
        &mut self,
        call: &JobCall,
        query: Query,
        mut run: Box<Run>,
        repeated: bool,
    ) -> NextStep {
        let needs_slot = query.purpose == Purpose::Slot && !call.is_in_plain_window(&run);
        if needs_slot
            && !(call.is_slots_success(&run) && self.is_first_in_slot(call, &run, repeated))
        {
            return NextStep::Ask(call.plain_query());
        }

        if call.distinct_commands
            && run.outcome == Outcome::Finished
            && let Some(own) = self.own_runs.iter_mut().find(|own| own.token == run.token)
        {
            own.finished = Some(run.clone());
            let opened_at = own.window_opened_at;
            match self.finished_run_of(call) {
                Some(same_command) => run = same_command,
                None => return NextStep::Ask(call.join_query(&run, opened_at)),
            }
        }

        self.record_answer(call, run.token);
        let result = LockResult::Done { run: Some(run), repeated };
        if needs_slot { NextStep::AnswerFromSlot(result) } else { NextStep::Answer(result) }
    }

    /// Returns whether `call` counts as this machine's first in its slot, whose latest finished run is
    /// `run`. A script's later call is new work.
    fn is_first_in_slot(&self, call: &JobCall, run: &Run, repeated: bool) -> bool {
        match self.first_call {
            Some(first) if first.slot_ms == call.slot_ms => {
                // Unless the run has joined another, nothing shows that a loop has got past its first command.
                let has_run = first.command_digest == call.command_digest || run.invocation.force;
                has_run && call.invoked_at.since(first.invoked_at) <= SIMULTANEOUS
            }
            // The calls of an earlier slot have been forgotten.
            Some(first) if first.slot_ms > call.slot_ms => false,
            _ => !repeated,
        }
    }

    /// Returns the run in which this machine has finished the command of `call`, in the current window.
    fn finished_run_of(&self, call: &JobCall) -> Option<Box<Run>> {
        let mut own_runs = self.own_runs.iter().rev();
        own_runs.find(|own| Some(own.command_digest) == call.command_digest)?.finished.clone()
    }
}
