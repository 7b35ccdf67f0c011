//! The reported state of leader work (hooks and the `exec` command), and crash loop detection.

use core::fmt;
use core::time::Duration;

use ringrift_proto::time::Instant;

/// The number of consecutive failures that count as a crash loop.
const CRASH_LOOP_THRESHOLD: u32 = 3;

/// A command that has run for this long is considered stable.
pub const STABLE_AFTER: Duration = Duration::from_secs(30);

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
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CheckPending => f.write_str("its health check has not passed yet"),
            Self::CheckFailing(error) => write!(f, "its health check is failing: {error}"),
            Self::HeldDown => f.write_str(
                "its health check is passing again, but it stays unhealthy for up to ten minutes after repeated failures as leader",
            ),
            Self::CrashLoop(description) | Self::Address(description) => f.write_str(description),
        }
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
    /// The command's exit history.
    pub exits: CommandExits,
}

/// The exits of the command while this node was the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandExits {
    /// The number of restarts.
    pub restarts: u64,
    /// The number of consecutive failures shortly after starting.
    pub crashes: u32,
    /// The latest exit: its status, its time, how long the command had run, and when it restarts.
    pub last: Option<(u8, Instant, Duration, Instant)>,
}

impl CommandExits {
    /// Records that the command exited at `now` and will restart after `restart_delay`.
    pub fn record(&mut self, now: Instant, code: u8, run_time: Duration, restart_delay: Duration) {
        self.restarts += 1;
        self.crashes = match code {
            0 => 0,
            _ if run_time >= STABLE_AFTER => 1,
            _ => self.crashes.saturating_add(1),
        };
        self.last = Some((code, now, run_time, now + restart_delay));
    }
}

impl WorkStatus {
    /// Describes the crash loop, if the command is in one.
    #[must_use]
    pub fn describe_crash_loop(&self, now: Instant) -> Option<String> {
        let (code, ..) = self.exits.last.filter(|_| self.term.is_some())?;
        (self.exits.crashes >= CRASH_LOOP_THRESHOLD && !self.is_stable(now)).then(|| {
            let command = self.command.as_deref().unwrap_or("the command");
            format!("`{command}` keeps failing with {}", describe_exit(code))
        })
    }

    /// Returns whether the command has run long enough to count as stable.
    #[must_use]
    pub fn is_stable(&self, now: Instant) -> bool {
        self.exits.last.is_none_or(|(.., restarted_at)| now.since(restarted_at) >= STABLE_AFTER)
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
        assert!(work.describe_crash_loop(NOW + second + STABLE_AFTER / 2).is_some());
        assert_eq!(work.describe_crash_loop(NOW + second + STABLE_AFTER), None);
        work.exits.record(NOW, 1, STABLE_AFTER, second);
        assert_eq!((work.describe_crash_loop(NOW), work.exits.restarts), (None, 4));
        work.exits.record(NOW, 0, second, second);
        assert_eq!(work.exits.crashes, 0, "a clean exit resets the count");
    }
}
