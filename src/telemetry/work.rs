//! The reported state of leader work (hooks and the `exec` command), and crash loop detection.

use core::fmt;
use core::time::Duration;
use ringrift_proto::locks::{CRASH_WINDOW, recovery_time};
use ringrift_proto::time::Instant;

/// The number of consecutive failures that count as a crash loop.
pub(crate) const CRASH_LOOP_THRESHOLD: u32 = 3;

/// The shortest run that shows a command to be stable.
pub const STABLE_AFTER: Duration = Duration::from_secs(30);

/// A restart that is this late is waiting for a process of the previous run.
const RESTART_OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The exit status of `timeout`, with which people recycle a program.
const TIMED_OUT: u8 = 124;

/// Returns whether a command that exited with `code` after `run_time` ended on purpose.
pub(crate) fn is_deliberate_exit(code: u8, run_time: Duration) -> bool {
    code == 0 || (code == TIMED_OUT && run_time >= STABLE_AFTER)
}

/// Why a voter is unhealthy. It is displayed as a clause in which "it" is that voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unhealthy {
    /// The health check has had no result since startup.
    CheckPending,
    /// The health check fails with this error.
    CheckFailing(String),
    /// The health check passes again, but has failed repeatedly while this voter was the leader.
    HeldDown,
    /// The leader's command keeps exiting, as described.
    CrashLoop(String),
    /// This machine cannot hold the leader's virtual IP, as described.
    Address(String),
    /// Clients on the tailnet cannot reach this machine.
    Stranded,
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CheckPending => f.write_str("its health check has not passed yet"),
            Self::CheckFailing(error) => write!(f, "its health check is failing: {error}"),
            Self::Stranded => f.write_str("it is cut off from the tailnet"),
            Self::HeldDown => f.write_str(
                "its health check is passing again, but it stays unhealthy for up to ten minutes \
                 after repeated failures as leader",
            ),
            Self::CrashLoop(description) => {
                write!(f, "{description} (a program that ends on purpose must exit with status 0)")
            }
            Self::Address(description) => f.write_str(description),
        }
    }
}

/// What the health check says about the work of the current leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WorkCheck {
    /// It passes, or there is none.
    #[default]
    Passing,
    /// It is not failing, but has not passed since the election either.
    Pending,
    /// It fails with this error, but the work is still within its start period.
    Starting(String),
    /// It fails with this error.
    Failing(String),
}

/// How far the work on this node has come. The first obstacle determines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The work of no term has started.
    Idle,
    /// The work waits for the virtual IP or for `on_gain`.
    Preparing,
    /// The command has exited, and waits for its restart.
    Restarting,
    /// The command runs, but has yet to recover from a crash loop.
    Recovering,
    /// The work runs, but does not pass its health check.
    Unhealthy,
    Serving,
    Stopping,
}

impl Phase {
    /// Returns whether a run is under way, however well it works.
    pub(crate) const fn is_running(self) -> bool {
        matches!(self, Self::Recovering | Self::Unhealthy | Self::Serving)
    }
}

/// The state of leader work on this node, published by the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkStatus {
    /// Whether any leader work is configured.
    pub configured: bool,
    /// The program of `exec`, without its arguments.
    pub command: Option<String>,
    /// The full command line, which may contain secrets and must not leave this machine.
    pub command_line: Option<String>,
    /// The term for which the work is running or stopping.
    pub term: Option<u64>,
    /// Whether the work can serve clients: `on_gain` has succeeded, and it is not stopping.
    pub is_ready: bool,
    /// Whether the work is being stopped.
    pub is_stopping: bool,
    /// The failure that last made this node resign.
    pub failure: Option<String>,
    /// Why the latest run of `on_lose` or `on_leader_change` failed.
    pub hook_failures: Vec<String>,
    /// The entry of `hook_failures` that concerns `on_lose`.
    pub lose_hook_failure: Option<String>,
    /// The command's exit history.
    pub exits: CommandExits,
    pub check: WorkCheck,
}

/// The exits of the command while this node was the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandExits {
    /// The number of restarts.
    pub restarts: u64,
    /// The latest exit in this term.
    pub last: Option<CommandExit>,
    /// When the current run of this term began. `None` between runs.
    pub run_started_at: Option<Instant>,
    /// The number of consecutive runs in this term that have each failed within [`CRASH_WINDOW`].
    crashes: u32,
    /// The length of the latest run if it was such a failure. This outlasts the term, because a voter
    /// may be elected again before its command has recovered.
    failed_run: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandExit {
    pub code: u8,
    pub at: Instant,
    pub run_time: Duration,
    /// When the next run is due.
    pub restart_at: Instant,
}

impl CommandExits {
    /// Forgets the runs of the previous term.
    pub fn begin_term(&mut self) {
        self.last = None;
        self.run_started_at = None;
        self.crashes = 0;
    }

    /// Ends a crash loop, at an operator's request.
    pub fn forget_failures(&mut self) {
        self.crashes = 0;
        self.failed_run = None;
    }

    /// Records that the command exited at `now` and will restart after `restart_delay`.
    pub fn record(&mut self, now: Instant, code: u8, run_time: Duration, restart_delay: Duration) {
        if self.crashes >= CRASH_LOOP_THRESHOLD && self.is_recovery(run_time) {
            self.crashes = 0;
        }

        if is_deliberate_exit(code, run_time) || run_time >= CRASH_WINDOW {
            self.forget_failures();
        } else {
            self.crashes = self.crashes.saturating_add(1);
            self.failed_run = Some(run_time);
        }

        self.restarts += 1;
        self.last = Some(CommandExit { code, at: now, run_time, restart_at: now + restart_delay });
        self.run_started_at = None;
    }

