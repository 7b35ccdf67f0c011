//! Limits how many tests run at once by the CPU load, like `make --load-average`.
//!
//! Most tests wait, but some keep several processes busy, so no fixed concurrency suits them all.
//! On saturated CPUs, the timeouts of the nodes under test expire: leases lapse and health checks
//! are killed, however long the test itself is prepared to wait.

use core::time::Duration;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

/// No test starts while more threads than this are runnable per CPU, on average.
const MAX_RUNNABLE_PER_CPU: usize = 3;

/// The measurement also spaces out the starts, so that it includes the load of the previous test.
const SAMPLES: usize = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// Held by the test that is next to start.
static NEXT: Mutex<()> = Mutex::new(());

/// Counts a test as running until it is dropped.
pub struct Permit(());

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the CPUs have room for another test. One test per core is always admitted, so that
/// unrelated load cannot stall the run.
pub fn admit() -> Permit {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let _next = NEXT.lock().unwrap_or_else(PoisonError::into_inner);
    while RUNNING.load(Ordering::Relaxed) >= cores {
        // The measurement sleeps, so this loop does not spin.
        if !is_saturated() {
            break;
        }
    }
    RUNNING.fetch_add(1, Ordering::Relaxed);
    Permit(())
}

/// Samples the length of the run queue. The kernel's load average reacts too slowly.
fn is_saturated() -> bool {
    let (mut runnable, mut limit) = (0, 0);
    for _ in 0..SAMPLES {
        thread::sleep(SAMPLE_INTERVAL);
        let stat = fs::read_to_string("/proc/stat").expect("read /proc/stat");
        // Both figures cover the whole host, even in a container. The first `cpu` line is the total.
        let cpus = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
        let count = stat.lines().find_map(|line| line.strip_prefix("procs_running ")?.parse().ok());
        runnable += count.unwrap_or(0);
        limit += MAX_RUNNABLE_PER_CPU * cpus;
    }
    runnable > limit
}
