//! Shows why a command is still waiting for its lock.

use core::time::Duration;
use ringrift_client::api::ErrorCode;
use ringrift_client::session::{Config, Waiting};
use ringrift_proto::time::format_duration;

use super::outcome::note;
use crate::terminal::Progress;
use crate::terminal::text::sanitize;

/// How long `once` waits for the lock before it warns. Time spent waiting for the same run on
/// another machine does not count. `lock` warns only if its node is unreachable for this long.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// Tells the user why the lock has not been acquired yet: always on a terminal, elsewhere only if
/// something is wrong.
pub(super) struct WaitDisplay {
    name: String,
    /// The value of `once --within`, or `None` for `lock`.
    within: Option<Duration>,
    progress: Option<(String, Progress)>,
    /// When the wait was last seen to be a normal one.
    normal_wait_until: Duration,
    is_node_unreachable: bool,
    has_warned: bool,
}

impl WaitDisplay {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            name: config.name.clone(),
            within: config.job.map(|job| job.within),
            progress: None,
            normal_wait_until: Duration::ZERO,
            is_node_unreachable: false,
            has_warned: false,
        }
    }

    pub(super) fn update(&mut self, waiting: &Waiting) {
        let text = format!("waiting for {}: {}", self.name, sanitize(&waiting.reason));
        if let Some(detail) = self.warning(waiting)
            && !self.has_warned
        {
            self.has_warned = true;
            self.progress = None;
            note(&format!("{text}{detail}"));
        }

        if self.progress.as_ref().is_none_or(|(shown, _)| *shown != text) {
            // Erases the old line before the new one can appear.
            self.progress = None;
            self.progress = Some((text.clone(), Progress::start(text)));
        }
    }

    /// Returns details to append to the reason, if the wait is unusual enough to justify an email
    /// from cron.
    fn warning(&mut self, waiting: &Waiting) -> Option<String> {
        // These conditions persist until an operator acts, so warn immediately.
        if waiting.has_backed_off() || waiting.error_code() == Some(ErrorCode::Quarantined) {
            return Some(String::new());
        }

        // A long poll fails only when it ends, so the outage has not lasted since the previous reply.
        let was_node_unreachable =
            core::mem::replace(&mut self.is_node_unreachable, waiting.is_node_unreachable);

        // Waiting for the current run is normal however long it takes. A holder that acquired the
        // lock before the `--within` window is an earlier run that may be stuck.
        let is_normal = match self.within {
            Some(within) => {
                let window = waiting.waited.saturating_add(within);
                waiting.held_for.is_some_and(|held_for| held_for <= window)
            }
            None => !(was_node_unreachable && waiting.is_node_unreachable),
        };
        if is_normal {
            self.normal_wait_until = waiting.waited;
        }
        if waiting.waited < self.normal_wait_until + LONG_WAIT {
            return None;
        }

        let held = match waiting.held_for {
            Some(held_for) => format!("; held for {}", format_duration(held_for)),
            None => String::new(),
        };
        let waited = format_duration(waiting.waited);
        Some(format!("{held} (waited {waited} so far; --wait sets a limit)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warns(within: Option<u64>, replies: &[(u64, Option<u64>)]) -> bool {
        let mut display = WaitDisplay {
            name: "nightly".to_owned(),
            within: within.map(Duration::from_secs),
            progress: None,
            normal_wait_until: Duration::ZERO,
            is_node_unreachable: false,
            has_warned: false,
        };
        replies.iter().any(|&(waited, held_for)| {
            let (waited, held_for) =
                (Duration::from_secs(waited), held_for.map(Duration::from_secs));
            display.warning(&Waiting { waited, held_for, ..Waiting::default() }).is_some()
        })
    }

    #[test]
    fn only_unusual_waits_are_reported() {
        let current_run = [(0, Some(2)), (60, Some(62)), (7_200, Some(7_202)), (7_210, None)];
        assert!(!warns(Some(30), &current_run));
        assert!(!warns(Some(30), &[(0, Some(86_400)), (59, Some(86_459))]));
        assert!(warns(Some(30), &[(0, Some(86_400)), (60, Some(86_460))]), "yesterday's run hangs");
        assert!(warns(Some(30), &[(0, Some(2)), (60, Some(62)), (125, None)]), "no leader");
        assert!(!warns(None, &[(0, Some(86_400)), (600, None)]), "a lock waits indefinitely");
    }

    #[test]
    fn lock_reports_a_node_that_stays_unreachable() {
        let config = serde_json::json!({"node": "", "name": "web", "rank": 0});
        let mut display = WaitDisplay::new(&serde_json::from_value(config).unwrap());
        for (waited, is_node_unreachable, warns) in
            [(0, false, false), (600, true, false), (659, true, false), (660, true, true)]
        {
            let waited = Duration::from_secs(waited);
            let waiting = Waiting { waited, is_node_unreachable, ..Waiting::default() };
            assert_eq!(display.warning(&waiting).is_some(), warns, "{waited:?}");
        }
    }
}
