//! The protocol's clock, and the timer that wakes the event loop.
//!
//! A leader may act until its lease expires. If its machine is suspended, the lease keeps running
//! on the other nodes, so it must keep running here too. The wall clock can be stepped, and the
//! ordinary monotonic clock stops during a suspend, so all timing uses the boot clock, which does
//! neither.
//!
//! # Invariants
//!
//! 1. Instants come from `CLOCK_BOOTTIME`.
//! 2. The timer uses the same clock, and never sleeps longer than [`MAX_SLEEP`]. That bounds the
//!    delay caused by a suspend between reading the clock and arming the timer.
//! 3. A wall clock step does not affect any instant.

use core::time::Duration;
use ringrift_proto::time::Instant;
use std::fs;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

/// The longest single sleep of the timer.
pub const MAX_SLEEP: Duration = Duration::from_secs(1);

/// A machine's clocks. It is a trait so that tests can control them.
pub trait Clock: Send + Sync {
    /// Reads the boot clock, which is monotonic and includes suspends.
    fn now(&self) -> Instant;

    /// Reads the wall clock, as time since the Unix epoch. It may step in either direction.
    fn unix(&self) -> Duration;

    /// Returns the total time that the machine has been suspended since boot.
    fn time_suspended(&self) -> Duration;
}

/// The kernel's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::from_nanos(read(rustix::time::ClockId::Boottime))
    }

    fn unix(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn time_suspended(&self) -> Duration {
        // Read the monotonic clock before the boot clock, so that the time between the two readings
        // cannot reduce the result.
        let awake = read(rustix::time::ClockId::Monotonic);
        Duration::from_nanos(self.now().as_nanos().saturating_sub(awake))
    }
}

/// Identifies the boot clock that this process reads.
///
/// Instants from two processes are comparable only if their IDs match: a reboot resets the clock,
/// and a time namespace shifts it. Many containers have their own boot ID, so their restart looks
/// like a reboot, but a reboot never looks like a restart.
#[must_use]
pub fn boot_clock_id() -> Option<u128> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    // A kernel without time namespaces has no such file.
    let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    clock_id(&id, &offsets)
}

/// Combines the boot ID with the offset of the boot clock in this time namespace.
fn clock_id(boot_id: &str, offsets: &str) -> Option<u128> {
    let digits: String = boot_id.trim().split('-').collect();
    let boot = u128::from_str_radix(&digits, 16).ok()?;
    if boot == 0 {
        return None;
    }

    let offset = offsets.lines().find_map(|line| line.trim().strip_prefix("boottime"));
    let mut fields = offset.unwrap_or_default().split_whitespace();
    let seconds = fields.next().unwrap_or("0").parse::<i64>().ok()?.cast_unsigned();
    let nanos = fields.next().unwrap_or("0").parse::<i64>().ok()?.cast_unsigned();
    Some(boot ^ (u128::from(seconds) << 64) ^ u128::from(nanos))
}

