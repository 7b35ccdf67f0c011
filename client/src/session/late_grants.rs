//! Decides when a client gives up a lock that it cannot use, because the grants arrive too late.
//!
//! Each confirmation extends the grant, so such a client would otherwise block the lock for as long
//! as its link is slow. `examples/leadership.py` follows the same rules.

use core::time::Duration;

const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct LateGrants {
    stage: Stage,
    backoff: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    NotGranted,
    /// A queued request was granted, and needs a confirmation however fast the link is.
    Provisional,
    /// A confirmation has arrived too late.
    Late,
}

impl LateGrants {
    /// Returns whether requests should ask if another client is waiting.
    pub(super) fn is_late(&self) -> bool {
        self.stage == Stage::Late
    }

    /// Records that the lock is in use, or is no longer granted to this client.
    pub(super) const fn reset(&mut self) {
        self.stage = Stage::NotGranted;
    }

    /// Records a grant that cannot be used. If the lock should be released, returns how long to stay
    /// out of its queue.
    pub(super) fn record(&mut self, long_poll: bool, has_waiter: bool) -> Option<Duration> {
        match self.stage {
            Stage::NotGranted if long_poll => self.stage = Stage::Provisional,
            Stage::Late if has_waiter => {
                self.reset();
                self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
                return Some(self.backoff);
            }
            _ => self.stage = Stage::Late,
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_late_confirmation_backs_off_for_longer_each_time() {
        let mut grants = LateGrants::default();
        for seconds in [5, 10, 20, 40, 60, 60] {
            let results = [true, false, false].map(|long_poll| grants.record(long_poll, true));
            assert_eq!(results, [None, None, Some(Duration::from_secs(seconds))]);
        }
    }
}
