//! Chooses the address's kernel lifetime, so that it ends before the deadline, but not much before.
//!
//! Lifetimes are whole seconds from the time at which they are set. When renewals stop, a last
//! one-second lifetime is therefore set at the latest safe moment.

use core::time::Duration;

/// How late the kernel may remove an address whose lifetime is at most [`MAX_LIFETIME`]. It checks
/// once a second, its timers are coarse, and its worker may be delayed on a busy machine.
const KERNEL_DELAY: Duration = Duration::from_millis(1_250);

/// How early the kernel may remove an address.
const KERNEL_ADVANCE: Duration = Duration::from_millis(20);

/// Longer timers fire up to half a second late, and several seconds late beyond 16 s.
const MAX_LIFETIME: Duration = Duration::from_secs(4);

/// The time allowed for the request that sets a lifetime.
const REQUEST_TIME: Duration = Duration::from_millis(10);

/// The last lifetime is set this long before the latest safe moment, in case the timer is late, and
/// only if it gains at least as much.
const SLACK: Duration = Duration::from_millis(50);

/// How often the lifetime is reconsidered while no renewals arrive.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

const SECOND: Duration = Duration::from_secs(1);

/// How long before its deadline the kernel may remove an address that is not renewed.
pub const EXPIRY_MARGIN: Duration =
    KERNEL_DELAY.saturating_add(SLACK.saturating_mul(2)).saturating_add(KERNEL_ADVANCE);

/// With less time than this until its deadline, an address cannot be given any lifetime.
pub const MIN_TIME_LEFT: Duration =
    KERNEL_DELAY.saturating_add(REQUEST_TIME).saturating_add(SECOND);

/// The deadline and the kernel lifetime of an address.
#[derive(Default)]
pub(crate) struct Lifetime {
    /// The time by which the address must be gone.
    pub(crate) deadline: Duration,
    /// The time at which its kernel lifetime ends, or zero if it has none.
    expires: Duration,
}

impl Lifetime {
    /// Returns the lifetime in seconds that should be set at `now`, if any. Zero means that the
    /// address must be removed.
    pub(crate) fn due(&self, now: Duration) -> Option<u32> {
        let room = self.deadline.saturating_sub(now + REQUEST_TIME + KERNEL_DELAY);
        let seconds = room.min(MAX_LIFETIME).as_secs() as u32;
        // A shorter lease may have replaced a longer one, or the last request may have been slow.
        if self.expires + KERNEL_DELAY > self.deadline {
            return Some(seconds);
        }
        // Every change wakes each program that watches addresses, so small gains are skipped.
        let lifetime = SECOND * seconds;
        let min_gain = if now >= self.last_chance() { SLACK } else { lifetime / 4 };
        (seconds > 0 && now + lifetime >= self.expires + min_gain).then_some(seconds)
    }

    /// Records that a lifetime was set, at `now` at the latest.
    pub(crate) fn record(&mut self, now: Duration, seconds: u32) {
        self.expires = now + SECOND * seconds;
    }

    /// Returns when [`Self::due`] should be called again.
    pub(crate) fn next_check(&self, now: Duration) -> Duration {
        let next = if now < self.last_chance() { self.last_chance() } else { self.deadline };
        next.min(now + CHECK_INTERVAL)
    }

    fn last_chance(&self) -> Duration {
        self.deadline.saturating_sub(KERNEL_DELAY + SECOND + SLACK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(100);
    const MS: Duration = Duration::from_millis(1);

    /// Sends `renewals` renewals that take `delay` to arrive, and then none. Checks that the address
    /// neither lapses early nor lasts too long, and returns the lifetimes that were set.
    fn simulate(ttl: Duration, delay: Duration, renewals: u32) -> Vec<u32> {
        let interval = (ttl / 20).min(SECOND);
        let (mut lifetime, mut set) = (Lifetime::default(), Vec::new());
        let (mut now, mut received) = (START + delay, 0);
        loop {
            let arrival = |renewal| START + interval * renewal + delay;
            if received < renewals && now == arrival(received) {
                lifetime.deadline = now - delay + ttl * 98 / 100;
                received += 1;
            }
            if let Some(seconds) = lifetime.due(now) {
                assert!(set.is_empty() || now + KERNEL_ADVANCE < lifetime.expires, "it lapsed");
                lifetime.record(now, seconds);
                set.push(seconds);
            }
            assert!(lifetime.expires + KERNEL_DELAY <= lifetime.deadline);
            if now >= lifetime.deadline {
                assert!(lifetime.expires - KERNEL_ADVANCE + EXPIRY_MARGIN >= lifetime.deadline);
                return set;
            }
            now = lifetime.next_check(now);
            if received < renewals {
                now = now.min(arrival(received));
            }
        }
    }

    #[test]
    fn address_lasts_until_the_margin_at_any_phase() {
        for ttl in (3_000..7_000).step_by(50).chain([60_000]) {
            for delay in [0, 1, 72, 73, 200] {
                for renewals in 1..12 {
                    assert!(!simulate(MS * ttl, MS * delay, renewals).contains(&0));
                }
            }
        }
    }

    #[test]
    fn shortest_ttl_sets_two_seconds_at_every_third_renewal() {
        for delay in [0, 72] {
            assert_eq!(simulate(MS * 3_400, MS * delay, 31), [2; 11]);
        }
    }

    #[test]
    fn slow_request_or_earlier_deadline_shortens_the_lifetime() {
        let mut lifetime = Lifetime { deadline: START + MS * 3_300, ..Lifetime::default() };
        assert_eq!(lifetime.due(START), Some(2));
        let now = START + MS * 60;
        lifetime.record(now, 2);
        assert_eq!(lifetime.due(now), Some(1));
        lifetime.record(now, 1);
        assert_eq!(lifetime.due(now), None);
        lifetime.deadline = now + SECOND * 2;
        assert_eq!(lifetime.due(now), Some(0));
    }
}
