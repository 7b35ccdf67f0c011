//! Derives a holder's deadlines from a grant.
//!
//! `examples/leadership.py` follows the same rules. Both are tested against `timing.json`.

use core::time::Duration;

use super::{Config, DEFAULT_GRACE, Grant, MAX_TTL, duration};
use crate::api::{LockResponse, LockState};

/// Work is killed this long before its deadline, so that it is gone in time even on a busy machine.
pub const KILL_MARGIN: Duration = Duration::from_millis(100);

/// The outage that a holder with the default TTL survives, which covers one failover.
pub const FAILOVER: Duration = Duration::from_secs(10);

/// Returns the time between the renewals of a lock.
#[must_use]
pub fn renewal_interval(ttl: Duration) -> Duration {
    (ttl / 20).clamp(Duration::from_millis(100), Duration::from_secs(1))
}

impl Config {
    pub(super) fn grace_for(&self, ttl: Duration) -> Duration {
        if self.service.as_ref().is_some_and(|service| !service.has_program) {
            return Duration::ZERO;
        }
        self.grace.unwrap_or(DEFAULT_GRACE.min(ttl / 4))
    }
}

impl Grant {
    /// Interprets a `yours` response to a request that was sent at `sent_at`.
    pub(super) fn from_response(
        config: &Config,
        sent_at: Duration,
        response: &LockResponse,
    ) -> Option<Self> {
        if response.state() != Some(LockState::Yours) {
            return None;
        }

        let length = duration(response.seconds_left)?;
        let ttl = duration(response.ttl_seconds)?;

        // The length of a grant that was waited for includes the wait.
        let until_kill = length.min(ttl).saturating_sub(KILL_MARGIN);
        // Leave time for two renewals before the grace period starts. Otherwise a healthy holder
        // would be told to stop between two renewals.
        let interval = renewal_interval(ttl);
        let grace = config.grace_for(ttl).min(until_kill.saturating_sub(2 * interval));

        Some(Self {
            token: response.token?,
            deadline: sent_at.saturating_add(length),
            ttl,
            grace,
            max_outage: until_kill.saturating_sub(grace + interval),
            yields: response.yields,
            term: response.term,
        })
    }

    /// Returns when the work must be killed.
    #[must_use]
    pub fn kill_at(&self) -> Duration {
        self.deadline.saturating_sub(KILL_MARGIN)
    }

    /// Returns when the work must begin to stop.
    #[must_use]
    pub fn stop_at(&self) -> Duration {
        self.kill_at().saturating_sub(self.grace)
    }

    /// Returns whether enough of a first grant is left at `now` to start work.
    ///
    /// A grant to a queued request is provisional, and so may be far shorter than the TTL. An
    /// immediate request then confirms it.
    pub(super) fn is_usable(&self, now: Duration, long_poll: bool) -> bool {
        if now >= self.stop_at() {
            return false;
        }
        !long_poll || self.deadline.saturating_sub(now) >= self.ttl / 10 * 9
    }

    /// Returns whether a long grace period leaves too little of the TTL for one [`FAILOVER`].
    ///
    /// The default TTL grows with the grace period until it reaches the maximum. A short TTL without
    /// a long grace period is taken to be deliberate.
    #[must_use]
    pub fn grace_leaves_no_margin(&self, config: &Config) -> bool {
        if config.grace.is_none_or(|grace| grace < FAILOVER) {
            return false;
        }
        if config.ttl.is_none() && self.ttl < MAX_TTL {
            return false;
        }
        self.max_outage < FAILOVER
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::session::tests::config;

    #[test]
    fn matches_the_shared_vectors() {
        let vectors: Vec<Value> = serde_json::from_str(include_str!("timing.json")).unwrap();
        let seconds = |value: &Value| duration(value.as_f64());
        let rounded = |duration: Duration| (duration.as_secs_f64() * 1e3).round() / 1e3;
        let sent_at = Duration::from_secs(1_000);
        for vector in vectors {
            let (options, mut response) = (&vector["options"], vector["response"].clone());
            let (ttl, grace) = (seconds(&options["ttl"]), seconds(&options["grace"]));
            let config = Config { ttl, grace, ..config("x") };
            (response["state"], response["token"]) = (json!("yours"), json!(7));
            response["term"] = json!(1);
            let response = serde_json::from_value(response).unwrap();
            let grant = Grant::from_response(&config, sent_at, &response).unwrap();
            let now = sent_at + seconds(&vector["elapsed"]).unwrap_or_default();
            let actual = json!({
                "renewal_interval": rounded(renewal_interval(grant.ttl)),
                "grace": rounded(grant.grace),
                "stop_after": rounded(grant.stop_at() - sent_at),
                "max_outage": rounded(grant.max_outage),
                "is_usable": grant.is_usable(now, vector["long_poll"] == true),
                "warns": grant.grace_leaves_no_margin(&config),
            });
            assert_eq!(actual, vector["expected"], "{}", vector["name"]);
        }
    }
}
