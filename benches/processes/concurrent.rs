//! Runs trials concurrently. They have their own namespaces, and spend most of their time waiting.

use core::time::Duration;
use std::sync::Mutex;
use std::thread;

use support::report::{Report, setting};

/// The time between the starts of the first trials, which spreads the CPU time that a start takes.
const STAGGER: Duration = Duration::from_secs(1);

/// Calls `trial` for each case, `BENCH_JOBS` at a time, and returns the results in order.
///
/// A trial that panics has no result, and makes `report` fail once it has been printed.
pub fn run_trials<C: Sync, T: Send>(
    report: &mut Report,
    default_jobs: usize,
    cases: &[C],
    trial: impl Fn(&C) -> T + Sync,
) -> Vec<Option<T>> {
    let jobs = setting("BENCH_JOBS", default_jobs).min(cases.len());
    let mut results: Vec<Option<T>> = cases.iter().map(|_| None).collect();
    let queue = Mutex::new(cases.iter().zip(&mut results));
    let next = || queue.lock().expect("no worker has panicked").next();
    let work = || {
        while let Some((case, result)) = next() {
            // Each trial has its own thread, with which its processes die.
            *result = thread::scope(|scope| scope.spawn(|| trial(case)).join().ok());
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
            thread::sleep(STAGGER);
        }
    });
    report.record_trials(jobs, results.iter().filter(|result| result.is_none()).count());
    results
}
