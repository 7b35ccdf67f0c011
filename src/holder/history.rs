//! Warns when the recorded history shows that a job may run more than once, because of who runs it.

use core::time::Duration;
use ringrift_client::api::{JobOutcome, JobRun, JobsResponse};
use ringrift_client::session::{Config, Job};
use ringrift_wire::UserName;

use crate::node_client::{NodeUrl, get_with_timeout, parse};
use crate::system::timestamp;
use crate::terminal::text::sanitize;

/// The longest that reading the history can delay the exit of a short job.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the warnings about the run with this `token`, or none if the history is unavailable.
pub(super) async fn warnings(config: &Config, token: u64) -> Vec<String> {
    let Some(job) = config.job else { return Vec::new() };
    let name = &config.name;
    let runs = fetch_runs(config).await.unwrap_or_default();
    let Some(own) = runs.iter().find(|run| run.token == token) else { return Vec::new() };

    let mut warnings = Vec::new();
    if let Some(warning) = unidentified_warning(config, own) {
        warnings.push(warning);
    }
    if let Some(run) = other_users_run(&runs, own, job) {
        warnings.push(format!(
            "warning: job {name} has already run as {} {}, and now runs again as {}, because each \
             user has a separate history; run it as the same user on every machine",
            run.user,
            format_node_and_time(run),
            own.user,
        ));
    }
    warnings
}

async fn fetch_runs(config: &Config) -> Option<Vec<JobRun>> {
    let node = NodeUrl::parse(&config.node).ok()?;
    let path = format!("/jobs/{}", config.name);
    let (_, body) = get_with_timeout(TIMEOUT, &node, &path).await.ok()?;
    let response: JobsResponse = parse(&body).ok()?;
    Some(response.jobs.into_iter().flat_map(|job| job.runs).collect())
}

/// Returns another user's run that would have covered `own` if both shared a history.
fn other_users_run<'a>(runs: &'a [JobRun], own: &JobRun, job: Job) -> Option<&'a JobRun> {
    if job.force {
        return None;
    }

    runs.iter().find(|run| {
        run.user != own.user
            && run.token < own.token
            && run.outcome() == Some(JobOutcome::Finished)
            && (run.due_unix - own.due_unix).abs() <= job.within.as_secs_f64()
    })
}

/// Returns a warning if `run`, which counts as this caller's, is not recorded under its account.
pub(super) fn unidentified_warning(config: &Config, run: &JobRun) -> Option<String> {
    let is_root = rustix::process::geteuid().is_root();
    let is_unidentified = run.user == UserName::ANONYMOUS.as_str()
        || (run.user == UserName::ROOT.as_str() && !is_root);
    if !is_unidentified {
        return None;
    }

    Some(format!(
        "warning: {} cannot identify you, so job {} counts as run by {}: it may be skipped \
         for another user's run, or repeated on another machine. The node identifies only \
         callers that use its Unix socket and are mapped in its user namespace",
        config.node, config.name, run.user,
    ))
}

pub(super) fn format_node_and_time(run: &JobRun) -> String {
    format!("on {} at {:.0}", sanitize(&run.node), timestamp::from_unix_seconds(run.started_unix))
}
