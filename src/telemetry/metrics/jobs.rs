//! Job metrics. Only the leader exports them.

use ringrift_proto::locks::Job;
use ringrift_wire::{JobKey, Outcome, Run};
use std::collections::BTreeSet;

use super::instruments::{Sample, SampleValue};
use crate::telemetry::view::View;

/// Returns a sample for each job that has a value, labelled with its name and user.
pub(super) fn samples<N: SampleValue>(
    view: &View<'_>,
    value: impl Fn(&Job) -> Option<N>,
) -> Vec<Sample> {
    let Some(table) = view.lock_table() else { return Vec::new() };
    let mut samples = Vec::new();
    for (key, job) in table.jobs.iter() {
        if let Some(value) = value(job) {
            samples.push(Sample::new(&[key.lock.as_str(), key.user.as_str()], value));
        }
    }
    samples
}

pub(super) fn overdue(view: &View<'_>, overdue_jobs: &BTreeSet<JobKey>) -> Vec<Sample> {
    let Some(table) = view.lock_table() else { return Vec::new() };
    let mut samples = Vec::new();
    for (key, _) in table.jobs.iter() {
        let labels = [key.lock.as_str(), key.user.as_str()];
        samples.push(Sample::new(&labels, overdue_jobs.contains(&key)));
    }
    samples
}

pub(super) fn outcomes(view: &View<'_>) -> Vec<Sample> {
    let Some(table) = view.lock_table() else { return Vec::new() };
    let mut samples = Vec::new();
    for (key, job) in table.jobs.iter() {
        if let Some(run) = job.runs.last() {
            let labels = [key.lock.as_str(), key.user.as_str(), run.outcome.as_str()];
            samples.push(Sample::new(&labels, true));
        }
    }
    samples
}

/// Returns the latest run whose command exited on its own.
pub(super) fn last_finished(job: &Job) -> Option<&Run> {
    job.runs.iter().rfind(|run| run.outcome == Outcome::Finished)
}

/// Returns the latest run if it has failed. During a run, the previous run still counts as failed
/// if it exited non-zero, but not if it was interrupted, since the current run is retrying it.
pub(crate) fn failed_run(job: &Job) -> Option<&Run> {
    let latest = job.runs.last()?;
    match latest.outcome {
        Outcome::Interrupted | Outcome::NotStarted | Outcome::Lost => Some(latest),
        Outcome::Running | Outcome::Finished => {
            last_finished(job).filter(|run| !run.has_succeeded())
        }
    }
}

pub(super) fn has_failed(job: &Job) -> bool {
    failed_run(job).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures;
    use Outcome::{Finished, Interrupted, Running};

    #[test]
    fn failure_lasts_until_a_success_or_a_retry() {
        let has_failed = |runs: &[(Outcome, Option<u8>)]| {
            let run = |&(outcome, exit_status)| Run { outcome, exit_status, ..fixtures::run() };
            has_failed(&Job { runs: runs.iter().map(run).collect(), last_success_ms: None })
        };
        assert!(has_failed(&[(Finished, Some(0)), (Interrupted, Some(143))]));
        assert!(!has_failed(&[(Interrupted, Some(143)), (Running, None)]));
        assert!(has_failed(&[(Finished, Some(1)), (Running, None)]));
        assert!(!has_failed(&[(Finished, Some(1)), (Finished, Some(0))]));
        assert!(!has_failed(&[(Finished, None)]), "a client need not report a status");
    }
}
