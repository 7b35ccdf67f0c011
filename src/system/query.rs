//! Asks another program a question that it should answer at once.

use core::time::Duration;
use std::io;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the standard output of `command`, whatever its exit status. Returns `None` if it cannot be
/// started, or has to be killed after `timeout`. The output must fit in a pipe.
pub(crate) fn output_within(command: &mut Command, timeout: Duration) -> Option<String> {
    let deadline = Instant::now() + timeout;
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;

    while child.try_wait().ok()?.is_none() {
        if Instant::now() >= deadline {
            let _ = child.kill().and_then(|()| child.wait());
            return None;
        }
        sleep(POLL_INTERVAL);
    }
    io::read_to_string(child.stdout?).ok()
}
