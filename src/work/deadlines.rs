//! Divides the time of a stop between an interrupted hook, the command and `on_lose`.

use core::time::Duration;
use ringrift_proto::time::Instant;

use crate::config::Config;

/// The most that is reserved for a kill while the lease is renewed. A late kill then only delays the
/// handover.
pub(super) const MAX_PLANNED_RESERVE: Duration = Duration::from_secs(1);

/// The stop deadline once this node is no longer the leader, which leaves no time for anything.
pub(super) const LEADERSHIP_LOST: Instant = Instant::ZERO;

/// The times by which all work must be gone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadlines {
    pub(super) requested: Instant,
    /// The end of the lease, if it is so near that the stop is urgent.
    pub(super) expiring_lease: Option<Instant>,
}

impl Deadlines {
    /// Returns the deadlines that apply as long as the lease is renewed.
    pub(super) const fn if_renewed(self) -> Self {
        Self { expiring_lease: None, ..self }
    }

    /// Returns when to kill a program that may use all the time. A fifth of the remaining time, or of
    /// `grace` if that is shorter, is reserved for killing it.
    pub(super) fn kill_at(self, now: Instant, grace: Duration) -> Instant {
        let reserve = |deadline| now.until(deadline).min(grace) / 5;
        let planned = self.requested - reserve(self.requested).min(MAX_PLANNED_RESERVE);
        match self.expiring_lease {
            Some(end) => planned.min(end - reserve(end)),
            None => planned,
        }
    }

    /// Returns when to kill a command that must leave half of the time to `on_lose`.
    pub(super) fn kill_before_lose_hook_at(self, now: Instant, grace: Duration) -> Instant {
        now + now.until(self.kill_at(now, grace)) / 2
    }

    /// Returns when to kill a hook that the stop has interrupted.
    pub(super) fn kill_interrupted_hook_at(self, now: Instant) -> Instant {
        let end = self.requested.min(self.expiring_lease.unwrap_or(Instant::NEVER));
        now + now.until(end) / 4
    }
}

/// Returns how long the command has to exit in a planned stop.
pub(super) fn planned_command_time(config: &Config) -> Duration {
    let now = Instant::ZERO;
    let stop = Deadlines { requested: now + config.planned_stop_time(), expiring_lease: None };
    let kill_at = match config.hooks.on_lose {
        Some(_) => stop.kill_before_lose_hook_at(now, config.hooks.grace),
        None => stop.kill_at(now, config.hooks.grace),
    };
    now.until(kill_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;
    use ringrift_proto::election::SHUTDOWN_WORK_TIMEOUT;

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn kill_takes_a_fifth_but_at_most_a_second_of_a_planned_stop() {
        for (requested, lease_end, grace, expected) in [
            (15_000, None, 1, 14_800),
            (700, None, 30, 560),
            (30_000, None, 30, 29_000),
            (30_000, Some(30_000), 30, 24_000),
            (15_000, Some(1_000), 1, 800),
        ] {
            let deadlines =
                Deadlines { requested: at(requested), expiring_lease: lease_end.map(at) };
            let kill_at = deadlines.kill_at(at(0), Duration::from_secs(grace));
            assert_eq!(kill_at, at(expected), "{deadlines:?}");
        }
    }

    #[test]
    fn manual_states_when_sigkill_comes() {
        let config = config::parse("voters: [a]").unwrap().config;
        let (now, grace) = (at(0), config.hooks.grace);
        let stops = [
            Deadlines { requested: now + config.planned_grace(), expiring_lease: None },
            Deadlines { requested: now + SHUTDOWN_WORK_TIMEOUT, expiring_lease: None },
            Deadlines { requested: now + grace, expiring_lease: Some(now + grace) },
        ];

        let manual = include_str!("../../docs/hooks.md");
        let mut rows =
            manual.lines().skip_while(|line| !line.contains("SIGKILL comes after")).skip(2);
        for stop in stops {
            let alone = now.until(stop.kill_at(now, grace)).as_secs_f64();
            let with_hook = now.until(stop.kill_before_lose_hook_at(now, grace)).as_secs_f64();
            let cells = format!("| {alone:.2} s | {with_hook:.2} s |").replace("0 s", " s");
            let row = rows.next().expect("the table should have a row for each stop");
            assert!(row.ends_with(&cells), "{row} should end with {cells}");
        }
    }

    #[test]
    fn urgent_stop_has_the_same_shares_however_it_began() {
        for requested in [1_000, 15_000] {
            let deadlines = Deadlines { requested: at(requested), expiring_lease: Some(at(1_000)) };
            assert_eq!(deadlines.kill_interrupted_hook_at(at(0)), at(250));
            assert_eq!(deadlines.kill_before_lose_hook_at(at(0), Duration::from_secs(1)), at(400));
        }
    }
}
