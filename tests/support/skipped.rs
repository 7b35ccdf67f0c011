//! Summarizes the tests that were skipped for lack of root, namespaces or a program.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::target::Target;

/// The number of skipped tests for each reason.
static COUNTS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// Counts one skipped test.
pub fn record(reason: &str) {
    let mut counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    *counts.entry(reason.to_owned()).or_default() += 1;
}

/// Prints the summary, if any test was skipped.
pub fn report() {
    let counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    if counts.is_empty() {
        return;
    }
    let total: usize = counts.values().sum();
    let tests = if total == 1 { "test" } else { "tests" };
    eprintln!("warning: skipped {total} {tests} in `{}` on this machine:", Target::current().name);
    for (reason, count) in counts.iter() {
        eprintln!("{count:>6}  {reason}");
    }
}
