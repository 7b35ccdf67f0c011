//! Acquires a lock: one immediate request, to learn who holds it, and then long polls.

use core::time::Duration;

use super::{
    Condition, Grant, LEADER_TIMEOUT, RETRY_INTERVAL, RequestError, Session, duration, elapsed,
    pace,
};
use crate::api::{ErrorCode, ExtendedLockRequest, ExtendedLockResponse, Health};
use crate::leadership::boot_clock;

const LONG_POLL: Duration = Duration::from_secs(60);

/// The time that even a non-blocking acquire allows for reaching the leader and committing a grant.
const MIN_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a non-blocking acquire waits for a new leader to learn whether the lock is free, which
/// takes up to 13 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Bounds on an acquisition.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long to wait for the lock. `None` waits indefinitely.
    pub wait: Option<Duration>,
    /// How long to wait for the node's first reply. After that, an outage of the node only counts
    /// against `wait`.
    pub connect: Duration,
}

/// How an acquisition succeeded.
#[derive(Debug)]
pub enum Acquired {
    /// The lock is held.
    Held(Grant),
    /// The job must not run. The response has the reason.
    Skipped(Box<ExtendedLockResponse>),
}

/// Why an acquisition failed.
#[derive(Debug)]
pub enum AcquireError {
    /// The node never replied, or it rejected the request.
    Request(RequestError),
    /// The cluster has too many locks or waiters, or the node does not support services.
    Limit(String),
    /// The lock was not available in time, for this reason.
    Timeout(String),
}

/// Why the lock has not been acquired yet.
#[derive(Clone, Debug, Default)]
pub struct Waiting {
    /// A human-readable reason.
    pub reason: String,
    /// The node's error code, if it replied with one.
    pub code: Option<String>,
    /// How long the current holder has had the lock, if there is one.
    pub held_for: Option<Duration>,
    /// The time since the acquisition began.
    pub waited: Duration,
}

impl Waiting {
    /// Returns the error code, if it is one that [`ErrorCode`] lists.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(self.code.as_deref()?)
    }
}

impl Session {
    /// Acquires the lock, calling `on_wait` after each request that fails to acquire it.
    ///
    /// A caller that cancels this, or gets [`AcquireError::Timeout`], should call
    /// [`Session::cancel`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire(
        &mut self,
        limits: Limits,
        mut on_wait: impl FnMut(&Waiting),
    ) -> Result<Acquired, AcquireError> {
        let started = boot_clock();
        let mut has_replied = false;
        let mut long_poll = false;
        loop {
            let sent_at = boot_clock();
            let request = self.acquire_request(elapsed(started), limits.wait, long_poll);
            let mut waiting = Waiting::default();
            // Set if the reply does not say whether the lock is free.
            let mut is_undecided = false;
            let mut delay = RETRY_INTERVAL;
            let health_changed = self.reporter.changed();
            let reply = tokio::select! {
                biased;
                reply = self.send(&request) => reply,
                // The next request replaces this one in the queue, or collects its grant.
                () = health_changed => continue,
            };
            match reply {
                Ok(response) if ignores_service(&request, &response) => {
                    self.cancel().await;
                    return Err(AcquireError::Limit(format!(
                        "the node at {} runs an earlier release, which has no addresses, health \
                         checks or preferences for locks: upgrade it",
                        self.config.node
                    )));
                }
                Ok(response) => {
                    has_replied = true;
                    if let Some(offer) = Grant::from_response(&self.config, sent_at, &response) {
                        if offer.is_usable(boot_clock(), long_poll)
                            && self.accept(sent_at, offer.clone())
                        {
                            self.acquired_at = boot_clock();
                            return Ok(Acquired::Held(offer));
                        }
                        if core::mem::take(&mut long_poll) {
                            continue;
                        }
                        "the lock was granted, but the round trip is too slow for its TTL"
                            .clone_into(&mut waiting.reason);
                    } else if response.base.state == "done" {
                        return Ok(Acquired::Skipped(Box::new(response)));
                    } else {
                        let base = response.base;
                        waiting.reason = (base.error)
                            .or_else(|| self.why_unable())
                            .unwrap_or_else(|| "the leader has changed".to_owned());
                        let code = base.error_code.as_deref();
                        if code == Some("TOO_MANY") {
                            return Err(AcquireError::Limit(waiting.reason));
                        }
                        is_undecided = matches!(base.state.as_str(), "new_leader" | "free")
                            || code == Some("UNSETTLED");
                        waiting.held_for = duration(base.since_seconds);
                        waiting.code = base.error_code;
                        if !core::mem::replace(&mut long_poll, true) {
                            delay = Duration::ZERO;
                        }
                    }
                }
                Err(error) => {
                    let is_overdue = !has_replied && elapsed(started) >= limits.connect;
                    if is_overdue || is_permanent(&error, has_replied) {
                        return Err(AcquireError::Request(error));
                    }
                    waiting.reason = error.to_string();
                }
            }
            waiting.waited = elapsed(started);
            let limit = match limits.wait {
                Some(Duration::ZERO) if is_undecided => Some(SETTLE_TIMEOUT),
                limit => limit,
            };
            if has_replied && limit.is_some_and(|limit| waiting.waited >= limit) {
                return Err(AcquireError::Timeout(waiting.reason));
            }
            on_wait(&waiting);
            pace(sent_at, delay).await;
        }
    }

    /// Returns why this machine is not given the lock even if it is free.
    fn why_unable(&self) -> Option<String> {
        let Condition { health, reason } = self.reporter.condition();
        reason.filter(|_| health == Health::Unable)
    }

    fn acquire_request(
        &mut self,
        waited: Duration,
        limit: Option<Duration>,
        long_poll: bool,
    ) -> ExtendedLockRequest {
        let remaining = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(waited));
        let wait = if long_poll { remaining.min(LONG_POLL) } else { Duration::ZERO };
        let mut request =
            self.request((remaining - wait).clamp(MIN_LEADER_TIMEOUT, LEADER_TIMEOUT));
        request.base.wait_seconds = Some(wait.as_secs_f64());
        request.base.waited_seconds = Some(waited.as_secs_f64());
        request.base.rank = self.config.rank;
        if let Some(job) = self.config.job {
            request.base.once_within_seconds = Some(job.within.as_secs_f64());
            request.due_unix = Some(job.due.as_secs_f64());
            request.force = job.force;
            request.no_retry = job.no_retry;
            request.command_digest = job.command_digest.map(|digest| format!("{digest:016x}"));
        }
        request
    }
}

/// Returns whether a leader has answered a request whose `service` the node has dropped.
const fn ignores_service(request: &ExtendedLockRequest, response: &ExtendedLockResponse) -> bool {
    request.service.is_some() && !response.is_service && !response.base.state.is_empty()
}

fn is_permanent(error: &RequestError, has_replied: bool) -> bool {
    match error {
        RequestError::Connection(_) | RequestError::Timeout(_) => false,
        RequestError::Rejected(status, _) => !matches!(status, 408 | 429 | 500..),
        RequestError::Malformed(_) => !has_replied,
    }
}
