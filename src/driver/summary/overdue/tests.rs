//! Replays calendars, and checks for false alarms and for how soon a stop is noticed.

use ringrift_proto::locks::{MAX_JOBS, MAX_RUNS, Table};
use ringrift_proto::rng::Rng;
use ringrift_wire::Change;

use super::*;
use crate::telemetry::fixtures;

const HOUR: u64 = 60 * MINUTE;

/// Day 0 counts as a Monday.
const START: u64 = 20_000 * DAY;

/// Returns a successful run without a duration, which started `delay` after its slot.
fn late_run(slot: u64, delay: u64) -> Run {
    let due_ms = START + slot + delay;
    let within_ms = u32::try_from(30_000 + delay).unwrap();
    let invocation = Invocation { due_ms, within_ms, force: false, ..fixtures::run().invocation };
    Run {
        token: due_ms,
        invocation,
        started_ms: due_ms,
        outcome: Outcome::Finished,
        exit_status: Some(0),
        duration_ms: Some(0),
        ..fixtures::run()
    }
}

fn run(at: u64) -> Run {
    late_run(at, 0)
}

fn calendar(step: u64, days: u64, matches: impl Fn(u64) -> bool) -> Vec<Run> {
    (0..days * DAY).step_by(step as usize).filter(|&at| matches(at)).map(run).collect()
}

fn weekday(at: u64) -> u64 {
    at / DAY % 7
}

fn hour(at: u64) -> u64 {
    at % DAY / HOUR
}

/// Returns the false alarms, and how long after the last run a stop is noticed.
fn replay(runs: &[Run], keeps_leader: bool) -> (usize, Option<u64>) {
    let mut past = Past::default();
    let mut alarms = 0;
    let mut deadline = None;
    for (index, run) in runs.iter().enumerate() {
        alarms += usize::from(deadline.is_some_and(|deadline| run.started_ms > deadline));
        if !keeps_leader {
            past = Past::default();
        }

        let stored = &runs[(index + 1).saturating_sub(MAX_RUNS)..=index];
        past.add(stored);
        deadline = expectation(stored, &past).map(|expected| expected.deadline);
    }
    (alarms, deadline.zip(runs.last()).map(|(deadline, run)| deadline - run.started_ms))
}

#[test]
fn stop_of_a_schedule_is_noticed_without_false_alarms() {
    let is_office = |at: u64| weekday(at) < 5 && (9..17).contains(&hour(at));
    let is_opening_or_closing = |at: u64| weekday(at) < 5 && matches!(hour(at), 9 | 17);
    let summer = |day: u64| if (86..303).contains(&day) { 0 } else { HOUR };

    let mut monthly = Vec::new();
    let mut day = 0;
    for length in [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31].repeat(2) {
        day += length;
        monthly.push(run(day * DAY));
    }

    let mut troubled = Vec::new();
    for day in 1..60 {
        if day % 5 == 0 {
            troubled.push(Run { outcome: Outcome::Interrupted, ..run(day * DAY) });
        }
        troubled.push(run(day * DAY));
        if day % 7 == 2 {
            let mut forced = run(day * DAY + 6 * HOUR);
            forced.invocation.force = true;
            troubled.push(forced);
        }
    }

    // The last two columns are the hours until a stop is noticed: by a new leader, and by a lasting one.
    for (name, runs, new_leader, lasting_leader) in [
        ("every minute", calendar(MINUTE, 8, |_| true), 192.0, 0.25),
        ("hourly", calendar(HOUR, 90, |_| true), 192.0, 1.5),
        ("daily", calendar(DAY, 90, |_| true), 36.0, 36.0),
        ("weekdays", calendar(DAY, 90, |at| weekday(at) < 5), 108.0, 108.0),
        ("office hours", calendar(HOUR, 90, is_office), 192.0, 97.5),
        ("twice a day", calendar(HOUR, 90, |at| matches!(hour(at), 9 | 10)), 192.0, 34.5),
        ("thrice a day", calendar(HOUR, 90, |at| matches!(hour(at), 8 | 12 | 18)), 192.0, 21.0),
        ("twice on weekdays", calendar(HOUR, 90, is_opening_or_closing), 192.0, 96.0),
        ("weekly", calendar(DAY, 90, |at| weekday(at) == 6), 252.0, 252.0),
        ("hourly on Sundays", calendar(HOUR, 91, |at| weekday(at) == 6), 192.0, 217.5),
        ("monthly", monthly, 1_116.0, 1_116.0),
        ("retries and forced runs", troubled, 36.0, 36.0),
        ("DST", (0..365).map(|day| run(day * DAY + summer(day))).collect(), 36.0, 36.0),
    ] {
        for (keeps_leader, hours) in [(false, new_leader), (true, lasting_leader)] {
            let expected = (0, Some((hours * HOUR as f64) as u64));
            assert_eq!(replay(&runs, keeps_leader), expected, "{name}, {keeps_leader}");
        }
    }
}

