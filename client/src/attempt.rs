//! The holder's deadline rule, on which mutual exclusion depends. The model checker runs this code.
//!
//! 1. A deadline counts from when the request was sent, so a slow reply shortens the grant.
//! 2. A deadline only moves forward.
//! 3. An attempt whose deadline has passed is over, whatever later replies say.

use core::time::Duration;

/// One acquisition of a lock. Times are readings of `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    id: u64,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Waiting,
    Holding { token: u64, deadline: Duration },
    Over,
}

impl Attempt {
    /// Creates a waiting attempt. `id` must be unique on its node.
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self { id, state: State::Waiting }
    }

    /// Returns the ID that requests carry.
    #[must_use]
    pub const fn id(self) -> u64 {
        self.id
    }

    /// Applies a grant or a renewal of `length`, requested at `sent_at`. Returns whether the lock
    /// is held at `now`.
    ///
    /// A first grant that has already expired leaves the attempt waiting. A renewal with another
    /// token is ignored.
    pub fn grant(
        &mut self,
        now: Duration,
        sent_at: Duration,
        token: u64,
        length: Duration,
    ) -> bool {
        let new_deadline = sent_at.saturating_add(length);
        match &mut self.state {
            State::Waiting if now < new_deadline => {
                self.state = State::Holding { token, deadline: new_deadline };
            }
            State::Holding { token: held, deadline } if *held == token && now < *deadline => {
                *deadline = new_deadline.max(*deadline);
            }
            State::Waiting | State::Holding { .. } | State::Over => {}
        }
        self.held(now).is_some()
    }

    /// Returns the fencing token and the deadline if the lock is held at `now`. Ends the attempt if
    /// it has lapsed.
    pub fn held(&mut self, now: Duration) -> Option<(u64, Duration)> {
        match self.state {
            State::Holding { token, deadline } if now < deadline => Some((token, deadline)),
            State::Holding { .. } => {
                self.state = State::Over;
                None
            }
            State::Waiting | State::Over => None,
        }
    }

    /// Returns whether the lock is held at `now`.
    #[must_use]
    pub fn is_held(self, now: Duration) -> bool {
        matches!(self.state, State::Holding { deadline, .. } if now < deadline)
    }

    /// Ends the attempt. It never holds the lock again.
    pub const fn end(&mut self) {
        self.state = State::Over;
    }

    /// Returns whether the attempt has ended or has been seen to lapse.
    #[must_use]
    pub fn is_over(self) -> bool {
        self.state == State::Over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(4);

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn deadline_counts_from_send() {
        let mut attempt = Attempt::new(1);
        assert!(!attempt.grant(secs(5), secs(1), 7, TTL), "the reply arrived expired");
        assert!(attempt.grant(secs(6), secs(4), 8, TTL));
        assert_eq!(attempt.held(secs(7)), Some((8, secs(8))));
    }

    #[test]
    fn stale_or_foreign_reply_changes_nothing() {
        let mut attempt = Attempt::new(1);
        attempt.grant(secs(4), secs(4), 8, TTL);
        assert!(attempt.grant(secs(6), secs(3), 8, TTL));
        assert!(attempt.grant(secs(6), secs(6), 9, TTL));
        assert_eq!(attempt.held(secs(7)), Some((8, secs(8))));
    }

    #[test]
    fn lapsed_attempt_never_revives() {
        let mut attempt = Attempt::new(1);
        attempt.grant(secs(4), secs(4), 8, TTL);
        assert!(!attempt.grant(secs(8), secs(7), 8, TTL));
        assert!(attempt.is_over());
        assert!(!attempt.grant(secs(8), secs(8), 9, TTL));
    }
}
