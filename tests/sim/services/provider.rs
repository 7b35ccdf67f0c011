//! A cloud provider's floating IP, and the calls that move it.

use crate::options::{MS, Nanos};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Works,
    Refuses,
    Hangs,
    /// Calls succeed, but only after this long.
    Slow(Nanos),
}

/// A call as its caller sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) ends_at: Nanos,
    pub(super) succeeds: bool,
}

#[derive(Debug, Default)]
pub(super) struct Provider {
    pub(super) mode: Mode,
    /// The host that the floating IP points at.
    pub(super) target: Option<usize>,
    /// When each accepted call takes effect, and its host. Killing the caller does not cancel it.
    accepted: Vec<(Nanos, usize)>,
}

impl Provider {
    /// Starts a call that normally takes `delay`.
    pub(super) fn call(
        &mut self,
        now: Nanos,
        host: usize,
        delay: Nanos,
        is_authorized: bool,
    ) -> Call {
        let delay = match self.mode {
            Mode::Works if is_authorized => delay,
            Mode::Slow(delay) if is_authorized => delay,
            Mode::Hangs => return Call { ends_at: Nanos::MAX, succeeds: false },
            _ => return Call { ends_at: now + 100 * MS, succeeds: false },
        };
        self.accepted.push((now + delay, host));
        Call { ends_at: now + delay, succeeds: true }
    }

    pub(super) fn advance(&mut self, now: Nanos) {
        for (_, host) in self.accepted.extract_if(.., |(at, _)| *at <= now) {
            self.target = Some(host);
        }
    }
}
