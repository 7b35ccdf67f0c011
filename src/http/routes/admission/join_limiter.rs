//! Rate-limits invalid join tokens per source address.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of invalid tokens after which an address is blocked for the rest of the minute.
const MAX_FAILURES: u32 = 10;

/// The number of tracked addresses at which all counts are reset, to bound memory.
const MAX_ADDRESSES: usize = 1_024;

/// A fixed-window counter of failed join attempts.
#[derive(Debug, Default)]
pub(in crate::http) struct JoinLimiter(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    minute: u64,
    failures: BTreeMap<IpAddr, u32>,
}

impl JoinLimiter {
    pub(super) fn is_blocked(&self, minute: u64, source: IpAddr) -> bool {
        let window = self.window();
        window.minute == minute
            && window.failures.get(&source).is_some_and(|&count| count >= MAX_FAILURES)
    }

    pub(super) fn record_failure(&self, minute: u64, source: IpAddr) {
        let mut window = self.window();
        if window.minute != minute || window.failures.len() >= MAX_ADDRESSES {
            *window = Window { minute, failures: BTreeMap::new() };
        }
        *window.failures.entry(source).or_default() += 1;
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_address_until_next_minute() {
        let limiter = JoinLimiter::default();
        let [attacker, other] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());
        for _ in 0..MAX_FAILURES {
            assert!(!limiter.is_blocked(7, attacker));
            limiter.record_failure(7, attacker);
        }
        assert!(limiter.is_blocked(7, attacker));
        assert!(!limiter.is_blocked(7, other));
        assert!(!limiter.is_blocked(8, attacker));
    }
}
