//! Records how long each test takes, if `TEST_TIMES` names a file.

use rustix::process::getpid;
use std::env;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::time::Instant;

use crate::daemon::lock_command::stat;

/// The unit of CPU time in `/proc`, on both x86-64 and ARM64.
const TICKS_PER_SECOND: f64 = 100.0;

/// Measures the test that has this process to itself.
pub struct Timer {
    start: Instant,
    /// Opened at once, because the test's private mounts may hide it later.
    file: File,
}

impl Timer {
    pub fn start() -> Option<Self> {
        let path = env::var_os("TEST_TIMES")?;
        let file = OpenOptions::new().create(true).append(true).open(path);
        Some(Self { start: Instant::now(), file: file.expect("open the file in TEST_TIMES") })
    }

    /// Appends a line with the wall time and the CPU time in seconds, and the test's name.
    pub fn record(mut self, name: &str) {
        let wall = self.start.elapsed().as_secs_f64();
        // A single write keeps the lines of concurrent tests apart.
        let line = format!("{wall:.2}\t{:.2}\t{name}\n", cpu_seconds());
        self.file.write_all(line.as_bytes()).expect("write to the file in TEST_TIMES");
    }
}

/// Returns the CPU time of this process and of the descendants that it has reaped. That excludes
/// orphans, such as a node whose supervisor was killed.
fn cpu_seconds() -> f64 {
    // These fields are utime, stime, cutime and cstime; see proc_pid_stat(5).
    let mut ticks = 0.0;
    for field in 11..15 {
        let value = stat(getpid(), field).expect("read /proc/self/stat");
        ticks += value.parse::<f64>().expect("a number of ticks");
    }
    ticks / TICKS_PER_SECOND
}
