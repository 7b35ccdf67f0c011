//! Releases a lock, and reports how its job ended.

use core::time::Duration;
use tokio::time::timeout;

use super::{LEADER_TIMEOUT, RETRY_INTERVAL, Session, elapsed, pace};
use crate::api::{JobOutcome, LockRequest, LockState};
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
    fn add_to(self, request: &mut LockRequest) {
        let outcome = match self.outcome {
            Outcome::Finished => JobOutcome::Finished,
            Outcome::Interrupted => JobOutcome::Interrupted,
            Outcome::NotStarted => JobOutcome::NotStarted,
        };
        request.outcome = Some(outcome.as_str().to_owned());
        request.exit_status = self.exit_status;
    }
}

impl Session {
    /// Releases the lock, retrying until the leader confirms. The caller bounds this with a
    /// timeout.
    ///
    /// `report` is ignored unless the lock guards a job.
    pub async fn release(&mut self, report: Option<Report>) {
        let mut request = self.request(LEADER_TIMEOUT);
        request.ended = true;
        if self.grant.is_some() {
            request.worked_seconds = Some(elapsed(self.acquired_at).as_secs_f64());
        }

        if self.config.job.is_some()
            && let Some(report) = report
        {
            report.add_to(&mut request);
        }

        self.attempt.end();
        loop {
            let sent_at = boot_clock();
            let reply = self.send(&request).await;
            if reply.is_ok_and(|response| response.state() == Some(LockState::Free)) {
                return;
            }
            pace(sent_at, RETRY_INTERVAL).await;
        }
    }

    /// Stops waiting for a lock under which no work has started. This sends a release, because the
    /// leader may have granted the lock just as the caller gave up.
    pub async fn cancel(&mut self) {
        let mut request = self.request(RELEASE_TIMEOUT);
        request.ended = true;
        if self.config.job.is_some() {
            Report { outcome: Outcome::NotStarted, exit_status: None }.add_to(&mut request);
        }

        self.attempt.end();
        // Not retried: the caller is giving up, often because the node or the leader is
        // unreachable.
        let _ = timeout(RELEASE_TIMEOUT, self.send(&request)).await;
    }
}
