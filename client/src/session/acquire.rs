//! Acquires a lock: one immediate request, to learn who holds it, and then long polls.

use core::time::Duration;

use super::{
    ATTEMPT_LIMIT, Condition, Grant, LEADER_TIMEOUT, RETRY_INTERVAL, RequestError, Session,
    duration, elapsed, pace,
};
use crate::api::{ErrorCode, Health, LockRequest, LockResponse, LockState};
use crate::attempt::Attempt;
use crate::connection::Error;
use crate::leadership::boot_clock;
use crate::listener::UnknownListener;

const LONG_POLL: Duration = Duration::from_secs(60);

/// The time that even a non-blocking acquire allows for reaching the leader and committing a grant.
const MIN_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a non-blocking acquire waits for a new leader to learn whether the lock is free, which
/// takes up to 13 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a preferred machine leaves the lock where it is, after it has backed off.
const FAILBACK_PENALTY: Duration = Duration::from_secs(600);

/// The code of a [`Waiting`] that [has backed off](Waiting::has_backed_off). No node sends it.
const BACKED_OFF: &str = "BACKED_OFF";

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
    Skipped(Box<LockResponse>),
}

/// Why an acquisition failed.
#[derive(Debug)]
pub enum AcquireError {
    /// The node never replied, or it rejected the request.
    Request(RequestError),
    /// The cluster has too many locks or waiters.
    Limit(String),
    /// The node may not hold locks.
    Denied(String),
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
    /// That holder's fencing token.
    pub holder_token: Option<u64>,
    /// Whether the request has found no node at the node's address.
    pub is_node_unreachable: bool,
    /// The time since the acquisition began.
    pub waited: Duration,
}

impl Waiting {
    /// Returns whether the lock was just released to another client, because its grants arrived too
    /// late to be used.
    #[must_use]
    pub fn has_backed_off(&self) -> bool {
        self.code.as_deref() == Some(BACKED_OFF)
    }

    /// Returns the error code, if it is one that [`ErrorCode`] lists.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(self.code.as_deref()?)
    }
}

/// The progress of one call to [`Session::acquire`].
struct Acquisition {
    limits: Limits,
    started_at: Duration,
    /// When the client joined the queue, which determines its place there.
    queued_at: Duration,
    /// Whether the node has replied to any request.
    has_replied: bool,
    /// Whether requests wait in the leader's queue.
    long_poll: bool,
}

impl Acquisition {
    /// Returns whether a failed request ends the acquisition.
    fn is_fatal(&self, error: &RequestError) -> bool {
        if !self.has_replied && elapsed(self.started_at) >= self.limits.connect {
            return true;
        }
        match error {
            RequestError::Connection(Error::Connect(cause)) if !self.has_replied => {
                UnknownListener::of(cause).is_some_and(UnknownListener::is_unmapped)
            }
            RequestError::Connection(_) | RequestError::Timeout(_) => false,
            RequestError::Rejected(status, _) => !matches!(status, 408 | 429 | 500..),
            // A server that has never sent a valid reply is probably not a node.
            RequestError::Malformed(_) => !self.has_replied,
        }
    }

    fn has_timed_out(&self, retry: &Retry) -> bool {
        // Only `limits.connect` applies until the node has replied.
        if !self.has_replied {
            return false;
        }
        match self.limits.wait {
            None => false,
            Some(Duration::ZERO) if retry.is_undecided => retry.waiting.waited >= SETTLE_TIMEOUT,
            Some(limit) => retry.waiting.waited >= limit,
        }
    }

    /// Returns an ordinary retry for this reason.
    fn retry(&self, reason: String) -> Retry {
        let waiting = Waiting { reason, waited: elapsed(self.started_at), ..Waiting::default() };
        Retry { waiting, is_undecided: false, delay: RETRY_INTERVAL }
    }
}

/// What follows a request.
enum Step {
    Finish(Acquired),
    /// Confirm a provisional grant with an immediate request, even if the time limit has passed.
    Confirm,
    /// Release the lock, and stay out of its queue for this long.
    BackOff(Duration),
    /// Send another request, unless the time limit has passed.
    Retry(Retry),
}

struct Retry {
    waiting: Waiting,
    /// The reply does not say whether the lock is free.
    is_undecided: bool,
    /// The minimum time between the previous request and the next.
    delay: Duration,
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
        let started_at = boot_clock();
        let mut acquisition = Acquisition {
            limits,
            started_at,
            queued_at: started_at,
            has_replied: false,
            long_poll: false,
        };

