//! Supersedes waiting invocations of a job, so that a backlog does not run back to back.
//!
//! Invocations form a series if they reach this node with the same user, job name and command. One
//! that is still waiting is superseded by a later one that is outside its window.
//!
//! An invocation consists of many requests, and has none open between two long polls or retries.
//! Each series therefore remembers its latest invocation. Every request carries the time of its
//! invocation, so the waiting clients rebuild this state after a restart of the node.

use core::time::Duration;
use ringrift_proto::locks::{JobCall, MAX_WAITERS};
use ringrift_proto::time::Instant;
use ringrift_wire::{JobKey, LockName, UserName};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The number of series at which those without an open request are forgotten.
const MAX_SERIES: usize = 2 * MAX_WAITERS;

/// What the invocations of a series have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::http) struct SeriesKey {
    pub(in crate::http) lock: LockName,
    pub(in crate::http) user: UserName,
    pub(in crate::http) command_digest: u64,
}

/// One invocation of a job.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) struct Invocation {
    /// When the job was invoked, on this node's monotonic clock.
    pub(in crate::http) invoked_at: Instant,
    /// When the job was invoked, by the caller's wall clock.
    pub(in crate::http) due: Duration,
    pub(in crate::http) window: Duration,
    pub(in crate::http) force: bool,
}

/// Returns the series and the invocation of `call`, if it takes part in superseding.
pub(super) fn series_of(call: &JobCall) -> Option<(SeriesKey, Invocation)> {
    let JobKey { lock, user } = call.job;
    let key = SeriesKey { lock, user, command_digest: call.command_digest? };
    let invocation = Invocation {
        invoked_at: call.invoked_at,
        due: Duration::from_millis(call.invocation.due_ms),
        window: Duration::from_millis(call.invocation.within_ms.into()),
        force: call.invocation.force,
    };
    Some((key, invocation))
}

impl Invocation {
    pub(super) fn window_end(&self) -> Instant {
        self.invoked_at + self.window
    }

    /// Both clocks must agree: the wall clock may have been set back, and a request that this node
    /// read late appears too recent on the monotonic one.
    fn is_superseded_by(&self, other: &Self) -> bool {
        !self.force
            && other.invoked_at > self.window_end()
            && other.due > self.due.saturating_add(self.window)
    }
}

/// The invocations that have reached this node.
#[derive(Debug, Default)]
pub(in crate::http) struct Invocations(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    series: BTreeMap<SeriesKey, Series>,
    next_request_id: u64,
}

#[derive(Debug)]
struct Series {
    latest: Invocation,
    /// The open requests by the end of their window and their ID, so that a new request visits only
    /// those that it may supersede.
    waiting: BTreeMap<(Instant, u64), (Invocation, oneshot::Sender<()>)>,
}

/// An open request of an invocation. Dropping it unregisters the request.
#[derive(Debug)]
pub(in crate::http) struct Registration<'a> {
    invocations: &'a Invocations,
    key: SeriesKey,
    position: (Instant, u64),
    superseded: oneshot::Receiver<()>,
}

impl Invocations {
    /// Registers a request, and supersedes the earlier invocations of its series.
    pub(super) fn register(&self, key: SeriesKey, invocation: Invocation) -> Registration<'_> {
        let mut state = self.state();
        if state.series.len() >= MAX_SERIES && !state.series.contains_key(&key) {
            state.series.retain(|_, series| !series.waiting.is_empty());
        }

        state.next_request_id += 1;
        let position = (invocation.window_end(), state.next_request_id);
        let series = state
            .series
            .entry(key)
            .or_insert_with(|| Series { latest: invocation, waiting: BTreeMap::new() });

        // Dropping a sender notifies its request.
        let (sender, superseded) = oneshot::channel();
        series
            .waiting
            .extract_if(..(invocation.invoked_at, 0), |_, (earlier, _)| {
                earlier.is_superseded_by(&invocation)
            })
            .for_each(drop);

        if !invocation.is_superseded_by(&series.latest) {
            series.waiting.insert(position, (invocation, sender));
        }
        if invocation.invoked_at > series.latest.invoked_at {
            series.latest = invocation;
        }
        Registration { invocations: self, key, position, superseded }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registration<'_> {
    /// Completes once the invocation is superseded.
    pub(super) async fn superseded(mut self) {
        let _sender_dropped = (&mut self.superseded).await;
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(series) = self.invocations.state().series.get_mut(&self.key) {
            series.waiting.remove(&self.position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::error::TryRecvError;

    const KEY: SeriesKey =
        SeriesKey { lock: LockName::ANY, user: UserName::ROOT, command_digest: 1 };

    /// Returns an invocation with a window of 30 s.
    fn at(seconds: u64) -> Invocation {
        let due = Duration::from_secs(seconds);
        let window = Duration::from_secs(30);
        Invocation { invoked_at: Instant::ZERO + due, due, window, force: false }
    }

    fn is_superseded(registration: &mut Registration<'_>) -> bool {
        registration.superseded.try_recv() == Err(TryRecvError::Closed)
    }

    /// Returns whether `second` supersedes `first`, which must not depend on whether `first` has an
    /// open request at the time.
    fn supersedes(first: Invocation, key: SeriesKey, second: Invocation) -> bool {
        let invocations = Invocations::default();
        let mut open = invocations.register(KEY, first);
        assert!(!is_superseded(&mut invocations.register(key, second)));
        let result = is_superseded(&mut open);
        assert_eq!(is_superseded(&mut invocations.register(KEY, first)), result);
        result
    }

    #[test]
    fn only_an_invocation_outside_the_window_supersedes() {
        assert!(supersedes(at(100), KEY, at(131)));
        assert!(!supersedes(at(100), KEY, at(130)));
        assert!(!supersedes(Invocation { force: true, ..at(100) }, KEY, at(200)));
    }

    #[test]
    fn other_series_is_unaffected() {
        for key in [
            SeriesKey { lock: "other".parse().unwrap(), ..KEY },
            SeriesKey { user: UserName::from_uid(7), ..KEY },
            SeriesKey { command_digest: 2, ..KEY },
        ] {
            assert!(!supersedes(at(100), key, at(200)), "{key:?}");
        }
    }

    #[test]
    fn clocks_must_agree() {
        // Either the wall clock was set back, or the node read an old request late.
        assert!(!supersedes(at(100), KEY, Invocation { due: at(0).due, ..at(200) }));
        assert!(!supersedes(at(100), KEY, Invocation { due: at(900).due, ..at(101) }));
    }

    #[test]
    fn idle_series_are_forgotten() {
        let invocations = Invocations::default();
        let mut open = invocations.register(KEY, at(100));
        for command_digest in 2..3 * MAX_SERIES as u64 {
            drop(invocations.register(SeriesKey { command_digest, ..KEY }, at(100)));
        }
        assert!(invocations.state().series.len() <= MAX_SERIES);
        assert!(!is_superseded(&mut open));
    }
}
