//! Timers that wake this process on time, even after SIGSTOP.
//!
//! A process stopped by `kill -STOP`, a debugger or job control would keep the address until the
//! kernel expires it, and the kernel's timer for that does not wake an idle CPU. So the process
//! arms a second timer, which does wake the CPU, and which sends it SIGCONT.

use core::time::Duration;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::sys::timerfd::{self, TimerFd, TimerFlags};
use nix::time::{ClockId, clock_gettime};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

/// Returns the time since boot, including time spent suspended. Clients use the same clock.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// Waits until one of `fds` is readable or closed, and returns which are. It also returns at the
/// time `until`, and may do so early if the process is stopped and resumed.
pub(crate) fn wait_readable<const N: usize>(
    fds: [BorrowedFd<'_>; N],
    until: Option<Duration>,
) -> io::Result<[bool; N]> {
    let mut fds = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    let timeout = until.map(|until| until.saturating_sub(now()).into());
    match ppoll(&mut fds, timeout, None) {
        Ok(_) | Err(Errno::EINTR) => Ok(fds.map(|fd| fd.any() == Some(true))),
        Err(error) => Err(error.into()),
    }
}

/// Two timers on the boot clock, which keeps running while the machine is suspended.
pub(crate) struct Alarm {
    /// Becomes readable when the next task is due.
    timer_fd: TimerFd,
    /// Sends SIGCONT to this process, which has no effect unless it is stopped.
    sigcont_timer: Timer,
}

impl Alarm {
    /// Creates the timers, unarmed.
    ///
    /// # Errors
    /// Fails if the system cannot allocate a timer.
    pub(crate) fn new() -> io::Result<Self> {
        let timer_fd = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        let sigcont = SigevNotify::SigevSignal { signal: Signal::SIGCONT, si_value: 0 };
        let sigcont_timer = Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(sigcont))?;
        Ok(Self { timer_fd, sigcont_timer })
    }

    /// Makes this alarm's file descriptor readable from time `at`.
    pub(crate) fn set(&self, at: Duration) -> io::Result<()> {
        let expiration = Expiration::OneShot(timespec(at));
        Ok(self.timer_fd.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }

    /// Resumes this process at time `at`, if it is stopped then.
    pub(crate) fn wake_process_at(&mut self, at: Duration) -> io::Result<()> {
        let expiration = Expiration::OneShot(timespec(at));
        Ok(self.sigcont_timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}

/// Converts an expiry time, avoiding zero, which would disarm the timer.
fn timespec(at: Duration) -> TimeSpec {
    at.max(Duration::from_nanos(1)).into()
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.timer_fd.as_fd()
    }
}