        loop {
            let sent_at = boot_clock();
            let request = self.acquire_request(&acquisition);
            let health_changed = self.reporter.changed();
            let reply = tokio::select! {
                biased;
                reply = self.send(&request) => reply,
                // The next request replaces this one in the queue, or collects its grant.
                () = health_changed => continue,
            };

            let step = match reply {
                Ok(response) => self.on_response(&mut acquisition, sent_at, response)?,
                Err(error) if acquisition.is_fatal(&error) => {
                    return Err(AcquireError::Request(error));
                }
                Err(error) => {
                    let mut retry = acquisition.retry(error.to_string());
                    retry.waiting.is_node_unreachable =
                        matches!(error, RequestError::Connection(_) | RequestError::Malformed(_));
                    Step::Retry(retry)
                }
            };

            let retry = match step {
                Step::Finish(acquired) => return Ok(acquired),
                Step::Confirm => continue,
                Step::BackOff(backoff) => self.back_off(&mut acquisition, sent_at, backoff).await,
                Step::Retry(retry) => retry,
            };

            if acquisition.has_timed_out(&retry) {
                return Err(AcquireError::Timeout(retry.waiting.reason));
            }
            on_wait(&retry.waiting);
            pace(sent_at, retry.delay).await;
        }
    }

    /// Returns whether the job has been granted although its slot has had a run, with another command.
    #[must_use]
    pub const fn repeats_slot(&self) -> bool {
        self.repeats_slot
    }

    /// Releases the lock, and starts a new attempt at the end of the queue.
    async fn back_off(
        &mut self,
        acquisition: &mut Acquisition,
        sent_at: Duration,
        backoff: Duration,
    ) -> Retry {
        self.cancel().await;
        self.reporter.postpone_failback(FAILBACK_PENALTY);
        self.attempt = Attempt::new((self.attempt.id() + 1) % ATTEMPT_LIMIT);

        let mut retry = acquisition.retry(
            "released the lock to another client, because the round trip to the leader is too \
             slow for its TTL; use a longer TTL"
                .to_owned(),
        );
        let limit = acquisition.limits.wait.unwrap_or(Duration::MAX);
        let backoff = backoff.min(limit.saturating_sub(retry.waiting.waited));
        acquisition.queued_at = boot_clock() + backoff;
        retry.waiting.code = Some(BACKED_OFF.to_owned());
        retry.delay = elapsed(sent_at) + backoff;
        retry
    }

    fn on_response(
        &mut self,
        acquisition: &mut Acquisition,
        sent_at: Duration,
        response: LockResponse,
    ) -> Result<Step, AcquireError> {
        acquisition.has_replied = true;
        if let Some(offer) = Grant::from_response(&self.config, sent_at, &response) {
            self.repeats_slot |= response.same_slot;
            return Ok(self.on_offer(acquisition, sent_at, offer));
        }
        if response.state() == Some(LockState::Done) {
            return Ok(Step::Finish(Acquired::Skipped(Box::new(response))));
        }

        // A response without a state says only that no leader has answered in time.
        if response.state().is_some() {
            self.late_grants.reset();
        }
        self.on_refusal(acquisition, response).map(Step::Retry)
    }

    fn on_offer(
        &mut self,
        acquisition: &mut Acquisition,
        sent_at: Duration,
        mut offer: Grant,
    ) -> Step {
        // After a late grant, `yields` only means that another client is waiting. If the leader does
        // want a handover, it says so again with the first renewal.
        let has_waiter = self.late_grants.is_late() && core::mem::take(&mut offer.yields);
        if offer.is_usable(boot_clock(), acquisition.long_poll) {
            let is_held = self.accept(sent_at, offer.clone());
            if is_held {
                self.acquired_at = boot_clock();
                self.late_grants.reset();
                return Step::Finish(Acquired::Held(offer));
            }
        }

        let long_poll = core::mem::take(&mut acquisition.long_poll);
        // A job's release would count as a run that could not start.
        if self.config.job.is_none()
            && let Some(backoff) = self.late_grants.record(long_poll, has_waiter)
        {
            return Step::BackOff(backoff);
        }
        if long_poll {
            return Step::Confirm;
        }

        let reason = "the lock was granted, but the round trip is too slow for its TTL";
        Step::Retry(acquisition.retry(reason.to_owned()))
    }

    fn on_refusal(
        &self,
        acquisition: &mut Acquisition,
        response: LockResponse,
    ) -> Result<Retry, AcquireError> {
        let reason = response
            .error
            .clone()
            .or_else(|| self.why_unable())
            .unwrap_or_else(|| "the leader has changed".to_owned());
        match response.error_code() {
            Some(ErrorCode::TooMany) => return Err(AcquireError::Limit(reason)),
            Some(ErrorCode::NotListed) => return Err(AcquireError::Denied(reason)),
            _ => {}
        }

        let mut retry = acquisition.retry(reason);
        retry.is_undecided = is_undecided(&response);
        retry.waiting.held_for = duration(response.since_seconds);
        retry.waiting.holder_token = response.token;
        retry.waiting.code = response.error_code;
        if !acquisition.long_poll {
            // Join the leader's queue without delay.
            acquisition.long_poll = true;
            retry.delay = Duration::ZERO;
        }
        Ok(retry)
    }

    /// Returns why this machine is not given the lock even if it is free.
    fn why_unable(&self) -> Option<String> {
        let Condition { health, reason } = self.reporter.condition();
        if health == Health::Unable { reason } else { None }
    }

    fn acquire_request(&mut self, acquisition: &Acquisition) -> LockRequest {
        let Acquisition { limits, started_at, queued_at, long_poll, .. } = *acquisition;
        let waited = elapsed(started_at);
        let remaining = limits.wait.map_or(Duration::MAX, |limit| limit.saturating_sub(waited));
        let wait = if long_poll { remaining.min(LONG_POLL) } else { Duration::ZERO };

        let mut request =
            self.request((remaining - wait).clamp(MIN_LEADER_TIMEOUT, LEADER_TIMEOUT));
        request.wait_seconds = Some(wait.as_secs_f64());
        request.waited_seconds = Some(elapsed(queued_at).as_secs_f64());
        request.rank = self.config.rank;

        if let Some(job) = self.config.job {
            request.once_within_seconds = Some(job.within.as_secs_f64());
            request.due_unix = Some(job.due.as_secs_f64());
            request.force = job.force;
            request.no_retry = job.no_retry;
            request.command_digest = job.command_digest.map(|digest| format!("{digest:016x}"));
            request.distinct_commands = job.distinct_commands;
            request.slot_unix = job.slot.map(|slot| slot.as_secs_f64());
        }
        request
    }
}

/// Returns whether a response leaves open if another attempt holds the lock.
fn is_undecided(response: &LockResponse) -> bool {
    // A quarantine has the state `Unsettled` too, but lasts too long to wait for.
    matches!(response.state(), Some(LockState::NewLeader | LockState::Free))
        || response.error_code() == Some(ErrorCode::Unsettled)
}
