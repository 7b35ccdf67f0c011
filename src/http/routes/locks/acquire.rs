//! Submits an acquisition. For a job, that can take several [queries](ringrift_proto::locks::Coverage),
//! and a later invocation can [supersede](super::invocations) it.

use core::time::Duration;
use ringrift_proto::locks::{JobCall, LockCommand, NextStep, Query};
use ringrift_proto::time::{Instant, millis_u32, millis_u64};
use ringrift_wire::{LockOp, LockResult};
use std::sync::PoisonError;
use tokio::time::sleep;
use tracing::warn;

use super::invocations::series_of;
use super::request::{MIN_TIMEOUT, max_wait};
use super::submit::LockReply;
use crate::http::server::state::Server;

/// How long after the node's start an overdue invocation is held back. Its successors need this
/// time to reconnect and supersede it.
const RECONNECT_PERIOD: Duration = Duration::from_millis(500);

/// The reply to an acquisition.
pub(super) struct Acquisition {
    pub(super) reply: LockReply,
    /// Whether the job's slot has had a run outside the window.
    pub(super) has_slot_run: bool,
}

/// Why the node ends an invocation of a job itself.
pub(super) enum Rejection {
    /// A later invocation of its series has replaced it.
    Superseded,
    /// It would be skipped for another command of this machine.
    SharedName,
}

impl From<LockReply> for Acquisition {
    fn from(reply: LockReply) -> Self {
        Self { reply, has_slot_run: false }
    }
}

/// A client's request for a job. All its queries together keep to the request's time limits.
///
/// A later query is granted for a time that counts from that query, whereas the client counts from its
/// request. That only shortens the client's deadline.
struct JobRequest {
    command: LockCommand,
    submitted_at: Instant,
    waits_until: Instant,
}

impl JobRequest {
    fn command_for(&self, query: Query, now: Instant) -> LockCommand {
        let timeout = self.command.timeout.saturating_sub(now.since(self.waits_until));
        let mut command = LockCommand { timeout: timeout.max(MIN_TIMEOUT), ..self.command };
        if let LockOp::Acquire { waited_ms, wait_ms, job, .. } = &mut command.op {
            *waited_ms = waited_ms.saturating_add(millis_u64(now.since(self.submitted_at)));
            *wait_ms = millis_u32(now.until(self.waits_until));
            *job = Some(query.invocation);
        }
        command
    }
}

impl Server {
    /// Submits an acquisition.
    pub(super) async fn acquire(
        &self,
        command: LockCommand,
        call: Option<JobCall>,
    ) -> Result<Acquisition, Rejection> {
        let shared = &self.shared;
        let Some(call) = call else { return Ok(shared.lock_command(command).await.into()) };
        let Some((key, invocation)) = series_of(&call) else {
            return self.acquire_job(command, call).await;
        };

        let submit = async {
            let now = (shared.now)();
            let reconnected_at = shared.status.load().started_at + RECONNECT_PERIOD;
            if invocation.window_end() < now && now < reconnected_at {
                sleep(now.until(reconnected_at)).await;
            }
            self.acquire_job(command, call).await
        };

        tokio::select! {
            biased;
            () = self.invocations.register(key, invocation).superseded() => Err(Rejection::Superseded),
            result = submit => result,
        }
    }

    async fn acquire_job(
        &self,
        command: LockCommand,
        call: JobCall,
    ) -> Result<Acquisition, Rejection> {
        let shared = &self.shared;
        let submitted_at = (shared.now)();
        let waits_until = submitted_at + max_wait(&command);
        let request = JobRequest { command, submitted_at, waits_until };

        let mut query = call.first_query();
        loop {
            let reply = shared.lock_command(request.command_for(query, (shared.now)())).await;
            let Ok((_, Some(result))) = &reply else { return Ok(reply.into()) };

            query = match self.next_step(&call, query, result) {
                NextStep::Ask(next) => next,
                NextStep::Answer => return Ok(reply.into()),
                NextStep::AnswerWithSlot => return Ok(Acquisition { reply, has_slot_run: true }),
                NextStep::RefuseSharedName => {
                    self.report_shared_name(&call);
                    return Err(Rejection::SharedName);
                }
            };
        }
    }

    fn next_step(&self, call: &JobCall, query: Query, result: &LockResult) -> NextStep {
        let mut coverage = self.coverage.lock().unwrap_or_else(PoisonError::into_inner);
        coverage.on_result(call, query, result)
    }

    /// The caller's failure alone can go unnoticed, because cron's mail often goes nowhere.
    fn report_shared_name(&self, call: &JobCall) {
        let name = call.job.lock;
        let user = call.invocation.user;
        warn!(%name, %user, "refused a command, because another has the same job name");
        self.shared.info.shared_names.record_refusal(name, (self.shared.now)());
    }
}
