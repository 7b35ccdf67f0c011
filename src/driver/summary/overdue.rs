//! Finds the jobs that hang, or that are no longer started.
//!
//! The cluster does not know a job's schedule, so [`expectation`] infers it from the runs. Ten stored
//! runs cannot tell an hourly job from one that pauses at weekends, so a leader also remembers the
//! longest gap and duration that it has seen. All times are in milliseconds.

use ringrift_client::api::summary::OverdueJob;
use ringrift_proto::locks::{Jobs, MAX_RUNS};
use ringrift_wire::{Invocation, JobKey, Outcome, Run};
use std::collections::{BTreeMap, BTreeSet};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// A schedule shows its longest pause, such as the weekend, within this time.
const WEEK: u64 = 7 * DAY;

/// Nothing is overdue sooner, so that a reboot or a slow run raises no warning.
const MIN_LIMIT: u64 = 15 * MINUTE;

/// How long the extremes are remembered, at least. It covers a monthly pause, and lets the limit
/// recover from an outage.
const MEMORY: u64 = 5 * WEEK;

/// The fewest similar or recurring gaps that show a schedule. Fewer occur by chance among runs by hand.
const MIN_REGULAR_GAPS: usize = 4;

/// The longest gap between runs, and the longest run that has succeeded.
#[derive(Clone, Copy, Debug, Default)]
struct Extremes {
    gap: u64,
    duration: Option<u64>,
}

impl Extremes {
    fn max(self, other: Self) -> Self {
        Self { gap: self.gap.max(other.gap), duration: self.duration.max(other.duration) }
    }
}

/// A run that a schedule may have started: neither a retry nor forced.
#[derive(Clone, Copy, Debug)]
struct Start {
    due_ms: u64,
    within_ms: u32,
}

/// What is known about a job's past.
#[derive(Clone, Debug, Default)]
struct Past {
    /// The latest starts, by token. Forced runs and retries can push them out of the stored runs.
    starts: BTreeMap<u64, Start>,
    /// When the oldest known run was due.
    since: Option<u64>,
    /// The extremes since `recent_since`, and in the period of [`MEMORY`] before that.
    recent: Extremes,
    earlier: Extremes,
    recent_since: u64,
}

impl Past {
    /// Adds the stored runs, which are ordered by their tokens.
    fn add(&mut self, runs: &[Run]) {
        self.add_starts(runs);

        let scheduled = self.starts_in_order();
        if let (Some(first), Some(last)) = (scheduled.first(), scheduled.last()) {
            self.since = Some(self.since.unwrap_or(u64::MAX).min(first.due_ms));
            if last.due_ms.abs_diff(self.recent_since) >= MEMORY {
                self.earlier = core::mem::take(&mut self.recent);
                self.recent_since = last.due_ms;
            }
        }

        let successes = runs.iter().filter(|run| run.has_succeeded());
        let duration = successes.filter_map(|run| run.duration_ms).max();
        self.recent = self.recent.max(Extremes { gap: longest_gap(&scheduled), duration });
    }

    fn add_starts(&mut self, runs: &[Run]) {
        // The oldest stored run may be the retry of one that has left the history.
        let newest_known = self.starts.last_key_value().map(|(&token, _)| token);

        let mut unfinished: Option<Invocation> = None;
        for &Run { token, invocation, outcome, .. } in runs {
            let Invocation { due_ms, within_ms, force, .. } = invocation;
            let is_retry = unfinished
                .is_some_and(|previous| previous.due_ms.abs_diff(due_ms) <= within_ms.into());
            if !force && !is_retry && Some(token) > newest_known {
                self.starts.insert(token, Start { due_ms, within_ms });
            }
            unfinished = (outcome != Outcome::Finished).then_some(invocation);
        }

        while self.starts.len() > MAX_RUNS {
            self.starts.pop_first();
        }
    }

    fn starts_in_order(&self) -> Vec<Start> {
        let mut starts: Vec<Start> = self.starts.values().copied().collect();
        starts.sort_by_key(|start| start.due_ms);
        starts
    }

    fn extremes(&self) -> Extremes {
        self.recent.max(self.earlier)
    }
}

/// When a job becomes overdue.
#[derive(Clone, Copy, Debug)]
struct Expectation {
    deadline: u64,
    /// See [`OverdueJob::usual_seconds`].
    usual: Option<u64>,
}

/// Follows the jobs of one leadership.
#[derive(Debug, Default)]
pub(super) struct OverdueTracker {
    /// The histories from which `tracked` was derived.
    jobs: Jobs,
    tracked: BTreeMap<JobKey, (Past, Option<Expectation>)>,
}