/// Reads a kernel clock, in nanoseconds.
fn read(id: rustix::time::ClockId) -> u64 {
    let time = rustix::time::clock_gettime(id);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// Returns how long to sleep until `deadline`: zero if it has passed, and at most [`MAX_SLEEP`].
#[must_use]
pub fn sleep_duration(now: Instant, deadline: Option<Instant>) -> Duration {
    deadline.map_or(MAX_SLEEP, |at| now.until(at).min(MAX_SLEEP))
}

/// A one-shot timer on the boot clock, which is rearmed for every wait.
#[derive(Debug)]
pub struct Timer(tokio::io::unix::AsyncFd<rustix::fd::OwnedFd>);

impl Timer {
    /// Creates an unarmed timer.
    ///
    /// # Errors
    /// The timer's file descriptor cannot be created.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        #[expect(deprecated, reason = "the replacement is unsafe, and OwnedFd owns its descriptor")]
        let timer = tokio::io::unix::AsyncFd::new(timer)?;
        Ok(Self(timer))
    }

    /// Sleeps for `duration`.
    ///
    /// # Errors
    /// The kernel rejects the timer, which is not expected to happen.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn sleep(&self, duration: Duration) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};

        // Zero would disarm the timer.
        let duration = duration.max(Duration::from_nanos(1));
        let it_value = Timespec::try_from(duration).unwrap_or(Timespec { tv_sec: 1, tv_nsec: 0 });
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Itimerspec { it_interval, it_value };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &value)?;

        loop {
            let mut ready = self.0.readable().await?;
            let mut expirations = [0_u8; 8];
            match rustix::io::read(self.0.get_ref(), &mut expirations) {
                Ok(_) => return Ok(()),
                // The readiness is left over from an earlier arming, whose expirations have been
                // reset.
                Err(rustix::io::Errno::AGAIN) => ready.clear_ready(),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A manual clock whose boot time and wall time can be set independently.
    #[derive(Debug, Default)]
    pub(crate) struct SteppedClock {
        boot_nanos: AtomicU64,
        unix_nanos: AtomicU64,
        asleep_nanos: AtomicU64,
    }

    impl SteppedClock {
        pub(crate) fn advance(&self, duration: Duration) {
            let nanos = u64::try_from(duration.as_nanos()).unwrap();
            self.boot_nanos.fetch_add(nanos, Ordering::SeqCst);
            self.unix_nanos.fetch_add(nanos, Ordering::SeqCst);
        }

        /// Advances the boot and wall clocks as a suspend would.
        pub(crate) fn suspend(&self, duration: Duration) {
            self.advance(duration);
            let nanos = u64::try_from(duration.as_nanos()).unwrap();
            self.asleep_nanos.fetch_add(nanos, Ordering::SeqCst);
        }

        pub(crate) fn slew_wall_clock(&self, offset: Duration) {
            let nanos = u64::try_from(offset.as_nanos()).unwrap();
            self.unix_nanos.fetch_add(nanos, Ordering::SeqCst);
        }

        pub(crate) fn step_wall_clock_to(&self, seconds: u64) {
            self.unix_nanos.store(seconds * 1_000_000_000, Ordering::SeqCst);
        }
    }

    impl Clock for SteppedClock {
        fn now(&self) -> Instant {
            Instant::from_nanos(self.boot_nanos.load(Ordering::SeqCst))
        }

        fn unix(&self) -> Duration {
            Duration::from_nanos(self.unix_nanos.load(Ordering::SeqCst))
        }

        fn time_suspended(&self) -> Duration {
            Duration::from_nanos(self.asleep_nanos.load(Ordering::SeqCst))
        }
    }

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn deadline_passed_during_suspend_is_due() {
        let clock = SteppedClock::default();
        clock.advance(ms(5_000));
        let deadline = Some(clock.now() + ms(400));
        assert_eq!(sleep_duration(clock.now(), deadline), ms(400));
        // The machine is suspended for an hour before the deadline.
        clock.advance(ms(3_600_000));
        assert_eq!(sleep_duration(clock.now(), deadline), Duration::ZERO);
    }

    #[test]
    fn wall_clock_step_does_not_move_deadline() {
        let clock = SteppedClock::default();
        clock.step_wall_clock_to(1_790_000_000);
        let deadline = Some(clock.now() + ms(250));
        clock.step_wall_clock_to(1);
        assert_eq!((clock.unix(), sleep_duration(clock.now(), deadline)), (ms(1_000), ms(250)));
    }

    #[test]
    fn sleep_is_bounded() {
        let now = Instant::from_nanos(7);
        assert_eq!(sleep_duration(now, None), MAX_SLEEP);
        assert_eq!(sleep_duration(now, Some(Instant::NEVER)), MAX_SLEEP);
    }

    #[test]
    fn boot_clock_is_monotonic() {
        let first = SystemClock.now();
        let second = SystemClock.now();
        assert!(Instant::ZERO < first && first <= second);
    }

    #[test]
    fn clock_id_depends_on_boot_and_offset() {
        let boot = "0000000a-0000-0000-0000-00000000000b\n";
        let later = "0000000a00000000000000000000000c";
        let offsets =
            |boottime: &str| format!("monotonic           5         0\nboottime   {boottime}\n");
        let plain = clock_id(boot, "").unwrap();
        assert_eq!(clock_id(boot, &offsets("0         0")), Some(plain));
        let others = [
            clock_id(later, ""),
            clock_id(boot, &offsets("86400     0")),
            clock_id(boot, &offsets("-86400     0")),
            clock_id(boot, &offsets("0     1")),
        ];
        assert!(others.iter().all(|id| id.is_some_and(|id| id != plain)), "{others:?}");
        assert_eq!(
            [clock_id("", ""), clock_id("0-0", ""), clock_id(boot, &offsets("x 0"))],
            [None; 3]
        );
    }

    #[tokio::test]
    async fn timer_never_fires_early_and_survives_cancellation() {
        let timer = Timer::new().unwrap();
        for duration in [Duration::ZERO, ms(2)] {
            let before = SystemClock.now();
            timer.sleep(duration).await.unwrap();
            assert!(SystemClock.now().since(before) >= duration);
        }
        // Cancel a sleep before it fires. The next sleep must rearm the timer.
        tokio::select! {
            biased;
            () = core::future::ready(()) => {}
            _ = timer.sleep(ms(3_600_000)) => {}
        }
        timer.sleep(ms(1)).await.unwrap();
    }
}
