//! The processes that a command leaves behind when its first process exits.
//!
//! Every leftover descends from a child of the watchdog, which adopts orphans. [`classify()`] decides
//! what each of those children is, and its descendants count as the same. That is a guess, so a wrong
//! one must be harmless or loud: `once` leaves a supposed daemon running, `lock` names it when it stops
//! it, and a wait for supposed work ends with a message and a failure.

mod classify;

use core::time::Duration;
use ringrift_proto::time::format_duration;
use rustix::process::Pid;

pub(super) use self::classify::Kind;
use self::classify::{Orphan, classify};
use super::tree;
use crate::process::descendants;

/// The watchdog's children at one moment.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Vec<(Pid, Kind)>);

impl Leftovers {
    /// Looks at the leftovers of a command that was started in `session`.
    pub(super) fn find(session: Option<Pid>) -> Self {
        let mut orphans = Vec::new();
        for pid in descendants::children() {
            orphans.push(Orphan {
                pid,
                session: tree::session(pid),
                name: tree::name(pid),
                is_own_user: tree::is_own_user(pid),
            });
        }
        Self(classify(&orphans, session))
    }

    /// Returns the children of these kinds, without their descendants.
    pub(super) fn roots(&self, kinds: &[Kind]) -> Vec<Pid> {
        self.0.iter().filter(|(_, kind)| kinds.contains(kind)).map(|&(pid, _)| pid).collect()
    }

    /// Returns the children of these kinds, with their descendants.
    pub(super) fn processes(&self, kinds: &[Kind]) -> Vec<Pid> {
        descendants::with_descendants(self.roots(kinds))
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        !self.roots(&[kind]).is_empty()
    }

    pub(super) fn describe_wait(&self, lock: &str, limit: Duration) -> String {
        format!(
            "the command of {lock} has exited, but has left {} running; keeping the lock until \
             that ends, for at most {} (--linger sets this limit). A signal now interrupts the run",
            tree::describe(&self.processes(&[Kind::Work])),
            format_duration(limit)
        )
    }

    pub(super) fn describe_timeout(&self, lock: &str, limit: Duration) -> String {
        let mut text = format!(
            "stopping {}, still running {} after the command of {lock} has exited, so the run has \
             failed",
            tree::describe(&self.processes(&[Kind::Work])),
            format_duration(limit)
        );

        // The work may be a logger that only waits for the output of a daemon.
        let daemons = self.processes(&[Kind::Daemon, Kind::Agent]);
        if !daemons.is_empty() {
            text += &format!("; also stopping its daemons: {}", tree::describe(&daemons));
        }

        text + ". Raise --linger, have the command stop what it no longer needs, or use --linger 0 \
                to stop everything without waiting. To keep a server running, start it with systemd-run"
    }

    /// Returns the message about the leftovers that are about to be stopped, unless none is needed.
    ///
    /// If `is_mailed`, a message costs an email from cron at every run. Agents are not worth that, and
    /// neither is a stop that `--linger 0` has asked for.
    pub(super) fn describe_stop(
        &self,
        lock: &str,
        linger: Option<Duration>,
        is_mailed: bool,
    ) -> Option<String> {
        let has_work = self.has(Kind::Work);
        let is_expected = linger == Some(Duration::ZERO) || !(has_work || self.has(Kind::Daemon));
        let processes = self.processes(&[Kind::Work, Kind::Daemon, Kind::Agent]);
        if processes.is_empty() || (is_expected && is_mailed) {
            return None;
        }

        let advice = if has_work && linger.is_none() {
            "; to wait for such processes, use --linger"
        } else if !has_work && !is_expected {
            "; to give daemons more time, raise --grace, or to accept their stop, use --linger 0"
        } else {
            ""
        };
        Some(format!(
            "stopping {}, which the command of {lock} has left behind{advice}",
            tree::describe(&processes)
        ))
    }

    /// Forgets the children for which `is_spared` holds.
    pub(super) fn remove(&mut self, is_spared: impl Fn(Pid, Kind) -> bool) {
        self.0.retain(|&(pid, kind)| !is_spared(pid, kind));
    }
}
