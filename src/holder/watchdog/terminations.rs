//! Decides which termination signals interrupt a run. This does no I/O.
//!
//! A job shares its process group with `once`, so a script that stops its helpers with
//! `trap 'kill 0' EXIT` signals `once` too. Such a signal is not an interruption. The kernel reports
//! only the PID of the sender, which may be gone before anyone can look at it.

use core::time::Duration;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

/// How long the PID of a reaped process still counts as the job's. It is not reused so soon.
const REMEMBER_EXITS_FOR: Duration = Duration::from_secs(5);

/// Who has sent a termination signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sender {
    /// One of the job's processes.
    Job,
    /// Any other process, or the kernel. So is every sender if the command is not a job.
    Outside,
    /// A process that no longer exists.
    Exited {
        pid: i32,
        /// Whether the signal was sent to the whole process group, as by `kill 0`.
        is_broadcast: bool,
    },
}

/// The termination signals that `lock` and the watchdog have received.
#[derive(Debug, Default)]
pub(super) struct Terminations {
    /// The number and sender of each signal that is not known to be the job's own.
    received: Vec<(i32, Sender)>,
    /// The job's processes that have exited lately, and when.
    exits: Vec<(i32, Duration)>,
}

impl Terminations {
    /// Notes that the watchdog has reaped one of the job's processes.
    pub(super) fn on_exit(&mut self, pid: i32, now: Duration) {
        self.exits.retain(|&(_, exited_at)| now < exited_at + REMEMBER_EXITS_FOR);
        self.exits.push((pid, now));
    }

    pub(super) fn is_from_job(&self, sender: Sender, now: Duration) -> bool {
        match sender {
            Sender::Job => true,
            Sender::Outside => false,
            Sender::Exited { pid, .. } => self
                .exits
                .iter()
                .any(|&(exited, exited_at)| exited == pid && now < exited_at + REMEMBER_EXITS_FOR),
        }
    }

    /// Records a signal, unless it is the job's own.
    pub(super) fn record(&mut self, number: i32, sender: Sender, now: Duration) {
        if !self.is_from_job(sender, now) && !self.received.contains(&(number, sender)) {
            self.received.push((number, sender));
        }
    }

    /// Returns the first signal. A SIGHUP gives way to any other, because it may be forgotten.
    pub(super) fn first(&self) -> Option<i32> {
        let numbers = self.received.iter().map(|&(number, _)| number);
        numbers.min_by_key(|&number| number == Signal::SIGHUP as i32)
    }

    pub(super) fn forget_hangup(&mut self) {
        self.received.retain(|&(number, _)| number != Signal::SIGHUP as i32);
    }

    /// Returns whether a signal has arrived that cannot be the `kill 0` of a script.
    pub(super) fn has_outside_signal(&self) -> bool {
        let may_be_kill_0 = |sender| matches!(sender, Sender::Exited { is_broadcast: true, .. });
        self.received.iter().any(|&(_, sender)| !may_be_kill_0(sender))
    }

    /// Takes the signals for the job's own, if all of them may be. A wrapper such as `sh -c` can reap
    /// its script before the script's `kill 0` is read.
    ///
    /// This is a guess, so call it only if the command has failed: a wrong one must not give a success.
    pub(super) fn attribute_to_job(&mut self, now: Duration) {
        if self.has_outside_signal() {
            return;
        }
        for (_, sender) in core::mem::take(&mut self.received) {
            if let Sender::Exited { pid, .. } = sender {
                self.on_exit(pid, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const TERM: i32 = Signal::SIGTERM as i32;
    const HUP: i32 = Signal::SIGHUP as i32;
    const TO_GROUP: Sender = Sender::Exited { pid: 7, is_broadcast: true };

    fn receive(senders: &[Sender]) -> Terminations {
        let mut terminations = Terminations::default();
        for &sender in senders {
            terminations.record(TERM, sender, NOW);
        }
        terminations
    }

    #[test]
    fn signal_of_the_job_is_ignored_until_its_pid_may_be_reused() {
        let mut terminations = receive(&[Sender::Job]);
        terminations.on_exit(7, NOW);
        terminations.record(TERM, TO_GROUP, NOW);
        assert_eq!(terminations.first(), None);

        terminations.record(TERM, TO_GROUP, NOW + REMEMBER_EXITS_FOR);
        assert_eq!(terminations.first(), Some(TERM));
    }

    #[test]
    fn only_a_broadcast_of_an_unknown_sender_is_attributed_to_the_job() {
        let to_once = Sender::Exited { pid: 8, is_broadcast: false };
        for (senders, expected) in [
            (&[TO_GROUP][..], None),
            (&[to_once], Some(TERM)),
            (&[Sender::Outside], Some(TERM)),
            (&[TO_GROUP, Sender::Outside], Some(TERM)),
        ] {
            let mut terminations = receive(senders);
            assert_eq!(terminations.first(), Some(TERM));
            terminations.attribute_to_job(NOW);
            assert_eq!(terminations.first(), expected, "{senders:?}");
            assert_eq!(terminations.is_from_job(TO_GROUP, NOW), expected.is_none(), "{senders:?}");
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
