//! Derives the time with two writers and the time with none from the writers' timestamps.
//!
//! A writer counts as active from its first timestamp to its last. No fault pauses a writer, so
//! scheduling delays in between are not mistaken for gaps.

use core::ops::Range;
use core::time::Duration;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Instant;

use support::report::Spread;

/// A duration within the window.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Measurement {
    pub seconds: f64,
    /// The window ended first, so `seconds` is a lower bound.
    pub is_truncated: bool,
}

impl Measurement {
    /// Sums the parts of `periods` that lie within `window`.
    pub fn total(periods: &[Range<Instant>], window: &Range<Instant>) -> Self {
        let mut total = Duration::ZERO;
        for period in periods {
            let start = period.start.max(window.start);
            total += period.end.min(window.end).saturating_duration_since(start);
        }
        let is_truncated = periods.iter().any(|period| period.contains(&window.end));
        Self { seconds: total.as_secs_f64(), is_truncated }
    }
}

/// Formats the median and the range of several runs. A `+` marks a lower bound.
pub fn summarize(runs: impl Iterator<Item = Measurement>) -> String {
    let runs: Vec<Measurement> = runs.collect();
    let Some(spread) = Spread::of(runs.iter().map(|run| run.seconds).collect()) else {
        return "n/a".to_owned();
    };
    let digits = if spread.median() < 1.0 { 2 } else { 1 };
    let (min, median, max) = (spread.min(), spread.median(), spread.max());
    match runs.iter().filter(|run| run.is_truncated).count() {
        0 if max == 0.0 => "0".to_owned(),
        0 if runs.len() == 1 => format!("{median:.digits$}"),
        0 => format!("{median:.digits$} ({min:.digits$}–{max:.digits$})"),
        truncated if truncated == runs.len() => format!("{}+", min.floor()),
        truncated => format!("{median:.digits$} ({min:.digits$}–{max:.digits$}, + in {truncated})"),
    }
}

/// The result of one fault for one tool.
#[derive(Clone, Copy, Serialize)]
pub struct Outcome {
    /// The time with at least two active writers.
    pub overlap: Measurement,
    /// The time without an active writer.
    pub gap: Measurement,
    /// The time from the fault until the waiter's first write.
    pub takeover: Measurement,
}

/// The period in which each writer was active, by host and writer ID.
#[derive(Default)]
pub struct Timeline(BTreeMap<(usize, u32), Range<f64>>);

impl Timeline {
    /// Reads the writers' file, which may not exist yet.
    pub fn read(file: &Path) -> Self {
        let mut timeline = Self::default();
        let text = fs::read_to_string(file).unwrap_or_default();
        // The last line may be incomplete.
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let (host, pid, time) =
                parse(line).expect("expected a line with a host, a PID and a time");
            timeline.record(host, pid, time);
        }
        timeline
    }

    /// Records that the writer `id` on `host` was active at `time`.
    pub fn record(&mut self, host: usize, id: u32, time: f64) {
        self.0.entry((host, id)).or_insert(time..time).end = time;
    }

    /// Returns the host of each writer that was active at `time`.
    pub fn hosts_at(&self, time: f64) -> Vec<usize> {
        let active = self.0.iter().filter(|(_, period)| period.contains(&time));
        active.map(|(&(host, _), _)| host).collect()
    }

    /// Returns the host of each writer that has ever been active.
    pub fn hosts(&self) -> Vec<usize> {
        self.0.keys().map(|&(host, _)| host).collect()
    }

    /// Returns the host and the time of the first write after `time` by a writer that is not on
    /// `holder`.
    pub fn successor(&self, holder: usize, time: f64) -> Option<(usize, f64)> {
        let mut starts = Vec::new();
        for (&(host, _), period) in &self.0 {
            if host != holder && period.start >= time {
                starts.push((host, period.start));
            }
        }
        starts.into_iter().min_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// Returns whether one writer on `host` was active throughout `window`, and no other writer at
    /// any time within it. The timeline must extend beyond its end.
    pub fn has_sole_writer(&self, host: usize, window: &Range<f64>) -> bool {
        let has_new_writer = self.0.values().any(|period| window.contains(&period.start));
        !has_new_writer
            && self.hosts_at(window.start) == [host]
            && self.hosts_at(window.end) == [host]
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Evaluates `window`, which starts with the fault. The timeline must extend beyond its end.
    pub fn outcome(&self, window: &Range<f64>, waiter: usize) -> Outcome {
        let on_waiter = self.0.iter().filter(|((host, _), _)| *host == waiter);
        let starts = on_waiter.map(|(_, period)| period.start);
        let first_write = starts.filter(|start| window.contains(start)).min_by(f64::total_cmp);
        Outcome {
            overlap: self.time_with(window, |writers| writers > 1),
            gap: self.time_with(window, |writers| writers == 0),
            takeover: Measurement {
                seconds: first_write.unwrap_or(window.end) - window.start,
                is_truncated: first_write.is_none(),
            },
        }
    }

    /// Sums the time in `window` during which the number of active writers satisfies `condition`.
    fn time_with(&self, window: &Range<f64>, condition: fn(usize) -> bool) -> Measurement {
        let changes = self.0.values().flat_map(|period| [period.start, period.end]);
        let mut edges: Vec<f64> = changes.filter(|time| window.contains(time)).collect();
        edges.extend([window.start, window.end]);
        edges.sort_by(f64::total_cmp);
        let holds_at = |time| condition(self.hosts_at(time).len());
        let matching = edges.windows(2).filter(|pair| holds_at(pair[0]));
        Measurement {
            seconds: matching.fold(0.0, |sum, pair| sum + (pair[1] - pair[0])),
            is_truncated: holds_at(window.end),
        }
    }
}

fn parse(line: &str) -> Option<(usize, u32, f64)> {
    let mut fields = line.split(' ');
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}
