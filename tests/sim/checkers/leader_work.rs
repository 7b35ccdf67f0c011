//! I11 and I14: leader work never overlaps, and does not run while it is stopped.
//!
//! 1. The work of a term starts only when no other leader work is running.
//! 2. It starts at most once, and in a higher term than any earlier work.
//! 3. None runs from the success of `work stop` until a leader receives `work start`.
//!
//! [`runner`](crate::runner) checks the rest of I11: that the work stops in time for its lease.

use std::collections::BTreeMap;

use super::Violation;
use crate::options::Nanos;

#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderWork {
    /// The host and term of each running instance of leader work, by work ID.
    running: BTreeMap<u64, (usize, u64)>,
    highest_term: u64,
    is_stopped: bool,
}

impl LeaderWork {
    /// Checks and records the start of a term's work.
    pub(crate) fn on_start(
        &mut self,
        now: Nanos,
        work_id: u64,
        host: usize,
        term: u64,
    ) -> Result<(), Violation> {
        let violation = |detail| Err(Violation { at: now, rule: "I11", detail });
        if self.is_stopped {
            let detail = format!("host {host} starts work in term {term} during a stop");
            return Err(Violation { at: now, rule: "I14", detail });
        }
        if let Some((other_host, other_term)) = self.running.values().next() {
            return violation(format!(
                "host {host} starts work in term {term} while host {other_host} still runs work from term {other_term}"
            ));
        }
        if term <= self.highest_term {
            return violation(format!(
                "host {host} starts work in term {term} after work from term {}",
                self.highest_term
            ));
        }
        self.highest_term = term;
        self.running.insert(work_id, (host, term));
        Ok(())
    }

    /// Checks and records that `work stop` has succeeded.
    pub(crate) fn on_stop_confirmed(&mut self, now: Nanos) -> Result<(), Violation> {
        self.is_stopped = true;
        let Some((host, term)) = self.running.values().next() else { return Ok(()) };
        let detail = format!("the stop is confirmed while host {host} runs work from term {term}");
        Err(Violation { at: now, rule: "I14", detail })
    }

    /// Records something that may end a stop.
    pub(crate) const fn on_start_requested(&mut self) {
        self.is_stopped = false;
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Records that the work has exited or been killed.
    pub(crate) fn on_exit(&mut self, work_id: u64) {
        self.running.remove(&work_id);
    }
}
