//! Releases a lock, and reports how its job ended.

use core::time::Duration;
use tokio::time::timeout;

use super::{LEADER_TIMEOUT, RETRY_INTERVAL, Session, Status, elapsed, pace};
use crate::api::{ExtendedLockRequest, JobOutcome, LockState};
use crate::connection::Connection;
use crate::leadership::boot_clock;

/// How long a release is worth retrying. The node keeps retransmitting it, and at worst the lock
/// expires.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// How a run of a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command exited by itself, with any status, while the lock was held.
    Finished,
    /// The command was stopped by a shutdown or by the loss of the lock.
    Interrupted,
    /// The command was never executed.
    NotStarted,
}

/// What a release records about a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// How the run ended.
    pub outcome: Outcome,
    /// The command's exit status, or 128 plus the signal that killed it.
    pub exit_status: Option<u8>,
}

impl Report {
    fn add_to(self, request: &mut ExtendedLockRequest) {
        let outcome = match self.outcome {
            Outcome::Finished => JobOutcome::Finished,
            Outcome::Interrupted => JobOutcome::Interrupted,
            Outcome::NotStarted => JobOutcome::NotStarted,
        };
        request.outcome = Some(outcome.as_str().to_owned());
        request.exit_status = self.exit_status;
    }
}

/// A finished job in the form that 0.2.0 expects, which is part of a renewal.
#[derive(Clone, Copy)]
pub(super) struct FinishedJob {
    report: Report,
    worked_seconds: Option<f64>,
}

impl FinishedJob {
    pub(super) fn add_to(self, request: &mut ExtendedLockRequest) {
        request.base.done = true;
        request.base.worked_seconds = self.worked_seconds;
        self.report.add_to(request);
    }
}

impl Session {
    /// Releases the lock, retrying until the leader confirms. The caller bounds this with a
    /// timeout.
    ///
    /// `report` is ignored unless the lock guards a job. Returns `false` if the job finished but a
    /// 0.2.0 node could not be told in time.
    pub async fn release(&mut self, report: Option<Report>) -> bool {
        let mut request = self.request(LEADER_TIMEOUT);
        request.base.ended = true;
        if self.grant.is_some() {
            request.base.worked_seconds = Some(elapsed(self.acquired_at).as_secs_f64());
        }

        let mut is_recorded = true;
        if self.config.job.is_some()
            && let Some(report) = report
        {
            report.add_to(&mut request);
            if report.outcome == Outcome::Finished {
                let job = FinishedJob { report, worked_seconds: request.base.worked_seconds };
                is_recorded = self.report_to_legacy_nodes(job).await;
            }
        }

        self.attempt.end();
        loop {
            let sent_at = boot_clock();
            let reply = self.send(&request).await;
            if reply.is_ok_and(|response| response.base.state() == Some(LockState::Free)) {
                return is_recorded;
            }
            pace(sent_at, RETRY_INTERVAL).await;
        }
    }

    /// Stops waiting for a lock under which no work has started. This sends a release, because the
    /// leader may have granted the lock just as the caller gave up.
    pub async fn cancel(&mut self) {
        let mut request = self.request(RELEASE_TIMEOUT);
        request.base.ended = true;
        if self.config.job.is_some() {
            Report { outcome: Outcome::NotStarted, exit_status: None }.add_to(&mut request);
        }

        self.attempt.end();
        // Not retried: the caller is giving up, often because the node or the leader is
        // unreachable.
        let _ = timeout(RELEASE_TIMEOUT, self.send(&request)).await;
    }

    /// Reports a finished job ahead of the release, whose outcome a 0.2.0 node would drop. Returns
    /// `false` if such a node is known to be involved and could not be told.
    async fn report_to_legacy_nodes(&mut self, job: FinishedJob) -> bool {
        if self.grant.as_ref().is_some_and(|grant| grant.limited_by.is_some()) {
            return self.report_in_renewal(job).await;
        }
        // A new connection may reach a node that has been rolled back.
        if self.connection.as_ref().is_none_or(Connection::is_closed) {
            self.report_in_renewal(job).await;
        }
        true
    }

    /// Reports a finished job the way 0.2.0 expects. Returns whether the leader received it.
    ///
    /// A 0.2.0 leader may mistake such a renewal for a live holder, so it is never sent after the
    /// lock has lapsed.
    async fn report_in_renewal(&mut self, job: FinishedJob) -> bool {
        loop {
            let sent_at = boot_clock();
            match self.renew(Some(job)).await {
                Some(Status::Renewed(_)) => return true,
                Some(Status::Failed(_)) => pace(sent_at, RETRY_INTERVAL).await,
                Some(Status::Revoked(_)) | None => return false,
            }
        }
    }
}
