//! Shows why a command is still waiting for its lock.

use core::time::Duration;
use ringrift_client::api::ErrorCode;
use ringrift_client::session::{Config, Waiting};
use ringrift_proto::time::format_duration;

use super::outcome::note;
use crate::terminal::Progress;
use crate::terminal::text::sanitize;

/// How long `once` waits for the lock before it warns. Time spent waiting for the same run on
/// another machine does not count.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// Tells the user why the lock has not been acquired yet: always on a terminal, elsewhere only if
/// something is wrong.
pub(super) struct WaitDisplay {
    name: String,
    /// The value of `once --within`, or `None` for `lock`.
    within: Option<Duration>,
    progress: Option<(String, Progress)>,
    /// When the lock was last seen held by the run that this invocation belongs to.
    normal_wait_until: Duration,
    has_warned: bool,
}

impl WaitDisplay {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            name: config.name.clone(),
            within: config.job.map(|job| job.within),
            progress: None,
            normal_wait_until: Duration::ZERO,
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

        // Waiting for the current run is normal however long it takes. A holder that acquired the
        // lock before the `--within` window is an earlier run that may be stuck.
        let window = waiting.waited.saturating_add(self.within?);
        if waiting.held_for.is_some_and(|held_for| held_for <= window) {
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
}
