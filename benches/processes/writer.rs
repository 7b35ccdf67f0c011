//! The workload: a process that appends timestamps to a file that all hosts share.
//!
//! It exits on SIGTERM, starts no children, and ignores fencing tokens. The file stays writable
//! during network faults, like storage on a separate network. The benchmark's own executable serves
//! as the writer, because a shell loop would fork for every line.

use core::time::Duration;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{env, process, thread};

const FLAG: &str = "--writer";

/// Returns the command line of a writer that appends `HOST PID TIME` lines to `file`, one per
/// `interval`.
pub fn command_line(file: &Path, host: usize, interval: Duration) -> [String; 5] {
    let executable = format!("/proc/{}/exe", process::id());
    let millis = interval.as_millis().to_string();
    [executable, FLAG.to_owned(), file.display().to_string(), host.to_string(), millis]
}

/// Writes until the process is killed or the benchmark exits, if this process was started with
/// [`command_line`].
pub fn run_if_requested() {
    let args: Vec<String> = env::args().collect();
    let [benchmark, flag, file, host, millis] = args.as_slice() else { return };
    if flag != FLAG {
        return;
    }
    let interval = Duration::from_millis(millis.parse().expect("expected an interval"));
    let mut file = File::options().create(true).append(true).open(file).expect("open the file");
    // Orphaned writers are expected, and must not outlive an interrupted benchmark.
    while Path::new(benchmark).exists() {
        let line = format!("{host} {} {:.3}\n", process::id(), now());
        file.write_all(line.as_bytes()).expect("append to the file");
        thread::sleep(interval);
    }
    process::exit(0);
}

/// Returns the time in seconds on the writers' clock.
pub fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("expected a time after 1970").as_secs_f64()
}
