//! The job names under which this node has refused a command, because another command has the name too.

use core::time::Duration;
use ringrift_proto::locks::MAX_JOBS;
use ringrift_proto::time::Instant;
use ringrift_wire::LockName;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// How long a refusal counts as a problem. That of a nightly job then lasts until its next run.
const MEMORY: Duration = Duration::from_hours(24);

/// When each job name was last refused.
#[derive(Debug, Default)]
pub struct SharedNames(Mutex<BTreeMap<LockName, Instant>>);

impl SharedNames {
    pub fn record_refusal(&self, job: LockName, now: Instant) {
        let mut refusals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.retain(|_, refused_at| now.since(*refused_at) < MEMORY);
        if refusals.len() < MAX_JOBS || refusals.contains_key(&job) {
            refusals.insert(job, now);
        }
    }

    /// Returns the names that have been refused within the last day.
    #[must_use]
    pub fn recent(&self, now: Instant) -> Vec<LockName> {
        let refusals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = refusals.iter().filter(|(_, refused_at)| now.since(**refused_at) < MEMORY);
        recent.map(|(job, _)| *job).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_lasts_a_day() {
        let at = |hours| Instant::ZERO + Duration::from_hours(hours);
        let [backup, report] = ["backup", "report"].map(|name| name.parse().unwrap());
        let names = SharedNames::default();
        names.record_refusal(backup, at(0));
        names.record_refusal(report, at(1));

        assert_eq!(names.recent(at(23)), [backup, report]);
        assert_eq!(names.recent(at(24)), [report]);
        assert_eq!(names.recent(at(25)), []);
    }
}