    /// Returns whether the command is waiting for its restart.
    #[must_use]
    pub const fn is_restarting(&self) -> bool {
        self.last.is_some() && self.run_started_at.is_none()
    }

    /// Returns whether the restart is held up by a process that cannot be killed.
    pub(crate) fn is_restart_overdue(&self, now: Instant) -> bool {
        self.is_restarting()
            && self.last.is_some_and(|exit| now.since(exit.restart_at) >= RESTART_OVERDUE_AFTER)
    }

    pub(crate) const fn crashes(&self) -> u32 {
        self.crashes
    }

    /// Returns the age of the current run, or zero if there is none.
    pub(crate) fn run_time(&self, now: Instant) -> Duration {
        self.run_started_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    fn is_recovery(&self, run_time: Duration) -> bool {
        self.failed_run.is_none_or(|failed_run| run_time >= recovery_time(failed_run, STABLE_AFTER))
    }
}

impl WorkStatus {
    /// Returns the phase. Match on it rather than combining the flags, which are a released interface.
    pub(crate) fn phase(&self, now: Instant) -> Phase {
        if self.is_stopping {
            Phase::Stopping
        } else if self.term.is_none() {
            Phase::Idle
        } else if self.exits.is_restarting() {
            Phase::Restarting
        } else if !self.is_ready {
            Phase::Preparing
        } else if self.describe_crash_loop(now).is_some() {
            Phase::Recovering
        } else if self.check == WorkCheck::Passing {
            Phase::Serving
        } else {
            Phase::Unhealthy
        }
    }

    /// Describes the crash loop, if the command is in one.
    #[must_use]
    pub fn describe_crash_loop(&self, now: Instant) -> Option<String> {
        if self.term.is_none() || self.exits.crashes < CRASH_LOOP_THRESHOLD || self.is_stable(now) {
            return None;
        }
        let command = self.command.as_deref().unwrap_or("the command");
        Some(format!("`{command}` keeps failing with {}", describe_exit(self.exits.last?.code)))
    }

    /// Returns whether the command has recovered from its latest failure, if it has had one.
    #[must_use]
    pub fn is_stable(&self, now: Instant) -> bool {
        self.exits.is_recovery(self.exits.run_time(now))
    }
}

/// Describes an exit status, following the shell's conventions.
#[must_use]
pub fn describe_exit(code: u8) -> String {
    match code {
        126 => "exit status 126: the program cannot be executed".to_owned(),
        127 => "exit status 127: the program was not found".to_owned(),
        129..=192 => format!("signal {}", code - 128),
        _ => format!("exit status {code}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::NOW;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the work after runs with these exit statuses and lengths in seconds.
    fn after(runs: &[(u8, u32)]) -> WorkStatus {
        let mut work = WorkStatus { term: Some(7), ..WorkStatus::default() };
        for &(code, seconds) in runs {
            work.exits.record(NOW, code, SECOND * seconds, Duration::ZERO);
        }
        work.exits.run_started_at = Some(NOW);
        work
    }

    #[test]
    fn three_failures_within_five_minutes_each_are_a_crash_loop() {
        for (runs, expected) in [
            (&[(1, 32); 3][..], true),
            (&[(1, 299); 3], true),
            (&[(1, 10), (1, 40), (1, 200)], true),
            (&[(124, 29); 3], true),
            (&[(124, 30); 3], false),
            (&[(1, 300); 3], false),
            (&[(1, 1), (1, 1), (0, 1), (1, 1)], false),
            (&[(1, 40), (1, 40), (1, 40), (1, 79)], true),
            (&[(1, 40), (1, 40), (1, 40), (1, 80), (1, 1)], false),
        ] {
            assert_eq!(after(runs).describe_crash_loop(NOW).is_some(), expected, "{runs:?}");
        }
    }

    #[test]
    fn recovery_takes_twice_the_failed_run_even_in_a_later_term() {
        for (failed_run, recovery) in [(1, 30), (40, 80), (200, 300)] {
            let mut work = after(&[(1, failed_run); 3]);
            let times = [recovery - 1, recovery].map(|seconds| NOW + SECOND * seconds);
            assert_eq!(times.map(|now| work.describe_crash_loop(now).is_some()), [true, false]);

            work.exits.begin_term();
            work.exits.run_started_at = Some(NOW);
            assert_eq!(times.map(|now| work.is_stable(now)), [false, true]);
        }
    }

    #[test]
    fn detects_and_clears_crash_loop() {
        let second = Duration::from_secs(1);
        let mut work = WorkStatus {
            configured: true,
            command: Some("./worker".to_owned()),
            term: Some(7),
            ..WorkStatus::default()
        };
        work.exits.record(NOW, 3, second, second);
        work.exits.record(NOW, 3, second, second);
        assert_eq!(work.describe_crash_loop(NOW), None);
        work.exits.record(NOW, 127, second, second);
        let message = work.describe_crash_loop(NOW).unwrap();
        assert!(
            message.contains("`./worker`") && message.contains(&describe_exit(127)),
            "{message}"
        );
        assert!(work.describe_crash_loop(NOW + STABLE_AFTER * 2).is_some(), "no run has started");
        work.exits.run_started_at = Some(NOW + second);
        assert!(work.describe_crash_loop(NOW + second + STABLE_AFTER / 2).is_some());
        assert_eq!(work.describe_crash_loop(NOW + second + STABLE_AFTER), None);
        work.exits.record(NOW, 1, STABLE_AFTER, second);
        assert_eq!((work.describe_crash_loop(NOW), work.exits.restarts), (None, 4));
        work.exits.record(NOW, 0, second, second);
        assert_eq!(work.exits.crashes, 0, "a clean exit resets the count");
    }
}
