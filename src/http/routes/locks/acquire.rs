//! Submits an acquisition. For a job, that can take several [queries](ringrift_proto::locks::Coverage),
//! and a later invocation can [supersede](super::invocations) it.

use core::time::Duration;
use ringrift_proto::locks::{JobCall, LockCommand, NextStep, Query};
use ringrift_proto::time::{Instant, millis_u32, millis_u64};
use ringrift_wire::{LockOp, LockResult};
use std::sync::PoisonError;
use tokio::time::sleep;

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
    /// Whether only its slot explains why a job is skipped.
    pub(super) is_from_slot: bool,
}

impl From<LockReply> for Acquisition {
    fn from(reply: LockReply) -> Self {
        Self { reply, is_from_slot: false }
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
        let wait = if query.may_queue() { now.until(self.waits_until) } else { Duration::ZERO };
        let mut command = LockCommand { timeout: self.timeout(now), ..self.command };
        if let LockOp::Acquire { waited_ms, wait_ms, job, .. } = &mut command.op {
            let earlier_by = now.since(self.submitted_at) + query.lead;
            *waited_ms = waited_ms.saturating_add(millis_u64(earlier_by));
            *wait_ms = millis_u32(wait);
            *job = Some(query.invocation);
        }
        command
    }

    fn watch(&self, token: u64, now: Instant) -> LockCommand {
        let op = LockOp::Watch { token, wait_ms: millis_u32(now.until(self.waits_until)) };
        LockCommand { op, timeout: self.timeout(now), caller: None, ..self.command }
    }

    fn timeout(&self, now: Instant) -> Duration {
        self.command.timeout.saturating_sub(now.since(self.waits_until)).max(MIN_TIMEOUT)
    }
}

impl Server {
    /// Submits an acquisition. Returns `None` if a later invocation of its series supersedes it.
    pub(super) async fn acquire(
        &self,
        command: LockCommand,
        call: Option<JobCall>,
    ) -> Option<Acquisition> {
        let shared = &self.shared;
        let Some(call) = call else { return Some(shared.lock_command(command).await.into()) };
        let Some((key, invocation)) = series_of(&call) else {
            return Some(self.acquire_job(command, call).await);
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
            () = self.invocations.register(key, invocation).superseded() => None,
            acquisition = submit => Some(acquisition),
        }
    }

    async fn acquire_job(&self, command: LockCommand, call: JobCall) -> Acquisition {
        let shared = &self.shared;
        let submitted_at = (shared.now)();
        let waits_until = submitted_at + max_wait(&command);
        let request = JobRequest { command, submitted_at, waits_until };

        let mut query = call.first_query();
        loop {
            let reply = shared.lock_command(request.command_for(query, (shared.now)())).await;
            let Ok((term, Some(result))) = &reply else { return reply.into() };

            query = match self.next_step(&call, query, result.clone()) {
                NextStep::Ask(next) => next,
                NextStep::AwaitRelease(_) if (shared.now)() >= waits_until => return reply.into(),
                NextStep::AwaitRelease(token) => {
                    let watched = shared.lock_command(request.watch(token, (shared.now)())).await;
                    if watched.is_err() {
                        return watched.into();
                    }
                    call.first_query()
                }
                NextStep::Answer(result) => return Ok((*term, Some(result))).into(),
                NextStep::AnswerFromSlot(result) => {
                    return Acquisition { reply: Ok((*term, Some(result))), is_from_slot: true };
                }
            };
        }
    }

    fn next_step(&self, call: &JobCall, query: Query, result: LockResult) -> NextStep {
        let mut coverage = self.coverage.lock().unwrap_or_else(PoisonError::into_inner);
        coverage.on_result(call, query, result)
    }
}
