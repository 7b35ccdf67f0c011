//! Exponential backoff for requests.
//!
//! Datagrams can be lost, so every request is retried until it gets a reply. The first delay is
//! about two round trips (one for a vote request) and doubles with each attempt. A lost datagram
//! therefore costs little time, and a dead voter causes little traffic.

use core::time::Duration;

use crate::time::Instant;

/// An exponential backoff schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backoff {
    next_at: Instant,
    delay: Duration,
    max_delay: Duration,
}

impl Backoff {
    /// Creates a schedule whose first attempt is due at `next_at` and whose second is due `delay`
    /// later.
    pub(super) const fn new(next_at: Instant, delay: Duration, max_delay: Duration) -> Self {
        Self { next_at, delay, max_delay }
    }

    pub(super) const fn next_at(&self) -> Instant {
        self.next_at
    }

    /// Returns whether an attempt is due, and if so records it.
    pub(super) fn take_if_due(&mut self, now: Instant) -> bool {
        let due = now >= self.next_at;
        if due {
            self.record_attempt(now);
        }
        due
    }

    /// Records an attempt and schedules the next one.
    pub(super) fn record_attempt(&mut self, now: Instant) {
        self.next_at = now + self.delay;
        self.delay = self.delay.saturating_mul(2).min(self.max_delay);
    }
}

/// Retry delays for pre-vote requests, and the durations that depend on them.
///
/// A candidate polls each voter at least once per `max_delay`. None of these durations affects
/// safety, only who is elected and how soon.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPolicy {
    /// About two round trips.
    pub(super) first_delay: Duration,
    pub(super) max_delay: Duration,
}

impl RetryPolicy {
    pub(super) const fn starting_at(self, next_at: Instant) -> Backoff {
        Backoff::new(next_at, self.first_delay, self.max_delay)
    }

    /// Returns how long a voter must campaign after it has told a candidate that it outranks it.
    ///
    /// The candidate's next poll renews the prompt. If the prompt lapsed before that, a voter that
    /// still follows a leader would abandon its campaign while it keeps holding the candidate back.
    /// The factors were tuned, not derived.
    pub(super) fn prompt_lifetime(self) -> Duration {
        self.max_delay * 2 + self.first_delay * 4
    }

    /// Returns how long a candidate holds back after a voter has replied that it outranks it.
    ///
    /// This covers the longest gap between two polls, and the reply. If it ended before the next
    /// reply, the candidate could start a vote although the higher-priority voter is alive. It is
    /// also how long the candidate waits in vain if that voter fails.
    pub(super) fn outranked_lifetime(self) -> Duration {
        self.max_delay + self.first_delay
    }

    /// Returns the delay before a candidate polls a voter that outranks it again.
    ///
    /// The reply has to arrive within [`Self::outranked_lifetime`]. A shorter delay only adds
    /// requests. The factor was tuned, not derived.
    pub(super) fn outranked_delay(self) -> Duration {
        self.max_delay / 2
    }

    /// Returns how long a granted pre-vote counts towards a quorum.
    ///
    /// This covers two polls and their replies. With less, one lost datagram could take a willing
    /// voter out of the quorum and delay the vote.
    pub(super) fn grant_lifetime(self) -> Duration {
        self.max_delay * 2 + self.first_delay * 2
    }

    /// Returns the first delay before a candidate polls a voter again that has not yet received the
    /// leader's release.
    ///
    /// The release is already in flight, so a full retry delay would only prolong the failover. A
    /// shorter delay only adds requests. The factor was tuned, not derived.
    pub(super) fn release_delay(self) -> Duration {
        self.first_delay / 4
    }
}
