//! How long a failure as leader counts against this voter: rules 4 to 6 of [`super::health`].

use core::time::Duration;
use ringrift_proto::time::Instant;

use crate::telemetry::work::Unhealthy;

/// How long a failure as leader counts.
const RETENTION: Duration = Duration::from_secs(600);
/// The hold-down after a crash loop, or after the second consecutive failure of the check. It doubles up
/// to [`RETENTION`].
const MIN_HOLD_DOWN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct FailureMemory {
    /// The last failure as leader, and when it expires.
    failure: Option<(Unhealthy, Instant)>,
    /// The latest hold-down. It is kept after its end, because it determines the length of the next.
    hold_down: Option<HoldDown>,
}

/// The period after a lost leadership during which a voter stays unhealthy, whatever its check says.
#[derive(Clone, Copy, Debug)]
struct HoldDown {
    since: Instant,
    length: Duration,
}

impl HoldDown {
    /// Starts a hold-down, which has the length `first` unless there is a `previous` one.
    fn after(previous: Option<Self>, now: Instant, first: Duration) -> Self {
        let length = match previous {
            Some(previous) => (previous.length * 2).clamp(MIN_HOLD_DOWN, RETENTION),
            None => first,
        };
        Self { since: now, length }
    }

    fn end(self) -> Instant {
        self.since + self.length
    }
}

impl FailureMemory {
    pub(super) fn failure(&self) -> Option<&Unhealthy> {
        self.failure.as_ref().map(|(why, _)| why)
    }

    pub(super) fn is_held_down(&self, now: Instant) -> bool {
        self.hold_down.is_some_and(|hold_down| now < hold_down.end())
    }

    pub(super) fn record_failure(&mut self, now: Instant, why: Unhealthy) {
        self.failure = Some((why, now + RETENTION));
    }

    /// Forgets the failure, because this voter has since led well. A relapse still doubles the hold-down.
    pub(super) fn record_recovery(&mut self) {
        self.failure = None;
    }

    /// Resets the hold-down of a check that has also been failing on this follower `since` that time.
    pub(super) fn record_failure_as_follower(&mut self, since: Instant) {
        if !matches!(self.failure(), Some(Unhealthy::CrashLoop(_))) {
            self.hold_down.take_if(|hold_down| hold_down.since <= since);
        }
    }

    /// Starts the hold-down for a failed check, which is empty the first time.
    pub(super) fn hold_down_after_check(&mut self, now: Instant) {
        if self.failure.is_some() {
            self.hold_down = Some(HoldDown::after(self.hold_down, now, Duration::ZERO));
        }
    }

    /// Starts the hold-down for a crash loop. The whole probation follows it.
    pub(super) fn hold_down_after_crash_loop(&mut self, now: Instant) {
        if let Some((_, until)) = &mut self.failure {
            let hold_down = HoldDown::after(self.hold_down, now, MIN_HOLD_DOWN);
            self.hold_down = Some(hold_down);
            *until = hold_down.end() + RETENTION;
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.failure.take_if(|(_, until)| *until <= now);
        if self.failure.is_none() {
            self.hold_down.take_if(|hold_down| hold_down.end() + RETENTION <= now);
        }
    }
}