#[test]
fn no_weekly_schedule_raises_a_false_alarm() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let days = rng.below(127) + 1;
        let hours = rng.next_u64() & rng.next_u64() | 1 << rng.below(24);
        let runs = calendar(HOUR, 80, |at| days >> weekday(at) & hours >> hour(at) & 1 == 1);
        for keeps_leader in [false, true] {
            assert_eq!(replay(&runs, keeps_leader).0, 0, "seed {seed}");
        }
    }
}

#[test]
fn slots_show_the_schedule_of_a_job_that_starts_late() {
    let mut rng = Rng::new(1);
    let runs: Vec<Run> = (0..365).map(|day| late_run(day * DAY, rng.below(12 * HOUR))).collect();
    let (alarms, noticed_after) = replay(&runs, true);
    assert_eq!(alarms, 0);
    assert!(noticed_after.is_some_and(|delay| delay <= 54 * HOUR), "{noticed_after:?}");
}

#[test]
fn irregular_runs_by_hand_raise_no_alarm() {
    for (seed, mean) in (0..).zip([HOUR, DAY, WEEK]) {
        let mut rng = Rng::new(seed);
        let mut at = 0;
        let mut runs = Vec::new();
        for _ in 0..2_000 {
            let uniform = (rng.below(1 << 32) + 1) as f64 / (1_u64 << 32) as f64;
            at += (-uniform.ln() * mean as f64) as u64;
            runs.push(run(at));
        }
        assert_eq!(replay(&runs, false), (0, None), "mean {mean}");
    }
}

#[test]
fn forced_runs_do_not_hide_a_stop() {
    let mut runs = Vec::new();
    for first in calendar(DAY, 20, |_| true) {
        let invocation = Invocation { force: true, ..first.invocation };
        runs.extend([first, Run { invocation, ..first }, Run { invocation, ..first }]);
    }
    assert_eq!(replay(&runs, true), (0, Some(36 * HOUR)));
}

#[test]
fn limit_recovers_from_an_outage() {
    let is_working = |at: u64| !(10..13).contains(&(at / DAY));
    assert_eq!(replay(&calendar(HOUR, 20, is_working), true), (1, Some(73 * HOUR * 3 / 2)));
    assert_eq!(replay(&calendar(HOUR, 90, is_working), true), (1, Some(90 * MINUTE)));
}

#[test]
fn run_may_outlast_its_gap_and_three_times_its_longest_success() {
    let limit = |period: u64, count: u64, duration: u64, exit_status: u8| {
        let finished = |index| Run {
            duration_ms: Some(duration),
            exit_status: Some(exit_status),
            ..run(index * period)
        };
        let mut runs: Vec<Run> = (0..count).map(finished).collect();
        runs.push(Run { outcome: Outcome::Running, duration_ms: None, ..run(count * period) });

        let mut past = Past::default();
        past.add(&runs);
        expectation(&runs, &past).unwrap().deadline - START - count * period
    };
    assert_eq!(limit(MINUTE, 9, 1_000, 0), 15 * MINUTE);
    assert_eq!(limit(HOUR, 9, MINUTE, 0), HOUR);
    assert_eq!(limit(HOUR, 9, 40 * MINUTE, 0), 2 * HOUR);
    assert_eq!(limit(HOUR, 0, 0, 0), DAY);
    assert_eq!(limit(MINUTE, 2, 1_000, 1), DAY, "a failure does not show how long the job takes");
}

#[test]
fn wrong_clocks_do_not_overflow() {
    let mut runs = [0, 1, 2, 3, 4, 5].map(run);
    runs[5].invocation.due_ms = u64::MAX;
    runs[5].started_ms = u64::MAX;

    let mut past = Past::default();
    past.add(&runs);
    assert_eq!(expectation(&runs, &past).unwrap().deadline, u64::MAX);
}

#[test]
fn tracker_follows_a_full_history() {
    let lock = |index: usize| format!("job{index}").parse().unwrap();
    let mut table = Table::default();
    for index in 0..MAX_JOBS {
        for day in 0..10 {
            let run = Run { token: day, ..run(day * DAY) };
            table.apply(&Change::Run { lock: lock(index), run });
        }
    }

    let mut tracker = OverdueTracker::default();
    assert!(tracker.update(table.jobs(), START + 10 * DAY).is_empty());
    assert_eq!(tracker.update(table.jobs(), START + 11 * DAY).len(), MAX_JOBS);

    let run = Run { token: 11, ..run(11 * DAY) };
    table.apply(&Change::Run { lock: lock(0), run });
    table.apply(&Change::ForgetJob { job: JobKey::new(lock(1), &run.invocation) });
    assert_eq!(tracker.update(table.jobs(), START + 11 * DAY).len(), MAX_JOBS - 2);
}
