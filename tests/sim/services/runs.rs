//! How the runs of a program have really ended.

use crate::options::{Nanos, SECOND};

/// docs/reference/locks-and-jobs.md, "Failing programs under a lock".
const CRASH_WINDOW: Nanos = 300 * SECOND;

#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) host: usize,
    pub(super) started_at: Nanos,
    pub(super) ended_at: Nanos,
    pub(super) has_failed: bool,
}

impl Run {
    const fn length(self) -> Nanos {
        self.ended_at - self.started_at
    }

    /// Returns how long a run must last to make up for this one.
    pub(super) fn recovery_time(self, minimum: Nanos) -> Nanos {
        (2 * self.length()).clamp(minimum, CRASH_WINDOW)
    }
}

/// The runs that have ended, oldest first.
#[derive(Debug, Default)]
pub(super) struct Runs(Vec<Run>);

impl Runs {
    pub(super) fn record(&mut self, run: Run) {
        self.0.push(run);
    }

    /// Returns the latest consecutive failures among the runs that began after `since`, newest first.
    pub(super) fn streak(&self, since: Nanos) -> impl Iterator<Item = &Run> {
        self.0.iter().rev().take_while(move |run| {
            run.has_failed && run.started_at >= since && run.length() < CRASH_WINDOW
        })
    }

    /// Returns how long a run must last to end the report of the latest failure.
    pub(super) fn recovery_time(&self, minimum: Nanos) -> Nanos {
        match self.0.iter().rfind(|run| run.has_failed) {
            Some(run) => run.recovery_time(minimum),
            None => minimum,
        }
    }
}
