//! Simulated supervisors.
//!
//! A crash release is a `Release` message that a supervisor sends for its crashed process, so that
//! the voters can elect a successor without waiting for the lease to expire.
//!
//! A process updates its supervisor's crash release before it sends any messages, so that the
//! release is never older than a message that the voters have received. When the process dies, the
//! supervisor stops the leader work and sends the release three times from the process's address.
//! The supervisor dies too if the host goes down, and occasionally otherwise.

use ringrift_proto::node::CrashRelease;
use ringrift_wire::{Envelope, Message};

use crate::coverage::CoveragePoint;
use crate::host::{CrashKind, host_at};
use crate::mutator::Mutation;
use crate::options::{MS, between, chance};
use crate::timeline::describe;
use crate::world::{Action, World};

impl World {
    /// Returns whether a host has a supervisor. This depends only on the seed and the host.
    pub(crate) fn is_supervised(&self, host: usize) -> bool {
        let roll =
            (self.options.seed ^ (host as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)) % 1_000;
        roll < self.options.supervised_permille
    }

    /// Updates the supervisor's crash release. Must be called before the outputs are executed.
    pub(crate) fn update_supervisor(&mut self, host: usize) {
        if !self.is_supervised(host) {
            return;
        }
        let Some(process) = &self.hosts[host].process else { return };
        let release = process.node.crash_release();
        let has_left = process.stopping && !process.node.is_leaving();
        self.crash_releases[host] = release.filter(|_| !has_left);
        if self.mutator.has(Mutation::PrematureCrashRelease)
            && self.leading[host].is_some()
            && let Some(release) = self.crash_releases[host].clone()
        {
            self.schedule_at(
                self.now + MS,
                Action::CrashRelease { host, release: Box::new(release) },
            );
        }
    }

    /// Runs the supervisor, if it has survived, after its process has died.
    pub(crate) fn run_supervisor(&mut self, host: usize, crash_kind: CrashKind) {
        let release = self.crash_releases[host].take();
        let unsupervised = !self.is_supervised(host) || crash_kind != CrashKind::Killed;
        if unsupervised || chance(&mut self.rng, self.options.supervisor_crash_rate) {
            if !unsupervised {
                self.coverage.hit(CoveragePoint::SupervisorDiedToo);
            }
            self.kill_orphaned_program(host);
            return;
        }
        let mut at = self.now + between(&mut self.rng, 0, 5 * MS);
        if let Some(program) = self.programs[host] {
            let kill_at = at.min(program.reaper_kills_at);
            self.schedule_at(kill_at, Action::KillProgram { host, program: program.id });
        }
        at += between(&mut self.rng, 1, 2 * MS);
        if let Some(release) = release {
            for pause in [0, 2 * MS, 20 * MS] {
                at += pause;
                self.schedule_at(
                    at,
                    Action::CrashRelease { host, release: Box::new(release.clone()) },
                );
            }
        }
        self.supervisor_until[host] = at;
    }

    /// Sends a crash release from the crashed process's address.
    pub(crate) fn send_crash_release(&mut self, host: usize, release: &CrashRelease) {
        let CrashRelease { boot, message, to } = release;
        let Message::Release(body) = message else { return };
        self.coverage.hit(CoveragePoint::CrashReleaseSent);
        let result =
            self.checkers.releases.on_release(self.now, body.nonce, body.term, "a supervisor");
        self.check(result);
        for &to in to {
            let Some(to) = host_at(to).filter(|to| *to < self.hosts.len()) else { continue };
            if let Some(text) = describe(message) {
                let receiver = self.hosts[to].id;
                self.note(host, || format!("-> {receiver} {text}, by the supervisor"));
            }
            let sender = self.hosts[host].id;
            self.put_on_the_wire(
                host,
                to,
                Envelope { sender, boot: *boot, message: message.clone() },
            );
        }
    }
}
