//! A record of the short outages that have cost this node its leadership or a virtual IP.
//!
//! It changes no timeout. It only lets `status` advise the operator to change one.

use core::time::Duration;
use ringrift_wire::LockName;
use std::collections::VecDeque;

use crate::latest::push_bounded;
use crate::time::Instant;

/// How long a stall is remembered: long enough for a nightly one to recur.
pub const STALL_MEMORY: Duration = Duration::from_secs(3 * 24 * 3_600);

/// An outage that goes on for longer than this after it has taken effect is a failure, for which
/// failing over was right.
const MAX_OVERRUN: Duration = Duration::from_secs(10);

const MAX_STALLS: usize = 16;

/// An outage that a longer timeout would have ridden out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The service whose address was interrupted, or `None` if the leader was deposed.
    pub lock: Option<LockName>,
    pub length: Duration,
    ended_at: Instant,
}

/// An outage that may turn out to be a stall.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) since: Instant,
    /// When the leadership or the address is lost, unless the outage has ended.
    pub(crate) takes_effect_at: Instant,
}

impl Outage {
    pub(crate) fn is_too_long(&self, now: Instant) -> bool {
        now > self.takes_effect_at + MAX_OVERRUN
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StallLog(VecDeque<Stall>);

impl StallLog {
    /// Records that `outage` has ended.
    pub(crate) fn record(&mut self, now: Instant, lock: Option<LockName>, outage: Outage) {
        if now >= outage.takes_effect_at && !outage.is_too_long(now) {
            push_bounded(
                &mut self.0,
                MAX_STALLS,
                Stall { lock, length: now.since(outage.since), ended_at: now },
            );
        }
    }

    /// Forgets the stalls of a service that it could now ride out.
    pub(crate) fn forget_within(&mut self, lock: LockName, tolerance: Duration) {
        self.0.retain(|stall| stall.lock != Some(lock) || stall.length > tolerance);
    }

    pub(crate) fn recent(&self, now: Instant) -> impl Iterator<Item = Stall> {
        self.0.iter().copied().filter(move |stall| now.since(stall.ended_at) < STALL_MEMORY)
    }
}
