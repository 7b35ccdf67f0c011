//! Repeats the announcement while the address is held, and answers other helpers' hold queries.
//!
//! This has its own thread, so that probing never delays a renewal or a release.

use core::time::Duration;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsFd as _;
use std::thread;

use crate::alarm::{now, wait_readable};
use crate::neighbors::{ATTEMPTS, Duplicate, Neighbors};

/// Announcements are repeated so that a host that was partitioned during the move learns of it.
const INTERVAL: Duration = Duration::from_secs(5);

/// The second announcement follows sooner, in case the first was lost.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

/// A handle that ends the thread when it is dropped.
pub(crate) struct Announcer {
    _stop: PipeWriter,
}

impl Announcer {
    /// Starts the thread. Whenever an announcement is due, it probes for a duplicate, and leaves
    /// the rest to `announce`.
    pub(crate) fn start(
        neighbors: Neighbors,
        announce: impl Fn(&Neighbors, Option<Duplicate>) + Send + 'static,
    ) -> io::Result<Self> {
        let (stopped, stop) = io::pipe()?;
        thread::Builder::new().spawn(move || run(&neighbors, &stopped, announce))?;
        Ok(Self { _stop: stop })
    }
}

fn run(
    neighbors: &Neighbors,
    stopped: &PipeReader,
    announce: impl Fn(&Neighbors, Option<Duplicate>),
) {
    let hold_id = now().as_nanos() as u64;
    let mut due = now() + FIRST_INTERVAL;
    // The first round directly follows the search that preceded the assignment.
    let mut lookups = 0;

    while let Ok([false, _]) = wait_readable([stopped.as_fd(), neighbors.queries()], Some(due)) {
        // Sending fails only if the link is down, which ends the hold.
        let _ = neighbors.answer_queries(hold_id);

        if now() >= due {
            due = now() + INTERVAL;
            if let Ok(duplicate) = neighbors.find_duplicate(lookups) {
                // One lost packet must not clear a known duplicate.
                lookups = if duplicate.is_some() { ATTEMPTS } else { 1 };
                announce(neighbors, duplicate);
            }
        }
    }
}