impl OverdueTracker {
    /// Returns the jobs that are overdue at the Unix time `now`.
    pub(super) fn update(&mut self, jobs: &Jobs, now: u64) -> BTreeSet<JobKey> {
        // Copies of a table share their contents, so this comparison is cheap.
        if self.jobs != *jobs {
            self.track(jobs);
        }

        let mut overdue = BTreeSet::new();
        for (&key, (_, expected)) in &self.tracked {
            if expected.is_some_and(|expected| now > expected.deadline) {
                overdue.insert(key);
            }
        }
        overdue
    }

    /// Describes a job that [`Self::update`] has returned.
    pub(super) fn describe(&self, key: JobKey) -> Option<OverdueJob> {
        let latest = self.jobs.get(key)?.runs.last()?;
        let (_, expected) = self.tracked.get(&key)?;
        Some(OverdueJob {
            job: key.lock.to_string(),
            user: key.user.to_string(),
            running_on: (latest.outcome == Outcome::Running).then(|| latest.node.to_string()),
            started_unix: latest.started_ms / 1_000,
            usual_seconds: expected.as_ref()?.usual.map(|usual| usual.div_ceil(1_000)),
        })
    }

    fn track(&mut self, jobs: &Jobs) {
        self.tracked.retain(|&key, _| jobs.get(key).is_some());
        for (key, job) in jobs.iter() {
            if self.jobs.get(key) != Some(job) {
                let (past, expected) = self.tracked.entry(key).or_default();
                past.add(&job.runs);
                *expected = expectation(&job.runs, past);
            }
        }
        self.jobs = jobs.clone();
    }
}

/// Returns when the job with these stored runs becomes overdue, if ever. `past` includes them.
fn expectation(runs: &[Run], past: &Past) -> Option<Expectation> {
    let latest = runs.last()?;
    let scheduled = past.starts_in_order();
    let last_due = scheduled.last().map_or(0, |start| start.due_ms);
    let spans_a_week = |since: u64| last_due.saturating_sub(since) >= WEEK;

    // An earlier outage must not delay what the latest runs show.
    let gap = match scheduled.first() {
        Some(first) if spans_a_week(first.due_ms) => longest_gap(&scheduled),
        _ => past.extremes().gap,
    };

    if latest.outcome == Outcome::Running {
        let usual = past.extremes().duration;
        let limit = usual.map_or(DAY, |usual| usual.saturating_mul(3)).max(gap).max(MIN_LIMIT);
        return Some(Expectation { deadline: latest.started_ms.saturating_add(limit), usual });
    }

    if !is_regular(&scheduled) {
        return None;
    }
    let min_limit = if past.since.is_some_and(spans_a_week) { MIN_LIMIT } else { WEEK + DAY };
    let limit = gap.saturating_add(gap / 2).max(min_limit);
    let ended = latest.started_ms.saturating_add(latest.duration_ms.unwrap_or(0));
    Some(Expectation { deadline: ended.saturating_add(limit), usual: Some(gap) })
}

fn longest_gap(scheduled: &[Start]) -> u64 {
    let gaps = scheduled.array_windows().map(|[earlier, later]| later.due_ms - earlier.due_ms);
    gaps.max().unwrap_or(0)
}

/// Returns whether most gaps are similar to one of them, or recur almost exactly.
fn is_regular(scheduled: &[Start]) -> bool {
    // The window of a late run reaches back to its slot, so its start does not vary with the delay.
    let window_start = |start: &Start| start.due_ms.saturating_sub(start.within_ms.into());
    let gaps: Vec<u64> = scheduled
        .array_windows()
        .map(|[earlier, later]| window_start(later).abs_diff(window_start(earlier)))
        .collect();
    let window = scheduled.iter().map(|start| u64::from(start.within_ms)).min().unwrap_or(0);

    // Months differ by a day, and a wide window suggests a random delay.
    let similar = gaps.iter().map(|&gap| count_near(&gaps, gap, window.clamp(gap / 25, gap / 10)));
    // A schedule can have several gaps, as `0 8,12,18 * * *` does. Runs by hand would often recur within
    // the tolerance above.
    let recurring = gaps.iter().filter(|&&gap| count_near(&gaps, gap, gap / 100) > 1);

    let regular = similar.max().unwrap_or(0).max(recurring.count());
    regular >= MIN_REGULAR_GAPS && 2 * regular > gaps.len()
}

fn count_near(gaps: &[u64], gap: u64, tolerance: u64) -> usize {
    gaps.iter().filter(|other| other.abs_diff(gap) <= tolerance).count()
}

#[cfg(test)]
mod tests;
