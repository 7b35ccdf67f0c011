//! Decides which termination signals interrupt a run. This does no I/O.
//!
//! A job shares its process group with `once`, so a script that stops its helpers with
//! `trap 'kill 0' EXIT` signals `once` too. Such a signal is not an interruption. The kernel reports
//! only the PID of the sender, which may be gone before anyone can look at it. The watchdog therefore
//! remembers which processes the job has had. A sender that it has never seen counts as an outsider, so
//! a mistake can repeat a job, but cannot turn an interruption into a result.

use core::time::Duration;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// How long a PID still counts as the job's after it was last seen. It is not reused so soon.
const REMEMBER_FOR: Duration = Duration::from_secs(5);

/// Who has sent a termination signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sender {
    /// One of the job's processes.
    Job,
    /// Any other process, or the kernel. So is every sender if the command is not a job.
    Outside,
    /// A process that no longer exists, and had this PID.
    Exited(i32),
}

/// The termination signals that `lock` and the watchdog have received.
#[derive(Debug, Default)]
pub(super) struct Terminations {
    /// The first signal that was not the job's own. A SIGHUP gives way to any other, because it may be
    /// forgotten.
    first: Option<i32>,
    /// When each of the job's recent processes was last seen.
    seen_at: HashMap<i32, Duration>,
}

impl Terminations {
    /// Notes that these processes belong to the job, or have until now.
    pub(super) fn note_processes(&mut self, pids: impl IntoIterator<Item = i32>, now: Duration) {
        self.seen_at.retain(|_, seen_at| now < *seen_at + REMEMBER_FOR);
        self.seen_at.extend(pids.into_iter().map(|pid| (pid, now)));
    }

    pub(super) fn is_from_job(&self, sender: Sender, now: Duration) -> bool {
        match sender {
            Sender::Job => true,
            Sender::Outside => false,
            Sender::Exited(pid) => {
                self.seen_at.get(&pid).is_some_and(|&at| now < at + REMEMBER_FOR)
            }
        }
    }

    /// Records a signal, unless it is the job's own.
    pub(super) fn record(&mut self, number: i32, sender: Sender, now: Duration) {
        if !self.is_from_job(sender, now) {
            self.forget_hangup();
            self.first.get_or_insert(number);
        }
    }

    pub(super) const fn first(&self) -> Option<i32> {
        self.first
    }

    pub(super) fn forget_hangup(&mut self) {
        self.first.take_if(|number| *number == Signal::SIGHUP as i32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const TERM: i32 = Signal::SIGTERM as i32;
    const HUP: i32 = Signal::SIGHUP as i32;

    #[test]
    fn only_a_recent_process_of_the_job_is_ignored() {
        for (sender, at, expected) in [
            (Sender::Job, NOW, None),
            (Sender::Outside, NOW, Some(TERM)),
            (Sender::Exited(7), NOW, None),
            (Sender::Exited(8), NOW, Some(TERM)),
            (Sender::Exited(7), NOW + REMEMBER_FOR, Some(TERM)),
        ] {
            let mut terminations = Terminations::default();
            terminations.note_processes([7], NOW);
            terminations.record(TERM, sender, at);
            assert_eq!(terminations.first(), expected, "{sender:?} at {at:?}");
        }
    }

    #[test]
    fn hangup_gives_way_to_any_other_signal() {
        let mut terminations = Terminations::default();
        terminations.record(HUP, Sender::Outside, NOW);
        assert_eq!(terminations.first(), Some(HUP));
        terminations.record(TERM, Sender::Outside, NOW);
        assert_eq!(terminations.first(), Some(TERM));
        terminations.forget_hangup();
        assert_eq!(terminations.first(), Some(TERM));
    }
}
